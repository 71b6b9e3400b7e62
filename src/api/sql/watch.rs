//! `/db/query`: runs a read once or, with `watch`, long-polls until the result differs from the one
//! that the client has.
//!
//! The client identifies its result by sending the `ETag` in `If-None-Match`. The request waits on
//! the node that the client called, and runs the query again after each change on that node. A
//! follower forwards each run, and the leader does not wait for a change itself, so the wait
//! survives a change of leader. Between two runs, a request holds only its thread and its
//! statements.
//!
//! The tag is a digest of the result, so a change that is reversed immediately may be missed. Under
//! a heavy write load, waiting queries are throttled to about a tenth of one core in total, and at
//! most two thirds of a node's connections may wait.

use std::io::{self, Cursor};
use std::time::{Duration, Instant};

use super::query::{begin_read, level, read_historical, read_once};
use super::statements::RequestMode;
use crate::api::backups::conditions::is_cached_by_client;
use crate::api::body::{self, Submission};
use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::reply::{self, SQL_FAILED};
use crate::api::encode::results::{ResponseSink, ResultOptions, SqlEndpoint};
use crate::api::encode::tag::ResultEtag;
use crate::api::encode::text::TextFormat;
use crate::api::guards::limits::ConcurrencyLimit;
use crate::api::guards::memory::{FORWARD_BYTES, refusal};
use crate::api::params::{QueryFlag, RequestOrigin};
use crate::api::remote::{ForwardBody, ForwardKind};
use crate::common::auth::{Needed, Permission};
use crate::common::http::{Method, Reply};
use crate::common::{memory, os};
use crate::node::{Level, ReadError};

/// The longest wait of one request, which also bounds how long a vanished client keeps its permit.
const WAIT_MAX: Duration = Duration::from_mins(10);

/// How often a waiting request checks that its client is still connected and that there is still a
/// leader.
const CHECK_EVERY: Duration = Duration::from_secs(2);

/// The size limit for the statements, which stay in memory during the wait.
const BODY_BYTES_MAX: usize = 64 << 10;

/// The size limit for a result. It must be buffered in memory, because its `ETag` is sent first.
const RESULT_BYTES_MAX: usize = 16 << 20;

/// Header with the milliseconds since the last restore or takeover, which may have taken a lock's
/// row away from its holder.
const REPLACED_HEADER: &str = "X-QUORLITE-REPLACED";

const UNCHANGED: u16 = 304;

const TOO_MANY: &str =
    "too many queries wait for a change: try again, ask another node, or raise -http-max-conns";

const BEHIND: &str = "a long write keeps the leader from applying the newest change: try again";

/// The fraction of connections that may wait for a change: two in three. The rest are kept for the
/// writes that they are waiting for. The usual 320 connections of a small host then allow 213
/// waiters.
const WAITER_FRACTION: (usize, usize) = (2, 3);

/// The limit on waiters until the listener's connection limit is known.
pub(in crate::api) const WAITERS_DEFAULT: usize = 200;

/// After each run, a waiter pauses for this factor times the CPU time of its query times the number
/// of waiters. A flood of writes therefore costs at most a tenth of one core in repeated queries.
const PAUSE_PER_WORK: u32 = 10;

/// The minimum pause, which accounts for the part of a request's work that is not measured.
const PAUSE_MIN: Duration = Duration::from_millis(10);

