//! Implements `last_insert_rowid()`, `changes()` and `total_changes()` for clients that share a
//! connection.
//!
//! Each request or session counts as if it had a connection of its own. However, many clients send
//! related statements in separate requests, so a statement may call one of the first two functions
//! for a value that an earlier request has set. Returning 0 would then store a wrong foreign key,
//! or skip an UPDATE.
//!
//! Such a call is detected at run time. While a statement runs, each counter that the client has
//! not set holds a placeholder, which SQLite overwrites when it inserts or counts a row. If the
//! replacement function finds the placeholder, the [`CounterOrigin`] decides the result. This also
//! covers calls in triggers, views and default values. No placeholder outlives its statement.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use rusqlite::functions::FunctionFlags;
use rusqlite::{Connection, Error, Result};
use serde::{Deserialize, Serialize};

use super::raw;
use super::state_warning::{StateWarning, StateWarnings};
use crate::common::os::lock;
use crate::engine::db::sql::class::StatementClass;
use crate::engine::db::sql::lexer::non_blank;
use crate::engine::db::sql::scan;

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
    /// The value is 0, as on a new connection. A statement that reads it gets a warning.
    Unset,
    /// An earlier request has left this value. Writes see it, and queries see 0, as in rqlite.
    Earlier(i64),
    /// An earlier request may have set the value, but it is lost. A write that reads it fails.
    Unknown,
}

/// The origins of `last_insert_rowid()` and `changes()`, in this order.
pub(crate) type CounterOrigins = [CounterOrigin; 2];

/// The values of both counters, if they are known.
pub(crate) type CounterValues = [Option<i64>; 2];

/// The state shared between the replaced SQL functions and the code that runs statements.
#[derive(Default)]
pub(in crate::engine::db) struct ChangeCounters {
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
    /// What each function returns instead of the placeholder. `None` makes the call fail.
    substitutes: CounterValues,
    /// Whether the running statement has read the substitute.
    was_read: [bool; 2],
    /// Whether a call has failed because the counter's value is unknown.
    has_refused: bool,
    warnings: StateWarnings,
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
    sql: &'c str,
    class: StatementClass,
    is_write: bool,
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

    /// Whether the statement's own text calls the function before any RETURNING, so that the call
    /// can affect what is stored. Indirect calls do not count, because a trigger that logs
    /// `changes()` must not make every write to its table fail.
    fn is_requested_by(self, sql: &str) -> bool {
        if !scan::contains(sql, self.function()) {
            return false;
        }
        let mut tokens = non_blank(sql).take_while(|token| !token.is_word("RETURNING"));
        while let Some(token) = tokens.next() {
            if token.name().is_some_and(|name| name.eq_ignore_ascii_case(self.function()))
                && tokens.clone().take(2).map(|token| token.text).eq(["(", ")"])
            {
                return true;
            }
        }
        false
    }

    fn refusal(self) -> Error {
        let message = format!(
            "the value of {}() is unknown, because the client has closed its session, the \
             leader has changed or restarted, or a file was loaded. Send this statement in one request or transaction \
             with the write that sets the value, or use the value in that write's response",
            self.function()
        );
        Error::UserFunctionError(message.into())
    }
}

