//! Turns the records of a CSV file into INSERT statements.

use std::io;

use super::columns;
use super::csv::{CsvError, CsvReader, CsvRecord};
use super::detect::{DecodedText, FileSample};
use super::layout::{self, ColumnSums};
use super::numbers::{self, Decimal, NumberParser};
use super::options::{EmptyRows, ImportCommand, LineRanges, TotalRows};
use super::rows::{self, ImportHeader, ImportTarget, RowReader};
use super::stamp::ArrivalStamp;
use super::types::{ConversionError, ValueConverter};
use crate::client::failure::Failure;
use crate::client::output::insert_head;
use crate::client::screen::unescaped;
use crate::client::sql::source;
use crate::db::dump::literal;

/// The escapes of `query --format tsv`.
const TSV_ESCAPES: [(char, char); 3] = [('t', '\t'), ('n', '\n'), ('r', '\r')];

/// The rows of a CSV file.
pub(super) struct CsvRows {
    reader: CsvReader<DecodedText>,
    record: CsvRecord,
    /// The file name for messages.
    name: String,
    null: String,
    is_tsv: bool,
    is_spaced: bool,
    /// The start of every statement.
    head: Vec<u8>,
    /// Fields that every row must have, once that is known.
    width: Option<usize>,
    /// The names of the columns, where they were given.
    names: Vec<String>,
    types: ValueConverter,
    empty_rows: Option<EmptyRows>,
    total_rows: Option<TotalRows>,
    skipped: LineRanges,
    sums: ColumnSums,
    stamp: Option<ArrivalStamp>,
    decimal: Option<Decimal>,
    /// Whether the first line that fits the table has yet to decide the separator.
    is_provisional: bool,
}

/// Why a record is no row. Fields are counted from 1.
#[derive(Debug, thiserror::Error)]
enum CsvRowError {
    #[error("a row of {0} fields among rows of {1}")]
    Width(usize, usize),
    #[error(
        "field {0} has a value, and its column has no name: is there a title above the header?"
    )]
    Unnamed(usize),
    #[error("{}", super::options::not_utf8(&format!("field {} is", .0)))]
    NotUtf8(usize),
    #[error(
        "field {0} is \\N, which is NULL in some files: say --tsv if \"query --format tsv\" wrote \
         it, else --null '\\N'"
    )]
    MaybeNull(usize),
    #[error(transparent)]
    Value(#[from] ConversionError),
}

fn number_parser(decimal: Option<Decimal>, follows: bool, sample: &FileSample) -> NumberParser {
    // One garbled line must not change how all later numbers are read.
    let implied = (follows && sample.has_points()).then_some(Decimal::Point);
    NumberParser::new(decimal.or(implied), sample.has_points())
}

impl CsvRows {
    /// Reads the header.
    pub(super) fn open(
        import: &ImportCommand,
        target: ImportTarget,
        reader: CsvReader<DecodedText>,
        sample: &FileSample,
    ) -> Result<(CsvRows, ImportHeader), Failure> {
        let name = import.input_name();
        let numbers = number_parser(import.decimal, import.follow, sample);
        let mut types = ValueConverter::new(numbers, import.misfits);
        types.set_columns(target.columns.as_deref().ok());
        let has_no_totals = import.tsv || import.follow;
        if let Some(title) = layout::title(import, sample, &types.names()) {
            return Err(rows::bad(name, title.line, title.explain(&import.skipped())));
        }
        let mut csv_rows = CsvRows {
            reader,
            record: CsvRecord::default(),
            name: name.to_owned(),
            null: match import.null.as_str() {
                "" if import.tsv => "\\N".to_owned(),
                null => null.to_owned(),
            },
            is_tsv: import.tsv,
            is_spaced: sample.is_spaced(),
            head: Vec::new(),
            width: (!import.columns.is_empty()).then_some(import.columns.len()),
            names: import.columns.clone(),
            types,
            empty_rows: import.empty_rows.or(import.follow.then_some(EmptyRows::Skip)),
            total_rows: import.total_rows.or(has_no_totals.then_some(TotalRows::Keep)),
            skipped: import.skipped(),
            sums: ColumnSums::default(),
            stamp: target.stamp,
            decimal: import.decimal,
            is_provisional: sample.is_provisional,
        };
        csv_rows.choose_columns(import)?;
        let names = usize::from(!import.no_header);
        // A write-only user cannot read the column types. Fail only if numbers need conversion.
        let is_foreign =
            |field: &[u8]| numbers::needs_conversion(field, import.decimal, sample.has_points());
        let has_foreign = |row: CsvRecord| row.fields().any(|(field, _)| is_foreign(field));
        if let Err(Failure { status, text }) = target.columns
            && sample.rows(names).any(has_foreign)
        {
            let what = "cannot see which columns hold numbers, and some have a comma or a point";
            let text = format!("{text} ({what}; --decimal as-is leaves numbers unchanged)");
            return Err(Failure { status, text });
        }
        sample.rows(names).for_each(|row| csv_rows.types.learn(&row));
        let header_warning =
            if import.columns.is_empty() { None } else { csv_rows.header_warning() };
        let (names, line) = (csv_rows.names.clone(), csv_rows.record.line.max(1));
        let start = ImportHeader { names, line, notes: csv_rows.types.notes(), header_warning };
        Ok((csv_rows, start))
    }

