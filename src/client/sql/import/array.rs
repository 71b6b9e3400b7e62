//! Cuts a JSON array into its elements while it is read, so that its size has no limit.
//!
//! Only the brackets and the quotes count here. The reader of an element checks the rest.

use std::io::{self, BufRead};

use super::options::LineRanges;
use crate::client::sql::record_limit::{self, CHECK_INTERVAL_BYTES, RecordTooLarge};

/// The place in the file.
#[derive(Default)]
pub(super) struct ArraySplitter {
    /// The open brackets, with that of the array itself.
    depth: usize,
    lines_ended: u64,
    /// The element so far. It is kept here because the input may pause within it.
    text: Vec<u8>,
    is_quoted: bool,
    is_escaped: bool,
    /// Where the latest element begins, or the fault is.
    pub(super) line: u64,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum BadArray {
    #[error(transparent)]
    File(#[from] io::Error),
    #[error("there is text outside the JSON array: remove it")]
    Outside,
    #[error("the JSON array has no end: the file is cut short, or lacks a quote or a bracket")]
    Open,
    #[error(transparent)]
    TooLarge(#[from] RecordTooLarge),
}

impl ArraySplitter {
    /// The last line before the next element.
    pub(super) fn lines_done(&self) -> u64 {
        if self.text.is_empty() { self.lines_ended } else { self.line - 1 }
    }

    /// Returns the text of the next element.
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
        if self.depth == 0 { Ok(None) } else { Err(BadArray::Open) }
    }
}
