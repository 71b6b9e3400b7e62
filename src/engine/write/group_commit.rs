//! Group commit: runs several write requests in one SQLite transaction, which is much faster than
//! committing each statement.
//!
//! Each request must get the result that it would get alone. What SQLite keeps of a failed
//! statement depends on whether a transaction is open, so the shared transaction commits only if
//! every statement succeeds. After a failure everything is rolled back, and the failed request runs
//! alone. A bulk request, which changes the schema or many rows, always runs alone.

use std::ops::Range;

use super::apply::{Applied, Applier, BULK_ROWS, CommittedGroup, DraftRequest, Task, has_failed};
use crate::engine::run::counters::CounterOrigins;
use crate::engine::run::execute::ExecError;
use crate::engine::run::fault::Fault;
use crate::engine::run::outcome::Outcome;
use crate::engine::running;
use crate::engine::sql::scan;
use crate::replication::command::{Batch, Statement};

/// A statement that follows other requests in a group is abandoned after this many instructions
/// (about a millisecond), and its request runs alone. A longer statement gains nothing from
/// sharing, and a rollback would make it run twice.
const INSTRUCTIONS_MAX: u64 = 100_000;

/// How an attempt to share a transaction has ended.
enum GroupOutcome {
    Committed(CommittedGroup),
    /// Everything was rolled back. The requests at these positions must run alone.
    Refused(Range<usize>),
}

