//! Makes the shell a frontend of `client::runner`: passes lines and files to it, and prints its
//! results and errors as rqlite's shell does.

use std::io::{Cursor, Write as _};

use super::{ROLLED_BACK, Shell, ShellError, ShellMode, ShellResult, ShellState, commands};
use crate::client::command_line::values::name_of;
use crate::client::failure::{Failure, Status};
use crate::client::output::screen;
use crate::client::output::{LOSSLESS, Printer};
use crate::client::runner::{
    ErrorPlace, Frontend, Input, InputItem, Interpreter, ItemKind, Syntax, TransactionRule,
};
use crate::client::sender::results::{Rows, WriteCounts};
use crate::client::sender::{InputStatement, PendingStatement, SqlRoute};
use crate::client::sql::LevelOption;
use crate::client::terminal;
use crate::engine::sql::class::StatementClass;
use crate::engine::sql::lexer::non_blank;
use crate::engine::sql::splitter::Splitter;

const STOPPED: &str =
    "the rest of the input was not run; add --keep-going to pass errors outside transactions";

pub(super) fn tables(shell: &mut Shell<'_>, _: &str) -> ShellResult {
    let sql = "SELECT name FROM sqlite_master WHERE type = 'table' ORDER BY name";
    query(shell, sql)
}

pub(super) fn indexes(shell: &mut Shell<'_>, _: &str) -> ShellResult {
    query(shell, "SELECT sql FROM sqlite_master WHERE type = 'index'")
}

pub(super) fn schema(shell: &mut Shell<'_>, _: &str) -> ShellResult {
    query(shell, "SELECT sql FROM sqlite_master")
}

fn query(shell: &mut Shell<'_>, sql: &str) -> ShellResult {
    send(shell, SqlRoute::Query, vec![sql.to_owned()])
}

/// Runs the statements of one line. As in rqlite's shell, only the last result is printed, and an
/// error skips the rest of the line. `route` is for statements that can run outside the session.
fn send(shell: &mut Shell<'_>, route: SqlRoute, texts: Vec<String>) -> ShellResult {
    (shell.send_options.route, shell.send_options.url_parameters) = (route, parameters(shell));
    let has_semicolon = texts.iter().any(|sql| non_blank(sql).next().is_some());
    let all = texts.into_iter().map(|sql| InputStatement::new(sql, shell.front.line));
    let all: Vec<_> = all.filter(|next| next.class != StatementClass::Blank).collect();
    let count = all.len();
    if count == 0 && has_semicolon {
        print_done(shell, WriteCounts::default())?;
    }
    for (index, statement) in all.into_iter().enumerate() {
        // Set even on error, because the write may have been applied.
        shell.front.is_schema_changed |= !statement.class.is_read();
        shell.add(InputStatement {
            is_joined: index > 0,
            is_silent: index + 1 < count,
            ..statement
        })?;
    }
    shell.send()
}

fn parameters(shell: &Shell<'_>) -> Vec<String> {
    let mut parameters = Vec::new();
    let options = &shell.front.options;
    if options.consistency != LevelOption::default() && !options.forcewrites {
        parameters.push(format!("level={}", name_of(&options.consistency)));
    }
    parameters.push(LOSSLESS.to_owned());
    parameters.extend(options.timer.then(|| "timings".to_owned()));
    parameters
}

fn print_done(shell: &mut Shell<'_>, done: WriteCounts) -> Result<(), Failure> {
    let count = done.rows_affected.unwrap_or_default();
    let rows = if count > 1 { "rows" } else { "row" };
    let (output, options) = (&mut shell.session.output, &shell.front.options);
    write!(output, "{count} {rows} affected")?;
    if options.timer {
        write!(output, " ({:.6} sec)", done.seconds.unwrap_or_default())?;
    }
    writeln!(output)?;
    if options.changes {
        writeln!(output, "last insert ID: {}", done.last_insert_id.unwrap_or_default())?;
    }
    Ok(())
}

