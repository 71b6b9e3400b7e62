//! Converts imported values to suit the declared types of their columns.
//!
//! SQLite accepts `2,50` in a numeric column, `TRUE` in a boolean column and `31.12.2024` in a date
//! column, but stores them as text, which comparisons then miss. Unambiguous values are therefore
//! converted. A value that still does not suit its column is a *misfit*. In a numeric column a
//! misfit is refused unless `--misfits` is given, because it spoils every sum. Other misfits are
//! inserted unchanged, and reported at the end.

use std::borrow::Cow;
use std::cell::RefCell;
use std::fmt;
use std::rc::Rc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::columns;
use super::csv::CsvRecord;
use super::numbers::{BadNumber, Decimal, NumberParser};
use super::options::MismatchPolicy;

/// What a column holds, by its declared type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ColumnKind {
    Number,
    /// A type that SQLite treats as numeric, but whose name does not imply numbers.
    Unknown,
    Text,
    Blob,
    Boolean,
    Date,
    /// A column whose values are neither converted nor checked, such as one without a type.
    Other,
}

/// Maps substrings of a declared type to a kind. The first match wins. SQLite treats any other type
/// as numeric (`https://sqlite.org/datatype3.html`, section 3.1).
const KINDS: [(&[&str], ColumnKind); 9] = [
    (&["POINT", "INTERVAL"], ColumnKind::Unknown),
    (&["INT"], ColumnKind::Number),
    (&["CHAR", "CLOB", "TEXT"], ColumnKind::Text),
    (&["BLOB"], ColumnKind::Blob),
    (&["REAL", "FLOA", "DOUB"], ColumnKind::Number),
    (&["BOOL"], ColumnKind::Boolean),
    (&["DATE", "TIMESTAMP"], ColumnKind::Date),
    (&["TIME", "ANY", "STRING", "JSON", "XML", "UUID", "GUID"], ColumnKind::Other),
    (&["NUMERIC", "NUMBER", "DECIMAL", "MONEY", "CURRENCY"], ColumnKind::Number),
];

/// Converts the values of one file. Clones share the same `ImportNotes`.
#[derive(Clone, Debug)]
pub(super) struct ValueConverter {
    /// The columns of the table. Empty if the table does not exist or its schema cannot be read.
    table: Vec<ImportColumn>,
    /// The column of each field.
    fields: Vec<ImportColumn>,
    pub(super) numbers: NumberParser,
    /// The decimal separator for each field of the next row, where `--follow` has chosen one.
    pub(super) signs: Vec<Option<Decimal>>,
    misfits: Option<MismatchPolicy>,
    notes: Rc<RefCell<ImportNotes>>,
}

#[derive(Clone, Debug)]
struct ImportColumn {
    name: String,
    kind: ColumnKind,
}

/// Counts and remarks that are collected during the import, and reported at its end.
#[derive(Debug, Default)]
pub(super) struct ImportNotes {
    /// Values inserted unchanged although they do not fit the column type.
    pub(super) count: u64,
    /// The first such value, and its line.
    first: String,
    line: u64,
    /// Values that were stored as NULL: NaN in JSON, and misfits with `--misfits null`.
    pub(super) nulls: u64,
    /// Rows that were skipped because of `--total-rows skip`.
    pub(super) totals: u64,
    /// The line of a last row that was imported although it is labelled as a total.
    pub(super) labelled: Option<u64>,
    /// The first line of CSV with a value that contains a run of NUL bytes.
    pub(super) first_nul_line: Option<u64>,
    /// Whether the column types could not be read.
    pub(super) is_unchecked: bool,
}

/// Why a value is refused.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConversionError {
    /// A number is ambiguous, or uses a different decimal separator from the other numbers.
    #[error("{0}")]
    Decimal(BadNumber),
    #[error(
        "{0:?} is an integer of more than 64 bits, and would lose digits: import it into a TEXT \
         column"
    )]
    TooLong(String),
    /// A column of numbers would get text.
    #[error(
        "column {column:?} holds numbers, and {value:?} is not one: correct the file, or store \
         such values as NULL with --misfits null, or as text with --misfits keep"
    )]
    NoNumber { column: String, value: String },
    /// A column of blobs would get text that may be a blob in base64.
    #[error(
        "column {column:?} holds blobs, and its text may be one in base64: write the file with \
         \"query --format jsonl --stored\", or store it as text with --misfits keep"
    )]
    Base64 { column: String },
}

