//! Sends the rows of `import --follow` so that each is stored exactly once, however often its
//! request is repeated.
//!
//! Each request is a transaction. Its first statements, the *guards*, check and advance a record of
//! the import's progress, and the rows follow. If the server rejects a row, the request is split in
//! half and each half is sent separately, until the bad row is isolated and reported.
//!
//! Any two requests either share no line, or one contains all lines of the other. A delayed attempt
//! therefore does no harm, and correctness does not depend on a clock.

use std::ops::RangeInclusive;
use std::time::Instant;

use super::fit::FitWatch;
use super::inserts::{LineInsert, LineRows, MissingColumns};
use super::outage::Outage;
use super::requests::{TransactionResult, post};
use super::table::FollowedTable;
use crate::client::failure::{Failure, Status};
use crate::client::results::StatementError;
use crate::client::session::Session;
use crate::client::sql::import::pipe::Pipe;
use crate::client::terminal;
use crate::common::util::sql_cause::SqlCause;

/// The maximum number of rows in one request, unless `--batch` is given. At this size, other writes
/// wait for the request only briefly.
pub(super) const REQUEST_ROWS_MAX: u32 = 1000;

/// A request is complete once its SQL exceeds this size, which even the smallest node accepts.
pub(super) const REQUEST_BYTES_MAX: usize = 256 << 10;

/// Records which lines are stored, as a row in the cluster's table of idempotency keys. Because it
/// is in that table, a restore sets it back together with the data, and `revert` leaves it alone.
pub(super) trait ProgressRecord {
    /// Returns the guards for the request that stores `lines`. A guard fails by writing NULL into a
    /// NOT NULL column.
    fn guards(
        &mut self,
        session: &mut Session,
        lines: RangeInclusive<u64>,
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
pub(super) struct OnceSender<'t> {
    table: &'t FollowedTable<'t>,
    pipe: &'t Pipe,
    /// Whether the latest request showed that the table exists, so that CREATE TABLE can be
    /// omitted.
    has_table: bool,
    /// Detects that no line fits the table.
    fit: FitWatch,
    missing: MissingColumns<'t>,
}

impl<'t> OnceSender<'t> {
    pub(super) fn new(table: &'t FollowedTable<'t>) -> Self {
        Self {
            table,
            pipe: table.pipe,
            has_table: false,
            fit: FitWatch::default(),
            missing: MissingColumns::new(table),
        }
    }

    /// Stores each row, or reports why it was not stored. Stops and returns false if the progress
    /// record has moved (`Delivery::Moved`).
    pub(super) fn send(
        &mut self,
        session: &mut Session,
        record: &mut dyn ProgressRecord,
        rows: &LineRows,
    ) -> Result<bool, Failure> {
        let mut parts =
            requests(&rows.inserts, self.table.import.batch.unwrap_or(REQUEST_ROWS_MAX));
        parts.reverse();
        if !parts.is_empty() {
            self.missing.refresh(session, &rows.inserts);
        }
        while let Some(inserts @ [.., LineInsert { line: last, sql, .. }]) = parts.pop() {
            let (name, count) = (&rows.name, inserts.len() as u64);
            let stored = match self.deliver(session, record, rows, inserts)? {
                Delivery::Stored => {
                    record.advance(*last);
                    self.missing.report(name, inserts);
                    self.fit.has_fitted = true;
                    count
                }
                Delivery::Moved => return Ok(false),
                Delivery::BadRow(_) if count > 1 => {
                    let (early, late) = inserts.split_at(inserts.len() / 2);
                    parts.extend([late, early]);
                    continue;
                }
                Delivery::BadRow(reason) => {
                    // A duplicate counts as fitting the table, because a writer may begin by
                    // repeating all its old lines and rely on a unique column to reject them.
                    self.fit.has_fitted |= reason.starts_with("UNIQUE constraint failed");
                    self.pipe.leave_out(&format!("{name}:{last}: {reason}: {sql}"));
                    0
                }
                Delivery::Unknown => {
                    terminal::print_error(
                        "it is unknown whether these rows are stored: the response was lost, and \
                         their key has since expired or been removed by a restore. Check, and run \
                         what is missing:",
                    );
                    for insert in inserts {
                        let (line, sql) = (insert.line, self.missing.statement(insert));
                        terminal::warn(format_args!("{sql} -- {name}:{line}"));
                    }
                    self.pipe.state().counts.unknown += count;
                    0
                }
            };
            self.pipe.settle(*last, stored);
        }
        Ok(true)
    }

