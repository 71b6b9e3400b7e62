//! The routes that replace the database: `/db/load`, `/boot` and `/db/undo`.
//!
//! `/db/load` imports a database file or SQL text, and `/boot` imports a file into a single-node
//! cluster. The body is streamed. This module peeks at its first bytes to reject obvious errors
//! early. The node then validates the upload before loading it, so an invalid file changes nothing.
//!
//! `/db/undo` describes or reloads the database that the last load replaced. The leader loads its
//! saved copy like an upload, so the other nodes need no such copy, and a second undo reverts the
//! first.

use std::io::{self, Read, sink};
use std::time::Instant;

use serde_json::json;

use super::conditions;
use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::reply;
use crate::api::encode::results::{self, ResponseEnvelope, ResultOptions, SqlEndpoint};
use crate::api::mangled::{self, SEND_FILE, TextInspector};
use crate::api::params::QueryFlag;
use crate::api::remote::{ForwardBody, ForwardKind};
use crate::api::sql::sender::upload_options;
use crate::common::encrypt::is_encrypted;
use crate::common::http::{Method, Reply, Request};
use crate::common::stats::{self, Stat};
use crate::common::text::Utf8;
use crate::common::util::error_code::{NOTHING_LOADED, WARNING_HEADER};
use crate::common::util::streams;
use crate::engine::db::lineage::Lineage;
use crate::engine::db::outcome::StatementResult;
use crate::engine::db::running;
use crate::engine::db::scan::disallowed_pragma;
use crate::engine::db::splitter::Splitter;
use crate::engine::db::upload::{judge_length, may_be_file};
use crate::node::{Accept, Answer, LoadError, ProposeError};
use crate::recovery::restore::FOREIGN_KEYS_ARE_OFF;

/// Bytes to peek at, enough for the pragmas at the start of a script.
const PEEK_BYTES: usize = 512;
/// How many more bytes to read from an upload whose header claims a size too large for the disk, in
/// order to detect that it is truncated. A client sends about this much before it checks for a
/// response.
const REST_BYTES_MAX: u64 = 16 << 20;
/// A body shorter than this cannot be booted from.
const BOOT_BYTES_MIN: usize = 32;

const NOTHING_KEPT: &str = "there is nothing to undo: the leader keeps no previous database. \
    A node keeps one only if a SQLite file replaced its data while it was a member; restore a \
    backup instead";

const PREVIOUS_CHANGED: &str = "the previous database is not the one that was shown, because of another \
    load or a new leader; nothing was changed, so look at it again";

/// Replaces the database with an uploaded file, or runs uploaded SQL text.
pub(in crate::api) fn load(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let started = Instant::now();
    call.forward_unless_leader(ForwardBody::Unread, ForwardKind::Transfer)?;
    let start = peek(call.request)?;
    if !may_be_file(&start) && has_only_refused_pragmas(&start) {
        return Ok(call.disallowed(ResultOptions::new(SqlEndpoint::Execute, call.params)));
    }
    let mut watch =
        (!may_be_file(&start)).then(|| TextInspector::new(mangled::is_from_curl(call.request)));
    let answer = if start.is_empty() {
        Answer { index: 0, outcomes: Vec::new() }
    } else {
        load_upload(call, &start, Accept::FileOrText, watch.as_mut())?
    };
    let mut reply = load_reply(call, &answer, started);
    let is_blank = watch.as_ref().is_some_and(|watch| !watch.has_statement());
    // Only warn, because the status and the body must match those of rqlite, which accepts an empty
    // file.
    if was_empty(&answer) || is_blank && !has_failed(&answer) {
        log::warn!("/db/load: {NOTHING_LOADED}");
        reply = reply.with(WARNING_HEADER, NOTHING_LOADED);
    }
    let Some(watch) = watch else { return Ok(reply) };
    if has_failed(&answer)
        && mangled::may_be_mangled(call.request, &start)
        && mangled::is_not_sql(&start)
    {
        return Ok(mangled::with_visible_warning(reply, SEND_FILE));
    }
    if let Some(warning) = watch.warning() {
        log::warn!("/db/load: {warning}");
    }
    Ok(watch.annotate(reply))
}

