//! Cuts the input of `--follow` into whole lines, and counts the lines of any pipe.

use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};

use crate::text;
use crate::util::holes;

/// A longer line is left out, so that input without line ends cannot fill the memory.
pub(super) const LINE_BYTES_MAX: usize = 1 << 20;

const BOM: &[u8] = b"\xef\xbb\xbf";

/// Passes on only whole lines, and decodes each by itself. Devices end them with CR, LF or both.
pub(super) struct LineSplitter {
    encoding: &'static Encoding,
    line: Vec<u8>,
    /// The first byte of a code unit of UTF-16.
    half: Option<u8>,
    is_after_return: bool,
    /// Whether the input is a followed file, in which every NUL byte stands for lost data.
    is_file: bool,
    /// The length of the current run of NUL characters, which are not yet part of `line`.
    nuls: usize,
    /// The text that holes have cut off from the start of this line.
    before_hole: Option<String>,
}

/// A line as UTF-8, without its end.
#[derive(Debug)]
pub(super) struct WholeLine {
    /// What is usable of it.
    pub(super) text: Vec<u8>,
    pub(super) fault: Option<BadLine>,
    /// The offset behind it in the piece that has completed it.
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
    #[error("the line is not {0}")]
    Malformed(&'static str),
    #[error(
        "a line has only {0:?} and NUL bytes, as after a power failure, so lines may be missing here"
    )]
    Zeros(String),
}

pub(super) fn is_line_end(byte: &u8) -> bool {
    matches!(byte, b'\n' | b'\r')
}

/// The encoding of an input whose `start` holds a line end. The noise of a serial line can begin
/// like UTF-16, so the text and the line end must look like that too.
pub(super) fn encoding_of(start: &[u8], given: Option<&'static Encoding>) -> &'static Encoding {
    let has_wide_end = start.windows(2).any(|it| it.contains(&0) && it.iter().any(is_line_end));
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

    /// Goes on in a file, behind the line that ends with the bytes `before`.
    pub(super) fn in_file(encoding: &'static Encoding, before: &[u8]) -> Self {
        let is_after_return = matches!(before, [.., b'\r'] | [.., b'\r', 0]);
        Self { is_after_return, is_file: true, ..Self::new(encoding) }
    }

    /// Returns the lines that `piece` completes.
    pub(super) fn split(&mut self, piece: &[u8]) -> Vec<WholeLine> {
        let is_wide = self.is_wide();
        let mut lines = Vec::new();
        for (&byte, end) in piece.iter().zip(1..) {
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
            // At the start of a line they are noise: a serial device sends one when it is reset.
            let bytes = if self.is_wide() { 2 * count } else { count };
            self.line.resize((self.line.len() + bytes).min(LINE_BYTES_MAX + 1), 0);
        }
    }

    /// Returns what follows the last line end.
    pub(super) fn rest(mut self) -> WholeLine {
        if self.nuls > 0 {
            self.end_nuls(None);
        }
        let mut line = self.take(0);
        // The parser can tell whether an object is whole, but a file may yet get the line end.
        let is_object = matches!(line.text.trim_ascii(), [b'{', .., b'}']) && !self.is_file;
        if !is_object {
            let text = std::mem::take(&mut line.text);
            let text = String::from_utf8_lossy(text.trim_ascii()).into_owned();
            line.fault = (!text.is_empty()).then_some(BadLine::Unended(text)).or(line.fault);
        }
        line
    }

    fn take(&mut self, end: usize) -> WholeLine {
        let (line, hole) =
            (std::mem::take(&mut self.line), self.before_hole.take().map(BadLine::Zeros));
        let decoded = if line.len() > LINE_BYTES_MAX {
            Err(BadLine::Long)
        } else if self.encoding == UTF_8 {
            Ok(line)
        } else {
            let text = self.encoding.decode_without_bom_handling_and_without_replacement(&line);
            text.map(|it| it.as_bytes().to_vec()).ok_or(BadLine::Malformed(self.encoding.name()))
        };
        match decoded {
            // A writer that restarts repeats its byte order mark.
            Ok(text) if text.starts_with(BOM) => {
                WholeLine { text: text[BOM.len()..].to_vec(), fault: hole, end }
            }
            Ok(text) => WholeLine { text, fault: hole, end },
            Err(why) => WholeLine { text: Vec::new(), fault: Some(why), end },
        }
    }
}

/// What became of the lines of a pipe.
#[derive(Default)]
pub(super) struct LineCounts {
    /// Rows in the table.
    pub(super) stored: u64,
    /// Lines that were reported and left out.
    pub(super) bad: u64,
    /// Rows that were stored without the values for which the table has no column.
    pub(super) incomplete: u64,
    /// Whether a later number has shown that stored ones were read with the wrong decimal sign.
    pub(super) has_misread_numbers: bool,
    /// Rows that were reported because nobody can find out whether they are stored.
    pub(super) unknown: u64,
    /// All lines up to this one are stored or reported.
    pub(super) settled: u64,
    /// The last line of a request that has no answer yet.
    pub(super) in_doubt: u64,
    line_feeds: u64,
    returns: u64,
    is_within_line: bool,
}

impl LineCounts {
    pub(super) fn add(&mut self, text: &[u8]) {
        for &byte in text {
            self.line_feeds += u64::from(byte == b'\n');
            self.returns += u64::from(byte == b'\r');
            self.is_within_line = !matches!(byte, b'\n' | b'\r');
        }
    }

    /// The byte by which lines are counted.
    pub(super) fn line_end(&self) -> u8 {
        if self.line_feeds == 0 { b'\r' } else { b'\n' }
    }

    /// The last line of which something was read.
    pub(super) fn read(&self) -> u64 {
        let ended = if self.line_feeds == 0 { self.returns } else { self.line_feeds };
        ended + u64::from(self.is_within_line)
    }

    /// Whether the table lacks something of the input, or may hold a wrong value.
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
        let sent = self.settled.max(self.in_doubt);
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
    fn only_whole_lines_pass_and_all_keep_their_numbers() {
        let mut splitter = LineSplitter::new(UTF_8);
        let mut split = |piece: &[u8]| -> Vec<_> {
            splitter.split(piece).into_iter().map(|line| (line.text, line.fault)).collect()
        };
        assert_eq!(split(b"a\rb\r"), [(b"a".to_vec(), None), (b"b".to_vec(), None)]);
        assert_eq!(split(b"\nc"), []);
        assert_eq!(split(&vec![b'x'; 2 * LINE_BYTES_MAX]), []);
        assert_eq!(split(b"\nd\n18."), [(vec![], Some(BadLine::Long)), (b"d".to_vec(), None)]);
        assert_eq!(splitter.rest().fault, Some(BadLine::Unended("18.".to_owned())));
    }
}
