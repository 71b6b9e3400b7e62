//! Reads SQL and files named on the command line.
//!
//! `-` means standard input. Omitted SQL is also read from there, unless it is a terminal.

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
use crate::client::terminal::{ProgressMeter, Terminal};
use crate::db::splitter::Statements;
use crate::os::fs::{self, File};

/// Size limit of SQL held in memory. `script` has no such limit.
const SQL_BYTES_MAX: u64 = 64 << 20;

/// Replaces a skipped statement, so that the others keep their numbers. SQLite ignores unknown
/// pragmas (pragma.html).
const NO_OP: &str = "PRAGMA skipped";

/// What the pragmas of the given SQL are meant for.
pub(super) fn pragma_rule(sql: Option<&str>) -> PragmaRule {
    if matches!(sql, None | Some("-")) { PragmaRule::OfFile } else { PragmaRule::Typed }
}

/// Splits the given SQL into at least one statement.
pub(super) fn statements(sql: Option<&str>) -> Result<Vec<InputStatement>, Failure> {
    let texts = match sql {
        Some(sql) if sql != "-" => split_statements(&mut sql.as_bytes()),
        None if io::stdin().is_terminal() => {
            Err(Failure::usage("there is no SQL: give it as an argument, or on standard input"))
        }
        Some(_) | None => split_statements(&mut SqlText::new(io::stdin().lock())),
    }?;
    let statement = |text| match InputStatement::new(text, 1) {
        it if pragma_rule(sql).skips(&it) => InputStatement::new(NO_OP.to_owned(), 1),
        it => it,
    };
    Ok(texts.into_iter().map(statement).collect())
}

fn split_statements(source: &mut dyn Read) -> Result<Vec<String>, Failure> {
    // The extra byte detects input over the limit.
    let mut limited = source.take(SQL_BYTES_MAX + 1);
    let mut found = Vec::new();
    let mut statements = Statements::new(&mut limited);
    while let Some(statement) = statements.next().map_err(|error| bad_sql(&error))? {
        found.push(statement);
    }
    if limited.limit() == 0 {
        let text = format!("the SQL is longer than {} MiB: use `script`", SQL_BYTES_MAX >> 20);
        return Err(Failure::usage(text));
    }
    if found.is_empty() {
        return Err(Failure::usage("there is no statement in the SQL"));
    }
    Ok(found)
}

/// Reports invalid SQL text on standard input as a usage error, like an invalid argument.
fn bad_sql(error: &io::Error) -> Failure {
    let failure = unreadable("stdin", error);
    match failure.status {
        Status::BadFile => Failure::usage(failure.text),
        _ => failure,
    }
}

/// Whether standard input has more to read, or gets it within `time`.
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
    /// Whether a read may have to wait for a writer now.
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
        let bytes = file.metadata().ok().filter(fs::Metadata::is_file).map(|found| found.len());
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
