//! Runs the shell's SQL statements, prints their results, and tracks the state of its transaction.
//!
//! Statements run in a *session*, the server-side equivalent of a SQLite connection. The main
//! invariant is that a statement that the user meant for a transaction never runs in autocommit
//! mode. If the transaction fails to begin or is rolled back by an error, further statements are
//! refused until COMMIT or ROLLBACK.

use std::io::Write as _;

use super::{ErrorMode, Shell, ShellError, ShellResult};
use crate::client::failure::{Failure, Status};
use crate::client::interpreter::{self, Input};
use crate::client::output::{ExportLoss, Printer, RowFormat};
use crate::client::results::{Rows, StatementReply, WriteCounts};
use crate::client::sender::{
    ErrorRule, InputStatement, PragmaRule, SendError, SendOptions, SqlReplies, SqlRoute,
    TransactionNesting,
};
use crate::client::sql::LevelOption;
use crate::client::terminal;
use crate::client::values::name_of;
use crate::common::util::error_code::ErrorCode;
use crate::engine::db::class::StatementClass;
use crate::engine::db::lexer::{Kind, Tokens};
use crate::engine::db::splitter::Splitter;

/// The end of the error message for a transaction on a server that is too old for sessions.
pub(super) const NO_SESSIONS: &str = "needs a session, and this server has none: upgrade all \
                                      nodes, or use `quorlite script --transaction FILE`";

/// Runs `sql` and prints the result of its last statement, as rqlite's shell does.
pub(super) fn run(shell: &mut Shell<'_>, sql: &str) -> ShellResult {
    if Tokens::of(sql).all(|token| token.kind == Kind::Blank) {
        return Ok(());
    }
    let route = if shell.options.forcewrites { SqlRoute::Execute } else { SqlRoute::Request };
    send(shell, route, sql)
}

pub(super) fn tables(shell: &mut Shell<'_>, _: &str) -> ShellResult {
    let sql = "SELECT name FROM sqlite_master WHERE type = 'table' ORDER BY name";
    send(shell, SqlRoute::Query, sql)
}

pub(super) fn indexes(shell: &mut Shell<'_>, _: &str) -> ShellResult {
    send(shell, SqlRoute::Query, "SELECT sql FROM sqlite_master WHERE type = 'index'")
}

pub(super) fn schema(shell: &mut Shell<'_>, _: &str) -> ShellResult {
    send(shell, SqlRoute::Query, "SELECT sql FROM sqlite_master")
}

/// Runs one input line. `route` is used for statements that can run outside the session.
fn send(shell: &mut Shell<'_>, route: SqlRoute, sql: &str) -> ShellResult {
    let mut pieces = Splitter::pieces(sql);
    // A lone semicolon has a result too.
    pieces.extend(pieces.is_empty().then_some(sql));
    let mut line: Vec<_> =
        pieces.into_iter().map(|piece| InputStatement::new(piece.to_owned(), 1)).collect();
    if shell.sender.stream.is_open {
        line.retain_mut(|statement| shell.sender.track_schema(statement));
    }
    line.retain(|statement| shell.sender.admit(statement));
    let Some(last) = line.last() else { return Ok(()) };
    // Show a row count only for statements that change rows. For others, the server repeats the
    // count of the previous write.
    let shows_count = last.class.changes_rows();
    // Set even on error, because the write may have been applied.
    shell.is_schema_changed |= !line.iter().all(|stmt| stmt.class.is_read());
    if shell.has_failed_transaction {
        shell.refuse(&line)?;
        return Ok(print_done(shell, WriteCounts::default(), shows_count)?);
    }
    let (url_parameters, was_open) = (parameters(shell), shell.sender.stream.is_open);
    let options = SendOptions::new(ErrorRule::EndLine, route, &url_parameters);
    let mut replies = shell.sender.send(shell.session, &line, options).replies;
    if matches!(replies, Err(SendError::NoSessions)) {
        if shell.error_mode == ErrorMode::Strict && !shell.input.is_checked {
            return Err(ShellError::Unchecked);
        } else if !stays_open(&line) {
            replies = shell.sender.send_without_session(shell.session, &line, options);
        }
    }
    let failure = match replies.map(|replies| print(shell, replies, shows_count)) {
        Ok(Err(ShellError::Sql(failure))) => failure,
        Ok(printed) => return printed,
        Err(SendError::NoSessions) => Failure::refused(format!("a transaction {NO_SESSIONS}")),
        Err(SendError::RequestFailed(failure)) => return Err(failure.into()),
        Err(error) => return Err(shell.recover(&line, error.into())),
    };
    shell.guard_transaction(&line, was_open)?;
    Err(ShellError::Sql(failure))
}

