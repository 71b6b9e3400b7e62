//! Infers the outcome of a logged statement from its SQL text, for `history` and `revert`.
//!
//! Normally the leader stores a record of each outcome in the log entry. There is none for entries
//! of releases up to 0.6.0, for uploaded scripts, and for the text at which a long request is
//! truncated. (A *text* is one SQL string of a request, and may hold several statements.)
//!
//! If the text does not determine the outcome, the result is `Unknown`. A revert then treats the
//! statement as a write that it cannot replay.

use std::ops::RangeInclusive;

use serde_json::Value;

use super::{ExecutedStatement, LoggedStatement, SCRIPT, TRUNCATED};
use crate::engine::run::effects::outcome_of_write;
use crate::engine::run::fail_clause;
use crate::engine::sql::class::{self, StatementClass};
use crate::engine::sql::splitter::Splitter;
use crate::replication::command::record::{StatementOutcome, WriteOrigin};

/// An entry stores the first 4 KiB of a script. Without a record, only that length reveals the
/// truncation. A truncated UTF-8 character becomes U+FFFD, which adds up to two bytes.
const TRUNCATED_SCRIPT_LENGTHS: RangeInclusive<usize> = 4096..=4098;

pub(super) fn is_partial(sql: &str) -> bool {
    sql.ends_with(TRUNCATED) || sql == SCRIPT || TRUNCATED_SCRIPT_LENGTHS.contains(&sql.len())
}

/// Whether no part of a text was committed. That includes a failed script, because a script runs in
/// one transaction.
pub(super) fn is_undone_as_a_whole(text: &LoggedStatement) -> bool {
    let is_script = text.origin == Some(WriteOrigin::Script) || text.script_comment().is_some();
    text.is_rolled_back || text.has_failed && is_script
}

/// Infers the outcome of each statement in `pieces`, which is the text split into statements.
pub(super) fn statements<'t>(
    text: &LoggedStatement,
    pieces: &[&'t str],
) -> Vec<ExecutedStatement<'t>> {
    let is_partial = text.is_partial();
    let is_single = pieces.len() == 1 && !is_partial;
    let rolls_back = |sql: &&str| {
        matches!(
            StatementClass::from_sql(sql),
            StatementClass::Rollback | StatementClass::RollbackTo
        )
    };
    // The entry does not show which statement failed, or how far a rollback reached.
    let is_uncertain = is_partial || text.has_failed || pieces.iter().any(rolls_back);
    let (is_undone, rows) = (is_undone_as_a_whole(text), text.rows.filter(|_| is_single));
    let outcome = |sql: &str| match outcome_of_write(sql, StatementClass::from_sql(sql)) {
        _ if text.is_rolled_back => StatementOutcome::RolledBack,
        _ if is_undone => StatementOutcome::Failed,
        StatementOutcome::Changed if is_single && text.has_failed && !fail_clause::is_in(sql) => {
            StatementOutcome::Aborted
        }
        StatementOutcome::Changed if is_uncertain => StatementOutcome::Unknown,
        StatementOutcome::Changed if rows == Some(0) => StatementOutcome::Unmatched,
        outcome => outcome,
    };
    pieces.iter().map(|sql| ExecutedStatement { sql, outcome: outcome(sql) }).collect()
}

/// Whether a text without a record was rolled back because its request failed. This applies to
/// entries that changed nothing, and relies on the writer omitting the values of a statement that
/// it has rolled back.
pub(super) fn failed_with_request(text: &LoggedStatement, request: &[LoggedStatement]) -> bool {
    let request_failed = request.last().is_some_and(|last| last.has_failed);
    !text.is_recorded()
        && request_failed
        && text.lacks_values
        && text.rows != Some(0)
        && Splitter::pieces(&text.sql).len() == 1
}

