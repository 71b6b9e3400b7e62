//! Runs the shell's statements in its session, prints their results, and guards its transaction.

use std::io::Write as _;

use super::{ErrorMode, Shell, ShellError, ShellResult, explain};
use crate::client::connection::{CallBody, ClientCall, SideEffect, TimeoutPolicy, with_query};
use crate::client::failure::{Failure, Status};
use crate::client::hrana::{
    self, ForeignKeysScope, HranaOutcome, HranaStreamError, InputStatement, OnError,
    TransactionNesting,
};
use crate::client::interpreter::{self, Input};
use crate::client::output::{ExportLoss, Printer, RowFormat};
use crate::client::parts::ResponseParts;
use crate::client::results::{self, ResponseBody, Rows, WriteCounts};
use crate::client::sql::LevelOption;
use crate::client::terminal;
use crate::client::values::name_of;
use crate::db::class::StatementClass;
use crate::db::lexer::{Kind, Tokens};
use crate::db::splitter::Splitter;
use crate::util::error_code::ErrorCode;

/// Why `--batch` and the shell cannot run a transaction on an old server, and what can.
pub(super) const NO_SESSIONS: &str = "needs a session, and this server has none: upgrade all \
                                      nodes, or use `quorlite script --transaction`";

/// Runs `sql` and prints the result of its last statement, as rqlite's shell does.
pub(super) fn run(shell: &mut Shell<'_>, sql: &str) -> ShellResult {
    if Tokens::of(sql).all(|token| token.kind == Kind::Blank) {
        return Ok(());
    }
    let path = if shell.options.forcewrites { "db/execute" } else { "db/request" };
    send(shell, path, sql)
}

pub(super) fn tables(shell: &mut Shell<'_>, _: &str) -> ShellResult {
    let sql = "SELECT name FROM sqlite_master WHERE type = 'table' ORDER BY name";
    send(shell, "db/query", sql)
}

pub(super) fn indexes(shell: &mut Shell<'_>, _: &str) -> ShellResult {
    send(shell, "db/query", "SELECT sql FROM sqlite_master WHERE type = 'index'")
}

pub(super) fn schema(shell: &mut Shell<'_>, _: &str) -> ShellResult {
    send(shell, "db/query", "SELECT sql FROM sqlite_master")
}

/// Runs `sql` in the session, or else sends it to `path`.
fn send(shell: &mut Shell<'_>, path: &str, sql: &str) -> ShellResult {
    let piece = |piece: &str| InputStatement::new(piece.to_owned(), 1);
    let statements: Vec<InputStatement> = Splitter::pieces(sql).into_iter().map(piece).collect();
    let is_read = statements.iter().all(|it| it.class.is_read());
    // Set even on error, because the write may have been applied.
    shell.is_schema_changed |= !is_read;
    // For other statements the server repeats the counts of the previous write.
    let counts = statements.last().is_some_and(|last| last.class.changes_rows());
    let url_parameters = parameters(shell);
    let is_for_cluster = shell.is_at_prompt()
        && !shell.is_in_transaction()
        && matches!(statements[..], [InputStatement { class: StatementClass::ForeignKeys(_), .. }]);
    statements.iter().for_each(|statement| shell.foreign_keys_scope.follow(statement));
    if !shell.is_at_prompt() && matches!(&statements[..], [only] if only.tunes_file()) {
        return Ok(());
    }
    if is_for_cluster {
        send_plain(shell, &with_query(path, &url_parameters), sql, SideEffect::Some, counts)?;
        // A session has the setting that the cluster had when it began.
        let has_begun = shell.hrana.has_begun();
        return if has_begun { shell.run_in_session(&statements, &[]).map(drop) } else { Ok(()) };
    }
    match shell.run_in_session(&statements, &url_parameters)? {
        Some(HranaOutcome::Rows(received)) => print(shell, [Ok(received)].into_iter(), counts),
        Some(HranaOutcome::Done(done)) => print_done(shell, done, counts),
        Some(HranaOutcome::Failed(failure)) => Err(ShellError::Sql(failure)),
        None => {
            let effect = if is_read { SideEffect::None } else { SideEffect::Some };
            send_plain(shell, &with_query(path, &url_parameters), sql, effect, counts)
        }
    }
}

