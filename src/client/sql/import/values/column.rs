//! Reads the text of a field according to the kind of its column.

use std::borrow::Cow;

use super::Value;
use super::dates::{self, DateReader};
use super::misfit::Problem;
use super::numbers::{self, ColumnNumbers, Lookahead};
use super::options::{Decimal, ValueOptions};
use crate::common::util::column_kind::{ColumnKind, is_sqlite_date, is_sqlite_number};
use crate::common::util::hex;

/// The words for false and for true that PostgreSQL accepts, and those that spreadsheets write in
/// common European languages.
const BOOLEANS: [&[&str]; 2] = [
    &["f", "false", "n", "no", "off", "falsch", "faux", "falso", "onwaar"],
    &["t", "true", "y", "yes", "on", "wahr", "vrai", "verdadero", "verdadeiro", "vero", "waar"],
];

/// A column of the table, and what its fields have shown so far.
#[derive(Clone, Debug)]
pub(super) struct Column {
    pub(super) name: String,
    pub(super) kind: ColumnKind,
    pub(super) numbers: ColumnNumbers,
    pub(super) dates: DateReader,
    /// Whether a column without a type gets only text. That is so if it has a field such as `007`
    /// or `1.10`, which a number would change, because a mixture would not sort or compare.
    pub(super) keeps_spelling: bool,
}

impl Column {
    pub(super) fn new(name: &str, declared: &str, options: &ValueOptions) -> Column {
        Column {
            name: name.to_owned(),
            kind: ColumnKind::from_declared(declared),
            numbers: ColumnNumbers { is_whole: declared.to_ascii_uppercase().contains("INT") },
            dates: DateReader::new(options.date_order),
            keeps_spelling: options.decimal == Some(Decimal::AsIs),
        }
    }

    pub(super) fn is_number(&self) -> bool {
        matches!(self.kind, ColumnKind::Number | ColumnKind::Unknown)
    }

    pub(super) fn examine_untyped(&mut self, text: &str) {
        self.keeps_spelling = self.keeps_spelling || numbers::has_other_spelling(text);
    }

    /// Reads an unquoted field for a column without a type.
    pub(super) fn read_untyped<'a>(
        &mut self,
        text: &'a str,
        lookahead: Lookahead,
    ) -> Result<Value<'a>, Problem> {
        match numbers::read_exact(text) {
            Some(_) if self.keeps_spelling => Ok(Value::Text(text.into())),
            Some(_) if lookahead == Lookahead::Possible => Err(Problem::Undecided),
            Some(number) => Ok(number),
            None => {
                self.examine_untyped(text);
                Ok(Value::Text(text.into()))
            }
        }
    }

    pub(super) fn read_date<'a>(
        &mut self,
        text: &'a str,
        lookahead: Lookahead,
    ) -> Result<Value<'a>, Problem> {
        let trimmed = text.trim_ascii();
        if is_sqlite_date(trimmed.as_bytes()) {
            return self.check_text(trimmed);
        }
        match self.dates.read(trimmed, lookahead) {
            Ok(date) => Ok(Value::Text(Cow::Owned(date))),
            Err(Problem::NotDate) => self.check_text(text).map_err(|problem| match problem {
                Problem::MarkedAsText { .. } => Problem::NotDate,
                other => other,
            }),
            Err(problem) => Err(problem),
        }
    }

    /// Whether `text` is a localised number, boolean or date, which is converted unless it is
    /// marked as text.
    pub(super) fn converts(&self, text: &str) -> bool {
        matches!(self.check_text(text), Err(Problem::MarkedAsText { .. }))
    }

    /// Checks that `text` suits the column without any conversion other than SQLite's own.
    pub(super) fn check_text<'a>(&self, text: &'a str) -> Result<Value<'a>, Problem> {
        let trimmed = text.trim_ascii();
        let marked = |remedy| Err(Problem::MarkedAsText { remedy });
        match self.kind {
            ColumnKind::Text | ColumnKind::Untyped => Ok(Value::Text(text.into())),
            ColumnKind::Blob => Err(Problem::NotBlob),
            ColumnKind::Date if dates::begins_with_iso_date(text) => Ok(Value::Text(text.into())),
            ColumnKind::Date if dates::is_compact_with_year_last(trimmed) => Err(Problem::NotDate),
            ColumnKind::Date if dates::is_day_count(trimmed) => Err(Problem::DayCount),
            ColumnKind::Textual if is_sqlite_number(text.as_bytes()) => {
                numbers::plain(trimmed)?;
                numbers::read_exact(text).ok_or(Problem::LosesSpelling)
            }
            _ if is_sqlite_number(text.as_bytes()) => numbers::plain(trimmed),
            ColumnKind::Number if numbers::is_number(trimmed) => marked("write it like 1234.5"),
            ColumnKind::Number => Err(Problem::NotNumber),
            ColumnKind::Textual | ColumnKind::Unknown => Ok(Value::Text(text.into())),
            ColumnKind::Boolean | ColumnKind::Date if text.is_empty() => {
                Ok(Value::Text(text.into()))
            }
            ColumnKind::Boolean if read_boolean(text).is_some() => marked("write it like 1 or 0"),
            ColumnKind::Boolean => Err(Problem::NotBoolean),
            ColumnKind::Date if dates::is_date(trimmed) => {
                marked("write it like 2024-11-23, convert it with --date-order dmy or mdy")
            }
            ColumnKind::Date => Err(Problem::NotDate),
        }
    }
}

pub(super) fn read_boolean(text: &str) -> Option<Value<'static>> {
    let is_word = |word: &&str| word.eq_ignore_ascii_case(text.trim_ascii());
    let mut values = (0..).zip(BOOLEANS);
    values.find_map(|(value, words)| words.iter().any(is_word).then_some(Value::Integer(value)))
}

/// Reads `\x01ff`, which is how `query` and PostgreSQL print a blob.
pub(super) fn read_printed_blob(text: &str) -> Option<Value<'static>> {
    text.strip_prefix("\\x").and_then(hex::decode).map(Value::Blob)
}

/// Also reads the literals `X'01FF'` and `0x01ff`, for a column that is declared to hold blobs.
pub(super) fn read_blob(text: &str) -> Option<Value<'static>> {
    let text = text.trim_ascii();
    let quoted = || text.strip_prefix(['x', 'X'])?.strip_circumfix('\'', '\'');
    let digits = text.strip_prefix("0x").or_else(quoted);
    read_printed_blob(text).or_else(|| digits.and_then(hex::decode).map(Value::Blob))
}
