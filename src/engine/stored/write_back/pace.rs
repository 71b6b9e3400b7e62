//! Throttles writes to the speed of the device, so that they slow down gradually instead of
//! stalling when the write-back cache is full.
//!
//! On a slow device, each page that enters the cache during a checkpoint delays new writes by its
//! share of the time that the checkpoint still needs. The next checkpoint then becomes due just as
//! the current one ends. For example, with 2 seconds left and capacity for 1,000 more pages, each
//! page costs about 2 ms.
//!
//! A start after a power cut has to read each of those pages again, so on a slow device a
//! checkpoint is due at a smaller cache size.

use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::common::disk::pacing;
use crate::common::os::{self, BackgroundQueue, BackgroundTask};
use crate::engine::cache::{CacheVersion, WriteCosts};

/// A slice writes at least this many pages for each page that entries have changed since the last
/// slice. The slice then takes about as long as those entries did, and the cache grows little until
/// the work ends.
const PAGES_PER_CHANGED: usize = 2;

/// If the cache fills up during a sync, entries pause for a multiple of this time per changed page.
/// Writes then slow down to the pace of the disk instead of stalling at a full cache.
const PAUSE_PER_PAGE: Duration = Duration::from_micros(10);

/// The longest such pause, during which the writer saves no Raft entry or vote.
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The longest that a write waits for the delays charged to earlier writes. Later writes bear the
/// rest.
const DELAY_MAX: Duration = Duration::from_millis(200);

/// Replaces `DELAY_MAX` once that has proved too short and the cache is three quarters full.
const OVERLOAD_DELAY_MAX: Duration = Duration::from_secs(2);

/// The cache's free capacity counts as at least its due size divided by this number, so that an
/// estimate that was too low causes no sudden stall.
const DUE_PER_FREE_MAX: usize = 8;

/// The most dirty pages of a file that may wait in the kernel's cache. Linux writes them all at
/// once after half a minute, and an SD card needs a tenth of a second for this many.
pub(super) const UNSENT_PAGES_MAX: usize = 512;

/// The limits of one slice of write-back work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SliceBudget {
    pub(super) pages: usize,
    /// How long the slice may wait for a background sync.
    pub(super) pause: Duration,
}

impl SliceBudget {
    /// The fuller the cache is, the larger are the slices and the longer the pauses.
    pub(super) fn new(changed: usize, cached: usize, cached_max: usize) -> Self {
        let pressure =
            (cached_max / cached_max.saturating_sub(cached).max(1)).max(PAGES_PER_CHANGED);
        let pauses = changed.saturating_mul((pressure - PAGES_PER_CHANGED).saturating_pow(2));
        let pause = PAUSE_PER_PAGE.saturating_mul(u32::try_from(pauses).unwrap_or(u32::MAX));
        Self { pages: changed.saturating_mul(pressure), pause: pause.min(PAUSE_MAX) }
    }
}

#[derive(Default)]
pub(super) struct Pace {
    pub(super) costs: WriteCosts,
    /// The time that the copy of the running checkpoint still needs. The copying thread updates it.
    pub(super) copy_left: Arc<Mutex<Duration>>,
    /// The number of pages in the running flush.
    flush_pages: usize,
    /// The time that the device has spent on the running flush.
    flush_time: Duration,
    /// The number of the cache's `newer` pages for which a delay has already been charged.
    paid_pages: usize,
    /// The time until which new writes should wait.
    resumes_at: Option<Instant>,
    /// Pages that entries have changed since the last `sending` began.
    unsent_pages: usize,
    /// The background task that `send_behind` started last.
    sending: Option<BackgroundTask<()>>,
    background: BackgroundQueue,
}

impl Pace {
    /// The largest checkpoint, in pages, that suits this device.
    pub(super) fn pages_due(&self) -> usize {
        if pacing::is_slow() { self.costs.pages_for_restart() } else { usize::MAX }
    }

    /// Estimates the work for a new flush or checkpoint of the cache's `older` pages.
    pub(super) fn begin(&mut self, version: &CacheVersion, is_checkpoint: bool) {
        (self.flush_pages, self.flush_time) = (version.older.size(), Duration::ZERO);
        self.paid_pages = 0;
        let mut pages = Vec::new();
        if is_checkpoint && pacing::is_slow() {
            pages = version.stored.uncopied();
            version.older.for_each(|number, _| pages.push(number));
            pages.sort_unstable();
            pages.dedup();
        }
        *os::lock(&self.copy_left) = self.costs.time_for(&pages);
    }

