//! `import --follow`: stores each line of a pipe or a growing file as a row, exactly once.
//!
//! The import may run for months, through outages and failovers. Each request therefore updates a
//! progress record in the same transaction as its rows, which makes it safe to repeat. This file
//! has the main loop for a pipe, and `file` has the loop for a file.
//!
//! | file     | purpose                                                |
//! |----------|--------------------------------------------------------|
//! | sender   | stores rows together with the progress record          |
//! | requests | the HTTP requests, and the SQL for the progress record |
//! | outage   | waits between retries                                  |
//! | fit      | detects that no line fits the table                    |
//! | bookmark | the progress record of a pipe                          |
//! | file/    | follows a file through restarts and rotations          |
//!
//! At most 14 MiB of a pipe are buffered, after which the writing program blocks. After a restore,
//! or 23 hours without a row, the outcome of a lost response cannot be checked. The import then
//! prints those rows as SQL, and eventually exits with status 6.

mod bookmark;
mod file;
mod fit;
mod outage;
mod requests;
mod sender;

use std::time::{Duration, Instant};

use self::bookmark::PipeBookmark;
pub(in crate::client) use self::file::followed_tables;
pub(super) use self::file::{from_file, is_file_input};
use self::sender::OnceSender;
use super::context::Context;
use super::options::ImportCommand;
use super::parser::{RowParser, Step};
use super::pipe::{self, Pipe};
use super::reader::Input;
use super::table::Table;
use super::text::Flow;
use crate::client::failure::{Failure, Status};
use crate::client::session::Session;
use crate::client::terminal;
use crate::common::util::advice::advice;

/// How long to keep reading a pipe after concluding that none of its lines fits the table. A device
/// may print a long boot log just before its first measurement, and lines that are not read from a
/// pipe are lost.
const NO_FIT_GRACE: Duration = Duration::from_secs(5);

/// Stores the lines of a pipe until the pipe ends or a signal arrives.
pub(super) fn from_pipe(
    import: &ImportCommand,
    session: &mut Session,
    input: &Input,
    pipe: &Pipe,
) -> Result<(), Failure> {
    let (name, mut reader) = (import.input_name(), input.text(import, None)?);
    // Wait for input first, because the program that writes to the pipe may create the table.
    reader.fill()?;
    let mut parser = new_parser(import, session, pipe, name)?;
    parser.context.reopen.clone_from(&input.reopen);
    let (mut sender, mut bookmark) = (OnceSender::new(import, pipe), PipeBookmark::new(name));
    let mut pending_failure = None;
    loop {
        let step = reader.read(&mut parser, &mut sender.rows);
        if matches!(step, Ok(Step::NeedsTable)) {
            refresh_table(session, pipe, &mut parser)?;
            continue;
        }
        sender.send(session, &mut bookmark, name)?;
        pipe.settle(reader.text.line, 0);
        parser.context.is_table_stale = true;
        parser.report_new_notes(session.terminal);
        match step {
            Err(error) if error.status == Status::LocalFile && pipe.is_signalled() => return Ok(()),
            Err(error) => return Err(error),
            Ok(Step::NeedsText) if reader.flow == Flow::Ended => break,
            Ok(_) if pipe.is_closed() || sender.has_fitted() => continue,
            Ok(_) => {}
        }
        pending_failure = pending_failure
            .or_else(|| Some((sender.check_fit().err()?, Instant::now() + NO_FIT_GRACE)));
        let is_waiting = matches!(step, Ok(Step::NeedsText));
        let has_expired = |(_, deadline): &mut (Failure, Instant)| {
            if is_waiting { !pipe.await_input(*deadline) } else { Instant::now() > *deadline }
        };
        if let Some((failure, _)) = pending_failure.take_if(has_expired) {
            return Err(failure);
        }
    }
    if !pipe.is_signalled() {
        explain_end_of_named_pipe(import, session);
        sender.create_table(session)?;
        let count = pipe.state().counts.stored;
        import.report_count(session, count);
    }
    parser.report_notes(session.terminal);
    Ok(())
}

/// Returns a parser that skips bad lines, for the input `name`.
fn new_parser(
    import: &ImportCommand,
    session: &mut Session,
    pipe: &Pipe,
    name: &str,
) -> Result<RowParser, Failure> {
    let table = outage::retry(session, pipe, |session| Table::fetch(import, session))?;
    let mut context = Context::new(import, name, table)?;
    context.followed = Some(pipe.clone());
    Ok(RowParser::new(context))
}

/// Lets the parser see the columns that were added while the import was running.
fn refresh_table(
    session: &mut Session,
    pipe: &Pipe,
    parser: &mut RowParser,
) -> Result<(), Failure> {
    let context = &mut parser.context;
    match outage::retry(session, pipe, |session| Table::fetch(&context.import, session)) {
        Ok(table) if table.exists() => context.table = table,
        Err(error) if error.status == Status::Interrupted => return Err(error),
        // The next request waits for the table or the permission.
        Ok(_) | Err(_) => {}
    }
    context.is_table_stale = false;
    Ok(())
}

/// If standard input is a named pipe, tells the user how to keep the import running. It ends with
/// its last writer like any standard input, so that a script can wait for the import.
fn explain_end_of_named_pipe(import: &ImportCommand, session: &Session) {
    if import.file == "-"
        && let Some(path) = pipe::named_pipe("/dev/stdin")
    {
        let path = path.display();
        session.terminal.remark(format_args!(
            "the last writer has closed {path}, so the import ends. To keep it running while \
             writers come and go, run: {} {}",
            terminal::command_line(),
            advice!("<> {}", path)
        ));
    }
}
