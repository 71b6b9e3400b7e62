//! Turns the records below one CSV header into rows.
//!
//! Files saved from spreadsheets often contain lines that are not data: empty rows, units, totals
//! or a repeated header. Such a line is never stored or dropped on a guess. It is reported with the
//! option that skips or keeps it.

use super::context::{Context, Halt, bad_line};
use super::csv::{CsvRecord, CsvSplitter};
use super::detect::{self, Reading, SEPARATORS};
use super::form::InsertForm;
use super::header;
use super::layout::{self, ColumnSums};
use super::options::RowPolicy;
use super::text::{self, Flow, Line, Lines, TextReader};
use super::values::{Converter, Dialect, Misfit, Value};
use super::wire::Rows;
use crate::client::failure::{Failure, Status};
use crate::client::terminal;
use crate::common::util::holes::{self, DamagedLine};

/// The number of rows in a stream without a header that can still contradict its separator.
const DOUBTED_ROWS: u64 = 3;

pub(super) struct CsvRows {
    splitter: CsvSplitter,
    record: CsvRecord,
    /// The number of fields that have a column. Any further fields must be empty.
    named: usize,
    /// The number of fields that every row must have.
    width: usize,
    form: InsertForm,
    converter: Converter,
    sums: ColumnSums,
    /// Whether the next row is the first below the header, and may hold units.
    may_hold_units: bool,
    /// Whether `--create` makes the table, so that no column type can show what a row is.
    is_table_new: bool,
    /// The number of rows for which the separator is still in doubt.
    doubted_rows: u64,
    /// The rows that `--total-rows skip` has skipped.
    totals: u64,
    /// The line of the latest row, if it is labelled like a total but was imported.
    labelled: Option<u64>,
    /// The first line with a value that contains a run of NUL bytes.
    first_nul_line: Option<u64>,
}

impl CsvRows {
    /// Prepares for rows with values for the columns `names`, which are found on `line`.
    pub(super) fn new(
        context: &mut Context,
        separator: u8,
        names: &[String],
        line: u64,
        rows: &mut Rows,
    ) -> Result<Self, Halt> {
        context.check_names(names).map_err(|reason| context.stop(Status::BadFile, line, reason))?;
        let (import, is_table_new) = (&context.import, !context.table.exists());
        if import.create && rows.setup.is_empty() {
            rows.setup.push(context.table.create(import, names, "TEXT"));
        }
        let dialect = if import.tsv { Dialect::Tsv } else { Dialect::Csv { separator } };
        let mut converter = Converter::new(&import.values, dialect, context.reopen.is_some());
        // A stream of readings is no export.
        if separator == b'\t' && import.given_separator().is_none() && !import.follow {
            converter.see_detected_tabs();
        }
        let mut columns = Vec::new();
        for name in names {
            let column = context.table.find(name).ok_or_else(|| match context.is_table_stale {
                true => Halt::NeedsTable,
                false => context.stop(Status::Refused, line, context.no_column(name)),
            })?;
            converter.push_column(&column.name, &column.declared);
            columns.push(column);
        }
        Ok(Self {
            splitter: CsvSplitter::new(import, separator),
            record: CsvRecord::default(),
            form: InsertForm::new(&context.import, &context.table, &columns)
                .map_err(|error| Failure::usage(error.to_string()))?,
            named: names.len(),
            width: names.len(),
            converter,
            sums: ColumnSums::default(),
            may_hold_units: false,
            is_table_new,
            doubted_rows: 0,
            totals: 0,
            labelled: None,
            first_nul_line: None,
        })
    }

    /// Prepares for the rows below `header`. `--columns` replaces its names.
    pub(super) fn with_header(
        context: &mut Context,
        separator: u8,
        header: &CsvRecord,
        line: u64,
        rows: &mut Rows,
    ) -> Result<Self, Halt> {
        let (names, width) = match &context.import.columns[..] {
            [] => (header::names(header).map_err(|error| bad_line(line, error))?, header.len()),
            given => (given.to_vec(), given.len()),
        };
        let mut records = Self { width, ..Self::new(context, separator, &names, line, rows)? };
        records.converter.see_header(header.fields());
        if header.has_carriage_return {
            records.converter.see_carriage_return();
        }
        Ok(records)
    }

