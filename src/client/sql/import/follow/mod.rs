//! `--follow`: stores each line of a pipe or a growing file exactly once.
//!
//! Nothing here looks at a sample. So how a line is read never depends on when it has come.
//!
//! | file     | purpose                                         |
//! |----------|-------------------------------------------------|
//! | table    | the columns, and the ways to fill them from CSV |
//! | parser   | turns each line into an INSERT                  |
//! | skipped  | remembers the lines that `--skip-lines` has hit |
//! | fit      | notices that no line fits                       |
//! | sender   | stores rows together with the progress          |
//! | requests | the requests, and the SQL for the progress      |
//! | outage   | waits between attempts                          |
//! | bookmark | the progress in a pipe                          |
//! | file/    | follows a file through restarts and rotations   |

mod bookmark;
mod file;
mod fit;
mod outage;
mod parser;
mod requests;
mod sender;
mod skipped;
mod table;

use std::io::{self, BufRead as _, BufReader};

use self::bookmark::PipeBookmark;
pub(in crate::client) use self::file::followed_tables;
pub(super) use self::file::{from_file, is_of_file};
use self::parser::{LineLayout, LineParser};
use self::requests::TransactionAnswer;
use self::sender::{OnceSender, REQUEST_BYTES_MAX, REQUEST_ROWS_MAX};
use self::table::FollowedTable;
use super::options::ImportCommand;
use super::pipe::Pipe;
use crate::client::failure::Failure;
use crate::client::results::StatementError;
use crate::client::session::Session;
use crate::client::sql::source;

/// Stores the lines of a pipe, until its end or a signal.
pub(super) fn from_pipe(
    import: &ImportCommand,
    session: &mut Session,
    pipe: &Pipe,
) -> Result<(), Failure> {
    let (name, mut input) = (import.input_name(), BufReader::new(pipe.clone()));
    // The writer may create the table before its first line.
    input.fill_buf().map_err(|error| source::unreadable(name, &error))?;
    pipe.begin_batches();
    let table = FollowedTable::fetch(import, session, pipe)?;
    let mut parser = LineParser::new(&table, name, LineLayout::default())?;
    let (mut sender, mut bookmark) = (OnceSender::new(&table), PipeBookmark::new(name));
    let mut number = 0;
    loop {
        let has_more = gather(&table, &mut input, &mut parser, &mut number);
        sender.send(session, &mut bookmark, &parser.rows)?;
        parser.rows.inserts.clear();
        pipe.settle(number, 0);
        if !has_more? {
            break;
        }
        table.report_new_notes(session);
        if !pipe.is_closed() {
            sender.check_fit()?;
        }
    }
    if !pipe.is_signalled() {
        let trial = parser.trial()?;
        let trial: Vec<&str> = trial.iter().map(String::as_str).collect();
        if !trial.is_empty()
            && let TransactionAnswer::Failed(_, StatementError { message: why, .. })
            | TransactionAnswer::TooLarge(why) = requests::post(session, &trial, None)?
        {
            return Err(Failure::refused(format!("{name}: {why}")));
        }
        let count = pipe.state().counts.stored;
        import.report_count(session, count);
    }
    import.report(session, &table.types.notes().borrow());
    Ok(())
}

/// Reads the lines after `number` until they fill a request or pause. Returns whether more may come.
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
        parser.read(*number, &line, || pipe.arrival(*number))?;
        if bytes > REQUEST_BYTES_MAX {
            break;
        }
    }
    Ok(true)
}