/// Whether the upload was empty, possibly after decompression. Such an upload gets no log entry.
fn was_empty(answer: &Answer) -> bool {
    answer.index == 0
}

/// Counts a finished load and builds its response.
pub(in crate::api) fn load_reply(
    call: &RouteCall<'_, '_>,
    answer: &Answer,
    started: Instant,
) -> Reply {
    stats::add(Stat::NumLoads, 1);
    let envelope = ResponseEnvelope {
        seconds: started.elapsed().as_secs_f64(),
        ..ResponseEnvelope::default()
    };
    let form = ResultOptions::new(SqlEndpoint::Execute, call.params);
    let reply = call.served(reply::bytes(results::encode(&answer.outcomes, envelope, form)));
    if has_failed(answer) { form.failed(reply) } else { with_foreign_key_warning(call, reply) }
}

fn has_failed(answer: &Answer) -> bool {
    answer.outcomes.iter().any(|outcome| matches!(outcome.result, StatementResult::Failed(_)))
}

/// Adds a warning if this cluster ignores foreign keys, because a loaded file does not record
/// whether its previous cluster enforced them.
fn with_foreign_key_warning(call: &RouteCall<'_, '_>, reply: Reply) -> Reply {
    // A script with `keep_past` only reverts rows of this cluster, so it needs no warning.
    if !call.has(QueryFlag::KeepUndoLog) && call.node.ignores_foreign_keys() {
        reply.with(WARNING_HEADER, FOREIGN_KEYS_ARE_OFF)
    } else {
        reply
    }
}

/// Replaces the database of a single-node cluster.
pub(in crate::api) fn boot(call: &mut RouteCall<'_, '_>) -> RouteResult {
    if !call.node.is_leader() {
        return Ok(reply::text(503, "not leader"));
    }
    if call.node.cluster().members.len() > 1 {
        return Ok(reply::text(503, "not single-node"));
    }
    let start = peek(call.request)?;
    if start.len() < BOOT_BYTES_MIN {
        return Ok(reply::text(503, "EOF"));
    }
    // An encrypted file is passed on, because the node has a specific error message for it.
    if !may_be_file(&start) && !is_encrypted(&start) {
        return Ok(reply::text(400, "invalid SQLite data"));
    }
    let answer = match load_upload(call, &start, Accept::File, None) {
        Err(LoadError::Propose(ProposeError::NotLeader)) => {
            return Ok(reply::text(503, "not leader"));
        }
        result => result?,
    };
    if was_empty(&answer) {
        return Ok(reply::text(400, NOTHING_LOADED));
    }
    stats::add(Stat::NumBoots, 1);
    Ok(with_foreign_key_warning(call, reply::empty(200)))
}

/// Streams the upload to the node, feeding it to `watch` on the way. Adds a hint to the error if
/// the client may have mangled a binary file.
fn load_upload(
    call: &mut RouteCall<'_, '_>,
    start: &[u8],
    accept: Accept,
    watch: Option<&mut TextInspector>,
) -> Result<Answer, LoadError> {
    transfer(call, start, accept, watch).map_err(|error| match error {
        // Without the hint, the user would conclude that the backup itself is damaged.
        LoadError::BadFile(problem) if mangled::may_be_mangled(call.request, start) => {
            LoadError::BadFile(format!("{problem}. {SEND_FILE}"))
        }
        error => error,
    })
}

/// Streams the upload to the node. A file that is shorter than its header claims is reported as
/// truncated, even if the claimed size exceeds the free disk space.
fn transfer(
    call: &mut RouteCall<'_, '_>,
    start: &[u8],
    accept: Accept,
    mut watch: Option<&mut TextInspector>,
) -> Result<Answer, LoadError> {
    let (announced, origin) = (call.request.body.length(), origin(call));
    let (options, wait_max) = (upload_options(call), call.api.settings.apply_timeout);
    // The limit only counts: `u64::MAX - rest.limit()` is the number of bytes read.
    let mut rest = (&mut call.request.body).take(u64::MAX);
    let mut whole = start.chain(&mut rest);
    let mut upload = streams::FnReader(|buffer: &mut [u8]| {
        let count = whole.read(buffer)?;
        if let Some(watch) = &mut watch {
            watch.feed(&buffer[..count]);
        }
        Ok(count)
    });
    let answer = call.node.load_from(&mut upload, accept, wait_max, origin, &options);
    if !matches!(answer, Err(LoadError::NoSpace(_))) {
        return answer;
    }
    let length = announced.or_else(|| {
        let copied = io::copy(&mut (&mut rest).take(REST_BYTES_MAX), &mut sink());
        let reached_end = copied.is_ok_and(|bytes| bytes < REST_BYTES_MAX);
        reached_end.then(|| u64::MAX - rest.limit() + start.len() as u64)
    });
    match length.and_then(|length| judge_length(start, length)) {
        Some(error) => Err(LoadError::BadFile(error.to_string())),
        None => answer,
    }
}