    /// Notes that `header` has just been read. With `--columns` it is discarded, so this warns if
    /// it does not look like a header.
    pub(super) fn expect_first_row(&mut self, context: &Context, header: &CsvRecord) {
        self.may_hold_units = true;
        let is_name = |field: &str| context.table.has(field);
        let value = header.trimmed().enumerate().find(|(at, text)| {
            self.converter.is_value(*at, text)
                || (self.is_table_new && layout::begins_with_digit(text))
        });
        let reason = match value {
            _ if context.import.columns.is_empty() => return,
            Some((_, value)) => {
                format!(", but {value:?} looks like a value: with --no-header it is a row")
            }
            None if header.filled().any(is_name) || header.is_empty() => return,
            None => ": with --no-header it is a row, unless --skip-lines leaves it out".to_owned(),
        };
        let (name, line) = (&context.name, header.line);
        terminal::warn(format!(
            "{name}:{line}: this line was taken for names and left out{reason}"
        ));
    }

    /// Makes the first rows stop the import if they fit another separator than the comma. A stream
    /// may begin in the middle of a line, and the end of `attic;18,5` looks like two fields.
    pub(super) fn doubt_separator(&mut self) {
        self.doubted_rows = if self.splitter.separator == b',' { DOUBTED_ROWS } else { 0 };
    }

    /// Whether `record` would be a valid row for the columns `names`.
    pub(super) fn would_fit(context: &Context, names: &[String], record: &CsvRecord) -> bool {
        let values = &context.import.values;
        let mut converter = Converter::new(values, Dialect::Csv { separator: b';' }, false);
        for name in names {
            let column = context.table.find(name).unwrap_or_default();
            converter.push_column(name, &column.declared);
        }
        !record.is_empty() && (values.misfits.is_some() || has_numbers(context, &converter, record))
    }

    fn fits(&self, context: &Context, record: &CsvRecord) -> bool {
        record.len() == self.width && has_numbers(context, &self.converter, record)
    }

    /// Whether `line` is a header or a row, and not a title that a spreadsheet has padded.
    pub(super) fn is_row_or_header(&mut self, context: &Context, line: Line<'_>) -> bool {
        let is_row = self.splitter.read_line(line).is_some_and(|record| {
            record.filled().count() >= self.width.min(2) && self.fits(context, &record)
        });
        is_row || header::from_later_line(context, line).is_some()
    }

    /// Reads the record that begins with `line`, and adds its row if it is one.
    pub(super) fn read(
        &mut self,
        context: &mut Context,
        line: Line<'_>,
        lines: &mut Lines<'_>,
        rows: &mut Rows,
    ) -> Result<(), Halt> {
        let (number, mut after) = (line.number, lines.clone());
        if context.layout.header.as_ref().is_some_and(|header| header.as_bytes() == line.text)
            && !line.text.is_empty()
            && self.skips_repeated_header(context, number)?
        {
            return Ok(());
        } else if let Some((separator, record)) = header::from_later_line(context, line) {
            return self.change_header(context, line, separator, &record, rows);
        }
        self.check_separator(context, line)?;
        let read = self.splitter.read(line, &mut after, &mut self.record);
        if !read.map_err(|error| bad_line(number, error))? {
            return Err(Halt::NeedsText);
        }
        // Otherwise a stray quote may have joined the lines, so `--follow` reads them one by one.
        if self.record.len() == self.width {
            *lines = after.clone();
        }
        if !self.is_left_out(context, &after)? {
            self.push_row(context, rows, after.number)?;
        }
        *lines = after;
        Ok(())
    }

    /// A logger repeats its header when it restarts. In other input, the line may be a row.
    fn skips_repeated_header(&self, context: &Context, line: u64) -> Result<bool, Halt> {
        let import = &context.import;
        if self.width == 1 || !import.columns.is_empty() {
            if import.follow && line > 1 {
                let name = &context.name;
                terminal::print_error(format!(
                    "{name}:{line}: this repeats the header, and is not a row"
                ));
            }
        } else if !import.follow && import.values.misfits.is_none() && !import.tsv {
            let skip = import.skip_option(line..=line);
            let text = format!("this row repeats the names of the columns: {skip} leaves it out");
            return Err(bad_line(line, text + ", and --misfits keep imports it"));
        }
        Ok(import.follow)
    }

