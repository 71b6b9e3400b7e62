//! The `Applier`, which runs the SQL of write requests on a SQLite connection. Start reading at
//! `apply_next`.
//!
//! On the leader, that connection writes to the draft (a copy-on-write overlay whose changed pages
//! become a Raft entry). A commit here therefore changes only the draft, and the client gets no
//! result before that entry is committed. The connection can also write to a standalone database.
//!
//! # When a statement fails
//!
//! A failed statement is an ordinary result. What remains of its request depends on where it ran:
//!
//! | the statement ran | earlier statements | later statements |
//! |---|---|---|
//! | outside a transaction | stay committed | run, unless the client asked to stop |
//! | with the option `transaction` | are rolled back | do not run |
//! | after the request's own BEGIN | are rolled back to the BEGIN | do not run |
//!
//! Statements that are rolled back to a BEGIN are reported as failed. A transaction that the
//! request leaves open is rolled back too. With the option `transaction`, the earlier results stay
//! as they are, as in rqlite.
//!
//! Requests may share one transaction for speed (see `group_commit`). If any statement fails there,
//! all of them are rolled back and run again, the failed request alone, so no result changes.
//!
//! A `Fault`, such as a full disk, is a failure of this node and never a result. The caller then
//! discards the draft.

use std::cell::RefCell;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use rusqlite::{Connection, ffi};

use super::calls::{ActiveSession, CallEnd, CallResult, SessionCall};
use super::cleanup::ConnectionCleanup;
use super::destination::WriteDestination;
use super::group_commit::{self, GroupOutcome};
use super::idempotency::IdempotencyKey;
use super::runner::{LEFT_OPEN, StatementRunner, fail_last, has_failed};
use super::script::{self, ScriptRun};
use crate::common::memory;
use crate::common::util::sql_cause::ROLLED_BACK;
use crate::engine::run::connection::{WriteConnection, WriterSettings};
use crate::engine::run::counters::{CounterOrigins, UNSET_COUNTERS};
use crate::engine::run::effects::RequestEffects;
use crate::engine::run::exec_error::ExecError;
use crate::engine::run::execute::Executor;
use crate::engine::run::fault::Fault;
use crate::engine::run::instruction_limit::Interrupter;
use crate::engine::run::outcome::{Outcome, StatementResult};
use crate::engine::run::uncommitted::UncommittedWrites;
use crate::engine::running::{self, CurrentWork};
use crate::engine::sql::foreign_keys::ForeignKeysTracker;
use crate::engine::sql::scan;
use crate::engine::sql::splitter::Statements;
use crate::replication::command::{Batch, Stamp};
use crate::replication::raft::EntryId;

const NOT_RUN: &str = "not run, because an earlier statement has failed in a transaction";

/// One request to run.
#[derive(Clone, Copy, Debug)]
pub struct Task<'a> {
    /// The request's log entry, if it has one.
    pub id: EntryId,
    /// The request's time and random seed.
    pub stamp: Stamp,
    /// The statements to run.
    pub batch: &'a Batch,
}

/// The options of a client's request that its log entry does not hold.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClientOptions {
    /// The value to which the request sets the cluster's setting `fk`. The request consists of the
    /// corresponding pragma, which makes it run alone and shows the change in the history.
    pub(crate) new_foreign_keys: Option<bool>,
    /// Whether the request ends at its first error, even outside a transaction.
    pub(crate) stops_on_error: bool,
}

/// A request of any kind.
#[derive(Clone, Copy)]
pub(crate) enum DraftRequest<'a> {
    /// An ordinary request, its options if a client has sent it, and the handle through which it
    /// can be killed.
    Batch(Task<'a>, Option<ClientOptions>, &'a CurrentWork),
    /// A request with an idempotency key.
    Keyed(Task<'a>, &'a IdempotencyKey, Option<ClientOptions>, &'a CurrentWork),
    /// A part of a session's batch.
    Call(Stamp, &'a SessionCall, &'a CurrentWork),
}

impl DraftRequest<'_> {
    pub(super) fn stamp(self) -> Stamp {
        let (Self::Batch(Task { stamp, .. }, ..)
        | Self::Keyed(Task { stamp, .. }, ..)
        | Self::Call(stamp, ..)) = self;
        stamp
    }

    pub(super) fn work(self) -> CurrentWork {
        let (Self::Batch(.., work) | Self::Keyed(.., work) | Self::Call(.., work)) = self;
        work.clone()
    }

    /// The session's foreign key setting, or `None` if the request has no session.
    pub(super) fn foreign_keys(self) -> Option<bool> {
        if let Self::Call(_, call, _) = self { Some(call.context.foreign_keys) } else { None }
    }
}