impl ValueConverter {
    /// Starts with no known column types.
    pub(super) fn new(numbers: NumberParser, misfits: Option<MismatchPolicy>) -> ValueConverter {
        ValueConverter {
            table: Vec::new(),
            fields: Vec::new(),
            numbers,
            signs: Vec::new(),
            misfits,
            notes: Rc::default(),
        }
    }

    /// Sets the names and declared types of the table's columns. `None` means that they could not
    /// be read, as for a user who may only write.
    pub(super) fn set_columns(&mut self, columns: Option<&[(String, String)]>) {
        let column = |(name, declared): &(String, String)| ImportColumn {
            name: name.clone(),
            kind: kind_of(declared),
        };
        self.table = columns.unwrap_or_default().iter().map(column).collect();
        self.notes.borrow_mut().is_unchecked = columns.is_none();
    }

    pub(super) fn names(&self) -> Vec<&str> {
        self.table.iter().map(|column| column.name.as_str()).collect()
    }

    /// Maps the fields to the columns in `names`, or to all columns if `names` is empty. Returns
    /// the names as they are spelled in the table, for use in SQL.
    pub(super) fn map_fields(&mut self, names: &[String]) -> Vec<String> {
        let (mut names, all) = (names.to_vec(), self.names());
        for index in 0..names.len() {
            // Do not map two fields to one column, because SQLite would silently use only one of
            // them.
            let is_free =
                |column: &&str| !names.iter().any(|name| name.eq_ignore_ascii_case(column));
            if let Some(column) = columns::find_column(&names[index], &all).filter(is_free) {
                column.clone_into(&mut names[index]);
            }
        }
        let column = |name: &String| {
            let matched = self.table.iter().find(|other| other.name.eq_ignore_ascii_case(name));
            matched
                .cloned()
                .unwrap_or_else(|| ImportColumn { name: name.clone(), kind: ColumnKind::Other })
        };
        self.fields = if names.is_empty() || self.table.is_empty() {
            self.table.clone()
        } else {
            names.iter().map(column).collect()
        };
        names
    }

    fn kind(&self, index: usize) -> Option<ColumnKind> {
        self.fields.get(index).map(|column| column.kind)
    }

    /// Infers the decimal separator from a row.
    pub(super) fn learn(&mut self, row: &CsvRecord) {
        for (index, (field, _)) in row.fields().enumerate() {
            if self.is_number(index)
                && let Ok(text) = std::str::from_utf8(field)
            {
                self.numbers.learn(text);
            }
        }
    }

    /// Returns a shared handle to the notes of this import.
    pub(super) fn notes(&self) -> Rc<RefCell<ImportNotes>> {
        Rc::clone(&self.notes)
    }

    /// Whether the column at `index` is numeric.
    pub(super) fn is_number(&self, index: usize) -> bool {
        matches!(self.kind(index), Some(ColumnKind::Number | ColumnKind::Unknown))
    }

    /// Whether the column at `index` turns numbers into text.
    pub(super) fn is_text(&self, index: usize) -> bool {
        self.kind(index) == Some(ColumnKind::Text)
    }

    /// Whether `text` looks like data for the column at `index`, rather than like a header. Unknown
    /// columns count as numeric.
    pub(super) fn is_value(&self, index: usize, text: &str) -> bool {
        match self.kind(index) {
            Some(ColumnKind::Other | ColumnKind::Text | ColumnKind::Blob) => false,
            Some(ColumnKind::Date) => is_date(text),
            Some(ColumnKind::Number | ColumnKind::Unknown | ColumnKind::Boolean) | None => {
                let read = NumberParser::new(None, true).read(text);
                read.map_or(true, |read| is_number(&read))
            }
        }
    }

