//! Tells the entries that may change data from the others.

use crate::command::{Command, Pages, Work};

/// Whether the command with this encoded `body` may change the database.
pub(crate) fn may_write(body: &[u8]) -> bool {
    !matches!(
        Command::decode(body).map(|command| command.work),
        Ok(Work::Read | Work::Begin { .. } | Work::Pages(Pages { has_changes: false, .. }))
    )
}