    /// Switches to a new header in a followed stream. Fails if it cannot be used, because later
    /// values would go into the wrong columns.
    fn change_header(
        &mut self,
        context: &mut Context,
        line: Line<'_>,
        separator: u8,
        record: &CsvRecord,
        rows: &mut Rows,
    ) -> Result<(), Halt> {
        let (number, text) = (line.number, String::from_utf8_lossy(line.text));
        let unknown = record.filled().find(|name| !context.table.has(name));
        if !context.import.columns.is_empty() {
            return Err(bad_line(
                number,
                "this looks like a header: check that --columns still fits",
            ));
        } else if number > 1
            && (unknown.is_some() || record.len() < self.width)
            && header::is_piece(&context.layout, &text)
        {
            return Err(bad_line(number, "this line has a piece of the header, and is not a row"));
        } else if number > 1
            && self.sums.rows > 0
            && !self.sums.has_digits
            && self.fits(context, record)
        {
            let text = "this line may be a row or a new header: if it is a row, name the columns \
                        with --no-header and --columns";
            return Err(context.stop(Status::BadFile, number, text));
        } else if rows.count() > 0 {
            // The layout that is stored with rows must be the one that they were read with.
            return Err(Halt::Full);
        } else if let (Some(name), false) = (unknown, context.is_table_stale) {
            let missing = context.no_column(name);
            let text =
                format!("this is a new header, and {missing}: add it, and start the import again");
            return Err(context.stop(Status::Refused, number, text));
        }
        *self = match Self::with_header(context, separator, record, number, rows) {
            Err(Halt::BadLine(_, reason)) => {
                return Err(context.stop(Status::BadFile, number, reason));
            }
            records => records?,
        };
        self.may_hold_units = true;
        let layout = &mut context.layout;
        (layout.header, layout.separator) = (Some(text.into_owned()), Some(separator));
        layout.is_spaced = !context.import.tsv && record.len() > 1 && record.is_spaced();
        Ok(())
    }

    fn check_separator(&self, context: &Context, line: Line<'_>) -> Result<(), Halt> {
        if self.sums.rows >= self.doubted_rows || self.width == 1 {
            return Ok(());
        }
        let fits = |separator: &u8| {
            let record = CsvSplitter::new(&context.import, *separator).read_line(line);
            record.is_some_and(|record| self.fits(context, &record))
        };
        let other = SEPARATORS[1..].iter().map(|(separator, _)| *separator).find(fits);
        other.map_or(Ok(()), |other| Err(detect::ambiguous(context, line.number, [b',', other])))
    }

    /// Whether the record is not data and may be skipped. Fails if it may not be data, and no
    /// option says what to do. `after` has the following lines.
    fn is_left_out(&mut self, context: &Context, after: &Lines<'_>) -> Result<bool, Halt> {
        let (import, record, line) = (&context.import, &self.record, self.record.line);
        // A blank line is an empty row only in a one-column file, because editors often leave
        // blank lines at the end.
        if record.is_blank() && self.width > 1 {
            return Ok(true);
        } else if record.is_empty() || record.is_blank() {
            return match import.empty_rows {
                Some(policy) => Ok(policy == RowPolicy::Skip),
                None if import.follow || import.tsv => Ok(import.follow),
                None => Err(bad_line(
                    line,
                    "all fields of the row are empty: --empty-rows skip leaves such rows out, and \
                     --empty-rows keep makes them rows of NULL",
                )),
            };
        }
        if self.may_hold_units {
            let holds_units = self.holds_units(context, after)?;
            self.may_hold_units = false;
            if holds_units {
                let skip = import.skip_option(line..=after.number);
                let text = format!("the first row has no number, and looks like units: {skip}");
                return Err(bad_line(line, text + " leaves it out, and --misfits keep imports it"));
            }
        }
        let policy = import.total_rows.or(import.tsv.then_some(RowPolicy::Keep));
        if policy == Some(RowPolicy::Keep) || !self.is_total(after)? {
            return Ok(false);
        }
        self.sums.end_group();
        self.totals += u64::from(policy.is_some());
        let text = "this row looks like a total of the rows above: --total-rows skip leaves such \
                    rows out, and --total-rows keep imports them";
        policy.map(|_| true).ok_or_else(|| bad_line(line, text))
    }

