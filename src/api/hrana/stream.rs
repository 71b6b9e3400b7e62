//! Runs the requests of one Hrana body (a pipeline) in its session.
//!
//! A session is the equivalent of one SQLite connection, and the baton is the token that identifies
//! it between bodies. `run_pipeline` resumes the session from the baton or starts a new one,
//! converts the requests to steps (one for each statement), runs them, and then closes the session
//! or issues the next baton.
//!
//! All requests are converted before the first step runs, so a body that is refused has no effect
//! on the database.

use super::baton::{Baton, SessionRef};
use super::closing::{self, RollbackLoss};
use super::commits::{self, classify, may_commit, texts};
use super::parse::{HranaRequest, HranaStatement, Pipeline, SqlSource};
use crate::api::Api;
use crate::api::guards::memory::BODY_COPIES;
use crate::common::memory::{MemoryShortage, Reservation};
use crate::common::os;
use crate::common::util::error_code::ErrorCode;
use crate::common::util::sql_cause::NOT_PERMITTED;
use crate::engine::running::WorkClient;
use crate::engine::session::{
    SessionContext, SessionKind, SessionStep, SessionStepResult, StepAction, StepCondition,
    StepError,
};
use crate::engine::sql::class::StatementClass;
use crate::engine::sql::splitter::Splitter;
use crate::node::{ClientRequestState, Handle, LOST, Session, SessionError, lost};
use crate::replication::command::{self, Parameters};

/// The number of SQL texts that a session may store. The JavaScript client stores up to 30.
const STORED_MAX: usize = 128;

/// The length limit for a stored SQL text. The JavaScript client stores none above 5,000
/// characters.
const STORED_BYTES_MAX: usize = 32 << 10;

/// The estimated memory for one step of a script, including its result.
const STEP_BYTES: u64 = 400;

const SESSION_GONE: &str = "this leader does not have the session: it was idle for too long, the leader \
                    has changed, the client's node has stopped, or the leader had too many";

/// The caller of one HTTP request: its identity, permissions and settings, and the state that
/// accumulates while the request runs.
pub(super) struct HranaCaller<'a> {
    pub(super) api: &'a Api,
    /// The node, with this request's context.
    pub(super) node: &'a Handle,
    pub(super) request_state: ClientRequestState,
    pub(super) may_read: bool,
    /// The client's own tag for the request, by which it can later kill it.
    pub(super) tag: Option<u64>,
    /// Whether a new session enforces foreign keys.
    pub(super) foreign_keys: bool,
    /// Whether the URL turns foreign keys off for all sessions of this client.
    pub(super) has_keys_off_url: bool,
    /// Whether the client keeps one session for each connection, as Quorlite's own clients do.
    /// Other clients may close the session after any statement, so their new session may be the
    /// logical continuation of an earlier one.
    pub(super) keeps_sessions: bool,
    /// Whether the client is knex, which needs workarounds: it sends no ROLLBACK after a failed
    /// COMMIT, and its driver abandons a session after an error status.
    pub(super) is_knex: bool,
    /// The random id of the node that has forwarded the request, if any.
    pub(super) forwarder: Option<u64>,
    /// Whether a cursor may send its rows as plain JSON arrays.
    pub(super) wants_plain_rows: bool,
    /// The memory reserved for the body and its steps.
    pub(super) held: Reservation,
    /// A cursor's query that will run while the response is sent, with its session.
    pub(super) streamed: Option<(Session, Vec<SessionStep>)>,
}

