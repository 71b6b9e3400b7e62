//! Flags for free disk space in the data directory.

use super::arguments::Values;

/// The default of both flags.
pub(super) const DEFAULT_BYTES: u64 = 16 << 20;

/// Each default takes at most this part of the disk, so that half of a small one is left for data.
const SHARE_OF_DISK: u64 = 4;

/// Disk space thresholds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskLimits {
    /// Free bytes below which writes are rejected; 0 rejects them only when the disk is full.
    pub free_bytes_min: u64,
    /// Bytes reserved for recovering from a full disk; 0 means no reserve.
    pub reserve_bytes: u64,
}

impl DiskLimits {
    pub(super) fn new(values: &Values) -> Self {
        Self {
            free_bytes_min: values.count("disk-free-min"),
            reserve_bytes: values.count("disk-reserve"),
        }
    }

    /// Lowers the defaults to what suits a disk of this size.
    pub(crate) fn on_disk_of(self, disk_bytes: u64) -> Self {
        let fit = |bytes| {
            if bytes == DEFAULT_BYTES { (disk_bytes / SHARE_OF_DISK).min(bytes) } else { bytes }
        };
        Self { free_bytes_min: fit(self.free_bytes_min), reserve_bytes: fit(self.reserve_bytes) }
    }
}
