//! `/db/execute`, `/db/query` and `/db/request`: run SQL statements.
//!
//! A write request goes into the log as one unit, with its original JSON. Reads run on the
//! connection's thread and stop if the client disconnects. This file inspects SQL only to reject
//! pragmas that would change the database file outside the node's control.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::keys;
use crate::api::Api;
use crate::api::body::{Form as BodyForm, Submission};
use crate::api::encode::results::{self, Endpoint, Envelope, Form};
use crate::api::encode::rows::{self, Answering, Counted};
use crate::api::encode::{behind, reply};
use crate::api::guards::limits::{instructions, shorter};
use crate::api::guards::memory::{FORWARD_BYTES, READ_BYTES, refusal};
use crate::api::params::{self, Flag, Origin, Params};
use crate::api::remote::{Carried, Task};
use crate::auth::{Credentials, Needed, Permission, Verdict};
use crate::command::{Batch, Statement, with_user};
use crate::db::once::Unrun;
use crate::db::outcome::{Outcome, StatementResult};
use crate::db::readers::Gone;
use crate::db::scan::disallowed_pragma;
use crate::http::{Method, Reply, Request};
use crate::memory::{self, Held, Job, Short};
use crate::node::{Allowance, Answer, Level, ProposeError, Query, ReadError, Terms};
use crate::os;
use crate::stats::{self, Stat};

/// Larger results of a write are encoded while they are sent.
const RESULTS_BYTES_BUFFERED: u64 = 32 << 10;

/// About the JSON of an outcome without rows.
const OUTCOME_BYTES: u64 = 16;

/// Runs statements that write.
pub(in crate::api) fn execute(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    if params.has(Flag::Queue) {
        return api.enqueue(request, params);
    }
    params.origin.count(Stat::Executions, 1);
    let started = Instant::now();
    let form = form(Endpoint::Execute, params);
    let submission = match api.submission(request, params, BodyForm::JsonOrText, form, None) {
        Ok(submission) => submission,
        Err(answer) => return answer,
    };
    stats::add(Stat::ExecuteStatements, count(submission.statements.iter()));
    api.write(request, params, submission, Call { form, level: Level::Strong, started })
}

/// Runs statements that only read, once.
pub(super) fn read_once(
    api: &Api,
    request: &mut Request<'_>,
    params: &Params,
    call: Call,
) -> Reply {
    let Call { form, level, .. } = call;
    let submission = match api.submission(request, params, BodyForm::JsonOrText, form, Some(level))
    {
        Ok(submission) => submission,
        Err(answer) => return answer,
    };
    stats::add(Stat::QueryStatements, count(submission.statements.iter()));
    api.read(request, params, submission, call)
}

/// Runs statements of both kinds, through the log if one of them writes.
pub(in crate::api) fn request(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    let started = Instant::now();
    let form = form(Endpoint::Request, params);
    let level = api.level(params);
    let submission = match api.submission(request, params, BodyForm::Json, form, Some(level)) {
        Ok(submission) => submission,
        Err(answer) => return answer,
    };
    stats::add(Stat::RequestStatements, count(submission.statements.iter()));
    let call = Call { form, level, started };
    if level == Level::Strong || keys::is_keyed(request) {
        return api.write(request, params, submission, call);
    }
    let is_read_only = api.job(0, request, params).and_then(|mut job| {
        let is_read_only = job.run(|| api.node.is_read_only(&submission.statements));
        // What can never be compiled is no read, and fails as a write.
        if job.shortage() == Some(Short::Now) { Err(refusal(Short::Now)) } else { Ok(is_read_only) }
    });
    let is_read_only = match is_read_only {
        Ok(is_read_only) => is_read_only,
        Err(refusal) => return refusal,
    };
    match is_read_only {
        Ok(true) => api.read(request, params, submission, call),
        Ok(false) => api.write(request, params, submission, call),
        Err(error) => api.fail_results(error.into(), request, params, call.form),
    }
}

/// The leader drops a forwarded write this much before its `timeout`. The follower waits no longer
/// than that, and could otherwise not tell its client that nothing was written.
const WAY_BACK: Duration = Duration::from_millis(500);