/// The response to one request of a pipeline.
pub(super) enum HranaResponse {
    Execute(SessionStepResult),
    Batch(Vec<SessionStepResult>),
    Describe(SessionStepResult),
    /// A response that has no fields other than its `type`, which is this string.
    Plain(&'static str),
    Autocommit(bool),
    Failed(StepError),
}

/// The reason why a whole body fails.
#[derive(Debug)]
pub(super) enum PipelineError {
    /// The request is invalid, or refers to stored SQL that has been lost. Nothing has run.
    Refused(StepError),
    /// The baton does not refer to a usable session. Nothing has run.
    SessionLost(ErrorCode, StepError),
    TooManyStatements,
    Session(SessionError),
}

/// A request that is ready to run.
enum PreparedRequest {
    /// The steps to run, and the function that turns their results into the response.
    Steps(Vec<SessionStep>, fn(Vec<SessionStepResult>) -> HranaResponse),
    Autocommit,
    /// A request that needs no steps, with its response.
    Done(HranaResponse),
}

/// A request that has run. The results of its steps may still change.
enum FinishedRequest {
    Steps(Vec<SessionStepResult>, fn(Vec<SessionStepResult>) -> HranaResponse),
    Other(HranaResponse),
}

/// A function that runs a batch of steps in a session.
type StepRunner<'r> = &'r dyn Fn(
    &mut Session,
    Vec<SessionStep>,
    &mut ClientRequestState,
) -> Result<Vec<SessionStepResult>, SessionError>;

/// The next baton, and a response for each request.
pub(super) type PipelineResponse = (Option<String>, Vec<HranaResponse>);

impl HranaCaller<'_> {
    pub(super) fn run_pipeline(
        &mut self,
        pipeline: Pipeline,
    ) -> Result<PipelineResponse, PipelineError> {
        self.request_state.wants_series = pipeline.wants_series;
        let Pipeline { baton, requests, last_row_id, is_short_lived, wants_plain_rows, .. } =
            pipeline;
        self.wants_plain_rows = wants_plain_rows;
        let (Api { settings, session_tokens, .. }, node) = (self.api, self.node);
        // Check this before the baton is used, so that the session survives and the client can send
        // smaller batches.
        let (wait_max, steps_max) = (settings.apply_timeout, settings.limits.statements_max);
        if batches_exceed(&requests, steps_max) {
            return Err(PipelineError::TooManyStatements);
        }
        let run: StepRunner<'_> = &|session, steps, state| {
            session.run_steps(node.sessions(), node.request(), steps, state, wait_max)
        };
        let Some(baton) = baton else {
            let kind = match (self.keeps_sessions, is_short_lived) {
                (_, true) => SessionKind::ShortLived,
                (true, false) => SessionKind::Lasting,
                (false, false) => SessionKind::LibSql,
            };
            let mut context = SessionContext::new(kind, self.foreign_keys);
            context.last_insert_id = last_row_id;
            return self.run_requests(Session::new(context), requests, run);
        };
        let baton = self.accept(&baton)?;
        let nonce = baton.nonce;
        self.request_state.baton =
            baton.kept.as_ref().is_some_and(|kept| kept.is_in_transaction).then_some(nonce);
        let session = self.resume(baton, &requests);
        let result = session.and_then(|session| self.run_requests(session, requests, run));
        result.inspect_err(|_| session_tokens.used_batons.mark_unused(nonce))
    }

    /// Builds a status 200 response for a request that no leader has served, with an error for each
    /// statement, so that the client keeps its session. Returns `None` if the request must fail as
    /// a whole instead.
    ///
    /// After any status other than 200, Turso's drivers forget their transaction, and then report
    /// its COMMIT as successful. The driver of knex never uses its session again, and knex never
    /// replaces it. For knex, a single statement is therefore also reported this way outside a
    /// transaction.
    pub(super) fn answer_unserved(
        &mut self,
        Pipeline { baton, requests, .. }: Pipeline,
        message: &str,
        may_have_run: bool,
    ) -> Option<PipelineResponse> {
        let Baton { context, kept, .. } = Baton::decode(&baton?, &self.owner())?;
        if kept.as_ref().is_some_and(|kept| !kept.is_in_transaction || kept.has_temporary) {
            return None;
        }
        let (session, unserved) = if kept.is_some() && !(may_have_run && may_commit(&requests)) {
            let reason = if may_have_run { "the leader has not answered" } else { message };
            (Session::lost(context, lost(LOST, reason)), StepError::new("UNAVAILABLE", reason))
        } else if context.has_failed_commit && texts(&requests).all(|sql| classify(sql).is_end()) {
            (Session::new(context), StepError::new("UNAVAILABLE", message))
        } else {
            let [HranaRequest::Execute(HranaStatement { sql, .. })] = &requests[..] else {
                return None;
            };
            let leaves_none_open = kept.is_none() || classify(sql) == StatementClass::Commit;
            if !self.is_knex || !leaves_none_open {
                return None;
            }
            let code = if may_have_run { "OUTCOME_UNKNOWN" } else { "UNAVAILABLE" };
            (Session::new(context), StepError::new(code, message))
        };
        let run: StepRunner<'_> = &|session, steps, _| Ok(session.refuse_steps(&steps, &unserved));
        self.run_requests(session, requests, run).ok()
    }

    /// Whether the pipeline would commit a transaction that an earlier attempt may already have
    /// committed, which only a leader can rule out.
    pub(super) fn may_repeat_commit(&self, Pipeline { baton, requests, .. }: &Pipeline) -> bool {
        let baton = baton.as_ref().and_then(|text| Baton::decode(text, &self.owner()));
        baton.is_some_and(|baton| commits::commit_writes(&baton, requests))
    }

    /// Returns the string that ties batons and tickets to this cluster and user.
    pub(super) fn owner(&self) -> String {
        let user = self.request_state.sender.user.as_deref().unwrap_or("*");
        format!("{} {user}", self.node.raft().cluster_name())
    }

    /// Decodes a baton and marks it as used. Fails if it is invalid or has been used before.
    fn accept(&self, text: &str) -> Result<Baton, PipelineError> {
        let baton = Baton::decode(text, &self.owner()).ok_or_else(|| {
            bad_baton("BATON_INVALID", "this cluster has not given this baton to this user")
        })?;
        if self.api.session_tokens.used_batons.mark_used(baton.nonce) {
            return Ok(baton);
        }
        let message = "this baton is in use or was used already: send one request at a time, each \
                       with the baton of the last response";
        Err(bad_baton("BATON_REUSED", message))
    }

    /// Takes the baton's session from the node, or rebuilds it from the baton. If its transaction
    /// no longer exists, returns a session that reports the loss.
    fn resume(&self, baton: Baton, requests: &[HranaRequest]) -> Result<Session, PipelineError> {
        let Some(kept) = &baton.kept else { return Ok(Session::new(baton.context)) };
        let user = self.request_state.sender.user.as_deref();
        if let Some(session) = self.node.sessions().take(kept.key, user) {
            return Ok(session);
        }
        // A client that uses tickets (see `tickets`) repeats only batches that have not committed.
        if self.request_state.ticket.is_none() && commits::commit_writes(&baton, requests) {
            commits::check_uncommitted(self.node, &baton, self.api.settings.apply_timeout)
                .map_err(PipelineError::Session)?;
        }
        let context = baton.context;
        // Refuse to continue, because a statement meant for a temporary table could reach a
        // permanent table of the same name.
        if kept.has_temporary && !matches!(requests, [HranaRequest::Close]) {
            let message =
                format!("the temporary tables are lost, because {SESSION_GONE}. Connect again");
            let code = if kept.is_in_transaction { LOST } else { "STREAM_EXPIRED" };
            let failure = StepError::new(code, &message);
            return Err(PipelineError::SessionLost(ErrorCode::TemporaryTablesLost, failure));
        }
        if !kept.is_in_transaction {
            return Ok(Session::new(context));
        }
        let message = format!(
            "the transaction is lost, because {SESSION_GONE}. It was rolled back, unless an earlier request \
             with this baton has committed it. Send ROLLBACK"
        );
        Ok(Session::lost(context, StepError::new(LOST, &message)))
    }

    /// Whether the steps can run while the cursor's response is being sent. That response begins
    /// with the next baton, so only a query that cannot change the session may be deferred.
    fn can_stream(&self, session: &Session, steps: &[SessionStep]) -> bool {
        let [step @ SessionStep { wants_rows: true, .. }] = steps else { return false };
        self.request_state.results.may_spool
            && step.class() == StatementClass::Query
            && session.is_autocommit()
            && !session.context.has_temporary()
            && !session.context.has_failed_commit
    }

    fn run_prepared(
        &mut self,
        session: &mut Session,
        mut prepared: Vec<PreparedRequest>,
        closes: bool,
        run: StepRunner<'_>,
    ) -> Result<Vec<HranaResponse>, PipelineError> {
        let (count, mut losses) = (prepared.len(), Vec::new());
        let steps = prepared.iter_mut().flat_map(|request| match request {
            PreparedRequest::Steps(steps, _) => steps.as_mut_slice(),
            PreparedRequest::Autocommit | PreparedRequest::Done(_) => &mut [],
        });
        let steps: Vec<_> = steps.collect();
        if closes {
            losses.extend(steps.iter().map(|step| RollbackLoss::for_step(step)));
            let foreign_keys = (!self.has_keys_off_url).then_some(self.foreign_keys);
            // A count of 2 is the close and one other request.
            closing::refuse_lost_state(steps, session, foreign_keys, count == 2);
        }
        let mut finished = Vec::with_capacity(count);
        for request in prepared {
            // Report autocommit directly before a close, because libSQL's Rust crate remembers this
            // response for its next session. After a failed COMMIT, it would otherwise send no
            // BEGIN there.
            let is_closing = closes && finished.len() + 2 == count;
            finished.push(match request {
                PreparedRequest::Steps(steps, respond) if self.can_stream(session, &steps) => {
                    let wait_max = self.api.settings.apply_timeout;
                    let copy = session.copy_for_query(
                        self.node.sessions(),
                        self.node.request(),
                        &mut self.request_state,
                        wait_max,
                    );
                    let copy =
                        copy.map_err(|error| PipelineError::Session(SessionError::Read(error)))?;
                    self.streamed = Some((copy, steps));
                    FinishedRequest::Steps(Vec::new(), respond)
                }
                PreparedRequest::Steps(steps, respond) => {
                    let results = run(session, steps, &mut self.request_state);
                    FinishedRequest::Steps(results.map_err(PipelineError::Session)?, respond)
                }
                PreparedRequest::Autocommit => FinishedRequest::Other(HranaResponse::Autocommit(
                    is_closing || session.is_autocommit(),
                )),
                PreparedRequest::Done(response) => FinishedRequest::Other(response),
            });
        }
        if closes {
            let results = finished.iter_mut().flat_map(|request| match request {
                FinishedRequest::Steps(results, _) => results.as_mut_slice(),
                FinishedRequest::Other(_) => &mut [],
            });
            closing::fail_rolled_back(results, &losses, session.uncommitted_steps());
        }
        let respond = |request| match request {
            FinishedRequest::Steps(results, respond) => respond(results),
            FinishedRequest::Other(response) => response,
        };
        Ok(finished.into_iter().map(respond).collect())
    }

    /// Runs the requests, and then closes the session or issues its next baton.
    fn run_requests(
        &mut self,
        mut session: Session,
        requests: Vec<HranaRequest>,
        run: StepRunner<'_>,
    ) -> Result<PipelineResponse, PipelineError> {
        let closes = matches!(requests.last(), Some(HranaRequest::Close));
        let statements_left = self.api.settings.limits.statements_max;
        let mut builder = StepBuilder { session: &mut session, statements_left, caller: self };
        let prepared = requests.into_iter().map(|request| builder.request(request));
        let prepared = prepared.collect::<Result<_, _>>()?;
        let (user, tag) = (self.request_state.sender.user.clone(), self.tag);
        session.work.begin_request(WorkClient { user, tag, is_node: false });
        let responses = self.run_prepared(&mut session, prepared, closes, run)?;
        let wait_max = self.api.settings.apply_timeout;
        if closes {
            session.close(
                self.node.sessions(),
                self.node.request(),
                &mut self.request_state,
                wait_max,
            );
            return Ok((None, responses));
        }
        // Roll back if the client has disconnected, because its transaction would block other
        // writes until it times out. A client that has only closed its sending side still reads the
        // baton, and must learn of the rollback through it.
        if session.is_writing() && (self.request_state.gone)() {
            let loss = lost(LOST, "its client has closed its side of the connection");
            let rest = Session::lost(session.context.clone(), loss);
            let abandoned = std::mem::replace(&mut session, rest);
            abandoned.close(
                self.node.sessions(),
                self.node.request(),
                &mut self.request_state,
                wait_max,
            );
        }
        session.forwarder = self.forwarder;
        let (context, is_in_transaction) = (session.context.clone(), !session.is_autocommit());
        let kept = (!session.is_portable()).then(|| SessionRef {
            has_no_writes: !session.is_writing(),
            key: self.node.sessions().keep(session, self.request_state.sender.user.as_deref()),
            given_at: Some(self.node.raft().log_position()),
            is_in_transaction,
            has_temporary: context.has_temporary(),
        });
        let baton = Baton { nonce: os::random_u64(), context, kept };
        Ok((Some(baton.encode(&self.owner())), responses))
    }
}

