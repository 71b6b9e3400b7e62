//! `/db/query`: chooses the format, and whether the read waits for a change.
//!
//! `/db/query?watch`: a read that waits until its result differs from the client's.
//!
//! A request waits on the node that the client called, and runs again after each change there. A
//! follower forwards each run, and the leader does not wait for a change. So the wait outlasts a
//! leader. Between two runs a request holds its thread and its statements, and nothing else.

use std::io::{self, Cursor};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use super::statements::{Call, Unread, form, read_once};
use crate::api::Api;
use crate::api::body::{Form as BodyForm, Submission};
use crate::api::copies::conditions::is_known;
use crate::api::encode::errors::Routed;
use crate::api::encode::reply::{self, SQL_FAILED};
use crate::api::encode::results::{Endpoint, Form, Sink};
use crate::api::encode::tag::Tag;
use crate::api::encode::text::Text;
use crate::api::guards::memory::{FORWARD_BYTES, refusal};
use crate::api::params::{Flag, Origin, Params};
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

/// Of three connections, two may wait. The third is for the writes that they wait for. The usual
/// 320 connections of a small box then allow 213 waiters.
const WAITERS_OF_CONNECTIONS: (usize, usize) = (2, 3);

/// The limit until that of the listener is known.
const WAITERS_DEFAULT: usize = 200;

/// A waiter rests this many times as long as all would need for a query like its own. So a flood of
/// writes costs a tenth of one core at most.
const REST_PER_WORK: u32 = 10;

/// The least rest. It covers the work on a request that is not measured.
const REST_MIN: Duration = Duration::from_millis(10);

/// Answers once the result has another tag than `If-None-Match`, or else after `wait`.
fn watch(
    api: &Api,
    request: &mut Request<'_>,
    params: &Params,
    call: Call,
    wait: Duration,
) -> Routed {
    let submission = watched(api, request, params, call)?;
    // A follower may have applied a change before its leader has. It asks only once for each.
    if params.origin == Origin::Node && api.node.wait_applied(params.timeout / 2).is_err() {
        return Ok(reply::busy(BEHIND));
    }
    let look = |request: &mut Request<'_>| look(api, request, params, &submission, call);
    if request.header("If-None-Match").is_none() {
        return Ok(look(request));
    }
    let is_forwarded = params.origin == Origin::Node;
    let Some(waiter) = api.waiters.enter() else {
        return Ok(if is_forwarded { look(request) } else { reply::busy(TOO_MANY) });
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
            return Ok(reply);
        }
        drop(reply);
        is_first = false;
        loop {
            let left = deadline.saturating_duration_since(os::now());
            let has_changed = api.node.await_change(seen, left.min(CHECK_EVERY))?;
            if request.client.is_gone() {
                return Err(ReadError::ClientGone.into());
            } else if has_changed || left.is_zero() {
                break;
            }
        }
        // The user may have lost the permission meanwhile.
        api.refusal_of_query(request).map_or(Ok(()), Err)?;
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
            let text = format!("watch takes up to {} KiB of SQL: use a view", BODY_BYTES_MAX >> 10);
            return Err(reply::text(413, &text));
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
    while os::now() < until && !request.client.is_gone() && !api.node.changes().is_ended() {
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
            let job = match api.job(FORWARD_BYTES, request, params) {
                Ok(job) => job,
                Err(refusal) => return refusal,
            };
            let reply = api.retry_elsewhere(request, params, &submission.payload, call.form);
            return reply::holding(reply, job);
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
    reply::note(&mut reply, unapplied);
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

pub(in crate::api) struct Waiters {
    count: AtomicUsize,
    max: AtomicUsize,
}

/// A request's place among the waiters.
pub(in crate::api) struct Waiter<'w>(&'w Waiters);

impl Default for Waiters {
    fn default() -> Self {
        Self { count: 0.into(), max: WAITERS_DEFAULT.into() }
    }
}

impl Waiters {
    pub(in crate::api) fn share_connections(&self, connections_max: usize) {
        let (waiters, connections) = WAITERS_OF_CONNECTIONS;
        self.max.store(connections_max * waiters / connections, Ordering::Relaxed);
    }

    /// The number of waiters, and their limit.
    pub(in crate::api) fn figures(&self) -> (usize, usize) {
        (self.count.load(Ordering::Relaxed), self.max.load(Ordering::Relaxed))
    }

    pub(in crate::api) fn enter(&self) -> Option<Waiter<'_>> {
        let waiter = Waiter(self);
        let before = self.count.fetch_add(1, Ordering::Relaxed);
        (before < self.max.load(Ordering::Relaxed)).then_some(waiter)
    }
}

impl Waiter<'_> {
    /// How long to rest after a query that took this much processor time.
    fn rest_after(&self, work: Duration) -> Duration {
        let waiters = u32::try_from(self.0.figures().0).unwrap_or(u32::MAX);
        work.saturating_mul(waiters.saturating_mul(REST_PER_WORK)).max(REST_MIN)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.count.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Runs statements that only read.
pub(in crate::api) fn query(api: &Api, request: &mut Request<'_>, params: &Params) -> Routed {
    let started = Instant::now();
    let text = Text::named(params.text.as_deref());
    let text = text.map_err(|bad| reply::text(400, &bad.to_string()))?;
    let fails = params.has(Flag::Fail) || text.is_some() || params.watch.is_some();
    let form = Form { fails, text, ..form(Endpoint::Query, params) };
    let level = api.level(params);
    let reply = match params.watch {
        Some(wait) => watch(api, request, params, Call { form, level, started }, wait),
        None => read_once(api, request, params, Call { form, level, started }),
    }?;
    // An older leader ignores the parameters that it does not know.
    let header = |wanted| reply.headers.iter().find(|(name, _)| *name == wanted);
    let lacks_text = text.is_some() && header("Content-Type").is_none_or(|it| it.1 == reply::JSON);
    if reply.status == 200 && (lacks_text || params.watch.is_some() && header("ETag").is_none()) {
        let sentence = "the leader is too old for watch and format: upgrade it, or use level=none";
        return Ok(reply::text(501, sentence));
    }
    Ok(reply)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_box_takes_two_hundred_waiters_and_they_share_a_tenth_of_a_core() {
        let (waiters, work) = (Waiters::default(), Duration::from_millis(1));
        waiters.share_connections(320);
        let mut all: Vec<_> = std::iter::from_fn(|| waiters.enter()).collect();
        assert_eq!(waiters.figures(), (213, 213));
        assert_eq!(all[0].rest_after(work), 10 * 213 * work);
        all.truncate(1);
        assert_eq!(all[0].rest_after(work), REST_MIN);
    }
}
