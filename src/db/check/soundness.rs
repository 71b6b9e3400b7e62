//! Checks a database's pages and indexes for corruption.
//!
//! SQLite's integrity check also reports constraint violations and stale full-text indexes. It
//! fails if the schema needs an application's extension, such as a collation. These cases are not
//! corruption and become warnings.

use rusqlite::{Connection, ErrorCode};

use super::load::LoadError;
use super::ownership;

/// Maximum number of errors, and of warnings, to report.
const FINDINGS_MAX: usize = 3;

/// Prefixes of SQLite's messages about row content (SQLite: pragma.html, integrity_check).
const OF_ROWS: &[&str] = &[
    "CHECK constraint failed in ",
    "In RTree ",
    "NULL value in ",
    "NUMERIC value in ",
    "TEXT value in ",
    "malformed inverted index for ",
    "non-ANY value in ",
    "non-BLOB value in ",
    "non-INT value in ",
    "non-INTEGER value in ",
    "non-REAL value in ",
    "non-TEXT value in ",
    "unable to validate the inverted index for ",
];

/// Part of the message for a valid index whose float differs in the last digit.
const IMPRECISE: &str = " stores an imprecise floating-point value for row ";

/// How thorough the check is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Depth {
    /// Each page (`PRAGMA quick_check`): about a gigabyte a second from memory.
    Pages,
    /// Also each index entry (`PRAGMA integrity_check`): about ten times slower.
    Indexes,
}

/// The messages from the integrity check.
#[derive(Default)]
struct Findings {
    faults: Vec<String>,
    warnings: Vec<String>,
}

impl Findings {
    fn add(&mut self, message: &str) {
        let list = if is_of_rows(message) { &mut self.warnings } else { &mut self.faults };
        // SQLite repeats a column's message for every affected row.
        if list.len() < FINDINGS_MAX && !list.iter().any(|said| said == message) {
            list.push(message.to_owned());
        }
    }
}

/// Whether a message of the integrity check is about rows, and not about pages or indexes.
pub(super) fn is_of_rows(message: &str) -> bool {
    OF_ROWS.iter().any(|start| message.starts_with(start))
        || (message.starts_with("index ") && message.contains(IMPRECISE))
}

/// Checks the whole database and returns warnings. Corruption yields [`LoadError::Damaged`].
pub(super) fn check(connection: &Connection, depth: Depth) -> Result<Vec<String>, LoadError> {
    let mut found = Findings::default();
    let mut is_whole = true;
    match ask(connection, depth, &FINDINGS_MAX.to_string(), &mut found) {
        Ok(()) => {}
        Err(error) if needs_an_application(&error) => {
            is_whole = false;
            check_each(connection, depth, &mut found)?;
        }
        Err(error) => return Err(error.into()),
    }
    if found.faults.is_empty() && !found.warnings.is_empty() && is_whole {
        // Row warnings may have used up the message limit. The b-trees were checked before them.
        ask(connection, depth, &i32::MAX.to_string(), &mut found)?;
    }
    if found.faults.is_empty() {
        // SQLite skips the free list if it visits a view first. Checking `sqlite_schema` covers the
        // free list. See `ownership`.
        ask(connection, depth, "sqlite_schema", &mut found)?;
    }
    if !found.faults.is_empty() {
        return Err(LoadError::Damaged(found.faults.join("; ")));
    }
    ownership::check(connection, is_whole)?;
    Ok(found.warnings)
}

/// Checks tables one by one, for a schema that needs an unavailable extension.
fn check_each(connection: &Connection, depth: Depth, found: &mut Findings) -> rusqlite::Result<()> {
    let sql = "SELECT name, rootpage > 0 FROM sqlite_schema WHERE type = 'table'";
    let mut statement = connection.prepare(sql)?;
    let tables = statement.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?;
    let tables: Vec<(String, bool)> = tables.collect::<rusqlite::Result<_>>()?;
    let mut unknown = Vec::new();
    for (table, has_pages) in &tables {
        match ask(connection, depth, &quoted(table), found) {
            Ok(()) => {}
            Err(error) if needs_an_application(&error) => {
                found.warnings.push(format!("table {table} needs its application: {error}"));
                unknown.extend(has_pages.then_some(table));
            }
            Err(error) => return Err(error),
        }
    }
    // The page check ignores index order, so any collation will do.
    connection.collation_needed(|connection, name| connection.create_collation(name, str::cmp))?;
    for table in unknown {
        match ask(connection, Depth::Pages, &quoted(table), found) {
            Err(error) if !needs_an_application(&error) => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Runs the check pragma. `argument` is a table name or a message limit.
fn ask(
    connection: &Connection,
    depth: Depth,
    argument: &str,
    found: &mut Findings,
) -> rusqlite::Result<()> {
    let pragma = match depth {
        Depth::Pages => "quick_check",
        Depth::Indexes => "integrity_check",
    };
    let mut statement = connection.prepare(&format!("PRAGMA main.{pragma}({argument})"))?;
    let mut rows = statement.query([])?;
    while let Some(row) = rows.next()? {
        let message: String = row.get(0)?;
        if message != "ok" {
            found.add(&message.replace('\n', ", "));
        }
        if found.faults.len() == FINDINGS_MAX {
            break;
        }
    }
    Ok(())
}

/// Whether the error indicates a missing function, collation or tokenizer.
fn needs_an_application(error: &rusqlite::Error) -> bool {
    match error {
        rusqlite::Error::SqlInputError { .. } => true,
        error => error.sqlite_error_code() == Some(ErrorCode::Unknown),
    }
}

fn quoted(name: &str) -> String {
    format!("'{}'", name.replace('\'', "''"))
}
