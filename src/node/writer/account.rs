//! Decides whether a write fits on the disk, and how much of the undo log must be deleted to make
//! it fit.
//!
//! The undo log stores the previous contents of changed pages, for time travel and reverts. Its
//! oldest records can be deleted when the disk is full, but they are then gone permanently. Other
//! disk usage is either permanent, like the database, or temporary, like the WAL and temporary
//! files, which go away by themselves. The undo log is never trimmed to make space for temporary
//! data, nor for a write that would not fit anyway.
//!
//! This module only does the arithmetic. `free_space` measures the disk and acts on the result.

use crate::db::past::DiskCost;

/// Less temporary data than this is always present. It is not worth waiting for, unless it covers
/// the whole shortfall.
const SCRATCH_BYTES_IGNORED: u64 = 1 << 20;

/// The undo log may always grow to the available space divided by this number. Otherwise a nearly
/// full disk would have no undo log.
const PAST_SHARE: u64 = 4;

/// A measurement of disk usage, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct DiskAccount {
    pub(super) free: u64,
    /// The bytes by which the next checkpoint will grow the main database file.
    pub(super) owed: u64,
    /// Temporary data, which will be freed by itself.
    pub(super) scratch: u64,
    /// The size of the undo log.
    pub(super) past: u64,
}

/// Whether a write and its undo record fit on the disk, and what must be freed first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RoomVerdict {
    Fits,
    /// Temporary data must be freed before anything else is deleted.
    Crowded,
    /// The write fits if the undo log is trimmed by this many bytes.
    Shorten(u64),
    /// The write fits only without its undo record. The undo log cannot have gaps, so all of it is
    /// discarded.
    Unrecorded,
    TooLarge,
}

impl DiskAccount {
    /// Checks whether a write fits, given its peak disk usage.
    pub(super) fn judge(&self, cost: DiskCost) -> RoomVerdict {
        let (for_write, for_both) = (self.lacking(cost.write), self.lacking(cost.total()));
        if for_both == 0 {
            RoomVerdict::Fits
        } else if for_write > self.past + self.scratch {
            RoomVerdict::TooLarge
        } else if self.scratch >= for_both.min(SCRATCH_BYTES_IGNORED) {
            RoomVerdict::Crowded
        } else if for_both <= self.past {
            RoomVerdict::Shorten(for_both)
        } else if for_write <= self.past {
            RoomVerdict::Unrecorded
        } else {
            RoomVerdict::TooLarge
        }
    }

    /// Returns how many of the `needed` bytes are not free now.
    pub(super) fn lacking(&self, needed: u64) -> u64 {
        needed.saturating_add(self.owed).saturating_sub(self.free)
    }

    /// Returns how many of the undo log's `ordinary` bytes (its size without the newest large
    /// changes) may be kept, so that `headroom` bytes are free once the temporary data is gone.
    pub(super) fn granted(&self, ordinary: u64, headroom: u64) -> u64 {
        let room = self.free.saturating_add(self.scratch + ordinary).saturating_sub(self.owed);
        room.saturating_sub(headroom).max(room / PAST_SHARE).min(ordinary)
    }

    /// Returns how many bytes to trim from the undo log so that `floor` bytes are free once the
    /// temporary data is gone. Returns 0 if deleting the whole undo log would not be enough.
    pub(super) fn due_for(&self, floor: u64) -> u64 {
        let lacking = self.lacking(floor).saturating_sub(self.scratch);
        if lacking <= self.past { lacking } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::RoomVerdict::{Crowded, Fits, Shorten, TooLarge, Unrecorded};
    use super::*;

    #[test]
    fn the_past_pays_only_what_makes_a_write_fit() {
        let judge = |scratch, write, record| {
            DiskAccount { free: 12, owed: 2, scratch, past: 20 }.judge(DiskCost { write, record })
        };
        assert_eq!([judge(9, 6, 4), judge(0, 7, 4), judge(1, 7, 4)], [Fits, Shorten(1), Crowded]);
        assert_eq!([judge(0, 26, 4), judge(0, 30, 1)], [Shorten(20), Unrecorded]);
        assert_eq!([judge(0, 31, 0), judge(5, 31, 0), judge(0, u64::MAX, 1)], [TooLarge; 3]);
        let account = DiskAccount { free: 12, owed: 2, scratch: 5, past: 20 };
        assert_eq!([15, 16, 35, 36].map(|floor| account.due_for(floor)), [0, 1, 20, 0]);
        assert_eq!([15, 16, 99].map(|headroom| account.granted(20, headroom)), [20, 19, 8]);
    }
}
