//! `/db/delta`, `/db/checksums` and `/db/patch`: backups and loads that send only what differs.
//!
//! The node remembers nothing between requests. `db::delta` has the formats. No path begins like
//! `/db/backup` or `/db/load`, because a server without deltas would take it for one of those.
//!
//! `/db/mirror`: what `quorlite mirror` lacks. `db::mirror` has the formats.

use std::io::{Cursor, Read as _};
use std::time::{Duration, Instant};

use super::{backup, conditions, load};
use crate::api::Api;
use crate::api::encode::reply;
use crate::api::params::{Flag, Params};
use crate::api::remote::{Carried, Task};
use crate::db::delta::{self, Checksums, Patched};
use crate::db::mirror::Position;
use crate::http::{Content, Reply, Request};
use crate::node::{Accept, Backup, Format, LoadError};
use crate::{memory, os};

const NO_PAGES: &str = "a delta compares the pages of the database: ask without fmt=sql, vacuum \
                        and compress";

/// Longest wait for a change. The user's permission is not checked meanwhile.
const WAIT_MAX: Duration = Duration::from_secs(20);

const NO_POSITION: &str = "this route is for \"quorlite mirror\"";

const TOO_MANY: &str =
    "too many clients wait for a change: try again, or raise -http-max-conns on the leader";

/// Answers the checksums of an old copy with the delta to the current database.
pub(in crate::api) fn delta(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    let Some(format) = format(params) else { return reply::text(400, NO_PAGES) };
    backup::serve(api, request, params, Carried::Unread, |request| {
        if let Some(answer) = backup::unneeded(api, request, params, &format) {
            return answer;
        }
        // The backup starts first, so the limit on backups also bounds the checksums in memory.
        let new = match api.node.backup(&format, false) {
            Ok(new) => new,
            Err(error) => return api.fail(error.into(), request, params),
        };
        let old = match Checksums::read(&mut request.body) {
            Ok(old) => old,
            Err(error) => {
                let text = format!(
                    "the body is no list of checksums: {error}; use \"quorlite backup --delta\""
                );
                return reply::text(400, &text);
            }
        };
        backup::count(api);
        let length = backup::length_of(&new);
        let source = Box::new(delta::difference(old, new.source, length));
        weakened(backup::sent(api, request, Backup { length: None, source, ..new }, &format))
    })
}

/// Returns the checksums of the current database.
pub(in crate::api) fn checksums(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    backup::serve(api, request, params, Carried::AsSent(&[]), |request| {
        let old = match api.node.backup(&Format::Binary, false) {
            Ok(old) => old,
            Err(error) => return api.fail(error.into(), request, params),
        };
        let length = backup::length_of(&old);
        let source = Box::new(delta::checksums(old.source, length));
        let length = Some(delta::checksums_bytes(length));
        weakened(backup::sent(api, request, Backup { length, source, ..old }, &Format::Binary))
    })
}

/// Makes the `ETag` weak, because it is that of the backup and the body has other bytes.
fn weakened(mut reply: Reply) -> Reply {
    for (name, tag) in &mut reply.headers {
        if *name == "ETag" && !tag.starts_with(conditions::WEAK) {
            tag.to_mut().insert_str(0, conditions::WEAK);
        }
    }
    reply
}

/// Builds a file from the current database and a delta, and loads it like any upload.
pub(in crate::api) fn patch(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    let started = Instant::now();
    if let Some(answer) = api.elsewhere(request, params, Carried::Unread, Task::Transfer) {
        return answer;
    }
    let old = match api.node.backup(&Format::Binary, false) {
        Ok(old) => old.source,
        Err(error) => return api.fail(error.into(), request, params),
    };
    let mut new = match Patched::new(old, &mut request.body) {
        Ok(new) => new,
        Err(error) => {
            let text = format!("the body is no delta: {error}; use \"quorlite restore --delta\"");
            return reply::text(400, &text);
        }
    };
    match api.node.load_from(
        &mut new,
        Accept::File,
        api.settings.apply_timeout,
        load::origin(api, params),
    ) {
        Ok(answer) => load::loaded(api, &answer, started, params),
        Err(LoadError::Upload(why)) if new.is_misfit() => {
            let text = format!(
                "the delta does not fit the current database: {why}; nothing was changed; make a \
                 new delta, or send the whole file to /db/load"
            );
            reply::text(409, &text)
        }
        Err(LoadError::Upload(why)) => {
            reply::text(400, &format!("cannot read the delta: {why}; nothing was changed"))
        }
        Err(error) => api.fail(error.into(), request, params),
    }
}

/// Returns the requested format if it consists of the database's own pages.
fn format(params: &Params) -> Option<Format> {
    let is_plain = !params.has(Flag::Compress);
    backup::format(params).filter(|format| is_plain && backup::journal(format).is_some())
}

/// Answers the checksums of a file with a position, and the delta that leads to it.
pub(in crate::api) fn compare(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    backup::serve(api, request, params, Carried::Unread, |request| {
        let (new, position) = match api.node.backup_for_mirror() {
            Ok(started) => started,
            Err(error) => return api.fail(error.into(), request, params),
        };
        let Ok(old) = Checksums::read(&mut request.body) else {
            return reply::text(400, NO_POSITION);
        };
        let length = backup::length_of(&new);
        let source =
            Cursor::new(position.bytes()).chain(delta::difference(old, new.source, length));
        Reply {
            content: Content::Stream { length: None, source: Box::new(source) },
            ..reply::empty(200)
        }
    })
}

/// Answers the position in `If-Match` with the steps after it, and waits for one up to `watch`.
pub(in crate::api) fn follow(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    let tag = request.header("If-Match").map(|tag| tag.trim_matches('"'));
    let Some(from) = tag.and_then(Position::parse) else { return reply::text(400, NO_POSITION) };
    backup::serve(api, request, params, Carried::AsSent(&[]), |request| {
        let Some(_waiter) = api.waiters.enter() else { return reply::busy(TOO_MANY) };
        let deadline = os::now() + params.watch.unwrap_or_default().min(WAIT_MAX);
        // A new leader may not have applied yet what the mirror has from the last one.
        if let Err(error) = api.node.await_own_entries(params.timeout / 2) {
            return api.fail(error.into(), request, params);
        }
        loop {
            let (seen, left) = (api.node.standing(), deadline.saturating_duration_since(os::now()));
            let Some(steps) = api.node.steps_after(from) else {
                return reply::text(412, "the log does not lead from there to the database");
            };
            if steps.has_changes || left.is_zero() {
                let held = memory::work().record(steps.memory_bytes);
                let content = Content::Stream { length: Some(steps.length), source: steps.source };
                return reply::holding(Reply { content, ..reply::empty(200) }, held);
            }
            drop(steps);
            if let Err(error) = api.node.await_change(seen, left) {
                return api.fail(error.into(), request, params);
            } else if !api.node.is_leader() {
                return api.not_leader(request, params);
            }
        }
    })
}
