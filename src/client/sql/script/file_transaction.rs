//! Tracks a file's own BEGIN and COMMIT while `script --transaction` wraps the whole file.
//!
//! They are left out. But the server must know whether a `PRAGMA foreign_keys` stands between them,
//! so in that case they become a savepoint.

use crate::db::class::StatementClass;

#[derive(Clone, Copy, Default)]
pub(super) enum FileTransaction {
    #[default]
    Outside,
    Inside,
    InSavepoint,
}

impl FileTransaction {
    /// Takes the next statement, and returns the SQL to send before it.
    pub(super) fn follow(&mut self, class: StatementClass) -> Option<&'static str> {
        let (next, sql) = match (*self, class) {
            (Self::Outside, class) if class.is_begin() => (Self::Inside, None),
            // Ours must be the outermost savepoint, or a RELEASE of the file would end it.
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
