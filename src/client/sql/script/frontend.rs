//! Connects a script to the runner: passes the items of the input on, prints results and progress,
//! and cleans up at the end.

use std::io;

use super::{Script, ScriptProgress, ScriptRunner};
use crate::client::failure::Failure;
use crate::client::output::{ExportLoss, Printer};
use crate::client::runner::{
    ErrorPlace, Frontend, InputItem, Interpreter, ItemKind, RunError, RunResult,
};
use crate::client::sender::results::{Rows, WriteCounts};
use crate::client::sender::{InputStatement, PendingStatement, TransactionRole};
use crate::client::signals::interrupt;
use crate::client::sql::printing;
use crate::client::temporary::private_dir;
use crate::engine::sql::class::StatementClass;

impl Interpreter for Script {
    fn run_item(runner: &mut ScriptRunner<'_>, item: InputItem) -> RunResult {
        let InputItem { kind, text, line } = item;
        if kind == ItemKind::Pause {
            return runner.catch_up();
        }
        let is_joined = kind == ItemKind::Joined;
        // `.once` redirects only the next command or line of SQL, so end the redirection when the
        // one after that begins.
        match runner.front.redirect.is_used_up {
            Some(false) => runner.front.redirect.is_used_up = Some(true),
            Some(true) if !is_joined => {
                runner.send_early_or_fail(line)?;
                runner.front.redirect.close()?;
            }
            Some(true) | None => {}
        }
        runner.front.line = line;
        if kind == ItemKind::Command {
            return runner.run_command(text.trim(), line);
        }
        let (mut statement, script) = (InputStatement::new(text, line), &runner.front);
        if script.is_sqlite3 || !script.parameters.is_empty() {
            statement.arguments = script.parameters.arguments(&statement.sql);
        }
        if script.is_sqlite3 {
            runner.add_as_sqlite3(InputStatement { is_joined, ..statement })
        } else {
            runner.add(statement)
        }
    }
}

impl Frontend for Script {
    fn print_rows(
        runner: &mut ScriptRunner<'_>,
        printer: &mut Printer,
        _: PendingStatement,
        rows: &Rows<'_>,
    ) -> Result<(), Failure> {
        let (script, session) = (&mut runner.front, &mut *runner.session);
        script.progress.borrow_mut().take();
        let out = script.redirect.or(&mut session.output);
        if script.has_mode {
            ExportLoss::check_texts(rows)?;
            script.mode.write(out, rows).and_then(|()| out.flush())?;
        } else {
            printer.write(out, &script.style, rows).and_then(|()| out.flush())?;
        }
        printing::report_loss_and_timing(session, printer, rows);
        Ok(())
    }

    fn print_counts(
        runner: &mut ScriptRunner<'_>,
        statement: PendingStatement,
        counts: WriteCounts,
    ) -> Result<(), Failure> {
        printing::print_seconds(
            runner.session,
            counts.seconds.filter(|_| !statement.is_begin_or_end()),
        );
        Ok(())
    }

    fn locate(runner: &ScriptRunner<'_>, error: &mut RunError, place: ErrorPlace) {
        let (ErrorPlace { line, last_line, is_undone }, failure) = (place, error.failure());
        let range = if last_line == line {
            String::new()
        } else {
            format!("lines {line} to {last_line}: ")
        };
        let note = if is_undone { " (nothing of the transaction was done)" } else { "" };
        failure.text = format!("{}:{line}: {range}{}{note}", runner.input.name, failure.text);
    }

    /// Updates the message that a signal prints.
    fn record(runner: &mut ScriptRunner<'_>, succeeded: &[PendingStatement], has_failed: bool) {
        let Script { committed, executed, .. } = &mut runner.front;
        for next in succeeded.iter().filter(|next| !next.class.is_read()) {
            if next.class == StatementClass::Rollback {
                *executed = *committed;
            } else if !next.is_begin_or_end() {
                *executed =
                    ScriptProgress { statements: executed.statements + 1, line: next.line() };
            }
        }
        if runner.sender.stream.is_open {
            return;
        }
        let was_in_transaction =
            succeeded.last().is_none_or(|last| last.role == TransactionRole::Inside);
        if has_failed && was_in_transaction {
            *executed = *committed;
        }
        *committed = *executed;
        let ScriptProgress { statements, line } = *committed;
        let (is, name) = (if statements == 1 { " is" } else { "s are" }, &runner.input.name);
        let note = format!("{name}: {statements} statement{is} done, up to line {line}");
        interrupt::set_progress_message(note);
    }
}

impl ScriptRunner<'_> {
    /// Whether a transaction of `script` is open, which is sent in as few requests as possible.
    /// `quorlite sqlite3` sends what it has whenever its output could be observed.
    pub(super) fn is_collecting(&self) -> bool {
        self.is_in_transaction() && !self.front.is_sqlite3
    }

    /// Runs and prints what must not wait for more input.
    fn catch_up(&mut self) -> RunResult {
        // Errors report the name of the file that is running, so a nested file must leave no
        // statements pending.
        if self.input.depth > 0 {
            self.send_early_or_fail(self.front.line)?;
        } else if !self.is_collecting() {
            self.send_early()?;
        }
        Ok(self.flush()?)
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.front.redirect.or(&mut self.session.output).flush()
    }

    fn send_early_or_fail(&mut self, line: u64) -> RunResult {
        let text = ".read and .once cannot run inside a transaction that must be one request";
        if self.send_early()? { Ok(()) } else { Err(self.located(Failure::usage(text), line)) }
    }

    /// Closes the session and the output, and returns the outcome of the whole script. After
    /// `.exit` with a nonzero status, exits the process instead.
    pub(super) fn finish_script(mut self, result: RunResult) -> Result<(), Failure> {
        let outcome = self.finish(result);
        let closed = self.front.redirect.close().and(self.flush());
        if let Some(status) = self.front.exit_status {
            closed?;
            private_dir::leave();
            interrupt::unwatch();
            // Exit directly, because `Status` cannot represent an arbitrary exit status.
            signal_hook::low_level::exit(status);
        }
        match (outcome, closed) {
            (Err(failure), _) if !failure.text.is_empty() => Err(failure),
            (outcome, closed) => closed.map_err(Failure::from).and(outcome),
        }
    }
}