/// Whether the batches hold more than `count_max` statements.
fn batches_exceed(requests: &[HranaRequest], count_max: usize) -> bool {
    let exceeds = |count_in: fn(&str) -> usize| {
        let mut count = 0_usize;
        for request in requests {
            let HranaRequest::Batch(steps) = request else { continue };
            for (_, HranaStatement { sql, runs, .. }) in steps {
                count = count.saturating_add(match sql {
                    SqlSource::Inserts(text) => count_in(text),
                    SqlSource::Text(_) | SqlSource::Stored(_) => runs.map_or(1, usize::from),
                });
            }
        }
        count > count_max
    };
    // Counting semicolons is much faster than splitting.
    exceeds(|text| 1 + memchr::memchr_iter(b';', text.as_bytes()).count())
        && exceeds(|text| {
            let mut splitter = Splitter::new();
            text.bytes().filter(|byte| splitter.ends_at(*byte)).count().max(1)
        })
}

fn bad_baton(code: &'static str, message: &str) -> PipelineError {
    PipelineError::SessionLost(ErrorCode::SessionLost, StepError::new(code, message))
}

/// Turns requests into steps.
struct StepBuilder<'p, 'a> {
    session: &'p mut Session,
    statements_left: usize,
    caller: &'p mut HranaCaller<'a>,
}

