//! What the lines of a stream have shown about its format.

use serde::{Deserialize, Serialize};

use super::signs::DecimalSigns;
use super::skipped::SkippedLines;

/// How the lines are read. It is stored with the position in a file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LineLayout {
    /// Empty if the line that was taken for the header looks like a row.
    pub(super) header: Option<String>,
    pub(super) separator: Option<u8>,
    /// Whether a space belongs to the separator.
    pub(super) is_spaced: bool,
    pub(super) is_json: bool,
    /// How many more lines must fit the separator before it is settled.
    #[serde(default)]
    pub(super) proofs_missing: u8,
    #[serde(flatten)]
    pub(super) signs: DecimalSigns,
    #[serde(default)]
    pub(super) skipped: SkippedLines,
}

impl LineLayout {
    /// Forgets the format, and keeps what holds for the whole stream.
    pub(super) fn without_format(&self) -> Self {
        Self { signs: self.signs.clone(), skipped: self.skipped.clone(), ..Self::default() }
    }

    /// Whether the line is a piece of the header, or the header behind a line that was cut short.
    pub(super) fn has_cut_header(&self, line: &[u8]) -> bool {
        let (Some(header), line) = (&self.header, String::from_utf8_lossy(line)) else {
            return false;
        };
        let is_new_column = |before: &str| {
            before.starts_with(char::is_alphabetic)
                && before.bytes().last().is_some_and(|it| self.separator == Some(it))
        };
        !header.is_empty()
            && (header.contains(&*line)
                || line.strip_suffix(header.as_str()).is_some_and(|before| !is_new_column(before)))
    }
}
