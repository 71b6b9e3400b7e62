//! `import --follow`: stores each line of a pipe or a growing file as a row, exactly once.
//!
//! The import may run for months, through outages and failovers. Each request therefore updates a
//! progress record in the same transaction as its rows, which makes it safe to repeat. A bad line
//! is reported and skipped. This file has the main loop for a pipe, and `file` has the loop for a
//! file.
//!
//! The format is detected line by line, so the result does not depend on when a line arrives. Only
//! the decimal separator of an ambiguous number is inferred from a sample of the following lines.
//!
//! | file        | purpose                                                      |
//! |-------------|--------------------------------------------------------------|
//! | table       | the target table, and how CSV fields can map to its columns  |
//! | parser      | turns each line into an INSERT                               |
//! | line_layout | the format that earlier lines have established               |
//! | signs       | chooses the decimal separator of each number                 |
//! | fit         | detects that no line fits the table                          |
//! | inserts     | the pending rows, and JSON keys without a column             |
//! | sender      | stores rows together with the progress record                |
//! | requests    | the HTTP requests, and the SQL for the progress record       |
//! | outage      | waits between retries                                        |
//! | bookmark    | the progress record of a pipe                                |
//! | file/       | follows a file through restarts and rotations                |

mod bookmark;
mod file;
mod fit;
mod inserts;
mod line_layout;
mod outage;
mod parser;
mod requests;
mod sender;
mod signs;
mod table;

use std::io::{self, BufRead as _, BufReader};
use std::os::unix::fs::FileTypeExt as _;
use std::time::{Duration, Instant};

use self::bookmark::PipeBookmark;
pub(in crate::client) use self::file::followed_tables;
pub(super) use self::file::{from_file, is_file_input};
use self::line_layout::LineLayout;
use self::parser::LineParser;
use self::requests::TransactionResult;
use self::sender::{OnceSender, REQUEST_BYTES_MAX, REQUEST_ROWS_MAX};
use self::table::FollowedTable;
use super::options::ImportCommand;
use super::pipe::Pipe;
use crate::client::failure::Failure;
use crate::client::results::StatementError;
use crate::client::session::Session;
use crate::client::sql::source;
use crate::client::terminal;
use crate::common::os::fs;
use crate::common::util::advice::advice;

/// How long to keep reading a pipe after concluding that none of its lines fits the table. A device
/// may print a long boot log just before its first measurement, and lines that are not read from a
/// pipe are lost.
const NO_FIT_GRACE: Duration = Duration::from_secs(5);

/// Stores the lines of a pipe until the pipe ends or a signal arrives.
pub(super) fn from_pipe(
    import: &ImportCommand,
    session: &mut Session,
    pipe: &Pipe,
) -> Result<(), Failure> {
    let (name, mut input) = (import.input_name(), BufReader::new(pipe.clone()));
    // Wait for input before reading the schema, because the program that writes to the pipe may
    // create the table before its first line.
    input.fill_buf().map_err(|error| source::unreadable(name, &error))?;
    pipe.begin_batches();
    let table = FollowedTable::fetch(import, session, pipe)?;
    let mut parser = LineParser::new(&table, name, LineLayout::default())?;
    let (mut sender, mut bookmark) = (OnceSender::new(&table), PipeBookmark::new(name));
    let (mut number, mut pending_failure) = (0, None);
    loop {
        let has_more = gather(&table, &mut input, &mut parser, &mut number);
        sender.send(session, &mut bookmark, &parser.rows)?;
        parser.rows.inserts.clear();
        pipe.settle(number, 0);
        if !has_more? {
            break;
        }
        table.report_new_notes(session);
        if pipe.is_closed() || sender.has_fitted() {
            continue;
        }
        pending_failure = pending_failure
            .or_else(|| Some((sender.check_fit().err()?, Instant::now() + NO_FIT_GRACE)));
        let has_expired = |(_, deadline): &mut (Failure, Instant)| {
            if input.buffer().is_empty() {
                !pipe.await_input(*deadline)
            } else {
                Instant::now() > *deadline
            }
        };
        if let Some((failure, _)) = pending_failure.take_if(has_expired) {
            return Err(failure);
        }
    }
    if !pipe.is_signalled() {
        explain_end_of_named_pipe(import, session);
        let trial = parser.trial()?;
        let trial: Vec<&str> = trial.iter().map(String::as_str).collect();
        if !trial.is_empty()
            && let TransactionResult::Failed(_, StatementError { message, .. })
            | TransactionResult::TooLarge(message) = requests::post(session, &trial, None)?
        {
            return Err(Failure::refused(format!("{name}: {message}")));
        }
        let count = pipe.state().counts.stored;
        import.report_count(session, count);
    }
    import.report(session, &table.types.notes().borrow());
    Ok(())
}

/// If the input is a named pipe, tells the user how to keep the import running. A named pipe ends
/// when its last writer closes it, unless the import itself holds it open for writing.
fn explain_end_of_named_pipe(import: &ImportCommand, session: &Session) {
    let is_stdin = import.file == "-";
    // An anonymous pipe has no path.
    let Ok(path) = fs::canonicalize(if is_stdin { "/dev/stdin" } else { &import.file }) else {
        return;
    };
    if fs::metadata(&path).is_ok_and(|metadata| metadata.file_type().is_fifo()) {
        let path = path.display();
        let redirection = if is_stdin { advice!("<> {}", path) } else { advice!("3<> {}", path) };
        session.terminal.remark(format_args!(
            "the last writer has closed {path}, so the import ends. To keep it running while \
             writers come and go, run: {} {redirection}",
            terminal::command_line()
        ));
    }
}

/// Passes lines to `parser` until they fill a request or the input pauses, and advances `number` to
/// the last line read. Returns whether more lines may follow.
fn gather(
    table: &FollowedTable<'_>,
    input: &mut BufReader<Pipe>,
    parser: &mut LineParser<'_>,
    number: &mut u64,
) -> Result<bool, Failure> {
    let (import, pipe, mut bytes) = (table.import, table.pipe, 0);
    for _ in 0..import.batch.unwrap_or(REQUEST_ROWS_MAX) {
        let mut line = Vec::new();
        match input.read_until(b'\n', &mut line) {
            Ok(0) => return Ok(false),
            Ok(count) => bytes += count,
            // The pipe pauses only between lines.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
            Err(_) if pipe.is_signalled() => return Ok(false),
            Err(error) => return Err(source::unreadable(import.input_name(), &error)),
        }
        line.pop();
        *number += 1;
        let sample = || [input.buffer(), &pipe.peek()].concat();
        parser.read(*number, &line, || pipe.arrival(*number), &sample)?;
        if bytes > REQUEST_BYTES_MAX {
            break;
        }
    }
    Ok(true)
}
