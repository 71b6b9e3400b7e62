//! Implements `last_insert_rowid()`, `changes()` and `total_changes()` for clients that share a
//! connection.
//!
//! Each request or session counts as if it had a connection of its own. However, many clients send
//! related statements in separate requests, so a statement may call one of the first two functions
//! for a value that an earlier request has set. Returning 0, or the value of another client, would
//! store a wrong foreign key or skip an UPDATE, so such a call fails.
//!
//! The call is detected at run time. While a statement runs, each counter that the client has not
//! set holds a placeholder, which SQLite overwrites when it inserts or counts a row. The
//! replacement function fails if it finds the placeholder. This also covers calls in triggers,
//! views and default values. No placeholder outlives its statement.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use rusqlite::functions::FunctionFlags;
use rusqlite::{Connection, Error, Result};
use serde::{Deserialize, Serialize};

use super::raw;
use crate::common::os::lock;

/// The value of a counter that is not set. No count is negative, and an application is very
/// unlikely to choose this row id.
const PLACEHOLDER: i64 = -0x5175_6f72_6c69_7465;

/// A value that SQLite keeps on a connection from one statement to the next.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Counter {
    RowId,
    Changes,
}

const COUNTERS: [Counter; 2] = [Counter::RowId, Counter::Changes];

/// Where the value of a counter comes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CounterOrigin {
    /// The client has set the value that is on the connection.
    #[default]
    Own,
    /// The client has not set the value, so a statement that reads it fails. The alias is in the
    /// tokens of sessions that began on a leader of release 0.7.0.
    #[serde(alias = "Unset")]
    Unknown,
}

/// The origins of `last_insert_rowid()` and `changes()`, in this order.
pub(crate) type CounterOrigins = [CounterOrigin; 2];

/// The origins at the start of a request, or of a session that may last for only one request.
pub(crate) const UNSET_COUNTERS: CounterOrigins = [CounterOrigin::Unknown; 2];

/// The state shared between the replaced SQL functions and the code that runs statements.
#[derive(Default)]
pub(in crate::engine) struct ChangeCounters {
    /// SQLite's `total_changes()` for the connection when the request began.
    total_before: AtomicU64,
    /// Set while a session's statement runs. It then takes precedence over `total_before`.
    session_totals: Mutex<Option<SessionTotals>>,
    observed: Mutex<Observed>,
}

/// The origins of the counters, and what statements have done with them.
#[derive(Default)]
struct Observed {
    origins: CounterOrigins,
    /// Whether a call has failed because the counter's value is unknown.
    has_refused: bool,
}

/// A session's `total_changes()` before its running statement.
#[derive(Clone, Copy)]
pub(super) struct SessionTotals {
    pub(super) total_changes: u64,
    /// SQLite's `total_changes()` for the connection before that statement.
    pub(super) total_before: u64,
}

/// Observes one statement. Drop it after the statement has been reset.
pub(super) struct CounterWatch<'c> {
    counters: &'c ChangeCounters,
    connection: &'c Connection,
}

impl Counter {
    fn function(self) -> &'static str {
        match self {
            Self::RowId => "last_insert_rowid",
            Self::Changes => "changes",
        }
    }

    fn get(self, connection: &Connection) -> i64 {
        match self {
            Self::RowId => connection.last_insert_rowid(),
            Self::Changes => connection.changes().cast_signed(),
        }
    }

    fn set(self, connection: &Connection, value: i64) {
        match self {
            Self::RowId => raw::set_last_insert_rowid(connection, value),
            Self::Changes => raw::set_changes(connection, value.cast_unsigned()),
        }
    }

    fn refusal(self) -> Error {
        let message = format!(
            "the value of {}() is unknown, because no statement of this request or session has \
             set it. Send this statement in one request or transaction with the write that sets \
             the value, or use the value in that write's response",
            self.function()
        );
        Error::UserFunctionError(message.into())
    }
}

impl ChangeCounters {
    /// Replaces the built-in functions.
    pub(in crate::engine) fn install(connection: &Connection) -> Result<Arc<Self>> {
        let counters = Arc::new(Self::default());
        let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
        for counter in COUNTERS {
            let source = Arc::clone(&counters);
            connection.create_scalar_function(counter.function(), 0, flags, move |context| {
                let value = raw::read_counter(context, |connection| counter.get(connection))?;
                let mut observed = lock(&source.observed);
                if value != PLACEHOLDER || observed.origins[counter as usize] == CounterOrigin::Own
                {
                    return Ok(value);
                }
                observed.has_refused = true;
                Err(counter.refusal())
            })?;
        }
        let source = Arc::clone(&counters);
        connection.create_scalar_function("total_changes", 0, flags, move |context| {
            let total = raw::read_counter(context, Connection::total_changes)?;
            if let Some(SessionTotals { total_changes, total_before }) =
                *lock(&source.session_totals)
            {
                return Ok(total_changes.saturating_add(total - total_before).cast_signed());
            }
            Ok(total.saturating_sub(source.total_before.load(Ordering::Relaxed)).cast_signed())
        })?;
        Ok(counters)
    }

    /// Starts the counts of one request at 0.
    pub(in crate::engine) fn start(&self, connection: &Connection, origins: CounterOrigins) {
        self.total_before.store(connection.total_changes(), Ordering::Relaxed);
        for counter in COUNTERS {
            counter.set(connection, 0);
        }
        self.set_origins(origins);
    }

    /// Sets where the counters come from, and forgets what earlier statements have read.
    pub(in crate::engine) fn set_origins(&self, origins: CounterOrigins) {
        *lock(&self.observed) = Observed { origins, has_refused: false };
    }

    pub(super) fn origins(&self) -> CounterOrigins {
        lock(&self.observed).origins
    }

    /// Whether the last statement has failed because of an unknown counter.
    pub(super) fn has_refused(&self) -> bool {
        lock(&self.observed).has_refused
    }

    pub(super) fn set_session_totals(&self, session_totals: Option<SessionTotals>) {
        *lock(&self.session_totals) = session_totals;
    }

    /// The number of rows that the request has changed, including through triggers and cascades.
    pub(in crate::engine) fn total(&self, connection: &Connection) -> u64 {
        connection.total_changes().saturating_sub(self.total_before.load(Ordering::Relaxed))
    }

    /// Prepares the counters for a statement. Returns `None` if there is nothing to observe.
    pub(super) fn watch<'c>(&'c self, connection: &'c Connection) -> Option<CounterWatch<'c>> {
        let mut observed = lock(&self.observed);
        observed.has_refused = false;
        if observed.origins == CounterOrigins::default() {
            return None;
        }
        for counter in COUNTERS {
            if observed.origins[counter as usize] == CounterOrigin::Unknown {
                counter.set(connection, PLACEHOLDER);
            }
        }
        Some(CounterWatch { counters: self, connection })
    }
}

impl Drop for CounterWatch<'_> {
    fn drop(&mut self) {
        let Observed { origins, has_refused } = &mut *lock(&self.counters.observed);
        for counter in COUNTERS {
            let origin = &mut origins[counter as usize];
            if *origin == CounterOrigin::Own {
                continue;
            }
            // A write that has failed on reading a counter sets `changes()` to 0. A retry must not
            // mistake that 0 for the unknown value.
            if *has_refused || counter.get(self.connection) == PLACEHOLDER {
                counter.set(self.connection, 0);
            } else {
                *origin = CounterOrigin::Own;
            }
        }
    }
}