impl Shell<'_> {
    /// Runs what was typed or pasted at the prompt, and prints any error.
    pub(super) fn run_typed(&mut self, text: &str) -> Result<(), Failure> {
        let was_open = self.is_in_transaction();
        let rule = if was_open { TransactionRule::Keep } else { TransactionRule::Skip };
        let is_one_line = !text.contains('\n');
        (self.transaction_rule, self.keeps_going) = (rule, is_one_line || self.front.keeps_going);
        let result = if is_one_line {
            self.run_line(text)
        } else {
            let source = Box::new(Cursor::new(text.to_owned()));
            self.run(Input::new("the input", source, Syntax::Shell, || false))
        };
        let Err(error) = result else { return Ok(()) };
        self.resume_after_error(was_open);
        ShellState::report(self, error)
    }

    /// Runs the file of `.read`. A transaction that it begins must end in it.
    pub(super) fn run_file(&mut self, input: Input) -> ShellResult {
        let (was_open, name, line) =
            (self.is_in_transaction(), input.name.clone(), self.front.line);
        let outer = (self.transaction_rule, self.keeps_going);
        (self.transaction_rule, self.keeps_going) = (TransactionRule::Stop, self.front.keeps_going);
        let mut result = self.run(input);
        if result.is_ok() && !was_open && self.is_in_transaction() && !self.front.is_over {
            let text = format!("{name} ends inside a transaction, so nothing of that was done");
            result = Err(ShellError::Sql(Failure::refused(text)));
        }
        if result.is_err() {
            if self.is_in_transaction() {
                self.give_up();
            }
            self.resume_after_error(was_open);
        }
        // What makes a file give up also ends the input that reads it, unless that is the prompt.
        let keeps_going = if outer.0 == TransactionRule::Stop { self.keeps_going } else { outer.1 };
        (self.transaction_rule, self.keeps_going) = (outer.0, keeps_going);
        self.front.line = line;
        result
    }

    fn resume_after_error(&mut self, was_open: bool) {
        if self.resume(was_open) {
            terminal::warn(ROLLED_BACK);
        }
    }

    /// Runs a dot-command, or a line of SQL.
    fn run_line(&mut self, text: &str) -> ShellResult {
        let Some((command, argument)) = commands::find(text.trim()) else {
            let mut pieces = Splitter::pieces(text.trim());
            pieces.extend(pieces.is_empty().then_some(text));
            return self.run_sql(pieces.into_iter().map(str::to_owned).collect());
        };
        let result = (command.run)(self, argument);
        // Any other command may have done the work of the input.
        if !self.front.is_over && !text.trim().starts_with(".read ") {
            self.unused_state = None;
        }
        result.or_else(|error| self.fail(error, self.front.line))
    }

    fn run_sql(&mut self, texts: Vec<String>) -> ShellResult {
        let forces_writes = self.front.options.forcewrites;
        send(self, if forces_writes { SqlRoute::Execute } else { SqlRoute::Request }, texts)
    }

    /// Runs an item of piped input, which gets a prompt for each line.
    fn run_piped(&mut self, InputItem { kind, text, .. }: InputItem) -> ShellResult {
        match kind {
            ItemKind::Statement | ItemKind::Joined => self.front.statements.push(text),
            ItemKind::Command => self.run_line(&text)?,
            ItemKind::LineEnd => {
                let statements = std::mem::take(&mut self.front.statements);
                self.run_sql(statements)?;
                self.print_prompt()?;
            }
            ItemKind::Pause => {}
        }
        Ok(())
    }

    /// Refuses a command that would write outside the open transaction.
    pub(super) fn check_no_transaction(&self) -> ShellResult {
        let text =
            "this cannot be rolled back with the transaction: end it with COMMIT or ROLLBACK first";
        if self.is_in_transaction() { Err(ShellError::Sql(Failure::refused(text))) } else { Ok(()) }
    }
}

