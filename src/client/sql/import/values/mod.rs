//! Converts each imported field to the value that is stored.
//!
//! SQLite accepts `2,50` in a numeric column, `t` in a boolean column and `23.11.2024` in a date
//! column, but stores them as text, which queries then miss. A field that has one reading is
//! therefore converted to its column's usual form. Any other field is a *misfit*, and is refused
//! unless `--misfits` says what to store.
//!
//! An export must import again exactly, even if a column holds such text. Text that the format
//! *marks* as text is therefore never converted, and is a misfit if it does not suit its column.
//! JSON marks its strings, TSV has only stored values, and `query --format csv` quotes the text that
//! could be misread (see [`ColumnKind::may_reinterpret`]). Quotes mean nothing in a file that has
//! them around everything.
//!
//! A number with a comma needs quotes anyway, so `"2,50"` may be a spreadsheet's number or an
//! export's text. It is converted only with `--decimal`, or if the file has something that no export
//! has: a CR at the end of a record, or a number that is spelled like `950.00`. The same
//! holds for a file whose tabs were only detected, since it may be an export that needs `--tsv`.
//!
//! Some fields, such as `1.234` or `03/04/2024`, depend on the other rows. The first one makes the
//! caller examine the whole file, so that other files are read only once. Ordinary fields are
//! converted without allocating.
//!
//! | file       | purpose                                                 |
//! |------------|---------------------------------------------------------|
//! | options    | `--decimal`, `--date-order`, `--misfits` and `--null`   |
//! | column     | what suits each kind of column; booleans and blobs      |
//! | numbers    | localised numbers, and the choice of decimal separator  |
//! | dates      | localised dates, and the order of day and month         |
//! | json       | JSON values                                             |
//! | non_finite | `NaN` and `Infinity` in JSON                            |
//! | misfit     | the messages for refused fields                         |

mod column;
mod dates;
mod json;
mod misfit;
mod non_finite;
mod numbers;
mod options;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use self::column::Column;
use self::misfit::Problem;
pub(super) use self::misfit::{Misfit, shortened};
pub(super) use self::non_finite::replace_words;
use self::numbers::{Lookahead, NumberReader};
use self::options::{Decimal, MismatchPolicy};
pub(super) use self::options::{HELP, ValueOptions};
use crate::client::output::screen::unescaped;
use crate::common::util::column_kind::{ColumnKind, is_sqlite_number};
use crate::common::util::separated::{TSV_NULL, name_needs_quotes};

/// The escapes of `query --format tsv`.
const TSV_ESCAPES: [(char, char); 3] = [('t', '\t'), ('n', '\n'), ('r', '\r')];

/// The format of the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dialect {
    Csv {
        separator: u8,
    },
    /// The output of `query --format tsv`.
    Tsv,
    Json,
}

