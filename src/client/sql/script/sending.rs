//! Sends the statements of a script and prints their results.
//!
//! They go to the session. Queries that need nothing of it go to `/db/request`, and so does
//! everything if the server has no sessions.

use super::{ScriptProgress, ScriptRunner, TRANSACTION_BYTES_MAX};
use crate::client::connection::SideEffect;
use crate::client::failure::Failure;
use crate::client::hrana::{HranaOutcome, HranaStreamError, InputStatement, OnError};
use crate::client::interrupt;
use crate::client::output::{ExportLoss, Printer, RowFormat, RowStyle};
use crate::client::results::StatementReply;
use crate::client::sql::batch::SqlBatch;
use crate::client::sql::printing;
use crate::db::class::StatementClass;

impl ScriptRunner<'_> {
    /// Sends all pending statements.
    pub(super) fn send(&mut self) -> Result<(), Failure> {
        let pending = self.take_pending();
        let mut rest = pending.as_slice();
        while !rest.is_empty() && !self.is_skipping {
            let count = if self.is_sqlite3 {
                self.send_first_as_sqlite3(rest)
            } else {
                self.send_first(rest)
            }?;
            rest = &rest[count..];
            if !self.hrana.is_open {
                self.done = self.drafted;
                let ScriptProgress { statements, line } = self.done;
                let (is, name) = (if statements == 1 { " is" } else { "s are" }, &self.input.name);
                let note = format!("{name}: {statements} statement{is} done, up to line {line}");
                interrupt::set_progress_message(note);
            }
        }
        Ok(())
    }

    /// Sends all pending statements, and returns false if their transaction must be one request.
    pub(super) fn send_early(&mut self) -> Result<bool, Failure> {
        let is_one_request = self.begun.is_some()
            && (self.hrana.is_unsupported || self.late_foreign_keys_line(&self.pending).is_some());
        if is_one_request { Ok(false) } else { self.send().map(|()| true) }
    }

    /// Sends one request with the first statements, and returns how many are dealt with.
    fn send_first(&mut self, unsent: &[InputStatement]) -> Result<usize, Failure> {
        let can_run_outside = |it: &InputStatement| self.hrana.can_run_outside(it);
        let count = if self.begun.is_some() {
            let only_reads = |it: &InputStatement| it.is_begin_or_end() || can_run_outside(it);
            let is_whole = !self.hrana.is_open && !self.nesting.is_open();
            let commits = unsent.last().is_some_and(|it| it.class == StatementClass::Commit);
            let switch = self.late_foreign_keys_line(unsent);
            let is_plain = unsent.iter().all(only_reads) || switch.is_some();
            if self.hrana.is_unsupported || (is_whole && commits && is_plain) {
                return self.send_plain(unsent).map(|()| unsent.len());
            }
            if let Some(line) = switch {
                let text = "with --transaction, a file with dot-commands or this large must set \
                            PRAGMA foreign_keys before BEGIN and all other statements; nothing of \
                            it was done";
                return Err(self.at(line, &Failure::refused(text)));
            }
            unsent.len()
        } else if self.hrana.is_unsupported || can_run_outside(&unsent[0]) {
            let shares = |it: &&InputStatement| {
                let is_free = self.hrana.foreign_keys.is_none() && !it.class.is_pragma();
                self.script.keep_going && is_free
            };
            let count = unsent.iter().take_while(shares).count().max(1);
            return self.send_plain(&unsent[..count]).map(|()| count);
        } else {
            unsent.iter().take_while(|it| !can_run_outside(it)).count()
        };
        let statements = &unsent[..count.min(self.request_statements_max)];
        let goes_on = self.script.keep_going && self.begun.is_none();
        let on_error = if goes_on { OnError::Continue } else { OnError::Stop };
        match self.hrana.run(&mut self.session.client, statements, on_error, &self.url_parameters) {
            Ok(steps) => self.print_steps(statements, &steps)?,
            Err(HranaStreamError::Unsupported) => return self.check_rest(unsent).map(|()| 0),
            Err(HranaStreamError::TooLarge(_)) if statements.len() > 1 => {
                self.request_statements_max = statements.len() / 2;
                return Ok(0);
            }
            Err(HranaStreamError::TooLarge(failure)) => self.fail(statements[0].line, &failure)?,
            // The session may be gone, so not even --keep-going can go on.
            Err(HranaStreamError::Failed(failure)) => return Err(self.at_all(statements, &failure)),
        }
        Ok(statements.len())
    }

    /// The line of a `PRAGMA foreign_keys` that may act inside the transaction of `--transaction`.
    /// A session ignores it there, and a DROP TABLE after an OFF could cascade.
    fn late_foreign_keys_line(&self, unsent: &[InputStatement]) -> Option<u64> {
        if !self.script.transaction {
            return None;
        }
        let is_switch = |it: &&InputStatement| match it.class {
            StatementClass::ForeignKeys(is_on) => self.hrana.foreign_keys != Some(is_on),
            _ => false,
        };
        let end = if self.nesting.is_open() {
            unsent.len()
        } else {
            // At the end of the file, it has no statement to act on.
            unsent.iter().rposition(|it| !it.class.is_control())?
        };
        unsent[..end].iter().find(is_switch).map(|it| it.line)
    }

    pub(super) fn print_steps(
        &mut self,
        statements: &[InputStatement],
        steps: &[HranaOutcome],
    ) -> Result<(), Failure> {
        if self.begun.is_some()
            && let Some(HranaOutcome::Failed(failure)) = steps.last()
        {
            return self.fail(statements[steps.len() - 1].line, failure);
        }
        for (statement, step) in statements.iter().zip(steps) {
            match step {
                HranaOutcome::Rows(received) => {
                    for outcome in &received.results()?.results {
                        self.print(&mut Printer::default(), outcome, statement)?;
                    }
                }
                HranaOutcome::Done(done) => {
                    self.print(
                        &mut Printer::default(),
                        &StatementReply::WriteCounts(*done),
                        statement,
                    )?;
                }
                HranaOutcome::Failed(failure) => self.fail(statement.line, failure)?,
            }
        }
        Ok(())
    }

    /// Sends statements outside the session. A transaction must be whole.
    pub(super) fn send_plain(&mut self, statements: &[InputStatement]) -> Result<(), Failure> {
        let last = statements.last().expect("there is one");
        match last.class {
            _ if self.begun.is_some() && self.nesting.is_open() => {
                let why = if self.script.once.is_on() {
                    "--once needs a single request"
                } else {
                    "this server has no sessions"
                };
                let text = format!(
                    "{why}, and a transaction with dot-commands or of more than {} MiB does not \
                     fit one request, so nothing of it was sent: `quorlite restore` runs a \
                     file of any size, all of it or nothing",
                    TRANSACTION_BYTES_MAX >> 20
                );
                return Err(self.at(last.line, &Failure::refused(text)));
            }
            StatementClass::Rollback => return Ok(()),
            // Sent alone, it would affect all clients.
            StatementClass::ForeignKeys(is_on) if self.begun.is_none() => {
                self.hrana.foreign_keys = Some(is_on);
                return Ok(());
            }
            _ => {}
        }
        let mut sent: Vec<&InputStatement> =
            statements.iter().filter(|it| !it.is_begin_or_end()).collect();
        let Some(line) = sent.first().map(|first| first.line) else { return Ok(()) };
        // The server applies the pragma to one request if that is a transaction.
        let needs_pragma = sent.iter().any(|it| needs_foreign_keys(it));
        let is_on = if needs_pragma { self.hrana.foreign_keys } else { None };
        let pragma = is_on.map(|is_on| {
            let sql = format!("PRAGMA foreign_keys={};", if is_on { "ON" } else { "OFF" });
            // Classed as BEGIN, it is neither printed nor counted.
            InputStatement { class: StatementClass::Begin, ..InputStatement::new(sql, line) }
        });
        sent.splice(..0, &pragma);
        let is_transaction = self.begun.is_some() || pragma.is_some();
        self.exchange(&sent, is_transaction)?.map_or(Ok(()), |failure| {
            self.drafted = self.done;
            self.give_up(self.at_all(statements, &failure))
        })
    }

    /// Sends a request to `/db/request`. The inner failure is that of the whole request.
    fn exchange(
        &mut self,
        statements: &[&InputStatement],
        is_transaction: bool,
    ) -> Result<Option<Failure>, Failure> {
        let mut batch = SqlBatch::default();
        statements.iter().for_each(|statement| batch.push(&statement.sql, "", statement.line));
        let mut url_parameters = self.url_parameters.clone();
        url_parameters.extend(is_transaction.then(|| "transaction".to_owned()));
        let is_read = statements.iter().all(|it| it.class.is_read());
        let parts = if is_read {
            let path = if self.is_read_only { "db/query" } else { "db/request" };
            batch.stream(self.session, path, &url_parameters, SideEffect::None)
        } else {
            batch.write(self.session, "db/request", &url_parameters, &self.script.once)
        };
        let parts = match parts {
            Ok(parts) => parts,
            Err(failure) => return Ok(Some(failure)),
        };
        let statement = |index: usize| statements[index.min(statements.len() - 1)];
        let mut printer = Printer::default();
        for part in parts {
            let part = match part {
                Ok(part) => part,
                Err(failure) => return Ok(Some(failure)),
            };
            let results = match part.results_of(batch.len()) {
                Ok(results) => results,
                Err(failure) => return Ok(Some(failure)),
            };
            if is_transaction && let Some((index, why)) = results.failure() {
                return self.fail(statement(index).line, &Failure::refused(why)).map(|()| None);
            }
            for (index, outcome) in results.numbered() {
                self.print(&mut printer, outcome, statement(index))?;
            }
        }
        Ok(None)
    }

    /// Prints a result, or a part of one.
    fn print(
        &mut self,
        printer: &mut Printer,
        outcome: &StatementReply<'_>,
        statement: &InputStatement,
    ) -> Result<(), Failure> {
        match outcome {
            StatementReply::Failed(why) => {
                return self.fail(statement.line, &Failure::refused(why));
            }
            _ if statement.class == StatementClass::Rollback => self.drafted = self.done,
            _ if statement.is_begin_or_end() => {}
            StatementReply::Rows(rows) => {
                self.progress.borrow_mut().take();
                let out = self.redirect.or(&mut self.session.output);
                if self.has_mode {
                    ExportLoss::check_texts(rows)?;
                    self.mode.write(out, rows).and_then(|()| out.flush())?;
                    let exact = RowStyle { format: RowFormat::Insert, ..RowStyle::default() };
                    printing::report_loss_and_timing(self.session, printer, &exact, rows);
                } else {
                    printer.write(out, &self.style, rows).and_then(|()| out.flush())?;
                    printing::report_loss_and_timing(self.session, printer, &self.style, rows);
                }
            }
            StatementReply::WriteCounts(done) => {
                printing::print_seconds(self.session, done.seconds);
            }
        }
        let goes_on = matches!(outcome, StatementReply::Rows(rows) if rows.has_more);
        if !goes_on && !statement.class.is_read() && !statement.is_begin_or_end() {
            self.drafted =
                ScriptProgress { statements: self.drafted.statements + 1, line: statement.line };
        }
        Ok(())
    }

    /// Handles the error of one statement. Its transaction fails with it.
    pub(super) fn fail(&mut self, line: u64, failure: &Failure) -> Result<(), Failure> {
        let mut failure = self.at(line, failure);
        if self.begun.is_none() {
            self.skips_line = true;
            return self.give_up(failure);
        }
        failure.text.push_str(" (nothing of the transaction was done)");
        self.give_up(failure)?;
        (self.is_skipping, self.drafted) = (true, self.done);
        if self.hrana.is_open {
            let rollback = [InputStatement::new("ROLLBACK".to_owned(), line)];
            let ran = self.hrana.run(&mut self.session.client, &rollback, OnError::Stop, &[]);
            if ran.is_err() || self.hrana.is_open {
                let text = "the session is lost, so the rest of the script was not run";
                return Err(self.at(line, &Failure::refused(text)));
            }
        }
        Ok(())
    }

    /// Names the lines of a whole request in its failure.
    pub(super) fn at_all(&self, statements: &[InputStatement], failure: &Failure) -> Failure {
        let mut lines = statements.iter().filter(|it| !it.is_begin_or_end()).map(|it| it.line);
        let first = lines.next().unwrap_or(statements[0].line);
        let text = match lines.next_back().filter(|last| *last != first) {
            Some(last) => format!("lines {first} to {last}: {}", failure.text),
            None => failure.text.clone(),
        };
        self.at(first, &Failure::new(failure.status, text))
    }
}

/// Whether foreign keys matter to a statement, and it can run in the transaction that sets them.
fn needs_foreign_keys(statement: &InputStatement) -> bool {
    let class = statement.class;
    !(class.is_read()
        || class.is_pragma()
        || matches!(class, StatementClass::Attach | StatementClass::Vacuum))
}