    /// Whether any line has fitted the table so far.
    pub(super) fn has_fitted(&self) -> bool {
        self.fit.has_fitted
    }

    /// Fails if the lines so far show that none will fit.
    pub(super) fn check_fit(&mut self) -> Result<(), Failure> {
        let (bad, import) = (self.pipe.state().counts.bad, self.table.import);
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

    /// Repeats the request for `inserts` until it has an outcome, waiting out any outage.
    fn deliver(
        &mut self,
        session: &mut Session,
        record: &mut dyn ProgressRecord,
        rows: &LineRows,
        inserts: &[LineInsert],
    ) -> Result<Delivery, Failure> {
        let mut outage = Outage::default();
        loop {
            self.pipe.check_grace()?;
            let may_be_stored = self.pipe.state().counts.unconfirmed >= inserts[0].line;
            let has_worked = self.pipe.state().counts.stored > 0;
            match self.attempt(session, record, rows, inserts) {
                Ok(None) => {}
                Ok(Some(delivery)) => {
                    outage.end(self.pipe);
                    return Ok(delivery);
                }
                Err(error) if error.is_killed() => return Err(error),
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
        rows: &LineRows,
        inserts: &[LineInsert],
    ) -> Result<Option<Delivery>, Failure> {
        let (first, last) = (inserts[0].line, inserts[inserts.len() - 1].line);
        let guards = record.guards(session, first..=last)?;
        let mut statements: Vec<&str> = guards.iter().map(String::as_str).collect();
        statements.extend(if self.has_table { None } else { rows.create.as_deref() });
        let first_row = statements.len();
        let sql: Vec<_> = inserts.iter().map(|insert| self.missing.statement(insert)).collect();
        statements.extend(sql.iter().map(|sql| &**sql));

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
            TransactionResult::Committed => {
                self.has_table = true;
                return Ok(Some(Delivery::Stored));
            }
            TransactionResult::TooLarge(message) => return Ok(Some(Delivery::BadRow(message))),
            TransactionResult::Failed(index, error) => (index, error),
        };
        let is_guard = error.cause == Some(SqlCause::NotNull) && index < guards.len();
        if is_guard || (index == 0 && error.cause == Some(SqlCause::NoTable)) {
            Ok(record.explain(index, earlier_unconfirmed >= first))
        } else if error.cause == Some(SqlCause::NoInsertColumn)
            && index >= first_row
            && self.missing.learn(&inserts[index - first_row], &error.message)
        {
            Ok(None)
        } else if index < first_row || concerns_all_rows(&error, rows) {
            self.has_table = false;
            Err(Failure::refused(error.message))
        } else {
            Ok(Some(Delivery::BadRow(error.message)))
        }
    }
}

/// Splits rows into requests, none of which is empty.
fn requests(inserts: &[LineInsert], rows_max: u32) -> Vec<&[LineInsert]> {
    let (mut rows, mut bytes) = (0, 0);
    let is_last = |insert: &LineInsert| {
        (rows, bytes) = (rows + 1, bytes + insert.sql.len());
        let is_full = rows >= rows_max || bytes > REQUEST_BYTES_MAX;
        if is_full {
            (rows, bytes) = (0, 0);
        }
        is_full
    };
    inserts.split_inclusive(is_last).collect()
}

/// Whether `error` would occur for every row, so that searching for a bad row is pointless.
fn concerns_all_rows(error: &StatementError, rows: &LineRows) -> bool {
    use SqlCause as C;
    error.cause.is_some_and(|cause| match cause {
        // All CSV rows use the same columns, whereas each JSON object has its own.
        C::NoInsertColumn => rows.is_csv,
        C::NotNull | C::MemoryLimit | C::Incomplete | C::Syntax => false,
        C::Full
        | C::NotPermitted
        | C::Forbidden
        | C::ReadOnly
        | C::NoTable
        | C::NoParentKey
        | C::NoExtension
        | C::SchemaMismatch => true,
    })
}