    /// Converts a CSV field for the column at `index`. Returns `None` for NULL.
    pub(super) fn read<'t>(
        &mut self,
        index: usize,
        text: &'t str,
        line: u64,
    ) -> Result<Option<Cow<'t, str>>, ConversionError> {
        let read = match self.kind(index) {
            // This is how `query` prints infinity.
            Some(ColumnKind::Number) if text == "Infinity" => "9e999".into(),
            Some(ColumnKind::Number) if text == "-Infinity" => "-9e999".into(),
            Some(ColumnKind::Number | ColumnKind::Unknown) => {
                let read = match self.signs.get(index) {
                    Some(sign @ Some(_)) => NumberParser::new(*sign, true).read(text),
                    Some(None) | None => self.numbers.read(text),
                };
                read.map_err(ConversionError::Decimal)?
            }
            Some(ColumnKind::Boolean) if text.trim().eq_ignore_ascii_case("true") => "1".into(),
            Some(ColumnKind::Boolean) if text.trim().eq_ignore_ascii_case("false") => "0".into(),
            _ => text.into(),
        };
        if text.is_empty() || self.fits(index, &read)? {
            return Ok(Some(read));
        }
        Ok(self.keeps_misfit(index, text, line)?.then(|| text.into()))
    }

    /// Checks a JSON string, which is never converted. Returns false if it must be stored as NULL.
    pub(super) fn keeps_string(
        &self,
        index: usize,
        text: &str,
        line: u64,
    ) -> Result<bool, ConversionError> {
        let kind = self.kind(index);
        if kind == Some(ColumnKind::Blob)
            && self.misfits != Some(MismatchPolicy::Keep)
            && STANDARD.decode(text).is_ok()
        {
            return Err(ConversionError::Base64 { column: self.fields[index].name.clone() });
        }
        let is_allowed_empty = text.is_empty() && kind != Some(ColumnKind::Number);
        Ok(is_allowed_empty || self.fits(index, text)? || self.keeps_misfit(index, text, line)?)
    }

    /// Whether the column at `index` holds dates.
    pub(super) fn is_date(&self, index: usize) -> bool {
        self.kind(index) == Some(ColumnKind::Date)
    }

    /// Whether `text`, from CSV or JSON, suits the column at `index`. Fails for an integer that
    /// would lose digits.
    fn fits(&self, index: usize, text: &str) -> Result<bool, ConversionError> {
        Ok(match self.kind(index).unwrap_or(ColumnKind::Other) {
            ColumnKind::Other | ColumnKind::Text => true,
            ColumnKind::Number | ColumnKind::Unknown
                if loses_digits(text.trim_ascii()) && is_number(text) =>
            {
                return Err(ConversionError::TooLong(shortened(text)));
            }
            ColumnKind::Number | ColumnKind::Unknown | ColumnKind::Boolean => is_number(text),
            ColumnKind::Date => is_date(text),
            ColumnKind::Blob => false,
        })
    }

    /// Refuses or counts a value that does not suit its column. Returns false if it must be stored
    /// as NULL.
    fn keeps_misfit(&self, index: usize, text: &str, line: u64) -> Result<bool, ConversionError> {
        let ImportColumn { name, kind } = &self.fields[index];
        if *kind == ColumnKind::Number && self.misfits.is_none() {
            return Err(ConversionError::NoNumber { column: name.clone(), value: shortened(text) });
        }
        let mut notes = self.notes.borrow_mut();
        if *kind == ColumnKind::Number && self.misfits == Some(MismatchPolicy::Null) {
            notes.nulls += 1;
            return Ok(false);
        }
        notes.count += 1;
        if notes.count == 1 {
            (notes.first, notes.line) = (shortened(text), line);
        }
        Ok(true)
    }
}

/// The number of characters of a value that a message shows, which is enough to find the value in
/// its line.
const SHOWN_CHARACTERS_MAX: usize = 40;

fn shortened(text: &str) -> String {
    let end = text.char_indices().nth(SHOWN_CHARACTERS_MAX);
    end.map_or_else(|| text.to_owned(), |(end, _)| format!("{}...", &text[..end]))
}

impl fmt::Display for ImportNotes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ImportNotes { count, first, line, .. } = self;
        let (values, went) = match count {
            1 => ("value does", "it stands"),
            _ => ("values do", "they stand"),
        };
        write!(
            f,
            "{count} {values} not fit the type of the column, and went in as {went}; the first is \
             {first:?} on line {line}"
        )
    }
}

fn kind_of(declared: &str) -> ColumnKind {
    let declared = declared.to_ascii_uppercase();
    let known = KINDS.iter().find(|(parts, _)| parts.iter().any(|part| declared.contains(part)));
    let rest = if declared.is_empty() { ColumnKind::Other } else { ColumnKind::Unknown };
    known.map_or(rest, |(_, kind)| *kind)
}

