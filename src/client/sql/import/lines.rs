//! Splits the input of `import --follow` into complete lines, and counts what became of the lines
//! of any piped import.
//!
//! The input may come from a serial device, or from a log file that has survived a power failure.
//! Each line is therefore decoded separately, so that damage affects only that line. A run of NUL
//! bytes that stands for lost data is called a *hole*. The text before a hole is reported, and the
//! text after it is read as a new line.

use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};

use crate::common::text;
use crate::common::util::holes;

/// A longer line is skipped, so that input without line endings cannot exhaust the memory.
pub(super) const LINE_BYTES_MAX: usize = 1 << 20;

const BOM: &[u8] = b"\xef\xbb\xbf";

/// Collects bytes into complete lines, and decodes each line separately. Accepts CR, LF and CRLF as
/// line endings, because devices use all three.
pub(super) struct LineSplitter {
    encoding: &'static Encoding,
    line: Vec<u8>,
    /// The first byte of an incomplete UTF-16 code unit.
    half: Option<u8>,
    is_after_return: bool,
    /// Whether the input is a followed file, in which every NUL byte stands for lost data.
    is_file: bool,
    /// The length of the current run of NUL characters, which are not yet part of `line`.
    nuls: usize,
    /// The text before a hole in the current line, which is kept for the error message.
    before_hole: Option<String>,
}

/// A line as UTF-8, without its line ending.
#[derive(Debug)]
pub(super) struct WholeLine {
    /// The usable part of the line.
    pub(super) text: Vec<u8>,
    pub(super) fault: Option<BadLine>,
    /// The offset just after the line, in the chunk that completed it.
    pub(super) end: usize,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum BadLine {
    #[error("the line is longer than {} MiB: import it without --follow", LINE_BYTES_MAX >> 20)]
    Long,
    #[error("{0:?} has no line end, so it may be cut short")]
    Unended(String),
    #[error(
        "{0:?} may be the rest of a line that the rotation has cut: let the writer flush each line"
    )]
    Rest(String),
    /// The line is not valid in the encoding with this name.
    #[error("the line is not {0}")]
    Malformed(&'static str),
    /// The line has a hole. Contains the text before it.
    #[error(
        "a line has only {0:?} and NUL bytes, as after a power failure, so lines may be missing here"
    )]
    Zeros(String),
}

pub(super) fn is_line_end(byte: &u8) -> bool {
    matches!(byte, b'\n' | b'\r')
}

