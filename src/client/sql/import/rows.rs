//! Presents an imported CSV or JSON file as a sequence of INSERT statements, so that the code that
//! sends them is independent of the format.
//!
//! Each statement keeps the line number of its row for error messages. A *pause* means that a pipe
//! has no more data for now, so that a batch can be sent early.

use std::cell::RefCell;
use std::fmt;
use std::io::Read;
use std::rc::Rc;

use super::csv_rows::CsvRows;
use super::detect::{self, DetectedFile};
use super::jsonl::JsonRows;
use super::options::ImportCommand;
use super::pipe::Pipe;
use super::types::ImportNotes;
use crate::client::failure::{Failure, Status};
use crate::client::session::Session;
use crate::client::sql::catalog;
use crate::client::sql::source::InputFile;
use crate::common::util::streams;
use crate::engine::db::dump::literal;

pub(super) const TOO_LARGE: u16 = 413;

/// Reads the rows of one format.
pub(super) trait RowReader {
    /// Returns the next row as a statement, with its line. `None` at the end or at a pause.
    fn next(&mut self) -> Result<Option<(Vec<u8>, u64)>, Failure>;

    /// The last line up to which all rows were returned.
    fn lines_done(&self) -> u64;
}

/// The names and declared types of the target table's columns, which are empty if the table does
/// not exist. The lookup fails for a user who may only write.
pub(super) type TargetColumns = Result<Vec<(String, String)>, Failure>;

/// What a [`RowReader`] learns before the first row.
pub(super) struct ImportHeader {
    /// The column names from the header, `--columns` or the first JSON object. May be empty.
    pub(super) names: Vec<String>,
    /// The line on which the names were found.
    pub(super) line: u64,
    pub(super) notes: Rc<RefCell<ImportNotes>>,
    /// A warning that the line that was treated as the header looks like a row.
    pub(super) header_warning: Option<String>,
}

/// The rows of a file in either format, and the statement that creates their table.
pub(super) struct ImportRows {
    input: Box<dyn RowReader>,
    pub(super) start: ImportHeader,
    /// The file name for messages.
    pub(super) name: String,
    table: String,
    /// The CREATE TABLE statement, until it has run.
    pub(super) create: Option<String>,
    has_rows: bool,
}

/// A buffer of statements to send.
#[derive(Debug, Default)]
pub(super) struct InsertBuffer {
    /// The statements, each ending in `;` and a newline.
    pub(super) text: String,
    /// The end offset and source line of each statement.
    ends: Vec<(usize, u64)>,
}

impl ImportRows {
    /// Opens the file and reads the names of its columns.
    pub(super) fn open(
        import: &ImportCommand,
        session: &mut Session,
        pipe: Option<&Pipe>,
    ) -> Result<ImportRows, Failure> {
        let detected = detect::open(import, open_text(import, session, pipe)?)?;
        if let Some(pipe) = pipe {
            // Wait through pauses, so that the header is read completely.
            pipe.state().reports_pauses = false;
        }
        let target = match catalog::columns(session, &import.table) {
            // Fail now, because the import itself would wait and fail in the same way.
            Err(error) if matches!(error.status, Status::Unreachable | Status::NotReady) => {
                return Err(error);
            }
            columns => columns,
        };
        let (input, start, declared): (Box<dyn RowReader>, _, _) = match detected {
            DetectedFile::Csv(reader, sample) => {
                let (sheet, start) = CsvRows::open(import, target, reader, &sample)?;
                (Box::new(sheet), start, " TEXT")
            }
            // JSON values have types, which only a column without a type keeps.
            DetectedFile::Json(text, array) => {
                let (objects, start) = JsonRows::open(import, &target, text, array)?;
                (Box::new(objects), start, "")
            }
        };
        let (name, table) = (import.input_name().to_owned(), import.table.clone());
        let create = import.create.then(|| create(import, &start.names, declared));
        Ok(ImportRows { input, start, name, table, create, has_rows: false })
    }

