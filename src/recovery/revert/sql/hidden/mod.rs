//! Finds *hidden writes*: later statements that changed nothing because the reverted entry had
//! already done their work.
//!
//! After a mistaken `UPDATE users SET active=0`, the intended statement with its WHERE clause
//! changes no byte. After a DELETE of all rows, the intended DELETE finds no row. Comparing
//! database states cannot reveal such statements, so a plain revert would silently undo them. Only
//! the history (the statements recorded in the log) has them.
//!
//! This module therefore replays the later statements with and without the entry, and compares the
//! results. An effect that appears only without the entry is *hidden*. The revert keeps a value
//! that a later statement has set again. If a statement's effect is uncertain, or the log has only
//! part of it, the revert is refused and lists that statement.
//!
//! For example, three users have `active=1`, and entry 7 is to be reverted:
//!
//! ```text
//! entry 7: UPDATE users SET active=0              the mistake
//! entry 8: UPDATE users SET active=0 WHERE id=2   changes no byte: a hidden write
//! entry 9: DELETE FROM users WHERE id=3
//!
//! id  before 7  after 7  replay with 7  replay without 7  the revert
//! 1   1         0        0              1                 restores 1
//! 2   1         0        0              0                 keeps 0
//! 3   1         0        no row         no row            leaves the row deleted
//! ```
//!
//! In the result, `HiddenWrites`, `kept` has the value 0 of row 2, `preserved` has the statement
//! of entry 8 that set it, and `ended` has the key 3. `deleted` is empty, because no later INSERT
//! can have put row 3 back.
//!
//! | file | purpose |
//! |---|---|
//! | `table_changes` | what the entry did to a table, and which statements that may hide |
//! | `candidates` | selects statements from the history, and decides which can be replayed |
//! | `matched_rows` | finds the rows that a statement with a subquery matched |
//! | `renames` | tracks the other names under which a statement may have written |
//! | `replay` | replays the statements on the entry's rows, with and without the entry |
//! | `running` | runs statements, and finds the rows that they touch |
//! | `origins` | classifies a later value as set, added to or computed |

mod candidates;
mod matched_rows;
mod origins;
mod renames;
mod replay;
mod running;
mod table_changes;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

pub(super) use candidates::ReplayCandidates;
pub(super) use matched_rows::MatchedRows;
pub(super) use origins::{Origin, Origins};
pub(super) use table_changes::TableChanges;

use super::error::RevertError;
use super::later_writes::LaterWrites;
use super::staging::{StagingTable, staged};
use crate::engine::compare::Comparison;
use candidates::ReplayCandidate;
use origins::ReplayedColumn;

/// The number of characters shown of a statement. `quorlite history` shows the rest.
const CHARACTERS_MAX: usize = 200;

/// The memory limit for complete statements, enough for about 20,000. Further statements are
/// shortened.
const BYTES_MAX: usize = 4 << 20;

/// The result of analysing the later statements for a revert.
#[derive(Default)]
pub(super) struct HiddenWrites {
    /// The statements whose effect the revert may undo. They make it fail, unless the user accepts
    /// that, for example with `--skip-statements`.
    pub(super) uncertain: StatementList,
    /// The statements that set the values in `kept`. They are only reported to the user.
    pub(super) preserved: StatementList,
    /// The values that the entry wrote and that later statements would have written without it too.
    /// The revert leaves them in place.
    kept: Vec<PreservedColumn>,
    /// The rows that the uncertain statements have written, as the table, the reason, and a JSON
    /// array of row labels.
    pub(super) conflicting: Vec<(String, String, Vec<u8>)>,
    /// The replay results, by table and quoted column, both in lower case.
    pub(super) replayed: BTreeMap<(String, String), ReplayedColumn>,
    /// By table with later INSERTs, the keys of the entry's rows that the replay with the entry
    /// deletes. If such a row exists now as the entry left it, it was inserted again and only looks
    /// untouched, so the revert is refused unless `--skip-statements` is given.
    deleted: BTreeMap<String, TempTableSql>,
    /// The tables whose rows have kept their keys, and have not been matched by a later INSERT in
    /// place of a new row.
    pub(super) traced: BTreeSet<String>,
    /// By table, the keys of the rows that the entry updated or inserted, and that are gone at the
    /// end of both replays. They would not exist without the entry either, so the revert can skip
    /// them instead of reporting a conflict.
    ended: BTreeMap<String, TempTableSql>,
}

/// A set of statements, each as its SQL and its JSON parameters (or an empty string), with the
/// entries that contain it.
#[derive(Default, PartialEq, Eq)]
pub(super) struct StatementList {
    entries: BTreeMap<[String; 2], BTreeSet<u64>>,
    /// The total size of the SQL and parameters, which is compared with `BYTES_MAX`.
    bytes: usize,
}

/// The values of one quoted column that the revert keeps. Each of `rows` has a row's key, the
/// value, and a flag for whether the later statement may merely have written the wrong value back.
#[derive(PartialEq, Eq)]
struct PreservedColumn {
    table: String,
    column: String,
    rows: TempTableSql,
}

/// A temporary table of the script with the columns `c0`, `c1` and so on, and the SQL that creates
/// and fills it.
#[derive(Clone, PartialEq, Eq)]
struct TempTableSql {
    name: String,
    sql: Vec<u8>,
}

