//! Checks a database file's pages and indexes for corruption, on behalf of `engine::check::load`.
//!
//! `PRAGMA quick_check` checks the pages while `index_scan` compares the indexes with their tables.
//! The slower `PRAGMA integrity_check` then checks only the tables that the scans could not verify.
//! Broken indexes are reported separately from other damage, because `REINDEX` can repair them.
//!
//! SQLite's checks also report constraint violations and an FTS4 index that lags behind its content
//! table, and they fail if the schema needs an application's extension, such as a collation. These
//! cases are not corruption, so they become warnings.

use std::path::Path;

use rusqlite::types::ValueRef;
use rusqlite::{Connection, ErrorCode, Params, Row, Statement};

use super::error::LoadError;
use super::index_scan::{self, UnverifiedTables};
use super::ownership;
use super::untrusted::CheckCancellation;
use crate::engine::run::raw;
use crate::engine::sql::column::lossy;
use crate::engine::sql::schema_sql::{quote, quote_name};
use crate::engine::sql::virtual_module::{RowStorage, VirtualModule};

/// Maximum number of errors, and of warnings, to report.
const REPORTED_MAX: usize = 3;

/// SQLite ends the check of one table after this many messages.
const TABLE_MESSAGES_MAX: usize = 100;

/// Prefixes of SQLite's messages about row content (SQLite: pragma.html, integrity_check).
const ROW_MESSAGES: &[&str] = &[
    "CHECK constraint failed in ",
    R_TREE_MESSAGE,
    "NULL value in ",
    "NUMERIC value in ",
    "TEXT value in ",
    FTS_MESSAGE,
    "non-ANY value in ",
    "non-BLOB value in ",
    "non-INT value in ",
    "non-INTEGER value in ",
    "non-REAL value in ",
    "non-TEXT value in ",
    "unable to validate the inverted index for ",
];

/// Prefix of the message about an R-Tree whose nodes disagree with each other or with its rows.
const R_TREE_MESSAGE: &str = "In RTree ";

/// Prefix of the message about a broken full-text index. The version and the table follow.
const FTS_MESSAGE: &str = "malformed inverted index for FTS";

/// Part of the message for a valid index whose float differs in the last digit.
const IMPRECISE: &str = " stores an imprecise floating-point value for row ";

/// Parts of the messages about an index that disagrees with its table.
const INDEX_MESSAGES: &[&str] = &[
    " missing from index ",
    " values differ from index ",
    "non-unique entry in index ",
    "rowid not at end-of-record for row ",
    "wrong # of entries in index ",
];

/// Prefix of the message about the order of a WITHOUT ROWID table.
const KEY_ORDER_MESSAGE: &str = "row not in PRIMARY KEY order for ";

/// The pragma that checks every page.
pub(super) const QUICK_CHECK: &str = "quick_check";

/// The pragma that also looks up each row in each index.
const INTEGRITY_CHECK: &str = "integrity_check";

/// The highest message limit that SQLite accepts.
pub(super) const NO_LIMIT: usize = i32::MAX as usize;

/// What a check pragma covers.
#[derive(Clone, Copy)]
pub(super) enum CheckScope<'a> {
    /// All tables, with this limit on the number of messages.
    All(usize),
    /// One table. The name is given as bytes because an old file may store it in Latin-1.
    Table(&'a [u8]),
}

/// The result of the check for a file whose pages and tables are intact.
#[derive(Debug)]
pub(crate) struct IntegrityReport {
    /// Irregularities that are not corruption.
    pub(crate) warnings: Vec<String>,
    /// How indexes disagree with their tables, if any do.
    pub(crate) index_damage: Option<String>,
}

/// The messages from the integrity check.
#[derive(Default)]
struct IntegrityMessages {
    /// Damage that rebuilding the indexes would not repair.
    faults: Vec<String>,
    index_faults: Vec<String>,
    warnings: Vec<String>,
    /// FTS4 tables that do not store their own content. The application maintains their index, so a
    /// stale index is not corruption.
    may_lag: Vec<String>,
    /// Whether unknown collations have been replaced, so that the order of keys means nothing.
    has_stub_collations: bool,
}

impl IntegrityMessages {
    fn new(connection: &Connection) -> rusqlite::Result<Self> {
        let mut tables = virtual_tables(connection)?;
        tables.retain(|(_, module)| {
            module.name == "fts4" && module.storage() != RowStorage::Internal
        });
        Ok(Self { may_lag: tables.into_iter().map(|(name, _)| name).collect(), ..Self::default() })
    }

