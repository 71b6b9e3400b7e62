//! The queue through which log lines reach the thread that writes them. A separate thread is needed
//! because stderr may be redirected to a disk that hangs.
//!
//! A caller normally waits until its line has been written, so that a crash loses no lines. If a
//! write takes too long, callers stop waiting. Lines are then buffered in memory up to a limit, and
//! any further lines are dropped and counted.

use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::common::os;

/// The buffer limit while the output is blocked, enough for several hundred lines. Later lines are
/// only counted.
const BYTES_MAX: usize = 64 << 10;

#[derive(Default)]
pub(super) struct LogQueue {
    state: Mutex<QueueState>,
    /// Signalled when a line has been queued.
    filled: Condvar,
    /// Signalled when a line has been written.
    written: Condvar,
}

#[derive(Default)]
struct QueueState {
    lines: VecDeque<String>,
    bytes: usize,
    /// The number of lines queued so far.
    queued: u64,
    /// The number of lines written so far.
    written: u64,
    /// The number of dropped lines that have not been reported yet.
    dropped: u64,
    /// When the write in progress began.
    writing_since: Option<Instant>,
    /// Whether a caller has stopped waiting, and the queue has not been empty since.
    is_behind: bool,
}

impl LogQueue {
    /// Queues a line, and waits until it is written unless the output is blocked.
    pub(super) fn push(&self, line: String, write_time_max: Duration) {
        let mut state = os::lock(&self.state);
        let is_behind = state.is_behind;
        if is_behind && state.bytes > BYTES_MAX {
            state.dropped += 1;
            return;
        }
        state.bytes += line.len();
        state.queued += 1;
        state.lines.push_back(line);
        drop(state);
        self.filled.notify_one();
        if !is_behind {
            self.flush(write_time_max);
        }
    }

    /// Waits until all lines queued so far are written, or until a single write has kept this call
    /// waiting for `write_time_max`.
    pub(super) fn flush(&self, write_time_max: Duration) {
        let mut state = os::lock(&self.state);
        let (wanted, began) = (state.queued, Instant::now());
        while state.written < wanted {
            let taken =
                state.writing_since.map_or(Duration::ZERO, |since| since.max(began).elapsed());
            let Some(left) = write_time_max.checked_sub(taken) else {
                state.is_behind = true;
                return;
            };
            state =
                self.written.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Waits for the next line and passes it to `write`, together with the number of dropped lines
    /// to report after it.
    pub(super) fn write_next(&self, write: impl FnOnce(&str, u64)) {
        let waited = self.filled.wait_while(os::lock(&self.state), |state| state.lines.is_empty());
        let mut state = waited.unwrap_or_else(PoisonError::into_inner);
        let line = state.lines.pop_front().unwrap_or_default();
        let dropped = if state.lines.is_empty() { std::mem::take(&mut state.dropped) } else { 0 };
        state.bytes -= line.len();
        state.writing_since = Some(Instant::now());
        drop(state);
        write(&line, dropped);
        let mut state = os::lock(&self.state);
        state.written += 1;
        state.writing_since = None;
        state.is_behind &= !state.lines.is_empty();
        self.written.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocked_output_does_not_block_callers_and_drops_are_counted() {
        let (queue, (unblock, blocked)) = (LogQueue::default(), crossbeam_channel::bounded(0));
        let line = |number: usize| format!("{number:01024}");
        std::thread::scope(|scope| {
            scope.spawn(|| queue.write_next(|_, _| blocked.recv().unwrap()));
            (0..100).for_each(|number| queue.push(line(number), Duration::from_millis(1)));
            // The last flush waits its full time, however long the output has been blocked.
            let (began, wait) = (Instant::now(), Duration::from_millis(1));
            queue.flush(wait);
            let waited = began.elapsed();
            unblock.send(()).unwrap();
            assert!(waited >= wait);
        });
        for number in 1..=65 {
            let expected = (line(number), if number == 65 { 34 } else { 0 });
            queue.write_next(|text, dropped| assert_eq!((text.to_owned(), dropped), expected));
        }
        assert!(!os::lock(&queue.state).is_behind);
    }
}
