//! Runs several requests in one transaction, which is much faster than a commit for each statement.
//!
//! The transaction commits only if every statement in it has succeeded. What SQLite keeps of a
//! failed statement depends on whether a transaction is open. So a failure rolls everything back,
//! and its request runs alone. A sweeping request shares with no other.

use std::ops::Range;

use super::apply::{Applied, Applier, Committed, Task, has_failed};
use crate::command::{Batch, Statement};
use crate::db::run::execute::Stop;
use crate::db::run::fault::Fault;
use crate::db::sql::scan;

/// A statement behind other requests is given up after about a millisecond, and its request runs
/// alone. A longer one gains nothing from sharing, and a rollback would make it run twice.
const INSTRUCTIONS_MAX: u64 = 100_000;

/// How an attempt to share a transaction has ended.
enum Sharing {
    Committed(Committed),
    /// Everything was rolled back. The requests at these places must run alone.
    Refused(Range<usize>),
}

impl Applier {
    /// Runs the first requests, at least one. `runs_alone` remembers which have failed to share.
    pub(super) fn apply_next(
        &mut self,
        tasks: &[Task<'_>],
        runs_alone: &mut [bool],
    ) -> Result<Committed, Fault> {
        self.lend_foreign_keys(None)?;
        loop {
            let shares =
                |(task, is_alone): &(&Task<'_>, &bool)| !**is_alone && self.can_share(task.batch);
            let count = tasks.iter().zip(&*runs_alone).take_while(shares).count();
            if count <= 1 {
                return self.alone(&tasks[0]);
            }
            match self.together(&tasks[..count])? {
                Sharing::Committed(committed) => return Ok(committed),
                Sharing::Refused(places) => runs_alone[places].fill(true),
            }
        }
    }

    /// Whether the request leaves the transaction alone, and its commit has no work of its own.
    /// Foreign keys can be checked at the commit, and some virtual tables write then.
    fn can_share(&self, batch: &Batch) -> bool {
        let is_plain = |statement: &Statement| !scan::must_run_alone(&statement.sql);
        !self.foreign_keys
            && !batch.transaction
            && !self.writer.guard.has_virtual_tables()
            && batch.statements.iter().all(is_plain)
    }

    fn together(&mut self, tasks: &[Task<'_>]) -> Result<Sharing, Fault> {
        let limits = tasks.iter().map(|task| task.stamp.database_blocks_max);
        let limit = limits.filter(|blocks| *blocks > 0).min().unwrap_or(0);
        if !self.growth.limit(&self.writer, limit)? {
            // The database is over the limit, so each request's limit depends on those before it.
            return Ok(Sharing::Refused(0..tasks.len()));
        }
        let counts = self.counts.get();
        self.begin()?;
        let ended = match self.share(tasks) {
            Ok(done @ Sharing::Committed(_)) if self.commit().is_ok() => return Ok(done),
            Ok(Sharing::Committed(_)) => Ok(Sharing::Refused(0..tasks.len())),
            other => other,
        };
        self.rollback()?;
        self.counts.set(counts);
        // The attempt has changed nothing, so other connections have nothing to learn.
        self.writer.guard.take_analyzed();
        self.clean_up()?;
        ended
    }

    /// Runs requests in the open transaction, and says whether it may commit.
    fn share(&self, tasks: &[Task<'_>]) -> Result<Sharing, Fault> {
        let mut applied = Vec::with_capacity(tasks.len());
        for (place, task) in tasks.iter().enumerate() {
            let Some(one) = self.shared(task, place == 0)? else {
                return Ok(Sharing::Refused(place..place + 1));
            };
            applied.push(one);
            if self.is_sweeping() {
                return Ok(Sharing::Committed(Committed { applied, is_sweeping: true }));
            }
        }
        Ok(Sharing::Committed(Committed { applied, is_sweeping: false }))
    }

    /// Runs one request in the open transaction. Returns `None` if it must run alone.
    fn shared(&self, task: &Task<'_>, is_first: bool) -> Result<Option<Applied>, Fault> {
        self.start(task.stamp);
        let limit = match task.batch.instructions_max {
            own if is_first || (1..INSTRUCTIONS_MAX).contains(&own) => own,
            _ => INSTRUCTIONS_MAX,
        };
        let mut outcomes = Vec::with_capacity(task.batch.statements.len());
        for statement in &task.batch.statements {
            match self.outcome(task.batch, statement, Some(limit)) {
                Ok(outcome) if !has_failed(&outcome) && (is_first || !self.is_sweeping()) => {
                    outcomes.push(outcome);
                }
                Err(Stop::Fault(fault)) => return Err(fault),
                Ok(_) | Err(_) => return Ok(None),
            }
        }
        let shows = self.writer.counters.were_changes_asked() || self.writer.guard.needs_cleanup();
        Ok((!shows).then_some(Applied { outcomes, foreign_keys: self.foreign_keys }))
    }
}
