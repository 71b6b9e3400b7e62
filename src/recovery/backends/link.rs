//! The network link to a backup target: limits the upload rate, and determines whether requests
//! wait while the network is down.
//!
//! A request normally fails after a few quick attempts. While the link has a [`Waiter`], the S3 and
//! GCS backends keep retrying instead, so that a long transfer does not lose its progress. The
//! upload of a full backup waits in this way, but the upload of an archive log file does not. A
//! download does not wait if there is another target, and neither does `-auto-restore` with
//! `timeout` or `continue_on_failure`.
//!
//! The rate limit applies to the combined bytes of all uploaded files in any one second. Headers
//! and downloads do not count. An external command gets its input at that rate, but may buffer it.

use std::io::{self, BufReader, Read};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use super::bucket::LearnedService;
use super::recent_answers::RecentAnswers;
use crate::common::disk::durable;
use crate::common::disk::pacing::{APPENDED_CHUNK_BYTES, WriteBehind};
use crate::common::os;
use crate::common::os::fs::File;
use crate::common::util::stop::Stop;

/// The size of a write to a file. With the 8 KiB of `io::copy`, the kernel needs much more time.
const WRITE_BYTES: usize = 64 << 10;

/// A rate-limited stream is sent in at least this many steps per second. More steps would produce
/// tiny packets.
const STEPS_MIN: u64 = 20;

/// The largest step. Small steps let a fast stream run close to its limit.
const STEP_BYTES_MAX: u64 = 64 << 10;

