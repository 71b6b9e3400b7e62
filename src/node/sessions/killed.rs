//! Handles the kill of a session's running work by a user. The session's transaction is rolled back
//! and marked as lost, as after a timeout, so that its statements fail until the client ends it.

use super::session::Session;
use crate::engine::session::StepError;

impl Session {
    /// Whether the session has a transaction that can still commit.
    pub(in crate::node) fn is_open(&self) -> bool {
        !self.is_autocommit() && self.loss().is_none()
    }

    /// Removes finished work from the list of running work. If the work was killed, marks the open
    /// transaction as lost.
    pub(super) fn notice_kill(&mut self) {
        if let Err(reason) = self.work.finish_if_over(self.is_open())
            && self.is_open()
        {
            self.lose_by_kill(&reason);
        }
    }

    /// Ends the session's work after a failure. Returns whether it was killed, in which case the
    /// kill is the only error to report.
    pub(in crate::node) fn has_failed_by_kill(&mut self) -> bool {
        let Err(reason) = self.work.finish() else { return false };
        if self.work.is_transaction {
            self.lose_by_kill(&reason);
        }
        true
    }

    fn lose_by_kill(&mut self, reason: &str) {
        // Use a distinct code, because applications retry a transaction after the other codes for a
        // lost transaction.
        self.lose(StepError::new("TRANSACTION_KILLED", &format!("{reason}; send ROLLBACK")));
    }
}
