//! Parses the records of the dot-command `.import` as leniently as `sqlite3` does. Unlike the CSV
//! parser of `quorlite import`, it rejects no input as malformed, and only warns about wrong
//! quoting.
//!
//! `csv-core` reads such input differently: it turns `"a"b"` into `ab"` instead of `a"b`, ends a
//! record at a lone carriage return, and skips empty lines.

use std::io::{self, BufRead};

use crate::client::sql::record_limit::{self, CHECK_INTERVAL_BYTES};
use crate::client::terminal;

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

pub(super) struct LenientReader<'n> {
    source: io::Bytes<Box<dyn BufRead>>,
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
        source: Box<dyn BufRead>,
        name: &'n str,
        separators: [u8; 2],
        is_csv: bool,
    ) -> Self {
        Self {
            source: io::Read::bytes(source),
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
        while let Some(first) = self.byte()? {
            let mut field = Vec::new();
            let end = self.field(first, &mut field)?;
            // A file that contains only a byte order mark has no record.
            let is_short = end.is_none() && self.record_bytes == BYTE_ORDER_MARK.len() + 1;
            if is_short && first == BYTE_ORDER_MARK[0] && field.is_empty() {
                break;
            }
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
        let mut next = Some(first);
        while let Some(byte) = next.filter(|byte| !self.separators.contains(byte)) {
            if self.is_csv && byte == b'"' && field.is_empty() {
                return self.quoted_field(field);
            }
            field.push(byte);
            let is_start = self.line == 1 && self.record_bytes == field.len();
            if self.is_csv && is_start && field == BYTE_ORDER_MARK {
                field.clear();
            }
            next = self.byte()?;
        }
        if self.is_csv && next == Some(self.separators[1]) {
            field.pop_if(|last| *last == b'\r');
        }
        Ok(next)
    }

    fn quoted_field(&mut self, field: &mut Vec<u8>) -> io::Result<Option<u8>> {
        let line = self.line;
        // The offset in `field` of the last quote that was not doubled, which may be the closing
        // quote.
        let mut quote = None;
        loop {
            let next = self.byte()?;
            let tail = &field[quote.unwrap_or(field.len())..];
            let follows_quote = tail == b"\"";
            if (follows_quote && next.is_none_or(|byte| self.separators.contains(&byte)))
                || (tail == b"\"\r" && next == Some(self.separators[1]))
            {
                field.truncate(field.len() - tail.len());
                return Ok(next);
            }
            match next {
                None => {
                    self.warn(line, "a quote has no end, so its field has the rest of the file");
                    return Ok(None);
                }
                Some(b'"') if follows_quote => quote = None,
                Some(byte) => {
                    if byte == b'"' {
                        quote = Some(field.len());
                    } else if follows_quote && byte != b'\r' {
                        self.warn(self.line, "a quote inside a field is not doubled");
                    }
                    field.push(byte);
                }
            }
        }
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
