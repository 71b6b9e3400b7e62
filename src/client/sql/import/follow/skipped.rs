//! Remembers the lines that `import --follow --skip-lines` skipped in the first file, typically a
//! title.
//!
//! After a rotation, the next file may repeat that title. But if its writer did not notice the
//! rotation, it begins with rows, which must not be skipped. Checksums of the skipped lines show
//! whether a later file has the same text there.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The maximum number of lines to remember, which is more than a title has. It is limited because
/// every request carries their checksums.
const REMEMBERED_MAX: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SkippedLines {
    /// The checksum of each skipped line, by line number.
    checksums: BTreeMap<u64, u32>,
}

impl SkippedLines {
    /// Returns whether the first file had different text on line `number`. If that line number is
    /// new, remembers `line` and returns false.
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
