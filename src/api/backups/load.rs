//! The routes that load an upload: `/db/load` and `/boot`.
//!
//! `/db/load` imports a database file or SQL text, and `/boot` imports a file into a single-node
//! cluster. The body is streamed. This module peeks at its first bytes to reject obvious errors
//! early. The node then validates the upload before loading it, so an invalid file changes nothing.
//!
//! SQL text runs in the live database. With `replace`, it is a dump instead: it runs in an empty
//! database, which is then loaded like a file, as in `quorlite restore --replace`.
//!
//! A load that fails or has nothing to load gets an error status, unlike in rqlite, so that
//! `curl -f` fails. Its body keeps rqlite's format.
//!
//! `curl -d @FILE` removes all line breaks, and the result is often still valid SQL: a `--` comment
//! hides the rest of the file, and a value of several lines becomes one line. Such a request is
//! declared as a form, so a form without any line break is refused.

use std::io::{self, Read, sink};
use std::time::Instant;

use super::inspect;
use crate::api::archive::write_hold;
use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::errors::ApiError;
use crate::api::encode::reply::{self, SQL_FAILED};
use crate::api::encode::results::{self, ResponseEnvelope, ResultOptions, SqlEndpoint};
use crate::api::params::QueryFlag;
use crate::api::remote::{ForwardBody, ForwardKind};
use crate::api::sql::sender::upload_options;
use crate::api::temp_db;
use crate::common::encrypt::is_encrypted;
use crate::common::http::{Reply, Request};
use crate::common::os::fs::File;
use crate::common::stats::{self, Stat};
use crate::common::text::Utf8;
use crate::common::util::error_code::{ErrorCode, NOTHING_LOADED, WARNING_HEADER};
use crate::common::util::streams;
use crate::engine::check::dump;
use crate::engine::check::upload::{Kind, judge_length, may_be_file};
use crate::engine::files::lineage::Lineage;
use crate::engine::run::outcome::StatementResult;
use crate::engine::running;
use crate::engine::sql::scan::disallowed_pragma;
use crate::engine::sql::splitter::Splitter;
use crate::engine::write::drafting::{ExistingTables, HAS_TABLES};
use crate::node::{Accept, Answer, LoadError, ProposeError, ScriptOptions, UploadOptions};
use crate::recovery::restore::FOREIGN_KEYS_ARE_OFF;

/// Bytes to peek at, enough for the pragmas at the start of a script.
const PEEK_BYTES: usize = 512;
/// How many more bytes to read from an upload whose header claims a size too large for the disk, in
/// order to detect that it is truncated. A client sends about this much before it checks for a
/// response.
const REST_BYTES_MAX: u64 = 16 << 20;
/// A body shorter than this cannot be booted from.
const BOOT_BYTES_MIN: usize = 32;

const SEND_FILE: &str = "With curl, send a file with --data-binary @FILE";

const FORM: &str = "application/x-www-form-urlencoded";

const NO_LINE_BREAK: &str = "nothing was loaded: the SQL text was sent as a form and has no line \
    break, as if curl -d had removed them. With curl, send a file with --data-binary @FILE. If the \
    text really is one line, send it with Content-Type: text/plain";

