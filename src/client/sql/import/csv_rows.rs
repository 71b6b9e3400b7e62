//! Turns the records of a CSV file into INSERT statements.

use super::columns;
use super::csv::{CsvError, CsvReader, CsvRecord};
use super::detect::{DecodedText, FileSample};
use super::layout::{self, ColumnSums};
use super::numbers::{self, NumberParser};
use super::options::{EmptyRows, ImportCommand, LineRanges, TotalRows};
use super::rows::{self, ImportHeader, RowReader};
use super::types::{ConversionError, ValueConverter};
use crate::client::failure::Failure;
use crate::client::output::insert_head;
use crate::client::screen::unescaped;
use crate::client::session::Session;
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

impl CsvRows {
    /// Reads the header and the types of the columns.
    pub(super) fn open(
        import: &ImportCommand,
        session: &mut Session,
        name: &str,
        reader: CsvReader<DecodedText>,
        sample: &FileSample,
    ) -> Result<(CsvRows, ImportHeader), Failure> {
        let mut types = ValueConverter::new(
            NumberParser::new(import.decimal, sample.has_points()),
            import.misfits,
        );
        let unseen = types.fetch_columns(session, &import.table)?;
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
            empty_rows: import.empty_rows,
            total_rows: import.total_rows.or(import.tsv.then_some(TotalRows::Keep)),
            skipped: import.skipped(),
            sums: ColumnSums::default(),
        };
        if !import.no_header {
            csv_rows.read_header()?;
        }
        if import.create && csv_rows.names.is_empty() {
            let text = "--create needs the names of the columns: a header line, or --columns";
            return Err(Failure::usage(text));
        }
        csv_rows.names = csv_rows.types.choose(&csv_rows.names);
        csv_rows.head = insert_head(&import.table, &csv_rows.names);
        let names = usize::from(!import.no_header);
        // A write-only user cannot read the column types. Fail only if numbers need conversion.
        let is_foreign =
            |field: &[u8]| numbers::needs_conversion(field, import.decimal, sample.has_points());
        let has_foreign = |row: CsvRecord| row.fields().any(|(field, _)| is_foreign(field));
        if let Some(Failure { status, text }) = unseen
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

    fn read(&mut self) -> Result<bool, Failure> {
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
