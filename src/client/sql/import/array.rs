//! Splits a JSON array into its elements while it is being read, so that `import` can handle an
//! array of any size.
//!
//! The splitter tracks only brackets, quotes and the commas between elements. The rest of the
//! syntax is checked when each element is parsed.

use std::io::{self, BufRead};

use super::options::LineRanges;
use crate::client::sql::record_limit::{self, CHECK_INTERVAL_BYTES, RecordTooLarge};

/// The splitter's position in the file, and the element that it is reading.
#[derive(Default)]
pub(super) struct ArraySplitter {
    /// The number of open brackets and braces, including the array's own bracket.
    depth: usize,
    /// The number of newlines read so far.
    lines_ended: u64,
    /// The bytes of the current element. They are kept between calls because the input may pause in
    /// the middle of an element.
    text: Vec<u8>,
    is_quoted: bool,
    is_escaped: bool,
    /// The line on which the latest element begins, or on which an error was found.
    pub(super) line: u64,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum BadArray {
    #[error(transparent)]
    File(#[from] io::Error),
    #[error("there is text outside the JSON array: remove it")]
    Outside,
    #[error("the JSON array has no end: the file is cut short, or lacks a quote or a bracket")]
    Unterminated,
    #[error(transparent)]
    TooLarge(#[from] RecordTooLarge),
}

impl ArraySplitter {
    /// Returns the number of the last line before the next element.
    pub(super) fn lines_done(&self) -> u64 {
        if self.text.is_empty() { self.lines_ended } else { self.line - 1 }
    }

    /// Returns the text of the next element, or `None` at the end of the input. Ignores the lines
    /// in `skipped`.
    pub(super) fn next(
        &mut self,
        source: impl BufRead,
        skipped: &LineRanges,
    ) -> Result<Option<Vec<u8>>, BadArray> {
        for byte in source.bytes() {
            let (byte, line) = (byte?, self.lines_ended + 1);
            self.lines_ended += u64::from(byte == b'\n');
            if skipped.has(line) || self.text.is_empty() && byte.is_ascii_whitespace() {
                continue;
            } else if self.text.is_empty() {
                self.line = line;
            } else if self.text.len().is_multiple_of(CHECK_INTERVAL_BYTES) {
                record_limit::check(self.text.len())?;
            }
            match (byte, self.depth) {
                _ if self.is_quoted => {
                    self.is_quoted = self.is_escaped || byte != b'"';
                    self.is_escaped = !self.is_escaped && byte == b'\\';
                }
                (b'[', 0) | (b',' | b']', 1) => {
                    self.depth = usize::from(byte != b']');
                    if self.text.is_empty() {
                        continue;
                    }
                    return Ok(Some(std::mem::take(&mut self.text)));
                }
                (_, 0) => return Err(BadArray::Outside),
                (b'[' | b'{', _) => self.depth += 1,
                (b']' | b'}', 2..) => self.depth -= 1,
                _ => self.is_quoted = byte == b'"',
            }
            self.text.push(byte);
        }
        if self.depth == 0 { Ok(None) } else { Err(BadArray::Unterminated) }
    }
}
