//! The header `Idempotency-Key`, which makes a write happen once. `db::idempotency` keeps the keys.
//!
//! A server without keys would ignore the header. So a request that has it is forwarded and
//! redirected to a path that such a server does not know.

use std::sync::{Arc, Mutex};

use sha2::{Digest as _, Sha256};

use crate::api::call::RouteCall;
use crate::api::encode::reply;
use crate::api::params::QueryFlag;
use crate::command::Batch;
use crate::db::idempotency::{
    AGE_SECONDS, ANSWER_BYTES_MAX, IdempotencyKey, KEY_RULE, SLOTS_MAX, SkipReason, is_key,
};
use crate::db::keys::PLAIN;
use crate::http::{Reply, Request};

const HEADER: &str = "Idempotency-Key";

/// Marks the answer to a repeat.
pub(in crate::api) const REPLAYED: &str = "Idempotent-Replayed";

/// Begins the paths that need a key.
const PREFIX: &str = "/db/once/";

const ELSEWHERE: &str = "only /db/execute and /db/request take an Idempotency-Key, and not with \
                         queue; nothing was done";

const OLD_LEADER: &str = "the leader is of an older release, which has no Idempotency-Key; nothing \
                          was done: upgrade it, or let another node lead";

/// Gives a write that has a key the path that needs one.
pub(in crate::api) fn move_to_own_path(request: &mut Request<'_>) {
    let is_named = |name: &&str| request.path.starts_with(&format!("/db/{name}"));
    if request.header(HEADER).is_some()
        && let Some(name) = ["execute", "request"].into_iter().find(is_named)
    {
        request.path = format!("{PREFIX}{name}");
    }
}

pub(super) fn is_keyed(request: &Request<'_>) -> bool {
    request.path.starts_with(PREFIX)
}

/// Refuses a key that is malformed, or that the route could not honour.
pub(in crate::api) fn check(call: &RouteCall<'_, '_>, writes: bool) -> Result<(), Reply> {
    let request = &*call.request;
    if is_keyed(request) {
        if call.has(QueryFlag::Queue) {
            return Err(reply::text(400, ELSEWHERE));
        }
        if name(request).is_none() {
            let text = format!("this request needs one {HEADER}, and {KEY_RULE}; nothing was done");
            return Err(reply::text(400, &text));
        }
    } else if writes && request.header(HEADER).is_some() {
        return Err(reply::text(400, ELSEWHERE));
    }
    Ok(())
}

/// Explains the response of a leader that does not know the path.
pub(in crate::api) fn relayed(request: &Request<'_>, reply: Reply) -> Reply {
    if reply.status == 404 && is_keyed(request) { reply::text(501, OLD_LEADER) } else { reply }
}

/// The draft of the standard puts the key in quotes, and most clients do not.
fn name<'r>(request: &'r Request<'_>) -> Option<&'r str> {
    let mut all = request.headers_named(HEADER);
    let name = all.next()?;
    if all.next().is_some() {
        return None;
    }
    let name = name.strip_prefix('"').and_then(|name| name.strip_suffix('"')).unwrap_or(name);
    is_key(name).then_some(name)
}

/// Returns the key of a write, if it has one. `json` holds its statements.
pub(super) fn of(
    request: &Request<'_>,
    user: Option<&str>,
    batch: &Batch,
    json: &[u8],
) -> Option<Arc<IdempotencyKey>> {
    if !is_keyed(request) {
        return None;
    }
    let name = name(request)?.to_owned();
    let options = [batch.transaction, batch.returns_rows, batch.qualify_columns].map(u8::from);
    let request = Sha256::new().chain_update(options).chain_update(json).finalize().into();
    let user = user.unwrap_or_default().to_owned();
    Some(Arc::new(IdempotencyKey { user, name, request, skip_reason: Mutex::default() }))
}

/// The response to a request that has neither run nor is a repeat.
pub(super) fn refused(skip_reason: &SkipReason) -> Reply {
    let (status, why) = match skip_reason {
        SkipReason::Repeat(_) | SkipReason::OtherRequest => {
            (422, "this key was used for another request: take a new key for each".to_owned())
        }
        SkipReason::TableFull => {
            let why = format!(
                "the {SLOTS_MAX} places for keys were all taken within {} hours: try later, or \
                 forget the keys that no client will repeat, as in DELETE FROM {PLAIN} WHERE at < \
                 unixepoch('now', '-1 hour')",
                AGE_SECONDS / 3600
            );
            (507, why)
        }
        SkipReason::AnswerTooLarge => {
            let why = format!(
                "the answer is too large to keep with its key, above {} MiB: return fewer rows, or \
                 put many rows into one statement",
                ANSWER_BYTES_MAX >> 20
            );
            (413, why)
        }
        SkipReason::BadTable(why) => {
            let advice = "rename it if it is yours, or else delete the rows that were changed";
            (409, format!("the table {PLAIN} cannot keep keys ({why}): {advice}"))
        }
    };
    reply::text(status, &format!("nothing was written: {why}"))
}