    /// Records a message, and returns whether it is about damage.
    fn add(&mut self, message: &str) -> bool {
        if self.has_stub_collations && message.starts_with(KEY_ORDER_MESSAGE) {
            return false;
        }
        if let Some(advice) = self.virtual_table_advice(message) {
            self.faults.push(format!("{message}; {advice}"));
            return true;
        }
        let list = if is_about_rows(message) {
            &mut self.warnings
        } else if INDEX_MESSAGES.iter().any(|part| message.contains(part)) {
            &mut self.index_faults
        } else {
            &mut self.faults
        };
        // SQLite repeats a column's message for every affected row.
        if list.len() < REPORTED_MAX && !list.iter().any(|known| known == message) {
            list.push(message.to_owned());
        }
        !is_about_rows(message)
    }

    /// Returns repair advice if the message is about damage inside a virtual table.
    fn virtual_table_advice(&self, message: &str) -> Option<&'static str> {
        if message.starts_with(R_TREE_MESSAGE) {
            return Some("drop that table, and create and fill it again");
        }
        let lags = |table: &String| message == format!("{FTS_MESSAGE}4 table main.{table}");
        let is_broken = message.starts_with(FTS_MESSAGE) || message.starts_with("fts5: ");
        (is_broken && !self.may_lag.iter().any(lags))
            .then_some("INSERT INTO t(t) VALUES('rebuild') builds the index of a table t anew")
    }

    /// Warns, once per table, that `table` needs an extension that is not available here.
    fn warn_missing_extension(&mut self, table: &[u8], error: &rusqlite::Error) {
        let start = format!("table {} needs its application", String::from_utf8_lossy(table));
        if !self.warnings.iter().any(|known| known.starts_with(&start)) {
            self.warnings.push(format!("{start}: {error}"));
        }
    }

    fn fail_on_faults(&self) -> Result<(), LoadError> {
        if self.faults.is_empty() {
            Ok(())
        } else {
            Err(LoadError::Damaged(self.faults.join("; ")))
        }
    }
}

/// Whether a message of the integrity check is about rows, and not about pages or indexes. The
/// rows may be those in which a virtual table keeps its data.
pub(super) fn is_about_rows(message: &str) -> bool {
    ROW_MESSAGES.iter().any(|start| message.starts_with(start))
        || (message.starts_with("index ") && message.contains(IMPRECISE))
}

/// Checks the whole database. Damage other than broken indexes yields [`LoadError::Damaged`].
pub(super) fn check(path: &Path, cancel: &CheckCancellation) -> Result<IntegrityReport, LoadError> {
    let (mut messages, unverified) = index_scan::scan_during(path, cancel, check_pages)?;
    if !matches!(&unverified, UnverifiedTables::Tables(tables) if tables.is_empty()) {
        let connection = cancel.open(path)?;
        let checked = check_indexes(&connection, &unverified, &mut messages);
        match checked.and_then(|()| check_partial_indexes(&connection, &unverified, &mut messages))
        {
            Ok(()) => {}
            // The pages and the rows were readable, so the corruption is in an index entry.
            Err(error) if error.sqlite_error_code() == Some(ErrorCode::DatabaseCorrupt) => {
                messages.index_faults.push("an entry of an index is malformed".to_owned());
            }
            Err(error) => return Err(error.into()),
        }
    }
    messages.fail_on_faults()?;
    let index_damage =
        (!messages.index_faults.is_empty()).then(|| messages.index_faults.join("; "));
    Ok(IntegrityReport { warnings: messages.warnings, index_damage })
}

fn check_pages(connection: &Connection) -> Result<IntegrityMessages, LoadError> {
    let mut messages = IntegrityMessages::new(connection)?;
    let mut is_complete = true;
    let mut result =
        run_check(connection, QUICK_CHECK, CheckScope::All(REPORTED_MAX), &mut messages);
    if messages.faults.is_empty() && matches!(result, Ok(REPORTED_MAX..)) {
        // Warnings have used up the message limit. The b-trees were checked before those warnings.
        result = run_check(connection, QUICK_CHECK, CheckScope::All(NO_LIMIT), &mut messages);
    }
    match result {
        Ok(_) => {}
        Err(error) if needs_extension(&error) => {
            is_complete = false;
            check_each_table(connection, &mut messages)?;
        }
        Err(error) => return Err(error.into()),
    }
    messages.fail_on_faults()?;
    // SQLite skips the free list if it visits a view first. Checking `sqlite_schema` covers the
    // free list. See `ownership`.
    run_check(connection, QUICK_CHECK, CheckScope::Table(b"sqlite_schema"), &mut messages)?;
    messages.fail_on_faults()?;
    ownership::check(connection, is_complete)?;
    Ok(messages)
}

