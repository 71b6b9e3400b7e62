//! Reads the header of a CSV file and turns each following row into an INSERT, for an `import`
//! without `--follow`.
//!
//! Files saved from spreadsheets often contain lines that are not data: a title, empty rows, units
//! or totals. The import does not drop such a row on a guess. It fails with a message that suggests
//! the option that skips or keeps the row.

use super::columns;
use super::csv::{CsvError, CsvReader, CsvRecord};
use super::detect::{DecodedText, FileSample};
use super::layout;
use super::numbers::{self, NumberParser};
use super::options::{EmptyRows, ImportCommand, LineRanges, TotalRows};
use super::record::{self, CsvInserts, CsvRowError};
use super::rows::{self, ImportHeader, RowReader, TargetColumns};
use super::types::{ConversionError, ValueConverter};
use crate::client::failure::Failure;
use crate::client::output::insert_head;
use crate::client::sql::source;

/// Yields the rows of a CSV file as INSERT statements.
pub(super) struct CsvRows {
    reader: CsvReader<DecodedText>,
    record: CsvRecord,
    /// The file name for messages.
    name: String,
    inserts: CsvInserts,
    empty_rows: Option<EmptyRows>,
    total_rows: Option<TotalRows>,
    /// The lines to skip, for the suggested option in error messages.
    skipped: LineRanges,
}

impl CsvRows {
    /// Reads the header, and infers the number format from `sample`. Fails if a title appears to
    /// precede the header.
    pub(super) fn open(
        import: &ImportCommand,
        target: TargetColumns,
        reader: CsvReader<DecodedText>,
        sample: &FileSample,
    ) -> Result<(CsvRows, ImportHeader), Failure> {
        let name = import.input_name();
        let numbers = NumberParser::new(import.decimal, sample.has_points());
        let mut types = ValueConverter::new(numbers, import.misfits);
        types.set_columns(target.as_deref().ok());
        if let Some(title) = layout::title(import, sample, &types.names()) {
            return Err(rows::bad_line(name, title.line, title.explain(&import.skipped())));
        }
        let mut csv_rows = CsvRows {
            reader,
            record: CsvRecord::default(),
            name: name.to_owned(),
            inserts: CsvInserts::new(import, types),
            empty_rows: import.empty_rows,
            total_rows: import.total_rows.or(import.tsv.then_some(TotalRows::Keep)),
            skipped: import.skipped(),
        };
        csv_rows.inserts.is_spaced = sample.is_spaced();
        csv_rows.choose_columns(import)?;
        let header_lines = usize::from(!import.no_header);
        // A write-only user cannot read the column types. Fail only if numbers need conversion.
        let needs_conversion =
            |field: &[u8]| numbers::needs_conversion(field, import.decimal, sample.has_points());
        let has_localised_number =
            |row: CsvRecord| row.fields().any(|(field, _)| needs_conversion(field));
        if let Err(error) = target
            && sample.rows(header_lines).any(has_localised_number)
        {
            return Err(record::types_needed(&error));
        }
        sample.rows(header_lines).for_each(|row| csv_rows.inserts.types.learn(&row));
        let header_warning = if import.columns.is_empty() {
            None
        } else {
            csv_rows.inserts.header_warning(name, &csv_rows.record)
        };
        let (names, line) = (csv_rows.inserts.names.clone(), csv_rows.record.line.max(1));
        let start =
            ImportHeader { names, line, notes: csv_rows.inserts.types.notes(), header_warning };
        Ok((csv_rows, start))
    }

    /// Takes the column names from the header or `--columns`, and builds the start of the INSERT
    /// statements.
    fn choose_columns(&mut self, import: &ImportCommand) -> Result<(), Failure> {
        if !import.no_header {
            self.read_header()?;
        }
        if import.create && self.inserts.names.is_empty() {
            return Err(record::names_needed("--create"));
        }
        self.inserts.names = self.inserts.types.map_fields(&self.inserts.names);
        self.inserts.head = insert_head(&import.table, &self.inserts.names);
        Ok(())
    }

