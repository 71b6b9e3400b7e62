//! Tracks the writes in a transaction that a request has opened itself, with BEGIN or SAVEPOINT.
//!
//! If that transaction is rolled back after an error, or because it was left open, the results of
//! those writes are turned into errors, so that none is reported as successful. A *text* is one SQL
//! string of the request.

use super::outcome::{Outcome, StatementResult};

#[derive(Default)]
pub(in crate::engine) struct UncommittedWrites {
    /// The position of the running text in its request.
    text: usize,
    /// The texts that have written in the open transaction.
    writers: Vec<usize>,
}

impl UncommittedWrites {
    pub(super) fn note_write(&mut self) {
        if self.writers.last() != Some(&self.text) {
            self.writers.push(self.text);
        }
    }

    /// Notes that a statement of the request has ended the transaction without an error.
    pub(super) fn end_transaction(&mut self) {
        self.writers.clear();
    }

    pub(in crate::engine) fn begin_text(&mut self, position: usize) {
        self.text = position;
    }

    /// Replaces the successful outcomes of the uncommitted writes with an error.
    pub(in crate::engine) fn fail(&self, outcomes: &mut [Outcome], message: &str) {
        for position in &self.writers {
            let result = &mut outcomes[*position].result;
            if !matches!(result, StatementResult::Failed(_)) {
                *result = StatementResult::Failed(message.to_owned());
            }
        }
    }
}
