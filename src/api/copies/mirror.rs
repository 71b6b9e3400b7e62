//! `/db/mirror`: what `quorlite mirror` lacks. `db::mirror` has the formats.

use std::io::{Cursor, Read as _};
use std::time::Duration;

use super::backup;
use crate::api::Api;
use crate::api::encode::reply;
use crate::api::params::Params;
use crate::api::remote::Carried;
use crate::db::delta::{self, Checksums};
use crate::db::mirror::Position;
use crate::http::{Content, Reply, Request};
use crate::{memory, os};

/// Longest wait for a change. The user's permission is not checked meanwhile.
const WAIT_MAX: Duration = Duration::from_secs(20);

const NO_POSITION: &str = "this route is for \"quorlite mirror\"";

const TOO_MANY: &str =
    "too many clients wait for a change: try again, or raise -http-max-conns on the leader";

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
