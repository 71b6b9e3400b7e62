//! For each table, a filter that selects the rows that may differ between two compared files.

use std::collections::BTreeMap;

use crate::engine::compare::changed_rows::RowFilter;

/// Keyed by the table name in lower case. In a table without a filter, any row may differ.
#[derive(Default)]
pub(crate) struct TableFilters(BTreeMap<String, RowFilter>);

impl TableFilters {
    pub(crate) fn insert(&mut self, table: &str, filter: RowFilter) {
        self.0.insert(table.to_ascii_lowercase(), filter);
    }

    pub(crate) fn get(&self, table: &str) -> Option<&RowFilter> {
        self.0.get(&table.to_ascii_lowercase())
    }

    /// Returns an SQL condition that selects the rows of `table` that may differ. `prefix` is a
    /// table alias followed by a dot, or empty.
    pub(crate) fn condition(&self, table: &str, prefix: &str) -> String {
        self.get(table).map_or_else(|| "1".to_owned(), |filter| filter.condition(prefix))
    }
}
