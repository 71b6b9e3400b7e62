//! Turns lines of CSV or JSON into rows. Files, pipes and followed files all use this parser.
//!
//! The parser is given the text that has been read so far, and consumes whole records from it. It
//! leaves the rest, and the caller offers that again with more text.
//!
//! A bad line ends the import, except that `--follow` reports and skips it. `--follow` also repairs
//! what devices and power failures do to a log: it drops repeated byte order marks, and reads the
//! text after a run of NUL bytes (a *hole*) as a new line.

use super::context::{Context, Halt, bad_line};
use super::csv::FOLLOWED_BYTES_MAX;
use super::csv_rows::CsvRows;
use super::detect;
use super::json_rows::JsonRows;
use super::text::{Line, Lines};
use super::wire::Rows;
use crate::client::failure::Failure;
use crate::client::terminal::{self, Terminal};
use crate::common::text::unmarked_utf16;
use crate::common::util::holes;

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

pub(super) struct RowParser {
    pub(super) context: Context,
    /// `None` until the format is known.
    format: Option<Format>,
    /// Whether the input is a followed file, in which every run of NUL bytes stands for lost data.
    pub(super) is_log_file: bool,
    /// The number of notes that `report_new_notes` has seen.
    reported: usize,
}

pub(super) enum Format {
    Csv(Box<CsvRows>),
    Json(Box<JsonRows>),
}

/// Why the parser has returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The rows must be sent.
    Full,
    /// The remaining text has no complete row.
    NeedsText,
    /// The table must be fetched again. This happens only after the caller has marked it as stale.
    NeedsTable,
}

impl RowParser {
    pub(super) fn new(context: Context) -> Self {
        Self { context, format: None, is_log_file: false, reported: 0 }
    }

    /// Consumes records from `lines`, and appends their rows to `rows`. After a failure, `lines`
    /// begins with the record that caused it.
    pub(super) fn read(&mut self, lines: &mut Lines<'_>, rows: &mut Rows) -> Result<Step, Failure> {
        while !rows.is_full() {
            if self.context.import.follow {
                self.drop_noise(lines);
            }
            let mut after = lines.clone();
            match self.read_record(&mut after, rows) {
                Ok(()) => {}
                Err(Halt::NeedsText) => return Ok(Step::NeedsText),
                Err(Halt::NeedsTable) => return Ok(Step::NeedsTable),
                Err(Halt::Full) => break,
                Err(Halt::Failed(failure)) => return Err(failure),
                Err(Halt::BadLine(line, reason)) => {
                    let message = format!("{}:{line}: {reason}", self.context.name);
                    let Some(pipe) = &self.context.followed else {
                        return Err(Failure::bad_file(message));
                    };
                    pipe.leave_out(&message);
                    if after.number == lines.number {
                        after.next();
                    }
                }
            }
            *lines = after;
        }
        Ok(Step::Full)
    }

    /// Consumes a record or a line that is not one, or else determines the format.
    fn read_record(&mut self, lines: &mut Lines<'_>, rows: &mut Rows) -> Result<(), Halt> {
        if let Some(Format::Json(objects)) = &mut self.format
            && objects.is_array()
        {
            return objects.read_element(&mut self.context, lines, rows);
        }
        let context = &mut self.context;
        if self.format.is_none() {
            self.format = detect::known_format(context, lines, rows)?;
            if self.format.is_some() {
                return Ok(());
            }
        }
        let start = lines.clone();
        let line = lines.next().ok_or(Halt::NeedsText)?;
        if self.is_skipped(line) {
            return Ok(());
        }
        let context = &mut self.context;
        if context.import.follow && line.text.len() > FOLLOWED_BYTES_MAX {
            let limit = FOLLOWED_BYTES_MAX >> 20;
            let reason = format!("the line is longer than {limit} MiB: import it without --follow");
            return Err(bad_line(line.number, reason));
        } else if context.import.follow && is_utf16(line.text) {
            let reason =
                "the line is noise, or UTF-16: for that, add --encoding utf-16le or utf-16be";
            return Err(bad_line(line.number, reason));
        } else if let Some(separator) = detect::declared_separator(&context.import, line) {
            let layout = &mut context.layout;
            (layout.separator, layout.header, self.format) = (Some(separator), None, None);
            return Ok(());
        }
        match &mut self.format {
            Some(Format::Csv(records)) => records.read(context, line, lines, rows),
            Some(Format::Json(_)) if line.text.trim_ascii().is_empty() => Ok(()),
            Some(Format::Json(objects)) => {
                objects.read_object(context, line.text, line.number, rows)
            }
            None if detect::is_padding(&context.import, line) => Ok(()),
            None => {
                *lines = start;
                self.format = Some(detect::format(context, lines, rows)?);
                Ok(())
            }
        }
    }

