//! `/db/load` and `/boot`: import a database file or SQL text.
//!
//! The body is streamed. This file peeks at its first bytes to reject obvious errors early. The
//! node then validates the upload before loading it, so an invalid file changes nothing.

use std::io::{self, Read, sink};
use std::time::Instant;

use crate::api::Api;
use crate::api::encode::errors::Failure;
use crate::api::encode::reply;
use crate::api::encode::results::{self, Endpoint, Envelope};
use crate::api::params::Params;
use crate::api::remote::{Carried, Task};
use crate::api::sql::statements::form;
use crate::db::lineage::Lineage;
use crate::db::outcome::StatementResult;
use crate::db::scan::disallowed_pragma;
use crate::db::splitter::Splitter;
use crate::db::upload::{judge_length, may_be_file};
use crate::encrypt::is_encrypted;
use crate::http::{Reply, Request};
use crate::node::{Accept, Answer, LoadError, ProposeError};
use crate::stats::{self, Stat};
use crate::text::Utf8;

/// Bytes to peek at, enough for the pragmas at the start of a script.
const PEEK_BYTES: usize = 512;
/// How much more to read of a file that claims to be too large for the disk, to detect truncation.
/// A client sends about this much before it checks for a response.
const REST_BYTES_MAX: u64 = 16 << 20;
/// A body shorter than this cannot be booted from.
const BOOT_BYTES_MIN: usize = 32;

/// Replaces the database by a file, or runs SQL text.
pub(in crate::api) fn load(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    let started = Instant::now();
    let form = form(Endpoint::Execute, params);
    if let Some(answer) = api.elsewhere(request, params, Carried::Unread, Task::Transfer) {
        return answer;
    }
    let start = match peek(request) {
        Ok(start) => start,
        Err(error) => return cut_short(&error),
    };
    let is_file = may_be_file(&start);
    if !is_file && is_refused(&start) {
        return api.disallowed(form);
    }
    let answer = if start.is_empty() {
        Ok(Answer { index: 0, outcomes: Vec::new() })
    } else {
        take(api, request, params, &start, Accept::FileOrText)
    };
    match answer {
        Ok(answer) => loaded(api, &answer, started, params),
        Err(error) => api.fail(error.into(), request, params),
    }
}

/// Counts a finished load and builds its response.
pub(in crate::api) fn loaded(
    api: &Api,
    answer: &Answer,
    started: Instant,
    params: &Params,
) -> Reply {
    stats::add(Stat::NumLoads, 1);
    let envelope = Envelope { seconds: started.elapsed().as_secs_f64(), ..Envelope::default() };
    let form = form(Endpoint::Execute, params);
    let reply = api.served(reply::bytes(results::encode(&answer.outcomes, envelope, form)));
    let has_failed =
        answer.outcomes.iter().any(|it| matches!(it.result, StatementResult::Failed(_)));
    if has_failed { form.failed(reply) } else { reply }
}

/// Replaces the database of a single-node cluster.
pub(in crate::api) fn boot(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    if !api.node.is_leader() {
        return reply::text(503, "not leader");
    }
    if api.node.cluster().members.len() > 1 {
        return reply::text(503, "not single-node");
    }
    let start = match peek(request) {
        Ok(start) => start,
        Err(error) => return cut_short(&error),
    };
    if start.len() < BOOT_BYTES_MIN {
        return reply::text(503, "EOF");
    }
    // The node words the refusal of an encrypted file.
    if !may_be_file(&start) && !is_encrypted(&start) {
        return reply::text(400, "invalid SQLite data");
    }
    match take(api, request, params, &start, Accept::File) {
        Ok(_) => {
            stats::add(Stat::NumBoots, 1);
            reply::empty(200)
        }
        Err(LoadError::Propose(ProposeError::NotLeader)) => reply::text(503, "not leader"),
        Err(error) => api.fail(Failure::from(error), request, params),
    }
}

/// Passes the upload to the node. A file shorter than its header claims is reported as truncated,
/// even if the claimed size exceeds the free disk space.
fn take(
    api: &Api,
    request: &mut Request<'_>,
    params: &Params,
    start: &[u8],
    accept: Accept,
) -> Result<Answer, LoadError> {
    let announced = request.body.length();
    let mut rest = Counted { source: &mut request.body, bytes: 0 };
    let mut upload = start.chain(&mut rest);
    let answer =
        api.node.load_from(&mut upload, accept, api.settings.apply_timeout, origin(api, params));
    if !matches!(answer, Err(LoadError::NoSpace(_))) {
        return answer;
    }
    let length = announced.or_else(|| {
        let copied = io::copy(&mut (&mut rest).take(REST_BYTES_MAX), &mut sink());
        let is_over = copied.is_ok_and(|bytes| bytes < REST_BYTES_MAX);
        is_over.then(|| rest.bytes + u64::try_from(start.len()).unwrap_or(u64::MAX))
    });
    match length.and_then(|length| judge_length(start, length)) {
        Some(error) => Err(LoadError::BadFile(error.to_string())),
        None => answer,
    }
}

/// What a loaded file descends from. Only scheduled backups need to know.
pub(super) fn origin<'p>(api: &Api, params: &'p Params) -> Option<&'p Lineage> {
    (api.settings.backups.is_some() || !params.ancestors.is_empty()).then_some(&params.ancestors)
}

/// A reader that counts bytes.
struct Counted<R> {
    source: R,
    bytes: u64,
}

impl<R: Read> Read for Counted<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        self.bytes += u64::try_from(count).unwrap_or(u64::MAX);
        Ok(count)
    }
}

/// Whether the body has only disallowed pragmas. A script with other statements skips them.
fn is_refused(start: &[u8]) -> bool {
    let mut text = Vec::new();
    // Invalid text is rejected later, when the whole body is read.
    let is_whole = start.len() < PEEK_BYTES && Utf8::new(start).read_to_end(&mut text).is_ok();
    let text = String::from_utf8_lossy(&text);
    let pieces = Splitter::pieces(&text);
    is_whole && !pieces.is_empty() && pieces.into_iter().all(disallowed_pragma)
}

fn peek(request: &mut Request<'_>) -> io::Result<Vec<u8>> {
    let mut start = Vec::new();
    (&mut request.body).take(PEEK_BYTES as u64).read_to_end(&mut start)?;
    Ok(start)
}

fn cut_short(error: &io::Error) -> Reply {
    reply::text(400, &format!("cannot read the request body: {error}"))
}
