//! Opens a database whose pages may be damaged and whose schema must not run.

use std::fmt::Write as _;
use std::path::Path;

use rusqlite::config::DbConfig;
use rusqlite::{Connection, OpenFlags};

use super::error::LoadError;
use crate::db::run::extensions;

/// Opens an untrusted file that no other connection uses. `immutable` keeps SQLite from taking
/// locks and creating side files.
pub fn open_untrusted(path: &Path) -> Result<Connection, LoadError> {
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY
        | OpenFlags::SQLITE_OPEN_URI
        | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = distrust(Connection::open_with_flags(immutable_uri(path), flags)?)?;
    connection.execute_batch("PRAGMA query_only=ON")?;
    Ok(connection)
}

/// Turns off triggers, views and CHECK constraints, and makes SQLite check each cell.
pub(super) fn distrust(connection: Connection) -> rusqlite::Result<Connection> {
    extensions::add_to(&connection)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_VIEW, false)?;
    connection.execute_batch(
        "PRAGMA mmap_size=0; PRAGMA cell_size_check=ON; PRAGMA ignore_check_constraints=ON;",
    )?;
    Ok(connection)
}

pub(in crate::db) fn immutable_uri(path: &Path) -> String {
    use std::os::unix::ffi::OsStrExt as _;
    let mut uri = "file:".to_owned();
    for byte in path.as_os_str().as_bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'/' | b'.' | b'-' | b'_' => {
                uri.push(char::from(*byte));
            }
            _ => write!(uri, "%{byte:02x}").expect("a String takes everything"),
        }
    }
    uri + "?immutable=1"
}