fn parameters(shell: &Shell<'_>) -> Vec<String> {
    let mut parameters = Vec::new();
    let options = &shell.options;
    // Omit the default level, as rqlite's shell does.
    if options.consistency != LevelOption::Weak && !options.forcewrites {
        parameters.push(format!("level={}", name_of(&options.consistency)));
    }
    parameters.extend(options.blobarray.then(|| "blob_array".to_owned()));
    // A batch exports values as the commands do. Elsewhere they look as in rqlite's shell.
    if shell.error_mode == ErrorMode::Strict || options.mode == RowFormat::Insert {
        parameters.extend(options.style(false, false).parameters().map(str::to_owned));
    }
    parameters.extend(options.timer.then(|| "timings".to_owned()));
    parameters
}

/// Sends `sql` outside the session.
fn send_plain(
    shell: &mut Shell<'_>,
    target: &str,
    sql: &str,
    effect: SideEffect,
    counts: bool,
) -> ShellResult {
    let json = serde_json::to_vec(&[sql]).expect("a text is JSON");
    let call =
        ClientCall::post(target, CallBody::Json(&json), effect).with_timeout(TimeoutPolicy::Idle);
    let response = shell.session.client.send(call)?.successful_with(explain)?;
    print(shell, ResponseParts::of_success(response, effect), counts).inspect_err(|shell_error| {
        if let ShellError::Sql(failure) | ShellError::Other(failure) = shell_error
            && failure.text.ends_with(results::INCOMPLETE)
        {
            shell.incomplete = Some(failure.status);
        }
    })
}

fn print(
    shell: &mut Shell<'_>,
    parts: impl Iterator<Item = Result<ResponseBody, Failure>>,
    counts: bool,
) -> ShellResult {
    let mut printer = Printer::default();
    for part in parts {
        for outcome in &part?.results()?.results {
            match outcome {
                results::StatementReply::Rows(rows) => print_rows(shell, &mut printer, rows)?,
                results::StatementReply::WriteCounts(done) => print_done(shell, *done, counts)?,
                results::StatementReply::Failed(text) => {
                    return Err(ShellError::Sql(Failure::refused(text)));
                }
            }
        }
    }
    Ok(())
}

