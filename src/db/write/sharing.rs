//! Runs several requests in one transaction, which is much faster than a commit for each statement.
//!
//! The transaction commits only if every statement in it has succeeded. What SQLite keeps of a
//! failed statement depends on whether a transaction is open. So a failure rolls everything back,
//! and its request runs alone. A bulk request, which changes the schema or many rows, always runs
//! alone.

use std::ops::Range;

use super::apply::{Applied, Applier, Committed, Request, SWEEPING_ROWS, Task, has_failed};
use crate::command::{Batch, Statement};
use crate::db::run::execute::ExecError;
use crate::db::run::fault::Fault;
use crate::db::run::outcome::Outcome;
use crate::db::sql::scan;

/// A statement behind other requests is given up after about a millisecond, and its request runs
/// alone. A longer one gains nothing from sharing, and a rollback would make it run twice.
const INSTRUCTIONS_MAX: u64 = 100_000;

/// How an attempt to share a transaction has ended.
enum Sharing {
    Committed(Committed),
    /// Everything was rolled back. The requests at these positions must run alone.
    Refused(Range<usize>),
}

impl Applier {
    /// Runs the first requests, at least one. `runs_alone` remembers which have failed to share.
    pub(super) fn apply_next(
        &mut self,
        requests: &[Request<'_>],
        runs_alone: &mut [bool],
    ) -> Result<Committed, Fault> {
        if !self.is_in_transaction() {
            self.lend_foreign_keys(requests[0].foreign_keys())?;
        }
        loop {
            let shares = |(request, is_alone): &(&Request<'_>, &bool)| {
                !**is_alone && self.can_share(**request)
            };
            let count = requests.iter().zip(&*runs_alone).take_while(shares).count();
            if count <= 1 {
                return match requests[0] {
                    Request::Batch(task) => self.alone(&task),
                    Request::Keyed(task, key) => self.once(&task, key),
                    Request::Call(stamp, call) => self.call(call, stamp),
                };
            }
            match self.together(&requests[..count])? {
                Sharing::Committed(committed) => return Ok(committed),
                Sharing::Refused(places) => runs_alone[places].fill(true),
            }
        }
    }

    /// Whether the request leaves the transaction alone, and its commit has no work of its own.
    /// Deferred foreign keys are checked at the commit, and some virtual tables write then.
    fn can_share(&self, request: Request<'_>) -> bool {
        let (guard, cluster) = (&self.writer.authorizer, self.foreign_keys);
        let foreign_keys = request.foreign_keys().unwrap_or(cluster);
        let is_plain = |statement: &Statement| !scan::must_run_alone(&statement.sql);
        if foreign_keys != self.lent_foreign_keys.unwrap_or(cluster) {
            return false;
        }
        let may_defer_keys = foreign_keys && (guard.is_legacy() || guard.has_deferred_keys());
        if may_defer_keys || guard.has_virtual_tables() {
            return false;
        }
        match request {
            Request::Batch(Task { batch, .. }) => {
                // A long transaction is a bulk request, and would only delay those behind it.
                let is_long = batch.statements.len() as u64 >= SWEEPING_ROWS;
                !(batch.transaction && (is_long || guard.is_legacy()))
                    && batch.statements.iter().all(is_plain)
            }
            Request::Keyed(..) => false,
            Request::Call(_, call) => call.only_write().is_some_and(|it| is_plain(&it.statement)),
        }
    }

    fn together(&mut self, requests: &[Request<'_>]) -> Result<Sharing, Fault> {
        let limits = requests.iter().map(|request| request.stamp().database_blocks_max);
        let limit = limits.filter(|blocks| *blocks > 0).min().unwrap_or(0);
        if !self.growth.limit(&self.writer, limit)? {
            // The database is over the limit, so each request's limit depends on those before it.
            return Ok(Sharing::Refused(0..requests.len()));
        }
        let counts = self.counts.get();
        self.begin()?;
        let ended = match self.share(requests) {
            Ok(done @ Sharing::Committed(_)) if self.commit().is_ok() => return Ok(done),
            Ok(Sharing::Committed(_)) => Ok(Sharing::Refused(0..requests.len())),
            other => other,
        };
        self.rollback()?;
        self.counts.set(counts);
        // The attempt has changed nothing, so other connections have nothing to learn.
        self.writer.authorizer.analyzed.take();
        self.clean_up()?;
        ended
    }

    /// Runs requests in the open transaction, and says whether it may commit.
    fn share(&mut self, requests: &[Request<'_>]) -> Result<Sharing, Fault> {
        let (mut committed, began) = (Committed::default(), self.writer.meter.periods());
        for (place, request) in requests.iter().enumerate() {
            self.start(request.stamp());
            let limit = |own| match own {
                own if place == 0 || (1..INSTRUCTIONS_MAX).contains(&own) => own,
                _ => INSTRUCTIONS_MAX,
            };
            let outcomes = match *request {
                Request::Batch(Task { batch, .. }) => {
                    self.shared_batch(batch, limit(batch.instructions_max), place == 0)?
                }
                Request::Keyed(..) => None,
                Request::Call(_, call) => {
                    match self.shared_call(call, limit(call.instructions_max))? {
                        Some(called) if place == 0 || !self.is_sweeping() => {
                            committed.called.push(called);
                            Some(Vec::new())
                        }
                        _ => None,
                    }
                }
            };
            let outcomes = match outcomes {
                Some(outcomes) if !self.writer.authorizer.needs_cleanup() => outcomes,
                _ => return Ok(Sharing::Refused(place..place + 1)),
            };
            committed.applied.push(Applied { outcomes, foreign_keys: self.foreign_keys });
            committed.trails.push(self.trail.get_mut().finish());
            committed.is_sweeping = self.is_sweeping();
            if committed.is_sweeping || self.writer.meter.is_long_since(began) {
                break;
            }
        }
        Ok(Sharing::Committed(committed))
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
                Ok(outcome) if !has_failed(&outcome) && (is_first || !self.is_sweeping()) => {
                    outcomes.push(outcome);
                }
                Err(ExecError::Fault(fault)) => return Err(fault),
                Ok(_) | Err(_) => return Ok(None),
            }
        }
        Ok((!self.writer.counters.were_changes_asked()).then_some(outcomes))
    }
}