    pub(super) fn lines_done(&self) -> u64 {
        self.input.lines_done()
    }

    /// For a file without rows, returns a no-op INSERT that validates the table and column names.
    pub(super) fn trial(&self) -> Option<(u64, String)> {
        let ImportHeader { names, line, .. } = &self.start;
        if self.has_rows || names.is_empty() {
            return None;
        }
        Some((*line, trial(&self.table, names)))
    }

    /// Appends the next row to `inserts`. Returns false at the end of the input or at a pause.
    pub(super) fn next(&mut self, inserts: &mut InsertBuffer) -> Result<bool, Failure> {
        let Some((statement, line)) = self.input.next()? else { return Ok(false) };
        self.has_rows = true;
        inserts.text.push_str(str::from_utf8(&statement).expect("every part of it is UTF-8"));
        inserts.ends.push((inserts.text.len(), line));
        Ok(true)
    }

    /// Reads through the input to find the line number of the row with number `row`, counted
    /// from 1.
    pub(super) fn line_of(mut self, row: u64) -> Option<u64> {
        (0..row).try_fold(0, |_, _| Some(self.input.next().ok()??.1))
    }

    /// Returns the failure for a row that the server rejected.
    pub(super) fn rejected_at(&self, line: u64, reason: &str) -> Failure {
        Failure::refused(format!("{}:{line}: {reason}", self.name))
    }
}

impl InsertBuffer {
    pub(super) fn count(&self) -> u64 {
        self.ends.len() as u64
    }

    /// Yields each statement with the line number of its row.
    pub(super) fn statements(&self) -> impl Iterator<Item = (u64, &str)> {
        let mut start = 0;
        self.ends.iter().map(move |&(end, line)| {
            let statement = &self.text[start..end];
            start = end;
            (line, statement.trim_end())
        })
    }
}

/// Returns the failure for a malformed line of the file `name`.
pub(super) fn bad_line(name: &str, line: u64, reason: impl fmt::Display) -> Failure {
    Failure::bad_file(format!("{name}:{line}: {reason}"))
}

/// Returns the input as UTF-8, with a progress bar.
fn open_text(
    import: &ImportCommand,
    session: &Session,
    pipe: Option<&Pipe>,
) -> Result<Box<dyn Read>, Failure> {
    let Some(mut pipe) = pipe.cloned() else {
        let source = InputFile::open(&import.file, session.terminal)?;
        source.show(session.terminal, "importing");
        return Ok(import.decoded(Box::new(source)));
    };
    pipe.state().reports_pauses = import.is_in_batches();
    let progress = session.terminal.progress("importing", None);
    Ok(Box::new(streams::from_fn(move |buffer| {
        pipe.read(buffer).inspect(|count| progress.add(*count as u64))
    })))
}

/// Returns an INSERT that adds no row, but fails if the table or a column is missing.
pub(super) fn trial(table: &str, names: &[String]) -> String {
    let names: Vec<String> = names.iter().map(|name| literal::quote_name(name)).collect();
    let (table, nulls) = (literal::quote_name(table), vec!["NULL"; names.len()].join(","));
    format!("INSERT INTO {table}({}) SELECT {nulls} WHERE 0", names.join(","))
}

/// Returns the CREATE TABLE statement for `--create`. `declared` is appended to each column name,
/// so it is empty or a type with a leading space.
pub(super) fn create(import: &ImportCommand, columns: &[String], declared: &str) -> String {
    let (table, stamp) = (literal::quote_name(&import.table), import.stamp.as_deref());
    let mut columns: Vec<String> =
        columns.iter().map(|name| literal::quote_name(name) + declared).collect();
    columns.extend(stamp.map(|name| literal::quote_name(name) + " INTEGER"));
    format!("CREATE TABLE IF NOT EXISTS {table}({})", columns.join(","))
}