    /// Whether the first row holds units that the types of the columns would not reject.
    fn holds_units(&self, context: &Context, after: &Lines<'_>) -> Result<bool, Halt> {
        let (import, record) = (&context.import, &self.record);
        if import.values.misfits.is_some()
            || import.tsv
            || self.width == 1
            || record.filled().any(layout::begins_with_digit)
            || (0..self.width).any(|index| self.converter.is_number(index))
        {
            return Ok(false);
        }
        let below = Reading::from_sample(import, self.splitter.separator, after.clone(), true);
        match (layout::holds_units(record, &below.records), after.flow) {
            (Some(holds_units), _) => Ok(holds_units),
            (None, _) if after.rest.len() > detect::AWAITED_BYTES_MAX => Ok(false),
            (None, Flow::Continues) => Err(Halt::NeedsText),
            // A logger writes its units long before its first reading.
            (None, Flow::Paused) if self.is_table_new => Err(Halt::NeedsText),
            (None, Flow::Paused | Flow::Ended) => Ok(false),
        }
    }

    fn is_total(&mut self, after: &Lines<'_>) -> Result<bool, Halt> {
        let record = &self.record;
        self.labelled = None;
        if !record.filled().next().is_some_and(layout::is_total_label) {
            let may_be =
                self.sums.is_bare_total(record) && after.rest.trim_ascii_start().is_empty();
            return match after.flow {
                Flow::Continues if may_be => Err(Halt::NeedsText),
                flow => Ok(may_be && flow == Flow::Ended),
            };
        }
        // The label is not enough, because a company may be called Total. Such a row fits the table
        // and holds no sum.
        let is_misfit =
            |(index, text)| self.converter.is_number(index) && layout::is_total_label(text);
        let is_total = self.sums.count_in(record) > 0
            || record.len() != self.width
            || record.trimmed().enumerate().any(is_misfit);
        self.labelled = (!is_total).then_some(record.line);
        Ok(is_total)
    }

    fn push_row(&mut self, context: &Context, rows: &mut Rows, last_line: u64) -> Result<(), Halt> {
        let (record, line) = (&self.record, self.record.line);
        if record.has_nul() {
            if record.fields().any(|(field, quoted)| !quoted && holes::has_hole(field.as_bytes())) {
                return Err(bad_line(line, DamagedLine));
            } else if record.fields().any(|(field, _)| holes::has_run(field.as_bytes())) {
                self.first_nul_line.get_or_insert(line);
            }
        }
        if record.len() != self.width {
            let mut text = format!("a row of {} fields among rows of {}", record.len(), self.width);
            if self.width == 1 {
                text += ": is there a title above the header, or is --separator wrong?";
            }
            return Err(bad_line(line, self.with_hint(context, text, last_line)));
        }
        let unnamed = record.trimmed().skip(self.named).position(|field| !field.is_empty());
        if let Some(number) = unnamed.map(|index| self.named + index + 1) {
            let reason =
                "has a value, and its column has no name: is there a title above the header?";
            return Err(bad_line(line, format!("field {number} {reason}")));
        }
        let mut converted = self.push_values(context, rows);
        if converted.as_ref().is_err_and(Misfit::is_undecided) {
            self.examine(context)?;
            converted = self.push_values(context, rows);
        }
        match converted {
            Ok(()) => context.finish_row(rows, &self.form, line, last_line)?,
            // Every later line would fail too.
            Err(misfit) if misfit.needs_option() => {
                return Err(context.stop(Status::BadFile, line, misfit));
            }
            Err(misfit) => {
                return Err(bad_line(line, self.with_hint(context, misfit.to_string(), last_line)));
            }
        }
        self.sums.add(&self.record);
        Ok(())
    }

    fn push_values(&mut self, context: &Context, rows: &mut Rows) -> Result<(), Misfit> {
        if self.record.has_carriage_return {
            self.converter.see_carriage_return();
        }
        rows.begin(&self.form);
        let is_verbatim = !self.record.needs_escapes();
        for (index, field, is_quoted) in values(context, &self.record, self.named) {
            match self.converter.ordinary(index, field, is_quoted) {
                Some(Value::Text(_)) if is_verbatim => rows.push_verbatim(field),
                Some(value) => rows.push(&value),
                None => {
                    rows.push(&self.converter.convert(
                        index,
                        field,
                        is_quoted,
                        self.record.line,
                    )?);
                }
            }
        }
        Ok(())
    }

