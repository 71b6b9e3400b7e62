//! Builds the states before and after one request of a log entry that holds several, for
//! `revert --request`.
//!
//! The entry has only the pages as they were after all its requests, so the requests are replayed
//! on the state before the entry. The replay may differ from what the leader computed, because of
//! clocks and random numbers. The result is therefore used only if the request's rows pass two
//! checks: their old values must be the same in a second replay with another clock and seed, and
//! their new values must lead to what the entry holds.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::error::RevertError;
use crate::engine::check::rehearse;
use crate::engine::compare::{self, Comparison, Purpose};
use crate::engine::history::{ExecutedStatement, LEFT_OUT, LoggedStatement};
use crate::engine::run::outcome::StatementResult;
use crate::engine::sql::lexer;
use crate::engine::virtual_file::TempCopy;
use crate::engine::write::apply::Task;
use crate::engine::write::draft::unless_files_fail;
use crate::engine::write::redact;
use crate::replication::command::record::StatementOutcome;
use crate::replication::command::{Batch, Stamp, parse_statements};
use crate::replication::raft::EntryId;

/// The clock offset of the second replay: a year, a day, an hour, a minute and a second.
const SHIFT_MS: i64 = 31_626_061_001;

const TRUNCATED: &str = "the log keeps only a part of one";

const DIFFERENT: &str =
    "they give other rows when they run again, as with random numbers or clocks";

/// The requests of an entry, each with its statements as listed in the history.
#[derive(Clone, Default)]
pub(crate) struct SharedEntry {
    pub(crate) requests: Vec<Vec<LoggedStatement>>,
    /// The entry's time and random seed.
    pub(crate) stamp: Stamp,
    /// Whether foreign keys were enforced when the requests ran.
    pub(crate) foreign_keys: bool,
}

/// A table that the request has changed, as SQL fragments.
struct CheckedTable {
    name: String,
    columns: String,
    key: String,
    /// A condition that holds for the rows that the request may have changed.
    changed: String,
    /// A condition that holds for the rows that may differ between the schemas `one` and `other`.
    differing: String,
}

impl CheckedTable {
    /// Returns a query for the rows that only the first of two schemas has.
    fn only_in(&self, schemas: [&str; 2], among: &str) -> String {
        let Self { name, columns, .. } = self;
        schemas
            .map(|schema| format!("SELECT {columns} FROM {schema}.{name} WHERE {among}"))
            .join(" EXCEPT ")
    }
}

impl SharedEntry {
    /// Returns the states before and after the request at `index`, given the `states` before and
    /// after the entry. If those are real files, their copies are stored in the first two `files`.
    /// The third file is for the checks.
    pub(crate) fn separate(
        &self,
        index: usize,
        states: [&Path; 2],
        files: &[PathBuf; 3],
    ) -> Result<[TempCopy; 2], RevertError> {
        // The entry has the time at which it ended, and the request may have run in the previous
        // second.
        let time = self.stamp.unix_milliseconds;
        match self.separate_at(time, index, states, files) {
            Err(RevertError::Inseparable(DIFFERENT)) => {
                self.separate_at(time - time % 1000 - 1, index, states, files)
            }
            done => done,
        }
    }

    fn separate_at(
        &self,
        time: i64,
        index: usize,
        [before, after]: [&Path; 2],
        [wanted, seen, spare]: &[PathBuf; 3],
    ) -> Result<[TempCopy; 2], RevertError> {
        let (earlier, rest) = self.requests.split_at(index);
        let wanted = self.run(earlier, [before, wanted], time)?;
        let seen = self.run(&rest[..1], [wanted.path(), seen], time)?;
        let changes = Comparison::exact([seen.path(), wanted.path()], &[])?;
        let again = self.run(earlier, [before, spare], time.saturating_sub(SHIFT_MS))?;
        check(&changes, [wanted.path(), wanted.path(), again.path()], &|table| {
            let gone = table.only_in(["wanted", "main"], &table.changed);
            let unstable = table.only_in(["one", "other"], &table.differing);
            format!("SELECT * FROM ({gone}) INTERSECT SELECT * FROM ({unstable})")
        })?;
        drop(again);
        let again = self.run(&rest[1..], [seen.path(), spare], time)?;
        check(&changes, [wanted.path(), again.path(), after], &|table| {
            let CheckedTable { name, key, changed, differing, .. } = table;
            let made = table.only_in(["main", "wanted"], changed);
            let wrong = table.only_in(["one", "other"], differing);
            format!(
                "SELECT 1
                 WHERE EXISTS(SELECT {key} FROM ({made}) INTERSECT SELECT {key} FROM ({wrong}))
                   OR (SELECT count(*) FROM one.{name} WHERE {differing})
                     <>(SELECT count(*) FROM other.{name} WHERE {differing})"
            )
        })?;
        Ok([wanted, seen])
    }

