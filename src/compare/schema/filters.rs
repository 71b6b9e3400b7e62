//! The rows of each table that may differ from those of another state.

use std::collections::BTreeMap;

use crate::compare::changed_rows::RowFilter;

/// By name in lower case. In a table without a filter, any row may differ.
#[derive(Default)]
pub(crate) struct TableFilters(BTreeMap<String, RowFilter>);

impl TableFilters {
    pub(crate) fn insert(&mut self, table: &str, filter: RowFilter) {
        self.0.insert(table.to_ascii_lowercase(), filter);
    }

    pub(crate) fn get(&self, table: &str) -> Option<&RowFilter> {
        self.0.get(&table.to_ascii_lowercase())
    }

    /// An SQL condition for those rows. `prefix` is an alias with its dot, or nothing.
    pub(crate) fn condition(&self, table: &str, prefix: &str) -> String {
        self.get(table).map_or_else(|| "1".to_owned(), |filter| filter.on(prefix))
    }
}
