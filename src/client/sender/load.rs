//! Runs a transaction that writes `sqlite_schema`, as a dump does to create a virtual table.
//!
//! Only `/db/load` may write that table and the shadow tables of virtual tables, but such a write
//! appears midway through its transaction, when the session may already have run the beginning. The
//! sender therefore keeps a [`TransactionCopy`] of each open transaction. At the first write of the
//! schema, it rolls the session back, and appends the remaining statements to the copy alone. At
//! COMMIT, the copy goes to `/db/load`, which applies it atomically.

use std::io::{self, Write as _};
use std::ops::Range;
use std::rc::Rc;

use super::StatementSender;
use super::pending::{PendingStatement, PendingStatements};
use super::replies::{SendError, SentRequest, StepOutcome};
use super::statement::StatementKind;
use crate::client::connection::{CallBody, ClientCall, OpenedBody, SideEffect, TimeoutPolicy};
use crate::client::failure::{Failure, Status};
use crate::client::restore::upload::LOAD_TIMEOUT;
use crate::client::sender::results::{ResponseBody, StatementError, WriteCounts};
use crate::client::session::Session;
use crate::client::temporary::spool::{Spool, SpoolReader, spool_failure};
use crate::engine::sql::class::StatementClass;
use crate::engine::sql::schema_sql::terminator;

const NOT_A_DUMP: &str = "the schema can be written directly only in the transaction of a dump, \
                          which has no errors or queries: load the dump with `quorlite restore`";

pub(super) struct TransactionCopy {
    /// The SQL for `/db/load`. Most transactions never need it, so an error is kept for later.
    text: io::Result<Spool>,
    /// Whether the session has rolled the transaction back, so that it exists only in this copy.
    is_detached: bool,
}

impl TransactionCopy {
    pub(super) fn is_detached(&self) -> bool {
        self.is_detached
    }

    /// Appends the statements in `range` of the pending list.
    pub(super) fn extend(&mut self, pending: &PendingStatements, range: Range<usize>) {
        let (Ok(text), mut reader) = (&mut self.text, pending.reader()) else { return };
        let (before, statements) = pending.list()[..range.end].split_at(range.start);
        let written = reader.read(before).and_then(|_| {
            statements.iter().try_for_each(|next| {
                let sql = reader.read(&[*next])?;
                // The line feed tells the server that the line ends need no conversion.
                match (next.class, next.kind) {
                    // A session ignores this pragma in a transaction, but a load would obey it.
                    (StatementClass::ForeignKeys(_), _) => {}
                    (_, StatementKind::PlainInsert) => writeln!(text, "{sql}")?,
                    _ => writeln!(text, "{sql}{}", terminator(&sql))?,
                }
                text.check_space()
            })
        });
        if let Err(error) = written {
            self.text = Err(error);
        }
    }

    fn load(self, session: &mut Session) -> Result<(), Failure> {
        let text = self.text.and_then(|mut text| writeln!(text, "COMMIT;").map(|()| text));
        let text = Rc::new(text.map_err(spool_failure)?);
        let mut open = || -> io::Result<OpenedBody> {
            Ok((Box::new(SpoolReader::new(Rc::clone(&text))), Some(text.bytes())))
        };
        let call =
            ClientCall::post("db/load?plain_write", CallBody::Stream(&mut open), SideEffect::Some);
        let response =
            session.client.send(call.with_timeout(TimeoutPolicy::Transfer(LOAD_TIMEOUT)))?;
        let body = ResponseBody::from_load(response).map_err(|mut failure| {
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
}

impl StatementSender {
    /// Takes the copy of the open transaction, or begins one if `first` is a BEGIN. Also returns
    /// how many statements that accounts for.
    pub(super) fn take_copy(
        &mut self,
        first: PendingStatement,
    ) -> (Option<TransactionCopy>, usize) {
        let begins = matches!(first.class, StatementClass::Begin | StatementClass::BeginToWrite);
        // A load would not see the session's temporary objects and pragmas.
        if !begins || self.stream.is_open || self.stream.has_state {
            return (self.copy.take(), 0);
        }
        let text = format!("{}BEGIN;\n", self.stream.keys_pragma().unwrap_or_default());
        let text = Ok(Spool::from_bytes(text.into_bytes()));
        (Some(TransactionCopy { text, is_detached: false }), 1)
    }

    /// Appends the first `count` pending statements to the copy. COMMIT loads the copy, ROLLBACK
    /// discards it, and a statement that a load cannot run fails the transaction.
    pub(super) fn send_to_load(
        &mut self,
        session: &mut Session,
        pending: &PendingStatements,
        count: usize,
    ) -> SentRequest {
        let run = &pending.list()[..count];
        let (copy, start) = self.take_copy(run[0]);
        let end = start + run[start..].iter().take_while(|next| next.is_loadable).count();
        let write = run.iter().position(|next| next.kind == StatementKind::SchemaWrite);
        let Some(mut copy) = copy.filter(|copy| copy.is_detached || write < Some(end)) else {
            return self.fail_lost(write.unwrap_or(0), NOT_A_DUMP.to_owned());
        };
        if !copy.is_detached
            && let Err(error) = self.roll_back(session)
        {
            return SentRequest { count, replies: Err(error) };
        }
        copy.is_detached = true;
        copy.extend(pending, start..end);
        self.stream.is_open = end == count;
        match run.get(end).map(|last| last.class) {
            None => self.copy = Some(copy),
            Some(StatementClass::Rollback) => {}
            Some(StatementClass::Commit) => match copy.load(session) {
                Ok(()) => {}
                Err(Failure { status: Status::Refused, text, .. }) => {
                    return self.fail_lost(end, text);
                }
                Err(failure) => {
                    return SentRequest { count, replies: Err(SendError::SessionFailed(failure)) };
                }
            },
            Some(_) => return self.fail_lost(end, NOT_A_DUMP.to_owned()),
        }
        SentRequest::ending_with(end.min(count - 1), StepOutcome::Done(WriteCounts::default()))
    }

    /// Fails the statement at `index` and marks the transaction as lost, so that its remaining
    /// statements do not run in autocommit mode.
    fn fail_lost(&mut self, index: usize, message: String) -> SentRequest {
        self.stream.has_lost_transaction = true;
        SentRequest::ending_with(
            index,
            StepOutcome::Failed(StatementError { message, cause: None }),
        )
    }
}
