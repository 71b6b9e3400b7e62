//! Splits lines into the fields of a CSV record (RFC 4180).
//!
//! `csv_core` handles the quoting. It accepts any input and does not report which fields were
//! quoted, so this module adds both: quoting distinguishes empty text from NULL, and a quote that
//! is unclosed or followed by text is an error.

use std::ops::Range;

use super::options::ImportCommand;
use super::text::{Flow, Line, Lines, MALFORMED};
use crate::client::sql::csv_fields::FieldReader;
use crate::common::util::short_search;
use crate::engine::export::dump::literal;

/// With `--follow`, a longer line or record is skipped, so that noise does not end the import.
pub(super) const FOLLOWED_BYTES_MAX: usize = 1 << 20;

/// With `--follow`, a quote that is open for more lines is an error, because later rows wait for it.
const FOLLOWED_LINES_MAX: u64 = 1000;

/// Spreadsheets save up to 16,384 columns, even if most are empty.
const FIELDS_MAX: usize = 1 << 15;

/// The fields of one record, which may span several lines.
#[derive(Debug, Default)]
pub(super) struct CsvRecord {
    text: String,
    /// The position of each field in `text`, and whether it was quoted.
    fields: Vec<(Range<usize>, bool)>,
    /// The line on which the record begins.
    pub(super) line: u64,
    /// Whether the record ends with CR or CRLF.
    pub(super) has_carriage_return: bool,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum BadRecord {
    #[error("a quote that begins here has no end")]
    OpenQuote,
    #[error("something follows the quote that ends a field; quotes inside are doubled")]
    AfterQuote,
    #[error("the row has more than {FIELDS_MAX} fields: check --separator")]
    TooWide,
    #[error("field {0} is {MALFORMED}")]
    Malformed(usize),
}

/// Reads records with one separator.
pub(super) struct CsvSplitter {
    pub(super) separator: u8,
    /// False with `--tsv`, where quotes are ordinary characters.
    has_quoting: bool,
    /// Built when it is first needed, because that takes far longer than splitting a line.
    reader: Option<FieldReader>,
    is_followed: bool,
}

impl CsvSplitter {
    pub(super) fn new(import: &ImportCommand, separator: u8) -> Self {
        Self { separator, has_quoting: !import.tsv, reader: None, is_followed: import.follow }
    }

    /// Reads the record that begins with `first`, taking further lines from `more` while a quote is
    /// open. Returns false if those lines have not arrived yet.
    pub(super) fn read(
        &mut self,
        first: Line<'_>,
        more: &mut Lines<'_>,
        record: &mut CsvRecord,
    ) -> Result<bool, BadRecord> {
        let mut bytes = std::mem::take(&mut record.text).into_bytes();
        bytes.clear();
        record.fields.clear();
        record.line = first.number;
        let mut ending = first.ending;
        let (separator, available) = (self.separator, more.rest.len());
        if self.find_plain_fields(first.text, &mut record.fields).is_some() {
            bytes.extend_from_slice(first.text);
        } else {
            record.fields.clear();
            let reader =
                self.reader.get_or_insert_with(|| FieldReader::new(separator, b'\n', true));
            let mut fields = QuotedFields { reader, separator, line: first, bytes: &mut bytes };
            let is_complete = fields.read_all(more, &mut record.fields)?;
            ending = fields.line.ending;
            let is_too_long = more.number - first.number > FOLLOWED_LINES_MAX
                || available - more.rest.len() > FOLLOWED_BYTES_MAX;
            if (self.is_followed && is_too_long) || (!is_complete && more.flow == Flow::Ended) {
                return Err(BadRecord::OpenQuote);
            } else if !is_complete {
                return Ok(false);
            }
        }
        record.has_carriage_return = ending.starts_with(b"\r");
        if record.fields.len() > FIELDS_MAX {
            return Err(BadRecord::TooWide);
        }
        record.text = String::from_utf8(bytes).map_err(|error| {
            let at = error.utf8_error().valid_up_to();
            BadRecord::Malformed(1 + record.fields.partition_point(|(span, _)| span.end <= at))
        })?;
        Ok(true)
    }

