//! The routes that transfer only the pages in which two databases differ (a delta).
//!
//! | route | request | response |
//! |---|---|---|
//! | `/db/delta` | the checksums of an old backup | the delta to the current database |
//! | `/db/checksums` | nothing | the checksums of the current database |
//! | `/db/patch` | a delta against the current database | the result of loading it |
//!
//! The node keeps no state between these requests. The formats are defined in
//! `engine::export::delta`. None of the paths begins with `/db/backup` or `/db/load`, because a
//! server without delta support would treat the request as one of those routes.
//!
//! `/db/mirror` serves `quorlite mirror`, which keeps a local SQLite file up to date. The client
//! first gets a delta and a log position (`compare`), and then polls for the changes after that
//! position (`follow`). Those formats are defined in `engine::write::mirror`.

use std::io::{Cursor, Read as _};
use std::time::{Duration, Instant};

use super::{backup, conditions, load};
use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::reply;
use crate::api::params::{Params, QueryFlag};
use crate::api::remote::{ForwardBody, ForwardKind};
use crate::api::sql::sender::upload_options;
use crate::common::auth::{Needed, Permission};
use crate::common::http::Reply;
use crate::common::{memory, os};
use crate::engine::export::delta::{self, Checksums, Patched};
use crate::engine::files::lineage::Lineage;
use crate::engine::write::mirror::MirrorPosition;
use crate::node::{Accept, Backup, Format, Level, LoadError};

const UNSUPPORTED_FORMAT: &str = "a delta compares the pages of the database: ask without fmt=sql, vacuum \
                        and compress";

/// The longest wait for a change. It is limited because the user's permission is not rechecked
/// during the wait.
const WAIT_MAX: Duration = Duration::from_secs(20);

const NO_POSITION: &str = "this route is for \"quorlite mirror\"";

const TOO_MANY_WAITERS: &str =
    "too many clients wait for a change: try again, or raise -http-max-conns on the leader";

/// Reads the checksums of an old backup from the body, and responds with the delta from that backup
/// to the current database.
pub(in crate::api) fn delta(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let format = format(call.params).ok_or_else(|| reply::text(400, UNSUPPORTED_FORMAT))?;
    backup::serve(call, ForwardBody::Unread, &|call| {
        backup::check_preconditions(call, None, &format)?;
        // Start the backup first, so that the limit on concurrent backups also bounds the memory
        // used for checksums.
        let new = call.node.backups().backup(&format, false)?;
        let old = Checksums::read(&mut call.request.body).map_err(|error| {
            let remedy = "use \"quorlite backup --delta FILE\"";
            reply::text(400, &format!("the body is not a list of checksums: {error}; {remedy}"))
        })?;
        call.api.process.record_backup();
        let length = backup::known_length(&new);
        let source = Box::new(delta::difference(old, new.source, length));
        Ok(with_weak_etag(backup::backup_reply(
            call,
            Backup { length: None, source, ..new },
            &format,
        )))
    })
}

/// Returns the checksums of the current database.
pub(in crate::api) fn checksums(call: &mut RouteCall<'_, '_>) -> RouteResult {
    backup::serve(call, ForwardBody::AsSent(&[]), &|call| {
        let old = call.node.backups().backup(&Format::Binary, false)?;
        let length = backup::known_length(&old);
        let source = Box::new(delta::checksums(old.source, length));
        let length = Some(delta::checksums_bytes(length));
        Ok(with_weak_etag(backup::backup_reply(
            call,
            Backup { length, source, ..old },
            &Format::Binary,
        )))
    })
}

/// Makes the `ETag` weak, because it identifies the backup while the body contains different bytes.
fn with_weak_etag(mut reply: Reply) -> Reply {
    for (name, tag) in &mut reply.headers {
        if *name == "ETag" && !tag.starts_with(conditions::WEAK) {
            tag.to_mut().insert_str(0, conditions::WEAK);
        }
    }
    reply
}