impl Applier {
    /// Runs one or more requests from the start of `requests`. `runs_alone` remembers which
    /// requests have failed to share a transaction.
    pub(super) fn apply_next(
        &mut self,
        requests: &[DraftRequest<'_>],
        runs_alone: &mut [bool],
    ) -> Result<CommittedGroup, Fault> {
        if !self.is_in_transaction() {
            self.use_foreign_keys(requests[0].foreign_keys())?;
        }
        loop {
            let shares = |(request, is_alone): &(&DraftRequest<'_>, &bool)| {
                !**is_alone && self.can_share(**request)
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
            // A replay of legacy SQL entries cannot discard spilled pages after a rollback, so it
            // keeps the large page cache.
            self.writer.size_cache(!self.writer.authorizer.is_legacy());
            self.held_lines.hold();
            let outcome = self.run_group(&requests[..count]);
            self.held_lines.release(matches!(outcome, Ok(GroupOutcome::Committed(_))));
            self.writer.size_cache(false);
            match outcome? {
                GroupOutcome::Committed(committed) => return Ok(committed),
                GroupOutcome::Refused(positions) => runs_alone[positions].fill(true),
            }
        }
    }

    /// Whether the request can share a transaction: it must not control the transaction, and its
    /// commit must do no work. Deferred foreign keys are checked at the commit, and some virtual
    /// tables write then.
    fn can_share(&self, request: DraftRequest<'_>) -> bool {
        let (authorizer, cluster) = (&self.writer.authorizer, self.foreign_keys);
        let foreign_keys = request.foreign_keys().unwrap_or(cluster);
        let is_plain = |statement: &Statement| !scan::must_run_alone(&statement.sql);
        if foreign_keys != self.session_foreign_keys.unwrap_or(cluster) {
            return false;
        }
        let may_defer_keys =
            foreign_keys && (authorizer.is_legacy() || authorizer.has_deferred_keys());
        if may_defer_keys || authorizer.has_virtual_tables() {
            return false;
        }
        match request {
            DraftRequest::Batch(Task { batch, .. }, ..) => {
                // A long transaction is a bulk request, and would only delay the requests after it.
                let is_long = batch.statements.len() as u64 >= BULK_ROWS;
                !(batch.transaction && (is_long || authorizer.is_legacy()))
                    && batch.statements.iter().all(is_plain)
            }
            DraftRequest::Keyed(..) => false,
            DraftRequest::Call(_, call, _) => {
                call.only_write().is_some_and(|step| is_plain(&step.statement))
            }
        }
    }

    /// Tries to run requests in one transaction. Commits it, or rolls everything back.
    fn run_group(&mut self, requests: &[DraftRequest<'_>]) -> Result<GroupOutcome, Fault> {
        let limits = requests.iter().map(|request| request.stamp().database_blocks_max);
        let limit = limits.filter(|blocks| *blocks > 0).min().unwrap_or(0);
        if !self.size_limit.limit(&self.writer, limit)? {
            // The database is over the limit, so each request's limit depends on those before it.
            return Ok(GroupOutcome::Refused(0..requests.len()));
        }
        let counts = self.counts.get();
        self.begin()?;
        self.keep_written();
        let ended = match self.share(requests) {
            Ok(done @ GroupOutcome::Committed(_)) if self.commit().is_ok() => return Ok(done),
            Ok(GroupOutcome::Committed(_)) => Ok(GroupOutcome::Refused(0..requests.len())),
            other => other,
        };
        self.rollback()?;
        self.forget_written();
        self.counts.set(counts);
        // The attempt has changed nothing, so other connections need not reload statistics.
        self.writer.authorizer.analyzed.take();
        self.clean_up()?;
        ended
    }

    /// Runs requests in the open transaction. The outcome tells the caller whether to commit.
    fn share(&mut self, requests: &[DraftRequest<'_>]) -> Result<GroupOutcome, Fault> {
        let (mut committed, began) = (CommittedGroup::default(), self.writer.meter.periods());
        for (position, request) in requests.iter().enumerate() {
            self.start(request.stamp());
            running::write_for(request.work());
            let limit = |requested| match requested {
                requested if position == 0 || (1..INSTRUCTIONS_MAX).contains(&requested) => {
                    requested
                }
                _ => INSTRUCTIONS_MAX,
            };
            let outcomes = match *request {
                DraftRequest::Batch(Task { batch, .. }, client, _) => {
                    self.unset_counters(client);
                    let outcomes =
                        self.shared_batch(batch, limit(batch.instructions_max), position == 0)?;
                    self.writer.counters.set_origins(CounterOrigins::default());
                    outcomes
                }
                DraftRequest::Keyed(..) => None,
                DraftRequest::Call(_, call, _) => {
                    match self.shared_call(call, limit(call.instructions_max))? {
                        Some(called) if position == 0 || !self.is_bulk() => {
                            committed.called.push(called);
                            Some(Vec::new())
                        }
                        _ => None,
                    }
                }
            };
            // `data_version` does not cover the earlier requests of the open transaction.
            let version = self.writer.connection.data_version.as_ref();
            let must_run_alone = self.writer.authorizer.needs_cleanup()
                || version.is_some_and(|version| version.was_read());
            let outcomes = match outcomes {
                Some(outcomes) if !must_run_alone => outcomes,
                _ => return Ok(GroupOutcome::Refused(position..position + 1)),
            };
            committed.applied.push(Applied { outcomes, foreign_keys: self.foreign_keys });
            committed.effects.push(self.effects.get_mut().finish());
            committed.is_bulk = self.is_bulk();
            if committed.is_bulk || self.writer.meter.is_long_since(began) {
                break;
            }
        }
        Ok(GroupOutcome::Committed(committed))
    }

    /// Runs a batch in the open transaction. Returns `None` if it must run alone.
    fn shared_batch(
        &self,
        batch: &Batch,
        limit: u64,
        is_first: bool,
    ) -> Result<Option<Vec<Outcome>>, Fault> {
        let mut outcomes = Vec::with_capacity(batch.statements.len());
        for statement in &batch.statements {
            match self.outcome(batch, statement, Some(limit)) {
                Ok(outcome) if !has_failed(&outcome) && (is_first || !self.is_bulk()) => {
                    outcomes.push(outcome);
                }
                Err(ExecError::Fault(fault)) => return Err(fault),
                Ok(_) | Err(_) => return Ok(None),
            }
        }
        Ok(Some(outcomes))
    }
}