/// The result of one request.
#[derive(Clone, Debug, PartialEq)]
pub struct Applied {
    /// One outcome per statement run. With `transaction`, the list ends at the first failure.
    pub outcomes: Vec<Outcome>,
    /// Whether foreign keys are now enforced. This is replicated state, stored in the checkpoint
    /// record (`Mark`).
    pub foreign_keys: bool,
}

/// The results of consecutive requests, the last of which ended with a commit.
#[derive(Default)]
pub(super) struct CommittedGroup {
    /// Empty after a session call that does not belong in a log entry.
    pub(super) applied: Vec<Applied>,
    /// One for each element of `applied`. See [`RequestEffects::finish`].
    pub(super) effects: Vec<Option<Box<RequestEffects>>>,
    /// The results of the requests that are session calls.
    pub(super) called: Vec<CallResult>,
    /// Whether the group is a single request that changed the schema or many rows.
    pub(super) is_bulk: bool,
}

/// Runs write requests of all kinds on one connection, each as if it had that connection to itself.
pub struct Applier {
    runner: StatementRunner,
    cleanup: ConnectionCleanup,
    session: ActiveSession,
    /// The cluster's foreign key setting.
    foreign_keys: bool,
    /// A session's foreign key setting, while that is still set on the connection.
    session_foreign_keys: Option<bool>,
}

impl Applier {
    /// Opens a standalone database file, creating it if needed.
    pub fn open(
        path: &Path,
        settings: WriterSettings,
        interrupter: Interrupter,
    ) -> Result<Self, Fault> {
        Self::at(WriteDestination::File(path.to_owned()), settings, interrupter)
    }

    /// Like [`Self::open`], for a new file that no other connection opens.
    pub(in crate::engine) fn open_private(path: &Path) -> Result<Self, Fault> {
        let destination = WriteDestination::PrivateFile(path.to_owned());
        Self::at(destination, WriterSettings::default(), Interrupter::default())
    }

    pub(in crate::engine) fn at(
        destination: WriteDestination,
        settings: WriterSettings,
        interrupter: Interrupter,
    ) -> Result<Self, Fault> {
        let writer = destination.open(settings, interrupter.clone())?;
        let (draft, recorder) = match &destination {
            WriteDestination::Draft(files, recorder) => {
                (Some(Arc::clone(&files.draft)), recorder.clone())
            }
            _ => (None, None),
        };
        let runner = StatementRunner::new(writer, draft, recorder)?;
        Ok(Self {
            cleanup: ConnectionCleanup::new(destination, interrupter, runner.writer())?,
            runner,
            session: ActiveSession::default(),
            foreign_keys: settings.foreign_keys,
            session_foreign_keys: None,
        })
    }