impl StepBuilder<'_, '_> {
    fn request(&mut self, request: HranaRequest) -> Result<PreparedRequest, PipelineError> {
        Ok(match request {
            HranaRequest::Execute(statement) => {
                let mut steps = vec![self.step(None, statement)?];
                // A COMMIT that fails on a deferred foreign key leaves the transaction open. Roll
                // it back, or the next writes of knex's pool would be lost with it.
                if self.caller.is_knex && steps[0].class() == StatementClass::Commit {
                    let condition = Some(StepCondition::Not(Box::new(StepCondition::IsAutocommit)));
                    let rollback = SessionStep::new(command::Statement::plain("ROLLBACK"));
                    steps.push(SessionStep { condition, ..rollback });
                }
                PreparedRequest::Steps(steps, |mut results| {
                    HranaResponse::Execute(results.remove(0))
                })
            }
            HranaRequest::Batch(steps) => {
                let steps =
                    steps.into_iter().map(|(condition, statement)| self.step(condition, statement));
                PreparedRequest::Steps(steps.collect::<Result<_, _>>()?, HranaResponse::Batch)
            }
            HranaRequest::Sequence(sql) => PreparedRequest::Steps(self.script(sql)?, |results| {
                let failed = |result| {
                    if let SessionStepResult::Failed(failure) = result {
                        Some(failure)
                    } else {
                        None
                    }
                };
                // The last error is the one that ended the script. Earlier errors only report the
                // rollback.
                let failure = results.into_iter().rev().find_map(failed);
                failure.map_or(HranaResponse::Plain("sequence"), HranaResponse::Failed)
            }),
            HranaRequest::Describe(sql) => {
                let steps = vec![SessionStep::describing(&self.text(sql)?)];
                PreparedRequest::Steps(steps, |mut results| {
                    HranaResponse::Describe(results.remove(0))
                })
            }
            HranaRequest::StoreSql(id, text) => PreparedRequest::Done(self.store(id, text)),
            HranaRequest::CloseSql(id) => {
                self.session.texts.remove(&id);
                PreparedRequest::Done(HranaResponse::Plain("close_sql"))
            }
            HranaRequest::GetAutocommit => PreparedRequest::Autocommit,
            HranaRequest::Close => PreparedRequest::Done(HranaResponse::Plain("close")),
        })
    }

