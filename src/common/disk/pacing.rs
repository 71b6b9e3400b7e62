//! Paces background I/O so that it does not delay the syncs of the Raft log on a slow device.
//!
//! An SD card has one queue for all files, so a sync of the log, and with it every client write,
//! waits for all I/O that was queued earlier. Background work such as a checkpoint or a backup
//! therefore goes to the device in short bursts, and waits for a running sync of the log between
//! bursts.
//!
//! Whether the device is slow is learned from the duration of the log's own syncs, which raise or
//! lower a score. Nothing in this module makes data durable.

use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI8, AtomicUsize};
use std::time::{Duration, Instant};

use crate::common::os;
use crate::common::os::fs::File;

/// The smallest burst. Smaller writes would reduce the throughput of a flash device.
const CHUNK_BYTES_MIN: u64 = 256 << 10;

/// The maximum number of bursts for one file. A large file gets larger chunks, because each has few
/// changed pages.
const CHUNKS_MAX: u64 = 1024;

/// The burst size for a growing file. An SD card writes this much in 25 ms.
pub(crate) const APPENDED_CHUNK_BYTES: u64 = 512 << 10;

/// A device counts as fast once it has written `QUICK_CHUNKS` such chunks in a row, each within
/// `QUICK_CHUNK`.
const QUICK_CHUNKS: u8 = 8;
const QUICK_CHUNK: Duration = Duration::from_millis(8);

/// The threshold for a slow sync. An SSD syncs a small write faster than this, and an SD card more
/// slowly.
const SLOW: Duration = Duration::from_millis(3);

/// A slow sync of more bytes than this is ignored, because it may take long on any device.
const SMALL_BYTES_MAX: u64 = 256 << 10;

/// The limit of the score in both directions. A device that was fast counts as slow after more than
/// this many slow syncs in a row.
const SCORE_MAX: i8 = 16;

/// One fast sync outweighs this many slow ones, because a busy processor can also make syncs slow.
const FAST_WEIGHT: i8 = 4;

/// The longest wait for the log after a burst. A sync that takes longer is large or stalled.
const YIELD_MAX: Duration = Duration::from_millis(200);

/// How often a paused burst checks whether the log's sync has ended. The device is idle for up to
/// this long after that sync.
const POLL_EVERY: Duration = Duration::from_micros(500);

/// Positive if the device is slow. One global score is enough, because a process has one data
/// directory.
static SCORE: AtomicI8 = AtomicI8::new(0);

static SYNCS_BEGUN: AtomicUsize = AtomicUsize::new(0);
static SYNCS_ENDED: AtomicUsize = AtomicUsize::new(0);

/// Runs a sync of the log that covers `bytes` bytes of entries, and updates the score from its
/// duration.
pub(crate) fn log_sync<T>(bytes: u64, sync: impl FnOnce() -> T) -> T {
    let score = SCORE.load(Relaxed);
    // Querying the run queue time costs several system calls, so it is done only while the score is
    // not at a limit.
    let queued = (score.abs() < SCORE_MAX).then(os::run_queue_time).flatten();
    let began = Instant::now();
    SYNCS_BEGUN.fetch_add(1, Relaxed);
    let synced = sync();
    SYNCS_ENDED.fetch_add(1, Relaxed);
    let took = began.elapsed();
    let queued = queued.and_then(|before| os::run_queue_time()?.checked_sub(before));
    SCORE.store(score_after(score, bytes, took, queued.unwrap_or_default()), Relaxed);
    synced
}

/// Returns the score after a sync that lasted `took`, of which `queued` was spent waiting for a
/// processor. The device may have been working during that wait, so a sync that is slow only
/// because of the wait leaves the score unchanged.
fn score_after(score: i8, bytes: u64, took: Duration, queued: Duration) -> i8 {
    // A fast batch without entries does not count, because it may not have needed a sync.
    let change = if took < SLOW {
        -FAST_WEIGHT * i8::from(bytes > 0)
    } else {
        i8::from(bytes <= SMALL_BYTES_MAX && took >= SLOW + queued)
    };
    (score + change).clamp(-SCORE_MAX, SCORE_MAX)
}

/// Whether the log's syncs take as long as on an SD card.
#[cfg(not(test))]
pub(crate) fn is_slow() -> bool {
    SCORE.load(Relaxed) > 0
}

/// Sends one burst to the device and returns its duration. Errors are those of [`os::write_out`].
pub(crate) fn write_out(file: &File, part: Range<u64>) -> io::Result<Duration> {
    let began = os::now();
    os::write_out(file, part)?;
    Ok(end_burst(began))
}

/// Runs one read of a long scan. The read is treated as a burst, because it triggers the kernel's
/// read-ahead.
pub(crate) fn scan<T>(read: impl FnOnce() -> T) -> T {
    let began = is_slow().then(os::now);
    let result = read();
    if let Some(began) = began {
        end_burst(began);
    }
    result
}