    /// Whether `--skip-lines` skips this line. It does not if a later file has a row or a header
    /// where the first file had its title.
    fn is_skipped(&mut self, line: Line<'_>) -> bool {
        let context = &mut self.context;
        if !context.import.skips(line.number) {
            return false;
        } else if !self.is_log_file || !context.layout.skipped.is_changed(line.number, line.text) {
            return true;
        }
        let is_data = match &mut self.format {
            Some(Format::Csv(records)) => records.is_row_or_header(context, line),
            Some(Format::Json(_)) => line.text.trim_ascii_start().starts_with(b"{"),
            None => false,
        };
        if is_data && !context.import.skips(line.number - 1) {
            terminal::print_error(format_args!(
                "{}:{}: --skip-lines does not apply here: this line fits the table, and the first \
                 file had another one",
                context.name, line.number
            ));
        }
        !is_data
    }

    /// Consumes the start of the next line if it is damaged or is not data.
    fn drop_noise(&self, lines: &mut Lines<'_>) {
        let Some(Line { text, number, .. }) = lines.clone().next() else { return };
        if is_utf16(text) {
            return;
        }
        let (mut start, mut at, mut before_hole) = (0, 0, None);
        while let Some(offset) = memchr::memchr(0, &text[at..]) {
            let first = at + offset;
            at = first + text[first..].iter().take_while(|byte| **byte == 0).count();
            let length = at - first;
            if self.is_log_file && length > 1 || holes::is_hole(length, text.get(at).copied()) {
                before_hole.get_or_insert(&text[start..first.min(start + FOLLOWED_BYTES_MAX)]);
                start = at;
            } else if first == 0 {
                // A serial device sends a NUL when it is reset.
                start = at;
            }
        }
        if let (Some(cut), Some(pipe)) = (before_hole, &self.context.followed) {
            let message = format!(
                "{}:{number}: a line has only {:?} and NUL bytes, as after a power failure, so \
                 lines may be missing here",
                self.context.name,
                String::from_utf8_lossy(cut)
            );
            if cut.is_empty() && !self.is_log_file {
                terminal::print_error(message);
            } else {
                pipe.leave_out(&message);
            }
        }
        // A writer that restarts repeats its byte order mark.
        start += if text[start..].starts_with(BYTE_ORDER_MARK) { BYTE_ORDER_MARK.len() } else { 0 };
        lines.rest = &lines.rest[start..];
    }

    /// Checks that the input may end here.
    pub(super) fn finish(&mut self, rows: &mut Rows) -> Result<(), Failure> {
        let Context { import, name, table, .. } = &mut self.context;
        let is_json = matches!(self.format, Some(Format::Json(_))) || name.ends_with(".jsonl");
        if self.format.is_none() && !is_json && !import.no_header {
            return Err(Failure::bad_file(format!(
                "{name} has no header with the names of columns"
            )));
        } else if !table.exists() && import.columns.is_empty() {
            return Err(Failure::bad_file(format!(
                "{name} names no columns, which --create needs"
            )));
        } else if !table.exists() {
            rows.setup.push(table.create(import, &import.columns, "TEXT"));
        }
        match import.columns.iter().find(|column| !table.has(column)).cloned() {
            Some(column) => Err(Failure::refused(self.context.no_column(&column))),
            None => Ok(()),
        }
    }

    /// Returns the remarks and the warnings about the rows so far.
    fn notes(&self) -> [Vec<String>; 2] {
        match &self.format {
            Some(Format::Csv(records)) => [records.remarks(), records.warnings()],
            Some(Format::Json(objects)) => [objects.converter.notes(), Vec::new()],
            None => Default::default(),
        }
    }

    pub(super) fn report_notes(&self, terminal: Terminal) {
        let [remarks, warnings] = self.notes();
        remarks.iter().for_each(|remark| terminal.remark(remark));
        warnings.iter().for_each(terminal::warn);
    }

    /// Prints the notes whenever there is a new kind, because the end may be months away.
    pub(super) fn report_new_notes(&mut self, terminal: Terminal) {
        let count = self.notes().concat().len();
        if count > self.reported {
            self.reported = count;
            self.report_notes(terminal);
        }
    }
}

/// Whether a line looks like UTF-16 that was read as something else. Dropping its NUL bytes as noise
/// would leave a fragment, which might pass for a row.
fn is_utf16(line: &[u8]) -> bool {
    // The upper bytes of European letters and signs. The line may begin with one.
    let mut upper = line.trim_prefix(b"\0").iter().skip(1).step_by(2);
    unmarked_utf16(line).is_some() && upper.all(|byte| *byte <= 0x20)
}
