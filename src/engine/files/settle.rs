//! Makes another program's database file self-contained, before `restore --replace` removes its WAL
//! and its rollback journal.

use std::path::Path;

use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use rusqlite::{Connection, ErrorCode, OpenFlags};

/// Lets SQLite roll back a hot journal and copy the WAL into the file at `path`, which is absolute.
/// Both can be repeated after a crash. A file that SQLite cannot read stays as it is.
///
/// SQLite takes no locks here, so the caller must hold the only lock on the file.
pub(crate) fn settle(path: &Path) -> Result<(), String> {
    let encoded = percent_encode(path.as_os_str().as_encoded_bytes(), NON_ALPHANUMERIC);
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_URI;
    let settled = Connection::open_with_flags(format!("file:{encoded}?vfs=unix-none"), flags)
        .and_then(|connection| {
            // In exclusive mode, SQLite ignores the old `-shm` and reads the WAL itself. With
            // `writable_schema`, it also opens a file whose schema is damaged.
            connection.execute_batch("PRAGMA locking_mode=EXCLUSIVE; PRAGMA writable_schema=ON")?;
            connection.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |_| Ok(()))
        });
    match settled.as_ref().err().and_then(rusqlite::Error::sqlite_error_code) {
        Some(ErrorCode::NotADatabase | ErrorCode::DatabaseCorrupt) => Ok(()),
        _ => settled.map_err(|error| error.to_string()),
    }
}