/// Returns, for each text of a request, whether it is known to have been rolled back.
pub(super) fn rolled_back(texts: &[(String, Vec<Value>)], succeeded: &[bool]) -> Vec<bool> {
    let mut undone = vec![false; texts.len()];
    // The open savepoints, each with the position of the text that follows it. BEGIN has no name.
    let mut open: Vec<(Option<String>, usize)> = Vec::new();
    for (position, ((sql, _), is_done)) in texts.iter().zip(succeeded).enumerate() {
        let pieces = Splitter::pieces(sql);
        let ends = |sql: &&str| {
            let class = StatementClass::from_sql(sql);
            class.is_control() && !class.begins()
        };
        let find = || {
            let name = Some(class::savepoint(sql));
            open.iter().rposition(|(open_name, _)| *open_name == name)
        };
        match StatementClass::from_sql(sql) {
            _ if pieces.len() > 1 && pieces.iter().any(ends) => open.clear(),
            _ if !is_done => {}
            class if class.is_begin() => open = vec![(None, position + 1)],
            StatementClass::Savepoint => open.push((Some(class::savepoint(sql)), position + 1)),
            StatementClass::Release => open.truncate(find().unwrap_or(0)),
            StatementClass::RollbackTo => {
                let savepoint = find();
                undone[savepoint.map_or(position, |at| open[at].1)..position].fill(true);
                open.truncate(savepoint.map_or(0, |at| at + 1));
            }
            StatementClass::Rollback => {
                undone[open.first().map_or(position, |first| first.1)..position].fill(true);
                open.clear();
            }
            StatementClass::Commit => open.clear(),
            _ => {}
        }
    }
    // If a request leaves a transaction open, its last statement fails. However, an earlier failure
    // may already have ended the transaction.
    let is_whole = texts.last().is_some_and(|(sql, _)| !sql.ends_with(TRUNCATED));
    if let [earlier @ .., false] = succeeded
        && is_whole
        && !earlier.contains(&false)
    {
        let has_stopped = succeeded.len() < texts.len();
        let first = if has_stopped { Some(0) } else { open.first().map(|first| first.1) };
        undone[first.unwrap_or(texts.len())..].fill(true);
    } else if let (Some(false), Some((_, first))) = (succeeded.last(), open.first())
        && is_whole
    {
        // The writes of a transaction that was left open are reported as failed too.
        for (is_undone, is_done) in undone.iter_mut().zip(succeeded).skip(*first) {
            *is_undone |= !is_done;
        }
    }
    undone
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::replication::command::record::StatementOutcome::{
        Aborted, Changed, Maintenance, Read, Unknown, Unmatched,
    };

    #[test]
    fn outcomes_are_inferred_with_the_real_lexer() {
        let with = "WITH g AS (SELECT 1 WHERE 'a;b') UPDATE t SET a=0";
        let cases: [(Value, &[StatementOutcome]); 9] = [
            (
                json!({ "sql": "BEGIN; -- over; lock it\nUPDATE t SET a=0; END" }),
                &[Read, Changed, Read],
            ),
            (json!({ "sql": with, "rows": 1 }), &[Changed]),
            (json!({ "sql": "/* a; b */ DELETE FROM t", "rows": 0 }), &[Unmatched]),
            (json!({ "sql": "SELECT '; DELETE FROM t'; VACUUM" }), &[Read, Maintenance]),
            (json!({ "sql": "PRAGMA user_version=2; PRAGMA user_version" }), &[Changed, Read]),
            (json!({ "sql": "DELETE FROM failures -- fail", "failed": true }), &[Aborted]),
            (json!({ "sql": "UPDATE OR FAIL t SET a=1", "failed": true }), &[Unknown]),
            (json!({ "sql": "DELETE FROM t; DELETE FROM u", "failed": true }), &[Unknown, Unknown]),
            (json!({ "sql": "DELETE FROM t; ROLLBACK TO a" }), &[Unknown, Read]),
        ];
        for (fields, expected) in cases {
            let text: LoggedStatement = serde_json::from_value(fields).unwrap();
            let outcomes: Vec<_> =
                text.statements().iter().map(|statement| statement.outcome).collect();
            assert_eq!(outcomes, expected, "{}", text.sql);
        }
    }

    #[test]
    fn comments_do_not_hide_the_end_of_a_transaction() {
        let texts = ["BEGIN", "DELETE FROM t -- ; end", "/* ; */ ROLLBACK -- to a", "DROP TABLE u"];
        let texts = texts.map(|sql| (sql.to_owned(), Vec::new()));
        assert_eq!(rolled_back(&texts, &[true; 4]), [false, true, false, false]);
    }
}
