//! Runs SQL text for `execute`, `script`, `sqlite3` and the shell in all its modes, so that the
//! same file means the same in each of them.
//!
//! A command reads its input into statements, and adds them to a [`Runner`]. The runner follows the
//! input's transactions, collects statements into requests, has `client::sender` send them, and
//! applies the rules for errors. The command's [`Frontend`] supplies only the dot-commands, the
//! output and the wording of errors.
//!
//! # Invariants
//!
//! * Nothing runs after an error, unless `keeps_going` is set.
//! * Even then, nothing runs after the loss of a transaction or session, because later statements
//!   may rely on it. Only the prompt and `quorlite sqlite3` continue: see [`TransactionRule`].
//! * An input that ends inside its own transaction commits nothing of it.
//!
//! | file       | purpose                                                      |
//! |------------|--------------------------------------------------------------|
//! | `input`    | the file, pipe or argument that is running                   |
//! | `reader`   | splits a file or pipe into statements and dot-commands       |
//! | `lines`    | finds the end of a statement that has no semicolon           |
//! | `intake`   | follows transactions, and decides when statements are sent   |
//! | `wrapper`  | `--transaction`, which makes the whole input one transaction |
//! | `unused`   | refuses an input that only creates state, and then drops it  |
//! | `outcomes` | sends the statements, and handles their results and errors   |

mod input;
mod intake;
mod lines;
mod outcomes;
mod reader;
pub(super) mod sql_text;
pub(super) mod statement_limit;
mod unused;
mod wrapper;

use std::io::{self, Write as _};

use self::wrapper::Wrapper;
use super::failure::{Failure, Status};
use super::output::Printer;
use super::sender::results::{Rows, WriteCounts};
use super::sender::{
    OnceOptions, PendingStatement, PendingStatements, SendOptions, StatementSender,
};
use super::session::Session;
use super::signals::cancel;
use super::terminal::print_error;
use crate::engine::sql::lost_state::RequestScan;
use crate::engine::sql::nesting::TransactionNesting;

pub(super) use input::Input;
pub(super) use lines::{may_be_command, outermost};
pub(super) use reader::{InputItem, ItemKind, Syntax, unreadable};

/// What distinguishes the commands that run SQL text.
pub(super) trait Frontend: Sized {
    /// Whether the command can continue after any failure, if necessary in a new session. Others
    /// continue only after an SQL error or a refusal.
    const IS_RESUMABLE: bool = false;

    /// Prints rows, or one part of them.
    fn print_rows(
        runner: &mut Runner<'_, Self>,
        printer: &mut Printer,
        statement: PendingStatement,
        rows: &Rows<'_>,
    ) -> Result<(), Failure>;

    /// Prints the result of a statement without rows.
    fn print_counts(
        runner: &mut Runner<'_, Self>,
        statement: PendingStatement,
        counts: WriteCounts,
    ) -> Result<(), Failure>;

