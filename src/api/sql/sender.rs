//! Identifies the sender of a write, so that the log can record it and `revert` can find a caller's
//! last write.
//!
//! A sender consists of the user name and a caller id (`CallerId`), which the `quorlite` client
//! sends in a header. A forwarded batch of queued writes has several caller ids, separated by
//! commas.

use crate::api::call::RouteCall;
use crate::common::os;
use crate::node::UploadOptions;
use crate::recovery::revert::LastWrite;
use crate::replication::command::sender::{
    CallerId, SENDER_HEADER, UNFINISHED_HEADER, WriteSender, are_caller_ids,
};

/// The start of the `User-Agent` of the `quorlite` client. Without a user, its writes are recorded
/// with an empty name, by which older releases distinguish them from an application's writes.
const CLIENT_AGENT: &str = "quorlite/";

/// The number of names whose last command a node remembers. Few are needed, because a
/// script reverts very soon after its failed write.
const RECENT_MAX: usize = 128;

/// Whether the request comes from the program `quorlite`.
fn is_own_client(call: &RouteCall<'_, '_>) -> bool {
    call.request.header("User-Agent").is_some_and(|agent| agent.starts_with(CLIENT_AGENT))
}

/// Returns the sender to store in the log with a write by `user`.
pub(in crate::api) fn recorded_sender(
    call: &RouteCall<'_, '_>,
    user: Option<String>,
) -> Option<WriteSender> {
    let is_client = is_own_client(call);
    let (name, ids) = (user.or(is_client.then(String::new)), remembered_caller_ids(call));
    (name.is_some() || ids.is_some()).then_some(WriteSender {
        name,
        caller_ids: ids,
        file_name: None,
    })
}

/// Returns the options that record who has sent an upload, or has requested a restore or an
/// undo.
pub(in crate::api) fn upload_options(call: &RouteCall<'_, '_>) -> UploadOptions {
    let user = writing_user(call);
    let mut options =
        UploadOptions { sender: recorded_sender(call, user), ..UploadOptions::default() };
    if let Some(name) = &call.params.file_name {
        options = with_file_name(options, name.clone());
    }
    options
}

/// Makes the history record `name` as the source of a load.
pub(in crate::api) fn with_file_name(mut options: UploadOptions, name: String) -> UploadOptions {
    options.sender.get_or_insert_default().file_name = Some(name);
    options
}

/// Returns the verified user of an authorised write.
pub(in crate::api) fn writing_user(call: &RouteCall<'_, '_>) -> Option<String> {
    call.api.verified_user(call.request)
}

/// Returns the caller ids of a write, and remembers the last command of each name.
pub(in crate::api) fn remembered_caller_ids(call: &RouteCall<'_, '_>) -> Option<String> {
    let ids = caller_ids_header(call)?;
    for sender in ids.split(',').filter_map(CallerId::parse) {
        if sender.name.is_some() && sender.command.is_some() {
            let mut recent = os::lock(&call.api.recent_senders);
            recent.retain(|known| known.name != sender.name);
            recent.truncate(RECENT_MAX - 1);
            recent.push_front(sender);
        }
    }
    Some(ids.to_owned())
}

/// Prepares the search for the last write by the request's sender.
pub(in crate::api) fn last_write(call: &RouteCall<'_, '_>) -> LastWrite {
    let caller = |header| call.request.header(header).and_then(CallerId::parse).unwrap_or_default();
    let (sender, recent) = (caller(SENDER_HEADER), os::lock(&call.api.recent_senders));
    let attempted = recent.iter().find(|known| known.name == sender.name);
    let attempted = attempted.and_then(|known| known.command);
    drop(recent);
    LastWrite::new(writing_user(call), sender, attempted, caller(UNFINISHED_HEADER).command)
}

fn caller_ids_header<'r>(call: &'r RouteCall<'_, '_>) -> Option<&'r str> {
    call.request.header(SENDER_HEADER).filter(|value| are_caller_ids(value))
}
