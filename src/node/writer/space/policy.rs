//! Decides whether a write fits on the disk, and how much of the undo log must be deleted to make
//! it fit.
//!
//! The undo log stores the previous contents of changed pages, for time travel and reverts. Its
//! oldest records can be deleted when the disk is full, but they are then gone permanently. Other
//! disk usage is either permanent, like the database, or temporary, like the WAL and temporary
//! files, which go away by themselves. The undo log is never trimmed to make space for temporary
//! data, nor for a write that would not fit anyway.
//!
//! This module only does the arithmetic. `usage` measures the disk, and `freeing` acts on the
//! result.

use crate::engine::undo_log::DiskCost;

/// Less temporary data than this is always present. It is not worth waiting for, unless it covers
/// the whole shortfall.
const TEMP_BYTES_IGNORED: u64 = 1 << 20;

/// The undo log may always grow to the available space divided by this number. Otherwise a nearly
/// full disk would have no undo log.
const UNDO_SHARE: u64 = 4;

/// A measurement of disk usage, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct SpaceUsage {
    pub(super) free: u64,
    /// The bytes by which the next checkpoint will grow the main database file.
    pub(super) pending: u64,
    /// Temporary data, which will be freed by itself.
    pub(super) temp: u64,
    /// The size of the undo log.
    pub(super) undo: u64,
}

/// Whether a write and its undo record fit on the disk, and what must be freed first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SpaceCheck {
    Fits,
    /// Temporary data must be freed before anything else is deleted.
    FreeTempFirst,
    /// The write fits if the undo log is trimmed by this many bytes.
    TrimUndo(u64),
    /// The write fits only without its undo record. The undo log cannot have gaps, so all of it is
    /// discarded.
    DiscardUndo,
    TooLarge,
}

impl SpaceUsage {
    /// Checks whether a write fits, given its peak disk usage.
    pub(super) fn check(&self, cost: DiskCost) -> SpaceCheck {
        let (for_write, for_both) = (self.shortfall(cost.write), self.shortfall(cost.total()));
        if for_both == 0 {
            SpaceCheck::Fits
        } else if for_write > self.undo + self.temp {
            SpaceCheck::TooLarge
        } else if self.temp >= for_both.min(TEMP_BYTES_IGNORED) {
            SpaceCheck::FreeTempFirst
        } else if for_both <= self.undo {
            SpaceCheck::TrimUndo(for_both)
        } else if for_write <= self.undo {
            SpaceCheck::DiscardUndo
        } else {
            SpaceCheck::TooLarge
        }
    }

    /// Returns how many of the `needed` bytes are not free now.
    pub(super) fn shortfall(&self, needed: u64) -> u64 {
        needed.saturating_add(self.pending).saturating_sub(self.free)
    }

    /// Returns how many of the undo log's `ordinary` bytes (its size without the newest large
    /// changes) may be kept, so that `headroom` bytes are free once the temporary data is gone.
    pub(super) fn undo_quota(&self, ordinary: u64, headroom: u64) -> u64 {
        let available = self.free.saturating_add(self.temp + ordinary).saturating_sub(self.pending);
        available.saturating_sub(headroom).max(available / UNDO_SHARE).min(ordinary)
    }

    /// Returns how many bytes to trim from the undo log so that `floor` bytes are free once the
    /// temporary data is gone. Returns 0 if deleting the whole undo log would not be enough.
    pub(super) fn undo_to_trim(&self, floor: u64) -> u64 {
        let shortfall = self.shortfall(floor).saturating_sub(self.temp);
        if shortfall <= self.undo { shortfall } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::SpaceCheck::{DiscardUndo, Fits, FreeTempFirst, TooLarge, TrimUndo};
    use super::*;

    #[test]
    fn the_undo_log_is_trimmed_only_if_that_makes_a_write_fit() {
        let check = |temp, write, record| {
            SpaceUsage { free: 12, pending: 2, temp, undo: 20 }.check(DiskCost { write, record })
        };
        assert_eq!(
            [check(9, 6, 4), check(0, 7, 4), check(1, 7, 4)],
            [Fits, TrimUndo(1), FreeTempFirst]
        );
        assert_eq!([check(0, 26, 4), check(0, 30, 1)], [TrimUndo(20), DiscardUndo]);
        assert_eq!([check(0, 31, 0), check(5, 31, 0), check(0, u64::MAX, 1)], [TooLarge; 3]);
        let usage = SpaceUsage { free: 12, pending: 2, temp: 5, undo: 20 };
        assert_eq!([15, 16, 35, 36].map(|floor| usage.undo_to_trim(floor)), [0, 1, 20, 0]);
        assert_eq!([15, 16, 99].map(|headroom| usage.undo_quota(20, headroom)), [20, 19, 8]);
    }
}
