//! `changes()` and `total_changes()` for writes. They count as if each request had a connection of
//! its own.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use rusqlite::functions::FunctionFlags;
use rusqlite::{Connection, Result};

use super::raw;

/// The state shared between the overridden SQL functions and the applier.
#[derive(Default)]
pub(in crate::db) struct Counters {
    changes_asked: AtomicBool,
    /// The value of `changes()` before a statement of the server reset it.
    changes_kept: AtomicU64,
    /// The connection's total when the request began.
    total_before: AtomicU64,
}

impl Counters {
    /// Overrides the built-in functions.
    pub(super) fn install(connection: &Connection) -> Result<Arc<Self>> {
        let counters = Arc::new(Self::default());
        let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
        let source = Arc::clone(&counters);
        connection.create_scalar_function("changes", 0, flags, move |context| {
            source.changes_asked.store(true, Ordering::Relaxed);
            let kept = source.changes_kept.load(Ordering::Relaxed);
            let (count, _) = raw::changes(context)?;
            Ok(if count == 0 { kept } else { count }.cast_signed())
        })?;
        let source = Arc::clone(&counters);
        connection.create_scalar_function("total_changes", 0, flags, move |context| {
            let (_, total) = raw::changes(context)?;
            Ok(total.saturating_sub(source.total_before.load(Ordering::Relaxed)).cast_signed())
        })?;
        Ok(counters)
    }

    /// Starts the counts of one request.
    pub(in crate::db) fn start(&self, connection: &Connection) {
        self.total_before.store(connection.total_changes(), Ordering::Relaxed);
        self.changes_asked.store(false, Ordering::Relaxed);
        self.forget_changes();
    }

    /// The rows that the request has changed, with those of triggers and cascades.
    pub(in crate::db) fn total(&self, connection: &Connection) -> u64 {
        connection.total_changes().saturating_sub(self.total_before.load(Ordering::Relaxed))
    }

    /// Makes `changes()` return `count` in place of 0, until the user changes rows again.
    pub(in crate::db) fn keep_changes(&self, count: u64) {
        self.changes_kept.fetch_max(count, Ordering::Relaxed);
    }

    pub(in crate::db) fn forget_changes(&self) {
        self.changes_kept.store(0, Ordering::Relaxed);
    }

    /// Whether the request has used `changes()`.
    pub(in crate::db) fn were_changes_asked(&self) -> bool {
        self.changes_asked.load(Ordering::Relaxed)
    }
}
