//! Safe wrappers for the few SQLite calls that `rusqlite` does not wrap.

#![allow(unsafe_code, reason = "rusqlite has no wrapper for these calls")]

use rusqlite::functions::Context;
use rusqlite::types::{ToSqlOutput, ValueRef};
use rusqlite::{Connection, Result, ffi};

/// Makes `last_insert_rowid()` return `row_id` until the next insert.
pub(in crate::db) fn set_last_insert_rowid(connection: &Connection, row_id: i64) {
    // SAFETY: the handle is open for as long as the connection is borrowed, and the connection is
    // not `Sync`, so no other thread uses it meanwhile.
    unsafe { ffi::sqlite3_set_last_insert_rowid(connection.handle(), row_id) }
}

/// Empties the page cache. Call it between transactions, when no page is in use.
pub(in crate::db) fn forget_pages(connection: &Connection) {
    // SAFETY: as above. The call always succeeds.
    unsafe { ffi::sqlite3_db_release_memory(connection.handle()) };
}

/// Disables extension loading through the C API, which the build enables by default.
pub(super) fn forbid_extensions(connection: &Connection) {
    // SAFETY: as above. The call only clears a flag and cannot fail on an open connection.
    let code = unsafe { ffi::sqlite3_enable_load_extension(connection.handle(), 0) };
    assert_eq!(code, ffi::SQLITE_OK, "an open connection takes a flag");
}

/// Returns the current value of the built-in `changes()`, even inside a trigger.
pub(super) fn changes(context: &Context<'_>) -> Result<i64> {
    // SAFETY: the reference is dropped before this returns, so it does not outlive the function
    // call that SQLite is making; it is only read from.
    let connection = unsafe { context.get_connection()? };
    Ok(i64::try_from(connection.changes()).unwrap_or(i64::MAX))
}

/// Formats a number as SQLite does.
pub(super) fn number_as_text(context: &Context<'_>, number: ValueRef<'_>) -> Result<String> {
    // SAFETY: as above; the statement is done before this returns.
    let connection = unsafe { context.get_connection()? };
    let mut cast = connection.prepare_cached("SELECT CAST(?1 AS TEXT)")?;
    cast.query_row([ToSqlOutput::Borrowed(number)], |row| row.get(0))
}
