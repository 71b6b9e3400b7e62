//! Socket writes that enforce the timeouts for slow clients. `http::stream` uses them for both
//! unencrypted and TLS responses.
//!
//! A response fails if the client stalls for too long, or if its average rate is too low. Only time
//! spent waiting for the client counts, not time spent generating the response.

use std::io::{self, ErrorKind, IoSlice, Write};
use std::time::{Duration, Instant};

use super::counters::Count;
use super::limits::{Limits, WRITE_POLL_EVERY};
use super::registry::ClientSocket;
use crate::common::os::SendWindow;

/// A short-lived writer for one connection.
pub(super) struct TimedWriter<'s> {
    pub(super) socket: &'s ClientSocket,
    pub(super) timeout: &'s mut WriteTimeout,
    pub(super) window: Option<&'s mut SendWindow>,
    /// Polled after each incomplete write. Returning false cancels the write.
    pub(super) is_wanted: &'s dyn Fn() -> bool,
}

impl TimedWriter<'_> {
    fn write_within_window(&mut self, parts: &[IoSlice<'_>], total: usize) -> io::Result<usize> {
        let mut socket = &self.socket.tcp;
        let Some(window) = &mut self.window else { return socket.write_vectored(parts) };
        let allowed =
            window.reserve(socket, total, WRITE_POLL_EVERY).ok_or(ErrorKind::WouldBlock)?;
        match parts.iter().find(|part| !part.is_empty()) {
            Some(first) if allowed < total => socket.write(&first[..allowed.min(first.len())]),
            Some(_) | None => socket.write_vectored(parts),
        }
    }
}

impl Write for TimedWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    /// Sends at least one byte. Fails with `TimedOut` for a slow client, `Interrupted` if
    /// cancelled.
    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        let total: usize = parts.iter().map(|part| part.len()).sum();
        loop {
            let began = Instant::now();
            let count = match self.write_within_window(parts, total) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(count) => count,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
                Err(error) => return Err(error),
            };
            self.socket.tally.add(Count::BytesOut, count as u64);
            let keeps_up = self.timeout.keeps_up(began.elapsed(), count);
            if count == total {
                return Ok(count);
            }
            if !keeps_up {
                self.socket.tally.increment(Count::WriteTimeouts);
                return Err(ErrorKind::TimedOut.into());
            }
            if !(self.is_wanted)() {
                return Err(ErrorKind::Interrupted.into());
            }
            if count > 0 {
                return Ok(count);
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Tracks the write rate of one response.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct WriteTimeout {
    stall_max: Duration,
    /// The minimum average rate, in bytes per second.
    rate_min: u64,
    /// Time since the client last accepted a byte.
    stalled: Duration,
    /// The total time spent in writes of this response.
    waited: Duration,
    bytes: u64,
}

impl WriteTimeout {
    pub(super) fn new(limits: &Limits) -> Self {
        let rate_min = limits.write_rate_min.max(1);
        Self { stall_max: limits.write_timeout, rate_min, ..Self::default() }
    }

    /// Resets the measurements for a new response.
    pub(super) fn begin(&mut self) {
        (self.stalled, self.waited, self.bytes) = (Duration::ZERO, Duration::ZERO, 0);
    }

    /// Records a write's duration and size. Returns false if the client is too slow.
    pub(super) fn keeps_up(&mut self, time: Duration, bytes: usize) -> bool {
        self.bytes += bytes as u64;
        self.waited += time;
        self.stalled = if bytes > 0 { Duration::ZERO } else { self.stalled + time };
        let allowed = self.stall_max + Duration::from_secs(self.bytes / self.rate_min);
        self.stalled < self.stall_max && self.waited < allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn timeout() -> WriteTimeout {
        let write_timeout = 10 * SECOND;
        WriteTimeout::new(&Limits { write_timeout, write_rate_min: 1000, ..Limits::default() })
    }

    #[test]
    fn client_may_stall_until_the_timeout() {
        let mut pace = timeout();
        assert!((0..9).all(|_| pace.keeps_up(SECOND, 0)));
        assert!(!pace.keeps_up(SECOND, 0));
        pace.begin();
        assert!(pace.keeps_up(SECOND, 0));
    }

    #[test]
    fn client_below_minimum_rate_times_out() {
        let mut pace = timeout();
        assert!((0..1000).all(|_| pace.keeps_up(SECOND, 1000)), "the least speed");
        pace.begin();
        let lasted = (0..1000).take_while(|_| pace.keeps_up(SECOND, 1)).count();
        assert_eq!(lasted, 9, "after the time that everybody has");
    }
}
