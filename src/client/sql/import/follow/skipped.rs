//! Remembers what `--skip-lines` has left out of the first file.
//!
//! A later file may repeat that title, or begin with rows if its writer has missed the rotation.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// More lines than a title has. Each request carries their checksums.
const REMEMBERED_MAX: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SkippedLines {
    /// By the number of the line.
    checksums: BTreeMap<u64, u32>,
}

impl SkippedLines {
    /// Takes a line that is to be skipped. Returns whether the first file had another in its place.
    pub(super) fn is_changed(&mut self, number: u64, line: &[u8]) -> bool {
        let checksum = crc32c::crc32c(line);
        if let Some(first) = self.checksums.get(&number) {
            return *first != checksum;
        } else if self.checksums.len() < REMEMBERED_MAX {
            self.checksums.insert(number, checksum);
        }
        false
    }
}
