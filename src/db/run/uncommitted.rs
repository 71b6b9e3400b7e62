//! Tracks the writes of a request's own transaction, so that none is reported as done after the
//! node has rolled it back.

use super::outcome::{Outcome, StatementResult};

#[derive(Default)]
pub(in crate::db) struct UncommittedWrites {
    /// The position of the running text in its request.
    text: usize,
    /// The texts that have written in the open transaction.
    writers: Vec<usize>,
    /// Whether a limit has ended that transaction.
    pub(in crate::db) is_aborted: bool,
}

impl UncommittedWrites {
    pub(super) fn note_write(&mut self) {
        if self.writers.last() != Some(&self.text) {
            self.writers.push(self.text);
        }
    }

    /// Notes that the SQL itself has committed or rolled back.
    pub(super) fn end_transaction(&mut self) {
        self.writers.clear();
    }

    pub(in crate::db) fn end_text(&mut self) {
        self.text += 1;
    }

    /// Turns the successes of those writes into errors.
    pub(in crate::db) fn fail(&self, outcomes: &mut [Outcome], message: &str) {
        for position in &self.writers {
            let result = &mut outcomes[*position].result;
            if !matches!(result, StatementResult::Failed(_)) {
                *result = StatementResult::Failed(message.to_owned());
            }
        }
    }
}
