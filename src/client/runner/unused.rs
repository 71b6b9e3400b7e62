//! Refuses an input that only sets pragmas or creates temporary objects, which end with it.
//!
//! The server refuses such a request (see `engine::sql::lost_state`), but it cannot know that a
//! session's input is over. An input that has done other work does not fail, because that work is
//! committed.

use super::{Frontend, Runner};
use crate::api::{BEFORE_COMMAND, describe_lost_state};
use crate::client::failure::Failure;
use crate::client::sender::SqlBatch;
use crate::client::sender::results::StatementReply;
use crate::engine::sql::lost_state::LostState;

impl<F: Frontend> Runner<'_, F> {
    pub(super) fn follow_state(&mut self, sql: &str) {
        self.unused_state.take_if(|scan| {
            scan.follow(sql, None);
            scan.has_other_work()
        });
    }

    /// Makes the command that the server suggests for a lost pragma reach this cluster.
    pub(super) fn aim(&self, mut failure: Failure) -> Failure {
        if failure.text.contains(BEFORE_COMMAND) {
            failure.text = self.session.client.settings().aim_sentence(&failure.text);
        }
        failure
    }

    /// Called at the end of the input.
    pub(super) fn refuse_unused_state(&mut self) -> Result<(), Failure> {
        let Some(scan) = self.unused_state.take() else { return Ok(()) };
        if scan.loses_object() {
            return Err(Failure::refused(describe_lost_state(LostState::TemporaryObject, None)));
        }
        // A pragma that repeats the cluster's setting is harmless, so the server decides.
        for (name, value) in scan.unused_pragmas() {
            let mut batch = SqlBatch::default();
            batch.push(&format!("PRAGMA {name}={value}"), "", 1);
            let replies = self.sender.plain.query(self.session, batch, &[])?;
            replies.read_checked(&mut |_| Ok(()), &mut |_, reply| match reply {
                StatementReply::Failed(error) => Err(self.aim(error.failure())),
                StatementReply::Rows(_) | StatementReply::WriteCounts(_) => Ok(()),
            })??;
        }
        Ok(())
    }
}
