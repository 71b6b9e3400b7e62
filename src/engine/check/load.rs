//! Checks a complete database file for corruption. Loads, restores and backups all use this check,
//! so that a backup that has been verified can also be restored.
//!
//! `engine::check::upload` checks the incoming stream first. The check here opens the file
//! read-only and with its triggers and views disabled, so that a bad file changes nothing. Only
//! the functions that rebuild indexes and `absorb_wal` write, and only to temporary files.
//!
//! There are two checks. [`check`] proves that our SQLite can write to a file. `check_structure`
//! is for a file that another program writes, whose collations and functions we do not have.

use std::collections::BTreeMap;
use std::path::Path;

use rusqlite::{Connection, ErrorCode, OpenFlags};

use super::untrusted::{CheckCancellation, harden};
use super::{integrity, schema, structure};
use crate::common::memory;
use crate::common::os::fs;
use crate::engine::run::authorizer;
use crate::engine::run::schema::SchemaSize;

pub use super::error::{LoadError, Pack};
pub(crate) use super::integrity::IntegrityReport;
pub(crate) use super::structure::writable::obstacle_to_writing;
pub(crate) use super::untrusted::immutable_uri;
pub use super::untrusted::open_untrusted;
pub(crate) use crate::engine::run::schema::LargeSchema;

impl IntegrityReport {
    /// Returns the warnings if the file can be loaded. A broken index prevents a load, because
    /// deleting a row that is missing from an index fails with a corruption error.
    pub(crate) fn loadable(self) -> Result<Vec<String>, LoadError> {
        let refuse = |damage: String| Err(LoadError::Damaged(broken_index_message(&damage)));
        self.index_damage.map_or(Ok(self.warnings), refuse)
    }
}

/// Describes [`IntegrityReport::index_damage`] and how to repair it.
pub(crate) fn broken_index_message(damage: &str) -> String {
    format!(
        "an index is broken ({damage}); `quorlite restore --reindex FILE` rebuilds it from its \
         table"
    )
}

/// Like [`broken_index_message`], for a backup of the live database.
pub(crate) fn broken_live_index_message(damage: &str) -> String {
    format!("{}, and the statement REINDEX repairs the live database", broken_index_message(damage))
}

/// Checks every page of a database, every entry of its indexes and every row of its schema, on two
/// threads. Returns warnings about irregularities that are not corruption.
///
/// # Errors
/// [`LoadError::Damaged`], or [`LoadError::Stopped`] once `should_continue` returns false. The
/// callback is polled every few milliseconds.
pub fn check(
    path: &Path,
    should_continue: impl FnMut() -> bool + Send + 'static,
) -> Result<Vec<String>, LoadError> {
    examine(path, should_continue)?.loadable()
}

/// Like [`check`], but reports broken indexes in the result instead of failing.
pub(crate) fn examine(
    path: &Path,
    should_continue: impl FnMut() -> bool + Send + 'static,
) -> Result<IntegrityReport, LoadError> {
    verify(path, &CheckCancellation::new(should_continue))
}

fn verify(path: &Path, cancel: &CheckCancellation) -> Result<IntegrityReport, LoadError> {
    let mut report = integrity::check(path, cancel)?;
    let connection = cancel.open(path)?;
    report.warnings.extend(schema::check(&connection)?);
    let page_table = find_raw_page_table(&connection)?;
    page_table.map_or(Ok(report), |table| Err(LoadError::OfPages(table)))
}

/// Rebuilds the indexes of a temporary file that has passed [`examine`], and checks the file again.
/// After an error the file is unusable.
pub(crate) fn reindex(
    path: &Path,
    should_continue: impl FnMut() -> bool + Send + 'static,
) -> Result<(), LoadError> {
    let cancel = CheckCancellation::new(should_continue);
    let connection = cancel.open_to_write(path)?;
    integrity::reindex(&connection).map_err(|error| match error.sqlite_error_code() {
        Some(ErrorCode::ConstraintViolation) => LoadError::Damaged(format!(
            "an index cannot be rebuilt, because rows repeat its key ({error}); in a copy of the \
             file, drop that index or take the rows from `sqlite3 FILE .dump` without the repeated \
             ones"
        )),
        _ => error.into(),
    })?;
    drop(connection);
    let still_broken =
        |damage| Err(LoadError::Damaged(format!("with new indexes still: {damage}")));
    verify(path, &cancel)?.index_damage.map_or(Ok(()), still_broken)
}

/// Checks a file that another program writes, without evaluating any of its SQL, and returns the
/// number of rows in each table. See `engine::check::structure`.
pub(crate) fn check_structure(
    path: &Path,
    should_continue: impl FnMut() -> bool + Send + 'static,
) -> Result<BTreeMap<String, u64>, LoadError> {
    structure::examine(path, &CheckCancellation::new(should_continue))?.intact()
}

/// Like [`check_structure`], but reports broken indexes in the result instead of failing.
pub(crate) fn examine_structure(path: &Path) -> Result<IntegrityReport, LoadError> {
    let report = structure::examine(path, &CheckCancellation::new(|| true))?;
    Ok(IntegrityReport { warnings: Vec::new(), index_damage: report.index_damage() })
}

/// Like [`check_structure`] for a temporary file, but rebuilds broken indexes if that gives what
/// the application would build. Returns whether the file has changed.
pub(crate) fn repair_structure(
    path: &Path,
    should_continue: impl FnMut() -> bool + Send + 'static,
) -> Result<bool, LoadError> {
    let cancel = CheckCancellation::new(should_continue);
    structure::rebuild::repair(path, &structure::examine(path, &cancel)?, &cancel)
}

/// Prepares a temporary file that has passed [`check_structure`] for queries with our SQLite, which
/// could miss rows in an index that the application's collations or functions have built. The file
/// is no longer valid for that application.
pub(crate) fn adapt_indexes(
    path: &Path,
    should_continue: impl FnMut() -> bool + Send + 'static,
) -> Result<(), LoadError> {
    let connection = CheckCancellation::new(should_continue).open_to_write(path)?;
    Ok(structure::rebuild::adapt(&connection)?)
}

/// Moves the committed content of a temporary file's WAL into the file, and removes the WAL.
pub(crate) fn absorb_wal(path: &Path) -> Result<(), LoadError> {
    // SQLite would treat an empty file as a new database, and delete its WAL.
    if fs::metadata(path).is_ok_and(|file| file.len() == 0) {
        return Err(LoadError::Damaged("the file is empty".to_owned()));
    }
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = harden(Connection::open_with_flags(path, flags)?)?;
    Ok(connection.execute_batch("PRAGMA journal_mode=DELETE")?)
}

/// Checks that SQLite can open a database and parse its schema.
pub fn check_opens(path: &Path) -> Result<(), LoadError> {
    let connection = open_untrusted(path)?;
    Ok(connection.query_row("SELECT count(*) FROM sqlite_schema", [], |_| Ok(()))?)
}

/// Returns `Some` if the schema of a valid file is too large for this node's read connections.
pub(crate) fn large_schema(path: &Path) -> Result<Option<LargeSchema>, LoadError> {
    let size = SchemaSize::measure(&open_untrusted(path)?)?;
    Ok(size.admit(SchemaSize::default(), memory::shares().loaded_schema_bytes_max()).err())
}

/// Finds a virtual table that gives access to the raw pages.
fn find_raw_page_table(connection: &Connection) -> rusqlite::Result<Option<String>> {
    let mut tables = integrity::virtual_tables(connection)?.into_iter();
    Ok(tables.find(|(_, module)| authorizer::exposes_pages(&module.name)).map(|(name, _)| name))
}
