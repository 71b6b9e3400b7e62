//! Detects the format (CSV or JSON), the separator and the line endings of an imported file from
//! its first bytes, which are called the sample.
//!
//! Spreadsheets write different CSV dialects in different locales. Each candidate separator is
//! tried on the sample, and the one that gives all records the same number of fields (at least two)
//! is chosen. If several do, the user must specify `--separator`.

use std::io::{self, Chain, Cursor, Read};

use super::array::ArraySplitter;
use super::csv::{CsvDialect, CsvError, CsvReader, CsvRecord};
use super::options::{ImportCommand, LineRanges};
use crate::client::failure::Failure;
use crate::client::sql::source;
use crate::client::sql_text::ENCRYPTED;
use crate::common::encrypt::is_encrypted;

/// Maximum size of the sample. More bytes rarely help.
pub(super) const SAMPLE_BYTES: usize = 64 << 10;

/// Candidate separators and their names.
pub(super) const SEPARATORS: [(u8, &str); 4] =
    [(b',', "commas"), (b';', "semicolons"), (b'\t', "tabs"), (b'|', "bars")];

/// The error when two separators fit the file equally well. Holds their names.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("its fields may be separated by {0} or by {1}: say which with --separator")]
pub(super) struct AmbiguousSeparator(pub(super) &'static str, pub(super) &'static str);

/// Magic bytes of formats that are often mistaken for CSV, each with a description for the user.
const BINARY_FORMATS: [(&[u8], &str); 4] = [
    (b"PK\x03\x04", "a workbook or a zip archive: save the sheet as CSV"),
    (b"\xd0\xcf\x11\xe0", "an old workbook: save the sheet as CSV"),
    (b"\x1f\x8b", "compressed: unpack it with gunzip"),
    (b"SQLite format 3\0", "a database: \"quorlite restore FILE\" reads it"),
];

/// The text of a file, as UTF-8.
pub(super) type DecodedText = Chain<Cursor<Vec<u8>>, Box<dyn Read>>;

/// The first bytes of a file and the detected dialect.
pub(super) struct FileSample {
    bytes: Vec<u8>,
    pub(super) dialect: CsvDialect,
    skipped: LineRanges,
    /// Whether the sample is the whole file.
    pub(super) is_whole: bool,
}

/// A file whose format is known.
pub(super) enum DetectedFile {
    Csv(CsvReader<DecodedText>, FileSample),
    /// A JSON array if there is a splitter, and JSON Lines otherwise.
    Json(DecodedText, Option<ArraySplitter>),
}

/// Detects the format and the dialect. Fails if the separator is ambiguous.
pub(super) fn open(
    import: &ImportCommand,
    mut text: Box<dyn Read>,
) -> Result<DetectedFile, Failure> {
    let name = import.input_name();
    let (mut bytes, is_whole) =
        read_sample(import, &mut text).map_err(|error| source::unreadable(name, &error))?;
    refuse_other_format(name, &bytes)?;
    if import.separator.is_none() && !import.tsv {
        let prefix = first_significant_bytes(&bytes, &import.skipped());
        let is_json = match &prefix[..] {
            b"{\"" | b"{}" | b"[{" | b"[]" | b"[[" | b"[\"" => true,
            [b'[', ..] => name.ends_with(".json"),
            prefix => prefix.is_empty() && name.ends_with(".jsonl"),
        };
        if is_json {
            let array = prefix.starts_with(b"[").then(ArraySplitter::default);
            return Ok(DetectedFile::Json(Cursor::new(bytes).chain(text), array));
        }
    }
    let ends_in_return = !import.tsv && ends_in_return(&bytes);
    let declared = if import.tsv { None } else { declared_separator(&bytes, ends_in_return) };
    let first_line = 1 + u64::from(declared.is_some());
    if let Some((_, length)) = declared {
        bytes.drain(..length);
    }
    let dialect = CsvDialect { separator: b',', is_tsv: import.tsv, ends_in_return, first_line };
    let mut sample = FileSample { bytes, dialect, skipped: import.skipped(), is_whole };
    sample.dialect.separator = match (import.separator, declared) {
        (None, None) if import.tsv => b'\t',
        (Some(separator), _) | (None, Some((separator, _))) => separator,
        (None, None) => sample
            .separator(import.columns.len())
            .map_err(|error| Failure::bad_file(format!("{name}: {error}")))?,
    };
    let start = Cursor::new(sample.bytes.clone());
    let reader = CsvReader::new(start.chain(text), sample.dialect).without(&sample.skipped);
    Ok(DetectedFile::Csv(reader, sample))
}

/// Fails if `bytes`, the start of the file, show a binary format such as a workbook or an encrypted
/// file.
pub(super) fn refuse_other_format(name: &str, bytes: &[u8]) -> Result<(), Failure> {
    let other =
        BINARY_FORMATS.iter().find(|(start, _)| bytes.starts_with(start)).map(|(_, what)| *what);
    if let Some(what) = other.or(is_encrypted(bytes).then_some(ENCRYPTED)) {
        return Err(Failure::bad_file(format!("{name} is {what}")));
    }
    Ok(())
}