/// A value to store.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Value<'a> {
    Null,
    Integer(i64),
    /// A real as a short decimal such as `2.50`, which SQLite reads exactly.
    Number(&'a str),
    Real(f64),
    Text(Cow<'a, str>),
    /// Text that need not be UTF-8.
    Bytes(Vec<u8>),
    Blob(Vec<u8>),
}

/// Converts the fields of one input. A field's index is the position of its column among those that
/// were pushed, and a field without a column is text.
#[derive(Clone, Debug)]
pub(super) struct Converter {
    options: ValueOptions,
    is_tsv: bool,
    /// Whether quotes mark a CSV field as text, as in an export.
    quotes_mark_text: bool,
    /// Whether the line endings and the examined numbers are as an export writes them.
    may_be_export: bool,
    /// Whether no option says that this input with tabs is not the output of `query --format tsv`.
    may_be_tsv: bool,
    lookahead: Lookahead,
    columns: Vec<Column>,
    numbers: NumberReader,
    /// The number of values that were stored as NULL: NaN in JSON, and misfits.
    nulls: u64,
    /// The number of misfits that were stored unchanged, and the first one with its line.
    kept: u64,
    first_kept: Option<(String, u64)>,
}

impl Converter {
    /// `can_examine` says whether the caller can read all rows when a field is undecided.
    pub(super) fn new(options: &ValueOptions, dialect: Dialect, can_examine: bool) -> Converter {
        let is_tsv = dialect == Dialect::Tsv;
        let has_commas = dialect == Dialect::Csv { separator: b',' };
        let mut options = options.clone();
        if is_tsv && options.null.is_empty() {
            TSV_NULL.clone_into(&mut options.null);
        }
        Converter {
            numbers: NumberReader::new(options.decimal, has_commas),
            options,
            is_tsv,
            quotes_mark_text: has_commas,
            may_be_export: true,
            may_be_tsv: false,
            lookahead: if can_examine { Lookahead::Possible } else { Lookahead::Impossible },
            columns: Vec::new(),
            nulls: 0,
            kept: 0,
            first_kept: None,
        }
    }

    pub(super) fn push_column(&mut self, name: &str, declared: &str) {
        self.columns.push(Column::new(name, declared, &self.options));
    }

    /// Learns whether the file quotes everything from its header, which is given as each name and
    /// whether it is quoted.
    pub(super) fn see_header<'h>(&mut self, mut names: impl Iterator<Item = (&'h str, bool)>) {
        let null = &self.options.null;
        self.quotes_mark_text &=
            names.all(|(name, is_quoted)| !is_quoted || name_needs_quotes(name, null));
    }

    /// Records that tabs were detected as the separator, so that the input may be a TSV export.
    pub(super) fn see_detected_tabs(&mut self) {
        self.may_be_tsv = self.options.decimal.is_none() && self.options.date_order.is_none();
    }

    /// Records that a record ends with CR or CRLF.
    pub(super) fn see_carriage_return(&mut self) {
        self.may_be_export = false;
    }

    /// Records what a field shows about the other fields, without converting it.
    pub(super) fn examine(&mut self, index: usize, field: &str, is_quoted: bool, line: u64) {
        let is_ignored = self.is_null(field, is_quoted) || self.is_marked(index, field, is_quoted);
        if is_ignored {
            return;
        }
        let Some(column) = self.columns.get_mut(index) else { return };
        match column.kind {
            ColumnKind::Number => {
                self.may_be_export &= !numbers::has_other_spelling(field);
                self.numbers.examine(field.trim_ascii(), &mut column.numbers, line);
            }
            ColumnKind::Date => column.dates.examine(field.trim_ascii()),
            ColumnKind::Untyped if !is_quoted => column.examine_untyped(field),
            _ => {}
        }
    }

    /// Declares that all rows have been examined, so that no field is undecided any more.
    pub(super) fn finish_examining(&mut self) {
        self.lookahead = Lookahead::Done;
    }

    /// Returns the value of a field that needs no decision: an integer for a numeric column, or
    /// text for a text column. It is what `convert` would return, but is inlined.
    #[inline]
    pub(super) fn ordinary<'a>(
        &self,
        index: usize,
        field: &'a str,
        is_quoted: bool,
    ) -> Option<Value<'a>> {
        match self.kind(index) {
            _ if self.is_tsv || self.is_null(field, is_quoted) => None,
            _ if self.may_be_tsv && field.contains('\\') => None,
            ColumnKind::Text if !field.starts_with('\\') => Some(Value::Text(field.into())),
            ColumnKind::Number if !is_quoted => field.parse().ok().map(Value::Integer),
            _ => None,
        }
    }

    /// Converts a field of CSV or TSV, without its quotes but with its TSV escapes.
    pub(super) fn convert<'a>(
        &mut self,
        index: usize,
        field: &'a str,
        is_quoted: bool,
        line: u64,
    ) -> Result<Value<'a>, Misfit> {
        let kind = self.kind(index);
        if self.is_null(field, is_quoted) {
            return Ok(Value::Null);
        }
        if !is_quoted && field.starts_with('\\') {
            match column::read_printed_blob(field) {
                // Only TSV escapes a backslash in text.
                Some(blob) if self.is_tsv || kind != ColumnKind::Text => return Ok(blob),
                Some(_) => return self.settle(index, field.into(), Problem::BlobOrText, line),
                None if field == TSV_NULL && !self.is_tsv => {
                    return Err(self.misfit(index, field, Problem::MaybeNull));
                }
                None => {}
            }
        }
        if self.is_tsv {
            return self.convert_tsv(index, unescaped(field, &TSV_ESCAPES), line);
        }
        let may_be_tsv = self.may_be_tsv && self.may_be_export && !is_quoted;
        if may_be_tsv && has_tsv_escapes(field) {
            return Err(self.doubt(index, field, Problem::MaybeTsv));
        }
        if kind == ColumnKind::Text || (is_quoted && kind == ColumnKind::Untyped) {
            return Ok(Value::Text(field.into()));
        }
        let is_marked = self.is_marked(index, field, is_quoted);
        let has_no_empty_value = !matches!(kind, ColumnKind::Untyped | ColumnKind::Textual);
        if has_no_empty_value && !is_marked && field.trim_ascii().is_empty() {
            return Ok(Value::Null);
        }
        let value = self.convert_text(index, field.into(), is_marked, line)?;
        let may_be_text = is_quoted && !is_marked && self.quotes_mark_text && self.may_be_export;
        if may_be_text && self.options.decimal.is_none() {
            return Err(self.doubt(index, field, Problem::QuotedNumber));
        }
        if may_be_tsv && self.columns.get(index).is_some_and(|column| column.converts(field)) {
            return Err(self.doubt(index, field, Problem::MaybeTsv));
        }
        Ok(value)
    }

    /// Refuses a field that an export would mean otherwise, once the other rows have had their
    /// chance to show that the input is no export.
    fn doubt(&self, index: usize, field: &str, problem: Problem) -> Misfit {
        let is_early = self.lookahead == Lookahead::Possible;
        self.misfit(index, field, if is_early { Problem::Undecided } else { problem })
    }

    /// Whether quotes mark this CSV field as text.
    fn is_marked(&mut self, index: usize, field: &str, is_quoted: bool) -> bool {
        // An export quotes a number only if it equals `--null`, so this file quotes everything.
        if is_quoted && self.kind(index) == ColumnKind::Number && is_sqlite_number(field.as_bytes())
        {
            self.quotes_mark_text &= field == self.options.null;
        }
        let needs_quotes = || field.contains(',') && numbers::is_number(field.trim_ascii());
        is_quoted && self.quotes_mark_text && !(self.is_number(index) && needs_quotes())
    }

    /// TSV has no quotes, so a field is marked as text unless `--decimal` asks for numbers.
    fn convert_tsv<'a>(
        &mut self,
        index: usize,
        text: Cow<'a, str>,
        line: u64,
    ) -> Result<Value<'a>, Misfit> {
        let is_untyped = self.kind(index) == ColumnKind::Untyped;
        let has_option = self.options.decimal.is_some();
        if is_untyped && !has_option && numbers::read_exact(&text).is_some() {
            return Err(self.misfit(index, &text, Problem::NumberOrText));
        }
        let is_marked = !(has_option && (is_untyped || self.is_number(index)));
        self.convert_text(index, text, is_marked, line)
    }

    fn convert_text<'a>(
        &mut self,
        index: usize,
        text: Cow<'a, str>,
        is_marked: bool,
        line: u64,
    ) -> Result<Value<'a>, Misfit> {
        let read = match &text {
            Cow::Borrowed(text) => self.read(index, text, is_marked, line),
            Cow::Owned(text) => self.read(index, text, is_marked, line).map(Value::into_owned),
        };
        read.or_else(|problem| self.settle(index, text, problem, line))
    }

    fn read<'a>(
        &mut self,
        index: usize,
        text: &'a str,
        is_marked: bool,
        line: u64,
    ) -> Result<Value<'a>, Problem> {
        let Some(column) = self.columns.get_mut(index) else { return Ok(Value::Text(text.into())) };
        let (trimmed, lookahead) = (text.trim_ascii(), self.lookahead);
        match column.kind {
            ColumnKind::Date if !is_marked || self.options.date_order.is_some() => {
                column.read_date(text, lookahead)
            }
            _ if is_marked => column.check_text(text),
            ColumnKind::Number => self
                .numbers
                .read(trimmed, &mut column.numbers, lookahead, line)
                .or_else(|problem| numbers::read_infinity(trimmed).ok_or(problem)),
            ColumnKind::Untyped
                if !matches!(self.options.decimal, Some(Decimal::Comma | Decimal::Point)) =>
            {
                column.read_untyped(text, lookahead)
            }
            // Such a column may hold lists like `1,2` or addresses like `192.168.100.200`.
            ColumnKind::Unknown
                if self.options.decimal.is_none() && numbers::is_localised(trimmed) =>
            {
                Err(Problem::NumberOrText)
            }
            ColumnKind::Untyped if numbers::is_padded(trimmed) => Ok(Value::Text(text.into())),
            ColumnKind::Untyped | ColumnKind::Unknown => {
                match self.numbers.read(trimmed, &mut column.numbers, lookahead, line) {
                    Err(Problem::NotNumber) => Ok(Value::Text(text.into())),
                    read => read,
                }
            }
            ColumnKind::Boolean => {
                column::read_boolean(text).map_or_else(|| column.check_text(text), Ok)
            }
            ColumnKind::Blob => column::read_blob(text).ok_or(Problem::NotBlob),
            ColumnKind::Date | ColumnKind::Text | ColumnKind::Textual => column.check_text(text),
        }
    }

    /// Applies `--misfits` to a field that could not be read.
    #[cold]
    fn settle<'a>(
        &mut self,
        index: usize,
        text: Cow<'a, str>,
        problem: Problem,
        line: u64,
    ) -> Result<Value<'a>, Misfit> {
        match self.options.misfits.filter(|_| problem.is_mismatch()) {
            None => Err(self.misfit(index, &text, problem)),
            Some(MismatchPolicy::Null) => {
                self.nulls += 1;
                Ok(Value::Null)
            }
            Some(MismatchPolicy::Keep) => {
                self.kept += 1;
                self.first_kept.get_or_insert_with(|| (shortened(&text), line));
                Ok(Value::Text(text))
            }
        }
    }

    fn misfit(&self, index: usize, text: &str, problem: Problem) -> Misfit {
        match self.columns.get(index) {
            Some(column) => Misfit::new(&column.name, text, problem),
            None => Misfit::new(&(index + 1).to_string(), text, problem),
        }
    }

    fn is_null(&self, field: &str, is_quoted: bool) -> bool {
        !is_quoted && field == self.options.null
    }

    fn kind(&self, index: usize) -> ColumnKind {
        self.columns.get(index).map_or(ColumnKind::Text, |column| column.kind)
    }

    /// Whether the column at `index` is numeric.
    pub(super) fn is_number(&self, index: usize) -> bool {
        self.columns.get(index).is_some_and(Column::is_number)
    }

    /// Whether `text` looks like data for the column at `index`, rather than like a heading. It
    /// never does for a column that accepts any text.
    pub(super) fn is_value(&self, index: usize, text: &str) -> bool {
        let text = text.trim_ascii();
        match self.kind(index) {
            ColumnKind::Number | ColumnKind::Unknown => numbers::is_number(text),
            // A single letter such as `t` is as likely to be a name.
            ColumnKind::Boolean => {
                numbers::is_number(text) || (text.len() > 1 && column::read_boolean(text).is_some())
            }
            ColumnKind::Date => dates::is_date(text) || is_sqlite_number(text.as_bytes()),
            ColumnKind::Blob => column::read_blob(text).is_some(),
            ColumnKind::Text | ColumnKind::Untyped | ColumnKind::Textual => false,
        }
    }

    /// Counts values that the caller has replaced by NULL.
    pub(super) fn count_nulls(&mut self, count: u64) {
        self.nulls += count;
    }

    /// Returns the remarks to print at the end of the import.
    pub(super) fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if self.nulls > 0 {
            notes.push(format!("values that did not fit and became NULL: {}", self.nulls));
        }
        if let Some((first, line)) = &self.first_kept {
            let (values, went) = match self.kept {
                1 => ("value does", "it stands"),
                _ => ("values do", "they stand"),
            };
            notes.push(format!(
                "{} {values} not fit the type of the column, and went in as {went}; the first is \
                 {first:?} on line {line}",
                self.kept
            ));
        }
        notes
    }
}

/// Whether `field` has backslashes, and each begins an escape that `query --format tsv` writes.
fn has_tsv_escapes(field: &str) -> bool {
    let is_escape = |rest: &str| TSV_ESCAPES.iter().any(|(letter, _)| rest.starts_with(*letter));
    field.contains('\\') && field.split("\\\\").all(|part| part.split('\\').skip(1).all(is_escape))
}

impl Value<'_> {
    fn into_owned(self) -> Value<'static> {
        match self {
            Value::Null => Value::Null,
            Value::Integer(integer) => Value::Integer(integer),
            Value::Number(digits) => Value::Real(digits.parse().expect("it is a decimal")),
            Value::Real(real) => Value::Real(real),
            Value::Text(text) => Value::Text(Cow::Owned(text.into_owned())),
            Value::Bytes(bytes) => Value::Bytes(bytes),
            Value::Blob(bytes) => Value::Blob(bytes),
        }
    }
}