    fn store(&mut self, id: i32, text: String) -> HranaResponse {
        self.session.texts.remove(&id);
        if text.len() > STORED_BYTES_MAX {
            let message = format!("a stored text may have {STORED_BYTES_MAX} bytes");
            return HranaResponse::Failed(StepError::new("SQL_STORE_TOO_LARGE", &message));
        }
        if self.session.texts.len() >= STORED_MAX {
            let message = format!("a session may store {STORED_MAX} texts: close one first");
            return HranaResponse::Failed(StepError::new("SQL_STORE_TOO_MANY", &message));
        }
        self.session.texts.insert(id, text);
        HranaResponse::Plain("store_sql")
    }

    fn script(&mut self, sql: SqlSource) -> Result<Vec<SessionStep>, PipelineError> {
        let text = self.text(sql)?;
        self.charge(memchr::memchr_iter(b';', text.as_bytes()).count() as u64 * STEP_BYTES)?;
        let step = |(position, statement): (usize, &str)| {
            let (sql, parameters) =
                (SqlSource::Text(statement.to_owned()), Parameters::Positional(Vec::new()));
            let condition = position.checked_sub(1).map(StepCondition::Succeeded);
            self.step(condition, HranaStatement { sql, parameters, wants_rows: false, runs: None })
        };
        Splitter::pieces(&text).into_iter().enumerate().map(step).collect()
    }

