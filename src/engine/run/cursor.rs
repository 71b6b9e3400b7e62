//! The inner loop of the executor: steps a bound statement to its end, passes its rows to a
//! `RowSink` and records its row counts.
//!
//! A write runs to its end even if its rows are not wanted, whereas a read stops as soon as no more
//! rows are needed.
//!
//! SQLite makes all changes of a write before it returns the first row of RETURNING. If the sink
//! refuses a row, the write must therefore be undone. An interrupt does that, but it rolls back the
//! whole transaction. A session's transaction continues after an error, so there the write runs in
//! a savepoint instead.

use rusqlite::{Error, ffi};

use super::exec_error::ExecError;
use super::execute::{Executor, ReturnedRows, RowCounts};
use super::outcome::StatementResult;
use super::rows::{FetchedRow, RowSink, SinkError, too_large};
use super::{columns, data_version, fault, raw};
use crate::engine::sql::class::StatementClass;

impl Executor<'_> {
    /// Runs a bound statement to its end.
    pub(super) fn step(
        &self,
        compiled: &mut rusqlite::Statement<'_>,
        class: StatementClass,
        sink: &mut dyn RowSink,
    ) -> Result<StatementResult<()>, ExecError> {
        let has_savepoint = self.is_exact
            && class.changes_rows()
            && compiled.column_count() > 0
            && !self.connection.is_autocommit();
        if !has_savepoint {
            return self.step_rows(compiled, class, sink, false);
        }
        self.control("SAVEPOINT quorlite_returning")?;
        let result = self.step_rows(compiled, class, sink, true);
        if !self.connection.is_autocommit() {
            self.control("RELEASE quorlite_returning")?;
        }
        result
    }

    fn control(&self, sql: &str) -> Result<(), ExecError> {
        (self.before_each)();
        let done = self.connection.prepare_cached(sql).and_then(|mut cached| cached.execute([]));
        done.map(drop).map_err(|error| self.exec_error(&error))
    }

    fn step_rows(
        &self,
        compiled: &mut rusqlite::Statement<'_>,
        class: StatementClass,
        sink: &mut dyn RowSink,
        has_savepoint: bool,
    ) -> Result<StatementResult<()>, ExecError> {
        let reads = compiled.readonly();
        let counts = !reads && class.changes_rows();
        let wanted = compiled.column_count() > 0 && (self.rows == ReturnedRows::All || counts);
        let (mut is_begun, mut sink_error) = (false, None);
        let watch = self.counters.watch(self.connection);
        let version = self.connection.data_version.as_ref();
        let version = version.filter(|_| data_version::is_pragma(compiled, class));
        let mut cursor = compiled.raw_query();
        loop {
            let row = match cursor.next() {
                Ok(Some(row)) => row,
                Ok(None) => break,
                Err(error) => {
                    if is_unparsed(&error)
                        && matches!(class, StatementClass::Create | StatementClass::Alter)
                    {
                        self.authorizer.note_unparsed();
                    }
                    return Err(self.exec_error(&error));
                }
            };
            if !wanted && reads {
                break; // One step finds most errors; the rows are not returned.
            }
            if !wanted {
                continue;
            }
            if !is_begun {
                is_begun = true;
                sink.columns(columns::read(row.as_ref(), self.is_exact, self.qualify_columns));
            }
            sink_error = match version {
                Some(replaced) => FetchedRow::pass_integer(row, replaced.read(), sink).err(),
                None => FetchedRow::pass(row, sink).err(),
            };
            if sink_error.is_some() {
                break;
            }
        }
        if sink_error.is_some() && !reads && !has_savepoint {
            self.connection.get_interrupt_handle().interrupt();
            let interrupted = cursor.next();
            assert!(interrupted.is_err(), "SQLite checks for an interrupt before it continues");
        }
        drop(cursor);
        drop(watch);
        if let Some(reason) = sink_error {
            if has_savepoint {
                self.control("ROLLBACK TO quorlite_returning")?;
                raw::set_changes(self.connection, 0);
            }
            return Err(self.sink_error(reason, reads));
        }
        if counts {
            self.count(class);
        }
        if wanted {
            if !is_begun {
                sink.columns(columns::read(compiled, self.is_exact, self.qualify_columns));
            }
            return Ok(StatementResult::Rows(()));
        }
        Ok(self.written())
    }

    /// The error of a statement whose rows the sink has refused.
    fn sink_error(&self, reason: SinkError, is_read: bool) -> ExecError {
        let reason = if is_read { reason } else { reason.for_write() };
        let bytes_max = match reason {
            SinkError::TooLarge(bytes_max) => bytes_max,
            SinkError::Cancelled => return ExecError::Interrupted,
            SinkError::Short(short) => return ExecError::short_of(short),
        };
        let advice = if is_read {
            "ask for less at a time"
        } else {
            "the statement was rolled back; try again with fewer columns or rows"
        };
        self.authorizer.note_code(ffi::SQLITE_TOOBIG);
        ExecError::Failed(too_large(bytes_max, advice))
    }

    /// The result of a statement without rows, with the latest counts.
    pub(super) fn written(&self) -> StatementResult<()> {
        let RowCounts { last_insert_id, rows_affected } = self.counts.get();
        StatementResult::Written { last_insert_id, rows_affected }
    }

    /// Records a statement's counts. Later statements of the same text report them too.
    fn count(&self, class: StatementClass) {
        let rows_affected = self.connection.changes();
        let mut last_insert_id = self.connection.last_insert_rowid();
        if last_insert_id == 0 && class != StatementClass::Insert {
            // The request has inserted nothing so far. The caller of an ignored INSERT would take
            // another client's id for that of its own row.
            last_insert_id = self.counts.get().last_insert_id;
        }
        self.counts.set(RowCounts { last_insert_id, rows_affected });
    }
}

/// Whether SQLite could not parse a schema object. `CREATE TABLE IF NOT EXISTS if(a)` writes such
/// an object, and SQLite then rolls it back.
fn is_unparsed(error: &Error) -> bool {
    fault::message(error).starts_with("malformed database schema")
}