    /// Runs and commits requests in order. A fault after the first request returns the results so
    /// far. Either way, the request that hit the fault may be partly committed if it ran alone.
    ///
    /// # Errors
    /// The first request hit a fault.
    pub fn apply(&mut self, tasks: &[Task<'_>]) -> Result<Vec<Applied>, Fault> {
        let mut done = Vec::with_capacity(tasks.len());
        let mut runs_alone = vec![false; tasks.len()];
        let work = running::current();
        let requests: Vec<_> =
            tasks.iter().map(|task| DraftRequest::Batch(*task, None, &work)).collect();
        while done.len() < tasks.len() {
            match self.apply_next(&requests[done.len()..], &mut runs_alone[done.len()..]) {
                Ok(committed) => done.extend(committed.applied),
                Err(fault) if done.is_empty() => return Err(fault),
                Err(_) => break,
            }
        }
        Ok(done)
    }

    /// Runs one or more requests from the start of `requests`. `runs_alone` remembers which
    /// requests have failed to share a transaction.
    pub(super) fn apply_next(
        &mut self,
        requests: &[DraftRequest<'_>],
        runs_alone: &mut [bool],
    ) -> Result<CommittedGroup, Fault> {
        if !self.runner.is_in_transaction() {
            self.use_foreign_keys(requests[0].foreign_keys())?;
        }
        loop {
            let enforced = self.session_foreign_keys.unwrap_or(self.foreign_keys);
            let shares = |(request, is_alone): &(&DraftRequest<'_>, &bool)| {
                !**is_alone
                    && request.foreign_keys().unwrap_or(self.foreign_keys) == enforced
                    && group_commit::can_share(**request, &self.writer().authorizer, enforced)
            };
            let count = requests.iter().zip(&*runs_alone).take_while(shares).count();
            if count <= 1 {
                running::write_for(requests[0].work());
                let (mut committed, client) = match requests[0] {
                    DraftRequest::Batch(task, client, _) => {
                        (self.run_alone(&task, client)?, client)
                    }
                    DraftRequest::Keyed(task, key, client, _) => {
                        (self.run_once(&task, key, client)?, client)
                    }
                    DraftRequest::Call(stamp, call, _) => return self.call(call, stamp),
                };
                self.complete(client, &mut committed.applied[0])?;
                return Ok(committed);
            }
            self.writer().size_cache(true);
            self.runner.held_lines().hold();
            let outcome = self.run_group(&requests[..count]);
            self.runner.held_lines().release(matches!(outcome, Ok(GroupOutcome::Committed(_))));
            self.writer().size_cache(false);
            match outcome? {
                GroupOutcome::Committed(committed) => return Ok(committed),
                GroupOutcome::Refused(positions) => runs_alone[positions].fill(true),
            }
        }
    }

    /// Tries to run requests in one transaction. Commits it, or rolls everything back.
    fn run_group(&mut self, requests: &[DraftRequest<'_>]) -> Result<GroupOutcome, Fault> {
        let limits = requests.iter().map(|request| request.stamp().database_blocks_max);
        let limit = limits.filter(|blocks| *blocks > 0).min().unwrap_or(0);
        if !self.runner.limit_growth(limit)? {
            // The database is over the limit, so each request's limit depends on those before it.
            return Ok(GroupOutcome::Refused(0..requests.len()));
        }
        let counts = self.runner.counts().get();
        self.runner.begin()?;
        self.runner.keep_written();
        let ended = match group_commit::share(&self.runner, requests, self.foreign_keys) {
            Ok(done @ GroupOutcome::Committed(_)) if self.runner.commit().is_ok() => {
                return Ok(done);
            }
            Ok(GroupOutcome::Committed(_)) => Ok(GroupOutcome::Refused(0..requests.len())),
            other => other,
        };
        self.runner.rollback()?;
        self.runner.forget_written();
        self.runner.counts().set(counts);
        // The attempt has changed nothing, so other connections need not reload statistics.
        self.writer().authorizer.analyzed.take();
        self.clean_up()?;
        ended
    }

    /// Runs one request without sharing a transaction with others, and cleans up the connection
    /// afterwards.
    fn run_alone(
        &mut self,
        task: &Task<'_>,
        client: Option<ClientOptions>,
    ) -> Result<CommittedGroup, Fault> {
        self.runner.start_alone(task.stamp)?;
        // The counters of a client's request are unset. The server's own SQL starts at 0.
        if client.is_some() {
            self.writer().counters.set_origins(UNSET_COUNTERS);
        }
        let result = if task.batch.transaction {
            self.run_atomically(task.batch)
        } else {
            self.run_separately(task.batch, client.is_some_and(|client| client.stops_on_error))
        };
        let is_bulk = self.runner.is_bulk();
        self.writer().counters.set_origins(CounterOrigins::default());
        self.runner.rollback()?;
        if result.iter().flatten().any(has_failed) {
            self.cleanup.note_failure();
        }
        self.clean_up()?;
        let committed = self.committed(result?, self.runner.effects().borrow_mut().finish());
        Ok(CommittedGroup { is_bulk, ..committed })
    }

    /// Runs all statements of a request in one transaction, which ends at the first failure.
    fn run_atomically(&self, batch: &Batch) -> Result<Vec<Outcome>, Fault> {
        let runner = &self.runner;
        runner.begin()?;
        runner.writer().authorizer.in_request_transaction.set(true);
        let keys = RefCell::new(ForeignKeysTracker::for_transaction(self.foreign_keys));
        let mut outcomes = Vec::with_capacity(batch.statements.len());
        for text in &batch.statements {
            outcomes.push(runner.outcome(batch, text, None, |run, rows| {
                Executor { keys: Some(&keys), ..*run }.execute_into(text, rows)
            }));
            if !matches!(outcomes.last(), Some(Ok(outcome)) if !has_failed(outcome)) {
                break;
            }
        }
        runner.writer().authorizer.in_request_transaction.set(false);
        runner.enforce_foreign_keys(self.foreign_keys)?;
        let outcomes: Result<Vec<Outcome>, ExecError> = outcomes.into_iter().collect();
        let mut outcomes = outcomes.map_err(ExecError::into_fault)?;
        runner.commit_unless_failed(&mut outcomes)?;
        Ok(outcomes)
    }

    /// Runs a request without `transaction`. The caller rolls back what it leaves open.
    fn run_separately(&self, batch: &Batch, stops_on_error: bool) -> Result<Vec<Outcome>, Fault> {
        let uncommitted = RefCell::default();
        let outcomes = self.run_texts(batch, stops_on_error, &uncommitted);
        self.runner.enforce_foreign_keys(self.foreign_keys)?;
        let mut outcomes = outcomes?;
        if self.runner.is_in_transaction() {
            fail_last(&mut outcomes, LEFT_OPEN);
            uncommitted.into_inner().fail(&mut outcomes, LEFT_OPEN);
        }
        Ok(outcomes)
    }

    /// A failure inside the request's own transaction ends the request, because the rest may rely
    /// on the lost writes, for example by deleting rows that they had copied.
    fn run_texts(
        &self,
        batch: &Batch,
        stops_on_error: bool,
        uncommitted: &RefCell<UncommittedWrites>,
    ) -> Result<Vec<Outcome>, Fault> {
        let keys = RefCell::new(ForeignKeysTracker::for_request(self.foreign_keys));
        let texts = &batch.statements;
        let mut outcomes = Vec::with_capacity(texts.len());
        for (position, text) in texts.iter().enumerate() {
            uncommitted.borrow_mut().begin_text(position);
            let was_open = self.runner.is_in_transaction();
            let outcome = self.runner.outcome(batch, text, None, |run, rows| {
                Executor { keys: Some(&keys), uncommitted: Some(uncommitted), ..*run }
                    .execute_into(text, rows)
            });
            outcomes.push(outcome.map_err(ExecError::into_fault)?);
            // The failure may have prevented the text's own BEGIN, or have ended its transaction.
            let ends_request = has_failed(&outcomes[position])
                && (stops_on_error || was_open || scan::has_begin(&text.sql));
            if ends_request {
                self.runner.rollback()?;
                uncommitted.borrow().fail(&mut outcomes, ROLLED_BACK);
                if !stops_on_error {
                    let result = StatementResult::Failed(NOT_RUN.to_owned());
                    outcomes.resize(texts.len(), Outcome::new(result, None));
                }
                break;
            }
        }
        Ok(outcomes)
    }

    /// Completes a request that ran alone: applies its change of the setting `fk`, and gives each
    /// failure a result code.
    fn complete(
        &mut self,
        client: Option<ClientOptions>,
        applied: &mut Applied,
    ) -> Result<(), Fault> {
        let Some(client) = client else { return Ok(()) };
        // A repeated request with an idempotency key has no outcomes.
        if let Some(is_on) = client.new_foreign_keys
            && applied.outcomes.last().is_some_and(|outcome| !has_failed(outcome))
        {
            self.runner.enforce_foreign_keys(is_on)?;
            (self.foreign_keys, applied.foreign_keys) = (is_on, is_on);
        }
        for outcome in applied.outcomes.iter_mut().filter(|outcome| has_failed(outcome)) {
            // A failed statement without its own error code was rolled back or not run.
            outcome.code.get_or_insert(ffi::SQLITE_ABORT);
        }
        Ok(())
    }

    /// Runs a request unless its idempotency key is already stored. If the key cannot be stored,
    /// this returns a fault, which discards the draft and with it the request's changes.
    fn run_once(
        &mut self,
        task: &Task<'_>,
        key: &IdempotencyKey,
        client: Option<ClientOptions>,
    ) -> Result<CommittedGroup, Fault> {
        let now = task.stamp.unix_milliseconds / 1000;
        self.runner.start(task.stamp);
        if !self.runner.as_trusted(|connection| key.admits(connection, now))? {
            return Ok(self.committed(Vec::new(), None));
        }
        let committed = self.run_alone(task, client)?;
        let answer = key.answer(&committed.applied[0].outcomes)?;
        let refusal = key.store(&mut self.runner, now, &answer)?;
        self.clean_up()?;
        refusal.map_or(Ok(committed), |reason| Err(key.refuse(reason)))
    }

    /// Runs a session's call. It is included in a log entry only if it commits, or if it contains a
    /// whole transaction.
    fn call(&mut self, call: &SessionCall, stamp: Stamp) -> Result<CommittedGroup, Fault> {
        let mut result = self.session.run(&mut self.runner, call, stamp)?;
        let is_bulk = self.runner.is_bulk();
        if result.end != CallEnd::Open {
            self.session.leave(&self.runner, &mut result)?;
            self.session_foreign_keys = Some(result.context.foreign_keys);
            self.clean_up()?;
        }
        if matches!(result.end, CallEnd::RolledBack | CallEnd::Aborted) && !call.continues {
            self.runner.forget_written();
        }
        let is_logged = match result.end {
            CallEnd::Committed => true,
            CallEnd::Open => false,
            CallEnd::RolledBack | CallEnd::Aborted | CallEnd::Stale => !call.continues,
        };
        let logged = if is_logged {
            self.committed(Vec::new(), self.runner.effects().borrow_mut().finish())
        } else {
            CommittedGroup::default()
        };
        Ok(CommittedGroup { called: vec![result], is_bulk, ..logged })
    }

    /// Runs a script atomically, then undoes its settings and temporary objects. Returns the first
    /// error, or the result of the last statement that changed rows.
    ///
    /// # Errors
    /// A local fault, including a failure to read the script. The script is rolled back, unless
    /// only the cleanup after its commit failed.
    pub fn apply_script(&mut self, stamp: Stamp, sql: &mut dyn Read) -> Result<Outcome, Fault> {
        let outcome = self.apply_script_without_cleanup(stamp, Statements::new(sql));
        let cleaned = self.clean_up_within(memory::shares().loaded_schema_bytes_max());
        outcome.and_then(|outcome| cleaned.map(|()| outcome))
    }

    /// Like `apply_script`, but leaves the connection unfit for another request.
    pub(in crate::engine) fn apply_script_without_cleanup(
        &mut self,
        stamp: Stamp,
        statements: Statements<'_>,
    ) -> Result<Outcome, Fault> {
        self.use_foreign_keys(None)?;
        let run = ScriptRun::new(stamp, statements, self.foreign_keys);
        script::outcome(&mut self.runner, stamp, self.foreign_keys, |runner| run.finish(runner))
    }

    /// The results for the log entry of the script that has just had this outcome.
    pub(super) fn committed_script(&self, outcome: Outcome) -> CommittedGroup {
        self.committed(vec![outcome], self.runner.script_effects())
    }

    fn committed(
        &self,
        outcomes: Vec<Outcome>,
        effects: Option<Box<RequestEffects>>,
    ) -> CommittedGroup {
        let applied = vec![Applied { outcomes, foreign_keys: self.foreign_keys }];
        CommittedGroup { applied, effects: vec![effects], ..CommittedGroup::default() }
    }

    /// Runs the server's own `work` between batches, with the authorizer off. `work` must leave the
    /// connection in autocommit mode.
    pub(crate) fn as_trusted<T>(&mut self, work: impl FnOnce(&Connection) -> T) -> T {
        self.runner.as_trusted(work)
    }

    /// Whether a session's transaction is open.
    pub(super) fn is_in_transaction(&self) -> bool {
        self.runner.is_in_transaction()
    }

    pub(in crate::engine) fn writer(&self) -> &WriteConnection {
        self.runner.writer()
    }

    /// Undoes changes to the connection's state after a script or a request that ran alone.
    pub(in crate::engine) fn clean_up(&mut self) -> Result<(), Fault> {
        self.clean_up_within(memory::shares().schema_bytes_max())
    }

    /// Like `clean_up`, and fails if the schema has grown beyond this size.
    fn clean_up_within(&mut self, schema_bytes_max: u64) -> Result<(), Fault> {
        let settings = WriterSettings { foreign_keys: self.foreign_keys };
        if self.cleanup.run(&mut self.runner, settings, schema_bytes_max)? {
            self.session_foreign_keys = None;
        }
        Ok(())
    }

    /// Applies a session's foreign key setting to the connection, or the cluster's for `None`. The
    /// setting stays until a different one is needed, because each change makes SQLite recompile
    /// all statements.
    fn use_foreign_keys(&mut self, session_setting: Option<bool>) -> Result<(), Fault> {
        let previous = std::mem::replace(&mut self.session_foreign_keys, session_setting);
        let wanted = session_setting.unwrap_or(self.foreign_keys);
        if previous.unwrap_or(self.foreign_keys) == wanted {
            return Ok(());
        }
        self.runner.enforce_foreign_keys(wanted)
    }
}
