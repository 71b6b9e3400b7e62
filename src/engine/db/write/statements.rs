//! Runs the statements of a write request that runs alone, rather than sharing a transaction with
//! other requests (see `group_commit`).
//!
//! With the `transaction` flag, all statements run in one transaction that ends at the first
//! failure. Without it, each statement commits on its own, unless the SQL opens a transaction
//! itself. If the request leaves that transaction open or exceeds a limit inside it, the
//! transaction is rolled back and its writes are reported as failed.

use std::cell::RefCell;

use rusqlite::ffi;

use super::apply::{Applier, CommittedGroup, has_failed};
use super::report::{RequestFacts, RequestReport};
use crate::common::os;
use crate::engine::db::run::connection::WriteConnection;
use crate::engine::db::run::counters::CounterOrigins;
use crate::engine::db::run::execute::ExecError;
use crate::engine::db::run::fault::{self, Fault};
use crate::engine::db::run::outcome::{Outcome, StatementResult};
use crate::engine::db::run::state_warning::StateWarning;
use crate::engine::db::sql::foreign_keys::ForeignKeysTracker;
use crate::replication::command::Batch;

const LEFT_OPEN: &str = "the transaction that the request left open was rolled back";

const ABORTED: &str = "rolled back, because a later statement of its transaction exceeded a limit";

const NOT_RUN: &str = "not run, because an earlier statement exceeded a limit in a transaction";

impl Applier {
    /// Runs one request by calling `run`, and fills in the request's report.
    pub(super) fn reporting(
        &mut self,
        report: Option<&RequestReport>,
        run: impl FnOnce(&mut Self) -> Result<CommittedGroup, Fault>,
    ) -> Result<CommittedGroup, Fault> {
        let had_foreign_keys = self.foreign_keys;
        let committed = run(self);
        let mut codes = std::mem::take(&mut self.codes);
        let Some(report) = report else { return committed };
        let mut committed = committed?;
        let applied = &mut committed.applied[0];
        if report.keeps_foreign_keys && had_foreign_keys && !self.foreign_keys {
            self.enforce_foreign_keys(true)?;
            (self.foreign_keys, applied.foreign_keys) = (true, true);
        }
        for (position, _) in
            applied.outcomes.iter().enumerate().filter(|(_, outcome)| has_failed(outcome))
        {
            // A failed statement without its own error code was rolled back or not run.
            codes.entry(position).or_insert(ffi::SQLITE_ABORT);
        }
        let facts = RequestFacts { codes, had_foreign_keys, has_foreign_keys: self.foreign_keys };
        *os::lock(&report.facts) = Some(facts);
        Ok(committed)
    }

    /// Gives a request that is about to run the counters of the previous one.
    pub(super) fn inherit_state(&self, report: Option<&RequestReport>) {
        if let Some(report) = report {
            self.writer.counters.set_origins(report.state().counters_before);
        }
    }

    /// Reports the connection state with which a request has ended.
    pub(super) fn report_state(&self, report: Option<&RequestReport>) {
        let WriteConnection { connection, counters, authorizer, .. } = &self.writer;
        let Some(report) = report else { return };
        let mut state = os::lock(&report.state);
        state.counters_after = counters.own_values(connection);
        state.warnings = counters.take_warnings();
        if authorizer.has_unused_state.take() {
            state.warnings.add(StateWarning::UnusedState);
        }
        counters.set_origins(CounterOrigins::default());
    }

    /// Runs the statement at `position`, and records its result code if it fails.
    fn run_at(&mut self, batch: &Batch, position: usize) -> Result<Outcome, ExecError> {
        let outcome = self.outcome(batch, &batch.statements[position], None)?;
        if has_failed(&outcome) {
            self.codes.insert(position, self.writer.authorizer.take_code());
        }
        Ok(outcome)
    }

    /// Runs a request without `transaction`. The caller rolls back what it leaves open.
    pub(super) fn run_separately(&mut self, batch: &Batch) -> Result<Vec<Outcome>, Fault> {
        // Legacy SQL entries from the log must behave as they did in the release that wrote them.
        self.uncommitted = (!self.writer.authorizer.is_legacy()).then(RefCell::default);
        let outcomes = self.until_aborted(batch);
        let uncommitted = self.uncommitted.take().unwrap_or_default().into_inner();
        let mut outcomes = outcomes.map_err(ExecError::into_fault)?;
        if uncommitted.is_aborted {
            uncommitted.fail(&mut outcomes, ABORTED);
            let result = StatementResult::Failed(NOT_RUN.to_owned());
            outcomes.resize(batch.statements.len(), Outcome { result, seconds: None });
        } else if self.is_in_transaction() {
            fail_last(&mut outcomes, LEFT_OPEN);
            uncommitted.fail(&mut outcomes, LEFT_OPEN);
        }
        Ok(outcomes)
    }

    /// Runs statements until a transaction is aborted. It must stop there, because the rest of that
    /// transaction would otherwise commit statement by statement.
    fn until_aborted(&mut self, batch: &Batch) -> Result<Vec<Outcome>, ExecError> {
        let mut outcomes = Vec::with_capacity(batch.statements.len());
        for position in 0..batch.statements.len() {
            outcomes.push(self.run_at(batch, position)?);
            match self.uncommitted.as_ref().map(RefCell::borrow_mut) {
                Some(uncommitted) if uncommitted.is_aborted => break,
                Some(mut uncommitted) => uncommitted.end_text(),
                None => {}
            }
        }
        Ok(outcomes)
    }

    /// Runs all statements of a request in one transaction.
    pub(super) fn run_atomically(&mut self, batch: &Batch) -> Result<Vec<Outcome>, Fault> {
        self.begin()?;
        self.writer.authorizer.in_request_transaction.set(true);
        if !self.writer.authorizer.is_legacy() {
            self.keys = Some(ForeignKeysTracker::for_transaction(self.foreign_keys).into());
        }
        let mut outcomes = Vec::with_capacity(batch.statements.len());
        for position in 0..batch.statements.len() {
            outcomes.push(self.run_at(batch, position));
            if !matches!(outcomes.last(), Some(Ok(outcome)) if !has_failed(outcome)) {
                break;
            }
        }
        self.writer.authorizer.in_request_transaction.set(false);
        self.keys = None;
        self.enforce_foreign_keys(self.foreign_keys)?;
        let outcomes: Result<Vec<Outcome>, ExecError> = outcomes.into_iter().collect();
        let mut outcomes = outcomes.map_err(ExecError::into_fault)?;
        if outcomes.last().is_some_and(has_failed) {
            self.rollback()?;
            self.forget_written();
        } else if let Err(error) = self.commit() {
            self.rollback()?;
            self.effects.get_mut().roll_back();
            self.forget_written();
            let code = error.sqlite_extended_error_code();
            self.codes.extend(outcomes.len().checked_sub(1).zip(code));
            fail_last(&mut outcomes, &fault::classify(&error)?);
        }
        Ok(outcomes)
    }
}

fn fail_last(outcomes: &mut [Outcome], message: &str) {
    let Some(last) = outcomes.last_mut() else { return };
    last.result = StatementResult::Failed(match &last.result {
        StatementResult::Failed(error) => format!("{error} ({message})"),
        _ => message.to_owned(),
    });
}