    /// Consumes the header line, and uses its column names unless `--columns` was given.
    fn read_header(&mut self) -> Result<(), Failure> {
        loop {
            if !self.read()? {
                return Err(record::header_needed(&self.name));
            }
            if !self.record.is_blank() {
                break;
            }
        }
        if self.inserts.names.is_empty() {
            let names = columns::names(&self.record);
            self.inserts.names =
                names.map_err(|error| self.bad_line(self.record.line, &error.to_string()))?;
            self.inserts.width = Some(self.record.len());
        }
        Ok(())
    }

    /// Reads the next record, skipping blank lines and applying `--empty-rows`. Returns false at
    /// the end of the input or at a pause.
    fn read_row(&mut self) -> Result<bool, Failure> {
        while self.read()? {
            let is_single = self.inserts.width.is_none_or(|width| width == 1);
            // A blank line counts as an empty row only in a one-column file, because editors often
            // leave blank lines at the end.
            let is_empty =
                |record: &CsvRecord| record.is_empty() || (is_single && record.is_blank());
            if is_empty(&self.record) && self.empty_rows.is_none() && !self.inserts.is_tsv {
                let text = "all fields of the row are empty: --empty-rows skip leaves such rows out, \
                            and --empty-rows keep makes them rows of NULL";
                let line = self.record.line;
                // An apparent single column may be a title above a wider table.
                while self.record.is_blank() && self.read()? {}
                if !is_single || self.record.len() <= 1 || self.record.is_empty() {
                    return Err(self.bad_line(line, text));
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

    /// Whether the record is a total that the user did not ask to keep. Also records whether it is
    /// merely labelled like a total, for a warning at the end.
    fn is_total(&mut self) -> bool {
        if self.total_rows == Some(TotalRows::Keep) {
            return false;
        }
        if !layout::has_total_label(&self.record) {
            self.inserts.types.notes().borrow_mut().labelled = None;
            return self.inserts.sums.is_bare_total(&self.record) && self.reader.is_at_end();
        }
        let is_total = self.inserts.is_true_total(&self.record);
        self.inserts.types.notes().borrow_mut().labelled = (!is_total).then_some(self.record.line);
        is_total
    }

    /// Returns the failure for a record that cannot become a row, with a hint if the record looks
    /// like a repeated header, a line of units or a note.
    fn explain(&mut self, fault: &CsvRowError) -> Failure {
        let line = self.record.line;
        let skip = self.skipped.option_with(line..=self.reader.line.saturating_sub(1));
        let mut text = fault.to_string();
        let has_digit = |text: &str| text.contains(|letter: char| letter.is_ascii_digit());
        let has_number = self
            .record
            .texts()
            .any(|(index, text)| self.inserts.types.is_number(index) && has_digit(text));
        let is_note = self.record.filled().count() == 1 && !has_number;
        let is_name = |text: &[u8]| self.inserts.names.iter().any(|name| name.as_bytes() == text);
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
                if self.inserts.sums.is_empty() && !has_number =>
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
        self.bad_line(line, &text)
    }

    fn read(&mut self) -> Result<bool, Failure> {
        self.reader.next(&mut self.record).map_err(|bad| match bad {
            CsvError::Syntax(line, reason) => self.bad_line(line, reason),
            CsvError::TooLarge(line, error) => self.bad_line(line, &error.to_string()),
            CsvError::File(error) => source::unreadable(&self.name, &error),
        })
    }

    fn bad_line(&self, line: u64, reason: &str) -> Failure {
        rows::bad_line(&self.name, line, reason)
    }
}

impl RowReader for CsvRows {
    fn lines_done(&self) -> u64 {
        self.reader.lines_done()
    }

    fn next(&mut self) -> Result<Option<(Vec<u8>, u64)>, Failure> {
        while self.read_row()? {
            if !self.is_total() {
                let statement =
                    self.inserts.statement(&self.record).map_err(|fault| self.explain(&fault))?;
                self.inserts.sums.add(&self.record);
                return Ok(Some((statement, self.record.line)));
            }
            if self.total_rows.is_none() {
                let text = "this row looks like a total of the rows above: --total-rows skip leaves \
                            such rows out, and --total-rows keep imports them";
                return Err(self.bad_line(self.record.line, text));
            }
            self.inserts.sums.end_group();
            self.inserts.types.notes().borrow_mut().totals += 1;
        }
        Ok(None)
    }
}
