//! What writes cost on this device, and how a checkpoint therefore groups its pages into bursts.
//!
//! On an SD card, a write at a new place costs as much as 10 to 50 pages in a row. The unchanged
//! pages between two changed ones are skipped all the same: a power cut can garble a page that is
//! being written, and no WAL would hold those.

use std::time::Duration;

/// A sync of the log waits for one burst. Shorter ones would cost a flash device its speed.
const BURST: Duration = Duration::from_millis(32);

/// The first estimate of a seek. One that has sunk to zero can grow again from this.
const SEEK_AT_FIRST: Duration = Duration::from_millis(1);

/// A measurement is this part of the next estimate. It also counts as this many times the last
/// estimate at most, so that one stall changes little.
const SMOOTHING: u32 = 4;

/// The time that a start may spend on the pages of one checkpoint. The log takes a second more.
const RESTART: Duration = Duration::from_secs(3);

/// A start reads the marked WAL in a row, and as many scattered pages for the entries behind it. On
/// a card of the class A1, one of each takes as long as writing this many pages in a row.
const RESTART_COST_PAGES: u32 = 5;

#[derive(Clone, Copy, Debug)]
pub(in crate::db) struct WriteCosts {
    /// Writing a page behind the last one.
    pub(in crate::db) page: Duration,
    /// What a write at another place costs more.
    pub(in crate::db) seek: Duration,
}

/// The next pages to write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Burst {
    pub(super) changed: u32,
    seeks: u32,
}

impl Default for WriteCosts {
    /// A good card, until the device is measured.
    fn default() -> Self {
        Self { page: Duration::from_micros(200), seek: SEEK_AT_FIRST }
    }
}

impl WriteCosts {
    /// The size of a checkpoint after which a start is quick.
    pub(in crate::db) fn pages_for_restart(&self) -> usize {
        let each = (self.page * RESTART_COST_PAGES).as_nanos().max(1);
        usize::try_from(RESTART.as_nanos() / each).unwrap_or(usize::MAX)
    }

    /// The first burst of the sorted `pages`, which follow the page `last`.
    pub(super) fn burst(&self, last: u32, pages: &[u32]) -> Burst {
        self.within(BURST, last, pages)
    }

    /// The time that all of the sorted `pages` take.
    pub(in crate::db) fn time_for(&self, pages: &[u32]) -> Duration {
        self.time_of(self.within(Duration::MAX, 0, pages))
    }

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

    /// Learns from the time that the device took for a burst.
    pub(super) fn note(&mut self, burst: Burst, writing: Duration) {
        let seeking = writing.saturating_sub(self.page * burst.changed);
        if let Some(seek) = seeking.checked_div(burst.seeks) {
            self.seek = smoothed(self.seek, seek);
        }
    }
}

fn smoothed(old: Duration, measured: Duration) -> Duration {
    (old * (SMOOTHING - 1) + measured.min(SEEK_AT_FIRST.max(old * SMOOTHING))) / SMOOTHING
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn bursts_soon_take_their_time_on_any_device() {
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
