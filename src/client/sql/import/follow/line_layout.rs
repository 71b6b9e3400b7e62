//! The format that `import --follow` has detected from the lines of a stream so far.
//!
//! This is all the state that the parser carries from one line to the next. For a file it is stored
//! as JSON with the read position, so that a restart in the middle of the file parses the remaining
//! lines in the same way.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::signs::DecimalSigns;

/// The maximum number of skipped lines to remember, which is more than a title has. It is limited
/// because every request carries their checksums.
const REMEMBERED_MAX: usize = 64;

/// How to parse the next line of a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LineLayout {
    /// The text of the header line, once one has been seen. Empty if the line that was treated as
    /// the header looks like a row.
    pub(super) header: Option<String>,
    pub(super) separator: Option<u8>,
    /// Whether each separator is followed by a space that is not data.
    pub(super) is_spaced: bool,
    pub(super) is_json: bool,
    /// How many more lines must fit the separator before it is final.
    #[serde(default)]
    pub(super) proofs_missing: u8,
    /// The evidence about decimal separators.
    #[serde(flatten)]
    pub(super) signs: DecimalSigns,
    #[serde(default)]
    pub(super) skipped: SkippedLines,
}

impl LineLayout {
    /// Returns a layout without the header and the separator, which keeps the decimal separators
    /// and skipped lines because those apply to the whole stream.
    pub(super) fn without_format(&self) -> Self {
        Self { signs: self.signs.clone(), skipped: self.skipped.clone(), ..Self::default() }
    }

    /// Whether `line` is a fragment of the header, or a truncated line directly followed by the
    /// header.
    pub(super) fn has_cut_header(&self, line: &[u8]) -> bool {
        let (Some(header), line) = (&self.header, String::from_utf8_lossy(line)) else {
            return false;
        };
        let is_new_column = |before: &str| {
            before.starts_with(char::is_alphabetic)
                && before.bytes().last().is_some_and(|byte| self.separator == Some(byte))
        };
        !header.is_empty()
            && (header.contains(&*line)
                || line.strip_suffix(header.as_str()).is_some_and(|before| !is_new_column(before)))
    }
}

/// Remembers the lines that `import --follow --skip-lines` skipped in the first file, typically a
/// title.
///
/// After a rotation, the next file may repeat that title. But if its writer did not notice the
/// rotation, it begins with rows, which must not be skipped. Checksums of the skipped lines show
/// whether a later file has the same text there.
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
