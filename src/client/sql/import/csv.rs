//! A streaming CSV parser (RFC 4180) for `import`.
//!
//! It is handwritten so that it can report each record's line number and whether a field was
//! quoted. Quoting distinguishes empty text from NULL.
//!
//! The parser is a state machine that consumes one byte at a time. When a pipe has no more data for
//! now, its read returns `WouldBlock` (a *pause*). The parser then keeps the partial record, and
//! resumes it on the next call.

use std::io::{self, BufRead, BufReader, Read};

use super::options::LineRanges;
use crate::client::sql::record_limit::{self, CHECK_INTERVAL_BYTES, RecordTooLarge};

const OPEN_QUOTE: &str = "a quote that begins here has no end";

/// The fields of one CSV record, which may span several lines.
#[derive(Debug, Default)]
pub(super) struct CsvRecord {
    /// All fields, concatenated.
    bytes: Vec<u8>,
    /// The end offset of each field, and whether it was quoted.
    ends: Vec<(usize, bool)>,
    /// The line on which the record begins, counted from 1.
    pub(super) line: u64,
}

/// Why a record could not be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum CsvError {
    /// A syntax error and its line.
    #[error("{1}")]
    Syntax(u64, &'static str),
    /// A record that exceeds the size limit, and its first line.
    #[error("{1}")]
    TooLarge(u64, RecordTooLarge),
    /// The file cannot be read.
    #[error("{0}")]
    File(io::Error),
}

/// The CSV dialect of a file.
#[derive(Clone, Copy, Debug)]
pub(super) struct CsvDialect {
    pub(super) separator: u8,
    /// Whether quotes are ordinary characters, as in `query --format tsv`.
    pub(super) is_tsv: bool,
    /// Whether a carriage return alone ends a line.
    pub(super) ends_in_return: bool,
    /// The line number of the first record.
    pub(super) first_line: u64,
}

/// Reads the records of a CSV file one at a time.
pub(super) struct CsvReader<R> {
    source: BufReader<R>,
    pub(super) dialect: CsvDialect,
    /// The lines to skip.
    skipped: LineRanges,
    /// The line that is read next.
    pub(super) line: u64,
    /// The partial record and the parser's state, if the input paused in the middle of a record.
    unfinished: Option<(CsvRecord, FieldState)>,
}

/// Where in a field the parser is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FieldState {
    /// At the first byte of a field.
    Start,
    /// After leading blanks. They belong to the field unless a quote follows.
    Blank,
    /// Inside an unquoted field.
    Bare,
    Quoted,
    /// After a closing quote, or the first quote of an escaped pair.
    Quote,
    /// After blanks that follow a closing quote.
    After,
    /// After a carriage return that may be part of the line ending.
    Return,
}

impl<R: Read> CsvReader<R> {
    /// Creates a reader. `source` must have no byte order mark.
    pub(super) fn new(source: R, dialect: CsvDialect) -> CsvReader<R> {
        let source = BufReader::with_capacity(CHECK_INTERVAL_BYTES, source);
        CsvReader {
            source,
            dialect,
            skipped: LineRanges::default(),
            line: dialect.first_line,
            unfinished: None,
        }
    }

    /// Makes the reader skip these lines, which need not be valid CSV.
    pub(super) fn without(self, skipped: &LineRanges) -> CsvReader<R> {
        CsvReader { skipped: skipped.clone(), ..self }
    }

    /// Whether the whole input has been read. Waits through pauses to find out.
    pub(super) fn is_at_end(&mut self) -> bool {
        loop {
            match self.source.fill_buf() {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                rest => return rest.is_ok_and(<[u8]>::is_empty),
            }
        }
    }

    /// Returns the number of the last line before the next record.
    pub(super) fn lines_done(&self) -> u64 {
        self.unfinished.as_ref().map_or(self.line, |(record, _)| record.line) - 1
    }

