//! Computes the memory that the backup targets need from the node's memory budget.
//!
//! The memory for the targets that a node knows at startup is set aside when the budget is divided.
//! A node with a small budget takes the memory for later targets out of the clients' pools.

use super::config::BackupPlan;
use crate::common::memory::{self, SetAside};
use crate::recovery::backends::PART_BYTES;

/// The archive adds entries by rewriting its last file. It then holds that file three times: the
/// old content, the new content and the compressed result. The compressor needs memory too.
const ARCHIVE_BYTES: u64 = 4 << 20;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct BackupNeeds {
    /// The memory that the archives hold permanently.
    pub(crate) archive_bytes: u64,
    /// The memory that an upload to a bucket holds. Uploads take turns if only one fits.
    pub(crate) part_bytes: u64,
}

impl BackupNeeds {
    pub(in crate::recovery) fn for_plans<'p>(
        plans: impl IntoIterator<Item = &'p BackupPlan>,
    ) -> Self {
        plans.into_iter().fold(Self::default(), |sum, plan| Self {
            archive_bytes: sum.archive_bytes + u64::from(plan.log.is_some()) * ARCHIVE_BYTES,
            part_bytes: sum.part_bytes.max(u64::from(plan.address.is_bucket()) * PART_BYTES),
        })
    }

    /// The bytes that are needed in addition to `budgeted`. A large budget has enough to spare.
    fn bytes_beyond(self, budgeted: Self) -> u64 {
        let archive_bytes = self.archive_bytes.saturating_sub(budgeted.archive_bytes);
        let bytes = SetAside::bytes_for(archive_bytes, self.part_bytes);
        if memory::shares().is_small() { bytes } else { 0 }
    }

    /// Whether a node that set `budgeted` aside at startup can run these targets.
    pub(in crate::recovery) fn fits(self, budgeted: Self) -> bool {
        self.bytes_beyond(budgeted) <= SetAside::bytes_max()
    }

    pub(in crate::recovery) fn set_aside(self, budgeted: Self) -> SetAside {
        SetAside::new(self.bytes_beyond(budgeted))
    }
}