fn print_rows(shell: &mut Shell<'_>, printer: &mut Printer, rows: &Rows<'_>) -> ShellResult {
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

fn print_done(shell: &mut Shell<'_>, done: WriteCounts, counts: bool) -> ShellResult {
    let count = if counts { done.rows_affected.unwrap_or_default() } else { 0 };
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
        self.hrana.is_open || self.has_failed_transaction
    }

    /// Returns the result of the last statement that has run, or `None` if the statements must go
    /// outside the session.
    fn run_in_session(
        &mut self,
        statements: &[InputStatement],
        url_parameters: &[String],
    ) -> Result<Option<HranaOutcome>, ShellError> {
        if self.has_failed_transaction {
            return self
                .refuse(statements)
                .map(|()| Some(HranaOutcome::Done(WriteCounts::default())));
        }
        if statements.iter().all(|it| self.hrana.can_run_outside(it)) {
            return Ok(None);
        }
        let was_open = self.hrana.is_open;
        let ran = if self.hrana.is_unsupported {
            Err(HranaStreamError::Unsupported)
        } else {
            self.hrana.run(&mut self.session.client, statements, OnError::Stop, url_parameters)
        };
        let stays_open = stays_open(statements);
        let has_begin = statements.iter().any(|it| it.class.begins());
        let shell_error = match ran.map(|mut steps| steps.pop()) {
            Ok(Some(HranaOutcome::Failed(failure))) => ShellError::Sql(failure),
            Ok(step) => return Ok(step),
            Err(HranaStreamError::Unsupported)
                if self.error_mode == ErrorMode::Strict && !self.input.is_checked =>
            {
                return Err(ShellError::Unchecked);
            }
            Err(HranaStreamError::Unsupported) if !stays_open => {
                return self.carry_foreign_keys().map(|()| None);
            }
            Err(HranaStreamError::Unsupported) => {
                ShellError::Sql(Failure::refused(format!("a transaction {NO_SESSIONS}")))
            }
            Err(HranaStreamError::TooLarge(failure) | HranaStreamError::Failed(failure)) => {
                return Err(self.recover(statements, failure));
            }
        };
        if !was_open && has_begin && !stays_open && self.hrana.is_open {
            // The line was a whole transaction, so the lines after it must not join its remains.
            let rollback = [InputStatement::new("ROLLBACK".to_owned(), 1)];
            self.run_in_session(&rollback, &[])?;
        }
        let ends = statements.iter().any(|it| it.class.is_end());
        // The lines after a failed COMMIT may rely on what it should have written.
        let is_due = stays_open || (was_open && (!ends || self.hrana.has_lost_transaction));
        self.has_failed_transaction = is_due && !self.hrana.is_open;
        Err(shell_error)
    }

    /// A cluster with a node of release 0.1.0 takes the pragma in a session, but no write. So the
    /// pragma is sent again, as it is to any server without sessions.
    fn carry_foreign_keys(&mut self) -> ShellResult {
        let Some(is_on) = self.hrana.foreign_keys else { return Ok(()) };
        hrana::set_cluster_keys(&mut self.session.client, is_on)?;
        self.hrana.foreign_keys = None;
        Ok(())
    }

    /// Runs a whole input. One with nothing but `PRAGMA foreign_keys` sets the cluster.
    pub(super) fn run_input(&mut self, input: Input) -> ShellResult {
        self.foreign_keys_scope = ForeignKeysScope::default();
        interpreter::run(self, input)?;
        match self.foreign_keys_scope {
            ForeignKeysScope::ForCluster(is_on) if !self.is_in_transaction() => {
                Ok(hrana::set_cluster_keys_and_report(self.session, is_on)?)
            }
            _ => Ok(()),
        }
    }

    /// Lets the user go on after a whole request has failed, but never in autocommit by mistake.
    fn recover(&mut self, statements: &[InputStatement], mut failure: Failure) -> ShellError {
        let is_unknown = failure.status == Status::Unknown;
        let code = self.hrana.last_error;
        let is_gone = matches!(code, Some(ErrorCode::SessionLost | ErrorCode::TemporaryTablesLost));
        let is_over = match statements.last().map(|it| it.class) {
            _ if !self.hrana.is_open => is_gone,
            Some(StatementClass::Rollback) => true,
            Some(StatementClass::Commit) => is_unknown,
            _ => false,
        };
        // A statement that was meant for a temporary table could meet a lasting one of that name.
        let lacks_tables = is_over && code == Some(ErrorCode::TemporaryTablesLost);
        if is_over {
            self.hrana.close(&mut self.session.client);
            let next = if lacks_tables { "ROLLBACK" } else { "the next statement" };
            failure.text.push_str(&format!("; {next} begins a new session"));
        }
        self.has_failed_transaction =
            lacks_tables || (stays_open(statements) && !self.hrana.is_open);
        ShellError::Other(failure)
    }

    /// Answers statements that the user meant for a transaction which is not open.
    fn refuse(&mut self, statements: &[InputStatement]) -> ShellResult {
        let class = statements.last().map(|it| it.class);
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
        let text = "a transaction cannot take this back: end it with COMMIT or ROLLBACK first";
        if self.is_in_transaction() { Err(ShellError::Sql(Failure::refused(text))) } else { Ok(()) }
    }

    /// Ends the session. Returns what to tell the user if that has rolled a transaction back.
    pub(super) fn leave(&mut self) -> Option<&'static str> {
        let was_open = self.is_in_transaction();
        self.hrana.close(&mut self.session.client);
        self.has_failed_transaction = false;
        was_open.then_some("the transaction was not committed, so it was rolled back")
    }
}

/// Whether the statements begin a transaction and do not end it.
fn stays_open(statements: &[InputStatement]) -> bool {
    let mut nesting = TransactionNesting::default();
    statements.iter().for_each(|it| nesting.follow(it.class, &it.sql));
    nesting.is_open()
}