    /// Reads the next record into `record`. Returns false at the end of the input, and when the
    /// input pauses.
    pub(super) fn next(&mut self, record: &mut CsvRecord) -> Result<bool, CsvError> {
        match self.parse(record) {
            Err(CsvError::File(error)) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
            parsed => parsed,
        }
    }

    fn skip_lines(&mut self) -> io::Result<()> {
        let line_end = if self.dialect.ends_in_return { b'\r' } else { b'\n' };
        while self.skipped.has(self.line) && self.source.skip_until(line_end)? > 0 {
            self.line += 1;
        }
        Ok(())
    }

    /// Resumes the unfinished record, or else begins a new record. Returns the state to continue
    /// in.
    fn begin(&mut self, record: &mut CsvRecord) -> io::Result<FieldState> {
        if let Some((unfinished, state)) = self.unfinished.take() {
            *record = unfinished;
            return Ok(state);
        }
        record.bytes.clear();
        record.ends.clear();
        self.skip_lines()?;
        record.line = self.line;
        Ok(FieldState::Start)
    }

    fn parse(&mut self, record: &mut CsvRecord) -> Result<bool, CsvError> {
        let mut state = self.begin(record).map_err(CsvError::File)?;
        loop {
            let chunk = match self.source.fill_buf() {
                Ok(chunk) => chunk,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => {
                    self.unfinished = Some((std::mem::take(record), state));
                    return Err(CsvError::File(error));
                }
            };
            if chunk.is_empty() {
                return end(record, state);
            }
            let length = chunk.len();
            for (at, &read) in chunk.iter().enumerate() {
                let is_end =
                    self.dialect.ends_in_return && read == b'\r' && state != FieldState::Quoted;
                let byte = if is_end { b'\n' } else { read };
                self.line += u64::from(byte == b'\n');
                state = if self.dialect.is_tsv {
                    step_tsv(record, state, byte)
                } else {
                    step(record, state, byte, self.dialect.separator)?
                };
                if byte == b'\n' && state == FieldState::Start {
                    self.source.consume(at + 1);
                    return Ok(true);
                }
            }
            self.source.consume(length);
            record_limit::check(record.size())
                .map_err(|error| CsvError::TooLarge(record.line, error))?;
        }
    }
}

/// Consumes one byte. `Start` after a newline means that the record is complete.
fn step(
    record: &mut CsvRecord,
    state: FieldState,
    byte: u8,
    separator: u8,
) -> Result<FieldState, CsvError> {
    let next = match (state, byte) {
        (FieldState::Start, b'"') => FieldState::Quoted,
        (FieldState::Blank, b'"') => {
            record.bytes.truncate(record.ends.last().map_or(0, |(end, _)| *end));
            FieldState::Quoted
        }
        (FieldState::Quoted, b'"') => FieldState::Quote,
        (FieldState::Quoted, _) | (FieldState::Quote, b'"') => {
            record.bytes.push(byte);
            FieldState::Quoted
        }
        (_, b'\n') => {
            record.end_field(state);
            FieldState::Start
        }
        (FieldState::Start | FieldState::Blank | FieldState::Bare, b'\r') => FieldState::Return,
        (
            FieldState::Start
            | FieldState::Blank
            | FieldState::Bare
            | FieldState::Quote
            | FieldState::After,
            _,
        ) if byte == separator => {
            record.end_field(state);
            // A newline directly after the separator ends an empty field.
            return Ok(FieldState::Start);
        }
        (FieldState::Quote | FieldState::After, b'\r' | b' ' | b'\t') => FieldState::After,
        (FieldState::Quote | FieldState::After, _) => {
            let reason = "something follows the quote that ends a field; quotes inside are doubled";
            return Err(CsvError::Syntax(record.line, reason));
        }
        (FieldState::Return, _) => {
            // The carriage return was data.
            record.bytes.push(b'\r');
            return step(record, FieldState::Bare, byte, separator);
        }
        (FieldState::Start | FieldState::Blank, b' ' | b'\t') => {
            record.bytes.push(byte);
            FieldState::Blank
        }
        (FieldState::Start | FieldState::Blank | FieldState::Bare, _) => {
            record.bytes.push(byte);
            FieldState::Bare
        }
    };
    Ok(next)
}

