//! Opens an untrusted database file, such as an upload, whose pages may be corrupt and whose
//! triggers and views must not run.
//!
//! Such a file can keep SQLite busy for a long time, so every connection of a check can be
//! cancelled through `CheckCancellation`.

use std::path::Path;
use std::sync::{Arc, Mutex};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use rusqlite::config::DbConfig;
use rusqlite::{Connection, OpenFlags};

use super::error::LoadError;
use crate::common::os;
use crate::engine::run::extensions;
use crate::engine::virtual_file;

/// SQLite instructions between cancellation checks: a few milliseconds of work.
const CHECK_INSTRUCTIONS: i32 = 100_000;

/// Opens an untrusted file that no other connection uses. `immutable` keeps SQLite from taking
/// locks and creating side files.
pub fn open_untrusted(path: &Path) -> Result<Connection, LoadError> {
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY
        | OpenFlags::SQLITE_OPEN_URI
        | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = harden(Connection::open_with_flags(immutable_uri(path), flags)?)?;
    connection.execute_batch("PRAGMA query_only=ON")?;
    Ok(connection)
}

/// Turns off triggers, views and CHECK constraints, and makes SQLite check each cell.
pub(crate) fn harden(connection: Connection) -> rusqlite::Result<Connection> {
    extensions::add_to(&connection)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_VIEW, false)?;
    connection.execute_batch(
        "PRAGMA mmap_size=0; PRAGMA cell_size_check=ON; PRAGMA ignore_check_constraints=ON;",
    )?;
    Ok(connection)
}

/// Returns the SQLite URI that opens `path` as an immutable file. The path of a virtual file is
/// already a URI.
pub(crate) fn immutable_uri(path: &Path) -> String {
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'/').remove(b'.').remove(b'-').remove(b'_');
    if virtual_file::pages_at(path).is_some() {
        return format!("{}&immutable=1", path.display());
    }
    format!("file:{}?immutable=1", percent_encode(path.as_os_str().as_encoded_bytes(), ESCAPED))
}

type ShouldContinue = Box<dyn FnMut() -> bool + Send>;

/// Cancels all connections and scans of a check, when the caller's callback returns false or one of
/// the check's threads calls `stop`.
#[derive(Clone)]
pub(super) struct CheckCancellation(Arc<Mutex<Option<ShouldContinue>>>);

impl CheckCancellation {
    pub(super) fn new(should_continue: impl FnMut() -> bool + Send + 'static) -> Self {
        Self(Arc::new(Mutex::new(Some(Box::new(should_continue)))))
    }

    /// Polls the callback. After returning false once, this always returns false.
    pub(super) fn should_continue(&self) -> bool {
        let mut callback = os::lock(&self.0);
        callback.take_if(|should_continue| !should_continue());
        callback.is_some()
    }

    pub(super) fn stop(&self) {
        *os::lock(&self.0) = None;
    }

    /// Opens an untrusted file. Its statements are interrupted when the check stops.
    pub(super) fn open(&self, path: &Path) -> Result<Connection, LoadError> {
        self.attach(open_untrusted(path)?)
    }

    /// Opens a temporary file for changes that need not survive an error.
    pub(super) fn open_to_write(&self, path: &Path) -> Result<Connection, LoadError> {
        let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let connection = self.attach(harden(Connection::open_with_flags(path, flags)?)?)?;
        connection.execute_batch(
            "PRAGMA locking_mode=EXCLUSIVE; PRAGMA synchronous=OFF; PRAGMA journal_mode=OFF",
        )?;
        Ok(connection)
    }

    /// Interrupts the statements of `connection` when the check stops.
    fn attach(&self, mut connection: Connection) -> Result<Connection, LoadError> {
        let cancel = self.clone();
        connection.progress_handler(CHECK_INSTRUCTIONS, Some(move || !cancel.should_continue()))?;
        Ok(connection)
    }
}
