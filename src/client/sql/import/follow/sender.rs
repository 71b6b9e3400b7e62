//! Sends the rows of `import --follow` so that each is stored exactly once, however often its
//! request is repeated.
//!
//! Each request is a transaction. Its first statements, the *guards*, check and advance a record of
//! the import's progress, and the rows follow. If the server rejects a row, the request is split in
//! half and each half is sent separately, until the bad row is isolated and reported.
//!
//! Any two requests either share no line, or one contains all lines of the other. A delayed attempt
//! therefore does no harm, and correctness does not depend on a clock.

use std::ops::{Range, RangeInclusive};
use std::time::Instant;

use super::fit::FitWatch;
use super::outage::Outage;
use super::requests::{TransactionResult, post};
use crate::client::failure::{Failure, Status};
use crate::client::sender::results::StatementError;
use crate::client::session::Session;
use crate::client::sql::import::options::ImportCommand;
use crate::client::sql::import::pipe::Pipe;
use crate::client::sql::import::wire::{RowPlace, Rows};
use crate::client::terminal;
use crate::common::util::sql_cause::SqlCause;

/// The maximum number of rows in one request, unless `--batch` is given. At this size, other writes
/// wait for the request only briefly.
const REQUEST_ROWS_MAX: u32 = 1000;

/// A request is complete once its SQL exceeds this size, which even the smallest node accepts.
const REQUEST_BYTES_MAX: usize = 256 << 10;

/// Records which lines are stored, as a row in the cluster's table of idempotency keys. Because it
/// is in that table, a restore sets it back together with the data, and `revert` leaves it alone.
pub(super) trait ProgressRecord {
    /// Returns the guards for the request that stores `lines`, which belong to some of the rows at
    /// `places`. A guard fails by writing NULL into a NOT NULL column.
    fn guards(
        &mut self,
        session: &mut Session,
        lines: RangeInclusive<u64>,
        places: &[RowPlace],
    ) -> Result<Vec<String>, Failure>;

    /// Interprets the failure of the guard with index `guard`. `may_be_stored` is true if an
    /// earlier attempt for these lines has an unknown outcome. Returns `None` if the request should
    /// be sent again.
    fn explain(&mut self, guard: usize, may_be_stored: bool) -> Option<Delivery>;

    /// Records that the latest request, which ends with `line`, is stored.
    fn advance(&mut self, line: u64);
}

/// The outcome of a request.
pub(super) enum Delivery {
    Stored,
    /// The outcome cannot be determined, because a response was lost and the progress record is
    /// gone.
    Unknown,
    /// The progress record now specifies a different position, from which reading must continue.
    Moved,
    /// Nothing was stored, because the server rejected a row with this message.
    BadRow(String),
}

/// Sends the rows of one import.
pub(super) struct OnceSender<'i> {
    import: &'i ImportCommand,
    pipe: &'i Pipe,
    /// The rows that wait to be sent.
    pub(super) rows: Rows,
    /// How many of `rows.setup` have run. They are kept in case the table disappears.
    setup_done: usize,
    /// Detects that no line fits the table.
    fit: FitWatch,
}

impl<'i> OnceSender<'i> {
    pub(super) fn new(import: &'i ImportCommand, pipe: &'i Pipe) -> Self {
        let rows = Rows::new(import.batch.unwrap_or(REQUEST_ROWS_MAX), REQUEST_BYTES_MAX);
        Self { import, pipe, rows, setup_done: 0, fit: FitWatch::default() }
    }

    /// Stores each row, or reports why it was not stored, and returns their places. Stops and
    /// returns `None` if the progress record has moved (`Delivery::Moved`).
    pub(super) fn send(
        &mut self,
        session: &mut Session,
        record: &mut dyn ProgressRecord,
        name: &str,
    ) -> Result<Option<Vec<RowPlace>>, Failure> {
        let places = self.rows.places.clone();
        let mut parts = Vec::from_iter((!places.is_empty()).then_some(0..places.len()));
        while let Some(part) = parts.pop() {
            let (count, RowPlace { line, last_line, .. }) =
                (part.len() as u64, places[part.end - 1]);
            let stored = match self.deliver(session, record, &part)? {
                Delivery::Stored => {
                    record.advance(last_line);
                    (self.fit.has_fitted, self.setup_done) = (true, self.rows.setup.len());
                    count
                }
                Delivery::Moved => {
                    self.rows.clear();
                    return Ok(None);
                }
                Delivery::BadRow(_) if count > 1 => {
                    let middle = part.start + part.len() / 2;
                    parts.extend([middle..part.end, part.start..middle]);
                    continue;
                }
                Delivery::BadRow(reason) => {
                    // A duplicate counts as fitting the table, because a writer may begin by
                    // repeating all its old lines and rely on a unique column to reject them.
                    self.fit.has_fitted |= reason.starts_with("UNIQUE constraint failed");
                    let sql = self.rows.statement(part.start);
                    self.pipe.leave_out(&format!("{name}:{line}: {reason}: {sql}"));
                    0
                }
                Delivery::Unknown => {
                    terminal::print_error(
                        "it is unknown whether these rows are stored: the response was lost, and \
                         their key has since expired or been removed by a restore. Check, and run \
                         what is missing:",
                    );
                    for index in part {
                        let (line, sql) = (places[index].line, self.rows.statement(index));
                        terminal::warn(format_args!("{sql} -- {name}:{line}"));
                    }
                    self.pipe.state().counts.unknown += count;
                    0
                }
            };
            self.pipe.settle(last_line, stored);
        }
        self.rows.clear();
        Ok(Some(places))
    }

