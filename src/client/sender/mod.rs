//! Sends the user's SQL to the server, for `execute`, `query`, the shell, `script` and `sqlite3`.
//!
//! SQL can reach the server in two ways. A *session* uses Hrana, libSQL's HTTP protocol, and keeps
//! transactions, temporary tables and pragmas between requests, like a SQLite connection. A *plain
//! request* to rqlite's routes (`/db/query`, `/db/execute`, `/db/request`) keeps no such state, but
//! supports read consistency levels, streams its rows, and works with older servers.
//!
//! A command specifies what happens after an error ([`ErrorRule`]) and what its pragmas mean
//! ([`PragmaRule`]). `StatementSender` chooses the way for each request, and returns the results of
//! both in one form.
//!
//! | file        | purpose                                                        |
//! |-------------|----------------------------------------------------------------|
//! | `rules`     | the policies that a command passes in                          |
//! | `plan`      | which statements go into the next request, and by which way    |
//! | `request`   | plain requests                                                 |
//! | `stream`    | the session                                                    |
//! | `replies`   | the common form of results                                     |
//! | `statement` | classifies how a statement affects or depends on a session     |
//! | `pending`   | collects the statements of a request                           |
//! | `stored`    | keeps the INSERTs of a large request on disk                   |
//! | `dump`      | sends a transaction that writes `sqlite_schema` to `/db/load`  |
//! | `copy`      | records the open transaction, in case `dump` needs it          |
//! | `batch`     | builds the body of a plain request                             |
//! | `once`      | retries a write under an idempotency key                       |

mod batch;
mod copy;
mod dump;
mod once;
mod pending;
mod plan;
mod replies;
mod request;
mod rules;
mod statement;
mod stored;
mod stream;

use self::plan::SendMethod;
use self::statement::ForeignKeysScope;
use self::stream::{HranaOutcome, HranaStream};
use super::failure::Failure;
use super::session::Session;

pub(super) use crate::engine::db::nesting::TransactionNesting;
pub(super) use batch::{CODES, SqlBatch};
pub(super) use once::OnceOptions;
pub(super) use pending::{PendingStatements, unfold};
pub(super) use replies::{SendError, SqlReplies};
pub(super) use rules::{ErrorRule, PragmaRule, SendOptions, SqlRoute};
pub(super) use statement::{InputStatement, SessionNeed};

/// The most SQL that a transaction sends in one request. Large requests are preferred, because the
/// server never interrupts a request for another writer. The server needs about three times the
/// size in memory, and refuses more than 256 MiB.
pub(super) const TRANSACTION_BYTES_MAX: usize = 64 << 20;

/// The most statements that a transaction sends in one request. This is the server's default limit.
pub(super) const TRANSACTION_STATEMENTS_MAX: usize = 1_000_000;

pub(super) struct StatementSender {
    /// The client's view of the session. Hrana calls a session a stream.
    pub(super) stream: HranaStream,
    pub(super) pragmas: PragmaRule,
    /// The options of `--once`, which sends a write with an idempotency key.
    once: OnceOptions,
    /// Whether the input's `PRAGMA foreign_keys` is meant for the cluster, judging by the input so
    /// far.
    scope: ForeignKeysScope,
    /// Whether the server has accepted this user's reads only at `/db/query`, and not at
    /// `/db/request`.
    is_reader: bool,
    /// Whether the input has set `PRAGMA writable_schema`.
    is_schema_writable: bool,
    /// The most statements per request. Shrinks when the server rejects a request as too large.
    statements_max: usize,
    /// Replaces `statements_max` under [`ErrorRule::Stop`]. It also shrinks after an SQL error, and
    /// then grows again, because resending all remaining statements after each error would take
    /// quadratic time.
    window: usize,
}

/// The outcome of one request.
pub(super) struct SentRequest {
    /// How many of the given statements this request has consumed.
    pub(super) count: usize,
    pub(super) replies: Result<SqlReplies, SendError>,
}

impl StatementSender {
    pub(super) fn new(pragmas: PragmaRule) -> Self {
        let mut stream = HranaStream::default();
        stream.foreign_keys = (pragmas == PragmaRule::AsSqlite3).then_some(false);
        Self {
            stream,
            pragmas,
            once: OnceOptions::default(),
            scope: ForeignKeysScope::default(),
            is_reader: false,
            is_schema_writable: false,
            statements_max: TRANSACTION_STATEMENTS_MAX,
            window: TRANSACTION_STATEMENTS_MAX,
        }
    }

    /// Applies the options of `--once`.
    pub(super) fn with_key(mut self, once: &OnceOptions) -> Self {
        // An idempotency key covers a single request, so sessions must not be used.
        self.stream.is_unsupported = once.is_on();
        Self { once: once.clone(), ..self }
    }

    pub(super) fn begin_input(&mut self) {
        self.scope = ForeignKeysScope::default();
    }

    /// Records the next statement of the input, and returns whether it should be sent.
    pub(super) fn admit(&mut self, statement: &InputStatement) -> bool {
        self.scope.update(statement);
        !self.pragmas.skips(statement)
    }

    /// Records that the input contains a dot-command, so that its `PRAGMA foreign_keys` applies
    /// only to this input.
    pub(super) fn record_command(&mut self) {
        self.scope = ForeignKeysScope::ForInput;
    }

