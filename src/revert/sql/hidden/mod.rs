//! Finds later writes that changed nothing, because the reverted entry had done their work already.
//!
//! After `UPDATE users SET active=0`, the intended statement with its WHERE changes no byte. After
//! a DELETE of all rows, it finds none. Only the history has such statements. A value that one has
//! set again stays. A statement whose effect is not certain is named, and the revert refuses.
//!
//! A statement that the log has only in part is named too.
//!
//! | file | purpose |
//! |---|---|
//! | `table_changes` | what the entry did to a table, and which statements that may hide |
//! | `candidates` | picks the statements from the history, and says which can run again |
//! | `matched_rows` | the rows that a statement with a subquery has matched |
//! | `renames` | the other names under which a statement may have written |
//! | `replay` | runs them on the entry's rows, with the entry and without it |
//! | `running` | runs statements, and finds the rows that they touch |
//! | `origins` | what those runs show of a value: it was set, added to or computed |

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
use crate::compare::Comparison;
use candidates::ReplayCandidate;
use origins::ReplayedColumn;

/// Characters shown of a statement. `quorlite history` has the rest.
const CHARACTERS_MAX: usize = 200;

/// Memory for whole statements, which is enough for about 20,000. Further ones are shortened.
const BYTES_MAX: usize = 4 << 20;

/// What the later statements mean for a revert.
#[derive(Default)]
pub(super) struct HiddenWrites {
    /// The statements whose effect the revert may undo.
    pub(super) uncertain: StatementList,
    /// Those whose values stay.
    pub(super) preserved: StatementList,
    kept: Vec<PreservedColumn>,
    /// The rows that the uncertain statements have written: the table, the reason, and the labels as a
    /// JSON array.
    pub(super) doubted: Vec<(String, String, Vec<u8>)>,
    /// By table and quoted column, in lower case.
    pub(super) replayed: BTreeMap<(String, String), ReplayedColumn>,
    /// For a table with later INSERTs, the keys of the entry's rows that were deleted since.
    deleted: BTreeMap<String, TempTableSql>,
    /// The tables whose rows have kept their keys, and have stood in for no newer rows.
    pub(super) traced: BTreeSet<String>,
    /// The keys of the entry's rows that were deleted, and would not exist without it either.
    ended: BTreeMap<String, TempTableSql>,
}

/// Statements with their parameters as JSON or nothing, each with its entries.
#[derive(Default, PartialEq, Eq)]
pub(super) struct StatementList {
    entries: BTreeMap<[String; 2], BTreeSet<u64>>,
    bytes: usize,
}

/// The values of one quoted column that stay, each behind the key of its row. A last column says
/// whether the later statement may only have saved the wrong value again.
#[derive(PartialEq, Eq)]
struct PreservedColumn {
    table: String,
    column: String,
    rows: TempTableSql,
}

/// A temporary table of the script with the columns `c0`, `c1` and so on, and the SQL that makes
/// it.
#[derive(Clone, PartialEq, Eq)]
struct TempTableSql {
    name: String,
    sql: Vec<u8>,
}

impl HiddenWrites {
    /// Analyzes the statements. `scratch` names a file that may be written.
    pub(super) fn find(
        candidates: ReplayCandidates<'_>,
        later: &LaterWrites,
        states: (&Comparison, &[PathBuf; 2]),
        scratch: &Path,
    ) -> Result<Self, RevertError> {
        let (mut tables, uncertain) = candidates.finish(later);
        let mut hidden = Self { uncertain, ..Self::default() };
        for (number, table) in tables.iter_mut().enumerate() {
            if table.is_traced {
                hidden.traced.insert(table.changes.table.clone());
            }
            replay::analyze(table, number, states, scratch, &mut hidden)?;
        }
        Ok(hidden)
    }

    /// Lets the revert set back the values that were set again.
    pub(super) fn keep_nothing(&mut self) {
        (self.kept, self.preserved) = (Vec::new(), StatementList::default());
    }

    pub(super) fn keeps_the_same(&self, other: &Self) -> bool {
        self.kept == other.kept && self.has_ended_rows() == other.has_ended_rows()
    }

    /// Puts the values that stay into the rows before the entry, as if it had not changed them.
    /// Returns their columns, each with a condition for the rows `s` that may only have been saved.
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
            let (own, flag) = (staged("", key.len()).join(","), key.len() + 1);
            let rows = format!("SELECT {own} FROM {} WHERE c{flag}", kept.rows.name);
            saved.push((kept.column.as_str(), format!("({}) IN ({rows})", key.join(","))));
        }
        Ok(saved)
    }

    pub(super) fn has_ended_rows(&self) -> bool {
        !self.ended.is_empty()
    }

    /// Writes a table with the keys of `ended`, if there are any, and returns its name.
    pub(super) fn write_ended(&self, table: &str, out: &mut dyn Write) -> io::Result<Option<&str>> {
        let Some(keys) = self.ended.get(table) else { return Ok(None) };
        out.write_all(&keys.sql)?;
        Ok(Some(&keys.name))
    }

    /// An SQL condition that holds if a later statement has deleted the row `s`, and another may
    /// have put it back.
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
            if self.bytes > crate::memory::scaled(BYTES_MAX) {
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

    /// The entry, the SQL and the parameters of each, the oldest first.
    pub(super) fn in_order(&self) -> BTreeSet<(i64, &str, &str)> {
        let all = self.entries.iter().flat_map(|([sql, values], entries)| {
            entries.iter().map(|entry| (entry.cast_signed(), sql.trim(), values.as_str()))
        });
        all.collect()
    }

    /// One line for each text with its newest entry, the oldest first.
    pub(super) fn lines(&self) -> Vec<String> {
        let mut newest = BTreeMap::<String, u64>::new();
        for (parts, entries) in &self.entries {
            let known = newest.entry(shortened(parts)).or_default();
            *known = entries.last().copied().unwrap_or(0).max(*known);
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
