//! Tracks a file's own BEGIN and COMMIT while `script --transaction` wraps the whole file in one
//! transaction.
//!
//! The file's BEGIN and COMMIT are not sent. But the server must know whether a
//! `PRAGMA foreign_keys` is between them, so in that case they are replaced by a savepoint.

use crate::engine::db::class::StatementClass;

/// Whether the script is between the file's own BEGIN and COMMIT.
#[derive(Clone, Copy, Default)]
pub(super) enum FileTransaction {
    #[default]
    Outside,
    Inside,
    /// Inside, and the savepoint that replaces the BEGIN has been sent.
    InSavepoint,
}

impl FileTransaction {
    /// Updates the state for the next statement, and returns any SQL to send before that statement.
    pub(super) fn follow(&mut self, class: StatementClass) -> Option<&'static str> {
        let (next, sql) = match (*self, class) {
            (Self::Outside, class) if class.is_begin() => (Self::Inside, None),
            // Also create the savepoint before any of the file's own. It must be the outermost, or
            // a RELEASE in the file would end it.
            (Self::Inside, StatementClass::ForeignKeys(_) | StatementClass::Savepoint) => {
                (Self::InSavepoint, Some("SAVEPOINT quorlite_begin"))
            }
            (Self::Inside, StatementClass::Commit) => (Self::Outside, None),
            (Self::InSavepoint, StatementClass::Commit) => {
                (Self::Outside, Some("RELEASE quorlite_begin"))
            }
            (same, _) => (same, None),
        };
        *self = next;
        sql
    }
}
