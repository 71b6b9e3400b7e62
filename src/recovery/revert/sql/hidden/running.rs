//! Runs the statements that followed a reverted entry in a temporary database.
//!
//! A later statement may have changed nothing because the entry had already done its work (a
//! *hidden write*), and a plain revert would silently undo it. `replay` finds such statements by
//! running them with and without the entry, and uses this module to do so. For example, after a
//! mistaken `UPDATE users SET active=0`, the same statement with `WHERE id=2` changes a value only
//! in the run without the entry. This module only runs statements. `replay` interprets the results,
//! and the parent module explains them with a worked example.
//!
//! Each statement runs with the clock set to its original time. For a large entry, `touched_rows`
//! first finds the few rows that the statements write, so that the replay does not have to copy all
//! the entry's rows.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use serde_json::json;

use super::super::error::RevertError;
use super::super::staging::{staged, values};
use super::candidates::{ReplayCandidate, TableCandidates, tokens_of};
use crate::engine::compare::Comparison;
use crate::engine::compare::changed_rows::RowFilter;
use crate::engine::compare::schema::{WriteStatement, WriteVerb};
use crate::engine::db::apply::{Applier, Task};
use crate::engine::db::dump::literal::{literal_of, quote_name};
use crate::engine::db::outcome::StatementResult;
use crate::engine::db::rehearse;
use crate::engine::db::virtual_file::{self, TempCopy};
use crate::replication::command::{Batch, Stamp, parse_statements};
use crate::replication::raft::EntryId;

/// The number of statements that may share a transaction, because a commit costs more than a small
/// statement.
const STATEMENTS_PER_COMMIT: usize = 256;

/// `touched_rows` runs each statement twice, in addition to the replay. That costs about as much as
/// copying and comparing this many rows. It is 0 in unit tests, so that small tables can exercise
/// the replay both with and without `touched_rows`.
const ROWS_PER_STATEMENT: u64 = if cfg!(test) { 0 } else { 10 };

/// Replaying fewer rows than this takes less time than opening the two databases that
/// `touched_rows` needs.
const ROWS_MIN: u64 = if cfg!(test) { 0 } else { 2_000 };

/// The maximum number of values in the list of touched keys. A prepared SQLite statement with that
/// list takes about 2 MB.
const KEY_VALUES_MAX: usize = 10_000;

/// Opens a database for [`run_all`], with foreign keys off. Its table `quorlite_running` holds the
/// index of the running statement, so that the triggers of `replay` can record which statement
/// wrote a row.
pub(super) fn open(path: &Path) -> Result<Applier, RevertError> {
    let mut applier = rehearse::open_temp_database(path, false).map_err(io::Error::other)?;
    // A statement may write every row, so the journal may be too large for memory.
    let sql = "PRAGMA journal_mode=DELETE; CREATE TABLE quorlite_running AS SELECT 0 statement";
    applier.as_trusted(|connection| connection.execute_batch(sql))?;
    Ok(applier)
}

/// Runs `writes` in order, and returns the indexes of those that cannot run.
pub(super) fn run_all(
    applier: &mut Applier,
    writes: &[ReplayCandidate],
) -> Result<Vec<usize>, RevertError> {
    let (mut done, mut failed) = (0, Vec::new());
    while done < writes.len() {
        let next = writes.iter().enumerate().skip(done).take(STATEMENTS_PER_COMMIT);
        let batches: Vec<_> = next.map_while(batch_of).collect();
        if batches.is_empty() {
            failed.push(done);
            done += 1;
            continue;
        }
        let id = EntryId::default();
        let tasks = batches.iter().map(|(stamp, batch)| Task { id, stamp: *stamp, batch });
        let applied = applier.apply(&Vec::from_iter(tasks)).map_err(io::Error::other)?;
        for result in &applied {
            if result
                .outcomes
                .iter()
                .any(|outcome| matches!(outcome.result, StatementResult::Failed(_)))
            {
                failed.push(done);
            }
            done += 1;
        }
    }
    Ok(failed)
}