/// Responds once the result's tag differs from `If-None-Match`, or with 304 after `wait`.
fn watch(call: &mut RouteCall<'_, '_>, mode: RequestMode, wait: Duration) -> RouteResult {
    let submission = read_statements(call, mode)?;
    let is_forwarded = call.params.origin == RequestOrigin::Node;
    // A follower may have applied a change before the leader has, and it forwards only one run for
    // each change. The leader must therefore catch up first.
    if is_forwarded && call.node.raft().wait_applied(call.params.timeout() / 2).is_err() {
        return Ok(reply::busy(BEHIND));
    }
    if call.request.header("If-None-Match").is_none() {
        return run_once(call, &submission, mode);
    }
    let Some(_permit) = call.api.waiters.try_acquire() else {
        return if is_forwarded {
            run_once(call, &submission, mode)
        } else {
            Ok(reply::busy(TOO_MANY))
        };
    };
    // A follower waits for the leader's response until `timeout`.
    let wait = if is_forwarded { wait.min(call.params.timeout() / 2) } else { wait };
    let (deadline, mut is_first) = (os::now() + wait.min(WAIT_MAX), true);
    loop {
        let (seen, worked) = (call.node.reads().read_version(), os::thread_time());
        let reply = run_once(call, &submission, mode)?;
        let is_unchanged = reply.status == UNCHANGED;
        // A client whose result is already outdated on arrival will ask again immediately, so it is
        // throttled too.
        let is_outdated = reply.status == 200 && is_first && !is_forwarded;
        let is_over = !is_unchanged || is_forwarded || os::now() >= deadline;
        if is_unchanged || is_outdated {
            let work = os::thread_time().saturating_sub(worked);
            pause(call, deadline.min(os::now() + pause_after(work, &call.api.waiters)));
        }
        if is_over {
            return Ok(reply);
        }
        drop(reply);
        is_first = false;
        loop {
            let left = deadline.saturating_duration_since(os::now());
            let has_changed = call.node.reads().await_change(seen, left.min(CHECK_EVERY))?;
            if call.request.client.is_gone() {
                return Err(ReadError::ClientGone.into());
            } else if has_changed || left.is_zero() {
                break;
            }
        }
        // The user may have lost the permission during the wait.
        call.api.authorize(call.request, Needed::All(&[Permission::Query]))?;
    }
}

/// Reads and checks the statements.
fn read_statements(call: &mut RouteCall<'_, '_>, mode: RequestMode) -> Result<Submission, Reply> {
    let submission = if call.request.method == Method::Get {
        call.sql_in_query()
    } else {
        let body = call.body()?;
        if body.bytes.len() > BODY_BYTES_MAX {
            let text =
                format!("watch accepts up to {} KiB of SQL: use a view", BODY_BYTES_MAX >> 10);
            return Err(reply::text(413, &text));
        }
        call.parse(body, body::BodyFormat::JsonOrText)?
    };
    if submission.statements.is_empty() {
        return Err(reply::text(400, "watch needs a statement, in q or in the body"));
    }
    call.check_pragmas(&submission.statements, mode.result_options)?;
    Ok(submission)
}

/// Sleeps until `until` regardless of changes, unless the client disconnects or the node stops.
fn pause(call: &RouteCall<'_, '_>, until: Instant) {
    while os::now() < until
        && !call.request.client.is_gone()
        && !call.node.reads().changes().is_ended()
    {
        std::thread::sleep(until.saturating_duration_since(os::now()).min(CHECK_EVERY));
    }
}

