//! Safe wrappers for the few SQLite calls that `rusqlite` does not wrap. The functions named
//! `quorlite_*` are additions that are compiled with SQLite.

#![allow(unsafe_code, reason = "rusqlite has no wrapper for these calls")]

use std::ffi::{CStr, c_char, c_int, c_void};
use std::path::Path;
use std::ptr::{NonNull, null_mut};

use rusqlite::functions::Context;
use rusqlite::types::{Assign, ToSql, ValueRef};
use rusqlite::{Connection, Result, Statement, ffi};

use crate::engine::sql::row::Literal;

/// The heap memory used by the loaded schema.
pub(in crate::engine) fn schema_bytes(connection: &Connection) -> u64 {
    let (what, mut bytes, mut peak) = (ffi::SQLITE_DBSTATUS_SCHEMA_USED, 0, 0);
    // SAFETY: the connection is borrowed, and the call only writes the two numbers.
    unsafe { ffi::sqlite3_db_status(connection.handle(), what, &raw mut bytes, &raw mut peak, 0) };
    bytes.unsigned_abs().into()
}

/// Makes `last_insert_rowid()` return `row_id` until the next insert.
pub(in crate::engine) fn set_last_insert_rowid(connection: &Connection, row_id: i64) {
    // SAFETY: the handle is open for as long as the connection is borrowed, and the connection is
    // not `Sync`, so no other thread uses it meanwhile.
    unsafe { ffi::sqlite3_set_last_insert_rowid(connection.handle(), row_id) }
}

/// Makes `changes()` return `count` until the next statement that counts its rows.
pub(in crate::engine) fn set_changes(connection: &Connection, count: u64) {
    unsafe extern "C" {
        /// Defined in `scripts/sqlite.c`.
        fn quorlite_set_changes(handle: *mut ffi::sqlite3, count: u64);
    }
    // SAFETY: as above.
    unsafe { quorlite_set_changes(connection.handle(), count) }
}

/// Returns how many pages were missing from the page cache since the last call.
pub(super) fn take_cache_misses(connection: &Connection) -> u32 {
    let (what, mut count, mut peak) = (ffi::SQLITE_DBSTATUS_CACHE_MISS, 0, 0);
    // SAFETY: the connection is borrowed, and the call only writes the two numbers.
    unsafe { ffi::sqlite3_db_status(connection.handle(), what, &raw mut count, &raw mut peak, 1) };
    count.unsigned_abs()
}

/// Changes the limit of the page cache, or with `None` restores the limit of `PRAGMA cache_size`.
pub(super) fn limit_cache(connection: &Connection, kib: Option<u16>) {
    unsafe extern "C" {
        /// Defined in `scripts/sqlite.c`.
        fn quorlite_limit_cache(handle: *mut ffi::sqlite3, kib: c_int);
    }
    // SAFETY: as above.
    unsafe { quorlite_limit_cache(connection.handle(), kib.unwrap_or(0).into()) }
}

/// Parses a real number with the rounding of SQLite's parser. Returns `None` if the text is very
/// long.
pub(super) fn read_real(number: &[u8]) -> Option<f64> {
    /// Dumps write numbers of at most half this length.
    const BYTES_MAX: usize = 63;
    unsafe extern "C" {
        /// Defined in `scripts/sqlite.c`.
        fn quorlite_read_real(text: *const c_char) -> f64;
    }
    let mut text = [0_u8; BYTES_MAX + 1];
    text[..BYTES_MAX].get_mut(..number.len())?.copy_from_slice(number);
    // SAFETY: the text ends with a NUL, and SQLite keeps no pointer.
    Some(unsafe { quorlite_read_real(text.as_ptr().cast()) })
}

/// Binds `values` to the parameters of `compiled` without copying their texts, calls `run`, and
/// removes the values again. Returns SQLite's error if it rejects a value.
pub(super) fn with_lent_values<T>(
    compiled: &mut Statement<'_>,
    values: &[Literal<'_>],
    run: impl FnOnce(&mut Statement<'_>) -> T,
) -> Result<T> {
    struct Lent<'v>(&'v Literal<'v>);
    impl ToSql for Lent<'_> {
        fn to_sql(&self, parameter: Assign<'_>) -> Result<()> {
            match self.0 {
                Literal::Null => parameter.assign_null(),
                Literal::Integer(integer) => parameter.assign_int(*integer),
                Literal::Real(real) => parameter.assign_real(*real),
                // SAFETY: the text outlives `Borrower`, which makes SQLite forget the pointer.
                Literal::Text(text) => unsafe {
                    parameter.assign_text_slice(&**text, ffi::SQLITE_STATIC())
                },
                Literal::Blob(bytes) => parameter.assign_transient_blob(bytes),
            }
        }
    }
    struct Borrower<'b, 's>(&'b mut Statement<'s>);
    impl Drop for Borrower<'_, '_> {
        fn drop(&mut self) {
            self.0.clear_bindings();
        }
    }
    let borrower = Borrower(compiled);
    for (position, value) in (1_usize..).zip(values) {
        borrower.0.raw_bind_parameter(position, Lent(value))?;
    }
    Ok(run(borrower.0))
}

/// One step in the outline of a statement. See `untyped::uses`.
pub(super) struct OutlineStep<'s> {
    pub(super) op: &'s str,
    /// A name, a string literal or a declared type.
    pub(super) text: &'s str,
    pub(super) operands: usize,
    pub(super) cursor: i32,
    /// The number of a parameter, or the position of a column.
    pub(super) number: i32,
    pub(super) affinity: u8,
}

