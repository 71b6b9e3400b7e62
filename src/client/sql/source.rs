//! Opens the input of the SQL commands: SQL from an argument or standard input, and files named on
//! the command line.
//!
//! `-` means standard input. If the SQL argument is omitted, the SQL is also read from standard
//! input, unless that is a terminal.

use std::cell::RefCell;
use std::io::{self, IsTerminal as _, Read};
use std::os::fd::AsFd as _;
use std::rc::Rc;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::client::failure::{Failure, Status};
use crate::client::input;
use crate::client::runner::sql_text::SqlText;
use crate::client::runner::statement_limit;
pub(super) use crate::client::runner::unreadable;
use crate::client::runner::{Input, Syntax};
use crate::client::sender::{InputStatement, REQUEST_BYTES_MAX};
use crate::client::terminal::{ProgressMeter, Terminal};
use crate::common::os::fs;
use crate::engine::sql::splitter::Statements;

/// Replaces a skipped statement, so that the others keep their numbers. SQLite ignores unknown
/// pragmas (pragma.html).
const NO_OP: &str = "PRAGMA skipped";

/// Returns the SQL argument, unless it is missing or stands for standard input.
pub(super) fn typed(sql: Option<&str>) -> Option<&str> {
    sql.filter(|sql| *sql != "-")
}

/// Splits the given SQL into the statements of one request.
pub(super) fn statements(sql: Option<&str>) -> Result<Vec<InputStatement>, Failure> {
    let (mut statements, mut bytes) = (Vec::new(), 0);
    split(sql, &mut |statement| {
        bytes += statement.sql.len();
        if bytes > REQUEST_BYTES_MAX {
            let limit = REQUEST_BYTES_MAX >> 20;
            return Err(Failure::usage(format!(
                "the SQL is longer than {limit} MiB: use `script`"
            )));
        }
        let is_skipped = typed(sql).is_none() && statement.tunes_file();
        statements.push(if is_skipped {
            InputStatement::new(NO_OP.to_owned(), 1)
        } else {
            statement
        });
        Ok(())
    })?;
    Ok(statements)
}

/// Calls `each` for every statement of the given SQL, or of standard input. The statements are
/// numbered from 1. Fails if there is none.
pub(super) fn split(
    sql: Option<&str>,
    each: &mut dyn FnMut(InputStatement) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut source: Box<dyn Read> = match typed(sql) {
        Some(sql) => Box::new(sql.as_bytes()),
        None if sql.is_none() && io::stdin().is_terminal() => {
            let text = "there is no SQL: give it as an argument, or on standard input";
            return Err(Failure::usage(text));
        }
        None => Box::new(SqlText::new(io::stdin())),
    };
    let mut statements = Statements::new(&mut source).with_limit(statement_limit::check_length);
    statements.is_argument = typed(sql).is_some();
    let mut count = 0;
    while let Some(text) = statements.next().transpose() {
        count += 1;
        let text = text.and_then(statement_limit::finish).map_err(|error| bad_sql(&error))?;
        each(InputStatement::new(text, count))?;
    }
    if count == 0 { Err(Failure::usage("there is no statement in the SQL")) } else { Ok(()) }
}

/// Reports invalid SQL text on standard input as a usage error, like an invalid argument.
fn bad_sql(error: &io::Error) -> Failure {
    let failure = unreadable("stdin", error);
    match failure.status {
        Status::BadFile => Failure::usage(failure.text),
        _ => failure,
    }
}

/// Whether standard input is readable, or becomes readable within `time`.
pub(in crate::client) fn is_stdin_ready(time: &Timespec) -> bool {
    let stdin = io::stdin();
    let mut wanted = [PollFd::from_borrowed_fd(stdin.as_fd(), PollFlags::IN)];
    // If polling fails, waiting is the safe choice.
    poll(&mut wanted, Some(time)).map_or(true, |ready| ready > 0)
}

/// An open file, or standard input.
pub(super) struct InputFile {
    /// The name used in messages.
    pub(super) name: String,
    /// The size, for a regular file.
    bytes: Option<u64>,
    /// Returns whether a read could block at this moment, waiting for the program that writes the
    /// input.
    pub(super) may_wait: fn() -> bool,
    reader: Box<dyn Read>,
    progress: SharedProgress,
}

/// A shared progress bar. The caller removes it before printing rows to the same terminal.
pub(super) type SharedProgress = Rc<RefCell<Option<ProgressMeter>>>;

impl InputFile {
    /// Opens `path`, or standard input for `-`.
    pub(super) fn open(path: &str, terminal: Terminal) -> Result<InputFile, Failure> {
        if path == "-" {
            let (name, reader) = ("stdin".to_owned(), Box::new(io::stdin()));
            let may_wait = || !is_stdin_ready(&Timespec::default());
            return Ok(InputFile {
                name,
                bytes: None,
                may_wait,
                reader,
                progress: SharedProgress::default(),
            });
        }
        let name = path.to_owned();
        let file = input::open_text(path.as_ref(), terminal)?;
        let bytes =
            file.metadata().ok().filter(fs::Metadata::is_file).map(|metadata| metadata.len());
        let may_wait = if bytes.is_some() { || false } else { || true };
        Ok(InputFile {
            name,
            bytes,
            may_wait,
            reader: Box::new(file),
            progress: SharedProgress::default(),
        })
    }

    pub(super) fn into_input(self, syntax: Syntax) -> Input {
        let (name, may_wait) = (self.name.clone(), self.may_wait);
        Input::new(&name, Box::new(self), syntax, may_wait)
    }

    /// Starts a progress bar for the bytes read.
    pub(super) fn show(&self, terminal: Terminal, what: &'static str) -> SharedProgress {
        *self.progress.borrow_mut() = Some(terminal.progress(what, self.bytes));
        Rc::clone(&self.progress)
    }
}

impl Read for InputFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.reader.read(buffer)?;
        if let Some(progress) = self.progress.borrow().as_ref() {
            progress.add(u64::try_from(count).unwrap_or(0));
        }
        Ok(count)
    }
}