    /// Adds a hint to the message for a bad row that looks like a line of units or a note.
    fn with_hint(&self, context: &Context, reason: String, last_line: u64) -> String {
        let (import, record) = (&context.import, &self.record);
        let skip = import.skip_option(record.line..=last_line);
        if import.follow || self.width == 1 || record.filled().any(layout::begins_with_digit) {
            reason
        } else if self.sums.rows == 0 && record.len() == self.width {
            format!(
                "the first row has no number: if it holds units, {skip} leaves it out; else {reason}"
            )
        } else if record.filled().count() == 1 {
            format!("{reason}; if the row is a note, {skip} leaves it out")
        } else {
            reason
        }
    }

    /// Shows the converter all rows of the file, because a value has two readings.
    fn examine(&mut self, context: &Context) -> Result<(), Failure> {
        let (import, name) = (&context.import, &context.name);
        let reopen = context.reopen.as_ref().expect("only a file has undecided values");
        let source = reopen().map_err(|error| Failure::unreadable(name, &error))?;
        let decoded = text::decoded(source, import.charset(true), import.start_check(true));
        let mut reader = TextReader::new(name, Box::new(decoded));
        let (mut record, mut is_same_header) = (CsvRecord::default(), true);
        let header = context.layout.header.as_ref().map(String::as_bytes);
        let mut examine_lines = |lines: &mut Lines<'_>| {
            let mut after = lines.clone();
            while let Some(line) = after.next() {
                let is_header = header == Some(line.text);
                // The last line of a followed file may be half written.
                let is_partial =
                    import.follow && line.ending.is_empty() && line.number > self.record.line;
                if is_header || header::from_later_line(context, line).is_some() {
                    is_same_header = is_header;
                } else if is_same_header && !is_partial && !import.skips(line.number) {
                    let start = after.clone();
                    match self.splitter.read(line, &mut after, &mut record) {
                        Ok(false) => return,
                        Ok(true) if record.len() == self.width => {
                            for (index, field, quoted) in values(context, &record, self.named) {
                                self.converter.examine(index, field, quoted, record.line);
                            }
                        }
                        Ok(true) | Err(_) => after = start,
                    }
                }
                *lines = after.clone();
            }
        };
        while reader.flow != Flow::Ended {
            reader.fill()?;
            reader.text.consume(reader.flow, &mut examine_lines);
        }
        self.converter.finish_examining();
        Ok(())
    }

    pub(super) fn remarks(&self) -> Vec<String> {
        let totals =
            (self.totals > 0).then(|| format!("totals that were left out: {}", self.totals));
        self.converter.notes().into_iter().chain(totals).collect()
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        let nuls = self.first_nul_line.map(|line| {
            format!(
                "a value on line {line} contains NUL bytes, which are stored as part of it: check \
                 whether the input is damaged there"
            )
        });
        let labelled = self.labelled.map(|line| {
            format!(
                "the last row, on line {line}, is labelled like a total but holds no sum, so it was \
                 imported: delete it if it is one"
            )
        });
        nuls.into_iter().chain(labelled).collect()
    }
}

/// Yields the index and the text of the first `count` fields, and whether each was quoted.
fn values<'r>(
    context: &Context,
    record: &'r CsvRecord,
    count: usize,
) -> impl Iterator<Item = (usize, &'r str, bool)> + use<'r> {
    let is_spaced = context.layout.is_spaced;
    record.fields().take(count).enumerate().map(move |(index, (field, is_quoted))| {
        (index, if is_spaced && !is_quoted { field.trim_ascii_start() } else { field }, is_quoted)
    })
}

/// Whether the record has a number or NULL in each numeric column.
fn has_numbers(context: &Context, converter: &Converter, record: &CsvRecord) -> bool {
    record.trimmed().enumerate().all(|(index, text)| {
        let is_null = text.is_empty() || text == context.import.values.null;
        is_null || !converter.is_number(index) || converter.is_value(index, text)
    })
}
