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
pub(super) use crate::client::interpreter::unreadable;
use crate::client::interpreter::{Input, Syntax};
use crate::client::sender::{InputStatement, PragmaRule};
use crate::client::sql_text::SqlText;
use crate::client::statement_limit;
use crate::client::terminal::{ProgressMeter, Terminal};
use crate::common::os::fs::{self, File};
use crate::common::util::streams;
use crate::engine::db::splitter::{Statements, invalid};

/// Size limit of the SQL of one request. `script` has no such limit.
pub(super) const SQL_BYTES_MAX: u64 = 64 << 20;

/// Replaces a skipped statement, so that the others keep their numbers. SQLite ignores unknown
/// pragmas (pragma.html).
const NO_OP: &str = "PRAGMA skipped";

/// Returns how to treat the pragmas in the SQL argument `sql`: standard input counts as a file, and
/// an argument as typed SQL.
pub(super) fn pragma_rule(sql: Option<&str>) -> PragmaRule {
    if matches!(sql, None | Some("-")) { PragmaRule::FromFile } else { PragmaRule::Typed }
}

/// Opens the given SQL, or standard input.
pub(super) fn open_sql(sql: Option<&str>) -> Result<Box<dyn Read>, Failure> {
    match sql {
        Some(sql) if sql != "-" => Ok(Box::new(io::Cursor::new(sql.to_owned()))),
        None if io::stdin().is_terminal() => {
            Err(Failure::usage("there is no SQL: give it as an argument, or on standard input"))
        }
        Some(_) | None => Ok(Box::new(SqlText::new(io::stdin()))),
    }
}

/// Splits the given SQL into at least one statement.
pub(super) fn statements(sql: Option<&str>) -> Result<Vec<InputStatement>, Failure> {
    let mut statements = Vec::new();
    split(&mut open_sql(sql)?, pragma_rule(sql), &mut |statement| {
        statements.push(statement);
        Ok(())
    })?;
    Ok(statements)
}

/// Splits the SQL of one request into statements, and calls `each` for every one. Fails if there is
/// no statement, or if the SQL exceeds `SQL_BYTES_MAX`.
pub(super) fn split(
    source: &mut dyn Read,
    pragmas: PragmaRule,
    each: &mut dyn FnMut(InputStatement) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let (mut total, mut is_empty) = (0, true);
    let mut limited = streams::from_fn(|buffer: &mut [u8]| {
        let count = source.read(buffer)?;
        total += count as u64;
        if total > SQL_BYTES_MAX {
            return Err(invalid(&format!(
                "the SQL is longer than {} MiB: use `script`",
                SQL_BYTES_MAX >> 20
            )));
        }
        Ok(count)
    });
    let mut statements = Statements::new(&mut limited).with_limit(statement_limit::check_length);
    while let Some(text) = statements.next().transpose() {
        let text = text.and_then(statement_limit::finish).map_err(|error| bad_sql(&error))?;
        is_empty = false;
        each(match InputStatement::new(text, 1) {
            statement if pragmas.skips(&statement) => InputStatement::new(NO_OP.to_owned(), 1),
            statement => statement,
        })?;
    }
    if is_empty { Err(Failure::usage("there is no statement in the SQL")) } else { Ok(()) }
}

/// Reports invalid SQL text on standard input as a usage error, like an invalid argument.
pub(super) fn bad_sql(error: &io::Error) -> Failure {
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
    pub(super) fn open(path: &str) -> Result<InputFile, Failure> {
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
        let file = File::open(path)
            .map_err(|error| Failure::local(format!("cannot open {name}"), &error))?;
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
