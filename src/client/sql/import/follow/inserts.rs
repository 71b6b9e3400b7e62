//! The rows that `import --follow` has yet to send, and the handling of JSON keys for which the
//! table has no column.
//!
//! A JSON log may gain a key at any time. Its rows are then stored without that value. A column
//! counts as missing only after the server has refused an INSERT because of it. This also works for
//! a user who cannot read the schema, and a column that is added later is filled without a restart.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::Range;

use super::requests;
use super::table::FollowedTable;
use crate::client::output::insert_head;
use crate::client::session::Session;
use crate::client::terminal;
use crate::engine::db::dump::literal;

/// The maximum number of different keys to warn about, because a log may have a new key in every
/// line.
const REPORTED_KEYS_MAX: usize = 100;

/// Rows that wait to be sent.
#[derive(Default)]
pub(super) struct LineRows {
    /// The name of the input for messages.
    pub(super) name: String,
    pub(super) inserts: Vec<LineInsert>,
    /// The CREATE TABLE statement, with `--create`.
    pub(super) create: Option<String>,
    pub(super) is_csv: bool,
}

/// The INSERT statement for one line.
pub(super) struct LineInsert {
    pub(super) line: u64,
    pub(super) sql: String,
    /// For a JSON object, each column with the position of its value in `sql`.
    pub(super) values: Vec<(String, Range<usize>)>,
}

/// Tracks the JSON keys that have no column, and removes their values from INSERT statements.
pub(super) struct MissingColumns<'t> {
    table: &'t FollowedTable<'t>,
    /// The columns that are currently known to be missing.
    names: BTreeSet<String>,
    /// The missing columns that the user has been warned about.
    reported: BTreeSet<String>,
}

impl<'t> MissingColumns<'t> {
    pub(super) fn new(table: &'t FollowedTable<'t>) -> Self {
        Self { table, names: BTreeSet::new(), reported: BTreeSet::new() }
    }

    /// Forgets each missing column, unless `inserts` use it and the schema shows that it is still
    /// missing.
    pub(super) fn refresh(&mut self, session: &mut Session, inserts: &[LineInsert]) {
        let values = || inserts.iter().flat_map(|insert| &insert.values);
        self.names.retain(|name| values().any(|(column, _)| column == name));
        if self.names.is_empty() {
            return;
        }
        let table = literal::literal_of(self.table.import.table.as_str());
        let sql = format!("SELECT name FROM pragma_table_info({table})");
        // If the schema cannot be read, all names are forgotten, and the next INSERT detects them
        // again.
        let columns = requests::query::<1>(session, &sql).unwrap_or_default();
        self.names.retain(|name| {
            !columns.is_empty() && !columns.iter().any(|[column]| column.eq_ignore_ascii_case(name))
        });
    }

    /// Records the column that `error` reports as missing for `insert`. Returns whether it is new.
    pub(super) fn learn(&mut self, insert: &LineInsert, error: &str) -> bool {
        let table = &self.table.import.table;
        let is_reported = |column: &&String| {
            error.eq_ignore_ascii_case(&format!("table {table} has no column named {column}"))
        };
        let column = insert.values.iter().map(|(column, _)| column).find(is_reported);
        column.is_some_and(|column| self.names.insert(column.clone()))
    }

    /// Returns the INSERT without the missing columns. If all its columns are missing, the INSERT
    /// is left unchanged, so that it is refused instead of becoming an empty row.
    pub(super) fn statement<'i>(&self, insert: &'i LineInsert) -> Cow<'i, str> {
        let LineInsert { sql, values, .. } = insert;
        let kept: Vec<_> = values.iter().filter(|(name, _)| !self.names.contains(name)).collect();
        if kept.is_empty() || kept.len() == values.len() {
            return sql.into();
        }
        let stamp = self.table.stamp.as_ref().map(|stamp| &stamp.column);
        let names: Vec<String> = kept.iter().map(|(name, _)| name).chain(stamp).cloned().collect();
        let head = insert_head(&self.table.import.table, &names);
        let literals: Vec<&str> = kept.iter().map(|(_, span)| &sql[span.clone()]).collect();
        // The rest of the statement is the value for `--stamp`, if any, and the closing
        // parenthesis.
        let rest = &sql[values[values.len() - 1].1.end..];
        format!("{}{}{rest}", String::from_utf8_lossy(&head), literals.join(",")).into()
    }

    /// Counts the stored rows that lack a value, and warns once for each missing column.
    pub(super) fn report(&mut self, input: &str, stored: &[LineInsert]) {
        for LineInsert { line, values, .. } in stored {
            let columns = values.iter().map(|(column, _)| column);
            let missing: Vec<_> = columns.filter(|name| self.names.contains(*name)).collect();
            self.table.pipe.state().counts.incomplete += u64::from(!missing.is_empty());
            for name in missing {
                if self.reported.len() < REPORTED_KEYS_MAX && self.reported.insert(name.clone()) {
                    terminal::print_error(format_args!(
                        "{input}:{line}: table {} has no column named {name}, so rows are stored \
                         without this value: add the column with ALTER TABLE, and the running \
                         import fills it from then on",
                        self.table.import.table
                    ));
                }
            }
        }
    }
}
