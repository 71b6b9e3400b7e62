//! Turns each line of a CSV or JSON Lines stream into an INSERT, for `import --follow`.
//!
//! A line can affect later lines only through [`LineLayout`], the format detected so far. A garbled
//! line therefore spoils only itself, and a restart in the middle of a file continues in the same
//! way.
//!
//! The header is the first line that consists of column names. With `--columns`, or if the table's
//! columns are unknown, it is simply the first line. A repeated header is skipped. A different
//! header replaces it if all its names are columns. If it has other names too, the import stops,
//! because later values would go into the wrong columns.
//!
//! The first line that fits the table decides the separator. Without a header, the next lines may
//! outvote it. A line that fits two separators, such as `attic;18,5`, stops the import. Empty rows
//! are skipped. A last line of CSV without a line ending is rejected, because it may be truncated.

use std::cell::Cell;
use std::path::Path;

use super::inserts::{LineInsert, LineRows};
use super::line_layout::LineLayout;
use super::signs::RowContext;
use super::table::{CsvReading, FollowedTable};
use crate::client::failure::{Failure, Status};
use crate::client::sql::import::csv::CsvRecord;
use crate::client::sql::import::detect::{self, AmbiguousSeparator, SEPARATORS};
use crate::client::sql::import::jsonl::{self, JsonInserts};
use crate::client::sql::import::options::{EmptyRows, TotalRows};
use crate::client::sql::import::{columns, layout, record, rows};
use crate::client::terminal;
use crate::common::os::fs;

/// Without a header, the separator may change until this many lines have fitted it, because the
/// first line may be truncated or be a device's greeting.
const SEPARATOR_CONFIRMATIONS: u8 = 3;

const CHECK_COLUMNS: &str = "this line looks like a header: check that --columns still fits";

/// Parses lines one at a time, and collects their INSERT statements in `rows`.
pub(super) struct LineParser<'t> {
    pub(super) layout: LineLayout,
    pub(super) rows: LineRows,
    table: &'t FollowedTable<'t>,
    /// Builds the statements for JSON lines. Its `line` is 0 until the first of them.
    objects: JsonInserts,
    /// The candidate ways to split a CSV line and map its fields to columns. Empty until the header
    /// has been read.
    readings: Vec<CsvReading>,
    /// The number of the line that is being read.
    number: u64,
    /// The number of a line that was treated as the header only because it came first. Cleared when
    /// a row follows.
    assumed_header: Option<u64>,
    /// The reason why the first line was not accepted as a header.
    no_header: Option<String>,
    has_rows: bool,
    /// The last line that a sample has covered. No line is sampled twice.
    sampled: Cell<u64>,
}

impl<'t> LineParser<'t> {
    pub(super) fn new(
        table: &'t FollowedTable<'t>,
        name: &str,
        layout: LineLayout,
    ) -> Result<Self, Failure> {
        let mut objects = JsonInserts::new(table.import, name, table.types.clone());
        objects.stamp.clone_from(&table.stamp);
        let readings = match &layout.header {
            _ if table.import.no_header => table.readings(b"", layout.separator)?,
            Some(header) => table.readings(header.as_bytes(), layout.separator)?,
            None => Vec::new(),
        };
        let rows = LineRows { name: name.to_owned(), ..LineRows::default() };
        Ok(Self {
            layout,
            rows,
            table,
            objects,
            readings,
            number: 0,
            assumed_header: None,
            no_header: None,
            has_rows: false,
            sampled: Cell::new(0),
        })
    }

