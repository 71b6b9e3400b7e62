//! Decodes the input of `import` to UTF-8, and splits it into lines.
//!
//! A malformed sequence stays invalid in the decoded text, so that the row that contains it is
//! refused with its line number, and other rows are unaffected.
//!
//! CR, LF and CRLF all end a line, because spreadsheets and devices use all three.

use std::io::{self, BufRead as _, Read};
use std::rc::Rc;

use crate::client::failure::Failure;
use crate::client::runner::sql_text::ENCRYPTED;
use crate::client::sql::{record_limit, source};
use crate::common::encrypt::is_encrypted;
use crate::common::text::{Charset, Utf8, unmarked_utf16};
use crate::common::util::streams;

/// The number of bytes to read at a time. This is the capacity of a Linux pipe.
pub(super) const CHUNK_BYTES: usize = 64 << 10;

/// Completes a sentence about a field or a line that could not be decoded.
pub(super) const MALFORMED: &str = "not valid text: if the file is not UTF-8, name its encoding, \
                                    as with --encoding windows-1252";

/// Magic bytes of formats that are often mistaken for CSV, each with a description for the user.
const BINARY_FORMATS: [(&[u8], &str); 4] = [
    (b"PK\x03\x04", "a workbook or a zip archive: save the sheet as CSV"),
    (b"\xd0\xcf\x11\xe0", "an old workbook: save the sheet as CSV"),
    (b"\x1f\x8b\x08", "compressed: unpack it with gunzip"),
    (b"SQLite format 3\0", "a database: \"quorlite restore FILE\" reads it"),
];

/// Fails if `start`, the first bytes of the input, are those of a binary format.
pub(super) fn check_format(start: &[u8]) -> io::Result<()> {
    let binary = BINARY_FORMATS.iter().find(|(magic, _)| start.starts_with(magic));
    let what = binary.map(|(_, what)| *what).or(is_encrypted(start).then_some(ENCRYPTED));
    what.map_or(Ok(()), |what| Err(not_text(what)))
}

fn not_text(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the file is {what}"))
}

/// Which first bytes make an import fail. With `--follow` they may be a device's noise, so the
/// parser judges each line instead.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StartCheck {
    /// Those that are not text in the expected encoding.
    Format,
    /// A byte order mark with a line of UTF-16, parts of which could pass for rows in UTF-8.
    Utf16,
    Nothing,
}

fn check_utf16(start: &[u8]) -> io::Result<()> {
    let (name, line_feed) = match start {
        [0xff, 0xfe, ..] => ("utf-16le", b"\n\0"),
        [0xfe, 0xff, ..] => ("utf-16be", b"\0\n"),
        _ => return Ok(()),
    };
    if !start.as_chunks().0.contains(line_feed) {
        return Ok(());
    }
    Err(not_text(&format!("UTF-16: add --encoding {name}, or --encoding utf-8 if that is noise")))
}

/// Returns the text of `source` as UTF-8. A read does not wait for more input than it needs.
pub(super) fn decoded(source: impl Read, charset: Charset, check: StartCheck) -> impl Read {
    let (mut source, mut is_checked) = (io::BufReader::new(source), check == StartCheck::Nothing);
    let checked = streams::FnReader(move |buffer: &mut [u8]| {
        if !is_checked {
            let start = source.fill_buf()?;
            if start.is_empty() {
                return Ok(0);
            } else if check == StartCheck::Utf16 {
                check_utf16(start)?;
            } else {
                check_start(start, charset)?;
            }
            is_checked = true;
        }
        source.read(buffer)
    });
    Utf8::lenient(checked, charset)
}

fn check_start(start: &[u8], charset: Charset) -> io::Result<()> {
    check_format(start)?;
    if charset.resolve(start).0.is_ascii_compatible()
        && let Some(encoding) = unmarked_utf16(start)
    {
        let name = encoding.name().to_ascii_lowercase();
        let what = format!("UTF-16 without a byte order mark: add --encoding {name}");
        return Err(not_text(&what));
    }
    Ok(())
}

/// What follows the text that has been read so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flow {
    /// More text can be read now.
    Continues,
    /// More text may arrive later.
    Paused,
    Ended,
}

/// An iterator over the complete lines of the text that has been read so far. A clone looks ahead.
#[derive(Clone, Debug)]
pub(super) struct Lines<'t> {
    pub(super) rest: &'t [u8],
    /// The number of the last line before `rest`.
    pub(super) number: u64,
    pub(super) flow: Flow,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Line<'t> {
    pub(super) number: u64,
    pub(super) text: &'t [u8],
    /// Empty for a last line that has no line ending.
    pub(super) ending: &'t [u8],
}