/// Checks the pages of the tables one by one, for a schema that needs an unavailable extension.
fn check_each_table(
    connection: &Connection,
    messages: &mut IntegrityMessages,
) -> rusqlite::Result<()> {
    let mut unknown = Vec::new();
    for (table, has_pages) in tables(connection)? {
        match run_check(connection, QUICK_CHECK, CheckScope::Table(&table), messages) {
            Ok(_) => {}
            Err(error) if needs_extension(&error) => {
                messages.warn_missing_extension(&table, &error);
                unknown.extend(has_pages.then_some(table));
            }
            Err(error) => return Err(error),
        }
    }
    // The check of the pages does not depend on the order of keys, so any collation will do.
    raw::stub_collations(connection);
    messages.has_stub_collations = true;
    for table in unknown {
        match run_check(connection, QUICK_CHECK, CheckScope::Table(&table), messages) {
            Err(error) if !needs_extension(&error) => return Err(error),
            _ => {}
        }
    }
    messages.has_stub_collations = false;
    Ok(())
}

/// Runs `integrity_check` on the tables that the scans could not verify.
fn check_indexes(
    connection: &Connection,
    unverified: &UnverifiedTables,
    messages: &mut IntegrityMessages,
) -> rusqlite::Result<()> {
    let check_all = |messages: &mut IntegrityMessages| match run_check(
        connection,
        INTEGRITY_CHECK,
        CheckScope::All(NO_LIMIT),
        messages,
    ) {
        Err(error) if needs_extension(&error) => Ok(false),
        result => result.map(|_| true),
    };
    let to_check: Vec<_> = match unverified {
        UnverifiedTables::Tables(tables) => {
            tables.iter().cloned().map(String::into_bytes).collect()
        }
        UnverifiedTables::Everything if check_all(messages)? => return Ok(()),
        UnverifiedTables::Everything => {
            tables(connection)?.into_iter().map(|(table, _)| table).collect()
        }
    };
    let mut hit_limit = false;
    for table in to_check {
        match run_check(connection, INTEGRITY_CHECK, CheckScope::Table(&table), messages) {
            Ok(count) => hit_limit |= count >= TABLE_MESSAGES_MAX,
            Err(error) if needs_extension(&error) => {
                messages.warn_missing_extension(&table, &error);
            }
            Err(error) => return Err(error),
        }
    }
    if hit_limit && messages.faults.is_empty() && messages.index_faults.is_empty() {
        // Warnings have used up the limit, which only a check of all tables can raise.
        check_all(messages)?;
    }
    Ok(())
}

