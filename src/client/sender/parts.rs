//! Splits a long JSON response to SQL into parts as it arrives, so that the client's memory use
//! does not grow with the response.
//!
//! A cut falls between two rows or two results. Each part gets the brackets and the column names
//! that make it a valid response by itself, so the ordinary parser can read it. A short response is
//! a single part. For example, a cut between two rows gives:
//!
//! ```text
//! {"results":[{"columns":["a"],"values":[[1],[2]]}]}    the response
//! {"results":[{"columns":["a"],"values":[[1]]}]}        part 1
//! {"results":[{"columns":["a"],"values":[[2]]}]}        part 2
//! ```
//!
//! A `serde_json` visitor reads a document to its end in one call, whereas the callers ask for one
//! part at a time.

use super::results::{PartEnd, PartPosition, ResponseBody};
use crate::client::connection::{ServerResponse, SideEffect};
use crate::client::failure::Failure;

/// The size after which a part ends if a result begins in it. Its parsed values need up to eight
/// times as much memory. The table format sizes its columns from such a part, which holds thousands
/// of ordinary rows.
const FIRST_PART_BYTES: usize = 512 << 10;

/// The size of the rows in a part that only continues a result. While the client prints a larger
/// part, the buffers between the programs fill up, and the server has to wait.
const LATER_PART_BYTES: usize = 32 << 10;

/// Bytes read at a time.
const READ_BYTES: usize = 32 << 10;

/// The bracket depth between two results, that is, inside `{"results":[`.
const BETWEEN_RESULTS: usize = 2;

/// The bracket depth between two rows, that is, inside `{"results":[{"values":[`.
const BETWEEN_ROWS: usize = 4;

/// The bytes that begin or end an array, an object or a string.
const IS_NESTING: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte = 0;
    while byte < u8::MAX {
        table[byte as usize] = matches!(byte, b'"' | b'[' | b']' | b'{' | b'}');
        byte += 1;
    }
    table
};

/// Fills the buffer with more of the response, and returns the number of bytes, or 0 at the end.
pub(in crate::client) type ResponseSource = Box<dyn FnMut(&mut [u8]) -> Result<usize, Failure>>;

/// An iterator over the parts of one response. It ends after a failure.
pub(in crate::client) struct ResponseParts {
    /// `None` after the last part.
    source: Option<ResponseSource>,
    effect: SideEffect,
    /// The bytes of the next part, and any that have arrived after it.
    bytes: Vec<u8>,
    position: PartPosition,
    scan: JsonScan,
}

/// The state of the incremental scan through [`ResponseParts::bytes`].
#[derive(Default)]
struct JsonScan {
    /// The number of bytes scanned.
    at: usize,
    /// The part may end from this offset on.
    full_at: usize,
    depth: usize,
    is_in_string: bool,
    /// The last bracket or quote, or the last comma once the part is full.
    delimiter: u8,
    /// The number of finished results.
    results: usize,
    /// The byte range from the start of the current result through the opening bracket of its
    /// latest array. A cut between rows repeats this range at the start of the next part.
    heading: (usize, usize),
}

impl ResponseParts {
    pub(in crate::client) fn new(source: ResponseSource, effect: SideEffect) -> ResponseParts {
        let scan = JsonScan { full_at: FIRST_PART_BYTES, ..JsonScan::default() };
        let position = PartPosition::default();
        ResponseParts { source: Some(source), effect, bytes: Vec::new(), position, scan }
    }

    /// Reads the body of a response whose status was already checked.
    pub(in crate::client) fn from_success(
        response: ServerResponse,
        effect: SideEffect,
    ) -> ResponseParts {
        ResponseParts::new(Box::new(response.into_source()), effect)
    }