impl ChangeCounters {
    /// Replaces the built-in functions.
    pub(in crate::engine::db) fn install(connection: &Connection) -> Result<Arc<Self>> {
        let counters = Arc::new(Self::default());
        let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
        for counter in COUNTERS {
            let source = Arc::clone(&counters);
            connection.create_scalar_function(counter.function(), 0, flags, move |context| {
                let value = raw::read_counter(context, |connection| counter.get(connection))?;
                let mut observed = lock(&source.observed);
                let index = counter as usize;
                if value != PLACEHOLDER || observed.origins[index] == CounterOrigin::Own {
                    return Ok(value);
                }
                observed.was_read[index] = true;
                observed.substitutes[index].ok_or_else(|| counter.refusal())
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
    pub(in crate::engine::db) fn start(&self, connection: &Connection, origins: CounterOrigins) {
        self.total_before.store(connection.total_changes(), Ordering::Relaxed);
        for counter in COUNTERS {
            counter.set(connection, 0);
        }
        self.set_origins(origins);
    }

    /// Sets where the counters come from, and forgets what earlier statements have read.
    pub(in crate::engine::db) fn set_origins(&self, origins: CounterOrigins) {
        *lock(&self.observed) = Observed { origins, ..Observed::default() };
    }

    pub(super) fn origins(&self) -> CounterOrigins {
        lock(&self.observed).origins
    }

    /// The values that the request has set.
    pub(in crate::engine::db) fn own_values(&self, connection: &Connection) -> CounterValues {
        let origins = self.origins();
        COUNTERS.map(|counter| {
            (origins[counter as usize] == CounterOrigin::Own).then(|| counter.get(connection))
        })
    }

    pub(in crate::engine::db) fn take_warnings(&self) -> StateWarnings {
        std::mem::take(&mut lock(&self.observed).warnings)
    }

    /// Whether a statement has failed because of an unknown counter since the origins were set.
    pub(super) fn has_refused(&self) -> bool {
        lock(&self.observed).has_refused
    }

    pub(super) fn set_session_totals(&self, session_totals: Option<SessionTotals>) {
        *lock(&self.session_totals) = session_totals;
    }

    /// The number of rows that the request has changed, including through triggers and cascades.
    pub(in crate::engine::db) fn total(&self, connection: &Connection) -> u64 {
        connection.total_changes().saturating_sub(self.total_before.load(Ordering::Relaxed))
    }

    /// Prepares the counters for a statement. Returns `None` if there is nothing to observe.
    pub(super) fn watch<'c>(
        &'c self,
        connection: &'c Connection,
        (sql, class): (&'c str, StatementClass),
        is_write: bool,
    ) -> Option<CounterWatch<'c>> {
        let mut observed = lock(&self.observed);
        if observed.origins == CounterOrigins::default() {
            return None;
        }
        for counter in COUNTERS {
            observed.substitutes[counter as usize] = match observed.origins[counter as usize] {
                CounterOrigin::Own => continue,
                CounterOrigin::Earlier(value) if is_write => Some(value),
                CounterOrigin::Unknown if is_write && counter.is_requested_by(sql) => None,
                _ => Some(0),
            };
            counter.set(connection, PLACEHOLDER);
        }
        Some(CounterWatch { counters: self, connection, sql, class, is_write })
    }
}

impl Drop for CounterWatch<'_> {
    fn drop(&mut self) {
        let Observed { origins, substitutes, was_read, has_refused, warnings } =
            &mut *lock(&self.counters.observed);
        let was_read = std::mem::take(was_read);
        let is_refused =
            was_read.iter().zip(substitutes).any(|(read, value)| *read && value.is_none());
        *has_refused |= is_refused;
        for counter in COUNTERS {
            let (origin, was_read) = (&mut origins[counter as usize], was_read[counter as usize]);
            if *origin == CounterOrigin::Own {
                continue;
            }
            // The statement has failed on reading an unknown counter, which has set `changes()`
            // to 0. Keep the origin, so that a retry does not mistake that 0 for the lost value.
            if is_refused {
                counter.set(self.connection, 0);
                continue;
            }
            // The value from an earlier request that becomes this request's own, if any.
            let mut adopted = None;
            match *origin {
                _ if !was_read => {}
                CounterOrigin::Earlier(value) if self.is_write => {
                    warnings.add(StateWarning::EarlierCounter);
                    // Later statements of the request get the value that this statement has read.
                    adopted = counter.is_requested_by(self.sql).then_some(value);
                }
                CounterOrigin::Unset if !counter.is_requested_by(self.sql) => {}
                _ => warnings.add(StateWarning::UnsetCounter),
            }
            if counter.get(self.connection) != PLACEHOLDER {
                *origin = CounterOrigin::Own;
                continue;
            }
            counter.set(self.connection, adopted.unwrap_or(0));
            if adopted.is_some() {
                *origin = CounterOrigin::Own;
            } else if counter == Counter::RowId && self.class == StatementClass::Insert {
                // After INSERT OR IGNORE, a program may rely on 0 to mean that no row was inserted.
                *origin = CounterOrigin::Unset;
            }
        }
    }
}