    fn choose_columns(&mut self, import: &ImportCommand) -> Result<(), Failure> {
        if !import.no_header {
            self.read_header()?;
        } else if import.follow && self.names.is_empty() {
            // The first line may be cut short, so it must not decide the width.
            let stamped = self.stamp.as_ref().map(|stamp| stamp.column.as_str());
            let others = self.types.names().into_iter().filter(|name| Some(*name) != stamped);
            self.names = others.map(str::to_owned).collect();
            self.width = Some(self.names.len());
        }
        if (import.create || import.follow) && self.names.is_empty() {
            let who = if import.create {
                "--create"
            } else {
                "without a table that it can read, --follow"
            };
            let text = format!("{who} needs the names of the columns: a header line, or --columns");
            return Err(Failure::usage(text));
        }
        self.names = self.types.choose(&self.names);
        let mut names = self.names.clone();
        if let Some(stamp) = &self.stamp {
            stamp.push_name(&mut names).map_err(|why| Failure::usage(why.to_string()))?;
        }
        self.head = insert_head(&import.table, &names);
        Ok(())
    }

    /// Takes the names from the first line, unless others were given.
    fn read_header(&mut self) -> Result<(), Failure> {
        loop {
            if !self.read()? {
                let text = format!("{} is empty: it should begin with the names", self.name);
                return Err(Failure::bad_file(text));
            }
            if !self.record.is_blank() {
                break;
            }
        }
        if self.names.is_empty() {
            let names = columns::names(&self.record);
            self.names = names.map_err(|why| self.bad(self.record.line, &why.to_string()))?;
            self.width = Some(self.record.len());
        }
        Ok(())
    }

    /// Returns a warning if the skipped header line looks like data.
    fn header_warning(&self) -> Option<String> {
        let (_, value) = self.texts().find(|(index, text)| self.types.is_value(*index, text))?;
        let (name, line) = (&self.name, self.record.line);
        Some(format!(
            "{name}:{line}: this line was taken for names and left out, but {value:?} looks like a \
             value: with --no-header it is a row"
        ))
    }

    fn texts(&self) -> impl Iterator<Item = (usize, &str)> {
        let fields = self.record.fields().enumerate();
        fields.filter_map(|(index, (field, _))| Some((index, std::str::from_utf8(field).ok()?)))
    }