fn parameters(shell: &Shell<'_>) -> Vec<String> {
    let mut parameters = Vec::new();
    let options = &shell.options;
    if options.consistency != LevelOption::default() && !options.forcewrites {
        parameters.push(format!("level={}", name_of(&options.consistency)));
    }
    parameters.extend(options.blobarray.then(|| "blob_array".to_owned()));
    // Batch mode exports values as the one-shot commands do. The other modes show them as rqlite's
    // shell does.
    if shell.error_mode == ErrorMode::Strict || options.mode == RowFormat::Insert {
        parameters.extend(options.style(false, false).parameters().map(str::to_owned));
    }
    parameters.extend(options.timer.then(|| "timings".to_owned()));
    parameters
}

fn print(shell: &mut Shell<'_>, replies: SqlReplies, shows_count: bool) -> ShellResult {
    let (mut printer, mut is_amid_rows, mut ended) = (Printer::default(), false, Ok(()));
    let answered = replies.read(&mut |_, reply| match reply {
        StatementReply::Rows(rows) => {
            is_amid_rows = rows.has_more;
            print_rows(shell, &mut printer, rows)
        }
        StatementReply::WriteCounts(done) => print_done(shell, *done, shows_count),
        StatementReply::Failed(error) => {
            ended = Err(ShellError::Sql(error.failure()));
            Ok(())
        }
    })?;
    let ended = ended.and(answered.map_err(ShellError::Other));
    if is_amid_rows && let Err(ShellError::Sql(failure) | ShellError::Other(failure)) = &ended {
        shell.incomplete = Some(failure.status);
    }
    ended
}

fn print_rows(
    shell: &mut Shell<'_>,
    printer: &mut Printer,
    rows: &Rows<'_>,
) -> Result<(), Failure> {
    let has_colours = shell.session.terminal.has_colours();
    let style = shell.options.style(shell.session.output.is_terminal(), has_colours);
    let standard = &mut shell.session.output;
    shell.options.write_rows(standard, |sink| printer.write(sink, &style, rows))?;
    if let Some(loss) = printer.new_loss(&style, rows).filter(ExportLoss::was_exact_requested) {
        terminal::warn(loss);
    }
    if shell.options.timer && !rows.has_more {
        let seconds = rows.seconds.unwrap_or_default();
        writeln!(shell.session.output, "Run Time: {seconds:.6} seconds")?;
    }
    Ok(())
}

fn print_done(shell: &mut Shell<'_>, done: WriteCounts, shows_count: bool) -> Result<(), Failure> {
    let count = if shows_count { done.rows_affected.unwrap_or_default() } else { 0 };
    let rows = if count > 1 { "rows" } else { "row" };
    let output = &mut shell.session.output;
    write!(output, "{count} {rows} affected")?;
    if shell.options.timer {
        write!(output, " ({:.6} sec)", done.seconds.unwrap_or_default())?;
    }
    writeln!(output)?;
    if shell.options.changes {
        writeln!(output, "last insert ID: {}", done.last_insert_id.unwrap_or_default())?;
    }
    Ok(())
}