/// Replaces the database with an uploaded file, or runs uploaded SQL text.
pub(in crate::api) fn load(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let started = Instant::now();
    call.forward_unless_leader(ForwardBody::Unread, ForwardKind::Transfer)?;
    let replaces = call.has(QueryFlag::Replace);
    let start = peek(call.request, if replaces { dump::START_BYTES } else { PEEK_BYTES as u64 })?;
    if has_type(call.request, "multipart/") && start.starts_with(b"--") {
        let text = format!("nothing was loaded: the body is a multipart form. {SEND_FILE}");
        return Ok(reply::text(400, &text));
    }
    if !may_be_file(&start) && has_only_refused_pragmas(&start) {
        return Ok(refusal(call, "disallowed pragma"));
    }
    if start.is_empty() {
        return Ok(refusal(call, NOTHING_LOADED));
    }
    call.api.pending_restore.protect_load(call.params, call.node, &call.api.all_users)?;
    let hold = call.params.hold.as_deref();
    let _held = hold.map(|ticket| write_hold::for_script(call, ticket)).transpose()?;
    let answer = if replaces && dump::classify(&start)? == Kind::Script {
        load_dump(call, &start)?
    } else {
        load_upload(call, &start, Accept::FileOrText)?
    };
    // After a failure, the client writes its script again while the writes still wait.
    if let Some(ticket) = hold
        && error_of(&answer).is_none()
    {
        write_hold::release(call, ticket);
    }
    if was_empty(&answer) {
        return Ok(refusal(call, NOTHING_LOADED));
    }
    Ok(load_reply(call, &answer, started))
}

/// Runs a dump in an empty database, and replaces the live database with the result.
fn load_dump(call: &mut RouteCall<'_, '_>, start: &[u8]) -> Result<Answer, ApiError> {
    if has_type(call.request, FORM) && !may_be_file(start) && !has_break(start) {
        return Err(ApiError::Text(400, NO_LINE_BREAK.to_owned()));
    }
    let staged = inspect::stage(call, start)?;
    let mut file = File::open(&staged.database).map_err(temp_db::failed)?;
    // A dump may hold only some tables, so it descends from no state.
    let (origin, wait_max) = (Lineage::default(), call.api.settings.apply_timeout);
    let origin = call.api.backups().map(|_| &origin);
    Ok(call.node.loads().load_from(
        call.node.request(),
        &mut file,
        (Accept::File, origin),
        wait_max,
        &upload_options(call),
    )?)
}

/// Builds the response to an upload that was not run.
fn refusal(call: &RouteCall<'_, '_>, error: &str) -> Reply {
    let result_options = ResultOptions::new(SqlEndpoint::Execute, call.params);
    Reply { status: 400, ..call.without_results(error, result_options) }
}

/// Whether the upload had no data or statements. Such an upload gets no log entry.
pub(super) fn was_empty(answer: &Answer) -> bool {
    answer.index == 0 && answer.outcomes.is_empty()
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
    let result_options = ResultOptions::new(SqlEndpoint::Execute, call.params);
    let reply =
        call.served(reply::bytes(results::encode(&answer.outcomes, envelope, result_options)));
    match error_of(answer) {
        None => with_foreign_key_warning(call, reply),
        Some(HAS_TABLES) => Reply { status: 409, ..reply }.with_code(ErrorCode::HasTables),
        Some(_) => Reply { status: SQL_FAILED, ..reply }.with_code(ErrorCode::ScriptFailed),
    }
}

/// The error with which a load's entry has failed, if any.
pub(super) fn error_of(answer: &Answer) -> Option<&str> {
    answer.outcomes.iter().find_map(|outcome| match &outcome.result {
        StatementResult::Failed(error) => Some(error.as_str()),
        StatementResult::Rows(_) | StatementResult::Written { .. } => None,
    })
}

fn has_type(request: &Request<'_>, prefix: &str) -> bool {
    request.header("Content-Type").is_some_and(|kind| kind.to_ascii_lowercase().starts_with(prefix))
}

/// Whether `bytes` include one of those that `curl -d` removes.
fn has_break(bytes: &[u8]) -> bool {
    memchr::memchr3(0, b'\r', b'\n', bytes).is_some()
}

/// Adds a warning if this cluster ignores foreign keys, because a loaded file does not record
/// whether its previous cluster enforced them.
fn with_foreign_key_warning(call: &RouteCall<'_, '_>, reply: Reply) -> Reply {
    // A script with `keep_past` only reverts rows of this cluster, so it needs no warning.
    if !call.has(QueryFlag::KeepUndoLog) && call.node.foreign_keys().are_ignored() {
        reply.with(WARNING_HEADER, FOREIGN_KEYS_ARE_OFF)
    } else {
        reply
    }
}