/// Runs the statements on copy-on-write views of the `states` before and after the entry, and
/// returns a filter for the rows that they write in either. `preview` is the difference between
/// those states.
///
/// Returns `None` if that is not worthwhile or possible. It also does so if the filter might cover
/// every row that the entry updated, because `replay` assumes that a filter leaves out at least one
/// of them.
pub(super) fn touched_rows(
    table: &TableCandidates<'_>,
    (preview, states): (&Comparison, &[PathBuf; 2]),
    temp_file: &Path,
) -> Result<Option<RowFilter>, RevertError> {
    let TableCandidates { changes, writes, .. } = table;
    let (shape, counts) = (&changes.shape, preview.counts(&changes.table));
    // Only an UPDATE or DELETE that neither ignores nor replaces conflicting rows is plain. Any
    // other statement depends on rows that it does not write, which the filter would leave out.
    let is_plain = |write: &ReplayCandidate| {
        WriteStatement::parse(&tokens_of(&write.sql))
            .is_some_and(|step| step.verb != WriteVerb::Insert && !step.ignores && !step.replaces)
    };
    if counts.total() < ROWS_MIN + ROWS_PER_STATEMENT * writes.len() as u64
        || shape.key.is_empty()
        || changes.resolves_conflicts
        || !writes.iter().all(is_plain)
        || states.iter().any(|state| virtual_file::pages_at(state).is_none())
    {
        return Ok(None);
    }
    let (mut keys, keys_max) = (BTreeSet::new(), KEY_VALUES_MAX / shape.key.len());
    let [old, new] = ["old", "new"].map(|row| shape.key_of(&shape.values(row)).join(","));
    let (name, columns) = (&shape.name, staged("", shape.key.len()).join(","));
    for (schema, state) in [&preview.new, &preview.old].into_iter().zip(states) {
        let triggers = schema.triggers().filter(|trigger| trigger.object.owner == changes.table);
        let drops: Vec<_> = triggers
            .map(|trigger| format!("DROP TRIGGER {};", quote_name(&trigger.object.name)))
            .collect();
        let sql = format!(
            "{}CREATE TABLE quorlite_touched({columns});
             CREATE TRIGGER quorlite_update AFTER UPDATE ON {name}
             BEGIN INSERT INTO quorlite_touched VALUES({old}),({new}); END;
             CREATE TRIGGER quorlite_delete AFTER DELETE ON {name}
             BEGIN INSERT INTO quorlite_touched VALUES({old}); END",
            drops.concat()
        );
        let copy = TempCopy::new(state, temp_file)?;
        let mut applier = open(copy.path())?;
        applier.as_trusted(|connection| connection.execute_batch(&sql))?;
        if !run_all(&mut applier, writes)?.is_empty() {
            return Ok(None);
        }
        let is_known = format!("{} NOTNULL", columns.replace(',', " NOTNULL AND "));
        let sql =
            format!("SELECT DISTINCT * FROM quorlite_touched WHERE {is_known} LIMIT {keys_max}");
        applier.as_trusted(|connection| -> rusqlite::Result<()> {
            let literals = |row: &rusqlite::Row<'_>| {
                Ok(values(row).into_iter().map(literal_of).collect::<Vec<_>>().join(","))
            };
            for key in connection.prepare(&sql)?.query_map([], literals)? {
                keys.insert(key?);
            }
            Ok(())
        })?;
        // Give up if the list may have been cut off, or has at least as many keys as the entry has
        // updated rows.
        if keys.len() >= keys_max || (1..=keys.len() as u64).contains(&counts.changed.rows) {
            return Ok(None);
        }
    }
    let key: Vec<_> =
        shape.key.iter().map(|part| (part.column.clone(), part.collate.clone())).collect();
    Ok(Some(RowFilter::new(&key, &Vec::from_iter(keys))))
}

/// Builds the request that runs a statement at the time of its entry.
fn batch_of((number, write): (usize, &ReplayCandidate)) -> Option<(Stamp, Batch)> {
    let text = [vec![json!(write.sql)], write.parameters.clone()].concat();
    let request = json!([["UPDATE quorlite_running SET statement=?", number], text]);
    let (statements, _) = parse_statements(request.to_string().as_bytes()).ok()?;
    let stamp = Stamp { unix_milliseconds: write.unix_ms, ..Stamp::default() };
    Some((stamp, Batch { statements, transaction: true, ..Batch::default() }))
}
