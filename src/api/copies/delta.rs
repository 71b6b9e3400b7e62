//! `/db/delta`, `/db/checksums` and `/db/patch`: backups and loads that send only what differs.
//!
//! The node remembers nothing between requests. `db::delta` has the formats. No path begins like
//! `/db/backup` or `/db/load`, because a server without deltas would take it for one of those.

use std::time::Instant;

use super::{backup, conditions, load};
use crate::api::Api;
use crate::api::encode::reply;
use crate::api::params::{Flag, Params};
use crate::api::remote::{Carried, Task};
use crate::db::delta::{self, Checksums, Patched};
use crate::http::{Reply, Request};
use crate::node::{Accept, Backup, Format, LoadError};

const NO_PAGES: &str = "a delta compares the pages of the database: ask without fmt=sql, vacuum \
                        and compress";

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
