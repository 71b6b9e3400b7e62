//! Connects `ScriptRunner` to the interpreter, which splits a script into items (statements and
//! dot-commands) and passes them on through the `Dialect` trait. Also cleans up at the end of a
//! script.

use std::io;

use super::ScriptRunner;
use crate::client::failure::{Failure, Status};
use crate::client::interpreter::{Dialect, Input, InputItem, ItemKind};
use crate::client::sender::InputStatement;
use crate::client::{interrupt, private_dir};
use crate::engine::db::class::StatementClass;

impl Dialect for ScriptRunner<'_> {
    fn input(&mut self) -> &mut Input {
        &mut self.input
    }

    fn run_item(&mut self, InputItem { kind, text, line }: InputItem) -> Result<(), Failure> {
        let is_joined = kind == ItemKind::Joined;
        // `.once` redirects only the next command or line of SQL, so end the redirection when the
        // one after that begins.
        match self.redirect.is_used_up {
            Some(false) => self.redirect.is_used_up = Some(true),
            Some(true) if !is_joined => {
                self.send_early_or_fail(line)?;
                self.redirect.close()?;
            }
            Some(true) | None => {}
        }
        self.line = line;
        if kind == ItemKind::Command {
            return self.run_command(text.trim(), line);
        }
        let mut statement = InputStatement { is_joined, ..InputStatement::new(text, line) };
        if self.is_sqlite3 || !self.parameters.is_empty() {
            statement.arguments = self.parameters.arguments(&statement.sql);
        }
        let is_sent = self.sender.track_schema(&mut statement);
        match statement.class {
            StatementClass::Blank => Ok(()),
            _ if !is_sent => Ok(()),
            _ if self.is_sqlite3 => self.add_as_sqlite3(statement),
            _ => self.add_file_statement(statement),
        }
    }

    fn catch_up(&mut self) -> Result<(), Failure> {
        // Errors report the name of the file that is running, so a nested file must leave no
        // statements pending.
        if self.transaction_line.is_none() || self.input.depth > 0 {
            self.send_early_or_fail(self.line)?;
        }
        Ok(self.flush()?)
    }
}

impl ScriptRunner<'_> {
    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.redirect.or(&mut self.session.output).flush()
    }

    fn send_early_or_fail(&mut self, line: u64) -> Result<(), Failure> {
        let text = ".read and .once cannot run inside a transaction that must be one request";
        if self.send_early()? { Ok(()) } else { Err(self.at_line(line, &Failure::usage(text))) }
    }

    /// Closes the session and the output, and returns the outcome of the whole script. After
    /// `.exit` with a nonzero status, exits the process instead.
    pub(super) fn finish(mut self, result: Result<(), Failure>) -> Result<(), Failure> {
        self.sender.stream.close(&mut self.session.client);
        let closed = self.redirect.close().and(self.flush());
        if let Some(status) = self.exit_status {
            closed?;
            private_dir::leave();
            interrupt::unwatch();
            // Exit directly, because `Status` cannot represent an arbitrary exit status.
            signal_hook::low_level::exit(status);
        }
        result?;
        closed?;
        if self.has_failed { Err(Failure::silent(Status::Refused)) } else { Ok(()) }
    }
}
