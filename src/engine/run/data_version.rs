//! Replaces `PRAGMA data_version` and `pragma_data_version` with a value that depends only on the
//! data.
//!
//! SQLite counts the commits that one connection has noticed. A client's queries run on many
//! connections, so the client could get the same number before and after a change. Here the value
//! is the index of the last log entry that changed the data. A reader records it when it takes its
//! snapshot (in `cache::file`). The draft, in which the leader runs writes, records it when a
//! request begins (`Draft::data_version`).
//!
//! Only the results of user SQL are replaced. FTS5 also runs the pragma, and still gets SQLite's
//! value.

#![allow(unsafe_code, reason = "rusqlite's traits demand that SQLite's struct comes first")]

use std::borrow::Cow;
use std::ffi::{CStr, c_int};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use rusqlite::vtab::{Context, Filters, IndexInfo, Module, VTab, VTabConnection, VTabCursor};
use rusqlite::{Connection, Result, Statement, ffi};

use crate::engine::sql::class::StatementClass;

/// The value for one connection.
#[derive(Default)]
pub(in crate::engine) struct DataVersion {
    value: AtomicI64,
    was_read: AtomicBool,
}

impl DataVersion {
    /// Replaces the built-in table `pragma_data_version`.
    pub(super) fn install(self: &Arc<Self>, connection: &Connection) -> Result<()> {
        const MODULE: Module<VersionTable> = Module::eponymous_only_module();
        connection.create_module("pragma_data_version", &MODULE, Some(Arc::clone(self)))
    }

    pub(in crate::engine) fn set(&self, value: i64) {
        self.value.store(value, Ordering::Relaxed);
        self.was_read.store(false, Ordering::Relaxed);
    }

    /// Returns the value. Call this only while the statement runs, because a reader has no snapshot
    /// before that.
    pub(super) fn read(&self) -> i64 {
        self.was_read.store(true, Ordering::Relaxed);
        self.value.load(Ordering::Relaxed)
    }

    /// Whether SQL has read the value since it was set.
    pub(in crate::engine) fn was_read(&self) -> bool {
        self.was_read.load(Ordering::Relaxed)
    }
}

/// Whether the statement is `PRAGMA data_version`. SQLite names the result column after the pragma.
pub(super) fn is_pragma(compiled: &Statement<'_>, class: StatementClass) -> bool {
    class == StatementClass::Pragma && compiled.column_name(0) == Ok("data_version")
}

#[repr(C)]
struct VersionTable {
    base: ffi::sqlite3_vtab,
    version: Arc<DataVersion>,
}

// SAFETY: only SQLite uses the pointers in its struct, on the thread that has the connection.
unsafe impl Send for VersionTable {}

// SAFETY: the struct is `repr(C)` and begins with SQLite's.
unsafe impl VTab for VersionTable {
    type Aux = Arc<DataVersion>;
    type Cursor<'t> = VersionCursor;

    fn connect(
        _: &mut VTabConnection,
        version: Option<&Self::Aux>,
        _: &str,
        _: &str,
        _: &str,
        _: &[&str],
    ) -> Result<(Cow<'static, CStr>, Self)> {
        let version = Arc::clone(version.expect("`install` passes it"));
        let table = Self { base: ffi::sqlite3_vtab::default(), version };
        Ok((c"CREATE TABLE x(data_version)".into(), table))
    }

    fn best_index(&self, plan: &mut IndexInfo) -> Result<bool> {
        plan.set_estimated_cost(1.0);
        Ok(true)
    }

    /// SQLite has begun the statement's transaction by now.
    fn open(&self) -> Result<VersionCursor> {
        Ok(VersionCursor { value: self.version.read(), ..VersionCursor::default() })
    }
}

#[derive(Default)]
#[repr(C)]
struct VersionCursor {
    base: ffi::sqlite3_vtab_cursor,
    value: i64,
    is_done: bool,
}

// SAFETY: as for `VersionTable`.
unsafe impl VTabCursor for VersionCursor {
    fn filter(&mut self, _: c_int, _: Option<&CStr>, _: &Filters<'_>) -> Result<()> {
        self.is_done = false;
        Ok(())
    }

    fn next(&mut self) -> Result<()> {
        self.is_done = true;
        Ok(())
    }

    fn eof(&self) -> bool {
        self.is_done
    }

    fn column(&self, context: &mut Context, _: c_int) -> Result<()> {
        context.set_result(self.value)
    }

    fn rowid(&self) -> Result<i64> {
        Ok(1)
    }
}
