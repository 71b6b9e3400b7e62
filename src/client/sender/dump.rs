//! Runs a dump's transaction if it writes to `sqlite_schema`. Dumps use such a write to create a
//! virtual table.
//!
//! Only `/db/load` may write that table and the shadow tables of virtual tables, but such a write
//! appears only midway through the dump's transaction. At that point the session's transaction is
//! rolled back, and the remaining statements are appended to its [`TransactionCopy`], which has
//! recorded the earlier ones. At COMMIT, the copy is sent to `/db/load`, which applies it
//! atomically.

use std::io;
use std::rc::Rc;

use super::copy::TransactionCopy;
use super::replies::{SendError, SqlReplies};
use super::rules::{ErrorRule, SendOptions};
use super::statement::InputStatement;
use super::stream::HranaOutcome;
use super::{SentRequest, StatementSender};
use crate::client::cancel;
use crate::client::connection::{CallBody, ClientCall, OpenedBody, SideEffect, TimeoutPolicy};
use crate::client::failure::{Failure, Status};
use crate::client::restore::upload::LOAD_TIMEOUT;
use crate::client::results::{ResponseBody, StatementError, StatementReply, WriteCounts};
use crate::client::session::Session;
use crate::client::spool::{SpoolReader, spool_failure};
use crate::engine::db::class::{StatementClass, statement as tokens};

const NOT_A_DUMP: &str = "the schema can be written directly only in the transaction of a dump, \
                          which has no errors, queries or foreign keys: load the dump with \
                          `quorlite restore`";

const NO_SESSION: &str = "the schema cannot be written directly with --once or without sessions: \
                          load a dump with `quorlite restore`";

impl StatementSender {
    /// Tracks `PRAGMA writable_schema`, which is never sent to the server, and flags a statement
    /// that writes the schema table. Returns whether the statement should be sent.
    pub(in crate::client) fn track_schema(&mut self, statement: &mut InputStatement) -> bool {
        if let Some(is_on) = statement.writable_schema() {
            self.is_schema_writable = is_on;
            return false;
        }
        if !self.is_schema_writable {
            return true;
        }
        let head = tokens(&statement.sql)
            .take_while(|token| !token.is_sign("(") && !token.is_word("SELECT"));
        let identifiers: Vec<_> = head.filter_map(|token| token.name()).collect();
        let mentions =
            |table: &str| identifiers.iter().any(|name| name.eq_ignore_ascii_case(table));
        statement.writes_schema = statement.class.changes_rows()
            && (mentions("sqlite_schema") || mentions("sqlite_master"));
        // Skip the CREATE of `sqlite_sequence` that a newer `sqlite3` dumps, because the dump's
        // other tables have already created it.
        !(statement.class == StatementClass::Create && mentions("sqlite_sequence"))
    }

    /// Whether the server supports sessions and allows this user to open one.
    pub(in crate::client) fn can_have_session(&mut self, session: &mut Session) -> bool {
        // The query is only a probe: any successful response shows that sessions work.
        self.has_foreign_keys(session).is_ok()
    }

    /// Handles the first statements of `unsent` if they lead up to a write of the schema table, or
    /// follow one. Returns `None` if no such write is involved.
    pub(super) fn send_as_dump(
        &mut self,
        session: &mut Session,
        unsent: &[InputStatement],
        mut options: SendOptions<'_>,
    ) -> Option<SentRequest> {
        // A detached copy collects statements after the session's transaction was rolled back.
        if let Some(copy) = self.stream.copy.take_if(|copy| copy.is_detached) {
            return Some(self.send_to_copy(session, copy, unsent, options.errors));
        }
        let at = unsent.iter().position(|stmt| stmt.writes_schema)?;
        let failed = |error| Some(SentRequest { count: at + 1, replies: Err(error) });
        if self.stream.is_unsupported {
            return failed(SendError::Unsendable(unsent[at].line, Failure::refused(NO_SESSION)));
        }
        if unsent[..at].iter().all(TransactionCopy::accepts)
            && let Some(copy) = self.stream.copy.take()
        {
            match self.has_foreign_keys(session) {
                Ok(true) => {}
                Ok(false) => {
                    self.stream.foreign_keys = Some(false);
                    self.stream.close(&mut session.client);
                    cancel::set_transaction_open(false);
                    return Some(self.send_to_copy(session, copy, unsent, options.errors));
                }
                Err(error) => return failed(error),
            }
        }
        if at == 0 || options.errors == ErrorRule::EndLine {
            let steps =
                self.roll_back(session).map(|()| vec![self.fail_lost(NOT_A_DUMP.to_owned())]);
            let replies = steps.map(|steps| SqlReplies::from_steps(steps, options.errors));
            return Some(SentRequest { count: 1, replies });
        }
        if options.errors.is_transaction() {
            options.errors = ErrorRule::FailTransaction { is_complete: false };
        }
        // Send BEGIN alone, so that the rows after it can go straight into the copy and need not
        // run twice.
        let count = if unsent[0].class.is_begin() { 1 } else { at };
        Some(self.send(session, &unsent[..count], options))
    }

