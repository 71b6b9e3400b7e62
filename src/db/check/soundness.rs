//! Whether the pages and indexes of a database are sound.
//!
//! SQLite's integrity check says more than that: of rows that a constraint would refuse today, and of
//! full-text indexes behind their content. It also stops where the schema needs what an application
//! adds to SQLite, as a collation of its own. None of this is damage, and each is a warning here.

use rusqlite::{Connection, ErrorCode};

use super::load::LoadError;
use super::ownership;

/// Faults of a damaged file that are named, and warnings; a hundred more help nobody.
const FINDINGS_MAX: usize = 3;

/// What begins SQLite's messages about rows (SQLite: pragma.html, integrity_check).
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

/// What is said of an index that is sound, and whose number differs in the last digit.
const IMPRECISE: &str = " stores an imprecise floating-point value for row ";

/// How closely a database is looked at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Depth {
    /// Each page (`PRAGMA quick_check`): about a gigabyte a second from memory.
    Pages,
    /// Each row in each index besides (`PRAGMA integrity_check`): some ten times as long.
    Indexes,
}

/// What SQLite said.
#[derive(Default)]
struct Findings {
    faults: Vec<String>,
    warnings: Vec<String>,
}

impl Findings {
    fn add(&mut self, message: &str) {
        let list = if is_of_rows(message) { &mut self.warnings } else { &mut self.faults };
        // A column is named for each of its rows.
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

/// Looks at a whole database. What is no damage comes as sentences.
///
/// # Errors
/// [`LoadError::Damaged`], or [`LoadError::Stopped`] when the connection's progress handler says so.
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
        // The rows may have used up the number of messages. All trees were looked at before them.
        ask(connection, depth, &i32::MAX.to_string(), &mut found)?;
    }
    if found.faults.is_empty() {
        // Where SQLite comes upon a view before any table, it leaves out the list of free pages, which
        // it looks at with the schema too. See `ownership`.
        ask(connection, depth, "sqlite_schema", &mut found)?;
    }
    if !found.faults.is_empty() {
        return Err(LoadError::Damaged(found.faults.join("; ")));
    }
    ownership::check(connection, is_whole)?;
    Ok(found.warnings)
}

/// Looks at one table after the other, as the schema has something that this program does not know.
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
    // Pages can be looked at without knowing the order of an index.
    connection.collation_needed(|connection, name| connection.create_collation(name, str::cmp))?;
    for table in unknown {
        match ask(connection, Depth::Pages, &quoted(table), found) {
            Err(error) if !needs_an_application(&error) => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Has SQLite check what `argument` says.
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

/// Whether a check failed for a function, a collation or a tokenizer that is not here.
fn needs_an_application(error: &rusqlite::Error) -> bool {
    match error {
        rusqlite::Error::SqlInputError { .. } => true,
        error => error.sqlite_error_code() == Some(ErrorCode::Unknown),
    }
}

fn quoted(name: &str) -> String {
    format!("'{}'", name.replace('\'', "''"))
}
