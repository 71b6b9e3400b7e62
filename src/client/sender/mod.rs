//! Sends the user's SQL to the server. `client::runner` decides what to send, and when.
//!
//! SQL reaches the server in three ways:
//!
//! * A *session* uses Hrana, libSQL's HTTP protocol, and keeps transactions, temporary tables and
//!   pragmas between requests, like a SQLite connection. This is the default.
//! * A *plain request* to rqlite's routes (`/db/query`, `/db/execute`, `/db/request`) keeps no
//!   state, but has a read consistency level, streams its rows, and can carry an idempotency key.
//!   It is used for a query that does not depend on the session, and for a whole input.
//! * A *load* runs a transaction that writes `sqlite_schema`, which nothing else may do.
//!
//! | file        | purpose                                                        |
//! |-------------|----------------------------------------------------------------|
//! | `statement` | classifies how a statement affects or depends on a session     |
//! | `pending`   | holds the statements that are not sent yet                     |
//! | `stream`    | the session                                                    |
//! | `request`   | plain requests                                                 |
//! | `batch`     | builds the body of a plain request                             |
//! | `once`      | retries a plain request under an idempotency key               |
//! | `load`      | loads                                                          |
//! | `replies`   | the results of all three, in one form                          |

mod batch;
mod load;
mod once;
pub(super) mod parts;
mod pending;
mod replies;
mod request;
pub(super) mod results;
mod statement;
mod stream;

use self::load::TransactionCopy;
use self::replies::StepOutcome;
use self::stream::{HranaStream, StepRules};
use super::session::Session;

pub(super) use batch::{CODES, SqlBatch};
pub(super) use once::OnceOptions;
pub(super) use pending::{PendingStatement, PendingStatements, TransactionRole};
pub(super) use replies::{SendError, SentRequest, SqlReplies};
pub(super) use request::{PlainSender, SendOptions, SqlRoute};
pub(super) use statement::{InputStatement, StatementKind};

/// The most SQL in one request. Large requests are preferred, because the server never interrupts a
/// request for another writer. The server needs about three times the size in memory, and refuses
/// more than 256 MiB.
pub(super) const REQUEST_BYTES_MAX: usize = 64 << 20;

/// The most statements in one request. This is the server's default limit.
pub(super) const REQUEST_STATEMENTS_MAX: usize = 1_000_000;

/// The most INSERTs in a request outside a transaction. Larger requests are no faster.
pub(super) const AUTOCOMMIT_STATEMENTS_MAX: usize = 256;

/// The most writes in a series. Those that the server has skipped are sent again.
const SERIES_STATEMENTS_MAX: usize = 64;

/// Fewer pending statements form no series. It would save little time, and the failure of a whole
/// request could no longer be traced to one line.
const SERIES_INPUT_MIN: usize = 16;

#[derive(Default)]
pub(super) struct StatementSender {
    /// The client's view of the session. Hrana calls a session a stream.
    pub(super) stream: HranaStream,
    pub(super) plain: PlainSender,
    /// Whether each INSERT needs its own row count, so that several cannot share a step.
    pub(super) needs_counts: bool,
    /// The SQL of the open transaction, for as long as a load could run it instead.
    copy: Option<TransactionCopy>,
    /// The most statements per request, once the server has rejected a request as too large.
    statements_max: Option<usize>,
    /// Limits the requests of a transaction that continues after an error, and grows again with
    /// each success. Resending all remaining statements after each error would take quadratic time.
    window: Option<usize>,
}

impl StatementSender {
    /// Sends one request with as many of the first pending statements as belong together: one
    /// transaction, a run of INSERTs, a series of writes, or one other statement.
    pub(super) fn send(
        &mut self,
        session: &mut Session,
        pending: &PendingStatements,
        options: &SendOptions,
    ) -> SentRequest {
        (self.stream.has_lost_transaction, self.stream.has_killed_several) = (false, false);
        let limit = self.window.into_iter().chain(self.statements_max).min();
        let run = next_run(pending, limit.unwrap_or(usize::MAX));
        if self.copy.as_ref().is_some_and(TransactionCopy::is_detached)
            || run.iter().any(|statement| statement.kind == StatementKind::SchemaWrite)
        {
            self.send_to_load(session, pending, run.len())
        } else if self.stream.can_run_outside(run[0].kind) {
            self.plain.send(session, pending, 1, options, None)
        } else {
            self.send_in_session(session, pending, run.len(), options)
        }
    }

