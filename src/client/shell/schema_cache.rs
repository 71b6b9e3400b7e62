//! Fetches and caches table and column names for the shell's tab completion, on demand.
//!
//! If the node is slow or refuses the query, no names are offered until the cache expires.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::client::connection::{Client, ConnectionSettings, SideEffect};
use crate::client::failure::Failure;
use crate::client::sender::results::Results;
use crate::client::terminal::Terminal;

/// Short, because the user is waiting after pressing TAB.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The cache lifetime. Other clients may change the schema.
const CACHE_LIFETIME: Duration = Duration::from_secs(10);

/// Queries for table columns, view columns and view names. They are separate because a view on a
/// dropped table makes its column query fail.
const QUERIES: [&str; 3] = [
    "SELECT s.name, c.name FROM sqlite_schema AS s, pragma_table_info(s.name) AS c \
     WHERE s.type = 'table' AND s.name NOT LIKE 'sqlite\\_%' ESCAPE '\\' LIMIT 20000",
    "SELECT s.name, c.name FROM sqlite_schema AS s, pragma_table_info(s.name) AS c \
     WHERE s.type = 'view' LIMIT 20000",
    "SELECT name, NULL FROM sqlite_schema WHERE type = 'view' LIMIT 20000",
];

/// The columns of every table and view.
pub(super) type ColumnsByTable = BTreeMap<String, Vec<String>>;

/// The cached names of a database.
pub(super) struct SchemaNameCache {
    settings: ConnectionSettings,
    columns: ColumnsByTable,
    /// The time of the last fetch, successful or not.
    fetched_at: Option<Instant>,
}

impl SchemaNameCache {
    pub(super) fn new(settings: &ConnectionSettings, node: &str) -> SchemaNameCache {
        let (nodes, timeout) = (vec![node.to_owned()], RESPONSE_TIMEOUT.min(settings.timeout));
        // Messages would disturb the line being edited.
        let terminal = Terminal { is_quiet: true };
        let settings = ConnectionSettings { nodes, timeout, terminal, ..settings.clone() };
        SchemaNameCache { settings, columns: ColumnsByTable::new(), fetched_at: None }
    }

    /// Switches to `node`. Invalidates the cache if the node has changed, or if `is_stale` is set.
    pub(super) fn set_node(&mut self, node: &str, is_stale: bool) {
        if is_stale || self.settings.nodes != [node] {
            (self.settings.nodes, self.fetched_at) = (vec![node.to_owned()], None);
        }
    }

    /// Returns the names, fetching them if the cache has expired.
    pub(super) fn columns(&mut self) -> &ColumnsByTable {
        if self.fetched_at.is_none_or(|time| time.elapsed() > CACHE_LIFETIME) {
            self.columns = fetch(self.settings.clone()).unwrap_or_default();
            self.fetched_at = Some(Instant::now());
        }
        &self.columns
    }
}

fn fetch(settings: ConnectionSettings) -> Result<ColumnsByTable, Failure> {
    let mut client = Client::new(settings)?;
    let json = serde_json::to_vec(&QUERIES).expect("a text is JSON");
    let response = client.post("db/query?level=none", &json, SideEffect::None)?.successful()?;
    let bytes = response.bytes()?;
    let mut columns = ColumnsByTable::new();
    for row in Results::parse(&bytes)?.rows().flat_map(|rows| rows.values.iter()) {
        let mut cells = row.iter().map(|raw| serde_json::from_str::<Option<String>>(raw.get()));
        if let (Some(Ok(Some(table))), Some(Ok(column))) = (cells.next(), cells.next()) {
            columns.entry(table).or_default().extend(column);
        }
    }
    Ok(columns)
}
