//! The memory that backups need.
//!
//! It is set aside at the start. So a node with a very small budget may need a restart for a new
//! archive or bucket: `backups add --force`, the restart, and `backups add` again.

use super::config::BackupPlan;
use crate::backends::PART_BYTES;
use crate::memory::{self, Reservation};

/// The archive adds entries by rewriting its last file. It then holds that file three times: the
/// old content, the new content and the compressed result. The compressor needs memory too.
const ARCHIVE_BYTES: u64 = 4 << 20;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct BackupNeeds {
    /// What the archives hold all the time.
    pub(crate) archive_bytes: u64,
    /// What the uploads to all targets hold at once.
    pub(crate) part_bytes: u64,
}

impl BackupNeeds {
    pub(super) const UNLIMITED: Self = Self { archive_bytes: u64::MAX, part_bytes: u64::MAX };

    pub(super) fn of<'p>(plans: impl IntoIterator<Item = &'p BackupPlan>) -> Self {
        plans.into_iter().fold(Self::default(), |sum, plan| Self {
            archive_bytes: sum.archive_bytes + u64::from(plan.log.is_some()) * ARCHIVE_BYTES,
            part_bytes: sum.part_bytes + u64::from(plan.address.is_bucket()) * PART_BYTES,
        })
    }

    pub(super) fn fits(self, room: Self) -> bool {
        self.archive_bytes <= room.archive_bytes && self.part_bytes <= room.part_bytes
    }

    /// What backups may take on a node whose budget has set `self` aside. Further archives may
    /// take half of what ordinary requests share.
    pub(super) fn room(self) -> Self {
        let shares = memory::shares();
        if !shares.is_small() {
            return Self::UNLIMITED;
        }
        let archive_bytes = self.archive_bytes + shares.work.common / 2;
        Self { archive_bytes, part_bytes: shares.block_bytes_max }
    }

    /// Takes from a small budget what the archives need beyond what it has set aside.
    pub(super) fn reserve_beyond(self, budgeted: Self) -> Option<Reservation> {
        let bytes = self.archive_bytes.saturating_sub(budgeted.archive_bytes);
        (bytes > 0 && memory::shares().is_small()).then(|| memory::work().record(bytes))
    }
}
