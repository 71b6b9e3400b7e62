//! Reads the records of the dot-command `.import`. Like `sqlite3`, it rejects no input as malformed:
//! a quote that should have been doubled is kept, with a warning.

use std::io::{self, BufReader, Read};
use std::iter::Peekable;

use crate::client::sql::csv_fields::FieldReader;
use crate::client::sql::record_limit::{self, CHECK_INTERVAL_BYTES};
use crate::client::terminal;
use crate::common::text::Utf8;

pub(super) struct LenientReader<'n> {
    source: Peekable<io::Bytes<BufReader<Box<dyn Read>>>>,
    fields: FieldReader,
    name: &'n str,
    /// The field separator and the record separator.
    separators: [u8; 2],
    /// Whether quotes, carriage returns and a byte order mark have a meaning.
    is_csv: bool,
    /// The line that is read next. The first is 1.
    pub(super) line: u64,
    /// The line on which the current record begins.
    record_line: u64,
    record_bytes: usize,
    /// The size of the record when it was last checked against the limit.
    checked_bytes: usize,
}

impl<'n> LenientReader<'n> {
    pub(super) fn new(
        source: Box<dyn Read>,
        name: &'n str,
        separators: [u8; 2],
        is_csv: bool,
    ) -> Self {
        let source: Box<dyn Read> = if is_csv { Box::new(Utf8::new(source)) } else { source };
        Self {
            source: BufReader::new(source).bytes().peekable(),
            fields: FieldReader::new(separators[0], separators[1], is_csv),
            name,
            separators,
            is_csv,
            line: 1,
            record_line: 1,
            record_bytes: 0,
            checked_bytes: 0,
        }
    }

    /// Returns the fields of the next record. The list is empty at the end of the input.
    pub(super) fn record(&mut self) -> io::Result<Vec<Vec<u8>>> {
        let mut fields = Vec::new();
        (self.record_line, self.record_bytes, self.checked_bytes) = (self.line, 0, 0);
        self.fields.begin();
        while let Some(first) = self.byte()? {
            let mut field = Vec::new();
            let end = self.field(first, &mut field)?;
            self.record_bytes += size_of_val(&field);
            fields.push(field);
            if end != Some(self.separators[0]) {
                break;
            }
        }
        Ok(fields)
    }

    pub(super) fn warn(&self, line: u64, text: &str) {
        terminal::warn(format!("{}:{line}: {text}", self.name));
    }

    /// Reads a field that begins with the byte `first`. Returns the separator after it, or `None`
    /// at the end of the input.
    fn field(&mut self, first: u8, field: &mut Vec<u8>) -> io::Result<Option<u8>> {
        let line = self.line;
        let is_quoted = self.is_csv && first == b'"';
        // Whether the previous byte was a quote that may close the field.
        let (mut next, mut may_be_closed) = (Some(first), false);
        if is_quoted {
            self.fields.feed(b"\"", field);
            next = self.byte()?;
        }
        while let Some(byte) = next {
            let is_within_quotes = is_quoted && !may_be_closed;
            if is_within_quotes || !self.begins_crlf(byte) {
                if may_be_closed && byte != b'"' && !self.separators.contains(&byte) {
                    self.warn(self.line, "a quote inside a field is not doubled");
                    self.fields.feed(b"\"", field);
                }
                if self.fields.feed(&[byte], field).is_some() {
                    return Ok(next);
                }
                may_be_closed = is_within_quotes && byte == b'"';
            }
            next = self.byte()?;
        }
        if is_quoted && !may_be_closed {
            self.warn(line, "a quote has no end, so its field has the rest of the file");
        }
        Ok(None)
    }

    /// Whether `byte`, which was just read, is a carriage return before the record separator.
    fn begins_crlf(&mut self, byte: u8) -> bool {
        self.is_csv
            && byte == b'\r'
            && !self.separators.contains(&byte)
            && matches!(self.source.peek(), Some(Ok(next)) if *next == self.separators[1])
    }

    fn byte(&mut self) -> io::Result<Option<u8>> {
        self.record_bytes += 1;
        if self.record_bytes > self.checked_bytes + CHECK_INTERVAL_BYTES {
            self.checked_bytes = self.record_bytes;
            record_limit::check(self.record_bytes)
                .map_err(|error| io::Error::other(format!("line {}: {error}", self.record_line)))?;
        }
        let byte = self.source.next().transpose()?;
        self.line += u64::from(byte == Some(self.separators[1]));
        Ok(byte)
    }
}