    /// Adds the row for line `number` to `rows`, or reports the line as bad. Fails only if the
    /// import cannot continue.
    ///
    /// `arrival` returns the line's time of arrival in Unix milliseconds. `sample` returns the
    /// following lines that are already available, each ending with a line feed.
    pub(super) fn read(
        &mut self,
        number: u64,
        line: &[u8],
        arrival: impl FnOnce() -> i64,
        sample: &dyn Fn() -> Vec<u8>,
    ) -> Result<(), Failure> {
        self.number = number;
        if number == 1 {
            detect::refuse_other_format(&self.rows.name, &[line, b"\n"].concat())?;
        }
        match self.statement(line, sample) {
            Ok(None) => {}
            Ok(Some(statement)) => {
                let mut sql = String::from_utf8(statement).expect("every part of it is UTF-8");
                sql.truncate(sql.trim_end().len());
                if let Some(stamp) = &self.table.stamp {
                    stamp.push_value(&mut sql, arrival());
                }
                let values = if self.layout.is_json { self.objects.values() } else { Vec::new() };
                self.rows.inserts.push(LineInsert { line: number, sql, values });
                (self.has_rows, self.assumed_header) = (true, None);
            }
            Err(error) if error.status == Status::BadFile => self.table.pipe.leave_out(&error.text),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// For a stream that has ended without a row, returns statements that check the table and
    /// column names without inserting anything. Otherwise returns no statements.
    pub(super) fn trial(self) -> Result<Vec<String>, Failure> {
        let import = self.table.import;
        if self.has_rows || self.objects.line > 0 {
            return Ok(Vec::new());
        }
        let Some(CsvReading { inserts, .. }) = self.readings.first() else {
            return Err(self
                .no_header
                .map_or_else(|| record::header_needed(&self.rows.name), Failure::refused));
        };
        let create = import.create.then(|| rows::create(import, &inserts.names, " TEXT"));
        Ok(create.into_iter().chain([rows::trial(&import.table, &inserts.names)]).collect())
    }

    /// Returns the INSERT for a line, or `None` if the line is not a row, such as a header.
    fn statement(
        &mut self,
        line: &[u8],
        sample: &dyn Fn() -> Vec<u8>,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let import = self.table.import;
        if self.skips(line) {
            return Ok(None);
        } else if line.trim_ascii().is_empty() {
            return if self.readings.is_empty() { Ok(None) } else { self.csv_row(line, sample) };
        } else if self.number == 1
            && !import.tsv
            && let Some((separator, _)) = detect::declared_separator(line, false)
        {
            let layout = LineLayout { separator: Some(separator), ..self.layout.without_format() };
            *self = Self::new(self.table, &self.rows.name, layout)?;
            return Ok(None);
        }
        if self.is_object(line)? {
            self.json_row(line).map(Some)
        } else if !import.no_header && self.handle_header(line)? {
            Ok(None)
        } else if self.layout.is_json {
            self.json_row(line).map(Some)
        } else {
            self.csv_row(line, sample)
        }
    }

    /// Whether `--skip-lines` skips this line. The line is not skipped if a later file has a row or
    /// a header where the first file had its title.
    fn skips(&mut self, line: &[u8]) -> bool {
        let (table, number) = (self.table, self.number);
        let Some(lines) = table.import.skip_lines.as_ref().filter(|ranges| ranges.has(number))
        else {
            return false;
        };
        if !self.layout.skipped.is_changed(number, line) {
            return true;
        } else if !table.import.no_header && table.is_like_header(line, None, &self.columns()) {
            return false;
        }
        let fits = |CsvReading { separator, inserts }: &CsvReading| {
            let record = table.record(line, *separator);
            // Require two filled fields, because a spreadsheet pads a title line with separators.
            record.is_some_and(|record| {
                record.filled().count() >= record.len().clamp(1, 2) && inserts.fits(&record)
            })
        };
        let is_row = self.readings.iter().any(fits)
            || (self.layout.is_json && line.trim_ascii_start().starts_with(b"{"));
        if is_row && !lines.has(number - 1) {
            terminal::print_error(self.bad_line(
                "--skip-lines does not apply here: this line fits the table, and the first file \
                 had another one",
            ));
        }
        !is_row
    }

    /// Returns the table's column names, or the header's names if the table was unknown at the
    /// start.
    fn columns(&self) -> Vec<&str> {
        match (self.table.types.names(), self.readings.first()) {
            (all, Some(first)) if all.is_empty() => {
                first.inserts.names.iter().map(String::as_str).collect()
            }
            (all, _) => all,
        }
    }

    /// Whether the line begins like a JSON object, in a stream that is not known to be CSV. Fails
    /// if the stream begins with a JSON array.
    fn is_object(&self, line: &[u8]) -> Result<bool, Failure> {
        let has_header = self.layout.header.is_some() && self.assumed_header.is_none();
        let is_csv = has_header
            || self.rows.is_csv
            || self.table.separators(self.layout.separator).len() == 1;
        let prefix: Vec<u8> =
            line.iter().copied().filter(|byte| !byte.is_ascii_whitespace()).take(2).collect();
        match &prefix[..] {
            _ if is_csv => Ok(false),
            b"[" | b"[{" | b"[]" | b"[[" | b"[\"" if self.number == 1 => {
                Err(Failure::usage(format!(
                    "{} is a JSON array, and --follow takes one object a line: use --batch",
                    self.rows.name
                )))
            }
            prefix => Ok(matches!(prefix, b"{\"" | b"{}")),
        }
    }

    fn json_row(&mut self, line: &[u8]) -> Result<Vec<u8>, Failure> {
        let import = self.table.import;
        jsonl::refuse_csv_option(import, "JSON Lines")?;
        self.objects.line = self.number;
        let statement = self.objects.statement(line)?;
        if let Some(number) = self.assumed_header.take() {
            let reason = "each line of JSON Lines must be one whole object";
            self.table.pipe.leave_out(&rows::bad_line(&self.rows.name, number, reason).text);
        }
        self.layout = LineLayout { is_json: true, ..self.layout.without_format() };
        self.readings.clear();
        if import.create && self.rows.create.is_none() {
            if self.objects.names.is_empty() {
                return Err(
                    self.bad_line("--create needs the names of the columns in the first object")
                );
            }
            self.rows.create = Some(rows::create(import, &self.objects.names, ""));
        }
        Ok(statement)
    }

    /// Handles the line if it is the first header, a repeated header or a new header, and returns
    /// whether it was one.
    fn handle_header(&mut self, line: &[u8]) -> Result<bool, Failure> {
        let (table, name) = (self.table, &self.table.import.table);
        let width = self.readings.first().map_or(0, |reading| reading.inserts.names.len());
        let has_given_names = !table.import.columns.is_empty();
        if width > 0 && self.layout.header.as_ref().is_some_and(|header| header.as_bytes() == line)
        {
            if self.number > 1 && (has_given_names || width == 1) {
                terminal::print_error(
                    self.bad_line("this line repeats the header, and is not a row"),
                );
            }
            return Ok(true);
        }
        // Whether the CSV header is still to come.
        let is_awaited = width == 0 && !self.layout.is_json;
        if is_awaited && (has_given_names || table.types.names().is_empty()) {
            self.set_header(line, self.layout.separator)?;
            self.assumed_header = Some(self.number);
            return Ok(true);
        }
        let is_first = is_awaited || self.number == 1;
        // On line 1 the known separator is ignored, because a new file may use a different one.
        let detected = if self.number == 1 { None } else { self.layout.separator };
        let column_names = self.columns();
        if !is_first && !table.may_be_header(line, detected, &column_names) {
            return Ok(false);
        }
        // Whether the line is a fragment of the header, or a truncated line followed by the header.
        let is_cut = !is_first && self.layout.has_cut_header(line);
        // `count` names in the line are columns, and `other` is the first name that is not.
        let (count, other) = match table.match_names(line, detected, &column_names) {
            (count, None) if is_awaited || (count > 1 && (count >= width || !is_cut)) => {
                if has_given_names && !is_awaited {
                    terminal::print_error(self.bad_line(CHECK_COLUMNS));
                }
                return self.set_header(line, detected).map(|()| true);
            }
            (_, None) => return Ok(false),
            (count, Some(other)) => (count, other),
        };
        let message = self.bad_line(format!("table {name} has no column named {other}")).text;
        if is_awaited {
            if count > 0 {
                return Err(Failure::refused(message));
            }
            let text =
                format!("{message}, so this is not a header: if none comes, give --no-header");
            self.no_header.get_or_insert(message);
            return Err(Failure::bad_file(text));
        }
        let is_like_header = width > 0 && table.is_like_header(line, detected, &column_names);
        let starts_new_file = is_first && count > 0 && !has_given_names && !self.is_first_row(line);
        if !is_like_header && !starts_new_file {
            Ok(false)
        } else if is_cut {
            Err(self.bad_line("this line has a piece of the header, and is not a row"))
        } else if has_given_names {
            Err(self.bad_line(CHECK_COLUMNS))
        } else {
            Err(self.unusable_header((count > 0).then_some(other.as_str())))
        }
    }

    /// Whether the first line of a later file is a row, although one of its fields equals a column
    /// name.
    fn is_first_row(&self, line: &[u8]) -> bool {
        let is_header = |record: &CsvRecord| {
            let names = &self.readings[0].inserts.names;
            let texts = || record.texts().map(|(_, text)| text.trim());
            texts().zip(names).any(|(text, name)| columns::is_column(text, &[name.as_str()]))
                && !texts().any(|text| text.starts_with(|first: char| first.is_ascii_digit()))
        };
        self.fitting(line).iter().any(|(_, record)| !is_header(record))
    }

    /// Returns the failure that stops the import, because the lines below this header would go into
    /// the wrong columns. `unknown` is a name in the header that is not a column.
    fn unusable_header(&self, unknown: Option<&str>) -> Failure {
        let import = self.table.import;
        let reason = match unknown {
            Some(name) => format!("table {} has no column named {name}: add it", import.table),
            None => "a name in it is missing or repeated: correct it".to_owned(),
        };
        let mut text = format!("this is a new header, and {reason}, and start the import again");
        if fs::is_file(Path::new(&import.file)) && !import.skipped().has(self.number) {
            let skip = import.skipped().option_with(self.number..=self.number);
            text = format!("{text}. If the line is only damaged, give {skip}");
        }
        Failure::refused(self.bad_line(text).text)
    }

    fn set_header(&mut self, line: &[u8], separator: Option<u8>) -> Result<(), Failure> {
        let readings = self.table.readings(line, separator)?;
        let Some(first) = readings.first() else {
            return Err(self.bad_line("a header needs a different name in UTF-8 for each column"));
        };
        let mut header = String::from_utf8_lossy(line).into_owned();
        let mut record = self.table.record(line, first.separator).unwrap_or_default();
        record.line = self.number;
        if !self.table.import.columns.is_empty()
            && let Some(warning) = first.inserts.header_warning(&self.rows.name, &record)
        {
            terminal::warn(warning);
            if first.inserts.first_value(&record).is_some() {
                header.clear();
            }
        }
        let is_spaced = record.len() > 1 && record.is_spaced();
        self.layout = LineLayout {
            header: Some(header),
            separator,
            is_spaced,
            ..self.layout.without_format()
        };
        self.readings = readings;
        Ok(())
    }

    /// Returns each candidate separator that splits the line into a valid row of several fields,
    /// with the resulting record.
    fn fitting(&self, line: &[u8]) -> Vec<(u8, CsvRecord)> {
        let fitting = self.readings.iter().filter_map(|CsvReading { separator, inserts }| {
            let record = self.table.record(line, *separator)?;
            let fits = record.len() > 1 && !record.is_empty() && inserts.fits(&record);
            fits.then_some((*separator, record))
        });
        fitting.collect()
    }

    /// Fixes the separator if exactly one candidate fits the line, and fails if several do.
    fn decide_separator(&mut self, line: &[u8]) -> Result<(), Failure> {
        match &self.fitting(line)[..] {
            [] => {}
            [(separator, record)] => {
                self.layout.separator = Some(*separator);
                if self.table.import.no_header {
                    // The number of further lines that must fit the separator before it is final.
                    self.layout.proofs_missing = SEPARATOR_CONFIRMATIONS - 1;
                }
                self.layout.is_spaced |= self.table.import.no_header;
                self.layout.is_spaced &= record.is_spaced();
                self.readings.retain(|reading| reading.separator == *separator);
            }
            [(first, _), (second, _), ..] => {
                let [first, second] = [first, second].map(|separator| {
                    SEPARATORS
                        .iter()
                        .find(|(candidate, _)| candidate == separator)
                        .map_or("", |(_, name)| *name)
                });
                return Err(Failure::usage(self.bad_line(AmbiguousSeparator(first, second)).text));
            }
        }
        Ok(())
    }

    /// Counts the line as a vote on a separator that is not final yet. Switches separators once the
    /// lines that fit only a different separator outnumber those that fit the current one.
    fn review_separator(&mut self, line: &[u8]) -> Result<(), Failure> {
        if !self.fitting(line).is_empty() {
            self.layout.proofs_missing -= 1;
            return Ok(());
        }
        let earlier = std::mem::replace(&mut self.readings, self.table.readings(b"", None)?);
        let fits_other = self.fitting(line).len() == 1;
        self.layout.proofs_missing += u8::from(fits_other);
        if self.layout.proofs_missing <= SEPARATOR_CONFIRMATIONS {
            self.readings = earlier;
            return Ok(());
        }
        let warning = "this line has another separator than the first rows, which may be wrong";
        terminal::print_error(self.bad_line(warning));
        self.decide_separator(line)
    }

    /// Returns the INSERT for a line of CSV, or `None` for a blank line, or an empty row or total
    /// that is skipped. Also updates the detected separators.
    fn csv_row(
        &mut self,
        line: &[u8],
        sample: &dyn Fn() -> Vec<u8>,
    ) -> Result<Option<Vec<u8>>, Failure> {
        if self.layout.separator.is_none() {
            self.decide_separator(line)?;
        } else if self.layout.proofs_missing > 0 {
            self.review_separator(line)?;
        }
        let (table, import, number) = (self.table, self.table.import, self.number);
        let parse = |reading: &CsvReading| {
            CsvRecord::from_line(line, table.dialect(reading.separator, number))
        };
        let matching_width = self.readings.iter().enumerate().find_map(|(index, reading)| {
            let record = parse(reading).ok()?;
            (reading.inserts.width == Some(record.len())).then_some((index, record))
        });
        let (index, record) = match matching_width {
            Some(matched) => matched,
            None => (0, parse(&self.readings[0]).map_err(|error| self.bad_line(error))?),
        };
        let (inserts, name) = (&mut self.readings[index].inserts, &self.rows.name);
        let is_empty = record.is_empty() || (record.is_blank() && inserts.width == Some(1));
        let is_left_out =
            if is_empty { import.empty_rows != Some(EmptyRows::Keep) } else { record.is_blank() };
        if is_left_out {
            return Ok(None);
        } else if import.total_rows == Some(TotalRows::Skip) {
            if layout::has_total_label(&record) && inserts.is_true_total(&record) {
                inserts.sums.end_group();
                inserts.types.notes().borrow_mut().totals += 1;
                return Ok(None);
            }
            inserts.sums.add(&record);
        }
        inserts.is_spaced = self.layout.is_spaced && !import.tsv;
        let row =
            RowContext { table, input: name, reading: &self.readings[index], record: &record };
        let new_sample = || {
            let lines = if number > self.sampled.get() { sample() } else { return Vec::new() };
            self.sampled.set(number + lines.split(|byte| *byte == b'\n').skip(1).count() as u64);
            lines
        };
        // Choose the decimal separator for each field.
        let signs = self.layout.signs.choose(row, &new_sample);
        let inserts = &mut self.readings[index].inserts;
        inserts.types.signs = signs.map_err(|error| rows::bad_line(name, number, error))?;
        let statement =
            inserts.statement(&record).map_err(|error| rows::bad_line(name, number, error))?;
        table.check_row(name, &record, &inserts.names)?;
        if import.create && self.rows.create.is_none() {
            self.rows.create = Some(rows::create(import, &inserts.names, " TEXT"));
        }
        // Do not set `is_csv` while JSON objects are still to be sent. With it, a missing column of
        // such an object would stop the import.
        self.rows.is_csv |= self.objects.line == 0 || self.rows.inserts.is_empty();
        Ok(Some(statement))
    }

    fn bad_line(&self, reason: impl std::fmt::Display) -> Failure {
        rows::bad_line(&self.rows.name, self.number, reason)
    }
}