/// Detects the encoding from `start`, the first bytes of the input, which include a line ending.
/// Falls back to `given` (`--encoding`) or UTF-8. Noise on a serial line can begin like UTF-16, so
/// both the text and the line ending must look like UTF-16 too.
pub(super) fn encoding_of(start: &[u8], given: Option<&'static Encoding>) -> &'static Encoding {
    let has_wide_end =
        start.windows(2).any(|pair| pair.contains(&0) && pair.iter().any(is_line_end));
    let zeros = start.iter().filter(|byte| **byte == 0).count();
    let has_wide_text =
        zeros > 1 || start.iter().take_while(|byte| !is_line_end(byte)).any(|byte| *byte == 0);
    match start {
        _ if start.starts_with(BOM) => UTF_8,
        _ if !has_wide_end || !has_wide_text || !text::is_utf16(start) => given.unwrap_or(UTF_8),
        [0xfe, 0xff, ..] | [0, ..] => UTF_16BE,
        _ => UTF_16LE,
    }
}

impl LineSplitter {
    pub(super) fn new(encoding: &'static Encoding) -> Self {
        Self {
            encoding,
            line: Vec::new(),
            half: None,
            is_after_return: false,
            is_file: false,
            nuls: 0,
            before_hole: None,
        }
    }

    /// Creates a splitter that resumes in a file, after the line that ends with the bytes `before`.
    pub(super) fn in_file(encoding: &'static Encoding, before: &[u8]) -> Self {
        let is_after_return = matches!(before, [.., b'\r'] | [.., b'\r', 0]);
        Self { is_after_return, is_file: true, ..Self::new(encoding) }
    }

    /// Returns the lines that `chunk` completes.
    pub(super) fn split(&mut self, chunk: &[u8]) -> Vec<WholeLine> {
        let is_wide = self.is_wide();
        let mut lines = Vec::new();
        for (&byte, end) in chunk.iter().zip(1..) {
            let half = self.half.take();
            let unit = match half {
                None if is_wide => {
                    self.half = Some(byte);
                    continue;
                }
                None => [0, byte],
                Some(low) if self.encoding == UTF_16LE => [byte, low],
                Some(high) => [high, byte],
            };
            if self.nuls > 0 && unit != [0, 0] {
                self.end_nuls(Some(unit[1]));
            }
            match (std::mem::replace(&mut self.is_after_return, unit == [0, b'\r']), unit) {
                (true, [0, b'\n']) => {}
                (_, [0, b'\r' | b'\n']) => lines.push(self.take(end)),
                (_, [0, 0]) => self.nuls += 1,
                _ if self.line.len() > LINE_BYTES_MAX => {}
                _ => self.line.extend(half.into_iter().chain([byte])),
            }
        }
        lines
    }

    fn is_wide(&self) -> bool {
        [UTF_16LE, UTF_16BE].contains(&self.encoding)
    }

    /// Handles a run of NUL characters. After a hole, the rest of the line is read as a new line.
    fn end_nuls(&mut self, next: Option<u8>) {
        let count = std::mem::take(&mut self.nuls);
        if self.is_file || holes::is_hole(count, next) {
            let earlier = self.before_hole.take().filter(|text| !text.is_empty());
            let cut = String::from_utf8_lossy(&self.take(0).text).into_owned();
            self.before_hole = earlier.or(Some(cut));
        } else if !self.line.is_empty() {
            // NULs inside a line are kept. At the start of a line they are dropped as noise,
            // because a serial device sends one when it is reset.
            let bytes = if self.is_wide() { 2 * count } else { count };
            self.line.resize((self.line.len() + bytes).min(LINE_BYTES_MAX + 1), 0);
        }
    }

    /// Returns the text after the last line ending. It is marked as bad, because it may be
    /// truncated, unless it is a JSON object from a pipe.
    pub(super) fn rest(mut self) -> WholeLine {
        if self.nuls > 0 {
            self.end_nuls(None);
        }
        let mut line = self.take(0);
        // The JSON parser can tell whether an object is complete. In a file the object must still
        // wait, because its line ending may yet be written.
        let is_object = matches!(line.text.trim_ascii(), [b'{', .., b'}']) && !self.is_file;
        if !is_object {
            let text = std::mem::take(&mut line.text);
            let text = String::from_utf8_lossy(text.trim_ascii()).into_owned();
            line.fault = (!text.is_empty()).then_some(BadLine::Unended(text)).or(line.fault);
        }
        line
    }

    /// Removes the buffered line, and decodes it.
    fn take(&mut self, end: usize) -> WholeLine {
        let (line, hole) =
            (std::mem::take(&mut self.line), self.before_hole.take().map(BadLine::Zeros));
        let decoded = if line.len() > LINE_BYTES_MAX {
            Err(BadLine::Long)
        } else if self.encoding == UTF_8 {
            Ok(line)
        } else {
            let text = self.encoding.decode_without_bom_handling_and_without_replacement(&line);
            text.map(|text| text.as_bytes().to_vec())
                .ok_or(BadLine::Malformed(self.encoding.name()))
        };
        match decoded {
            // A writer that restarts repeats its byte order mark.
            Ok(text) if text.starts_with(BOM) => {
                WholeLine { text: text[BOM.len()..].to_vec(), fault: hole, end }
            }
            Ok(text) => WholeLine { text, fault: hole, end },
            Err(error) => WholeLine { text: Vec::new(), fault: Some(error), end },
        }
    }
}

/// Counts the lines of a piped or followed import by outcome, for the final summary.
#[derive(Default)]
pub(super) struct LineCounts {
    /// Rows that were stored in the table.
    pub(super) stored: u64,
    /// Lines that were reported and left out.
    pub(super) bad: u64,
    /// Rows that were stored without the values for which the table has no column.
    pub(super) incomplete: u64,
    /// Whether a later number has shown that stored ones were read with the wrong decimal sign.
    pub(super) has_misread_numbers: bool,
    /// Rows that were reported because it cannot be determined whether they are stored.
    pub(super) unknown: u64,
    /// All lines up to this line number have been stored or reported.
    pub(super) settled: u64,
    /// The last line of a request whose outcome is not known yet.
    pub(super) unconfirmed: u64,
    line_feeds: u64,
    /// The number of carriage returns read.
    returns: u64,
    is_within_line: bool,
}

impl LineCounts {
    /// Counts the line endings in `text`, which was just read.
    pub(super) fn add(&mut self, text: &[u8]) {
        for &byte in text {
            self.line_feeds += u64::from(byte == b'\n');
            self.returns += u64::from(byte == b'\r');
            self.is_within_line = !matches!(byte, b'\n' | b'\r');
        }
    }

    /// Returns the line ending by which lines are counted: LF, or CR if no LF has been seen.
    pub(super) fn line_end(&self) -> u8 {
        if self.line_feeds == 0 { b'\r' } else { b'\n' }
    }

    /// Returns the number of the last line that was read, completely or in part.
    pub(super) fn read(&self) -> u64 {
        let ended = if self.line_feeds == 0 { self.returns } else { self.line_feeds };
        ended + u64::from(self.is_within_line)
    }

    /// Whether some of the input is missing from the table, or a stored value may be wrong.
    pub(super) fn has_faults(&self) -> bool {
        self.bad > 0 || self.incomplete > 0 || self.has_misread_numbers
    }

    pub(super) fn summary(&self, table: &str) -> String {
        let mut text = format!("rows that are in {table}: {}", self.stored);
        for (what, count) in [
            ("bad lines", self.bad),
            ("rows with values that have no column", self.incomplete),
            ("rows of unknown outcome", self.unknown),
        ] {
            if count > 0 {
                text += &format!("; {what}: {count}");
            }
        }
        if self.has_misread_numbers {
            text += "; some numbers may have the wrong decimal sign";
        }
        let sent = self.settled.max(self.unconfirmed);
        for (what, before, last) in
            [("may or may not be stored", self.settled, sent), ("are lost", sent, self.read())]
        {
            if last > before {
                text += &format!("; lines that {what}: {} ({}-{last})", last - before, before + 1);
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn returns_only_complete_lines_including_bad_ones() {
        let mut splitter = LineSplitter::new(UTF_8);
        let mut split = |chunk: &[u8]| -> Vec<_> {
            splitter.split(chunk).into_iter().map(|line| (line.text, line.fault)).collect()
        };
        assert_eq!(split(b"a\rb\r"), [(b"a".to_vec(), None), (b"b".to_vec(), None)]);
        assert_eq!(split(b"\nc"), []);
        assert_eq!(split(&vec![b'x'; 2 * LINE_BYTES_MAX]), []);
        assert_eq!(split(b"\nd\n18."), [(vec![], Some(BadLine::Long)), (b"d".to_vec(), None)]);
        assert_eq!(splitter.rest().fault, Some(BadLine::Unended("18.".to_owned())));
    }
}
