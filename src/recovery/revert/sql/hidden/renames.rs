//! Tracks the other names that tables and columns have had since the reverted entry.
//!
//! A later statement may write to the entry's rows under a new name, and `candidates` must still
//! recognise it. The history is read newest first, so a write is seen before the rename that
//! explains it. Writes are therefore buffered here until all renames are known. The order of
//! renames is ignored, which may report a statement unnecessarily but never misses one.

use std::collections::{BTreeMap, BTreeSet};

use super::super::later_writes::AlterTable;
use super::candidates::ReplayCandidate;
use super::table_changes::{ColumnSet, TableChanges};
use crate::engine::db::dump::literal::quote_name;
use crate::engine::db::lexer::Token;
use crate::engine::db::redact;

/// The memory limit for writes with their values, which is more output than anyone reads. Older
/// writes lose their values.
const BYTES_MAX: usize = 1 << 20;

#[derive(Default)]
pub(super) struct Renames {
    /// The renamed tables, as pairs of the old and the new name.
    tables: Vec<[String; 2]>,
    /// The renamed columns by table name, as quoted pairs of the old and the new name.
    columns: BTreeMap<String, Vec<[String; 2]>>,
    /// The newest write for each distinct SQL text and parameters.
    writes: BTreeMap<String, ReplayCandidate>,
    bytes: usize,
}

impl Renames {
    pub(super) fn record_rename(&mut self, tokens: &[Token<'_>]) {
        let Some(AlterTable { table, column, to: Some(to) }) = AlterTable::parse(tokens) else {
            return;
        };
        match column {
            None => self.tables.push([table, to]),
            Some(column) => {
                self.columns.entry(table).or_default().push([quote_name(&column), quote_name(&to)]);
            }
        }
    }

    pub(super) fn record_write(&mut self, mut write: ReplayCandidate) {
        if self.bytes > BYTES_MAX {
            (write.sql, write.parameters) = (redact::no_op_sql(&write.sql), Vec::new());
        }
        self.writes.entry(write.parts().concat()).or_insert_with_key(|text| {
            self.bytes += size_of::<ReplayCandidate>() + 2 * text.len();
            write
        });
    }

    pub(super) fn writes(&self) -> impl Iterator<Item = &ReplayCandidate> {
        self.writes.values()
    }

    /// Returns all names that `table` has had, including this one.
    pub(super) fn table_names(&self, table: &str) -> BTreeSet<String> {
        linked(table, &self.tables)
    }

    /// Returns the columns of the entry's table that appear in `used` under another name.
    pub(super) fn renamed_columns(&self, changes: &TableChanges, used: &ColumnSet) -> ColumnSet {
        let tables = self.table_names(&changes.table);
        let pairs = tables.iter().filter_map(|table| self.columns.get(table));
        let pairs: Vec<_> = pairs.flatten().cloned().collect();
        let stored = changes.shape.columns.iter().map(|column| column.to_ascii_lowercase());
        let all = stored.chain(changes.generated.iter().cloned());
        all.filter(|column| linked(column, &pairs).intersection(used).any(|name| name != column))
            .collect()
    }
}

/// Returns the names that renames connect with `name`, in either direction.
fn linked(name: &str, pairs: &[[String; 2]]) -> BTreeSet<String> {
    let mut names = BTreeSet::from([name.to_owned()]);
    while let Some(pair) =
        pairs.iter().find(|[old, new]| names.contains(old) != names.contains(new))
    {
        names.extend(pair.iter().cloned());
    }
    names
}
