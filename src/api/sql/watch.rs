//! `/db/query?watch`: a read that waits until its result differs from the client's.
//!
//! A request waits on the node that the client called, and runs again after each change there. A
//! follower forwards each run, and the leader does not wait for a change. So the wait outlasts a
//! leader. Between two runs a request holds its thread and its statements, and nothing else.

use std::io::{self, Cursor};
use std::time::{Duration, Instant};

use super::statements::{Call, Unread};
use crate::api::Api;
use crate::api::body::{Form as BodyForm, Submission};
use crate::api::copies::conditions::is_known;
use crate::api::encode::reply::SQL_FAILED;
use crate::api::encode::sink::Sink;
use crate::api::encode::tag::Tag;
use crate::api::encode::{behind, reply};
use crate::api::guards::memory::{FORWARD_BYTES, refusal};
use crate::api::params::{Origin, Params};
use crate::command::Statement;
use crate::db::scan::disallowed_pragma;
use crate::http::{Content, Method, Reply, Request};
use crate::node::{Level, ReadError};
use crate::{memory, os};

/// Longest wait of one request. A client that has vanished keeps its place no longer.
const WAIT_MAX: Duration = Duration::from_mins(10);

/// How often a waiter checks that its client and a leader are still there.
const CHECK_EVERY: Duration = Duration::from_secs(2);

/// Limit of the statements, which stay in memory during the wait.
const BODY_BYTES_MAX: usize = 64 << 10;

/// Limit of a result. It is held in memory, because its tag is sent before it.
const RESULT_BYTES_MAX: usize = 16 << 20;

/// The milliseconds since the database was replaced. A lock may then have a holder without a row.
const REPLACED: &str = "X-QUORLITE-REPLACED";

const UNCHANGED: u16 = 304;

const TOO_MANY: &str =
    "too many queries wait for a change: try again, ask another node, or raise -http-max-conns";

const BEHIND: &str = "a long write keeps the leader from applying the newest change: try again";

/// Answers once the result has another tag than `If-None-Match`, or else after `wait`.
pub(super) fn watch(
    api: &Api,
    request: &mut Request<'_>,
    params: &Params,
    call: Call,
    wait: Duration,
) -> Reply {
    let submission = match watched(api, request, params, call) {
        Ok(submission) => submission,
        Err(refusal) => return refusal,
    };
    // A follower may have applied a change before its leader has. It asks only once for each.
    if params.origin == Origin::Node && api.node.wait_applied(params.timeout / 2).is_err() {
        return reply::busy(BEHIND);
    }
    let look = |request: &mut Request<'_>| look(api, request, params, &submission, call);
    if request.header("If-None-Match").is_none() {
        return look(request);
    }
    let is_forwarded = params.origin == Origin::Node;
    let Some(waiter) = api.waiters.enter() else {
        return if is_forwarded { look(request) } else { reply::busy(TOO_MANY) };
    };
    // A follower waits for the leader's response until `timeout`.
    let wait = if is_forwarded { wait.min(params.timeout / 2) } else { wait };
    let (deadline, mut is_first) = (os::now() + wait.min(WAIT_MAX), true);
    loop {
        let (seen, worked) = (api.node.standing(), os::thread_time());
        let reply = look(request);
        let is_unchanged = reply.status == UNCHANGED;
        // A client that is outdated on arrival will ask again at once, so it rests too.
        let is_outdated = reply.status == 200 && is_first && !is_forwarded;
        let is_over = !is_unchanged || is_forwarded || os::now() >= deadline;
        if is_unchanged || is_outdated {
            let work = os::thread_time().saturating_sub(worked);
            rest(api, request, deadline.min(os::now() + waiter.rest_after(work)));
        }
        if is_over {
            return reply;
        }
        drop(reply);
        is_first = false;
        loop {
            let left = deadline.saturating_duration_since(os::now());
            match api.node.await_change(seen, left.min(CHECK_EVERY)) {
                Err(error) => return api.fail(error.into(), request, params),
                Ok(_) if request.client.is_gone() => {
                    return api.fail(ReadError::ClientGone.into(), request, params);
                }
                Ok(has_changed) if has_changed || left.is_zero() => break,
                Ok(_) => {}
            }
        }
        // The user may have lost the permission meanwhile.
        if let Some(refusal) = api.refusal_of_query(request) {
            return refusal;
        }
    }
}

