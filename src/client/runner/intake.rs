//! Receives the statements of an input, follows its transactions, and decides when they are sent.
//!
//! Statements wait until their request is complete. A request holds as much of one transaction as
//! fits, a run of writes that commit separately, or one other statement. With a [`Delivery`] other
//! than `Session`, it holds the whole input.

use super::{Delivery, ErrorPlace, Frontend, RunError, RunResult, Runner};
use crate::client::failure::Failure;
use crate::client::sender::{
    AUTOCOMMIT_STATEMENTS_MAX, InputStatement, PendingStatement, REQUEST_BYTES_MAX,
    REQUEST_STATEMENTS_MAX, StatementKind, TransactionRole,
};
use crate::engine::sql::class::StatementClass;

/// The most SQL in a request outside a transaction. Larger requests are no faster.
const AUTOCOMMIT_BYTES_MAX: usize = 1 << 20;

impl<F: Frontend> Runner<'_, F> {
    /// Adds the next statement of the input. It may be sent later.
    pub(in crate::client) fn add(&mut self, mut statement: InputStatement) -> RunResult {
        // The server refuses this pragma. What counts is whether a write of the schema follows it.
        if let Some(is_on) = statement.writable_schema() {
            self.is_schema_writable = is_on;
            return Ok(());
        }
        statement.is_schema_writable = self.is_schema_writable;
        if statement.class == StatementClass::Blank || statement.tunes_file() {
            return Ok(());
        }
        self.follow_state(&statement.sql);
        if self.wrapper.is_some() { self.add_wrapped(statement) } else { self.push(statement) }
    }

    /// Adds a statement as it is.
    pub(in crate::client) fn push(&mut self, statement: InputStatement) -> RunResult {
        if statement.class.begins() && !self.nesting.is_open() {
            self.send_early()?;
            self.transaction_line = statement.line;
        }
        let was_open = self.nesting.is_open();
        self.nesting.follow(statement.class, &statement.sql);
        let role = match (was_open, self.nesting.is_open()) {
            (_, true) => TransactionRole::Inside,
            (true, false) => TransactionRole::End,
            (false, false) => TransactionRole::Outside,
        };
        let added = self.pending.push(&statement, role)?;
        // Free the text before its request is built, because it may fill much of the memory.
        drop(statement);
        if self.is_request_due(added)? { self.send() } else { Ok(()) }
    }

    fn is_request_due(&mut self, added: PendingStatement) -> Result<bool, RunError> {
        let (count, bytes) = (self.pending.list().len(), self.pending.bytes());
        let is_full = bytes > REQUEST_BYTES_MAX || count >= REQUEST_STATEMENTS_MAX;
        match self.delivery {
            Delivery::Session => {}
            _ if !is_full && added.kind != StatementKind::SchemaWrite => return Ok(false),
            Delivery::RequestIfItFits => self.delivery = Delivery::Session,
            Delivery::Request(feature) => {
                let excess = if is_full { "is too long for one" } else { "writes sqlite_schema" };
                let text = format!(
                    "{feature} needs a single request, and this input {excess}, so nothing of it \
                     was sent: `quorlite restore FILE` runs any file, all of it or nothing"
                );
                return Err(self.located(Failure::refused(text), added.line()));
            }
        }
        Ok(match added.role {
            TransactionRole::Outside => {
                !added.may_share_request()
                    || count >= AUTOCOMMIT_STATEMENTS_MAX
                    || bytes >= AUTOCOMMIT_BYTES_MAX
            }
            TransactionRole::Inside => {
                is_full || (self.pending.is_disk_full() && self.wrapper.is_none())
            }
            TransactionRole::End => true,
        })
    }

    /// Sends the pending statements before their request is complete. Returns false, and sends
    /// nothing, if they must wait for the end of the input.
    pub(in crate::client) fn send_early(&mut self) -> Result<bool, RunError> {
        let must_wait = self.delivery != Delivery::Session || self.has_late_pragma();
        if must_wait { Ok(self.pending.list().is_empty()) } else { self.send().map(|()| true) }
    }

    /// Sends what is left at the end of the input, except for a transaction that has no end.
    pub(in crate::client) fn end_input(&mut self) -> RunResult {
        self.end_wrapper()?;
        if !self.nesting.is_open() {
            return self.send();
        }
        self.pending.drop_unfinished();
        let is_preamble =
            |next: &PendingStatement| matches!(next.class, StatementClass::ForeignKeys(_));
        if !self.pending.list().iter().all(is_preamble) {
            self.send()?;
        }
        let text = "this transaction has no COMMIT: nothing of it was done";
        Err(self.located(Failure::refused(text), self.transaction_line))
    }

    /// Adds the place of the statement on `line` to a failure.
    pub(in crate::client) fn located(&self, failure: Failure, line: u64) -> RunError {
        let mut error = RunError::Sql(failure);
        F::locate(self, &mut error, ErrorPlace::at(line));
        error
    }
}