/// How long a write may wait for its turn.
fn turn_timeout(params: &Params) -> Option<Duration> {
    let way_back = if params.origin == Origin::Node { WAY_BACK } else { Duration::ZERO };
    params.turn_timeout.map(|wait| wait.saturating_sub(way_back).max(wait / 2))
}

/// A request's output options, consistency level and start time.
#[derive(Clone, Copy)]
pub(super) struct Call {
    pub(super) form: Form,
    pub(super) level: Level,
    pub(super) started: Instant,
}

/// Why a read has not begun.
pub(super) enum Unread {
    NotLeader,
    Refused(Reply),
}

impl Api {
    /// Reads and parses a request's statements. A follower forwards the request instead, unless the
    /// level is `Level::None`. `Err` holds the final response, which may be the leader's success.
    fn submission(
        &self,
        request: &mut Request<'_>,
        params: &Params,
        body_form: BodyForm,
        form: Form,
        level: Option<Level>,
    ) -> Result<Submission, Reply> {
        let is_get = request.method == Method::Get;
        let body = if is_get { None } else { Some(self.body(request, params)?) };
        let sent = body.as_ref().map_or(&[][..], |body| &body.bytes);
        if level != Some(Level::None) && !self.node.is_leader() {
            let job = self.job(FORWARD_BYTES, request, params)?;
            let (sent, task) = (Carried::AsSent(sent), Task::Data(form));
            if let Some(answer) = self.elsewhere(request, params, sent, task) {
                return Err(reply::holding(answer, job));
            }
        }
        let Some(body) = body else {
            let statements = params.sql.clone().map(Statement::plain).into_iter().collect();
            return Ok(Submission::without_body(statements, &self.memory));
        };
        self.parse(request, params, body, body_form)
    }

    /// Forwards a request that was not executed here because this node is not the leader.
    pub(super) fn retry_elsewhere(
        &self,
        request: &mut Request<'_>,
        params: &Params,
        payload: &[u8],
        form: Form,
    ) -> Reply {
        self.elsewhere(request, params, Carried::AsJson(payload), Task::Data(form))
            .unwrap_or_else(|| self.not_leader(request, params))
    }

    fn write(
        &self,
        request: &mut Request<'_>,
        params: &Params,
        submission: Submission,
        call: Call,
    ) -> Reply {
        let Submission { statements, mut payload, held } = submission;
        if statements.iter().any(|statement| disallowed_pragma(&statement.sql)) {
            return self.disallowed(call.form);
        }
        if statements.is_empty() {
            return self.results(Answer { index: 0, outcomes: Vec::new() }, held, params, call);
        }
        if let Some(refusal) = self.refuse_if_legacy(&statements) {
            return refusal;
        }
        let limits = &self.settings.limits;
        let batch = Batch {
            statements,
            transaction: params.has(Flag::Transaction),
            returns_rows: call.form.endpoint == Endpoint::Request,
            qualify_columns: params.has(Flag::QualifyColumns),
            instructions_max: shorter(params.db_timeout, limits.write_time_max)
                .map_or(0, instructions),
        };
        let wait_max = self.settings.apply_timeout;
        let json_bytes = payload.len();
        let user = self.writing_user(request);
        let key = keys::of(request, user.as_deref(), &batch, &payload);
        payload.extend(user.iter().flat_map(|user| with_user(&[], user.as_bytes())));
        let allowance =
            if params.has(Flag::UseReserve) { Allowance::Reserve } else { Allowance::Usual };
        let begin_by = turn_timeout(params).and_then(|wait| Instant::now().checked_add(wait));
        let terms =
            Terms { begin_by, client: Some((call.started, gone(request))), key, looks_since: None };
        let write = || self.node.execute_by(batch, &payload, wait_max, allowance, &terms);
        match (stats::timed_write(write), terms.key.and_then(|key| os::lock(&key.unrun).take())) {
            (Ok(answer), None) => self.results(answer, held, params, call),
            (Ok(answer), Some(Unrun::Repeat(outcomes))) => {
                let mut reply = self.results(Answer { outcomes, ..answer }, held, params, call);
                reply.headers.push((keys::REPLAYED, "true".into()));
                reply
            }
            (Ok(_), Some(unrun))
            | (
                Err(ProposeError::Refused(_)),
                Some(unrun @ (Unrun::AnswerTooLarge | Unrun::BadTable(_))),
            ) => keys::refused(&unrun),
            (Err(ProposeError::NotLeader), _) => {
                self.retry_elsewhere(request, params, &payload[..json_bytes], call.form)
            }
            (Err(error), _) => self.fail_results(error.into(), request, params, call.form),
        }
    }