/// Replaces the database of a single-node cluster.
pub(in crate::api) fn boot(call: &mut RouteCall<'_, '_>) -> RouteResult {
    if !call.node.raft().is_leader() {
        return Ok(reply::text(503, "not leader"));
    }
    if call.node.raft().cluster().members.len() > 1 {
        return Ok(reply::text(503, "not single-node"));
    }
    let start = peek(call.request, PEEK_BYTES as u64)?;
    if start.len() < BOOT_BYTES_MIN {
        return Ok(reply::text(503, "EOF"));
    }
    // An encrypted file is passed on, because the node has a specific error message for it.
    if !may_be_file(&start) && !is_encrypted(&start) {
        return Ok(reply::text(400, "invalid SQLite data"));
    }
    call.api.pending_restore.protect_load(call.params, call.node, &call.api.all_users)?;
    let answer = match load_upload(call, &start, Accept::File) {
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

/// Streams the upload to the node. Adds a hint to the error if `curl -d` may have altered a binary
/// file.
fn load_upload(
    call: &mut RouteCall<'_, '_>,
    start: &[u8],
    accept: Accept,
) -> Result<Answer, LoadError> {
    transfer(call, start, accept).map_err(|error| match error {
        // Without the hint, the user would conclude that the backup itself is damaged.
        LoadError::BadFile(problem) if !has_break(start) => {
            LoadError::BadFile(format!("{problem}. {SEND_FILE}"))
        }
        error => error,
    })
}

fn load_options(call: &RouteCall<'_, '_>) -> UploadOptions {
    let existing_tables =
        if call.has(QueryFlag::NoAppend) { ExistingTables::Refuse } else { ExistingTables::Keep };
    let is_plain_write = call.has(QueryFlag::PlainWrite);
    let passes_hold = call.params.hold.is_some();
    let script = ScriptOptions { existing_tables, is_plain_write, passes_hold };
    UploadOptions { script, ..upload_options(call) }
}

/// Streams the upload to the node. A file that is shorter than its header claims is reported as
/// truncated, even if the claimed size exceeds the free disk space.
fn transfer(
    call: &mut RouteCall<'_, '_>,
    start: &[u8],
    accept: Accept,
) -> Result<Answer, LoadError> {
    let (announced, origin) = (call.request.body.length(), origin(call));
    let (options, wait_max) = (load_options(call), call.api.settings.apply_timeout);
    let mut needs_break = has_type(call.request, FORM) && !may_be_file(start);
    let mut lacks_break = false;
    // The limit only counts: `u64::MAX - rest.limit()` is the number of bytes read.
    let mut rest = (&mut call.request.body).take(u64::MAX);
    let mut whole = start.chain(&mut rest);
    let mut upload = streams::FnReader(|buffer: &mut [u8]| {
        let count = whole.read(buffer)?;
        needs_break = needs_break && !has_break(&buffer[..count]);
        // Only the end of the body shows this, and a failed read keeps the text from running.
        lacks_break |= needs_break && count == 0 && !buffer.is_empty();
        if lacks_break { Err(io::ErrorKind::InvalidInput.into()) } else { Ok(count) }
    });
    let answer = call.node.loads().load_from(
        call.node.request(),
        &mut upload,
        (accept, origin),
        wait_max,
        &options,
    );
    if lacks_break {
        return Err(LoadError::Upload(NO_LINE_BREAK.to_owned()));
    }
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

/// Consumes and returns up to `count` bytes of the body. The caller must put them before the rest.
pub(super) fn peek(request: &mut Request<'_>, count: u64) -> Result<Vec<u8>, Reply> {
    let start = streams::read_prefix(running::receiving(&mut request.body), count);
    start.map_err(|error| reply::text(400, &format!("cannot read the request body: {error}")))
}
