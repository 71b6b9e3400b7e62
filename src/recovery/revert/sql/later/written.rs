//! Tracks which columns the later statements have set, and into which tables they have inserted.
//!
//! The statements are read once, newest first, so a column may be taken to be stable before the
//! statement that sets it is seen. The analysis is then repeated with what has been learnt.

use std::collections::BTreeSet;

/// Stands for every table, or for every column of a table.
pub(super) const ANY: &str = "\0";

/// The column that VACUUM sets in every table.
pub(super) const ROWID: &str = "rowid";

/// The column that an insertion sets.
const NEW_ROW: &str = "\0new";

/// All names are in lower case.
#[derive(Default)]
pub(in super::super) struct WrittenColumns {
    /// Pairs of a table and a column.
    written: BTreeSet<(String, String)>,
    /// The pairs that were taken not to be written.
    assumed: BTreeSet<(String, String)>,
    is_contradicted: bool,
}

impl WrittenColumns {
    pub(super) fn record(&mut self, table: &str, column: &str) {
        if self.written.insert((table.to_owned(), column.to_owned())) {
            let covers = |pattern: &str, name: &str| pattern == ANY || pattern == name;
            self.is_contradicted |=
                self.assumed.iter().any(|(own, name)| covers(table, own) && covers(column, name));
        }
    }

    pub(super) fn record_insertion(&mut self, table: &str) {
        self.record(table, NEW_ROW);
    }

    fn has(&self, table: &str, column: &str) -> bool {
        [(table, column), (table, ANY), (ANY, column), (ANY, ANY)].iter().any(|(table, column)| {
            self.written.contains(&((*table).to_owned(), (*column).to_owned()))
        })
    }

    /// Whether no statement has set the column. The answer is remembered as an assumption.
    pub(super) fn is_stable(&mut self, table: &str, column: &str) -> bool {
        let is_stable = !self.has(table, column);
        self.assumed.extend(is_stable.then(|| (table.to_owned(), column.to_owned())));
        is_stable
    }

    /// Like [`Self::has_new_rows`], but a negative answer is remembered as an assumption.
    pub(super) fn may_gain_rows(&mut self, table: &str) -> bool {
        !self.is_stable(table, NEW_ROW)
    }

    pub(in super::super) fn has_new_rows(&self, table: &str) -> bool {
        self.has(table, NEW_ROW)
    }

    /// Whether the row ids of tables without an INTEGER PRIMARY KEY may have changed.
    pub(in super::super) fn is_vacuumed(&self) -> bool {
        self.written.contains(&(ANY.to_owned(), ROWID.to_owned()))
    }

    /// Whether an assumption has turned out to be wrong since the last call.
    pub(super) fn take_contradiction(&mut self) -> bool {
        if self.is_contradicted {
            self.assumed.clear();
        }
        std::mem::take(&mut self.is_contradicted)
    }
}