/// Like `step` for TSV, where fields contain no raw tabs or newlines.
fn step_tsv(record: &mut CsvRecord, state: FieldState, byte: u8) -> FieldState {
    match byte {
        b'\t' | b'\n' => {
            record.end_field(state);
            return FieldState::Start;
        }
        // Part of a CRLF line ending.
        b'\r' => return state,
        _ => record.bytes.push(byte),
    }
    FieldState::Bare
}

/// Handles the end of the input. Returns whether that completes a last record.
fn end(record: &mut CsvRecord, state: FieldState) -> Result<bool, CsvError> {
    match state {
        FieldState::Quoted => Err(CsvError::Syntax(record.line, OPEN_QUOTE)),
        FieldState::Start if record.ends.is_empty() => Ok(false),
        FieldState::Start
        | FieldState::Blank
        | FieldState::Bare
        | FieldState::Quote
        | FieldState::After
        | FieldState::Return => {
            record.end_field(state);
            Ok(true)
        }
    }
}

impl CsvRecord {
    /// Parses a single line, given without its line ending, so that a stray quote cannot affect
    /// other lines.
    pub(super) fn from_line(text: &[u8], dialect: CsvDialect) -> Result<Self, CsvError> {
        let mut record = Self { line: dialect.first_line, ..Self::default() };
        let mut state = FieldState::Start;
        for &byte in text.iter().chain(b"\n") {
            state = if dialect.is_tsv {
                step_tsv(&mut record, state, byte)
            } else {
                step(&mut record, state, byte, dialect.separator)?
            };
        }
        if state == FieldState::Quoted {
            return Err(CsvError::Syntax(record.line, OPEN_QUOTE));
        }
        Ok(record)
    }

    fn end_field(&mut self, state: FieldState) {
        let is_quoted = matches!(state, FieldState::Quote | FieldState::After);
        self.ends.push((self.bytes.len(), is_quoted));
    }

    /// Memory used, including the field offsets, which can outweigh short fields.
    fn size(&self) -> usize {
        self.bytes.len() + size_of_val(self.ends.as_slice())
    }

    /// Number of fields.
    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    /// Whether the line is empty or only whitespace.
    pub(super) fn is_blank(&self) -> bool {
        matches!(self.ends[..], [(_, false)]) && self.bytes.trim_ascii().is_empty()
    }

    /// Whether the line has only separators, like a cleared spreadsheet row.
    pub(super) fn is_empty(&self) -> bool {
        self.ends.len() > 1 && self.ends.iter().all(|end| *end == (0, false))
    }

    /// Yields the fields that are not blank, with surrounding whitespace trimmed.
    pub(super) fn filled(&self) -> impl Iterator<Item = &[u8]> {
        self.fields().map(|(field, _)| field.trim_ascii()).filter(|field| !field.is_empty())
    }

    /// Whether a space follows every separator.
    pub(super) fn is_spaced(&self) -> bool {
        self.fields().skip(1).all(|(field, is_quoted)| is_quoted || field.starts_with(b" "))
    }

    /// Yields the fields that are UTF-8, each with its index.
    pub(super) fn texts(&self) -> impl Iterator<Item = (usize, &str)> {
        let fields = self.fields().enumerate();
        fields.filter_map(|(index, (field, _))| Some((index, std::str::from_utf8(field).ok()?)))
    }