    /// The sender of an admitted write. If everybody may write, nobody has verified the name.
    fn writing_user(&self, request: &Request<'_>) -> Option<String> {
        let (users, needed) = (self.settings.users.as_ref()?, Needed::All(&[Permission::Execute]));
        let anybody = users.check(&Credentials::None, request.peer.ip(), needed);
        let name = || users.name_of(&Credentials::read(request.headers_named("Authorization")));
        (anybody == Verdict::Refused).then(name).flatten()
    }

    fn read(
        &self,
        request: &mut Request<'_>,
        params: &Params,
        submission: Submission,
        call: Call,
    ) -> Reply {
        let Submission { statements, payload, held } = submission;
        if statements.iter().any(|statement| disallowed_pragma(&statement.sql)) {
            return self.disallowed(call.form);
        }
        if statements.is_empty() && call.form.text.is_none() {
            return self.results(Answer { index: 0, outcomes: Vec::new() }, held, params, call);
        }
        let (answering, mut job, unapplied) =
            match self.begin_read(request, params, statements, call) {
                Ok(begun) => begun,
                Err(Unread::Refused(refusal)) => return refusal,
                Err(Unread::NotLeader) => {
                    return self.retry_elsewhere(request, params, &payload, call.form);
                }
            };
        let (form, transaction) = (call.form, params.has(Flag::Transaction));
        let count = move |counted| count_outcomes(&counted, form.endpoint, transaction);
        let mut reply = reply::pushed(Box::new(move |outlet| {
            // Keep the statements' memory reserved until the last row is sent.
            let _held = held;
            job.run(|| answering.run(outlet, count))
        }));
        behind::note(&mut reply, unapplied);
        self.served(form.labelled(reply))
    }

    /// Waits for the memory and the level of a read. Also returns the number of unapplied entries.
    pub(super) fn begin_read(
        &self,
        request: &Request<'_>,
        params: &Params,
        statements: Vec<Statement>,
        call: Call,
    ) -> Result<(Answering, Job, u64), Unread> {
        let Call { form, level, started } = call;
        let limits = &self.settings.limits;
        let query = Query {
            statements: &statements,
            transaction: params.has(Flag::Transaction),
            qualify_columns: params.has(Flag::QualifyColumns),
            level,
            freshness: params.freshness.filter(|_| level == Level::None),
            wait_max: match level {
                Level::Linearizable => params.linearizable_timeout,
                Level::None | Level::Weak | Level::Strong => self.settings.apply_timeout,
            },
            statement_time_max: shorter(params.db_timeout, limits.query_time_max),
            result_bytes_max: limits.result_bytes_max,
        };
        let gone = gone(request);
        // Count before reading, or entries applied after the read began would go unreported.
        let unapplied = if level == Level::None { self.node.unapplied() } else { 0 };
        let mut job = self.job(READ_BYTES, request, params).map_err(Unread::Refused)?;
        let reading = match job.run(|| self.node.begin_query(&query, &gone)) {
            Ok(reading) => reading,
            Err(ReadError::NotLeader) => return Err(Unread::NotLeader),
            Err(error) => {
                let mut refusal = self.fail_results(error.into(), request, params, form);
                behind::note(&mut refusal, unapplied);
                return Err(Unread::Refused(refusal));
            }
        };
        let shows_index = params.has(Flag::RaftIndex);
        Ok((Answering { reading, statements, form, started, shows_index }, job, unapplied))
    }

