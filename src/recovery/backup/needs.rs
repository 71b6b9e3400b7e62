//! Computes the memory that the backup targets need from the node's memory budget.
//!
//! This memory is set aside when the node starts. A node with a very small budget may therefore
//! need a restart before it can run a new archive (a target that also stores the Raft log) or
//! bucket. The user then runs `backups add --force`, restarts the node, and runs `backups add`
//! again.

use super::config::BackupPlan;
use crate::common::memory::{self, Reservation};
use crate::recovery::backends::PART_BYTES;

/// The archive adds entries by rewriting its last file. It then holds that file three times: the
/// old content, the new content and the compressed result. The compressor needs memory too.
const ARCHIVE_BYTES: u64 = 4 << 20;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct BackupNeeds {
    /// The memory that the archives hold permanently.
    pub(crate) archive_bytes: u64,
    /// The memory that concurrent uploads to all buckets hold.
    pub(crate) part_bytes: u64,
}

impl BackupNeeds {
    pub(super) const UNLIMITED: Self = Self { archive_bytes: u64::MAX, part_bytes: u64::MAX };

    pub(super) fn for_plans<'p>(plans: impl IntoIterator<Item = &'p BackupPlan>) -> Self {
        plans.into_iter().fold(Self::default(), |sum, plan| Self {
            archive_bytes: sum.archive_bytes + u64::from(plan.log.is_some()) * ARCHIVE_BYTES,
            part_bytes: sum.part_bytes + u64::from(plan.address.is_bucket()) * PART_BYTES,
        })
    }

    pub(super) fn fits(self, capacity: Self) -> bool {
        self.archive_bytes <= capacity.archive_bytes && self.part_bytes <= capacity.part_bytes
    }

    /// The most that backups may use on a node whose budget has set `self` aside. With a small
    /// budget, additional archives may use half of the memory that ordinary requests share.
    pub(super) fn capacity(self) -> Self {
        let shares = memory::shares();
        if !shares.is_small() {
            return Self::UNLIMITED;
        }
        let archive_bytes = self.archive_bytes + shares.work.common / 2;
        Self { archive_bytes, part_bytes: shares.block_bytes_max }
    }

    /// With a small budget, reserves the memory that the archives need beyond `budgeted`.
    pub(super) fn reserve_beyond(self, budgeted: Self) -> Option<Reservation> {
        let bytes = self.archive_bytes.saturating_sub(budgeted.archive_bytes);
        (bytes > 0 && memory::shares().is_small()).then(|| memory::work().record(bytes))
    }
}