/// Returns the sample, and whether it is the whole input. If a pipe pauses (`WouldBlock`), the
/// sample ends early provided that it contains a row.
fn read_sample(import: &ImportCommand, text: &mut dyn Read) -> io::Result<(Vec<u8>, bool)> {
    let (mut bytes, mut limited) = (Vec::new(), text.take(SAMPLE_BYTES as u64));
    loop {
        match limited.read_to_end(&mut bytes) {
            Ok(_) => return Ok((bytes, limited.limit() > 0)),
            // A pipe that was stopped returns its error again after these rows have been read.
            Err(error)
                if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Other)
                    && has_row(import, &bytes) =>
            {
                return Ok((bytes, false));
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
}

/// Whether the sample contains a complete line of data, in addition to any header.
fn has_row(import: &ImportCommand, sample: &[u8]) -> bool {
    let skipped = import.skipped();
    let end = if ends_in_return(sample.trim_ascii_end()) { b'\r' } else { b'\n' };
    let is_filled = |(line, number): &(&[u8], u64)| {
        line.ends_with(&[end]) && !line.trim_ascii().is_empty() && !skipped.has(*number)
    };
    let lines = sample.split_inclusive(|byte| *byte == end).zip(1..).filter(is_filled).count();
    let is_json = matches!(&first_significant_bytes(sample, &skipped)[..], b"{\"" | b"{}" | b"[{");
    lines > usize::from(!import.no_header && !is_json)
}

/// Returns the first two bytes that are not whitespace, ignoring comments and skipped lines.
fn first_significant_bytes(sample: &[u8], skipped: &LineRanges) -> Vec<u8> {
    let is_comment =
        |line: &[u8]| [&b"# "[..], b"//", b"```"].iter().any(|marker| line.starts_with(marker));
    let lines = sample.split(|byte| *byte == b'\n').zip(1..);
    let lines = lines.filter(|(line, number)| !skipped.has(*number) && !is_comment(line));
    let bytes = lines.flat_map(|(line, _)| line).copied();
    bytes.filter(|byte| !byte.is_ascii_whitespace()).take(2).collect()
}

/// Whether lines end with a lone carriage return, as on classic Mac OS. Ignores quoted text.
fn ends_in_return(sample: &[u8]) -> bool {
    let mut is_quoted = false;
    let mut has_return = false;
    for &byte in sample {
        match byte {
            b'"' => is_quoted = !is_quoted,
            b'\n' if !is_quoted => return false,
            b'\r' if !is_quoted => has_return = true,
            _ => {}
        }
    }
    has_return
}

/// Parses Excel's `sep=;` first line. Returns the separator and the line's length.
pub(super) fn declared_separator(sample: &[u8], ends_in_return: bool) -> Option<(u8, usize)> {
    let end = if ends_in_return { b'\r' } else { b'\n' };
    let line = sample.split_inclusive(|byte| *byte == end).next()?;
    let declared = line.trim_ascii_end();
    let inner = declared.strip_prefix(b"\"").and_then(|declared| declared.strip_suffix(b"\""));
    let declared = inner.unwrap_or(declared);
    match declared {
        [b's' | b'S', b'e' | b'E', b'p' | b'P', b'=', separator] => Some((*separator, line.len())),
        // Trimming removed the tab.
        b"sep=" if line.starts_with(b"sep=\t") => Some((b'\t', line.len())),
        _ => None,
    }
}

impl FileSample {
    /// Returns the complete records in the sample, and whether it parsed without error.
    fn records(&self, separator: u8) -> (Vec<CsvRecord>, bool) {
        let mut reader = CsvReader::new(&self.bytes[..], CsvDialect { separator, ..self.dialect })
            .without(&self.skipped);
        let mut records = Vec::new();
        let is_valid = loop {
            let mut record = CsvRecord::default();
            match reader.next(&mut record) {
                Ok(true) => records.push(record),
                Ok(false) => break true,
                // The sample may end in the middle of a quoted field, which is not an error.
                Err(CsvError::Syntax(..)) => break !self.is_whole && reader.is_at_end(),
                Err(CsvError::TooLarge(..) | CsvError::File(_)) => break false,
            }
        };
        let is_cut = !self.is_whole && !self.bytes.ends_with(b"\n");
        if is_cut && is_valid && records.len() > 1 {
            records.pop();
        }
        (records, is_valid)
    }

    /// Returns the sample's non-blank records, without the first `header_lines` of them.
    pub(super) fn rows(&self, header_lines: usize) -> impl Iterator<Item = CsvRecord> {
        let (records, _) = self.records(self.dialect.separator);
        records.into_iter().filter(|record| !record.is_blank()).skip(header_lines)
    }

    /// Parses the sample with each candidate separator, starting with the detected one, and yields
    /// the non-empty records of each attempt. The others are included because a title may have
    /// misled the detection.
    pub(super) fn parse_with_each_separator(&self) -> impl Iterator<Item = Vec<CsvRecord>> {
        let detected = self.dialect.separator;
        let others =
            SEPARATORS.into_iter().map(|(other, _)| other).filter(move |other| *other != detected);
        [detected].into_iter().chain(others).map(|separator| {
            let (mut records, _) = self.records(separator);
            records.retain(|record| record.filled().next().is_some());
            records
        })
    }

    /// Whether the dialect implies decimal points. Locales with a decimal comma use other
    /// separators.
    pub(super) fn has_points(&self) -> bool {
        self.dialect.is_tsv || self.dialect.separator == b','
    }

    /// Whether a space follows every separator, including the header's. Such spaces are not data.
    pub(super) fn is_spaced(&self) -> bool {
        let (records, _) = self.records(self.dialect.separator);
        let mut wide = records.iter().filter(|record| record.len() > 1).peekable();
        !self.dialect.is_tsv && wide.peek().is_some() && wide.all(CsvRecord::is_spaced)
    }

    /// Detects the separator. `wanted` is the expected field count, or 0 for any.
    fn separator(&self, wanted: usize) -> Result<u8, AmbiguousSeparator> {
        let mut consistent = Vec::new();
        // More than one record must match, because the first line of a one-column file may contain
        // a semicolon.
        let mut likeliest = (b',', 1);
        for (separator, name) in SEPARATORS {
            let (mut records, is_valid) = self.records(separator);
            records.retain(|record| !record.is_blank());
            let fits = |width: &usize| *width > 1 && (wanted == 0 || *width == wanted);
            let Some(width) = records.first().map(CsvRecord::len).filter(fits) else { continue };
            let same = records.iter().filter(|record| record.len() == width).count();
            if same > likeliest.1 {
                likeliest = (separator, same);
            }
            if is_valid && same == records.len() {
                consistent.push((separator, name));
            }
        }
        match consistent[..] {
            // A single column, or a malformed file whose bad line is reported later.
            [] => Ok(likeliest.0),
            [(separator, _)] => Ok(separator),
            [(_, first), (_, second), ..] => Err(AmbiguousSeparator(first, second)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(text: &str) -> FileSample {
        let bytes = text.as_bytes().to_vec();
        let ends_in_return = ends_in_return(&bytes);
        let dialect = CsvDialect { separator: b',', is_tsv: false, ends_in_return, first_line: 1 };
        FileSample { bytes, dialect, skipped: LineRanges::default(), is_whole: true }
    }

    #[test]
    fn detects_the_separator_unless_ambiguous() {
        for (text, wanted, separator) in [
            ("id,name\n1,a;b\n2,c\n", 0, b','),
            ("id;name;price\r\n1;Ann;2,50\r\n2;Bob;3\r\n", 0, b';'),
            ("id\tname\r1\ta, b\r", 0, b'\t'),
            ("a|b\n1|2\n", 0, b'|'),
            ("note\nhello; you\n", 0, b','),
            ("hello; you\nand me\n", 0, b','),
            ("hello; you\nand; me\n", 1, b','),
            ("a;b,c\n1;2,5\n", 2, b';'),
            ("\"a;b\",c\n1,2\n", 0, b','),
            ("a;b\n1;2,5\nTotal\n", 0, b';'),
            ("", 0, b','),
        ] {
            let result = sample(text).separator(wanted);
            if text.starts_with("a;b,c") {
                let message = result.unwrap_err().to_string();
                assert!(
                    message.contains("commas or by semicolons: say which with --separator"),
                    "{message}"
                );
            } else {
                assert_eq!(result, Ok(separator), "{text}");
            }
        }
    }

    #[test]
    fn spaces_after_all_separators_are_part_of_the_dialect() {
        assert!(sample("id, name\n1, Ann\n2, \"b\"\n").is_spaced());
        for text in ["id,name\n1, Ann\n", "id, name\n1,Ann\n", "id\n Ann\n", ""] {
            assert!(!sample(text).is_spaced(), "{text}");
        }
    }

    #[test]
    fn parses_the_sep_line_of_excel() {
        for (text, separator) in [
            ("sep=;\r\na;b\r\n", Some((b';', 7))),
            ("\"sep=,\"\na,b\n", Some((b',', 8))),
            ("sep=\t\r\na\tb\r\n", Some((b'\t', 7))),
            ("SEP=|\ra|b\r", Some((b'|', 6))),
            ("sep,b\n", None),
            ("", None),
        ] {
            assert_eq!(
                declared_separator(text.as_bytes(), ends_in_return(text.as_bytes())),
                separator
            );
        }
    }

    #[test]
    fn line_ending_detection_ignores_quoted_text() {
        assert!(ends_in_return(b"a,b\r1,\"x\ny\"\r"));
        assert!(!ends_in_return(b"a,b\r\n1,\"x\ry\"\r\n"));
        assert!(!ends_in_return(b"a,b"));
    }
}