impl Shell<'_> {
    /// Whether the user has begun a transaction and not ended it.
    pub(super) fn is_in_transaction(&self) -> bool {
        self.sender.stream.is_open || self.has_failed_transaction
    }

    /// Updates the transaction state after an SQL error. Rolls back a transaction that the failed
    /// line was meant to both begin and end, so that later lines do not join it. Marks the
    /// transaction as failed if later lines expect one and none is open.
    fn guard_transaction(&mut self, line: &[InputStatement], was_open: bool) -> ShellResult {
        let stays_open = stays_open(line);
        let is_whole = !was_open && !stays_open && line.iter().any(|stmt| stmt.class.begins());
        if is_whole && let Err(error) = self.sender.roll_back(self.session) {
            let rollback = [InputStatement::new("ROLLBACK".to_owned(), 1)];
            return Err(self.recover(&rollback, error.into()));
        }
        let (ends, stream) = (line.iter().any(|stmt| stmt.class.is_end()), &self.sender.stream);
        // The lines after a failed COMMIT may rely on what it should have written.
        let expects_open = stays_open || (was_open && (!ends || stream.has_lost_transaction));
        self.has_failed_transaction = expects_open && !stream.is_open;
        Ok(())
    }

    /// Runs a whole file or batch, with the files that it reads.
    pub(super) fn run_input(&mut self, input: Input) -> ShellResult {
        self.sender.begin_input();
        self.sender.pragmas = PragmaRule::FromFile;
        let result = interpreter::run(self, input);
        self.sender.pragmas = PragmaRule::Typed;
        result?;
        if self.is_in_transaction() { Ok(()) } else { Ok(self.sender.end_input(self.session)?) }
    }

    /// Lets the user continue after a whole request has failed, but never in autocommit mode by
    /// mistake.
    fn recover(&mut self, statements: &[InputStatement], mut failure: Failure) -> ShellError {
        let is_unknown = failure.status == Status::Unknown;
        let code = self.sender.stream.last_error;
        let is_gone = matches!(code, Some(ErrorCode::SessionLost | ErrorCode::TemporaryTablesLost));
        let is_over = match statements.last().map(|stmt| stmt.class) {
            _ if !self.sender.stream.is_open => is_gone,
            Some(StatementClass::Rollback) => true,
            Some(StatementClass::Commit) => is_unknown,
            _ => false,
        };
        // A statement that was meant for a lost temporary table could hit a permanent table of the
        // same name.
        let lacks_tables = is_over && code == Some(ErrorCode::TemporaryTablesLost);
        if is_over {
            self.sender.stream.close(&mut self.session.client);
            let next = if lacks_tables { "ROLLBACK" } else { "the next statement" };
            failure.text.push_str(&format!("; {next} begins a new session"));
        }
        self.has_failed_transaction =
            lacks_tables || (stays_open(statements) && !self.sender.stream.is_open);
        ShellError::Other(failure)
    }

    /// Refuses statements that the user meant for a transaction that has failed. COMMIT and
    /// ROLLBACK clear the failed state, and only ROLLBACK succeeds.
    fn refuse(&mut self, statements: &[InputStatement]) -> ShellResult {
        let class = statements.last().map(|stmt| stmt.class);
        self.has_failed_transaction =
            !matches!(class, Some(StatementClass::Commit | StatementClass::Rollback));
        let text = match class {
            Some(StatementClass::Rollback) => return Ok(()),
            Some(StatementClass::Commit) => {
                "nothing was committed, because the transaction has failed"
            }
            _ => "not run, because the transaction has failed: end it with a ROLLBACK by itself",
        };
        Err(ShellError::Sql(Failure::refused(text)))
    }

    /// Refuses a command that would write outside the open transaction.
    pub(super) fn check_no_transaction(&self) -> ShellResult {
        let text =
            "this cannot be rolled back with the transaction: end it with COMMIT or ROLLBACK first";
        if self.is_in_transaction() { Err(ShellError::Sql(Failure::refused(text))) } else { Ok(()) }
    }

    /// Ends the server session. Returns a message for the user if that has rolled a transaction
    /// back.
    pub(super) fn leave(&mut self) -> Option<&'static str> {
        let was_open = self.is_in_transaction();
        self.sender.stream.close(&mut self.session.client);
        self.has_failed_transaction = false;
        was_open.then_some("the transaction was not committed, so it was rolled back")
    }
}

/// Whether the statements begin a transaction and do not end it.
fn stays_open(statements: &[InputStatement]) -> bool {
    let mut nesting = TransactionNesting::default();
    statements.iter().for_each(|stmt| nesting.follow(stmt.class, &stmt.sql));
    nesting.is_open()
}
