//! Distinguishes the log entries that may change the database from those that cannot.

use crate::replication::command::{Command, Pages, Work};

/// Whether the command with this encoded `body` may change the database. True if it cannot be
/// decoded.
pub(crate) fn may_write(body: &[u8]) -> bool {
    !matches!(
        Command::decode(body).map(|command| command.work),
        Ok(Work::Read
            | Work::State(_)
            | Work::Begin { .. }
            | Work::Pages(Pages { has_changes: false, .. }))
    )
}