    /// Asks the session whether it enforces foreign keys. Fails if its transaction has been lost.
    fn has_foreign_keys(&mut self, session: &mut Session) -> Result<bool, SendError> {
        let pragma = [InputStatement::new("PRAGMA foreign_keys".to_owned(), 1)];
        let steps = self.stream.run(&mut session.client, &pragma, ErrorRule::Stop, &[])?;
        let mut is_on = true;
        let read =
            SqlReplies::from_steps(steps, ErrorRule::Stop).read(&mut |_, reply| match reply {
                StatementReply::Rows(rows) => {
                    is_on = rows.values.iter().flatten().all(|value| value.get() != "0");
                    Ok(())
                }
                StatementReply::Failed(error) => Err(error.failure()),
                StatementReply::WriteCounts(_) => Ok(()),
            });
        read.flatten().map(|()| is_on).map_err(SendError::SessionFailed)
    }

    /// Appends statements to the copy, up to one that ends the transaction. COMMIT loads the copy,
    /// ROLLBACK discards it, and a statement that the copy does not accept fails the transaction.
    fn send_to_copy(
        &mut self,
        session: &mut Session,
        mut copy: TransactionCopy,
        unsent: &[InputStatement],
        errors: ErrorRule,
    ) -> SentRequest {
        let done = || HranaOutcome::Done(WriteCounts::default());
        let accepted = unsent.iter().take_while(|stmt| TransactionCopy::accepts(stmt)).count();
        copy.extend(&unsent[..accepted]);
        copy.is_detached = true;
        let mut steps: Vec<_> = std::iter::repeat_with(done).take(accepted).collect();
        self.stream.is_open = accepted == unsent.len();
        // With `EndLine`, the statements are one input line, and only its last statement may end
        // the transaction.
        let may_end = errors != ErrorRule::EndLine || accepted + 1 == unsent.len();
        match unsent.get(accepted).map(|stmt| stmt.class) {
            None => self.stream.copy = Some(copy),
            Some(StatementClass::Rollback) if may_end => steps.push(done()),
            Some(StatementClass::Commit) if may_end => match load(session, copy) {
                Ok(()) => steps.push(done()),
                Err(Failure { status: Status::Refused, text }) => steps.push(self.fail_lost(text)),
                Err(failure) => {
                    let replies = Err(SendError::SessionFailed(failure));
                    return SentRequest { count: accepted + 1, replies };
                }
            },
            Some(_) => steps.push(self.fail_lost(NOT_A_DUMP.to_owned())),
        }
        SentRequest { count: steps.len(), replies: Ok(SqlReplies::from_steps(steps, errors)) }
    }

    /// Returns an error result and marks the transaction as lost, so that its remaining statements
    /// do not run in autocommit mode.
    fn fail_lost(&mut self, message: String) -> HranaOutcome {
        self.stream.has_lost_transaction = true;
        HranaOutcome::Failed(StatementError { message, cause: None })
    }
}

fn load(session: &mut Session, copy: TransactionCopy) -> Result<(), Failure> {
    let text = Rc::new(copy.finish().map_err(spool_failure)?);
    let mut open = || -> io::Result<OpenedBody> {
        Ok((Box::new(SpoolReader::new(Rc::clone(&text))), Some(text.bytes())))
    };
    let call = ClientCall::post("db/load", CallBody::Stream(&mut open), SideEffect::Some);
    let response = session.client.send(call.with_timeout(TimeoutPolicy::Transfer(LOAD_TIMEOUT)))?;
    let body = ResponseBody::from_response(response, SideEffect::Some).map_err(|mut failure| {
        if failure.status == Status::Unauthorised {
            failure.text += "; a dump that writes sqlite_schema needs the permission \"load\"";
        }
        failure
    })?;
    let results = body.results()?;
    let Some((_, message)) = results.failure() else { return Ok(()) };
    // Remove the statement number, which refers to the copy and not to the user's file.
    let message = message.rsplit_once(" (statement ").map_or(message, |(text, _)| text);
    Err(Failure::refused(format!("the dump was not loaded: {message}")))
}
