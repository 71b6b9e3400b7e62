//! Stores each row exactly once, however often its request is sent.
//!
//! Each request is a transaction. Its first statements check and move a record of the progress, and
//! the rows follow. If a row is bad, each half is sent alone. Two requests either share no line, or
//! one has all lines of the other. So a late attempt does no harm, and no clock decides anything.

use std::ops::RangeInclusive;
use std::time::Instant;

use super::fit::FitWatch;
use super::inserts::{LineInsert, LineRows, MissingColumns};
use super::outage::Outage;
use super::requests::{TransactionAnswer, post};
use super::table::FollowedTable;
use crate::client::failure::{Failure, Status};
use crate::client::results::StatementError;
use crate::client::session::Session;
use crate::client::sql::import::pipe::Pipe;
use crate::client::terminal;
use crate::util::sql_cause::SqlCause;

/// Rows in one request, unless `--batch` says otherwise. Others wait for it briefly.
pub(super) const REQUEST_ROWS_MAX: u32 = 1000;

/// Bytes of SQL that end a request. The smallest node takes that much.
pub(super) const REQUEST_BYTES_MAX: usize = 256 << 10;

/// A row in the table of keys that says which lines are stored. So a restore sets it back with the
/// data, and `revert` leaves it alone.
pub(super) trait ProgressRecord {
    /// The first statements of the request for `lines`. Each fails by writing NULL where none may be.
    fn guards(
        &mut self,
        session: &mut Session,
        lines: RangeInclusive<u64>,
    ) -> Result<Vec<String>, Failure>;

    /// What it means that this guard has failed. `None` if the request is to be made again.
    fn explain(&mut self, guard: usize, is_in_doubt: bool) -> Option<Delivery>;

    /// Notes that the latest request, which ends with this line, is stored.
    fn advance(&mut self, line: u64);
}

/// The answer to a request.
pub(super) enum Delivery {
    Stored,
    /// An answer was lost, and the record is gone.
    Unknown,
    /// The record names another place from which to read.
    Moved,
    /// Nothing was stored because of some row.
    BadRow(String),
}

/// Sends the rows of one import.
pub(super) struct OnceSender<'t> {
    table: &'t FollowedTable<'t>,
    pipe: &'t Pipe,
    /// Whether the latest request has found the table.
    has_table: bool,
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

    /// Stores or reports each row. Stops and returns false if the record has moved.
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
                Delivery::BadRow(why) => {
                    // A writer may begin with all its old lines, and rely on a unique column.
                    self.fit.has_fitted |= why.starts_with("UNIQUE constraint failed");
                    self.pipe.leave_out(&format!("{name}:{last}: {why}: {sql}"));
                    0
                }
                Delivery::Unknown => {
                    terminal::print_error(
                        "nobody knows whether these rows are stored: their answer was lost, and \
                         their key has since expired or gone with a restore. Look, and run what \
                         is missing:",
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

    /// Repeats a request until it has an answer.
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
            let is_in_doubt = self.pipe.state().counts.in_doubt >= inserts[0].line;
            let has_worked = self.pipe.state().counts.stored > 0;
            match self.attempt(session, record, rows, inserts) {
                Ok(None) => {}
                Ok(Some(delivery)) => {
                    outage.end(self.pipe);
                    return Ok(delivery);
                }
                Err(why) if why.is_killed() => return Err(why),
                // A refusal at the start is a mistake in the command. A later one can be mended.
                Err(why) if why.is_retryable() || has_worked || is_in_doubt => {
                    outage.wait(session, self.pipe, &why)?;
                }
                Err(why) => return Err(why),
            }
        }
    }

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

        let earlier_doubt = self.pipe.state().counts.in_doubt;
        self.pipe.state().counts.in_doubt = earlier_doubt.max(last);
        let answer = post(session, &statements, None);
        self.pipe.state().counts.in_doubt = match &answer {
            Err(Failure { status: Status::Unknown, .. }) => earlier_doubt.max(last),
            // The record shows that no earlier attempt was stored.
            Ok(TransactionAnswer::Failed(index, _)) if *index >= guards.len() => 0,
            _ => earlier_doubt,
        };
        let (index, why) = match answer? {
            TransactionAnswer::Committed => {
                self.has_table = true;
                return Ok(Some(Delivery::Stored));
            }
            TransactionAnswer::TooLarge(why) => return Ok(Some(Delivery::BadRow(why))),
            TransactionAnswer::Failed(index, why) => (index, why),
        };
        let is_guard = why.cause == Some(SqlCause::NotNull) && index < guards.len();
        if is_guard || (index == 0 && why.cause == Some(SqlCause::NoTable)) {
            Ok(record.explain(index, earlier_doubt >= first))
        } else if why.cause == Some(SqlCause::NoInsertColumn)
            && index >= first_row
            && self.missing.learn(&inserts[index - first_row], &why.message)
        {
            Ok(None)
        } else if index < first_row || concerns_all_rows(&why, rows) {
            self.has_table = false;
            Err(Failure::refused(why.message))
        } else {
            Ok(Some(Delivery::BadRow(why.message)))
        }
    }
}

/// Cuts rows into requests, none of which is empty.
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

fn concerns_all_rows(error: &StatementError, rows: &LineRows) -> bool {
    use SqlCause as C;
    error.cause.is_some_and(|cause| match cause {
        // Each JSON object names columns of its own.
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
