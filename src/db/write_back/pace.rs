//! Slows writes down to what the device can take, so that they never stop at a full cache.
//!
//! On a slow device, each page that enters the cache during a checkpoint pays its share of the time
//! that the checkpoint still needs. The cache is then due again just as the checkpoint ends.
//!
//! A start after a power cut reads each of those pages again. So the cache is due early there.

use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::db::cache::{CacheVersion, WriteCosts};
use crate::os::{self, BackgroundQueue, BackgroundTask};
use crate::storage::pacing;

/// A slice writes at least this many pages for each one that entries have changed since the last
/// slice. So it takes about as long as those entries did, and the cache grows little until the end.
const PAGES_PER_CHANGED: usize = 2;

/// If the cache fills up during a sync, entries pause for a multiple of this for each changed page.
/// Writes then slow down to the pace of the disk, and do not stop at a full cache.
const PAUSE_PER_PAGE: Duration = Duration::from_micros(10);

/// The longest such pause. The writer saves no entry and no vote meanwhile.
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The longest wait of a write for the share of earlier ones. Later writes pay the rest.
const DELAY_MAX: Duration = Duration::from_millis(200);

/// The same once that has not been enough, and three quarters of the cache are full.
const OVERLOAD_DELAY_MAX: Duration = Duration::from_secs(2);

/// The room in the cache counts as this part of its due size at least. An estimate that was too low
/// then causes no sudden stop.
const DUE_PER_ROOM_MAX: usize = 8;

/// The pages of a file that may wait in the kernel's cache. Linux sends all at once after half a
/// minute, and an SD card needs a tenth of a second for these.
pub(super) const UNSENT_PAGES_MAX: usize = 512;

/// How much one slice does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SliceBudget {
    pub(super) pages: usize,
    /// How long it waits for a sync.
    pub(super) pause: Duration,
}

impl SliceBudget {
    /// The fuller the cache is, the larger are the slices and the longer the pauses.
    pub(super) fn of(changed: usize, cached: usize, cached_max: usize) -> Self {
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
    /// The time that the copy of the running checkpoint still needs. Its thread lowers it.
    pub(super) copy_left: Arc<Mutex<Duration>>,
    /// The pages of the running flush.
    flush_pages: usize,
    /// The time that the device has spent on them.
    flush_time: Duration,
    /// The newer pages of the cache that have paid their share.
    paid_pages: usize,
    resumes_at: Option<Instant>,
    /// Pages that entries have changed since the last `sending` began.
    unsent_pages: usize,
    sending: Option<BackgroundTask<()>>,
    background: BackgroundQueue,
}

impl Pace {
    /// The most pages that the device allows a checkpoint.
    pub(super) fn pages_due(&self) -> usize {
        if pacing::is_slow() { self.costs.pages_for_restart() } else { usize::MAX }
    }

    /// Estimates the work for the older pages of the cache.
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
            // A stall or the kernel's own writes can spoil one measurement.
            let (old, measured) = (self.costs.page, self.flush_time / count(self.flush_pages));
            self.costs.page = measured.clamp(old - old / 2, old * 2);
        }
    }

    /// Lets the new pages of the cache pay their share. `due` goes from the size at which the
    /// device wants a checkpoint to that at which the memory does.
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

/// The part of the time that is `left` for the pages that have brought the cache to `cached`.
fn share_of(left: Duration, added: usize, cached: usize, due: usize) -> Duration {
    let room = due.saturating_sub(cached).max(due / DUE_PER_ROOM_MAX).max(1);
    left / count(room + added) * count(added)
}

fn count(pages: usize) -> u32 {
    u32::try_from(pages).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_wait_evenly_and_the_cache_lasts_until_the_checkpoint_ends() {
        // The estimate is right, half of the truth, or twice the truth.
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
