//! Identifies the sender of a write, so that the log can record it and `revert` can find a caller's
//! last write.
//!
//! A sender consists of the user name and a caller id (`CallerId`), which the `quorlite` client
//! sends in a header. A forwarded batch of queued writes has several caller ids, separated by
//! commas.

use crate::api::call::RouteCall;
use crate::common::os;
use crate::node::WriteOptions;
use crate::recovery::revert::LastWrite;
use crate::replication::command::sender::{
    CallerId, JOBS_HEADER, JOBS_MAX, SENDER_HEADER, WriteSender, are_caller_ids,
};

/// The start of the `User-Agent` of the `quorlite` client. Without a user, its writes are recorded
/// with an empty name, by which older releases distinguish them from an application's writes.
const CLIENT_AGENT: &str = "quorlite/";

/// The number of recent caller ids that a node remembers. Few are needed, because a script reverts
/// very soon after its failed write.
const RECENT_MAX: usize = 128;

/// Whether the request comes from the program `quorlite`.
fn is_own_client(call: &RouteCall<'_, '_>) -> bool {
    call.request.header("User-Agent").is_some_and(|agent| agent.starts_with(CLIENT_AGENT))
}

/// Returns the sender to store in the log with a write by `user`, and remembers its caller id as
/// recent.
pub(in crate::api) fn recorded_sender(
    call: &RouteCall<'_, '_>,
    user: Option<String>,
) -> Option<WriteSender> {
    let is_client = is_own_client(call);
    let (name, ids) =
        (user.or(is_client.then(String::new)), caller_ids_header(call).map(str::to_owned));
    if let Some(id) = ids.as_ref().filter(|ids| !ids.contains(',')) {
        let mut recent = os::lock(&call.api.recent_senders);
        if !recent.contains(id) {
            recent.truncate(RECENT_MAX - 1);
            recent.push_front(id.clone());
        }
    }
    (name.is_some() || ids.is_some()).then_some(WriteSender { name, caller_ids: ids })
}

/// Returns the write options that record who has sent an upload, or has requested a restore or an
/// undo.
pub(in crate::api) fn upload_options(call: &RouteCall<'_, '_>) -> WriteOptions {
    let user = writing_user(call);
    WriteOptions { upload_sender: recorded_sender(call, user), ..WriteOptions::default() }
}

/// Returns the verified user of an authorised write.
pub(in crate::api) fn writing_user(call: &RouteCall<'_, '_>) -> Option<String> {
    call.api.verified_user(call.request)
}

pub(in crate::api) fn read_caller_id(call: &RouteCall<'_, '_>) -> Option<CallerId> {
    CallerId::parse(caller_ids_header(call)?)
}

/// Prepares the search for the last write by the request's sender.
pub(in crate::api) fn last_write(call: &RouteCall<'_, '_>) -> LastWrite {
    let jobs = call.request.header(JOBS_HEADER).unwrap_or_default().split(',').take(JOBS_MAX);
    let jobs = jobs.filter_map(CallerId::parse).collect();
    let (user, recent) = (writing_user(call), os::lock(&call.api.recent_senders));
    LastWrite::new(
        user,
        read_caller_id(call),
        jobs,
        recent.iter().filter_map(|id| CallerId::parse(id)),
    )
}

fn caller_ids_header<'r>(call: &'r RouteCall<'_, '_>) -> Option<&'r str> {
    call.request.header(SENDER_HEADER).filter(|value| are_caller_ids(value))
}
