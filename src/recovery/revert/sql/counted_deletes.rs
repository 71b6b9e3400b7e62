//! Uses the recorded row counts to show that a log entry has not deleted and reinserted a row.
//!
//! An entry with a DELETE and an INSERT might have given a deleted key to a new row, and comparing
//! the states before and after it would not show that. But if the DELETEs counted exactly as many
//! rows as the table has lost, then each deleted row is still gone, and its key was not reused.
//! `later_rows` relies on this to avoid refusing a revert unnecessarily.

use crate::engine::compare::schema::{WriteStatement, WriteVerb};
use crate::engine::db::history::{ExecutedStatement, LoggedStatement};
use crate::engine::db::lexer;
use crate::replication::command::record::StatementOutcome;

/// Returns the statements of an entry without its DELETEs from `table`, if those deleted exactly
/// `lost` rows. Returns `None` if the count differs or is unknown.
pub(super) fn without_counted_deletes(
    changes: &[LoggedStatement],
    table: &str,
    lost: usize,
) -> Option<Vec<LoggedStatement>> {
    let (mut others, mut deleted) = (Vec::new(), 0);
    for change in changes {
        // Without recorded outcomes, a count may belong to a statement that was rolled back.
        if change.outcomes.is_empty() || change.is_partial() {
            return None;
        }
        for ExecutedStatement { sql, outcome, rows } in change.statements() {
            let tokens: Vec<_> =
                lexer::non_blank(sql).filter(|token| !token.is_sign(";")).collect();
            let deletes = WriteStatement::parse(&tokens)
                .is_some_and(|write| write.verb == WriteVerb::Delete && write.target == table);
            match outcome {
                StatementOutcome::Changed if deletes => deleted += rows?,
                StatementOutcome::PartlyFailed | StatementOutcome::Unknown => return None,
                StatementOutcome::Changed | StatementOutcome::Maintenance => {
                    let (sql, origin) = (sql.to_owned(), change.origin);
                    others.push(LoggedStatement { sql, origin, ..LoggedStatement::default() });
                }
                _ => {}
            }
        }
    }
    (deleted == lost as u64).then_some(others)
}