/// Reads and checks the statements.
fn watched(
    api: &Api,
    request: &mut Request<'_>,
    params: &Params,
    call: Call,
) -> Result<Submission, Reply> {
    let submission = if request.method == Method::Get {
        let statements = params.sql.clone().map(Statement::plain).into_iter().collect();
        Submission::without_body(statements, &api.memory)
    } else {
        let body = api.body(request, params)?;
        if body.bytes.len() > BODY_BYTES_MAX {
            let kib = BODY_BYTES_MAX >> 10;
            return Err(reply::text(
                413,
                &format!("watch takes up to {kib} KiB of SQL: use a view"),
            ));
        }
        api.parse(request, params, body, BodyForm::JsonOrText)?
    };
    if submission.statements.is_empty() {
        return Err(reply::text(400, "watch needs a statement, in q or in the body"));
    }
    if submission.statements.iter().any(|statement| disallowed_pragma(&statement.sql)) {
        return Err(api.disallowed(call.form));
    }
    Ok(submission)
}

/// Sleeps through all changes, unless the client leaves or the node stops.
fn rest(api: &Api, request: &Request<'_>, until: Instant) {
    while os::now() < until && !request.client.is_gone() && !api.node.has_ended_watches() {
        std::thread::sleep(until.saturating_duration_since(os::now()).min(CHECK_EVERY));
    }
}

/// Runs the statements once, here or on the leader.
fn look(
    api: &Api,
    request: &mut Request<'_>,
    params: &Params,
    submission: &Submission,
    call: Call,
) -> Reply {
    let call = Call { started: Instant::now(), ..call };
    let begun = if call.level == Level::None || api.node.is_leader() {
        api.begin_read(request, params, submission.statements.clone(), call)
    } else {
        Err(Unread::NotLeader)
    };
    let (answering, mut job, unapplied) = match begun {
        Ok(begun) => begun,
        Err(Unread::Refused(refusal)) => return refusal,
        Err(Unread::NotLeader) => {
            return match api.job(FORWARD_BYTES, request, params) {
                Ok(job) => {
                    let reply =
                        api.retry_elsewhere(request, params, &submission.payload, call.form);
                    reply::holding(reply, job)
                }
                Err(refusal) => refusal,
            };
        }
    };
    let (mut whole, mut tag) = (Whole::default(), Tag::default());
    let ran = job.run(|| answering.run_tagged(&mut whole, Some(&mut tag), drop));
    let Whole { mut bytes, status, refused } = whole;
    match (refused, ran) {
        (Some(refusal), _) => return refusal,
        (None, Err(error)) => return reply::text(status.unwrap_or(SQL_FAILED), &error.to_string()),
        (None, Ok(rest)) => bytes.extend(rest),
    }
    let (status, tag) = (status.unwrap_or(200), tag.finish());
    let mut reply = if status == 200 && is_known(request, &tag) {
        reply::empty(UNCHANGED)
    } else {
        let (length, source) = (Some(bytes.len() as u64), Box::new(Cursor::new(bytes)));
        let reply = Reply { content: Content::Stream { length, source }, ..reply::empty(status) };
        reply::holding(call.form.labelled(reply), job)
    };
    if status == 200 {
        reply.headers.push(("ETag", tag.into()));
        reply.headers.push(("Cache-Control", "no-store".into()));
        let ago = api.node.replaced_ago().map(|ago| ago.as_millis().to_string());
        reply.headers.extend(ago.map(|ago| (REPLACED, ago.into())));
    }
    behind::note(&mut reply, unapplied);
    api.served(reply)
}

/// A response in memory, charged to the thread's job.
#[derive(Default)]
struct Whole {
    bytes: Vec<u8>,
    status: Option<u16>,
    /// The response instead of one that does not fit.
    refused: Option<Reply>,
}

impl Sink for Whole {
    fn send(&mut self, part: &[u8], _: &dyn Fn() -> bool) -> io::Result<()> {
        let refused = if self.bytes.len() + part.len() > RESULT_BYTES_MAX {
            let mib = RESULT_BYTES_MAX >> 20;
            reply::text(413, &format!("watch takes a result of up to {mib} MiB: select less"))
        } else if let Err(short) = memory::charge(part.len()) {
            refusal(short)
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
