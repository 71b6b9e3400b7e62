//! Estimates how long writes take on this device, so that a checkpoint can group its pages into
//! bursts that are short enough not to hold up the syncs of the Raft log.
//!
//! The model is a cost per page plus a cost per seek, and the seek cost is measured from each
//! burst. On an SD card, a seek costs as much as 10 to 50 consecutive pages. Unchanged pages
//! between two changed ones are nevertheless skipped, because a power cut can corrupt a page that
//! is being written, and the WAL would have no copy of it.

use std::time::Duration;

/// The target duration of a burst. A sync of the log waits for at most one burst, but shorter
/// bursts would reduce the throughput of a flash device.
const BURST: Duration = Duration::from_millis(32);

/// The initial estimate of a seek. It is also the lowest cap on a measurement, so that an estimate
/// that has fallen to zero can grow again.
const INITIAL_SEEK: Duration = Duration::from_millis(1);

/// A measurement has the weight `1 / SMOOTHING` in the next estimate. It is also capped at this
/// multiple of the previous estimate, so that one stall has little effect.
const SMOOTHING: u32 = 4;

/// The time that a restart may spend on the pages of one checkpoint. The Raft log adds another
/// second.
const RESTART: Duration = Duration::from_secs(3);

/// A restart reads the WAL of the last checkpoint sequentially, and equally many scattered pages to
/// replay the later entries. On a class A1 SD card, one read of each kind takes as long as writing
/// this many consecutive pages.
const RESTART_COST_PAGES: u32 = 5;

#[derive(Clone, Copy, Debug)]
pub(in crate::engine) struct WriteCosts {
    /// The time to write a page directly after the previous one.
    pub(in crate::engine) page: Duration,
    /// The extra time for a write at any other position.
    pub(in crate::engine) seek: Duration,
}

/// A group of pages that are written together, as counts of pages and seeks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Burst {
    /// The number of pages to write.
    pub(super) changed: u32,
    seeks: u32,
}

impl Default for WriteCosts {
    /// Assumes a good SD card until the device has been measured.
    fn default() -> Self {
        Self { page: Duration::from_micros(200), seek: INITIAL_SEEK }
    }
}

impl WriteCosts {
    /// The largest checkpoint, in pages, that still allows a quick restart.
    pub(in crate::engine) fn pages_for_restart(&self) -> usize {
        let each = (self.page * RESTART_COST_PAGES).as_nanos().max(1);
        usize::try_from(RESTART.as_nanos() / each).unwrap_or(usize::MAX)
    }

    /// Returns the first burst of the sorted `pages`. `last` is the page that was written before.
    pub(super) fn burst(&self, last: u32, pages: &[u32]) -> Burst {
        self.within(BURST, last, pages)
    }

    /// Estimates the time to write all of the sorted `pages`.
    pub(in crate::engine) fn time_for(&self, pages: &[u32]) -> Duration {
        self.time_of(self.within(Duration::MAX, 0, pages))
    }

    /// Returns the shortest prefix of `pages` that takes at least `time` to write, or all of them
    /// if they take less.
    fn within(&self, time: Duration, mut last: u32, pages: &[u32]) -> Burst {
        let mut burst = Burst::default();
        for &page in pages {
            burst.seeks += u32::from(page != last + 1);
            (last, burst.changed) = (page, burst.changed + 1);
            if time < Duration::MAX && self.time_of(burst) >= time {
                break;
            }
        }
        burst
    }

    fn time_of(&self, Burst { changed, seeks }: Burst) -> Duration {
        self.page * changed + self.seek * seeks
    }

    /// Updates the seek estimate from `writing`, the time that the device took for `burst`.
    pub(super) fn note(&mut self, burst: Burst, writing: Duration) {
        let seeking = writing.saturating_sub(self.page * burst.changed);
        if let Some(seek) = seeking.checked_div(burst.seeks) {
            self.seek = smoothed(self.seek, seek);
        }
    }
}

fn smoothed(old: Duration, measured: Duration) -> Duration {
    (old * (SMOOTHING - 1) + measured.min(INITIAL_SEEK.max(old * SMOOTHING))) / SMOOTHING
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn bursts_converge_to_the_target_duration_on_any_device() {
        let pages: Vec<u32> = (1..=5000).map(|page| page * 10).collect();
        for seek in [MS / 10, 2 * MS, 10 * MS] {
            let mut costs = WriteCosts::default();
            let device = WriteCosts { seek, ..costs };
            let mut times = Vec::new();
            for _ in 0..30 {
                let burst = costs.burst(0, &pages);
                costs.note(burst, device.time_of(burst));
                times.push(device.time_of(burst));
            }
            assert!(times.iter().all(|time| *time < 300 * MS), "{times:?}");
            assert!(times[29].abs_diff(BURST) < BURST / 3, "{times:?}");
        }
    }

    #[test]
    fn a_slower_device_gets_smaller_checkpoints() {
        let pages = |page| WriteCosts { page, ..WriteCosts::default() }.pages_for_restart();
        assert_eq!([MS / 50, MS / 5, MS].map(pages), [30_000, 3000, 600]);
    }

    #[test]
    fn one_stall_changes_an_estimate_little() {
        assert_eq!(smoothed(4 * MS, 3000 * MS), 7 * MS);
    }
}
