//! Sends the pending statements, passes their results to the frontend, and applies the rules for
//! errors.
//!
//! The server stops a request at its first error, so the runner always decides what happens to the
//! statements that follow: it drops them, skips the rest of their line, or sends them again. At the
//! prompt, it also skips the rest of a failed transaction.

use super::{Delivery, ErrorPlace, Frontend, RunError, RunResult, Runner, TransactionRule};
use crate::client::failure::{Failure, Status};
use crate::client::output::Printer;
use crate::client::sender::results::{Results, StatementReply};
use crate::client::sender::{
    PendingStatement, PendingStatements, SendError, SentRequest, SqlReplies, StatementKind,
    TransactionRole,
};
use crate::common::util::error_code::ErrorCode;
use crate::common::util::sql_cause::SqlCause;
use crate::engine::sql::class::StatementClass;
use crate::engine::sql::nesting::TransactionNesting;

const GIVES_UP: &str = "--keep-going stops at this error, because the rest of the input may rely \
                        on a transaction or session that is lost";

const KILLED_SEVERAL: &str = "--keep-going stops at this error, because the killed write was sent \
                              together with others, and none of them was done";

impl<F: Frontend> Runner<'_, F> {
    /// Sends all pending statements.
    pub(in crate::client) fn send(&mut self) -> RunResult {
        let mut pending = std::mem::take(&mut self.pending);
        while let Some(&first) = pending.list().first() {
            let is_line_skipped = self.skips_line(first.is_joined);
            if self.is_skipping || is_line_skipped {
                self.skip(first, is_line_skipped)?;
                pending.consume(1);
                continue;
            }
            let SentRequest { count, replies } = self.send_request(&pending);
            self.handle(&pending.list()[..count], replies)?;
            pending.consume(count);
        }
        self.follow_session();
        Ok(())
    }

    /// Whether the next statement is skipped because of an error earlier in its line.
    pub(in crate::client) fn skips_line(&mut self, is_joined: bool) -> bool {
        self.skips_line &= is_joined;
        self.skips_line
    }

    /// Corrects `nesting` if an error has ended a transaction, or has kept one from ending.
    fn follow_session(&mut self) {
        let is_open = self.sender.stream.is_open;
        if self.delivery == Delivery::Session
            && !self.is_skipping
            && is_open != self.nesting.is_open()
        {
            self.nesting = TransactionNesting::default();
            if is_open {
                self.nesting.follow(StatementClass::Begin, "");
            }
        }
    }

    fn skip(&mut self, statement: PendingStatement, is_line_skipped: bool) -> RunResult {
        let place = ErrorPlace::at(statement.line());
        let ends = statement.role == TransactionRole::End || statement.class.is_end();
        let misses_begin = statement.role == TransactionRole::Inside
            && !self.sender.stream.is_open
            && self.transaction_rule != TransactionRule::AsSqlite3;
        if misses_begin && !self.is_skipping && self.transaction_rule == TransactionRule::Stop {
            let text = "the transaction has not begun, because of the error earlier in its line";
            return self.fail_in(statement.role, RunError::Sql(Failure::refused(text)), place);
        }
        self.is_skipping = (self.is_skipping || misses_begin) && !ends;
        if is_line_skipped {
            return Ok(());
        }
        F::skip(self, statement).or_else(|error| self.report(error, place))
    }

    fn send_request(&mut self, pending: &PendingStatements) -> SentRequest {
        let (all, stream) = (pending.list(), &self.sender.stream);
        let transaction = match all {
            _ if self.delivery != Delivery::Session => {
                self.wrapper.as_ref().map(|_| stream.keys_pragma().unwrap_or_default())
            }
            // Outside the session, a transaction that only reads has a consistency level.
            [begin, reads @ .., commit]
                if self.transaction_rule.rolls_back()
                    && begin.class.is_begin()
                    && commit.class == StatementClass::Commit
                    && !reads.is_empty()
                    && reads
                        .iter()
                        .all(|next| stream.can_run_outside(next.kind) && !next.is_silent) =>
            {
                Some("")
            }
            _ => return self.sender.send(self.session, pending, &self.send_options),
        };
        let mut options = self.send_options.clone();
        options.continues = self.keeps_going;
        self.sender.plain.send(self.session, pending, all.len(), &options, transaction)
    }

    /// Handles the outcome of the request that has consumed the statements `sent`.
    fn handle(
        &mut self,
        sent: &[PendingStatement],
        replies: Result<SqlReplies, SendError>,
    ) -> RunResult {
        let last = sent[sent.len() - 1];
        let failure = match replies.map(|replies| self.read(sent, replies)) {
            Ok(Ok(None)) => return Ok(()),
            Ok(Err(error)) => return Err(error),
            Ok(Ok(Some(failure))) | Err(SendError::RequestFailed(failure)) => failure,
            Err(error) => self.lose_session(error.into()),
        };
        if sent.iter().any(|next| next.kind == StatementKind::CreatesState) {
            self.give_up();
        }
        let mut inner = sent.iter().filter(|next| !next.is_begin_or_end());
        let line = inner.clone().next().unwrap_or(&sent[0]).line();
        let last_line = inner.next_back().map_or(line, |next| next.line());
        // A request with the whole input may have committed some transactions and not others.
        let is_mixed = self.delivery != Delivery::Session;
        let role = if is_mixed { TransactionRole::Outside } else { last.role };
        self.fail_in(role, failure.into(), ErrorPlace { line, last_line, is_undone: false })
    }

    /// Handles the result of each statement. Returns the failure if the response cannot be read.
    fn read(
        &mut self,
        sent: &[PendingStatement],
        replies: SqlReplies,
    ) -> Result<Option<Failure>, RunError> {
        let (mut printer, mut failed, mut stop, mut number) =
            (Printer::default(), None, None, None);
        let check = &mut |results: &Results<'_>| {
            number = results.sequence_number;
            Ok(())
        };
        let read = replies.read_checked(check, &mut |index, reply| match reply {
            // Only one error will be reported, which must be the one that caused the rollback.
            StatementReply::Failed(error)
                if error.cause == Some(SqlCause::RolledBack) && !self.keeps_going =>
            {
                Ok(())
            }
            StatementReply::Failed(error) => {
                failed.get_or_insert(index);
                let statement = sent[index];
                // A plain request has also consumed the rest of the statement's transaction.
                let is_over = statement.role == TransactionRole::Inside
                    && sent[sent.len() - 1].role != TransactionRole::Inside;
                let role = if is_over { TransactionRole::End } else { statement.role };
                self.keeps_going &= self.may_continue_after(statement);
                if statement.kind == StatementKind::Begin {
                    self.give_up();
                }
                // Continuing would skip the wrong write, and send the killed one again.
                if self.sender.stream.has_killed_several {
                    self.give_up_with(KILLED_SEVERAL);
                }
                let (error, place) =
                    (RunError::Sql(self.aim(error.failure())), ErrorPlace::at(statement.line()));
                stop = self.fail_in(role, error, place).err();
                stop.as_ref().map_or(Ok(()), |_| Err(Failure::silent(Status::Refused)))
            }
            _ if sent[index].is_silent => Ok(()),
            StatementReply::Rows(rows) => F::print_rows(self, &mut printer, sent[index], rows),
            StatementReply::WriteCounts(counts) => F::print_counts(self, sent[index], *counts),
        });
        self.sequence_number = number;
        if let Some(error) = stop {
            return Err(error);
        }
        let failure = read.inspect_err(|_| self.has_stopped = true)?.err();
        if failure.is_none() {
            F::record(self, &sent[..failed.unwrap_or(sent.len())], failed.is_some());
        }
        Ok(failure)
    }

    /// Under [`TransactionRule::AsSqlite3`], statements are never skipped, so the input must end if
    /// the transaction that they expect is missing for a reason that `sqlite3` does not have.
    fn may_continue_after(&self, failed: PendingStatement) -> bool {
        let stream = &self.sender.stream;
        let is_missing =
            stream.has_lost_transaction || (failed.class.is_begin() && !stream.is_open);
        !(is_missing && self.transaction_rule == TransactionRule::AsSqlite3)
    }

    /// Makes the current error end the input under [`TransactionRule::Stop`], even with
    /// `--keep-going`. If the input is one request, the server has applied this rule, and all its
    /// results are reported.
    pub(in crate::client) fn give_up(&mut self) {
        self.give_up_with(GIVES_UP);
    }

    fn give_up_with(&mut self, remark: &str) {
        if self.transaction_rule == TransactionRule::Stop
            && self.delivery == Delivery::Session
            && std::mem::take(&mut self.keeps_going)
        {
            self.session.terminal.remark(remark);
        }
    }

    /// Handles the failure of a whole request to the session, after which its state is unknown.
    fn lose_session(&mut self, mut failure: Failure) -> Failure {
        let stream = &self.sender.stream;
        let is_gone = matches!(
            stream.last_error,
            Some(ErrorCode::SessionLost | ErrorCode::TemporaryTablesLost)
        );
        self.keeps_going &= F::IS_RESUMABLE;
        if F::IS_RESUMABLE && (is_gone || stream.is_open) {
            // A statement that was meant for a lost temporary table could hit a permanent table of
            // the same name.
            self.is_skipping = stream.has_state;
            self.sender.close(self.session);
            self.give_up();
            if self.keeps_going {
                let next = if self.is_in_transaction() { "ROLLBACK" } else { "the next statement" };
                failure.text += &format!("; {next} begins a new session");
            }
        }
        failure
    }

    /// Handles an error that did not come from the server's results, such as that of a dot-command.
    pub(in crate::client) fn fail(&mut self, error: RunError, line: u64) -> RunResult {
        let is_open = self.nesting.is_open();
        let role = if is_open { TransactionRole::Inside } else { TransactionRole::Outside };
        self.fail_in(role, error, ErrorPlace::at(line))
    }

    /// Applies the [`TransactionRule`] to the error of a statement with this role.
    fn fail_in(
        &mut self,
        role: TransactionRole,
        error: RunError,
        mut place: ErrorPlace,
    ) -> RunResult {
        if self.has_stopped {
            return Err(error);
        }
        let stream = &self.sender.stream;
        let (is_lost, rule) = (stream.has_lost_transaction, self.transaction_rule);
        let is_kept = match rule {
            TransactionRule::Stop | TransactionRule::Skip => false,
            TransactionRule::Keep => stream.is_open && !is_lost,
            TransactionRule::AsSqlite3 => true,
        };
        self.skips_line = true;
        if role != TransactionRole::Outside && !is_kept && !self.is_skipping {
            place.is_undone = matches!(error, RunError::Sql(_)) || role == TransactionRole::Inside;
            self.give_up();
            // Lines that were pasted after a COMMIT may rely on what it should have written.
            self.is_skipping = (role == TransactionRole::Inside && rule != TransactionRule::Stop)
                || (is_lost && rule == TransactionRule::Keep);
            // If the input stops, the end of the session does this.
            if self.keeps_going {
                self.roll_back();
            }
        }
        self.report(error, place)
    }

    fn roll_back(&mut self) {
        if self.sender.roll_back(self.session).is_err() || self.sender.stream.is_open {
            self.is_skipping |= self.sender.stream.has_state;
            self.sender.close(self.session);
        }
    }

    fn report(&mut self, mut error: RunError, place: ErrorPlace) -> RunResult {
        // A failure without a message has been printed, or needs no message.
        if !error.failure().text.is_empty() {
            F::locate(self, &mut error, place);
        }
        self.stop_or_report(error)
    }

    /// Returns `error`, which ends the input, or prints it if the input may continue.
    pub(in crate::client) fn stop_or_report(&mut self, mut error: RunError) -> RunResult {
        let Failure { status, text, .. } = error.failure();
        let status = *status;
        if !self.keeps_going || text.is_empty() || !(F::IS_RESUMABLE || status == Status::Refused) {
            self.has_stopped = true;
            return Err(error);
        }
        // Any other status says more than that of an SQL error.
        self.reported = self.reported.filter(|old| *old != Status::Refused).or(Some(status));
        Ok(F::report(self, error)?)
    }

    /// Prepares for further input after an error has ended a file. `was_open` is whether a
    /// transaction was open before that file, so that later statements may be meant for it. Returns
    /// whether a transaction has been rolled back.
    pub(in crate::client) fn resume(&mut self, was_open: bool) -> bool {
        let was_in_transaction = self.is_in_transaction() || self.sender.stream.is_open;
        (self.pending, self.has_stopped) = (PendingStatements::default(), false);
        if self.transaction_rule.rolls_back() || self.is_skipping {
            self.roll_back();
        }
        let is_open = self.sender.stream.is_open;
        if self.nesting.is_open() {
            self.is_skipping = was_open && !is_open;
        }
        self.follow_session();
        was_in_transaction && !is_open
    }
}