    /// Replays requests on a copy of the database `from`. Each statement must change as many rows
    /// as it did originally.
    fn run(
        &self,
        requests: &[Vec<LoggedStatement>],
        [from, to]: [&Path; 2],
        time: i64,
    ) -> Result<TempCopy, RevertError> {
        let copy = TempCopy::new(from, to)?;
        let failed = |fault: &dyn ToString| std::io::Error::other(fault.to_string());
        let mut applier = rehearse::open_temp_database(copy.path(), self.foreign_keys)
            .map_err(|fault| failed(&fault))?;
        for request in requests {
            let (mut texts, mut counts) = (Vec::new(), Vec::new());
            for change in request {
                if let Some((text, count)) = to_replay(change)? {
                    texts.push(text);
                    counts.push(count);
                }
            }
            let parsed = parse_statements(json!(texts).to_string().as_bytes());
            let Ok((statements, _)) = parsed else { continue };
            let stamp = Stamp {
                unix_milliseconds: time,
                seed: crate::common::os::random_u64(),
                ..self.stamp
            };
            let batch = &Batch { statements, ..Batch::default() };
            let task = Task { id: EntryId::default(), stamp, batch };
            let applied =
                unless_files_fail(|| applier.apply(&[task])).map_err(|fault| failed(&fault))?;
            for (outcome, count) in applied.iter().flat_map(|result| &result.outcomes).zip(counts) {
                if let StatementResult::Written { rows_affected, .. } = outcome.result
                    && count.is_some_and(|count| count != rows_affected)
                {
                    return Err(RevertError::Inseparable(DIFFERENT));
                }
            }
        }
        Ok(copy)
    }
}

/// An SQL text followed by its parameters, and the number of rows that it must change.
type ReplayedText = (Vec<Value>, Option<u64>);

/// Returns the SQL that repeats what `change` committed, or `None` if it committed nothing.
fn to_replay(change: &LoggedStatement) -> Result<Option<ReplayedText>, RevertError> {
    let LoggedStatement { sql, parameters, .. } = change;
    let is_whole = !change.is_partial() && !parameters.contains(&json!([LEFT_OUT]));
    if change.is_rolled_back || change.has_failed && !change.is_recorded() {
        return Ok(None);
    }
    if is_whole && !change.has_failed {
        return Ok(Some(([vec![json!(sql)], parameters.clone()].concat(), change.rows)));
    }
    if !change.may_have_changed() {
        return Ok(None);
    }
    // The log has the values of the statements that changed rows, unless they were parameters.
    let mut committed = String::new();
    for ExecutedStatement { sql, outcome } in change.statements() {
        let lacks_values = || lexer::non_blank(sql).any(redact::is_variable);
        if outcome == StatementOutcome::Changed && !lacks_values() {
            committed += sql;
        } else if outcome.may_have_changed() {
            return Err(RevertError::Inseparable(TRUNCATED));
        }
    }
    if change.is_partial() {
        return Err(RevertError::Inseparable(TRUNCATED));
    }
    Ok(Some((vec![json!(committed)], None)))
}

/// Fails if the query built by `test` returns a row for any changed table. In that query, `main` is
/// the state after the request, and the `attached` states are `wanted`, `one` and `other`.
fn check(
    changes: &Comparison,
    attached: [&Path; 3],
    test: &dyn Fn(&CheckedTable) -> String,
) -> Result<(), RevertError> {
    let differing = Comparison::open([attached[1], attached[2]], &[], Purpose::Exact)?.old.changed;
    let (schema, connection) = (&changes.old, &changes.old.connection);
    connection.execute_batch("COMMIT").ok();
    for (path, name) in attached.iter().zip(["wanted", "one", "other"]) {
        compare::attach(connection, path, name)?;
    }
    for difference in changes.tables() {
        let Some(table) = schema.table(&difference.name)? else { continue };
        let key: Vec<_> = table.key.iter().map(|part| part.column.as_str()).collect();
        let list = table.columns.iter().map(|column| format!("{column} COLLATE BINARY {column}"));
        let sql = test(&CheckedTable {
            columns: list.collect::<Vec<_>>().join(","),
            key: if key.is_empty() { table.columns.join(",") } else { key.join(",") },
            name: table.name,
            changed: schema.changed.condition(&difference.name, ""),
            differing: differing.condition(&difference.name, ""),
        });
        if connection.prepare(&sql)?.exists([])? {
            return Err(RevertError::Inseparable(DIFFERENT));
        }
    }
    Ok(connection.execute_batch("DETACH wanted; DETACH one; DETACH other")?)
}
