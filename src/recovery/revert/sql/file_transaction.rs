//! Runs a script in an application's file, as an ordinary SQLite client.
//!
//! The connection keeps SQLite's defaults and the file's journal mode. The transaction takes the
//! write lock first, so that the script's checks still hold when it writes. No other descriptor of
//! the file may be closed meanwhile, because the process would lose its locks.

use std::hash::{DefaultHasher, Hasher as _};
use std::io::{self, Read};
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use rusqlite::{Connection, ErrorCode, OpenFlags, OptionalExtension as _};

use super::error::RevertError;
use super::script::RevertScript;
use super::table::hash;
use crate::common::os;
use crate::engine::compare::schema::SchemaObject;
use crate::engine::run::{extensions, fault};
use crate::engine::sql::class::StatementClass;
use crate::engine::sql::schema_sql::quote_name;
use crate::engine::sql::splitter::Statements;
use crate::engine::sql::virtual_module::RowStorage;

/// The longest wait for the write lock. Waiting blocks nobody.
const LOCK_WAIT_MAX: Duration = Duration::from_secs(30);

/// The pause between two attempts. SQLite's own pauses grow, so a busy application would always win.
const LOCK_PAUSE: Duration = Duration::from_millis(1);

/// The longest wait for readers in rollback-journal mode. It blocks the application, whose own
/// timeout is often five seconds.
const READERS_WAIT_MAX: Duration = Duration::from_secs(2);

/// Why a script has not been committed. Each message is meant to follow the name of the file.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FileWriteError {
    #[error("is kept locked by another program. Try again, or stop that program")]
    Locked,
    #[error("is corrupt: {0}")]
    Corrupt(String),
    #[error("cannot be written: {0}")]
    Unwritable(String),
    #[error("cannot get its script: {0}")]
    Script(#[from] io::Error),
    /// The transaction may have been committed.
    #[error("may have been changed, because the commit has failed: {0}")]
    Unknown(String),
}

impl From<rusqlite::Error> for FileWriteError {
    fn from(error: rusqlite::Error) -> Self {
        match error.sqlite_error_code() {
            Some(ErrorCode::DatabaseBusy) => Self::Locked,
            Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase) => {
                Self::Corrupt(fault::message(&error))
            }
            _ => Self::Unwritable(fault::message(&error)),
        }
    }
}

/// The tables that a script drops, each with a hash of the rows that its plan has seen. The script
/// itself checks only their number, and would miss an update.
#[derive(Default)]
pub(crate) struct DroppedTables(Vec<(String, u64)>);

impl DroppedTables {
    pub(super) fn read(
        RevertScript { preview, live, .. }: &RevertScript<'_>,
    ) -> rusqlite::Result<Self> {
        let is_dropped = |object: &&SchemaObject| {
            object.storage() == RowStorage::Internal && preview.replaces("table", &object.name)
        };
        let read = |table: &SchemaObject| {
            Ok((table.name.clone(), hash_rows(&live.connection, &table.name)?))
        };
        live.objects.iter().filter(is_dropped).map(read).collect::<Result<_, _>>().map(Self)
    }

    fn first_changed(&self, connection: &Connection) -> Option<&str> {
        let mut tables = self.0.iter();
        let changed = tables.find(|(name, hash)| hash_rows(connection, name).ok() != Some(*hash));
        changed.map(|(name, _)| name.as_str())
    }
}

fn hash_rows(connection: &Connection, table: &str) -> rusqlite::Result<u64> {
    let mut select =
        connection.prepare(&format!("SELECT * FROM main.{} NOT INDEXED", quote_name(table)))?;
    let (mut rows, mut hasher) = (select.query([])?, DefaultHasher::new());
    while let Some(row) = rows.next()? {
        let columns = 0..row.as_ref().column_count();
        hasher.write_u64(hash(columns.map(|at| row.get_ref_unwrap(at))));
    }
    Ok(hasher.finish())
}

fn connect(path: &Path) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags(path, flags)?;
    extensions::add_to(&connection)?;
    connection.busy_timeout(READERS_WAIT_MAX).map(|()| connection)
}

/// Returns the type of the table, index or view with this name.
pub(crate) fn kind_in_file(path: &Path, name: &str) -> Result<Option<String>, FileWriteError> {
    let find = "SELECT type FROM sqlite_schema WHERE type <> 'trigger' AND lower(name) = lower(?)";
    Ok(connect(path)?.query_row(find, [name], |row| row.get(0)).optional()?)
}

/// Runs a script in one transaction. An inner `Err` means that the file no longer fits the script.
/// After any error, closing the connection rolls the transaction back.
pub(crate) fn run_in_file(
    path: &Path,
    script: &mut dyn Read,
    dropped: &DroppedTables,
) -> Result<Result<(), RevertError>, FileWriteError> {
    let connection = connect(path)?;
    begin(&connection)?;
    if let Some(table) = dropped.first_changed(&connection) {
        return Ok(Err(RevertError::Outdated(format!(
            "{table} has been changed since the preview"
        ))));
    }
    let mut statements = Statements::new(script);
    while let Some(sql) = statements.next()? {
        let class = StatementClass::from_sql(&sql);
        if class.is_begin() || class.is_end() {
            continue;
        }
        let Err(error) = connection.execute_batch(&sql) else { continue };
        return match error.sqlite_error_code() {
            Some(ErrorCode::ConstraintViolation | ErrorCode::Unknown) | None => {
                Ok(Err(RevertError::since_preview(&fault::message(&error))))
            }
            Some(_) => Err(error.into()),
        };
    }
    connection.execute_batch("COMMIT").map(Ok).map_err(|error| match error.sqlite_error_code() {
        Some(ErrorCode::SystemIoFailure) => FileWriteError::Unknown(fault::message(&error)),
        _ => error.into(),
    })
}

fn begin(connection: &Connection) -> rusqlite::Result<()> {
    let began = os::now();
    connection.busy_timeout(Duration::ZERO)?;
    while let Err(error) = connection.execute_batch("PRAGMA foreign_keys=OFF; BEGIN IMMEDIATE") {
        let is_busy = error.sqlite_error_code() == Some(ErrorCode::DatabaseBusy);
        if !is_busy || os::since(began) > LOCK_WAIT_MAX {
            return Err(error);
        }
        sleep(LOCK_PAUSE);
    }
    connection.busy_timeout(READERS_WAIT_MAX)
}
