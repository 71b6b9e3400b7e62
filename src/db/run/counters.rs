//! `changes()` and `total_changes()`. They count as if each request or session had a connection of
//! its own.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use rusqlite::functions::FunctionFlags;
use rusqlite::{Connection, Result};

use super::raw;
use crate::os::lock;

/// The state shared between the overridden SQL functions and the applier.
#[derive(Default)]
pub(in crate::db) struct ChangeCounters {
    changes_asked: AtomicBool,
    /// The connection's total when the request began.
    total_before: AtomicU64,
    session_totals: Mutex<Option<SessionTotals>>,
}

/// A session's total before its running statement.
#[derive(Clone, Copy)]
pub(super) struct SessionTotals {
    pub(super) total_changes: u64,
    /// The connection's total at that time.
    pub(super) total_before: u64,
}

impl ChangeCounters {
    /// Overrides the built-in functions.
    pub(in crate::db) fn install(connection: &Connection) -> Result<Arc<Self>> {
        let counters = Arc::new(Self::default());
        let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
        let source = Arc::clone(&counters);
        connection.create_scalar_function("changes", 0, flags, move |context| {
            source.changes_asked.store(true, Ordering::Relaxed);
            Ok(raw::changes(context)?.0.cast_signed())
        })?;
        let source = Arc::clone(&counters);
        connection.create_scalar_function("total_changes", 0, flags, move |context| {
            let (_, total) = raw::changes(context)?;
            if let Some(SessionTotals { total_changes, total_before }) =
                *lock(&source.session_totals)
            {
                return Ok(total_changes.saturating_add(total - total_before).cast_signed());
            }
            Ok(total.saturating_sub(source.total_before.load(Ordering::Relaxed)).cast_signed())
        })?;
        Ok(counters)
    }

    /// Starts the counts of one request.
    pub(in crate::db) fn start(&self, connection: &Connection) {
        self.total_before.store(connection.total_changes(), Ordering::Relaxed);
        self.changes_asked.store(false, Ordering::Relaxed);
    }

    pub(super) fn set_session_totals(&self, session_totals: Option<SessionTotals>) {
        *lock(&self.session_totals) = session_totals;
    }

    /// The rows that the request has changed, with those of triggers and cascades.
    pub(in crate::db) fn total(&self, connection: &Connection) -> u64 {
        connection.total_changes().saturating_sub(self.total_before.load(Ordering::Relaxed))
    }

    /// Whether the request has used `changes()`.
    pub(in crate::db) fn were_changes_asked(&self) -> bool {
        self.changes_asked.load(Ordering::Relaxed)
    }
}
