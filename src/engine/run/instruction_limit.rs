//! The progress handler of write connections, which limits a write's duration in SQLite VM
//! instructions rather than seconds.
//!
//! Unlike a time limit, this gives a statement the same outcome on every node and at every replay.
//!
//! The handler also interrupts a statement at shutdown, on a kill, when its client disconnects and
//! when memory is refused. Only the instruction limit is deterministic, so `take_exceeded`
//! distinguishes it from those causes.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use rusqlite::{Connection, Result};

use super::meanwhile;
use crate::common::os::lock;
use crate::engine::running;

/// Instructions between limit checks: about 10 microseconds of work.
const PERIOD: u64 = 1_000;

/// Default instruction limit per statement: minutes of work, during which other writes wait.
const DEFAULT_MAX: u64 = 20_000_000_000;

/// Periods between two checks for a disconnected client: about 40 ms. Each is a system call.
const PERIODS_PER_POLL: u64 = 4_096;

/// After this many periods (about 40 ms), a request counts as long, and the requests batched after
/// it return to their queue.
const LONG_REQUEST_PERIODS: u64 = 4_096;

/// Returns true once a statement's client has disconnected.
pub(crate) type IsGone = Arc<dyn Fn() -> bool + Send + Sync>;

/// A handle that permanently interrupts the write connection at shutdown.
#[derive(Clone, Default)]
pub struct Interrupter(Arc<AtomicBool>);

impl Interrupter {
    /// Fails the running statement with a fault within a millisecond, and all later ones too.
    pub fn interrupt(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The instruction counter of one write connection.
#[derive(Default)]
pub(in crate::engine) struct InstructionMeter {
    /// The periods that the current statement may still run.
    left: AtomicU64,
    /// The periods that all statements have run so far.
    passed: AtomicU64,
    is_exceeded: AtomicBool,
    interrupter: Interrupter,
    is_gone: Mutex<Option<IsGone>>,
}

impl InstructionMeter {
    /// Installs the meter as the connection's progress handler.
    pub(super) fn install(
        connection: &mut Connection,
        interrupter: Interrupter,
    ) -> Result<Arc<Self>> {
        let meter = Arc::new(Self { interrupter, ..Self::default() });
        meter.start(0);
        let counted = Arc::clone(&meter);
        let period = i32::try_from(PERIOD).expect("a thousand fits");
        connection.progress_handler(period, Some(move || counted.tick()))?;
        Ok(meter)
    }

    /// Resets the instruction budget. 0 means the default. Call it before every statement, or the
    /// statement gets only what the previous one left.
    pub(in crate::engine) fn start(&self, instructions_max: u64) {
        let max = if instructions_max == 0 { DEFAULT_MAX } else { instructions_max };
        self.left.store(max.div_ceil(PERIOD), Ordering::Relaxed);
        // Pause here too, because the short statements of a script never reach the progress
        // handler.
        meanwhile::pause();
    }

    pub(in crate::engine) fn periods(&self) -> u64 {
        self.passed.load(Ordering::Relaxed)
    }

    /// Whether requests have run so long since the count was `periods` that no more should join
    /// their batch.
    pub(in crate::engine) fn is_long_since(&self, periods: u64) -> bool {
        // The count starts again at 0 if the connection was reopened in the meantime.
        self.periods().saturating_sub(periods) >= LONG_REQUEST_PERIODS
    }

    /// Sets the check that interrupts the next statements if their client disconnects.
    pub(in crate::engine) fn watch_client(&self, is_gone: Option<IsGone>) {
        *lock(&self.is_gone) = is_gone;
    }

    /// Whether the last `SQLITE_INTERRUPT` came from the instruction limit. That is an outcome,
    /// while shutdown and other local causes are faults.
    pub(in crate::engine) fn take_exceeded(&self) -> bool {
        self.is_exceeded.swap(false, Ordering::Relaxed)
    }

    /// Counts one period. Returns true if the statement must be interrupted.
    fn tick(&self) -> bool {
        meanwhile::run();
        meanwhile::pause();
        self.passed.fetch_add(1, Ordering::Relaxed);
        if crate::common::memory::is_refused() {
            return true;
        }
        let left = self.left.load(Ordering::Relaxed);
        let is_gone = || lock(&self.is_gone).as_ref().is_some_and(|is_gone| is_gone());
        let is_due = left.is_multiple_of(PERIODS_PER_POLL);
        if self.interrupter.0.load(Ordering::Relaxed)
            || running::must_stop()
            || (is_due && is_gone())
        {
            self.is_exceeded.store(false, Ordering::Relaxed);
            return true;
        }
        if left == 0 {
            self.is_exceeded.store(true, Ordering::Relaxed);
            return true;
        }
        self.left.store(left - 1, Ordering::Relaxed);
        false
    }
}