    /// Reads the next record that is not left out as empty; false at the end.
    fn read_row(&mut self) -> Result<bool, Failure> {
        while self.read()? {
            let is_single = self.width.is_none_or(|width| width == 1);
            // A blank line counts only in a one-column file, because editors often leave blank
            // lines at the end.
            let is_empty =
                |record: &CsvRecord| record.is_empty() || (is_single && record.is_blank());
            if is_empty(&self.record) && self.empty_rows.is_none() && !self.is_tsv {
                let text = "all fields of the row are empty: --empty-rows skip leaves such rows out, \
                            and --empty-rows keep makes them rows of NULL";
                let line = self.record.line;
                // An apparent single column may be a title above a wider table.
                while self.record.is_blank() && self.read()? {}
                if !is_single || self.record.len() <= 1 || self.record.is_empty() {
                    return Err(self.bad(line, text));
                }
            }
            let skips = self.empty_rows == Some(EmptyRows::Skip);
            let is_left_out = if is_empty(&self.record) { skips } else { self.record.is_blank() };
            if !is_left_out {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The record as SQL.
    fn statement(&mut self) -> Result<Vec<u8>, CsvRowError> {
        let width = *self.width.get_or_insert(self.record.len());
        if self.record.len() != width {
            return Err(CsvRowError::Width(self.record.len(), width));
        }
        let mut statement = self.head.clone();
        for (index, (field, is_quoted)) in self.record.fields().enumerate() {
            let number = index + 1;
            if !self.names.is_empty() && index >= self.names.len() {
                if field.is_empty() {
                    continue;
                }
                return Err(CsvRowError::Unnamed(number));
            }
            let is_shifted = self.is_spaced && !is_quoted;
            let field = if is_shifted { field.trim_ascii_start() } else { field };
            statement.extend_from_slice(if index == 0 { b"" } else { b"," });
            // Some programs quote every field. Only a TSV tells empty text from NULL for certain.
            let is_nothing =
                field.trim_ascii().is_empty() && !self.is_tsv && self.types.is_number(index);
            if is_nothing || (!is_quoted && field == self.null.as_bytes()) {
                statement.extend_from_slice(b"NULL");
                continue;
            }
            let text = std::str::from_utf8(field).map_err(|_| CsvRowError::NotUtf8(number))?;
            if text == "\\N" && !is_quoted && !self.is_tsv {
                return Err(CsvRowError::MaybeNull(number));
            }
            let text = if self.is_tsv { unescaped(text, &TSV_ESCAPES) } else { text.into() };
            match self.types.read(index, &text, self.record.line)? {
                Some(read) => literal::push_text(&mut statement, read.as_bytes()),
                None => statement.extend_from_slice(b"NULL"),
            }
        }
        if let Some(stamp) = &self.stamp {
            stamp.push_value(&mut statement, self.record.line);
        }
        statement.extend_from_slice(b");\n");
        Ok(statement)
    }

    /// Whether the record is a total that the user did not ask to keep.
    fn is_total(&mut self) -> bool {
        if self.total_rows == Some(TotalRows::Keep) {
            return false;
        }
        if !layout::has_total_label(&self.record) {
            self.types.notes().borrow_mut().labelled = None;
            return self.sums.is_bare_total(&self.record) && self.reader.is_at_end();
        }
        // A company may be called Total. Its row fits the table, and holds no sum.
        let is_misfit = |(index, text): (usize, &str)| {
            self.types.is_number(index) && layout::is_total_label(text.as_bytes())
        };
        let is_total = self.sums.count_in(&self.record) > 0
            || self.width.is_some_and(|width| width != self.record.len())
            || self.texts().any(is_misfit);
        self.types.notes().borrow_mut().labelled = (!is_total).then_some(self.record.line);
        is_total
    }

    /// Returns the failure for a record that is no row. Its place in the file may tell the cause.
    fn explain(&mut self, fault: &CsvRowError) -> Failure {
        let line = self.record.line;
        let skip = self.skipped.option_with(line..=self.reader.line.saturating_sub(1));
        let mut text = fault.to_string();
        let has_digit = |text: &str| text.contains(|letter: char| letter.is_ascii_digit());
        let has_number =
            self.texts().any(|(index, text)| self.types.is_number(index) && has_digit(text));
        let is_note = self.record.filled().count() == 1 && !has_number;
        let is_name = |text: &[u8]| self.names.iter().any(|name| name.as_bytes() == text);
        match fault {
            _ if self.reader.is_by_line => {}
            CsvRowError::Width(_, 1) => {
                text.push_str(": is there a title above the header, or is --separator wrong?");
            }
            CsvRowError::Value(ConversionError::NoNumber { .. })
                if self.record.filled().all(is_name) =>
            {
                text = format!("this row repeats the names of the columns: {skip} leaves it out");
            }
            CsvRowError::Value(ConversionError::NoNumber { .. })
                if self.sums.is_empty() && !has_number =>
            {
                text = format!(
                    "the first row has no number: if it holds units, {skip} leaves it out; else {text}"
                );
            }
            CsvRowError::Width(..) | CsvRowError::Value(ConversionError::NoNumber { .. })
                if is_note =>
            {
                text = format!("{text}; if the row is a note, {skip} leaves it out");
            }
            _ => {}
        }
        self.bad(line, &text)
    }

    /// Takes the separator from `line`, if it fits the table.
    fn detect_separator(&mut self, line: Vec<u8>) -> Result<(), Failure> {
        let fits = |(index, (field, _)): (usize, (&[u8], bool))| {
            let text = String::from_utf8_lossy(field.trim_ascii());
            let is_null = text.is_empty() || text == self.null;
            is_null || !self.types.is_number(index) || self.types.is_value(index, &text)
        };
        let is_row =
            |row: &CsvRecord| self.width == Some(row.len()) && row.fields().enumerate().all(fits);
        let found = FileSample::of_row(line, self.reader.dialect, is_row)
            .map_err(|why| Failure::usage(format!("{}:{}: {why}", self.name, self.reader.line)))?;
        if let Some(sample) = found {
            if sample.dialect.separator != self.reader.dialect.separator {
                self.types.numbers = number_parser(self.decimal, true, &sample);
            }
            self.reader.dialect = sample.dialect;
            self.is_spaced = sample.is_spaced();
            self.is_provisional = false;
        }
        Ok(())
    }

    fn read(&mut self) -> Result<bool, Failure> {
        if self.is_provisional && self.width != Some(1) {
            match self.reader.peek_line() {
                Ok(line) => self.detect_separator(line)?,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(source::unreadable(&self.name, &error)),
            }
        }
        self.reader.next(&mut self.record).map_err(|bad| match bad {
            CsvError::CsvRecord(line, why) => self.bad(line, why),
            CsvError::File(error) => source::unreadable(&self.name, &error),
        })
    }

    fn bad(&self, line: u64, why: &str) -> Failure {
        rows::bad(&self.name, line, why)
    }
}

impl RowReader for CsvRows {
    fn lines_done(&self) -> u64 {
        self.reader.lines_done()
    }

    fn next(&mut self) -> Result<Option<(Vec<u8>, u64)>, Failure> {
        while self.read_row()? {
            if !self.is_total() {
                let statement = self.statement().map_err(|fault| self.explain(&fault))?;
                self.sums.add(&self.record);
                return Ok(Some((statement, self.record.line)));
            }
            if self.total_rows.is_none() {
                let text = "this row looks like a total of the rows above: --total-rows skip leaves \
                            such rows out, and --total-rows keep imports them";
                return Err(self.bad(self.record.line, text));
            }
            self.sums.end_group();
            self.types.notes().borrow_mut().totals += 1;
        }
        Ok(None)
    }
}