    /// Ends the part at the comma at [`JsonScan::at`].
    fn cut(&mut self, end: PartEnd) -> ResponseBody {
        let JsonScan { at, results, heading: (from, to), .. } = std::mem::take(&mut self.scan);
        let is_continued = end == PartEnd::InRows;
        let heading = if is_continued { &self.bytes[from..to] } else { &[] };
        // Long headings make the parts longer, because each part repeats them.
        let continued_bytes = (LATER_PART_BYTES + 8 * heading.len()).min(FIRST_PART_BYTES);
        self.scan.full_at = if is_continued { continued_bytes } else { FIRST_PART_BYTES };
        let next = [b"{\"results\":[", heading, &self.bytes[at + 1..]].concat();
        let mut bytes = std::mem::replace(&mut self.bytes, next);
        bytes.truncate(at);
        bytes.extend_from_slice(if is_continued { b"]}]}" } else { b"]}" });
        let first = self.position.first + results;
        let position = std::mem::replace(
            &mut self.position,
            PartPosition { first, is_continued, ..PartPosition::default() },
        );
        ResponseBody::from_part(bytes, self.effect, PartPosition { end, ..position })
    }
}

impl Iterator for ResponseParts {
    type Item = Result<ResponseBody, Failure>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut source = self.source.take()?;
        let mut buffer = vec![0; READ_BYTES];
        loop {
            if let Some(end) = self.scan.find_cut(&self.bytes) {
                self.source = Some(source);
                return Some(Ok(self.cut(end)));
            }
            match source(&mut buffer) {
                Ok(0) => {
                    let bytes = std::mem::take(&mut self.bytes);
                    return Some(Ok(ResponseBody::from_part(bytes, self.effect, self.position)));
                }
                Ok(count) => self.bytes.extend_from_slice(&buffer[..count]),
                Err(failure) => return Some(Err(self.position.explain(failure))),
            }
        }
    }
}

impl JsonScan {
    /// Continues scanning `bytes`, and stops at the first comma at which the part may end. Returns
    /// `None` if more input is needed.
    fn find_cut(&mut self, bytes: &[u8]) -> Option<PartEnd> {
        while let Some(rest @ [_, ..]) = bytes.get(self.at..) {
            let is_full = self.at >= self.full_at;
            let found = if self.is_in_string {
                memchr::memchr2(b'"', b'\\', rest)
            } else if is_full {
                rest.iter().position(|byte| *byte == b',' || IS_NESTING[usize::from(*byte)])
            } else {
                rest.iter().position(|byte| IS_NESTING[usize::from(*byte)])
            };
            let Some(offset) = found else {
                self.at = bytes.len();
                break;
            };
            self.at += offset;
            match (rest[offset], self.depth, self.delimiter) {
                // This may move beyond the bytes that have arrived.
                (b'\\', ..) => self.at += 1,
                (b',', BETWEEN_ROWS, b']') => return Some(PartEnd::InRows),
                (b',', BETWEEN_RESULTS, b'}') => return Some(PartEnd::BetweenResults),
                (delimiter, ..) => self.track_delimiter(delimiter),
            }
            self.at += 1;
        }
        None
    }

    fn track_delimiter(&mut self, delimiter: u8) {
        self.delimiter = delimiter;
        match delimiter {
            b'"' => self.is_in_string = !self.is_in_string,
            b'[' | b'{' => {
                if self.depth == BETWEEN_RESULTS {
                    self.heading.0 = self.at;
                }
                self.depth += 1;
                if self.depth == BETWEEN_ROWS {
                    self.heading.1 = self.at + 1;
                }
            }
            b']' | b'}' => {
                self.depth = self.depth.saturating_sub(1);
                if self.depth == BETWEEN_RESULTS {
                    self.results += 1;
                    self.full_at = FIRST_PART_BYTES;
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Cursor, Read};

    use super::*;

    #[test]
    fn only_parts_that_continue_a_result_are_small() {
        const ROWS: usize = 200_000;
        let result = format!(r#"{{"columns":["a"],"values":[{}[1]]}}"#, "[1],".repeat(ROWS - 1));
        let mut response = Cursor::new(format!(r#"{{"results":[{result},{result}]}}"#));
        let source = Box::new(move |buffer: &mut [u8]| Ok(response.read(buffer)?));
        let mut total = 0;
        for part in ResponseParts::new(source, SideEffect::None) {
            let part = part.unwrap();
            for rows in part.results().unwrap().rows() {
                let bytes = rows.values.iter().len() * "[1],".len();
                if rows.is_continued {
                    assert!(bytes < 2 * LATER_PART_BYTES, "{bytes}");
                } else {
                    assert!(bytes > FIRST_PART_BYTES / 2, "{bytes}");
                }
                total += rows.values.iter().len();
            }
        }
        assert_eq!(total, 2 * ROWS);
    }
}