    /// If the input consisted only of `PRAGMA foreign_keys`, applies that setting to the whole
    /// cluster and tells the user.
    pub(super) fn end_input(&mut self, session: &mut Session) -> Result<(), Failure> {
        let ForeignKeysScope::ForCluster(is_on) = self.scope else { return Ok(()) };
        request::set_cluster_keys(session, is_on)?;
        let word = if is_on { "on" } else { "off" };
        session.terminal.remark(format!("foreign keys are now {word} for the whole cluster"));
        Ok(())
    }

    /// Sends one request with as many statements from the start of `unsent` as fit.
    pub(super) fn send(
        &mut self,
        session: &mut Session,
        unsent: &[InputStatement],
        options: SendOptions<'_>,
    ) -> SentRequest {
        (self.stream.has_lost_transaction, self.stream.stored_rows_done) = (false, 0);
        let max_count = if options.errors == ErrorRule::Stop { self.window } else { usize::MAX };
        let unsent = &unsent[..unsent.len().min(max_count)];
        if let Some(sent) = self.send_as_dump(session, unsent, options) {
            return sent;
        }
        let (way, count) = plan::next_request(&self.stream, unsent, self.pragmas, options);
        let statements = &unsent[..count];
        let replies = match way {
            SendMethod::Session => return self.send_in_session(session, statements, options),
            SendMethod::Request if statements.iter().any(|stmt| stmt.stored.is_some()) => {
                Err(SendError::Folded)
            }
            SendMethod::Request => self.send_as_request(session, statements, options),
            SendMethod::Text => self.send_as_text(session, statements, options),
            SendMethod::Cluster => self.set_cluster_and_session(session, statements, options),
            SendMethod::NoSession => Err(SendError::NoSessions),
            SendMethod::LatePragma(line) => {
                let text = "with --transaction, a file with dot-commands or this large must set \
                            PRAGMA foreign_keys before BEGIN and all other statements; nothing of \
                            it was done";
                Err(SendError::Unsendable(line, Failure::refused(text)))
            }
            SendMethod::Unfinished => {
                Err(SendError::Unsendable(unsent[count - 1].line, self.too_long()))
            }
        };
        SentRequest { count, replies }
    }

    /// Whether the transaction that begins with these statements cannot be sent in parts.
    pub(super) fn needs_one_request(&self, unsent: &[InputStatement], is_complete: bool) -> bool {
        self.stream.is_unsupported
            || plan::late_pragma_line(&self.stream, unsent, is_complete).is_some()
    }

    /// Rolls back the session's transaction, if one is open.
    pub(super) fn roll_back(&mut self, session: &mut Session) -> Result<(), SendError> {
        if self.stream.copy.take().is_some_and(|copy| copy.is_detached) {
            self.stream.is_open = false;
        } else if self.stream.is_open {
            let rollback = [InputStatement::new("ROLLBACK".to_owned(), 1)];
            self.stream.run(&mut session.client, &rollback, ErrorRule::Stop, &[])?;
        }
        Ok(())
    }

    fn send_in_session(
        &mut self,
        session: &mut Session,
        statements: &[InputStatement],
        SendOptions { errors, url_parameters, .. }: SendOptions<'_>,
    ) -> SentRequest {
        let (is_line, stops) = (errors == ErrorRule::EndLine, errors == ErrorRule::Stop);
        let limit = if stops { &mut self.window } else { &mut self.statements_max };
        loop {
            let count = if is_line { statements.len() } else { statements.len().min(*limit) };
            match self.stream.run(&mut session.client, &statements[..count], errors, url_parameters)
            {
                Err(SendError::TooLarge(_)) if count > 1 && !is_line => *limit = count / 2,
                Err(SendError::TooLarge(_)) if statements[0].count() > 1 => {
                    *limit = statements[0].count() / 2;
                    return SentRequest { count, replies: Err(SendError::Folded) };
                }
                Err(error) => return SentRequest { count, replies: Err(error) },
                Ok(steps) => {
                    if stops && matches!(steps.last(), Some(HranaOutcome::Failed(_))) {
                        *limit = steps.len();
                    } else if stops && count == *limit {
                        *limit = (2 * count).min(TRANSACTION_STATEMENTS_MAX);
                    }
                    let count = steps.len();
                    return SentRequest {
                        count,
                        replies: Ok(SqlReplies::from_steps(steps, errors)),
                    };
                }
            }
        }
    }

    fn set_cluster_and_session(
        &mut self,
        session: &mut Session,
        pragma: &[InputStatement],
        options: SendOptions<'_>,
    ) -> Result<SqlReplies, SendError> {
        let replies = self.send_as_text(session, pragma, options)?;
        // A session keeps the setting that the cluster had when it began, so update it too.
        if self.stream.has_begun() {
            self.stream.run(&mut session.client, pragma, ErrorRule::Stop, &[])?;
        }
        Ok(replies)
    }

    /// Returns the failure for a transaction that must be a single request, but does not fit into
    /// one.
    fn too_long(&self) -> Failure {
        let reason = if self.once.is_on() {
            "--once needs a single request"
        } else {
            "this server has no sessions"
        };
        Failure::refused(format!(
            "{reason}, and a transaction with dot-commands or of more than {} MiB does not fit one \
             request, so nothing of it was sent: `quorlite restore FILE` runs a file of any size, \
             all of it or nothing",
            TRANSACTION_BYTES_MAX >> 20
        ))
    }
}
