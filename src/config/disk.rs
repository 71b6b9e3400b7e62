//! Flags for free disk space in the data directory.

use super::arguments::Values;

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
}
