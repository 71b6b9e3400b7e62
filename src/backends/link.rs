//! The network link to a target: its upload limit, and who waits while it is down.
//!
//! A request normally fails after a few quick attempts. While the link has a [`Waiter`], a bucket
//! repeats the request instead, so that a long transfer keeps what it has done.
//!
//! The upload of a full backup waits, but not that of a log file. A download does not wait if there
//! is another target. Nor does `-auto-restore` with `timeout` or `continue_on_failure`.
//!
//! The limit counts the bytes of all files in any second, but no headers and no downloads. A
//! command gets its input at that rate, and may buffer it.

use std::io::{self, Read};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::bucket::LearnedService;
use crate::os;
use crate::os::fs::File;
use crate::storage::durable;
use crate::storage::pacing::{APPENDED_PIECE_BYTES, WriteBehind};
use crate::util::stop::Stop;

/// A limited stream moves in at least this many steps a second. More would make tiny packets.
const STEPS_MIN: u64 = 20;

/// The largest step. It keeps a high rate close to its limit.
const STEP_BYTES_MAX: u64 = 64 << 10;

/// Is told about the link, again and again in an outage. Returns whether to go on waiting.
pub(crate) type Waiter = Arc<dyn Fn(LinkState<'_>) -> bool + Send + Sync>;

#[derive(Clone, Copy)]
pub(crate) enum LinkState<'a> {
    Moving,
    /// The connection is open, but shows no progress.
    Silent(&'a str),
    /// The quick attempts have failed.
    Broken(&'a str),
}

/// Clones share the limit and the waiter.
#[derive(Clone, Default)]
pub(crate) struct Link {
    /// In bytes per second.
    pub(crate) max_rate: Option<u64>,
    /// When the next step may be sent.
    next_step: Arc<Mutex<Option<Instant>>>,
    waiter: Arc<Mutex<Option<Waiter>>>,
    /// The size of the database that is being sent, before compression and encryption.
    database_bytes: Arc<Mutex<Option<u64>>>,
    pub(super) service: Arc<LearnedService>,
}

impl Link {
    /// A link that shares only the limit, and what is known of the service.
    pub(crate) fn fork(&self) -> Self {
        Self { waiter: Arc::default(), database_bytes: Arc::default(), ..self.clone() }
    }

    /// Lets an upload of unknown length choose the size of its parts.
    pub(crate) fn set_database_bytes(&self, bytes: u64) {
        *os::lock(&self.database_bytes) = Some(bytes);
    }

    pub(super) fn database_bytes(&self) -> Option<u64> {
        *os::lock(&self.database_bytes)
    }

    /// Sets the waiter until the result is dropped.
    pub(crate) fn wait_during(&self, waiter: Waiter) -> LinkWait {
        *os::lock(&self.waiter) = Some(waiter);
        LinkWait(self.clone())
    }

    /// Waits for the end of each outage. Only log lines tell of it.
    pub(crate) fn wait_always(&self) {
        *os::lock(&self.waiter) = Some(Arc::new(|_| true));
    }

    pub(super) fn has_waiter(&self) -> bool {
        os::lock(&self.waiter).is_some()
    }

    /// Returns whether someone waits. The lock keeps a report from following the waiter's removal.
    pub(super) fn report(&self, state: LinkState<'_>) -> bool {
        os::lock(&self.waiter).as_ref().is_some_and(|waiter| waiter(state))
    }

    pub(super) fn pace<'a, R: Read>(&'a self, source: R, stop: &'a Stop) -> PacedReader<'a, R> {
        PacedReader { source, link: self, stop }
    }

    /// Copies within the limit. The page cache would send all to a network disk in one burst.
    pub(super) fn write_file(
        &self,
        source: &mut dyn Read,
        file: &mut File,
        stop: &Stop,
    ) -> io::Result<()> {
        let Some(rate) = self.max_rate else {
            let mut behind = WriteBehind::default();
            while io::copy(&mut source.take(APPENDED_PIECE_BYTES), file)? == APPENDED_PIECE_BYTES {
                behind.catch_up(file)?;
            }
            return Ok(());
        };
        let (mut paced, step) = (self.pace(source, stop), (rate / STEPS_MIN).max(1));
        while io::copy(&mut paced.by_ref().take(step), file)? == step {
            durable::sync_contents(file)?;
        }
        Ok(())
    }
}

/// Dropping this removes the waiter, and withdraws what it was told.
pub(crate) struct LinkWait(Link);

impl Drop for LinkWait {
    fn drop(&mut self) {
        self.0.report(LinkState::Moving);
        *os::lock(&self.0.waiter) = None;
    }
}

/// Holds a stream to the link's limit.
pub(super) struct PacedReader<'a, R> {
    source: R,
    link: &'a Link,
    stop: &'a Stop,
}

impl<R: Read> Read for PacedReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // A large stream fails by itself on shutdown, and the cleanup after it must be quick.
        let (Some(rate), false) = (self.link.max_rate, self.stop.is_set()) else {
            return self.source.read(buffer);
        };
        let length = buffer.len().min(usize::try_from(step_bytes(rate)).unwrap_or(usize::MAX));
        let count = self.source.read(&mut buffer[..length])?;
        if count > 0 {
            let now = Instant::now();
            let due = book(&mut os::lock(&self.link.next_step), now, count as u64, rate);
            std::thread::sleep(due - now);
        }
        Ok(count)
    }
}

fn step_bytes(rate: u64) -> u64 {
    (rate / STEPS_MIN).clamp(1, STEP_BYTES_MAX)
}

/// Returns when `bytes` may be sent. A pause earns no credit, because a burst would follow it.
fn book(next_step: &mut Option<Instant>, now: Instant, bytes: u64, rate: u64) -> Instant {
    let due = next_step.map_or(now, |next| next.max(now));
    // The backup and the log can each wake late, and so move a step into the next second.
    let rate = rate.saturating_sub(2 * step_bytes(rate)).max(1);
    *next_step = Some(due + Duration::from_nanos((bytes * 1_000_000_000).div_ceil(rate)));
    due
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_second_exceeds_the_limit_even_after_a_pause() {
        for rate in [100, 8_000, 2 << 20] {
            let (mut next, mut now, mut sent) = (None, Instant::now(), Vec::new());
            for step in 0..200 {
                now += Duration::from_secs(if step == 100 { 60 } else { 0 });
                now = book(&mut next, now, step_bytes(rate), rate);
                sent.push(now);
            }
            let in_second = |from: &Instant| {
                let second = *from..=*from + Duration::from_secs(1);
                sent.iter().filter(|at| second.contains(*at)).count() as u64 * step_bytes(rate)
            };
            let most = sent.iter().map(in_second).max().unwrap();
            assert!((rate * 9 / 10..=rate).contains(&most), "{most} of {rate}");
        }
    }
}