impl Interpreter for ShellState {
    fn run_item(shell: &mut Shell<'_>, item: InputItem) -> ShellResult {
        shell.front.line = item.line;
        match item.kind {
            _ if shell.front.mode == ShellMode::Piped && shell.input.depth == 0 => {
                shell.run_piped(item).or_else(|mut error| {
                    let is_silent = error.failure().text.is_empty();
                    let ended = shell.end_with(error);
                    if !is_silent && !shell.front.keeps_going {
                        shell.session.terminal.remark(STOPPED);
                    }
                    ended
                })?;
            }
            ItemKind::Statement | ItemKind::Joined => shell.run_sql(vec![item.text])?,
            ItemKind::Command => shell.run_line(&item.text)?,
            ItemKind::Pause | ItemKind::LineEnd => {}
        }
        if shell.front.is_over {
            shell.input.end();
        }
        Ok(shell.session.output.flush()?)
    }
}

impl Frontend for ShellState {
    const IS_RESUMABLE: bool = true;

    fn print_rows(
        shell: &mut Shell<'_>,
        printer: &mut Printer,
        _: PendingStatement,
        rows: &Rows<'_>,
    ) -> Result<(), Failure> {
        let (session, options) = (&mut *shell.session, &mut shell.front.options);
        let style = options.style(session.output.is_terminal(), session.terminal.has_colours());
        options.write_rows(&mut session.output, |sink| printer.write(sink, &style, rows))?;
        printer.report_loss(rows);
        if options.timer && !rows.has_more {
            let seconds = rows.seconds.unwrap_or_default();
            writeln!(session.output, "Run Time: {seconds:.6} seconds")?;
        }
        Ok(())
    }

    fn print_counts(
        shell: &mut Shell<'_>,
        _: PendingStatement,
        counts: WriteCounts,
    ) -> Result<(), Failure> {
        print_done(shell, counts)
    }

    fn locate(shell: &Shell<'_>, error: &mut ShellError, place: ErrorPlace) {
        if shell.front.mode == ShellMode::Batch {
            let (name, failure) = (&shell.input.name, error.failure());
            failure.text = format!("{name}, line {}: {}", place.line, failure.text);
        }
        if place.is_undone && shell.keeps_going {
            terminal::warn(ROLLED_BACK);
        }
    }

    fn report(shell: &mut Shell<'_>, mut error: ShellError) -> Result<(), Failure> {
        let session = &mut *shell.session;
        let explanation = session.client.explain_no_leader(error.failure());
        let has_colours = session.terminal.has_colours();
        let (before, after) = if has_colours { (screen::RED, screen::PLAIN) } else { ("", "") };
        session.output.flush()?;
        let text = match error {
            _ if shell.front.mode == ShellMode::Batch => {
                terminal::print_error(error);
                return Ok(());
            }
            ShellError::Sql(failure) => format!("Error: {failure}"),
            ShellError::Other(failure) if failure.status == Status::Unreachable => {
                session.terminal.remark(failure);
                format!("{before}ERR!{after} no host available to perform the request")
            }
            ShellError::Other(failure) => format!("{before}ERR!{after} {failure}"),
        };
        writeln!(session.output, "{}", screen::message(text))?;
        session.output.flush()?;
        explanation.into_iter().for_each(|text| session.terminal.remark(text));
        Ok(())
    }

    /// COMMIT and ROLLBACK end a failed transaction, and only ROLLBACK succeeds.
    fn skip(shell: &mut Shell<'_>, statement: PendingStatement) -> ShellResult {
        let text = match statement.class {
            StatementClass::Rollback if statement.is_silent => return Ok(()),
            StatementClass::Rollback => return Ok(print_done(shell, WriteCounts::default())?),
            StatementClass::Commit => "nothing was committed, because the transaction has failed",
            _ => "not run, because the transaction has failed: end it with a ROLLBACK by itself",
        };
        Err(ShellError::Sql(Failure::refused(text)))
    }
}