/// Finds surplus entries in the partial indexes of unverified tables. SQLite only looks for missing
/// entries.
fn check_partial_indexes(
    connection: &Connection,
    unverified: &UnverifiedTables,
    messages: &mut IntegrityMessages,
) -> rusqlite::Result<()> {
    let is_unverified = |table: &String| match unverified {
        UnverifiedTables::Tables(tables) => tables.contains(table),
        UnverifiedTables::Everything => true,
    };
    let tables = definitions(connection, "type = 'table'", [])?;
    for table in tables.into_iter().map(|(table, _)| table).filter(is_unverified) {
        let condition = "type = 'index' AND tbl_name = ?1 COLLATE NOCASE";
        for (index, sql) in definitions(connection, condition, [&table])? {
            let Some(filter) = index_scan::partial_index_filter(&sql) else { continue };
            // Each cell of an index is an entry, including the cells of interior pages.
            let sql = format!(
                "SELECT (SELECT sum(ncell) FROM temp.dbstat('main') WHERE name = ?1) IS count(*)
                 FROM main.{} NOT INDEXED {filter}",
                quote_name(&table)
            );
            match connection.query_row(&sql, [&index], |row| row.get(0)) {
                Ok(true) => {}
                Ok(false) => drop(messages.add(&format!("wrong # of entries in index {index}"))),
                Err(error) if needs_extension(&error) => {
                    messages.warn_missing_extension(table.as_bytes(), &error);
                }
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

/// Returns the name and module of each virtual table. Its SQL need not be UTF-8.
pub(super) fn virtual_tables(
    connection: &Connection,
) -> rusqlite::Result<Vec<(String, VirtualModule)>> {
    let sql = "SELECT name, sql FROM sqlite_schema WHERE type = 'table' AND rootpage = 0";
    let read = |row: &Row<'_>| lossy(row, 0).ok().zip(VirtualModule::parse(&lossy(row, 1).ok()?));
    let mut statement = connection.prepare(sql)?;
    statement.query_map([], |row| Ok(read(row)))?.filter_map(Result::transpose).collect()
}

/// Returns the name and SQL of the schema rows that meet `condition`. Rows without valid text are
/// skipped, because `engine::check::schema` checks those.
fn definitions(
    connection: &Connection,
    condition: &str,
    parameters: impl Params,
) -> rusqlite::Result<Vec<(String, String)>> {
    let sql = format!("SELECT name, sql FROM sqlite_schema WHERE {condition}");
    let mut statement = connection.prepare(&sql)?;
    let rows = statement.query_map(parameters, |row| Ok(row.get(0).ok().zip(row.get(1).ok())))?;
    rows.filter_map(Result::transpose).collect()
}

/// Rebuilds all indexes from their tables, except those that need an unavailable extension.
pub(super) fn reindex(connection: &Connection) -> rusqlite::Result<()> {
    let mut stored = tables(connection)?;
    stored.retain(|(_, has_pages)| *has_pages);
    let names = stored.iter().map(|(name, _)| str::from_utf8(name));
    // SQL cannot name a table whose name is not UTF-8.
    let all = names.clone().any(|name| name.is_err()).then(|| "REINDEX".to_owned());
    for sql in names.flatten().map(|name| format!("REINDEX main.{}", quote_name(name))).chain(all) {
        match connection.execute_batch(&sql) {
            Err(error) if !needs_extension(&error) => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Returns the name of each table, and whether it has pages.
pub(super) fn tables(connection: &Connection) -> rusqlite::Result<Vec<(Vec<u8>, bool)>> {
    let sql = "SELECT name, rootpage > 0 FROM sqlite_schema WHERE type = 'table'";
    let read = |row: &Row<'_>| Ok((row.get_ref(0)?.as_bytes()?.to_vec(), row.get(1)?));
    connection.prepare(sql)?.query_map([], read)?.collect()
}

/// Prepares a check pragma for `raw_query`.
pub(super) fn prepare<'c>(
    connection: &'c Connection,
    pragma: &str,
    scope: CheckScope<'_>,
) -> rusqlite::Result<Statement<'c>> {
    let argument = match scope {
        CheckScope::All(limit) => limit.to_string(),
        CheckScope::Table(name) if let Ok(name) = str::from_utf8(name) => quote(name),
        CheckScope::Table(name) => {
            // Only the table-valued form accepts a name as bytes. Qualifying it with `temp`
            // prevents a table in the file from shadowing it.
            let sql = format!("SELECT * FROM temp.pragma_{pragma}(?1, 'main')");
            let mut statement = connection.prepare(&sql)?;
            statement.raw_bind_parameter(1, ValueRef::Text(name))?;
            return Ok(statement);
        }
    };
    connection.prepare(&format!("PRAGMA main.{pragma}({argument})"))
}

/// Runs a check pragma and counts its messages.
fn run_check(
    connection: &Connection,
    pragma: &str,
    scope: CheckScope<'_>,
    messages: &mut IntegrityMessages,
) -> rusqlite::Result<usize> {
    let mut statement = prepare(connection, pragma, scope)?;
    let mut rows = statement.raw_query();
    let (mut count, mut damage_count) = (0, 0);
    while let Some(row) = rows.next()? {
        let message = lossy(row, 0)?;
        if message != "ok" {
            count += 1;
            damage_count += usize::from(messages.add(&message.replace('\n', ", ")));
        }
        // A broken index can produce a message for each row, so the index check is cut short. The
        // page check must run to the end unless it has found a fault.
        if !messages.faults.is_empty()
            || (pragma == INTEGRITY_CHECK && damage_count == TABLE_MESSAGES_MAX)
        {
            break;
        }
    }
    Ok(count)
}

/// Whether the error indicates a missing function, collation or tokenizer.
pub(super) fn needs_extension(error: &rusqlite::Error) -> bool {
    match error {
        rusqlite::Error::SqlInputError { .. } => true,
        error => error.sqlite_error_code() == Some(ErrorCode::Unknown),
    }
}