    /// Rolls back the transaction, if one is open.
    pub(super) fn roll_back(&mut self, session: &mut Session) -> Result<(), SendError> {
        if self.copy.take().is_some_and(|copy| copy.is_detached()) {
            self.stream.is_open = false;
        } else if self.stream.is_open {
            let rollback = PendingStatements::from_statements(&[InputStatement::new(
                "ROLLBACK".to_owned(),
                1,
            )]);
            let rollback = rollback.map_err(SendError::SessionFailed)?;
            self.stream.run(&mut session.client, &rollback, 1, StepRules::default())?;
        }
        Ok(())
    }

    /// Ends the session, which rolls its transaction back. The next request begins a new one.
    pub(super) fn close(&mut self, session: &mut Session) {
        self.copy = None;
        self.stream.close(&mut session.client);
    }

    fn send_in_session(
        &mut self,
        session: &mut Session,
        pending: &PendingStatements,
        mut count: usize,
        options: &SendOptions,
    ) -> SentRequest {
        let SendOptions { continues, url_parameters, .. } = options;
        let is_timed = url_parameters.iter().any(|parameter| parameter == "timings");
        let may_share = !(*continues || is_timed || self.needs_counts);
        let is_series = is_series(&pending.list()[..count]);
        let rules = StepRules { continues: *continues, may_share, is_series, url_parameters };
        let (copy, start) = self.take_copy(pending.list()[0]);
        let steps = loop {
            match self.stream.run(&mut session.client, pending, count, rules) {
                Err(SendError::TooLarge(_)) if count > 1 => {
                    count /= 2;
                    self.statements_max = Some(count);
                }
                Err(error) => return SentRequest { count, replies: Err(error) },
                Ok(steps) => break steps,
            }
        };
        let count = steps.last().map_or(count, |(index, _)| index + 1);
        let has_failed = steps.iter().any(|(_, step)| matches!(step, StepOutcome::Failed(_)));
        self.window = match self.window {
            _ if !self.stream.is_open || *continues => None,
            _ if has_failed => Some(count),
            window => window.map(|window| window.max(2 * count)),
        };
        let is_loadable = pending.list()[start..count].iter().all(|next| next.is_loadable);
        self.copy = copy.filter(|_| self.stream.is_open && !has_failed && is_loadable);
        if let Some(copy) = &mut self.copy {
            copy.extend(pending, start..count);
        }
        SentRequest { count, replies: Ok(SqlReplies::from_steps(steps)) }
    }
}

/// Returns the first pending statements that may share a request, which are at most `limit`.
fn next_run(pending: &PendingStatements, limit: usize) -> &[PendingStatement] {
    let unsent = &pending.list()[..pending.list().len().min(limit)];
    let is_insert = |at: usize| {
        let next = unsent.get(at);
        next.is_some_and(|next| next.may_share_request() && next.kind == StatementKind::PlainInsert)
    };
    let begins_inserts = |at: usize| is_insert(at) && is_insert(at + 1);
    let count = if unsent[0].role != TransactionRole::Outside {
        let end = unsent.iter().position(|next| next.role == TransactionRole::End);
        end.map_or(unsent.len(), |end| end + 1)
    } else if begins_inserts(0) {
        (0..AUTOCOMMIT_STATEMENTS_MAX).take_while(|at| is_insert(*at)).count()
    } else if pending.pushed() >= SERIES_INPUT_MIN {
        let is_in_series = |at: &usize| unsent[*at].may_share_request() && !begins_inserts(*at);
        (0..unsent.len().min(SERIES_STATEMENTS_MAX)).take_while(is_in_series).count().max(1)
    } else {
        1
    };
    &unsent[..count]
}

/// Whether a result of [`next_run`] is a series: writes that each get their own log entry. The
/// server ends a series after a few milliseconds, so `--http-timeout` still covers at most one slow
/// statement. Consecutive INSERTs are quick, and share an entry instead.
fn is_series(run: &[PendingStatement]) -> bool {
    run.len() > 1
        && run.iter().any(|next| next.may_share_request() && next.kind == StatementKind::PlainWrite)
}