    /// Finds the fields of a line in which each is a slice, without the copying that
    /// `csv_core` does. Returns `None` if a quote does anything but enclose a whole field.
    fn find_plain_fields(&self, line: &[u8], fields: &mut Vec<(Range<usize>, bool)>) -> Option<()> {
        let stop = if self.has_quoting { b'"' } else { self.separator };
        let mut start = 0;
        loop {
            let (span, is_quoted) = match &line[start..] {
                [b'"', rest @ ..] if self.has_quoting => {
                    (start + 1..start + 1 + memchr::memchr(b'"', rest)?, true)
                }
                rest => {
                    let end = short_search::find_any([self.separator, stop], rest);
                    (start..start + end.unwrap_or(rest.len()), false)
                }
            };
            let end = span.end + usize::from(is_quoted);
            fields.push((span, is_quoted));
            if end == line.len() || fields.len() > FIELDS_MAX {
                return Some(());
            }
            start = (line[end] == self.separator).then_some(end + 1)?;
        }
    }

    /// Returns the record that consists of `line` alone, if that is valid.
    pub(super) fn read_line(&mut self, line: Line<'_>) -> Option<CsvRecord> {
        let mut nothing = Lines { rest: b"", number: line.number, flow: Flow::Ended };
        let mut record = CsvRecord::default();
        self.read(line, &mut nothing, &mut record).ok().map(|_| record)
    }
}

/// Unquotes the fields of one record into `bytes`.
struct QuotedFields<'r, 't> {
    reader: &'r mut FieldReader,
    separator: u8,
    /// The unread part of the current line.
    line: Line<'t>,
    bytes: &'r mut Vec<u8>,
}

impl<'t> QuotedFields<'_, 't> {
    /// Returns false if `more` ends within quotes.
    fn read_all<'m: 't>(
        &mut self,
        more: &mut Lines<'m>,
        fields: &mut Vec<(Range<usize>, bool)>,
    ) -> Result<bool, BadRecord> {
        self.reader.begin();
        while fields.len() <= FIELDS_MAX {
            let is_padding = |byte: &&u8| b" \t".contains(byte) && **byte != self.separator;
            let unpadded = &self.line.text[self.line.text.iter().take_while(is_padding).count()..];
            let is_quoted = unpadded.starts_with(b"\"");
            if is_quoted {
                self.line.text = unpadded;
            }
            let (start, mut earlier_bytes) = (self.bytes.len(), 0);
            // `raw` is the part of the field that is on its last line.
            let (raw, is_last) = loop {
                let Line { text, ending, .. } = self.line;
                if let Some(read) = self.reader.feed(text, self.bytes) {
                    self.line.text = &text[read..];
                    break (&text[..read - 1], false);
                } else if self.reader.feed(b"\n", self.bytes).is_some() {
                    break (text, true);
                }
                // The line ends within quotes, so its real ending is part of the field.
                self.bytes.pop();
                self.bytes.extend_from_slice(ending);
                earlier_bytes += text.len() + ending.len();
                let Some(next) = more.next() else { return Ok(false) };
                self.line = next;
            };
            if is_quoted {
                let closed = raw.trim_ascii_end();
                self.bytes.truncate(self.bytes.len() - (raw.len() - closed.len()));
                // In a valid field, only the outer quotes and one of each inner pair are removed.
                let field = &self.bytes[start..];
                let removed = 2 + memchr::memchr_iter(b'"', field).count();
                if !closed.ends_with(b"\"") || earlier_bytes + closed.len() != field.len() + removed
                {
                    return Err(BadRecord::AfterQuote);
                }
            }
            fields.push((start..self.bytes.len(), is_quoted));
            if is_last {
                break;
            }
        }
        Ok(true)
    }
}

impl CsvRecord {
    /// Returns the number of fields.
    pub(super) fn len(&self) -> usize {
        self.fields.len()
    }

    /// Whether the record has no value, like a cleared spreadsheet row.
    pub(super) fn is_empty(&self) -> bool {
        self.fields.iter().all(|(span, is_quoted)| span.is_empty() && !is_quoted)
    }

