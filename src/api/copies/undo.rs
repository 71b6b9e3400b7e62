//! `/db/undo`: describes or loads the database that the last load replaced.
//!
//! The leader loads its own copy like an upload. The other nodes therefore need no such copy, and
//! a second undo takes back the first.

use serde_json::json;

use super::conditions;
use crate::api::Api;
use crate::api::cluster::members;
use crate::api::encode::errors::Failure;
use crate::api::params::Params;
use crate::api::remote::{Carried, Task};
use crate::db::outcome::StatementResult;
use crate::http::{Method, Reply, Request};
use crate::node::{Accept, LoadError};

const NOTHING_KEPT: &str = "there is nothing to undo: the leader keeps no previous database. \
    A node keeps one only if a SQLite file replaced its data while it was a member; restore a \
    backup instead";

const OUTDATED: &str = "the previous database is not the one that was shown, because of another \
    load or a new leader; nothing was changed, so look at it again";

/// GET describes the previous database. POST also loads it.
pub(in crate::api) fn undo(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    if let Some(answer) = api.elsewhere(request, params, Carried::AsSent(&[]), Task::Transfer) {
        return answer;
    }
    match answer(api, request, params) {
        Ok(reply) => api.served(reply),
        Err(failure) => api.fail(failure, request, params),
    }
}

fn answer(api: &Api, request: &Request<'_>, params: &Params) -> Result<Reply, Failure> {
    let wait_max = api.settings.apply_timeout;
    let previous = api.node.previous(wait_max)?;
    let mut previous = previous.ok_or_else(|| Failure::Text(409, NOTHING_KEPT.to_owned()))?;
    let stamp = previous.stamp;
    let tag = format!("\"{}-{:x}-{:x}\"", previous.name, stamp.modified, stamp.bytes);
    if !conditions::is_wanted(request, &tag) {
        return Err(Failure::Text(412, OUTDATED.to_owned()));
    }
    if request.method == Method::Post {
        let loaded = match api.node.load(&mut previous.file, Accept::File, wait_max) {
            Err(LoadError::BadFile(why) | LoadError::Upload(why)) => return Err(unusable(&why)),
            loaded => loaded?,
        };
        match loaded.outcomes.first().map(|outcome| &outcome.result) {
            Some(StatementResult::Failed(why)) => return Err(unusable(why)),
            None if stamp.bytes == 0 => return Err(unusable("its file is empty")),
            Some(_) | None => {}
        }
    }
    let written = jiff::Timestamp::from_nanosecond(stamp.modified).unwrap_or_default();
    let described = json!({ "bytes": stamp.bytes, "last_written": format!("{written:.0}") });
    let mut reply = members::json_reply(&described, params);
    reply.headers.push(("ETag", tag.into()));
    Ok(reply)
}

fn unusable(why: &str) -> Failure {
    let way_out = "nothing was changed; make another node the leader, or restore a backup";
    Failure::Text(500, format!("the leader's previous database is unusable: {why}; {way_out}"))
}