    fn step(
        &mut self,
        condition: Option<StepCondition>,
        statement: HranaStatement,
    ) -> Result<SessionStep, PipelineError> {
        let left = self.statements_left.checked_sub(1);
        self.statements_left = left.ok_or(PipelineError::TooManyStatements)?;
        let HranaStatement { sql, parameters, wants_rows, runs } = statement;
        if let SqlSource::Inserts(sql) = sql {
            let statement = command::Statement { sql, parameters };
            return Ok(SessionStep {
                statement,
                kind: StepAction::RunInserts,
                condition,
                wants_rows,
            });
        }
        let sql = self.text(sql)?;
        let may_read = self.caller.may_read || StatementClass::from_sql(&sql).is_pragma();
        let mut step = SessionStep::new(command::Statement { sql, parameters });
        if matches!(step.statement.parameters, Parameters::Mixed { .. }) {
            let message = "a statement takes either args or named_args";
            step.kind = StepAction::invalid("ARGS_BOTH_POSITIONAL_AND_NAMED", message);
        }
        if step.class().may_read() && !may_read {
            let message = format!("{NOT_PERMITTED} query");
            step.kind = StepAction::invalid("SQLITE_AUTH", &message);
        }
        if let (Some(count), StepAction::Run(class)) = (runs, &step.kind) {
            step.kind = if class.changes_rows() {
                StepAction::RunMany(*class, count.get())
            } else {
                let message = "the field many takes only an INSERT, UPDATE or DELETE";
                StepAction::invalid("SQL_NOT_WRITE", message)
            };
        }
        Ok(SessionStep { condition, wants_rows, ..step })
    }

    /// Returns the SQL text. Reserves memory for the copies of a stored text.
    fn text(&mut self, sql: SqlSource) -> Result<String, PipelineError> {
        let id = match sql {
            SqlSource::Text(text) | SqlSource::Inserts(text) => return Ok(text),
            SqlSource::Stored(id) => id,
        };
        let Some(text) = self.session.texts.get(&id).cloned() else {
            // The stored texts may have been lost with the transaction.
            if let Some(loss) = self.session.loss() {
                return Err(PipelineError::Refused(loss.clone()));
            }
            let message = format!("the session has no SQL with the id {id}: store it again");
            return Err(PipelineError::Refused(StepError::new("SQL_NOT_FOUND", &message)));
        };
        self.charge(text.len() as u64 * BODY_COPIES).map(|()| text)
    }

    /// Adds `bytes` to the request's memory reservation, waiting if necessary.
    fn charge(&mut self, bytes: u64) -> Result<(), PipelineError> {
        let HranaCaller { held, request_state, .. } = &mut *self.caller;
        let to_error =
            |shortage: MemoryShortage| PipelineError::Session(SessionError::Memory(shortage));
        held.grow_to(held.bytes() + bytes, &request_state.memory_timeout).map_err(to_error)
    }
}
