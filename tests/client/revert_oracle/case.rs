//! A mistake with the writes before and after it, and how they run on plain SQLite.

use std::fmt;

use rusqlite::types::Value as SqlValue;
use rusqlite::{Connection, params_from_iter};
use serde_json::Value;

/// Stands for an id that SQLite chooses. The node receives `NULL`, and the replay receives the id
/// that the node has chosen, because a revert does not renumber later rows.
pub(super) const CHOSEN_ID: &str = "{id}";

#[derive(Clone, Debug)]
pub(super) struct Statement {
    pub(super) sql: String,
    pub(super) parameters: Vec<Value>,
}

/// The statements of one request, which is a transaction if there are several.
pub(super) type Request = Vec<Statement>;

#[derive(Clone, Debug, Default)]
pub(super) enum Repair {
    #[default]
    Revert,
    Restore {
        tables: Vec<String>,
        from_backup: bool,
        only_missing: bool,
    },
}

#[derive(Clone, Debug, Default)]
pub(super) struct Case {
    pub(super) enforces_foreign_keys: bool,
    pub(super) setup: Vec<String>,
    /// Queries that return a line for each sum or index entry that differs from its source.
    pub(super) invariants: Vec<String>,
    pub(super) mistake: Request,
    pub(super) later: Vec<Request>,
    pub(super) repair: Repair,
}

impl Case {
    /// Brings an empty database into the state before the mistake.
    pub(super) fn set_up(&self, database: &Connection) -> rusqlite::Result<()> {
        database.pragma_update(None, "foreign_keys", self.enforces_foreign_keys)?;
        self.setup.iter().try_for_each(|sql| database.execute_batch(sql))
    }

    /// Returns the arguments of the client that repair the mistake.
    pub(super) fn arguments<'c>(&'c self, entry: &'c str, backup: &'c str) -> Vec<&'c str> {
        let Repair::Restore { tables, from_backup, only_missing } = &self.repair else {
            return vec!["revert", entry];
        };
        let mut arguments =
            if *from_backup { vec!["restore", backup] } else { vec!["restore", "--before", entry] };
        arguments.extend(tables.iter().flat_map(|table| ["--table", table]));
        arguments.extend(only_missing.then_some("--only-missing"));
        arguments
    }
}

/// Runs a request on plain SQLite, and returns whether it has succeeded.
pub(super) fn apply(database: &Connection, request: &[Statement]) -> bool {
    // A node runs these statements with foreign keys off. No request mixes them with other writes.
    let is_migration =
        request.iter().any(|one| one.sql.starts_with("DROP TABLE") || one.sql.starts_with("ALTER"));
    let is_enforced: bool =
        database.query_row("PRAGMA foreign_keys", [], |row| row.get(0)).unwrap();
    database.pragma_update(None, "foreign_keys", is_enforced && !is_migration).unwrap();
    let is_refused = is_enforced && drops_used_parent(database, request);
    let has_succeeded = !is_refused && execute_atomically(database, request);
    database.pragma_update(None, "foreign_keys", is_enforced).unwrap();
    has_succeeded
}

/// Whether the request is a lone DROP TABLE that would leave rows without their parent table.
fn drops_used_parent(database: &Connection, request: &[Statement]) -> bool {
    let [statement] = request else { return false };
    let Some(table) = statement.sql.strip_prefix("DROP TABLE ") else { return false };
    database.execute_batch("SAVEPOINT trial").unwrap();
    let orphans = "SELECT 1 FROM pragma_foreign_key_check WHERE parent = ?1";
    let has_orphans = statement.execute(database).is_ok()
        && database.query_row(orphans, [table], |_| Ok(())).is_ok();
    database.execute_batch("ROLLBACK TO trial; RELEASE trial").unwrap();
    has_orphans
}

fn execute_atomically(database: &Connection, request: &[Statement]) -> bool {
    if let [statement] = request {
        return statement.execute(database).is_ok();
    }
    let transaction = database.unchecked_transaction().unwrap();
    request.iter().all(|statement| statement.execute(database).is_ok())
        && transaction.commit().is_ok()
}

impl Statement {
    pub(super) fn with_id(&self, id: &str) -> Self {
        Self { sql: self.sql.replace(CHOSEN_ID, id), parameters: self.parameters.clone() }
    }

    fn execute(&self, database: &Connection) -> rusqlite::Result<usize> {
        let parameters = self.parameters.iter().map(|parameter| match parameter {
            Value::String(text) => SqlValue::Text(text.clone()),
            Value::Number(number) if number.is_i64() => number.as_i64().into(),
            other => other.as_f64().into(),
        });
        database.execute(&self.with_id("NULL").sql, params_from_iter(parameters))
    }
}

impl fmt::Display for Case {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "PRAGMA foreign_keys = {};", self.enforces_foreign_keys)?;
        self.setup.iter().try_for_each(|sql| writeln!(out, "{};", sql.trim_end_matches(';')))?;
        let later = self.later.iter().map(|request| ("a later request", request));
        for (title, request) in [("the mistake", &self.mistake)].into_iter().chain(later) {
            writeln!(out, "-- {title}")?;
            for statement in request {
                write!(out, "{};", statement.with_id("NULL").sql)?;
                if !statement.parameters.is_empty() {
                    write!(out, " -- with {}", Value::from(statement.parameters.clone()))?;
                }
                writeln!(out)?;
            }
        }
        write!(out, "-- quorlite {}", self.arguments("MISTAKE", "BACKUP").join(" "))
    }
}
