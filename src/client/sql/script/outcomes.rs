//! Sends the pending statements of a script, prints their results, and applies the error rules.
//!
//! The sender may handle only some of the statements in one request, so sending loops until none
//! remain. To save memory, a run of INSERTs may be folded into one `InputStatement` (its `stored`
//! field). Such a statement is unfolded when its rows must be handled individually, for example to
//! report the line of an error.

use std::slice;

use super::{ScriptProgress, ScriptRunner};
use crate::client::failure::Failure;
use crate::client::interrupt;
use crate::client::output::{ExportLoss, Printer, RowFormat, RowStyle};
use crate::client::results::StatementReply;
use crate::client::sender::{
    ErrorRule, InputStatement, SendError, SendOptions, SentRequest, SqlRoute, TransactionNesting,
    unfold,
};
use crate::client::sql::printing;
use crate::engine::db::class::StatementClass;

impl ScriptRunner<'_> {
    /// Sends all pending statements.
    pub(super) fn send(&mut self) -> Result<(), Failure> {
        let pending = self.take_pending();
        self.send_all(&pending)
    }

    fn send_all(&mut self, mut rest: &[InputStatement]) -> Result<(), Failure> {
        while !rest.is_empty() && !self.is_skipping {
            rest = &rest[self.run_first(rest)?..];
            if !self.sender.stream.is_open {
                self.committed = self.executed;
                let ScriptProgress { statements, line } = self.committed;
                let (is, name) = (if statements == 1 { " is" } else { "s are" }, &self.input.name);
                let note = format!("{name}: {statements} statement{is} done, up to line {line}");
                interrupt::set_progress_message(note);
            }
        }
        Ok(())
    }

    /// Sends all pending statements before their request is complete. Returns false, and sends
    /// nothing, if their transaction must be a single request.
    pub(super) fn send_early(&mut self) -> Result<bool, Failure> {
        let is_one_request = self.transaction_line.is_some()
            && self.sender.needs_one_request(&self.pending.list, !self.nesting.is_open());
        if is_one_request { Ok(false) } else { self.send().map(|()| true) }
    }

    fn error_rule(&self) -> ErrorRule {
        match self.transaction_line {
            Some(_) => ErrorRule::FailTransaction { is_complete: !self.nesting.is_open() },
            // Not for `quorlite sqlite3`, which must skip the rest of a failed line before it
            // continues.
            None if self.script.keep_going && !self.is_sqlite3 => ErrorRule::Continue,
            None => ErrorRule::Stop,
        }
    }

    /// Sends one request with a prefix of `unsent`, and returns how many statements were handled.
    fn run_first(&mut self, unsent: &[InputStatement]) -> Result<usize, Failure> {
        self.skips_line &= self.is_sqlite3 && unsent[0].is_joined;
        if self.skips_line && unsent[0].stored.is_some() {
            return self.send_all(&unfold(&unsent[..1])?).map(|()| 1);
        } else if self.skips_line {
            return Ok(1);
        }
        let options = SendOptions {
            errors: self.error_rule(),
            route: if self.is_read_only { SqlRoute::Query } else { SqlRoute::Request },
            needs_sessions: self.is_sqlite3,
            url_parameters: &self.url_parameters,
        };
        let SentRequest { count, replies } = self.sender.send(self.session, unsent, options);
        let sent = &unsent[..count];
        let result = match replies {
            Ok(replies) => {
                if self.is_sqlite3 && replies.has_failed_in_session() {
                    self.end_if_transaction_is_lost(&sent[count - 1]);
                }
                if self.is_sqlite3 && count == unsent.len() && !self.sender.stream.is_open {
                    // An error may have ended the transaction.
                    self.nesting = TransactionNesting::default();
                }
                let mut printer = Printer::default();
                replies.read(&mut |index, reply| self.print(&mut printer, reply, &sent[index]))?
            }
            Err(SendError::Folded) => return self.send_all(&unfold(sent)?).map(|()| count),
            Err(SendError::RequestFailed(failure)) => Err(failure),
            Err(SendError::NoSessions) if !self.is_sqlite3 => {
                return self.check_rest(unsent).map(|()| 0);
            }
            Err(SendError::TooLarge(failure)) if !self.is_sqlite3 => {
                return self.fail(sent[0].line, &failure).map(|()| count);
            }
            Err(SendError::Unsendable(line, failure)) => return Err(self.at_line(line, &failure)),
            // The session may be gone, so the script stops even with `--keep-going`.
            Err(error) => return Err(self.at_lines(sent, &error.into())),
        };
        if let Err(failure) = result {
            self.executed = self.committed;
            self.stop_or_report(self.at_lines(sent, &failure))?;
        }
        Ok(count)
    }

    /// Prints a result, or a part of one.
    fn print(
        &mut self,
        printer: &mut Printer,
        outcome: &StatementReply<'_>,
        statement: &InputStatement,
    ) -> Result<(), Failure> {
        match outcome {
            StatementReply::Failed(error) if statement.stored.is_some() => {
                let (rows, done) =
                    (unfold(slice::from_ref(statement))?, self.sender.stream.stored_rows_done);
                self.executed.statements += done;
                self.fail(rows[done].line, &error.failure())?;
                return self.send_all(&rows[done + 1..]);
            }
            StatementReply::Failed(error) => {
                return self.fail(statement.line, &error.failure());
            }
            _ if statement.class == StatementClass::Rollback => self.executed = self.committed,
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
            StatementReply::WriteCounts(counts) => {
                printing::print_seconds(self.session, counts.seconds);
            }
        }
        let has_more = matches!(outcome, StatementReply::Rows(rows) if rows.has_more);
        if !has_more && !statement.class.is_read() && !statement.is_begin_or_end() {
            self.executed = ScriptProgress {
                statements: self.executed.statements + statement.count(),
                line: statement.last_line(),
            };
        }
        Ok(())
    }

    /// Handles the error of one statement. In `script`, an open transaction is rolled back, and its
    /// remaining statements are skipped.
    pub(super) fn fail(&mut self, line: u64, failure: &Failure) -> Result<(), Failure> {
        let mut failure = self.at_line(line, failure);
        if self.transaction_line.is_none() {
            self.skips_line = true;
            return self.stop_or_report(failure);
        }
        failure.text.push_str(" (nothing of the transaction was done)");
        self.stop_or_report(failure)?;
        (self.is_skipping, self.executed) = (true, self.committed);
        if self.sender.roll_back(self.session).is_err() || self.sender.stream.is_open {
            let text = "the session is lost, so the rest of the script was not run";
            return Err(self.at_line(line, &Failure::refused(text)));
        }
        Ok(())
    }

    /// Adds the line range of `statements` to a failure that concerns their whole request.
    fn at_lines(&self, statements: &[InputStatement], failure: &Failure) -> Failure {
        let mut inner = statements.iter().filter(|statement| !statement.is_begin_or_end());
        let first = inner.clone().next().unwrap_or(&statements[0]).line;
        let text =
            match inner.next_back().map(InputStatement::last_line).filter(|last| *last != first) {
                Some(last) => format!("lines {first} to {last}: {}", failure.text),
                None => failure.text.clone(),
            };
        self.at_line(first, &Failure::new(failure.status, text))
    }
}
