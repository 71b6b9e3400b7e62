//! Answers questions about a log entry without applying it.

use crate::replication::command::{Command, Pages, Work};
use crate::replication::storage::Entry;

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

/// Returns the SHA-256 of the detached body that the archive needs for an entry. Returns `None` for
/// a load, whose body is not archived.
pub(crate) fn body_of(entry: &Entry) -> Option<String> {
    let body = entry.command()?;
    let name = Command::body_named_by(body).ok()??;
    (Command::outline(body).ok()?.kind != "load").then_some(name)
}