    /// Adds to an error's message where it occurred.
    fn locate(runner: &Runner<'_, Self>, error: &mut RunError, place: ErrorPlace);

    /// Prints an error after which the input continues.
    fn report(runner: &mut Runner<'_, Self>, error: RunError) -> Result<(), Failure> {
        runner.session.output.flush()?;
        print_error(error);
        Ok(())
    }

    /// Called for a statement that is not sent, because its transaction has failed.
    fn skip(_: &mut Runner<'_, Self>, _: PendingStatement) -> RunResult {
        Ok(())
    }

    /// Called after each request, with the statements that have succeeded.
    fn record(_: &mut Runner<'_, Self>, _succeeded: &[PendingStatement], _has_failed: bool) {}
}

/// A frontend whose input has dot-commands.
pub(super) trait Interpreter: Frontend {
    /// Runs an item, or adds it for a later request. The end of an input counts as a `Pause`.
    fn run_item(runner: &mut Runner<'_, Self>, item: InputItem) -> RunResult;
}

/// What an error does to an open transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum TransactionRule {
    /// It is rolled back, and the input ends.
    #[default]
    Stop,
    /// It is rolled back, and what a person has typed for it is skipped.
    Skip,
    /// It stays open if it can, because a person has seen the error and decides.
    Keep,
    /// SQLite decides, and the input continues in either case. A loss that cannot happen with a
    /// local file ends the input.
    AsSqlite3,
}

/// Whether the input runs in a session, or is collected and sent as one plain request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Delivery {
    #[default]
    Session,
    /// One request, which is one log entry, unless the input turns out to need more.
    RequestIfItFits,
    /// One request, for the sake of this feature.
    Request(&'static str),
}

/// The error of a statement or a dot-command.
#[derive(Debug, thiserror::Error)]
pub(super) enum RunError {
    #[error(transparent)]
    Sql(Failure),
    #[error(transparent)]
    Other(#[from] Failure),
}

pub(super) type RunResult = Result<(), RunError>;

/// Where in the input an error has occurred.
#[derive(Clone, Copy)]
pub(super) struct ErrorPlace {
    pub(super) line: u64,
    /// Differs from `line` if a request with several statements has failed as a whole.
    pub(super) last_line: u64,
    /// Whether the error rolls back a transaction.
    pub(super) is_undone: bool,
}

/// The state of a command that runs SQL text.
pub(super) struct Runner<'s, F> {
    pub(super) front: F,
    pub(super) session: &'s mut Session,
    pub(super) sender: StatementSender,
    pub(super) send_options: SendOptions,
    pub(super) input: Input,
    pub(super) delivery: Delivery,
    /// Whether the input continues after an error.
    pub(super) keeps_going: bool,
    pub(super) transaction_rule: TransactionRule,
    /// The exit status for the errors that have only been reported.
    pub(super) reported: Option<Status>,
    /// The sequence number of a queued write.
    pub(super) sequence_number: Option<i64>,
    pub(super) pending: PendingStatements,
    /// If set, the input fails unless it does more than create state. Cleared once it has.
    pub(super) unused_state: Option<RequestScan>,
    /// Set with `--transaction`.
    wrapper: Option<Wrapper>,
    /// The transaction that the statements added so far have opened, and the line of its BEGIN.
    nesting: TransactionNesting,
    transaction_line: u64,
    /// Whether the input has set `PRAGMA writable_schema`.
    is_schema_writable: bool,
    /// At the prompt: whether a transaction has failed, so that statements are skipped to its end.
    is_skipping: bool,
    /// Whether the last statement has failed, so that those joined to it are skipped.
    skips_line: bool,
    /// Whether an error is ending the input. It has been handled, and only needs to be passed on.
    has_stopped: bool,
}

impl<'s, F: Frontend> Runner<'s, F> {
    pub(super) fn new(session: &'s mut Session, front: F) -> Self {
        Runner {
            front,
            session,
            sender: StatementSender::default(),
            send_options: SendOptions::default(),
            input: Input::default(),
            delivery: Delivery::default(),
            keeps_going: false,
            transaction_rule: TransactionRule::default(),
            reported: None,
            sequence_number: None,
            pending: PendingStatements::default(),
            unused_state: None,
            wrapper: None,
            nesting: TransactionNesting::default(),
            transaction_line: 1,
            is_schema_writable: false,
            is_skipping: false,
            skips_line: false,
            has_stopped: false,
        }
    }

    /// Applies the options of `--once`. An idempotency key covers a single request.
    pub(super) fn use_key(&mut self, once: &OnceOptions) {
        self.sender.plain.once = once.clone();
        if once.is_on() {
            self.delivery = Delivery::Request("--once");
        }
    }

    /// Whether the input has begun a transaction and not ended it. It may have failed.
    pub(super) fn is_in_transaction(&self) -> bool {
        self.nesting.is_open() || self.is_skipping
    }

    /// Ends the session, which rolls back an open transaction. Returns the outcome of the command,
    /// given that of its input.
    pub(super) fn finish(&mut self, result: RunResult) -> Result<(), Failure> {
        self.sender.close(self.session);
        result?;
        self.reported
            .map_or_else(|| self.refuse_unused_state(), |status| Err(Failure::silent(status)))
    }
}

impl<F: Interpreter> Runner<'_, F> {
    /// Runs `input` to its end, and then returns to the input that was running.
    pub(super) fn run(&mut self, input: Input) -> RunResult {
        let outer = std::mem::replace(&mut self.input, input);
        let result = self.run_items();
        self.input = outer;
        result
    }

    fn run_items(&mut self) -> RunResult {
        loop {
            match self.input.next() {
                Ok(Some(item)) => {
                    cancel::check()?;
                    F::run_item(self, item)?;
                }
                end => {
                    let pause = InputItem { kind: ItemKind::Pause, text: String::new(), line: 1 };
                    return F::run_item(self, pause).and(end.map(drop).map_err(RunError::Other));
                }
            }
        }
    }
}

impl TransactionRule {
    fn rolls_back(self) -> bool {
        matches!(self, Self::Stop | Self::Skip)
    }
}

impl ErrorPlace {
    pub(super) fn at(line: u64) -> Self {
        Self { line, last_line: line, is_undone: false }
    }
}

impl RunError {
    pub(super) fn failure(&mut self) -> &mut Failure {
        let (RunError::Sql(failure) | RunError::Other(failure)) = self;
        failure
    }
}

impl From<io::Error> for RunError {
    fn from(error: io::Error) -> RunError {
        RunError::Other(error.into())
    }
}

impl From<RunError> for Failure {
    fn from(error: RunError) -> Failure {
        let (RunError::Sql(failure) | RunError::Other(failure)) = error;
        failure
    }
}