/// Builds a file from the current database and a delta, and loads it like any upload.
pub(in crate::api) fn patch(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let started = Instant::now();
    call.forward_unless_leader(ForwardBody::Unread, ForwardKind::Transfer)?;
    call.api.pending_restore.protect_load(call.params, call.node, &call.api.all_users)?;
    let old = call.node.backups().backup(&Format::Binary, false)?.source;
    let (origin, options) = (load::origin(call), upload_options(call));
    let wait_max = call.api.settings.apply_timeout;
    let mut new = Patched::new(old, &mut call.request.body).map_err(|error| {
        let text =
            format!("the body is not a delta: {error}; use \"quorlite restore --delta FILE\"");
        reply::text(400, &text)
    })?;
    match call.node.loads().load_from(
        call.node.request(),
        &mut new,
        (Accept::File, origin),
        wait_max,
        &options,
    ) {
        Ok(answer) => Ok(load::load_reply(call, &answer, started)),
        Err(LoadError::Upload(error)) if new.is_misfit() => {
            let text = format!(
                "the delta does not fit the current database: {error}; nothing was changed; make a \
                 new delta, or send the whole file to /db/load"
            );
            Ok(reply::text(409, &text))
        }
        Err(LoadError::Upload(error)) => {
            Ok(reply::text(400, &format!("cannot read the delta: {error}; nothing was changed")))
        }
        Err(error) => Err(error.into()),
    }
}

/// Returns the requested format if it is an uncompressed page-for-page copy of the database.
fn format(params: &Params) -> Option<Format> {
    if params.has(QueryFlag::Compress) {
        return None;
    }
    backup::format(params).filter(|format| backup::journal(format).is_some())
}

/// Reads the checksums of a mirror file from the body. Responds with the current log position, and
/// the delta that brings the file to that position.
pub(in crate::api) fn compare(call: &mut RouteCall<'_, '_>) -> RouteResult {
    backup::serve(call, ForwardBody::Unread, &|call| {
        // A new leader that has not applied all entries yet would appear to have lost them.
        call.node.leadership().await_leader(Level::Weak, call.params.timeout() / 2)?;
        let (new, position) = call.node.mirrors().first_backup()?;
        let old =
            Checksums::read(&mut call.request.body).map_err(|_| reply::text(400, NO_POSITION))?;
        let length = backup::known_length(&new);
        let source =
            Cursor::new(position.bytes()).chain(delta::difference(old, new.source, length));
        let lineage = call.node.database().lineage().1.for_header();
        Ok(with_lineage(reply::stream(None, Box::new(source)), &lineage))
    })
}

/// Responds with the changes after the log position in `If-Match`. If there are none, waits up to
/// `watch` for a change.
pub(in crate::api) fn follow(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let tag = call.request.header("If-Match").map(|tag| tag.trim_matches('"'));
    let from = tag.and_then(MirrorPosition::parse).ok_or_else(|| reply::text(400, NO_POSITION))?;
    backup::serve(call, ForwardBody::AsSent(&[]), &|call| {
        let _waiter =
            call.api.waiters.try_acquire().ok_or_else(|| reply::busy(TOO_MANY_WAITERS))?;
        let deadline = os::now() + call.params.watch.unwrap_or_default().min(WAIT_MAX);
        // A new leader may not yet have applied entries that the mirror received from the previous
        // leader.
        call.node.leadership().await_leader(Level::Weak, call.params.timeout() / 2)?;
        // From here on the request only waits, and can continue to do so at the next leader, so a
        // leadership transfer need not wait for it.
        call.admission = None;
        loop {
            let (seen, remaining) =
                (call.node.reads().read_version(), deadline.saturating_duration_since(os::now()));
            let Some(steps) = call.node.mirrors().steps_after(from) else {
                return Ok(reply::text(412, "the log does not lead from there to the database"));
            };
            if steps.has_changes || remaining.is_zero() {
                let held = memory::work().record(steps.memory_bytes);
                let reply = reply::holding(reply::stream(Some(steps.length), steps.source), held);
                let term_ranges =
                    Vec::from_iter(call.node.database().lineage().1.term_ranges.pop());
                return Ok(with_lineage(reply, &Lineage { term_ranges, ..Lineage::default() }));
            }
            drop(steps);
            call.node.reads().await_change(seen, remaining)?;
            // The user may have lost the permission during the wait.
            call.api.authorize(call.request, Needed::All(&[Permission::Backup]))?;
            if !call.node.raft().is_leader() {
                return Ok(call.not_leader());
            }
        }
    })
}

/// Puts the lineage (the ancestry of the database) into a weak `ETag`. The caller must read the
/// lineage after the content, so that it covers all of the content.
fn with_lineage(reply: Reply, lineage: &Lineage) -> Reply {
    reply.with("ETag", format!("{}\"{lineage}\"", conditions::WEAK))
}