impl HiddenWrites {
    /// Analyses the candidate statements. `states` has the difference that the revert applies, and
    /// the database files before and after the entry. `temp_file` may be overwritten.
    pub(super) fn find(
        candidates: ReplayCandidates<'_>,
        later: &LaterWrites,
        states: (&Comparison, &[PathBuf; 2]),
        temp_file: &Path,
    ) -> Result<Self, RevertError> {
        let (mut tables, uncertain) = candidates.finish(later);
        let mut hidden = Self { uncertain, ..Self::default() };
        for (number, table) in tables.iter_mut().enumerate() {
            if table.is_traced {
                hidden.traced.insert(table.changes.table.clone());
            }
            replay::analyze(table, number, states, temp_file, &mut hidden)?;
        }
        Ok(hidden)
    }

    /// Makes the revert also reset the values that later statements have set again.
    pub(super) fn keep_nothing(&mut self) {
        (self.kept, self.preserved) = (Vec::new(), StatementList::default());
    }

    /// Whether both analyses keep the same values, and agree on whether there are any `ended` rows.
    pub(super) fn keeps_the_same(&self, other: &Self) -> bool {
        self.kept == other.kept && self.has_ended_rows() == other.has_ended_rows()
    }

    /// Writes the values in `kept` into `gone`, the staged rows from before the entry, as if the
    /// entry had not changed them. Returns their columns, each with a condition for the rows `s` in
    /// which the wrong value may merely have been written back.
    pub(super) fn keep(
        &self,
        table: &str,
        gone: &StagingTable,
        out: &mut dyn Write,
    ) -> io::Result<Vec<(&str, String)>> {
        let (key, mut saved) = (gone.shape.key_of(&gone.values()), Vec::new());
        for kept in self.kept.iter().filter(|kept| kept.table.eq_ignore_ascii_case(table)) {
            // The column may have been dropped since.
            let Some(at) = gone.shape.position(&kept.column) else {
                continue;
            };
            out.write_all(&kept.rows.sql)?;
            writeln!(
                out,
                "UPDATE {} AS s SET c{at}=k.c{} FROM {} k WHERE ({})=({});",
                gone.name,
                key.len(),
                kept.rows.name,
                staged("k.", key.len()).join(","),
                key.join(",")
            )?;
            let (key_columns, flag) = (staged("", key.len()).join(","), key.len() + 1);
            let rows = format!("SELECT {key_columns} FROM {} WHERE c{flag}", kept.rows.name);
            saved.push((kept.column.as_str(), format!("({}) IN ({rows})", key.join(","))));
        }
        Ok(saved)
    }

    pub(super) fn has_ended_rows(&self) -> bool {
        !self.ended.is_empty()
    }

    /// Writes a temporary table with the keys in `ended` for `table`, and returns its name, or
    /// `None` if there are none.
    pub(super) fn write_ended(&self, table: &str, out: &mut dyn Write) -> io::Result<Option<&str>> {
        let Some(keys) = self.ended.get(table) else { return Ok(None) };
        out.write_all(&keys.sql)?;
        Ok(Some(&keys.name))
    }

    /// Returns an SQL condition that holds if a later statement deleted the row `s` and another may
    /// have reinserted it, or `None` if there is no such row.
    pub(super) fn was_deleted(
        &self,
        table: &str,
        made: &StagingTable,
        out: &mut dyn Write,
    ) -> io::Result<Option<String>> {
        let Some(keys) = self.deleted.get(&table.to_ascii_lowercase()) else { return Ok(None) };
        out.write_all(&keys.sql)?;
        Ok(Some(format!("({}) IN {}", made.shape.key_of(&made.values()).join(","), keys.name)))
    }
}

impl StatementList {
    fn add(&mut self, entry: u64, text: &str) {
        self.insert(entry, [text.to_owned(), String::new()]);
    }

    fn add_write(&mut self, write: &ReplayCandidate) {
        self.insert(write.entry, write.parts());
    }

    fn insert(&mut self, entry: u64, mut parts: [String; 2]) {
        if !self.entries.contains_key(&parts) {
            self.bytes += parts[0].len() + parts[1].len();
            if self.bytes > crate::common::memory::scaled(BYTES_MAX) {
                parts = [shortened(&parts), String::new()];
            }
        }
        self.entries.entry(parts).or_default().insert(entry);
    }

    pub(super) fn extend(&mut self, other: &Self) {
        for (parts, entries) in &other.entries {
            self.entries.entry(parts.clone()).or_default().extend(entries);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the entry, SQL and parameters of each statement, oldest first.
    pub(super) fn in_order(&self) -> BTreeSet<(i64, &str, &str)> {
        let all = self.entries.iter().flat_map(|([sql, values], entries)| {
            entries.iter().map(|entry| (entry.cast_signed(), sql.trim(), values.as_str()))
        });
        all.collect()
    }

    /// Returns one line for each distinct statement with its newest entry, oldest first.
    pub(super) fn lines(&self) -> Vec<String> {
        let mut newest = BTreeMap::<String, u64>::new();
        for (parts, entries) in &self.entries {
            let newest_entry = newest.entry(shortened(parts)).or_default();
            *newest_entry = entries.last().copied().unwrap_or(0).max(*newest_entry);
        }
        let sorted: BTreeSet<_> = newest.iter().map(|(text, entry)| (entry, text)).collect();
        sorted.iter().map(|(entry, text)| format!("entry {entry}: {text}")).collect()
    }
}

fn shortened(parts: &[String; 2]) -> String {
    let words = parts.iter().flat_map(|part| part.split_whitespace()).take(CHARACTERS_MAX);
    let mut text = words.collect::<Vec<_>>().join(" ");
    if let Some((end, _)) = text.char_indices().nth(CHARACTERS_MAX) {
        text.replace_range(end.., "...");
    }
    text
}
