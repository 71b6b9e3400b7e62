//! Reads from a request who has sent it.

use crate::api::call::RouteCall;
use crate::auth::{Needed, Permission};
use crate::command::sender::{
    JOBS_HEADER, JOBS_MAX, SENDER_HEADER, SenderMark, WriteSender, are_marks,
};
use crate::node::WriteOptions;
use crate::os;
use crate::revert::LastWrite;

/// Begins the `User-Agent` of our client. Without a user, its writes are recorded with an empty
/// name, by which older releases tell them from an application's.
const CLIENT_AGENT: &str = "quorlite/";

/// Senders that a node remembers. A script reverts within moments of its failed write.
const RECENT_MAX: usize = 128;

/// Whether the request comes from the program `quorlite`.
pub(super) fn is_own_client(call: &RouteCall<'_, '_>) -> bool {
    call.request.header("User-Agent").is_some_and(|agent| agent.starts_with(CLIENT_AGENT))
}

/// What the log keeps with a write of `user`.
pub(in crate::api) fn recorded_sender(
    call: &RouteCall<'_, '_>,
    user: Option<String>,
) -> Option<WriteSender> {
    let is_client = is_own_client(call);
    let (name, marks) = (user.or(is_client.then(String::new)), marks(call).map(str::to_owned));
    if let Some(mark) = marks.as_ref().filter(|it| !it.contains(',')) {
        let mut recent = os::lock(&call.api.recent_senders);
        if !recent.contains(mark) {
            recent.truncate(RECENT_MAX - 1);
            recent.push_front(mark.clone());
        }
    }
    (name.is_some() || marks.is_some()).then_some(WriteSender { name, marks })
}

/// The options that record who has sent an upload, or has asked for a restore or an undo.
pub(in crate::api) fn upload_options(call: &RouteCall<'_, '_>) -> WriteOptions {
    let user = call.api.verified_user(call.request, Needed::All(&[Permission::Load]));
    WriteOptions { upload_sender: recorded_sender(call, user), ..WriteOptions::default() }
}

/// The user of an admitted write.
pub(in crate::api) fn writing_user(call: &RouteCall<'_, '_>) -> Option<String> {
    call.api.verified_user(call.request, Needed::All(&[Permission::Execute]))
}

pub(in crate::api) fn sender_mark(call: &RouteCall<'_, '_>) -> Option<SenderMark> {
    SenderMark::parse(marks(call)?)
}

/// The search for the last write of the request's sender.
pub(in crate::api) fn last_write(call: &RouteCall<'_, '_>) -> LastWrite {
    let jobs = call.request.header(JOBS_HEADER).unwrap_or_default().split(',').take(JOBS_MAX);
    let jobs = jobs.filter_map(SenderMark::parse).collect();
    let (user, recent) = (writing_user(call), os::lock(&call.api.recent_senders));
    LastWrite::new(
        user,
        sender_mark(call),
        jobs,
        recent.iter().filter_map(|mark| SenderMark::parse(mark)),
    )
}

fn marks<'r>(call: &'r RouteCall<'_, '_>) -> Option<&'r str> {
    call.request.header(SENDER_HEADER).filter(|it| are_marks(it))
}