impl<'t> Iterator for Lines<'t> {
    type Item = Line<'t>;

    fn next(&mut self) -> Option<Line<'t>> {
        let length = memchr::memchr2(b'\n', b'\r', self.rest).unwrap_or(self.rest.len());
        let (text, after) = self.rest.split_at(length);
        let ending = match (after, self.flow) {
            ([], Flow::Ended) if !text.is_empty() => 0,
            ([], _) | ([b'\r'], Flow::Continues) => return None,
            ([b'\r', b'\n', ..], _) => 2,
            _ => 1,
        };
        let (ending, rest) = after.split_at(ending);
        (self.rest, self.number) = (rest, self.number + 1);
        Some(Line { number: self.number, text, ending })
    }
}

impl Line<'_> {
    pub(super) fn is_blank(&self) -> bool {
        self.text.iter().all(|byte| *byte == b' ')
    }
}

/// Text that has been read but not consumed.
#[derive(Default)]
pub(super) struct TextBuffer {
    bytes: Vec<u8>,
    /// The number of bytes at the start of `bytes` that are consumed.
    consumed: usize,
    /// The number of the last line that is consumed.
    pub(super) line: u64,
}

impl TextBuffer {
    pub(super) fn len(&self) -> usize {
        self.bytes.len() - self.consumed
    }

    /// Returns the buffer to which new text is appended.
    pub(super) fn tail(&mut self) -> &mut Vec<u8> {
        // One byte stays, so that a CRLF that a pause has split is recognised.
        self.bytes.drain(..self.consumed.saturating_sub(1));
        self.consumed = self.consumed.min(1);
        &mut self.bytes
    }

    /// Passes the lines to `read`, and consumes those that it takes.
    pub(super) fn consume<T>(&mut self, flow: Flow, read: impl FnOnce(&mut Lines<'_>) -> T) -> T {
        let (before, mut rest) = self.bytes.split_at(self.consumed);
        if before.ends_with(b"\r") {
            rest = rest.trim_prefix(b"\n");
        }
        let mut lines = Lines { rest, number: self.line, flow };
        let result = read(&mut lines);
        (self.consumed, self.line) = (self.bytes.len() - lines.rest.len(), lines.number);
        result
    }
}

/// Returns the undecoded bytes of a file from its start, without affecting other readers.
pub(super) type Reopen = Rc<dyn Fn() -> io::Result<Box<dyn Read>>>;

/// Buffers decoded text. Its source returns `WouldBlock` when a pipe pauses.
pub(super) struct TextReader {
    name: String,
    source: Box<dyn Read>,
    pub(super) text: TextBuffer,
    pub(super) flow: Flow,
    /// An error that is returned once the text before it has been parsed.
    error: Option<io::Error>,
}

impl TextReader {
    pub(super) fn new(name: &str, source: Box<dyn Read>) -> Self {
        let (name, text) = (name.to_owned(), TextBuffer::default());
        Self { name, source, text, flow: Flow::Continues, error: None }
    }

    /// Reads more text.
    pub(super) fn fill(&mut self) -> Result<(), Failure> {
        if let Some(error) = &self.error {
            return Err(source::unreadable(&self.name, error));
        }
        let (name, held, line) = (&self.name, self.text.len(), self.text.line + 1);
        record_limit::check(held)
            .map_err(|error| Failure::bad_file(format!("{name}:{line}: {error}")))?;
        // An incomplete record is parsed again after each read, so the reads grow with it.
        let (wanted, tail) = (CHUNK_BYTES.max(held / 4), self.text.tail());
        tail.reserve_exact(wanted);
        self.flow = match self.source.by_ref().take(wanted as u64).read_to_end(tail) {
            Ok(count) if count < wanted => Flow::Ended,
            Ok(_) => Flow::Continues,
            Err(error) => {
                self.error = (error.kind() != io::ErrorKind::WouldBlock).then_some(error);
                Flow::Paused
            }
        };
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_do_not_depend_on_where_the_input_pauses() {
        let text = b"a\r\nb\rc\n\r\nd";
        for pause in 0..text.len() {
            let (mut buffer, mut seen) = (TextBuffer::default(), Vec::new());
            for (part, flow) in [(&text[..pause], Flow::Paused), (&text[pause..], Flow::Ended)] {
                buffer.tail().extend(part);
                buffer.consume(flow, |lines| seen.extend(lines.map(|line| line.text.to_vec())));
            }
            assert_eq!((seen.join(&b'|'), buffer.line), (b"a|b|c||d".to_vec(), 5));
        }
    }
}