    /// Runs the CREATE TABLE of `--create`, if no row has done that.
    pub(super) fn create_table(&self, session: &mut Session) -> Result<(), Failure> {
        if self.setup_done > 0 {
            return Ok(());
        }
        let Some(sql) = self.rows.setup.first() else {
            return Ok(());
        };
        match post(session, &[sql], None)? {
            TransactionResult::Committed => Ok(()),
            TransactionResult::Failed(_, StatementError { message, .. })
            | TransactionResult::TooLarge(message) => Err(Failure::refused(message)),
        }
    }

    /// Forgets the statements of `--create`, because a new parser generates its own.
    pub(super) fn clear_setup(&mut self) {
        self.rows.setup.clear();
        self.setup_done = 0;
    }

    /// Whether any line has fitted the table so far.
    pub(super) fn has_fitted(&self) -> bool {
        self.fit.has_fitted
    }

    /// Fails if the lines so far show that none will fit.
    pub(super) fn check_fit(&mut self) -> Result<(), Failure> {
        let (bad, import) = (self.pipe.state().counts.bad, self.import);
        if !self.fit.is_hopeless(bad, Instant::now()) {
            return Ok(());
        }
        Err(Failure::bad_file(format!(
            "no line of {} fits the table {}: see the reasons above, and check --no-header, \
             --columns and --separator",
            import.input_name(),
            import.table
        )))
    }

    /// Repeats the request for the rows `part` until it has an outcome, waiting out any outage.
    fn deliver(
        &mut self,
        session: &mut Session,
        record: &mut dyn ProgressRecord,
        part: &Range<usize>,
    ) -> Result<Delivery, Failure> {
        let mut outage = Outage::default();
        loop {
            self.pipe.check_grace()?;
            let may_be_stored =
                self.pipe.state().counts.unconfirmed >= self.rows.places[part.start].line;
            let has_worked = self.pipe.state().counts.stored > 0;
            match self.attempt(session, record, part) {
                Ok(None) => {}
                Ok(Some(delivery)) => {
                    outage.end(self.pipe);
                    return Ok(delivery);
                }
                Err(error) if error.is_killed() || error.status == Status::Usage => {
                    return Err(error);
                }
                // A refusal at the start is a mistake in the command. After a later refusal the
                // import waits, because the operator can fix the cause.
                Err(error) if error.is_retryable() || has_worked || may_be_stored => {
                    outage.wait(session, self.pipe, &error)?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Sends the request once. Returns `None` if it should be rebuilt and sent again immediately.
    fn attempt(
        &mut self,
        session: &mut Session,
        record: &mut dyn ProgressRecord,
        part: &Range<usize>,
    ) -> Result<Option<Delivery>, Failure> {
        let places = &self.rows.places;
        let (first, last) = (places[part.start].line, places[part.end - 1].last_line);
        let guards = record.guards(session, first..=last, places)?;
        let setup = &self.rows.setup[self.setup_done..];
        let mut statements: Vec<&str> = guards.iter().chain(setup).map(String::as_str).collect();
        let first_row = statements.len();
        statements.extend(part.clone().map(|index| self.rows.statement(index)));

        let earlier_unconfirmed = self.pipe.state().counts.unconfirmed;
        self.pipe.state().counts.unconfirmed = earlier_unconfirmed.max(last);
        let result = post(session, &statements, None);
        self.pipe.state().counts.unconfirmed = match &result {
            Err(Failure { status: Status::Unknown, .. }) => earlier_unconfirmed.max(last),
            // The guards passed, which shows that no earlier attempt was stored.
            Ok(TransactionResult::Failed(index, _)) if *index >= guards.len() => 0,
            _ => earlier_unconfirmed,
        };
        let (index, error) = match result? {
            TransactionResult::Committed => return Ok(Some(Delivery::Stored)),
            TransactionResult::TooLarge(message) => return Ok(Some(Delivery::BadRow(message))),
            TransactionResult::Failed(index, error) => (index, error),
        };
        let is_guard = error.cause == Some(SqlCause::NotNull) && index < guards.len();
        if is_guard || (index == 0 && error.cause == Some(SqlCause::NoTable)) {
            Ok(record.explain(index, earlier_unconfirmed >= first))
        } else if (guards.len()..first_row).contains(&index)
            && error.message.starts_with("duplicate column name")
        {
            // Another import has added the column.
            self.rows.setup.remove(self.setup_done + index - guards.len());
            Ok(None)
        } else if index < first_row || concerns_all_rows(&error) {
            self.setup_done = 0;
            Err(Failure::refused(error.message))
        } else {
            Ok(Some(Delivery::BadRow(error.message)))
        }
    }
}

/// Whether `error` would occur for every row, so that searching for a bad row is pointless.
fn concerns_all_rows(error: &StatementError) -> bool {
    use SqlCause as C;
    error.cause.is_some_and(|cause| match cause {
        C::NotNull | C::MemoryLimit | C::Incomplete | C::Syntax | C::RolledBack => false,
        C::Full
        | C::NoInsertColumn
        | C::NotPermitted
        | C::Forbidden
        | C::ReadOnly
        | C::NoTable
        | C::NoParentKey
        | C::NoExtension
        | C::SchemaMismatch => true,
    })
}
