//! Socket writes with the timeouts for slow clients, used for both plain and TLS responses.

use std::io::{self, ErrorKind, IoSlice, Write};
use std::time::Instant;

use super::counters::{Count, Tally};
use super::pace::Pace;
use super::registry::Link;

/// A short-lived writer for one connection.
pub(super) struct Writing<'s> {
    pub(super) link: &'s Link,
    pub(super) tally: &'s Tally,
    pub(super) pace: &'s mut Pace,
    /// Polled after each incomplete write. Returning false cancels the write.
    pub(super) is_wanted: &'s dyn Fn() -> bool,
}

impl Writing<'_> {
    /// Sends all of `parts`, in one write if possible.
    pub(super) fn write_all_parts(&mut self, mut parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        IoSlice::advance_slices(&mut parts, 0);
        while !parts.is_empty() {
            let count = self.write_vectored(parts)?;
            IoSlice::advance_slices(&mut parts, count);
        }
        Ok(())
    }
}

impl Write for Writing<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    /// Sends at least one byte. Fails with `TimedOut` for a slow client, `Interrupted` if
    /// cancelled.
    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        let all: usize = parts.iter().map(|part| part.len()).sum();
        loop {
            let began = Instant::now();
            let count = match (&self.link.socket).write_vectored(parts) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(count) => count,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
                Err(error) => return Err(error),
            };
            self.tally.add(Count::BytesOut, count as u64);
            let keeps_up = self.pace.keeps_up(began.elapsed(), count);
            if count == all {
                return Ok(count);
            }
            if !keeps_up {
                self.tally.one(Count::WriteTimeouts);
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
