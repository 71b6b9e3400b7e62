//! Runs the statements of a write request that runs alone, rather than sharing a transaction with
//! other requests (see `group_commit`).
//!
//! With the `transaction` flag, all statements run in one transaction that ends at the first
//! failure. Without it, each statement commits on its own, unless the SQL opens a transaction
//! itself. If the request leaves that transaction open, or a statement fails inside it, the
//! transaction is rolled back and its writes are reported as failed. The rest of the request does not
//! run, because it may rely on those writes, for example by deleting rows that they had copied.

use std::cell::RefCell;

use rusqlite::ffi;

use super::apply::{Applied, Applier, ClientOptions, has_failed};
use crate::engine::run::counters::UNSET_COUNTERS;
use crate::engine::run::execute::ExecError;
use crate::engine::run::fault::{self, Fault};
use crate::engine::run::outcome::{Outcome, StatementResult};
use crate::engine::sql::foreign_keys::ForeignKeysTracker;
use crate::engine::sql::scan;
use crate::replication::command::Batch;

const LEFT_OPEN: &str = "the transaction that the request left open was rolled back";

const ROLLED_BACK: &str = "rolled back, because a later statement of its transaction has failed";

const NOT_RUN: &str = "not run, because an earlier statement has failed in a transaction";

impl Applier {
    /// Completes a request that ran alone: applies its change of the setting `fk`, and gives each
    /// failure a result code.
    pub(super) fn complete(
        &mut self,
        client: Option<ClientOptions>,
        applied: &mut Applied,
    ) -> Result<(), Fault> {
        let Some(client) = client else { return Ok(()) };
        // A repeated request with an idempotency key has no outcomes.
        if let Some(is_on) = client.new_foreign_keys
            && applied.outcomes.last().is_some_and(|outcome| !has_failed(outcome))
        {
            self.enforce_foreign_keys(is_on)?;
            (self.foreign_keys, applied.foreign_keys) = (is_on, is_on);
        }
        for outcome in applied.outcomes.iter_mut().filter(|outcome| has_failed(outcome)) {
            // A failed statement without its own error code was rolled back or not run.
            outcome.code.get_or_insert(ffi::SQLITE_ABORT);
        }
        Ok(())
    }

    /// Makes the counters of a client's request unset. Other SQL is replayed or is the server's
    /// own, and starts at 0.
    pub(super) fn unset_counters(&self, client: Option<ClientOptions>) {
        if client.is_some() {
            self.writer.counters.set_origins(UNSET_COUNTERS);
        }
    }

    /// Runs the statement at `position`, and records its result code if it fails.
    fn run_at(&self, batch: &Batch, position: usize) -> Result<Outcome, ExecError> {
        let mut outcome = self.outcome(batch, &batch.statements[position], None)?;
        if has_failed(&outcome) {
            outcome.code = Some(self.writer.authorizer.take_code());
        }
        Ok(outcome)
    }

    /// Runs a request without `transaction`. The caller rolls back what it leaves open.
    pub(super) fn run_separately(
        &mut self,
        batch: &Batch,
        stops_on_error: bool,
    ) -> Result<Vec<Outcome>, Fault> {
        // Legacy SQL entries from the log must behave as they did in the release that wrote them.
        let is_legacy = self.writer.authorizer.is_legacy();
        self.uncommitted = (!is_legacy).then(RefCell::default);
        self.keys = (!is_legacy).then(|| ForeignKeysTracker::for_request(self.foreign_keys).into());
        let outcomes = self.run_texts(batch, stops_on_error);
        let uncommitted = self.uncommitted.take().unwrap_or_default().into_inner();
        if self.keys.take().is_some() {
            self.enforce_foreign_keys(self.foreign_keys)?;
        }
        let mut outcomes = outcomes?;
        if self.is_in_transaction() {
            fail_last(&mut outcomes, LEFT_OPEN);
            uncommitted.fail(&mut outcomes, LEFT_OPEN);
        }
        Ok(outcomes)
    }

    fn run_texts(&mut self, batch: &Batch, stops_on_error: bool) -> Result<Vec<Outcome>, Fault> {
        let texts = &batch.statements;
        let mut outcomes = Vec::with_capacity(texts.len());
        for (position, text) in texts.iter().enumerate() {
            if let Some(writes) = &mut self.uncommitted {
                writes.get_mut().begin_text(position);
            }
            let was_open = self.is_in_transaction();
            outcomes.push(self.run_at(batch, position).map_err(ExecError::into_fault)?);
            // The failure may have prevented the text's own BEGIN, or have ended its transaction.
            let ends_request = has_failed(&outcomes[position])
                && (stops_on_error || was_open || scan::has_begin(&text.sql));
            if ends_request && let Some(writes) = &self.uncommitted {
                self.rollback()?;
                if !stops_on_error {
                    writes.borrow().fail(&mut outcomes, ROLLED_BACK);
                    let result = StatementResult::Failed(NOT_RUN.to_owned());
                    outcomes.resize(texts.len(), Outcome::new(result, None));
                }
                break;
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
            if let Some(last) = outcomes.last_mut() {
                last.code = error.sqlite_extended_error_code();
            }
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