    /// Resolves the read level. `auto` means none on a read replica and weak on a voter.
    pub(super) fn level(&self, params: &Params) -> Level {
        if let params::Level::Fixed(level) = params.level {
            return level;
        }
        let is_voter = self.node.cluster().own().is_none_or(|member| member.is_voter);
        if is_voter { Level::Weak } else { Level::None }
    }

    fn results(&self, answer: Answer, held: Held, params: &Params, call: Call) -> Reply {
        let has_failed = |outcome: &&Outcome| matches!(outcome.result, StatementResult::Failed(_));
        let failures = count(answer.outcomes.iter().filter(has_failed));
        let counted = Counted { outcomes: count(answer.outcomes.iter()), failures };
        count_outcomes(&counted, call.form.endpoint, params.has(Flag::Transaction));
        let envelope = Envelope {
            error: None,
            seconds: call.started.elapsed().as_secs_f64(),
            sequence_number: None,
            raft_index: if params.has(Flag::RaftIndex) { answer.index } else { 0 },
        };
        let bytes: u64 = answer.outcomes.iter().map(Outcome::bytes).sum();
        let reply = if bytes + counted.outcomes * OUTCOME_BYTES <= RESULTS_BYTES_BUFFERED {
            reply::bytes(results::encode(&answer.outcomes, envelope, call.form))
        } else {
            let kept = memory::work().record(bytes);
            reply::pushed(Box::new(move |outlet| {
                let _until_the_last_row = (held, kept);
                rows::send_held(outlet, answer.outcomes, envelope, call.form)
            }))
        };
        self.served(if failures > 0 { call.form.failed(reply) } else { reply })
    }

    /// Rejects statements that a member running release 0.1.0 could not decode.
    pub(in crate::api) fn refuse_if_legacy(&self, statements: &[Statement]) -> Option<Reply> {
        let is_readable =
            statements.iter().all(Statement::is_for_first_releases) || !self.node.is_legacy();
        let sentence = "parameters must be either positional or a single object of named values \
            until all nodes of the cluster are upgraded";
        (!is_readable).then(|| reply::text(400, sentence))
    }

    /// Rejects a whole request because it contains a disallowed pragma.
    pub(in crate::api) fn disallowed(&self, form: Form) -> Reply {
        let envelope = Envelope { error: Some("disallowed pragma"), ..Envelope::default() };
        form.failed(self.served(reply::bytes(results::encode(&[], envelope, form))))
    }
}

pub(in crate::api) fn form(endpoint: Endpoint, params: &Params) -> Form {
    Form {
        endpoint,
        associative: params.has(Flag::Associative),
        blob_array: params.has(Flag::BlobArray),
        stored: params.has(Flag::Stored),
        exact: params.has(Flag::Exact),
        lossless: params.has(Flag::Lossless),
        timings: params.has(Flag::Timings),
        pretty: params.has(Flag::Pretty),
        fails: params.has(Flag::Fail),
        text: None,
    }
}

fn gone(request: &Request<'_>) -> Gone {
    let client = request.client.clone();
    Arc::new(move || client.is_gone())
}

fn count<T>(things: impl Iterator<Item = T>) -> u64 {
    u64::try_from(things.count()).unwrap_or(u64::MAX)
}

fn count_outcomes(counted: &Counted, endpoint: Endpoint, is_transaction: bool) {
    let (runs, transactions, failures) = match endpoint {
        Endpoint::Execute => {
            (Stat::DbExecutions, Stat::DbExecuteTransactions, Stat::DbExecutionErrors)
        }
        Endpoint::Query => (Stat::DbQueries, Stat::DbQueryTransactions, Stat::DbQueryErrors),
        Endpoint::Request => {
            (Stat::DbRequests, Stat::DbRequestTransactions, Stat::DbExecutionErrors)
        }
    };
    stats::add(runs, counted.outcomes);
    stats::add(transactions, u64::from(is_transaction));
    stats::add(failures, counted.failures);
}