/// After a slow burst, waits for a running sync of the log to finish. Returns the duration of the
/// burst.
fn end_burst(began: Instant) -> Duration {
    let took = os::since(began);
    if took >= SLOW && is_slow() {
        // A sync consists of several device requests in a row, and each would otherwise wait for
        // another burst.
        let awaited = SYNCS_BEGUN.load(Relaxed);
        while SYNCS_ENDED.load(Relaxed) < awaited && os::since(began) < took + YIELD_MAX {
            std::thread::sleep(POLL_EVERY);
        }
    }
    took
}

/// Sends a file to the device in bursts, and returns their total duration. The file's changed pages
/// must be close together.
pub(crate) fn write_in_chunks(file: &File) -> io::Result<Duration> {
    let length = file.metadata()?.len();
    let chunk = CHUNK_BYTES_MIN.max(length / CHUNKS_MAX);
    (0..length.div_ceil(chunk)).map(|at| write_out(file, at * chunk..(at + 1) * chunk)).sum()
}

/// Sends a growing file to a slow device in bursts, because the kernel would write back hundreds of
/// megabytes in one go. On a fast device it does nothing by default, because a temporary file may
/// never have to reach the disk.
#[derive(Debug, Default)]
pub(crate) struct WriteBehind {
    /// The offset up to which the file has been sent to the device.
    sent: u64,
    /// How many more quick chunks are needed to conclude that the device is fast. Used only by a
    /// process that has no log whose syncs could show the device's speed.
    probes_left: u8,
    /// Whether the file is synced once it is complete.
    will_sync: bool,
}

impl WriteBehind {
    /// Creates a `WriteBehind` that measures the device itself. It is for a process without a log,
    /// which may share its device with a node.
    pub(crate) fn measuring() -> Self {
        Self { probes_left: QUICK_CHUNKS, ..Self::default() }
    }

    /// Creates a `WriteBehind` for a file that is synced once it is complete. A fast device then
    /// writes while the rest is being produced, so that the sync has little left to wait for.
    pub(crate) fn before_sync() -> Self {
        Self { will_sync: true, ..Self::default() }
    }

    fn is_pacing(&self) -> bool {
        is_slow() || self.probes_left > 0
    }

    /// Sends the data appended since the last call, in whole chunks.
    pub(crate) fn catch_up(&mut self, file: &File) -> io::Result<()> {
        while (self.will_sync || self.is_pacing())
            && self.sent + APPENDED_CHUNK_BYTES <= file.metadata()?.len()
        {
            let chunk = self.sent..self.sent + APPENDED_CHUNK_BYTES;
            if self.is_pacing() {
                let took = write_out(file, chunk)?;
                if self.probes_left > 0 {
                    self.probes_left =
                        if took < QUICK_CHUNK { self.probes_left - 1 } else { QUICK_CHUNKS };
                }
            } else {
                os::start_write_out(file, chunk)?;
            }
            self.sent += APPENDED_CHUNK_BYTES;
        }
        Ok(())
    }
}

#[cfg(test)]
thread_local! {
    /// Lets a unit test choose whether the device is slow, so that the test does not depend on the
    /// host.
    pub(crate) static IS_SLOW: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

#[cfg(test)]
pub(crate) fn is_slow() -> bool {
    IS_SLOW.get()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_small_syncs_that_stay_slow_make_a_device_slow() {
        let is_slow = |syncs: &[(u64, u64)]| {
            let next = |score, &(bytes, ms)| {
                score_after(score, bytes, Duration::from_millis(ms), Duration::ZERO)
            };
            syncs.iter().cycle().take(60).fold(0, next) > 0
        };
        assert!(is_slow(&[(100, 10)]) && is_slow(&[(100, 10), (0, 0)]));
        assert!(!is_slow(&[(100, 0), (100, 50), (100, 50)]) && !is_slow(&[(2 << 20, 50)]));
    }

    #[test]
    fn a_fast_device_gets_only_the_whole_chunks_of_a_file_that_will_be_synced() {
        let file = File::from(tempfile::tempfile().unwrap());
        file.set_len(2 * APPENDED_CHUNK_BYTES + 1).unwrap();
        let sent = [WriteBehind::default(), WriteBehind::before_sync()].map(|mut behind| {
            behind.catch_up(&file).unwrap();
            behind.sent
        });
        assert_eq!(sent, [0, 2 * APPENDED_CHUNK_BYTES]);
    }

    #[test]
    fn a_wait_for_the_processor_makes_a_device_neither_slow_nor_fast() {
        let ms = Duration::from_millis;
        assert_eq!([19, 10].map(|queued| score_after(0, 100, ms(20), ms(queued))), [0, 1]);
    }
}