    /// Whether the line is empty or only whitespace.
    pub(super) fn is_blank(&self) -> bool {
        matches!(self.fields[..], [(_, false)]) && self.text.trim_ascii().is_empty()
    }

    /// Whether a space follows every separator.
    pub(super) fn is_spaced(&self) -> bool {
        self.fields().skip(1).all(|(field, is_quoted)| is_quoted || field.starts_with(' '))
    }

    pub(super) fn has_nul(&self) -> bool {
        memchr::memchr(0, self.text.as_bytes()).is_some()
    }

    /// Whether a field may need escapes in SQL. One search is faster than one for each field.
    pub(super) fn needs_escapes(&self) -> bool {
        literal::needs_escapes(&self.text)
    }

    /// Yields each field and whether it was quoted.
    pub(super) fn fields(&self) -> impl Iterator<Item = (&str, bool)> {
        self.fields.iter().map(|(span, is_quoted)| (&self.text[span.clone()], *is_quoted))
    }

    /// Yields each field without surrounding whitespace.
    pub(super) fn trimmed(&self) -> impl Iterator<Item = &str> {
        self.fields().map(|(field, _)| field.trim_ascii())
    }

    /// Yields the fields that are not blank, without surrounding whitespace.
    pub(super) fn filled(&self) -> impl Iterator<Item = &str> {
        self.trimmed().filter(|field| !field.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the fields of the first record, with quoted ones in angle brackets.
    fn first_record(text: &str, flow: Flow) -> Result<Option<String>, BadRecord> {
        let mut splitter =
            CsvSplitter { separator: b',', has_quoting: true, reader: None, is_followed: false };
        let mut lines = Lines { rest: text.as_bytes(), number: 0, flow };
        let mut record = CsvRecord::default();
        let is_complete = splitter.read(lines.next().unwrap(), &mut lines, &mut record)?;
        let show = |(field, is_quoted): (&str, bool)| {
            if is_quoted { format!("<{field}>") } else { field.to_owned() }
        };
        Ok(is_complete.then(|| record.fields().map(show).collect::<Vec<_>>().join("|")))
    }

    #[test]
    fn quotes_are_removed_and_remembered() {
        for (text, fields) in [
            ("a,,b,", "a||b|"),
            ("\"\",,\"a\"\"b\",", "<>||<a\"b>|"),
            ("a, \"b,c\" , d", "a|<b,c>| d"),
            ("\"a\r\n\nb\r\",c\nd", "<a\r\n\nb\r>|c"),
            ("\u{feff}5\" disk,\"\"\"\"", "\u{feff}5\" disk|<\">"),
        ] {
            assert_eq!(first_record(text, Flow::Ended), Ok(Some(fields.to_owned())));
        }
    }

    #[test]
    fn plain_fields_are_those_of_csv_core() {
        // The doubled quote makes `csv_core` read the whole line.
        for number in 0..4_usize.pow(6) {
            let letter = |place: u32| ["a", ",", "\"", ""][(number >> (2 * place)) % 4];
            let line: String = (0..6).map(letter).chain(["\n"]).collect();
            let plain = first_record(&line, Flow::Ended);
            let prefixed = plain.map(|fields| fields.map(|fields| format!("<\">|{fields}")));
            assert_eq!(first_record(&format!("\"\"\"\",{line}"), Flow::Ended), prefixed, "{line}");
        }
    }

    #[test]
    fn wrong_quoting_is_an_error() {
        for text in ["\"a\"b", "\"a\"b\"", "\"a\" \"", "\"a\nb\"c,d", "\"\"a\"\""] {
            assert_eq!(first_record(text, Flow::Ended), Err(BadRecord::AfterQuote), "{text}");
        }
        for text in ["\"", "a,\"b\nc\n", "\"a\"\""] {
            assert_eq!(first_record(text, Flow::Ended), Err(BadRecord::OpenQuote), "{text}");
        }
        assert_eq!(first_record("a,\"b\nc\n", Flow::Paused), Ok(None));
    }
}
