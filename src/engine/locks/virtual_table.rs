//! The read-only virtual table through which SQL reads the cluster's locks.
//!
//! Locks are records in the cluster state (a small replicated map outside the database). The table
//! is eponymous (see SQLite's `vtab.html`), so it exists on each connection without appearing in
//! the schema. Each cursor copies the locks when it is opened.

#![allow(unsafe_code, reason = "rusqlite's traits demand that SQLite's struct comes first")]

use std::borrow::Cow;
use std::ffi::{CStr, c_int};
use std::sync::{Arc, Mutex};

use rusqlite::vtab::{
    Context, Filters, IndexInfo, Module, VTab, VTabConfig, VTabConnection, VTabCursor,
};
use rusqlite::{Connection, Result, ffi};

use super::records::Lock;
use crate::common::os;
use crate::common::settings::ClusterState;

const COLUMNS: &CStr = c"CREATE TABLE x(name TEXT, holder TEXT, token TEXT, fence INTEGER, \
    lease INTEGER, renewed INTEGER, kept_until INTEGER)";

/// The cluster state whose locks a connection shows, and whether SQL has read them.
#[derive(Clone, Default)]
pub(crate) struct SeenLocks {
    pub(super) state: Option<Arc<ClusterState>>,
    pub(super) was_read: bool,
}

pub(super) fn install(
    connection: &Connection,
    name: &str,
    seen: &Arc<Mutex<SeenLocks>>,
) -> Result<()> {
    const MODULE: Module<LockTable> = Module::eponymous_only_module();
    connection.create_module(name, &MODULE, Some(Arc::clone(seen)))
}

#[repr(C)]
struct LockTable {
    base: ffi::sqlite3_vtab,
    seen: Arc<Mutex<SeenLocks>>,
}

// SAFETY: only SQLite uses the pointers in its struct, on the thread that has the connection.
unsafe impl Send for LockTable {}

// SAFETY: the struct is `repr(C)` and begins with SQLite's.
unsafe impl VTab for LockTable {
    type Aux = Arc<Mutex<SeenLocks>>;
    type Cursor<'t> = LockCursor;

    fn connect(
        connection: &mut VTabConnection,
        seen: Option<&Self::Aux>,
        _: &str,
        _: &str,
        _: &str,
        _: &[&str],
    ) -> Result<(Cow<'static, CStr>, Self)> {
        connection.config(VTabConfig::Innocuous)?;
        let seen = seen.cloned().unwrap_or_default();
        Ok((COLUMNS.into(), Self { base: ffi::sqlite3_vtab::default(), seen }))
    }

    /// There are few rows, so SQLite filters them.
    fn best_index(&self, _: &mut IndexInfo) -> Result<bool> {
        Ok(true)
    }

    fn open(&self) -> Result<LockCursor> {
        let mut seen = os::lock(&self.seen);
        seen.was_read = true;
        let rows = seen.state.iter().flat_map(|state| state.all()).collect();
        Ok(LockCursor { rows, ..LockCursor::default() })
    }
}

#[derive(Default)]
#[repr(C)]
struct LockCursor {
    base: ffi::sqlite3_vtab_cursor,
    rows: Vec<(String, Lock)>,
    position: u32,
}

// SAFETY: as for `LockTable`.
unsafe impl VTabCursor for LockCursor {
    fn filter(&mut self, _: c_int, _: Option<&CStr>, _: &Filters<'_>) -> Result<()> {
        self.position = 0;
        Ok(())
    }

    fn next(&mut self) -> Result<()> {
        self.position += 1;
        Ok(())
    }

    fn eof(&self) -> bool {
        self.position as usize >= self.rows.len()
    }

    fn column(&self, context: &mut Context, column: c_int) -> Result<()> {
        let Some((name, lock)) = self.rows.get(self.position as usize) else { return Ok(()) };
        match column {
            0 => context.set_result(name.as_str()),
            1 => context.set_result(lock.holder.as_deref()),
            2 => context.set_result(lock.token.as_str()),
            3 => context.set_result(lock.fence),
            4 => context.set_result(lock.lease),
            5 => context.set_result(lock.renewed),
            _ => context.set_result(lock.kept_until),
        }
    }

    fn rowid(&self) -> Result<i64> {
        Ok(self.position.into())
    }
}