    /// Yields each field and whether it was quoted.
    pub(super) fn fields(&self) -> impl Iterator<Item = (&[u8], bool)> {
        let mut start = 0;
        self.ends.iter().map(move |&(end, is_quoted)| {
            let field = &self.bytes[start..end];
            start = end;
            (field, is_quoted)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::sql::record_limit::RECORD_BYTES_MAX;

    fn dialect(separator: u8) -> CsvDialect {
        CsvDialect { separator, is_tsv: false, ends_in_return: false, first_line: 1 }
    }

    /// Parses `text`, and formats each record as `line: field|'quoted field'`.
    fn read(text: &str, separator: u8) -> Result<Vec<String>, CsvError> {
        read_dialect(text, dialect(separator))
    }

    fn read_dialect(text: &str, dialect: CsvDialect) -> Result<Vec<String>, CsvError> {
        let mut reader = CsvReader::new(text.as_bytes(), dialect);
        let mut record = CsvRecord::default();
        let mut records = Vec::new();
        while reader.next(&mut record)? {
            let field = |(bytes, is_quoted): (&[u8], bool)| {
                let text = String::from_utf8_lossy(bytes).into_owned();
                if is_quoted { format!("'{text}'") } else { text }
            };
            let fields: Vec<String> = record.fields().map(field).collect();
            records.push(format!("{}: {}", record.line, fields.join("|")));
        }
        Ok(records)
    }

    #[test]
    fn records_are_read_with_their_quotes_and_lines() {
        let text = "a,b\r\n1,\"x \"\"y\"\",\r\nz\"\r\n,\"\"\n\n\"q\",r\rs\n2,";
        let expected = ["1: a|b", "2: 1|'x \"y\",\r\nz'", "4: |''", "5: ", "6: 'q'|r\rs", "7: 2|"];
        assert_eq!(read(text, b',').unwrap(), expected);
        assert_eq!(read("a;b\t;c", b';').unwrap(), ["1: a|b\t|c"]);
        assert_eq!(read("", b',').unwrap(), Vec::<String>::new());
        assert_eq!(read("a\r", b',').unwrap(), ["1: a"]);
    }

    #[test]
    fn blanks_around_quotes_do_not_belong_to_the_field() {
        let text = "1, \"Smith, John\" ,x\n  , a \"b\" ,\t\"\"\n";
        assert_eq!(read(text, b',').unwrap(), ["1: 1|'Smith, John'|x", "2:   | a \"b\" |''"]);
        assert!(read("\"a\" b\n", b',').is_err());
    }

    #[test]
    fn a_carriage_return_alone_can_end_lines() {
        let format = CsvDialect { ends_in_return: true, ..dialect(b',') };
        let records = read_dialect("a,b\r1,\"x\ry\nz\"\r\r2,", format).unwrap();
        assert_eq!(records, ["1: a|b", "2: 1|'x\ry\nz'", "4: ", "5: 2|"]);
    }

    #[test]
    fn tsv_treats_quotes_as_data() {
        let format = CsvDialect { is_tsv: true, ..dialect(b'\t') };
        let records = read_dialect("\"a\"\t \"b\r\n\t\\N\n", format).unwrap();
        assert_eq!(records, ["1: \"a\"| \"b", "2: |\\N"]);
    }

    #[test]
    fn a_record_is_bounded_in_bytes_and_in_fields() {
        for (byte, count) in [(b',', RECORD_BYTES_MAX / 8), (b'x', RECORD_BYTES_MAX * 2)] {
            let source = io::repeat(byte).take(count as u64);
            let result = CsvReader::new(source, dialect(b',')).next(&mut CsvRecord::default());
            assert!(matches!(result, Err(CsvError::TooLarge(1, _))), "{byte}");
        }
    }

    #[test]
    fn syntax_errors_report_their_line() {
        for (text, line) in [("a\n\"b\nc\n", 2), ("a\nb\n\"c\"d\n", 3)] {
            let Err(CsvError::Syntax(error_line, _)) = read(text, b',') else { panic!("{text}") };
            assert_eq!(error_line, line, "{text}");
        }
    }
}
