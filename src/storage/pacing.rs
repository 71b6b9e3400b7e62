//! Shares the device between the log and background work.
//!
//! An SD card has one queue for all files, so a sync of the log waits for all that is before it.
//! Background writes therefore go to the device in short bursts, and let that sync pass in between.
//! Nothing here makes data durable.

use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI8, AtomicUsize};
use std::time::{Duration, Instant};

use crate::os;
use crate::os::fs::File;

/// Smaller pieces would cost a flash device its speed.
const PIECE_BYTES_MIN: u64 = 256 << 10;

/// A large file has few changed pages in each piece, so its pieces are larger.
const PIECES_MAX: u64 = 1024;

/// An SD card takes 25 ms for this much.
pub(crate) const APPENDED_PIECE_BYTES: u64 = 512 << 10;

/// A device is no SD card if it takes so many of those pieces in a row, each within this time.
const QUICK_PIECES: u8 = 8;
const QUICK_PIECE: Duration = Duration::from_millis(8);

/// An SSD syncs a small write sooner, and an SD card later.
const SLOW: Duration = Duration::from_millis(3);

/// A larger sync may take long on any device.
const SMALL_BYTES_MAX: u64 = 256 << 10;

/// A fast device counts as slow after more slow syncs in a row than this.
const SCORE_MAX: i8 = 16;

/// A fast sync outweighs this many slow ones, which a busy processor can cause too.
const FAST_WEIGHT: i8 = 4;

/// The longest wait for the log after a burst. A sync that takes longer is large or stalled.
const YIELD_MAX: Duration = Duration::from_millis(200);

/// The device is idle for up to this long after the log's sync.
const POLL_EVERY: Duration = Duration::from_micros(500);

/// Positive if the device is slow. A process has one data directory.
static SCORE: AtomicI8 = AtomicI8::new(0);

static SYNCS_BEGUN: AtomicUsize = AtomicUsize::new(0);
static SYNCS_ENDED: AtomicUsize = AtomicUsize::new(0);

/// Runs a sync of the log with so many bytes of entries, and learns from its time.
pub(crate) fn log_sync<T>(bytes: u64, sync: impl FnOnce() -> T) -> T {
    let score = SCORE.load(Relaxed);
    // Asking the kernel takes several system calls, so it is done only while the score is in doubt.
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

/// `queued` is the wait for a processor. The device may have worked meanwhile, so a sync that is
/// slow only with that wait proves nothing.
fn score_after(score: i8, bytes: u64, took: Duration, queued: Duration) -> i8 {
    // A batch without entries may need no sync.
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

/// Sends one burst to the device and returns its time. Errors are those of [`os::write_out`].
pub(crate) fn write_out(file: &File, part: Range<u64>) -> io::Result<Duration> {
    let began = os::now();
    os::write_out(file, part)?;
    Ok(end_burst(began))
}

/// Runs one read of a long scan. The kernel reads ahead of it, which is a burst too.
pub(crate) fn scan<T>(read: impl FnOnce() -> T) -> T {
    let began = is_slow().then(os::now);
    let result = read();
    if let Some(began) = began {
        end_burst(began);
    }
    result
}

/// Lets a running sync of the log finish, if the burst was slow. Returns the burst's time.
fn end_burst(began: Instant) -> Duration {
    let took = os::since(began);
    if took >= SLOW && is_slow() {
        // A sync is several requests in a row, and each would wait for another burst.
        let awaited = SYNCS_BEGUN.load(Relaxed);
        while SYNCS_ENDED.load(Relaxed) < awaited && os::since(began) < took + YIELD_MAX {
            std::thread::sleep(POLL_EVERY);
        }
    }
    took
}

/// Sends a file to the device in bursts, and returns their time. Its changes must lie together.
pub(crate) fn write_in_pieces(file: &File) -> io::Result<Duration> {
    let length = file.metadata()?.len();
    let piece = PIECE_BYTES_MIN.max(length / PIECES_MAX);
    (0..length.div_ceil(piece)).map(|at| write_out(file, at * piece..(at + 1) * piece)).sum()
}

/// Sends a growing file to a slow device in bursts. The kernel would send hundreds of megabytes at
/// once. A fast device is spared, because a temporary file may never have to reach it.
#[derive(Debug, Default)]
pub(crate) struct WriteBehind {
    sent: u64,
    /// How many more quick pieces prove a device fast, if no log tells.
    doubt: u8,
}

impl WriteBehind {
    /// For a process without a log, which may share its device with a node.
    pub(crate) fn measuring() -> Self {
        Self { sent: 0, doubt: QUICK_PIECES }
    }

    /// Sends what was appended since the last call, in whole pieces.
    pub(crate) fn catch_up(&mut self, file: &File) -> io::Result<()> {
        while (is_slow() || self.doubt > 0)
            && self.sent + APPENDED_PIECE_BYTES <= file.metadata()?.len()
        {
            let took = write_out(file, self.sent..self.sent + APPENDED_PIECE_BYTES)?;
            if self.doubt > 0 {
                self.doubt = if took < QUICK_PIECE { self.doubt - 1 } else { QUICK_PIECES };
            }
            self.sent += APPENDED_PIECE_BYTES;
        }
        Ok(())
    }
}

#[cfg(test)]
thread_local! {
    /// A unit test chooses its device, so that it does not depend on the machine.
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
    fn a_wait_for_the_processor_makes_a_device_neither_slow_nor_fast() {
        let ms = Duration::from_millis;
        assert_eq!([19, 10].map(|queued| score_after(0, 100, ms(20), ms(queued))), [0, 1]);
    }
}