    /// Records the time that the device has spent on a slice of the flush.
    pub(super) fn note_flushed(&mut self, time: Duration, is_last: bool) {
        self.flush_time += time;
        if is_last && self.flush_pages >= UNSENT_PAGES_MAX {
            // Limit the change, because a stall or the kernel's own writes can distort one
            // measurement.
            let (old, measured) = (self.costs.page, self.flush_time / count(self.flush_pages));
            self.costs.page = measured.clamp(old - old / 2, old * 2);
        }
    }

    /// Adds a delay for the pages that have entered the cache since the last call. `due` ranges
    /// from the cache size at which the device needs a checkpoint to the size at which memory does.
    pub(super) fn charge(&mut self, version: &CacheVersion, due: Range<usize>) {
        let newer = version.newer.size();
        let added = newer.saturating_sub(std::mem::replace(&mut self.paid_pages, newer));
        let flush = (self.costs.page * count(self.flush_pages)).saturating_sub(self.flush_time);
        let share = share_of(flush + *os::lock(&self.copy_left), added, newer, due.start);
        let is_overloaded = version.cached() > due.end + due.end / 2;
        self.add_delay(share, if is_overloaded { OVERLOAD_DELAY_MAX } else { DELAY_MAX });
    }

    /// Calls `send` in the background whenever enough pages have changed.
    pub(super) fn send_behind(&mut self, changed: usize, send: impl FnOnce() + Send + 'static) {
        self.unsent_pages += changed;
        if self.unsent_pages < UNSENT_PAGES_MAX {
            return;
        }
        if self.sending.as_ref().is_none_or(|task| task.ends_within(Duration::ZERO)) {
            self.sending = Some(self.background.start("write-behind", send));
            self.unsent_pages = 0;
        } else {
            self.add_delay(self.costs.page * count(changed), DELAY_MAX);
        }
    }

    fn add_delay(&mut self, more: Duration, delay_max: Duration) {
        let delay = self.delay();
        if !more.is_zero() && delay < delay_max {
            self.resumes_at = Some(os::now() + delay_max.min(delay + more));
        }
    }

    /// How much longer new writes should wait.
    pub(super) fn delay(&self) -> Duration {
        self.resumes_at.map_or(Duration::ZERO, |at| at.saturating_duration_since(os::now()))
    }
}

/// The share of the checkpoint's remaining time (`left`) that falls on `added` pages, which have
/// brought the cache to `cached` pages. The next checkpoint is due at `due` pages.
fn share_of(left: Duration, added: usize, cached: usize, due: usize) -> Duration {
    let free = due.saturating_sub(cached).max(due / DUE_PER_FREE_MAX).max(1);
    left / count(free + added) * count(added)
}

fn count(pages: usize) -> u32 {
    u32::try_from(pages).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_wait_evenly_and_the_cache_lasts_until_the_checkpoint_ends() {
        // The estimate is exact, half of the true time, or twice the true time.
        for halves in [2, 1, 4] {
            let (mut left, mut cached, mut delays) = (Duration::from_secs(20), 0, Vec::new());
            while !left.is_zero() {
                cached += 60;
                let delay = share_of(left * halves / 2, 60, cached, 16_000);
                // The checkpoint also gets one burst between two syncs.
                left = left.saturating_sub(delay + Duration::from_millis(16));
                delays.push(delay);
            }
            delays.sort();
            assert!((8000..24_000).contains(&cached), "{halves}: {cached}");
            assert!(delays[delays.len() - 1] < 3 * delays[delays.len() / 2], "{delays:?}");
        }
    }

    #[test]
    fn a_large_write_delays_the_next_one_only_briefly() {
        let mut pace = Pace::default();
        pace.add_delay(share_of(Duration::from_mins(1), 8000, 8000, 16_000), DELAY_MAX);
        assert!(pace.resumes_at.is_some() && pace.delay() <= DELAY_MAX);
    }
}