/// Runs the statements once, here or on the leader.
fn run_once(
    call: &mut RouteCall<'_, '_>,
    submission: &Submission,
    mode: RequestMode,
) -> RouteResult {
    let mode = RequestMode { started: Instant::now(), ..mode };
    if mode.level != Level::None && !call.node.raft().is_leader() {
        let (job, body) = (call.job(FORWARD_BYTES)?, ForwardBody::AsJson(&submission.payload));
        if let Err(response) =
            call.forward_unless_leader(body, ForwardKind::Data(mode.result_options))
        {
            return Ok(reply::holding(response, job));
        }
    }
    let begun = begin_read(call, submission.statements.clone(), mode)?;
    let Some((responder, mut job, unapplied)) = begun else {
        let job = call.job(FORWARD_BYTES)?;
        return Ok(reply::holding(
            call.retry_elsewhere(&submission.payload, mode.result_options),
            job,
        ));
    };
    let (mut buffered, mut tag) = (BufferedResponse::default(), ResultEtag::default());
    let result = job.run(|| responder.run(&mut buffered, Some(&mut tag), drop));
    let BufferedResponse { mut bytes, status, refused } = buffered;
    refused.map_or(Ok(()), Err)?;
    bytes.extend(
        result.map_err(|error| reply::text(status.unwrap_or(SQL_FAILED), &error.to_string()))?,
    );
    let (status, tag) = (status.unwrap_or(200), tag.finish());
    let mut reply = if status == 200 && is_cached_by_client(call.request, &tag) {
        reply::empty(UNCHANGED)
    } else {
        let reply = reply::stream(Some(bytes.len() as u64), Box::new(Cursor::new(bytes)));
        reply::holding(mode.result_options.with_content_type(Reply { status, ..reply }), job)
    };
    if status == 200 {
        reply = reply.with("ETag", tag).with("Cache-Control", "no-store");
        let ago = call.node.locks().replaced_ago().map(|ago| ago.as_millis().to_string());
        reply.headers.extend(ago.map(|ago| (REPLACED_HEADER, ago.into())));
    }
    Ok(call.served(reply::with_unapplied(reply, unapplied)))
}

/// A response in memory, charged to the thread's job.
#[derive(Default)]
struct BufferedResponse {
    bytes: Vec<u8>,
    status: Option<u16>,
    /// The error response to send instead, if the result does not fit.
    refused: Option<Reply>,
}

impl ResponseSink for BufferedResponse {
    fn send(&mut self, part: &[u8], _: &dyn Fn() -> bool) -> io::Result<()> {
        let refused = if self.bytes.len() + part.len() > RESULT_BYTES_MAX {
            let mib = RESULT_BYTES_MAX >> 20;
            reply::text(413, &format!("watch supports a result of up to {mib} MiB: select less"))
        } else if let Err(shortage) = memory::charge(part.len()) {
            refusal(shortage)
        } else {
            self.bytes.extend_from_slice(part);
            return Ok(());
        };
        self.refused = Some(refused);
        Err(io::ErrorKind::OutOfMemory.into())
    }

    fn has_begun(&self) -> bool {
        !self.bytes.is_empty()
    }

    fn set_status(&mut self, status: u16) {
        self.status = Some(status);
    }
}

pub(in crate::api) fn waiters_max(connections_max: usize) -> usize {
    let (waiters, connections) = WAITER_FRACTION;
    connections_max * waiters / connections
}

/// How long to pause after a query that took this much processor time.
fn pause_after(work: Duration, waiters: &ConcurrencyLimit) -> Duration {
    let waiters = u32::try_from(waiters.usage().0).unwrap_or(u32::MAX);
    work.saturating_mul(waiters.saturating_mul(PAUSE_PER_WORK)).max(PAUSE_MIN)
}

/// Runs statements that only read.
pub(in crate::api) fn query(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let text = TextFormat::named(call.params.text.as_deref());
    let text = text.map_err(|bad| reply::text(400, &bad.to_string()))?;
    let fails = call.has(QueryFlag::Fail) || text.is_some() || call.params.watch.is_some();
    let result_options =
        ResultOptions { fails, text, ..ResultOptions::new(SqlEndpoint::Query, call.params) };
    let mode = RequestMode::new(result_options, level(call));
    if call.params.has_moment() {
        return read_historical(call, mode);
    }
    match call.params.watch {
        Some(wait) => watch(call, mode, wait),
        None => read_once(call, mode),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_host_allows_213_waiters_that_share_a_tenth_of_a_core() {
        let (waiters, work) = (ConcurrencyLimit::new(WAITERS_DEFAULT), Duration::from_millis(1));
        waiters.set_max(waiters_max(320));
        let mut all: Vec<_> = std::iter::from_fn(|| waiters.try_acquire()).collect();
        assert_eq!(waiters.usage(), (213, 213));
        assert_eq!(pause_after(work, &waiters), 10 * 213 * work);
        all.truncate(1);
        assert_eq!(pause_after(work, &waiters), PAUSE_MIN);
    }
}