/// Reports the expressions of the first statement in `sql`, without running it.
pub(super) fn outline(
    connection: &Connection,
    sql: &str,
    mut follow: &mut dyn FnMut(&OutlineStep<'_>),
) -> Result<()> {
    #[repr(C)]
    struct Step {
        op: *const c_char,
        text: *const c_char,
        operands: c_int,
        cursor: c_int,
        number: c_int,
        affinity: c_int,
    }
    unsafe extern "C" {
        /// Defined in `scripts/sqlite_outline.c`.
        fn quorlite_outline(
            handle: *mut ffi::sqlite3,
            sql: *const c_char,
            bytes: c_int,
            report: unsafe extern "C" fn(*mut c_void, &Step),
            context: *mut c_void,
        ) -> c_int;
    }
    unsafe extern "C" fn report(context: *mut c_void, step: &Step) {
        // SAFETY: each text is null or a C string, which lives until this function returns.
        let [op, text] = [step.op, step.text].map(|text| unsafe {
            if text.is_null() { "".into() } else { CStr::from_ptr(text).to_string_lossy() }
        });
        // SAFETY: the context points to `follow`, which nothing else uses during the call.
        let follow = unsafe { &mut *context.cast::<&mut dyn FnMut(&OutlineStep<'_>)>() };
        let Step { cursor, number, .. } = *step;
        let operands = usize::try_from(step.operands).unwrap_or_default();
        let affinity = u8::try_from(step.affinity).unwrap_or_default();
        follow(&OutlineStep { op: &op, text: &text, operands, cursor, number, affinity });
    }
    let failure = |code, message| rusqlite::Error::SqliteFailure(ffi::Error::new(code), message);
    let bytes = c_int::try_from(sql.len()).map_err(|_| failure(ffi::SQLITE_TOOBIG, None))?;
    // SAFETY: the connection is borrowed, SQLite keeps none of the pointers, and its message is
    // copied before the next call.
    unsafe {
        let (handle, context) = (connection.handle(), (&raw mut follow).cast());
        match quorlite_outline(handle, sql.as_ptr().cast(), bytes, report, context) {
            ffi::SQLITE_OK => Ok(()),
            code => {
                let message = CStr::from_ptr(ffi::sqlite3_errmsg(handle)).to_string_lossy();
                Err(failure(code, Some(message.into_owned())))
            }
        }
    }
}

/// Maps the columns in the current row of the newest statement with this `sql`. `read` gets each
/// UTF-16 text, and whether it is big-endian. Other columns yield `None`, and so does a text that
/// `rusqlite` has already read, because reading converts it to UTF-8.
pub(in crate::engine) fn utf16_texts<T>(
    connection: &Connection,
    sql: &str,
    read: fn(&[u8], bool) -> Option<T>,
) -> Vec<Option<T>> {
    unsafe extern "C" {
        fn sqlite3_value_bytes16(value: *mut ffi::sqlite3_value) -> c_int;
        fn sqlite3_value_text16be(value: *mut ffi::sqlite3_value) -> *const u8;
        fn sqlite3_value_text16le(value: *mut ffi::sqlite3_value) -> *const u8;
    }
    // SAFETY: no other thread uses the connection, so its statements and their rows stay as they
    // are. No text is converted, and `rusqlite` lends out only UTF-8, so no borrowed value moves.
    unsafe {
        let next = |at| NonNull::new(ffi::sqlite3_next_stmt(connection.handle(), at));
        let all = std::iter::successors(next(null_mut()), |at| next(at.as_ptr()));
        let has_sql =
            |text: *const c_char| !text.is_null() && CStr::from_ptr(text).to_str() == Ok(sql);
        let newest = all.map(NonNull::as_ptr).find(|stmt| has_sql(ffi::sqlite3_sql(*stmt)));
        let statement = newest.expect("the caller holds the statement");
        let column = |at| {
            let value = ffi::sqlite3_column_value(statement, at);
            let kind = (ffi::sqlite3_value_type(value), ffi::sqlite3_value_encoding(value));
            let (start, is_big_endian) = match kind {
                (ffi::SQLITE_TEXT, ffi::SQLITE_UTF16BE) => (sqlite3_value_text16be(value), true),
                (ffi::SQLITE_TEXT, ffi::SQLITE_UTF16LE) => (sqlite3_value_text16le(value), false),
                _ => return None,
            };
            assert!(!start.is_null(), "SQLite has no memory for a text");
            let count = sqlite3_value_bytes16(value).unsigned_abs() as usize;
            read(std::slice::from_raw_parts(start, count), is_big_endian)
        };
        (0..ffi::sqlite3_data_count(statement)).map(column).collect()
    }
}

/// Empties the page cache. Call it between transactions, when no page is in use.
pub(in crate::engine) fn forget_pages(connection: &Connection) {
    // SAFETY: as above. The call always succeeds.
    unsafe { ffi::sqlite3_db_release_memory(connection.handle()) };
}

/// Defines each unknown collation as one in which all texts are equal. The wrapper in `rusqlite` is
/// not used, because it panics on a name that is not UTF-8.
pub(in crate::engine) fn stub_collations(connection: &Connection) {
    type Text = *const c_void;
    extern "C" fn equal(_: *mut c_void, _: c_int, _: Text, _: c_int, _: Text) -> c_int {
        0
    }
    unsafe extern "C" fn add(_: *mut c_void, db: *mut ffi::sqlite3, _: c_int, name: *const c_char) {
        // SAFETY: SQLite passes its open handle and a C string, which the call copies.
        unsafe {
            let (encoding, no_data) = (ffi::SQLITE_UTF8, null_mut());
            ffi::sqlite3_create_collation_v2(db, name, encoding, no_data, Some(equal), None);
        }
    }
    // SAFETY: the handle is open, and the callback needs no data.
    unsafe { ffi::sqlite3_collation_needed(connection.handle(), null_mut(), Some(add)) };
}

/// Disables extension loading through the C API, which the build enables by default.
pub(super) fn forbid_extensions(connection: &Connection) {
    // SAFETY: as above. The call only clears a flag and cannot fail on an open connection.
    let code = unsafe { ffi::sqlite3_enable_load_extension(connection.handle(), 0) };
    assert_eq!(code, ffi::SQLITE_OK, "an open connection takes a flag");
}

/// Loads an extension library that the operator has configured.
pub(super) fn load_extension(connection: &Connection, path: &Path) -> Result<()> {
    // SAFETY: the operator vouches for the library. No user SQL runs while loading is enabled.
    let loaded = unsafe {
        connection.load_extension_enable()?;
        connection.load_extension(path, None::<&str>)
    };
    forbid_extensions(connection);
    loaded
}

/// Keeps a commit from moving pages, which it does in a database with `auto_vacuum=FULL`.
pub(in crate::engine) fn forbid_auto_vacuum(connection: &Connection) {
    extern "C" fn no_pages(_: *mut c_void, _: *const c_char, _: u32, _: u32, _: u32) -> u32 {
        0
    }
    // SAFETY: the handle is open, and the callback ignores its arguments.
    unsafe { ffi::sqlite3_autovacuum_pages(connection.handle(), Some(no_pages), null_mut(), None) };
}

/// Reads a counter of the connection that is calling an SQL function.
pub(super) fn read_counter<T>(
    context: &Context<'_>,
    read: impl FnOnce(&Connection) -> T,
) -> Result<T> {
    // SAFETY: the reference is dropped before this returns, so it does not outlive the function
    // call that SQLite is making; it is only read from.
    let connection = unsafe { context.get_connection()? };
    Ok(read(&connection))
}

/// Formats a number as SQLite does.
pub(super) fn number_as_text(context: &Context<'_>, number: ValueRef<'_>) -> Result<String> {
    // SAFETY: as above; the statement is done before this returns.
    let connection = unsafe { context.get_connection()? };
    let mut cast = connection.prepare_cached("SELECT CAST(?1 AS TEXT)")?;
    cast.query_row([number], |row| row.get(0))
}

/// Whether SQLite has this keyword, in any case.
pub(crate) fn is_keyword(word: &str) -> bool {
    let Ok(length) = c_int::try_from(word.len()) else { return false };
    // SAFETY: SQLite reads `length` bytes and keeps no pointer.
    unsafe { ffi::sqlite3_keyword_check(word.as_ptr().cast(), length) != 0 }
}