/// Returns the lineage (ancestry) to record for a loaded file. Returns `None` if the request
/// specifies none and there are no scheduled backups, which are its only consumer.
pub(super) fn origin<'a>(call: &RouteCall<'a, '_>) -> Option<&'a Lineage> {
    let ancestors = &call.params.ancestors;
    (call.api.backups().is_some() || !ancestors.is_empty()).then_some(ancestors)
}

/// Whether the body consists only of disallowed pragmas. In a script that also has other
/// statements, such pragmas are skipped instead.
fn has_only_refused_pragmas(start: &[u8]) -> bool {
    let mut text = Vec::new();
    // Invalid text is rejected later, when the whole body is read.
    let is_whole = start.len() < PEEK_BYTES && Utf8::new(start).read_to_end(&mut text).is_ok();
    let text = String::from_utf8_lossy(&text);
    let statements = Splitter::pieces(&text);
    is_whole && !statements.is_empty() && statements.into_iter().all(disallowed_pragma)
}

/// Consumes and returns up to `PEEK_BYTES` of the body. The caller must put them before the rest.
fn peek(request: &mut Request<'_>) -> Result<Vec<u8>, Reply> {
    let start = streams::read_prefix(running::receiving(&mut request.body), PEEK_BYTES as u64);
    start.map_err(|error| reply::text(400, &format!("cannot read the request body: {error}")))
}

/// GET describes the database that the last load replaced. POST also loads that database.
pub(in crate::api) fn undo(call: &mut RouteCall<'_, '_>) -> RouteResult {
    call.forward_unless_leader(ForwardBody::AsSent(&[]), ForwardKind::Transfer)?;
    let wait_max = call.api.settings.apply_timeout;
    let previous = call.node.previous(wait_max)?;
    let mut previous = previous.ok_or_else(|| reply::text(409, NOTHING_KEPT))?;
    let stamp = previous.stamp;
    let tag = format!("\"{}-{:x}-{:x}\"", previous.name, stamp.modified, stamp.bytes);
    if !conditions::passes_if_match(call.request, &tag) {
        return Ok(reply::text(412, PREVIOUS_CHANGED));
    }
    let (counted_to, mut later) = call.node.writes_since_load();
    if call.request.method == Method::Post {
        let (file, options) = (&mut previous.file, upload_options(call));
        let loaded = match call.node.load_from(file, Accept::File, wait_max, None, &options) {
            Err(LoadError::BadFile(reason) | LoadError::Upload(reason)) => {
                return Ok(unusable_reply(&reason));
            }
            loaded => loaded?,
        };
        // Writes continue while the file is checked and sent, so the count may be out of date.
        later.is_exact &= loaded.index == counted_to + 1;
        match loaded.outcomes.first().map(|outcome| &outcome.result) {
            Some(StatementResult::Failed(reason)) => return Ok(unusable_reply(reason)),
            None if stamp.bytes == 0 => return Ok(unusable_reply("its file is empty")),
            Some(_) | None => {}
        }
    }
    let written = jiff::Timestamp::from_nanosecond(stamp.modified).unwrap_or_default();
    let described = json!({
        "bytes": stamp.bytes,
        "last_written": format!("{written:.0}"),
        "later_writes": later,
        "warning": later.warning(),
    });
    Ok(call.served(call.json(&described).with("ETag", tag)))
}

fn unusable_reply(reason: &str) -> Reply {
    let remedy = "nothing was changed; make another node the leader, or restore a backup";
    reply::text(500, &format!("the leader's previous database is unusable: {reason}; {remedy}"))
}