/// A callback that receives the link's state, repeatedly during an outage. It returns whether to
/// keep waiting.
pub(crate) type Waiter = Arc<dyn Fn(LinkState<'_>) -> bool + Send + Sync>;

/// The state of a transfer, as reported to a `Waiter`. The strings are error messages.
#[derive(Clone, Copy)]
pub(crate) enum LinkState<'a> {
    /// The link works, and any outage has ended.
    Moving,
    /// The connection is open, but shows no progress.
    Silent(&'a str),
    /// The quick attempts have failed.
    Broken(&'a str),
}

/// The state that the transfers to one target share. Clones share the rate limit and the waiter.
#[derive(Clone, Default)]
pub(crate) struct Link {
    /// The upload limit, in bytes per second.
    pub(crate) max_rate: Option<u64>,
    /// When the next step may be sent.
    next_step: Arc<Mutex<Option<Instant>>>,
    waiter: Arc<Mutex<Option<Waiter>>>,
    /// The size of the database that is being sent, before compression and encryption.
    database_bytes: Arc<Mutex<Option<u64>>>,
    /// What the responses of an object store have revealed, such as its clock offset.
    pub(super) service: Arc<LearnedService>,
    /// What a target of `ssh` or `rclone` has just answered.
    pub(super) answers: Arc<Mutex<RecentAnswers>>,
    /// Set if all backends use the connections of the first one.
    pub(super) shared_agent: Option<Arc<OnceLock<ureq::Agent>>>,
}

impl Link {
    /// Returns a link that shares everything with this one except the waiter and the database size.
    pub(crate) fn fork(&self) -> Self {
        Self { waiter: Arc::default(), database_bytes: Arc::default(), ..self.clone() }
    }

    /// Makes the backends that are opened from now on share their connections, because thousands of
    /// protected files cannot each keep their own.
    pub(crate) fn share_connections(&mut self) {
        self.shared_agent = Some(Arc::default());
    }

    /// Records the database size, from which an upload of unknown length chooses its part size.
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

    /// Sets a waiter that always keeps waiting. Outages are then reported only in the log.
    pub(crate) fn wait_always(&self) {
        *os::lock(&self.waiter) = Some(Arc::new(|_| true));
    }

    pub(super) fn has_waiter(&self) -> bool {
        os::lock(&self.waiter).is_some()
    }

    /// Passes `state` to the waiter. Returns `true` if there is a waiter and it wants to keep
    /// waiting. The lock is held during the call, so that no report arrives after the waiter's
    /// removal.
    pub(super) fn report(&self, state: LinkState<'_>) -> bool {
        os::lock(&self.waiter).as_ref().is_some_and(|waiter| waiter(state))
    }

    /// Wraps `source` in a reader that stays within the rate limit.
    pub(super) fn pace<'a, R: Read>(&'a self, source: R, stop: &'a Stop) -> PacedReader<'a, R> {
        PacedReader { source, link: self, stop }
    }

    /// Copies `source` to `file` within the rate limit, for a caller that then syncs the file. With
    /// a limit, each step is synced, because the page cache would otherwise send everything to a
    /// network disk in one burst.
    pub(super) fn write_file(
        &self,
        source: &mut dyn Read,
        file: &mut File,
        stop: &Stop,
    ) -> io::Result<()> {
        let Some(rate) = self.max_rate else {
            let mut behind = WriteBehind::before_sync();
            let mut chunks =
                BufReader::with_capacity(WRITE_BYTES, source.take(APPENDED_CHUNK_BYTES));
            while io::copy(&mut chunks, file)? == APPENDED_CHUNK_BYTES {
                behind.catch_up(file)?;
                chunks.get_mut().set_limit(APPENDED_CHUNK_BYTES);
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

/// A guard that, when dropped, clears any reported outage and removes the waiter.
pub(crate) struct LinkWait(Link);

impl Drop for LinkWait {
    fn drop(&mut self) {
        self.0.report(LinkState::Moving);
        *os::lock(&self.0.waiter) = None;
    }
}

/// A reader that sleeps as needed to stay within the link's rate limit.
pub(super) struct PacedReader<'a, R> {
    source: R,
    link: &'a Link,
    stop: &'a Stop,
}

impl<R: Read> Read for PacedReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // Do not limit the rate during shutdown. A large stream then fails by itself, and the
        // cleanup after it must be quick.
        let (Some(rate), false) = (self.link.max_rate, self.stop.is_set()) else {
            return self.source.read(buffer);
        };
        let length = buffer.len().min(usize::try_from(step_bytes(rate)).unwrap_or(usize::MAX));
        let count = self.source.read(&mut buffer[..length])?;
        if count > 0 {
            let now = Instant::now();
            let due = reserve_slot(&mut os::lock(&self.link.next_step), now, count as u64, rate);
            std::thread::sleep(due - now);
        }
        Ok(count)
    }
}

fn step_bytes(rate: u64) -> u64 {
    (rate / STEPS_MIN).clamp(1, STEP_BYTES_MAX)
}

/// Reserves a time slot for `bytes` and returns when they may be sent. Idle time earns no credit,
/// because that would allow a burst.
fn reserve_slot(next_step: &mut Option<Instant>, now: Instant, bytes: u64, rate: u64) -> Instant {
    let due = next_step.map_or(now, |next| next.max(now));
    // Leave a margin of two steps, because the uploads of a backup and of the log can each wake
    // late and move a step into the next second.
    let rate = rate.saturating_sub(2 * step_bytes(rate)).max(1);
    *next_step = Some(due + Duration::from_nanos((bytes * 1_000_000_000).div_ceil(rate)));
    due
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_written_whole_and_in_large_pieces() {
        let dir = tempfile::tempdir().unwrap();
        let (path, chunk) =
            (dir.path().join("file"), usize::try_from(APPENDED_CHUNK_BYTES).unwrap());
        for length in [0, 1, chunk, 2 * chunk + 1] {
            let content = Vec::from_iter((0..=250_u8).cycle().take(length));
            let (mut rest, mut reads) = (&content[..], 0);
            let mut source = crate::common::util::streams::from_fn(|buffer| {
                reads += 1;
                rest.read(buffer)
            });
            let mut file = File::create(&path).unwrap();
            Link::default().write_file(&mut source, &mut file, &Stop::default()).unwrap();
            drop(source);
            assert!(os::fs::read(&path).unwrap() == content, "{length}");
            assert!(reads <= length / WRITE_BYTES + 2, "{reads} reads for {length} bytes");
        }
    }

    #[test]
    fn no_second_exceeds_the_limit_even_after_a_pause() {
        for rate in [100, 8_000, 2 << 20] {
            let (mut next, mut now, mut sent) = (None, Instant::now(), Vec::new());
            for step in 0..200 {
                now += Duration::from_secs(if step == 100 { 60 } else { 0 });
                now = reserve_slot(&mut next, now, step_bytes(rate), rate);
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