/// Whether `digits` is an integer that neither an INTEGER nor a REAL can store without changing it.
pub(super) fn loses_digits(digits: &str) -> bool {
    !digits.contains(['.', 'e', 'E'])
        && digits.parse::<i64>().is_err()
        && !digits.parse::<f64>().is_ok_and(|real| real.to_string() == digits)
}

/// Whether SQLite would convert `text` to a number.
fn is_number(text: &str) -> bool {
    let text = text.trim_ascii();
    text.parse::<f64>().is_ok() && !text.ends_with(|last: char| last.is_ascii_alphabetic())
}

/// Numbers up to this value are assumed to be a spreadsheet's count of days since 1900 or 1904,
/// which reaches it in the year 2173. As Unix seconds they would cover only about the first day
/// of 1970.
const SPREADSHEET_DAYS_MAX: f64 = 100_000.0;

/// Whether `text` starts with `YYYY-MM-DD`, or is Unix seconds or a Julian day.
fn is_date(text: &str) -> bool {
    let form = "0000-00-00".bytes();
    let is_alike = |(byte, form): (u8, u8)| match form {
        b'0' => byte.is_ascii_digit(),
        sign => byte == sign,
    };
    match text.trim_ascii().parse::<f64>() {
        Ok(number) => number > SPREADSHEET_DAYS_MAX,
        Err(_) => text.len() >= 10 && text.bytes().zip(form).all(is_alike),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classifies_declared_types() {
        for (declared, kind) in [
            ("INTEGER", ColumnKind::Number),
            ("double precision", ColumnKind::Number),
            ("DECIMAL(10,2)", ColumnKind::Number),
            ("boolean", ColumnKind::Boolean),
            ("DATETIME", ColumnKind::Date),
            ("VARCHAR(10)", ColumnKind::Text),
            ("STRING", ColumnKind::Other),
            ("TIME", ColumnKind::Other),
            ("", ColumnKind::Other),
            ("MONEY", ColumnKind::Number),
            ("currency", ColumnKind::Number),
            ("CHARINT", ColumnKind::Number),
            ("CLOB", ColumnKind::Text),
            ("ENUM", ColumnKind::Unknown),
        ] {
            assert_eq!(kind_of(declared), kind, "{declared}");
        }
    }

    #[test]
    fn counts_values_that_do_not_fit_their_column() {
        let mut types =
            ValueConverter::new(NumberParser::new(None, true), Some(MismatchPolicy::Keep));
        let kinds = [ColumnKind::Number, ColumnKind::Boolean, ColumnKind::Date];
        types.fields = kinds.map(|kind| ImportColumn { name: String::new(), kind }).into();
        for (line, index, text, expected) in [
            (1, 0, "2,50", "2.50"),
            (1, 0, "-1e5", "-1e5"),
            (1, 1, "TRUE", "1"),
            (1, 1, "false", "0"),
            (1, 1, "1", "1"),
            (1, 2, "2020-01-02 03:04", "2020-01-02 03:04"),
            (1, 2, "1577934245", "1577934245"),
            (1, 3, "$1", "$1"),
            (2, 0, "", ""),
        ] {
            assert_eq!(types.read(index, text, line).unwrap().unwrap(), expected);
        }
        assert_eq!(types.notes().borrow().count, 0);
        assert!(!is_date("43952") && is_date("2458849.5"));
        for (line, index, text) in
            [(3, 0, "$2.50"), (4, 0, "NaN"), (5, 1, "yes"), (6, 2, "31.12.24")]
        {
            assert_eq!(types.read(index, text, line).unwrap().unwrap(), text);
        }
        let message = types.notes().borrow().to_string();
        assert!(message.starts_with("4 values do not fit"), "{message}");
        assert!(message.ends_with("the first is \"$2.50\" on line 3"), "{message}");
        assert!(types.is_value(0, "1,234") && types.is_value(2, "2020-01-02"));
        assert!(types.is_value(3, "1") && !types.is_value(0, "id") && !types.is_value(3, ""));
        types.numbers = NumberParser::new(None, true);
        assert!(types.read(0, "1,234", 7).unwrap_err().to_string().contains("--decimal point"));
    }
}
