//! Runs one SQL text: binds parameters, steps statements and collects rows.
//!
//! Reads and writes share this code and differ only in the fields of [`Run`]. It produces
//! rqlite-compatible results and must not depend on requests, batches or the log.

use std::cell::{Cell, RefCell};

use rusqlite::config::DbConfig;
use rusqlite::{Error, StatementStatus, ffi};

use super::authorizer::{Access, Concern, Guard};
use super::bind::{Unbound, Values, check_names};
use super::connection::without_foreign_keys;
use super::fault::{self, Fault, FaultKind};
use super::kept::Keeping;
use super::outcome::StatementResult;
use super::refusal::Refusal;
use super::rows::{Held, Sink};
use super::trail::Trail;
use super::uncommitted::Uncommitted;
use super::{compile, redefine, schema};
use crate::command::Statement;
use crate::db::capture::ChangeRecorder;
use crate::db::sql::class::Class;
use crate::db::sql::foreign_keys::ForeignKeys;
use crate::db::sql::redefinition::Redefinition;
use crate::db::sql::scan;
use crate::db::sql::splitter::Splitter;

/// Which statements return their rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::db) enum RowsOf {
    /// All that have columns.
    All,
    /// Only INSERT, UPDATE and DELETE with RETURNING.
    Returning,
}

/// Why there is no result.
#[derive(Debug)]
pub(in crate::db) enum Stop {
    /// The statement failed with this message, as it would on every node.
    Failed(String),
    /// The progress handler ended it.
    Interrupted,
    /// The enclosing transaction is lost, as through `OR ROLLBACK`. Holds the error, if any.
    Lost(Option<String>),
    /// A failure local to this node.
    Fault(Fault),
}

impl Stop {
    /// Sorts an error by its result code alone.
    pub(in crate::db) fn of(error: &Error) -> Self {
        fault::classify(error).map_or_else(Self::Fault, Self::Failed)
    }

    /// Converts the end of the server's own statement. Whatever its result code, it is a local
    /// fault.
    pub(in crate::db) fn into_fault(self) -> Fault {
        match self {
            Self::Fault(fault) => fault,
            Self::Interrupted => Fault::stopped("interrupted"),
            Self::Lost(_) => unreachable!("only a transaction of ours can be lost"),
            Self::Failed(message) => Fault::new(FaultKind::Unavailable, message),
        }
    }
}

/// The counts reported for a statement. As in rqlite, a statement that changes nothing reports the
/// connection's previous counts. These values are not visible to SQL.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::db) struct Counts {
    pub(super) last_insert_id: i64,
    pub(super) rows_affected: u64,
}

impl Counts {
    /// Stays until a statement counts its rows.
    pub(super) const NONE: Self = Self { last_insert_id: 0, rows_affected: u64::MAX };

    pub(super) fn rows_affected(self) -> Option<u64> {
        Some(self.rows_affected).filter(|rows| *rows != Self::NONE.rows_affected)
    }
}

/// The settings for running SQL on one connection.
#[derive(Clone, Copy)]
pub(in crate::db) struct Run<'c> {
    pub(in crate::db) connection: &'c Keeping,
    pub(in crate::db) guard: &'c Guard,
    pub(in crate::db) access: Access,
    pub(in crate::db) rows: RowsOf,
    /// Whether the SQL runs inside a server-owned transaction that must stay open.
    pub(in crate::db) is_enclosed: bool,
    /// Whether columns are named `table.column`.
    pub(in crate::db) qualify_columns: bool,
    /// Whether values must match the parameters, and declared types keep their case.
    pub(in crate::db) is_exact: bool,
    /// Whether to cache statements. Must be false if the authorizer's verdict can change between
    /// uses.
    pub(in crate::db) keep_compiled: bool,
    /// Whether statements may change the shadow tables of virtual tables, as dumps do.
    pub(in crate::db) may_write_shadows: bool,
    /// The counts of the latest change, possibly from an earlier request.
    pub(in crate::db) counts: &'c Cell<Counts>,
    /// Called before each compile or run, to reset the instruction limit or timeout.
    pub(in crate::db) before_each: &'c dyn Fn(),
    /// Set if changed rows are captured.
    pub(in crate::db) recorder: Option<&'c ChangeRecorder>,
    /// Set if a log entry records the SQL.
    pub(in crate::db) trail: Option<&'c RefCell<Trail>>,
    /// Set in a request with `transaction`.
    pub(in crate::db) keys: Option<&'c RefCell<ForeignKeys>>,
    /// Set in a request that may have transactions of its own.
    pub(in crate::db) uncommitted: Option<&'c RefCell<Uncommitted>>,
}

impl Run<'_> {
    /// Runs all statements of a text and returns the last result. Stops at the first failure.
    pub(in crate::db) fn text(&self, statement: &Statement) -> Result<StatementResult, Stop> {
        let mut held = Held::default();
        let result = self.text_into(statement, &mut held)?;
        Ok(result.map_rows(|()| held.into_rows()))
    }

    /// Like `execute`, but sends rows to `sink`. The sink may receive rows before a failure.
    pub(in crate::db) fn text_into(
        &self,
        statement: &Statement,
        sink: &mut dyn Sink,
    ) -> Result<StatementResult<()>, Stop> {
        if statement.sql.as_bytes().contains(&0) {
            return Err(Stop::Failed("the SQL text holds a NUL character".to_owned()));
        }
        let row = self.as_row(statement);
        let statement = row.as_ref().unwrap_or(statement);
        let sql = statement.sql.as_str();
        if !self.is_exact {
            check_names(&statement.parameters).map_err(|unbound| self.unbound(unbound))?;
        }
        let mut values = Values::of(&statement.parameters);
        if scan::is_blank(sql) {
            return Ok(StatementResult::Written { last_insert_id: 0, rows_affected: 0 });
        }
        if (self.keep_compiled || row.is_some()) && compile::is_kept(sql) {
            self.follow_keys(sql)?;
            self.prepare_to_compile()?;
            let ran = self.connection.with_compiled(sql, |compiled| {
                if self.guard.take_concern().is_some() {
                    return (None, false);
                }
                sink.begin(true);
                let result = self.compiled(compiled, (sql, Class::of(sql)), &mut values, sink);
                values.release(compiled);
                (Some(result), true)
            });
            if let Some(result) = ran.map_err(|error| self.stop(&error))? {
                return result;
            }
        }
        let mut last = None;
        let pieces = Splitter::pieces(sql);
        for (place, piece) in pieces.iter().enumerate() {
            sink.begin(place + 1 == pieces.len());
            last = Some(self.piece(piece, &mut values, sink)?);
        }
        last.ok_or_else(|| Stop::Failed("incomplete input".to_owned()))
    }

    /// Runs one statement of a text.
    fn piece(
        &self,
        sql: &str,
        values: &mut Values<'_>,
        sink: &mut dyn Sink,
    ) -> Result<StatementResult<()>, Stop> {
        self.follow_keys(sql)?;
        self.prepare_to_compile()?;
        if self.access == Access::Write && Class::of(sql) == Class::Vacuum {
            self.ask_for_layout().map_err(|error| self.stop(&error))?;
        }
        if !self.guard.is_legacy()
            && let Some(wish) = Redefinition::of(sql)
        {
            return self.redefine(sql, &wish);
        }
        let (compiled, concern) = self.compile(sql)?;
        let Some(mut compiled) = compiled else {
            self.trail.inspect(|trail| trail.borrow_mut().note(sql, false, 0));
            return Ok(StatementResult::Written { last_insert_id: 0, rows_affected: 0 });
        };
        let result = self.compiled(&mut compiled, (sql, Class::of(sql)), values, sink)?;
        if concern == Some(Concern::Layout) {
            self.lay_out_if_empty().map_err(|error| self.stop(&error))?;
        }
        Ok(result)
    }

    /// SQLite compiles the actions of foreign keys into a statement, so this comes first.
    fn follow_keys(&self, sql: &str) -> Result<(), Stop> {
        let Some(keys) = self.keys else { return Ok(()) };
        let is_on = keys.borrow_mut().follow(sql);
        let set = self.connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, is_on);
        set.map(drop).map_err(|error| self.stop(&error))
    }

    pub(super) fn prepare_to_compile(&self) -> Result<(), Stop> {
        (self.before_each)();
        if self.guard.reshaped.get() && self.access == Access::Write && !self.may_write_shadows {
            self.guard.follow_schema(self.connection).map_err(|error| self.stop(&error))?;
        }
        self.guard.take_concern();
        Ok(())
    }

    /// Compiles one statement, and handles the event that the authorizer has recorded.
    fn compile(
        &self,
        sql: &str,
    ) -> Result<(Option<rusqlite::Statement<'_>>, Option<Concern>), Stop> {
        let compile = || {
            let compiled = compile::one(self.connection, sql).map_err(|error| self.stop(&error))?;
            Ok((compiled, self.guard.take_concern()))
        };
        let is_read = self.access == Access::Read;
        if is_read && Class::of(sql) == Class::Explain {
            self.forget_schema()?;
        }
        match compile()? {
            (first, Some(Concern::Check)) if is_read => {
                drop(first);
                self.forget_schema()?;
                compile()
            }
            // All virtual tables are connected now, so a second event is about this statement.
            (_, Some(Concern::Shadow(_))) if !self.may_write_shadows => match compile()? {
                (_, Some(Concern::Shadow(table))) => {
                    Err(Stop::Failed(format!("table {table} may not be modified")))
                }
                second => Ok(second),
            },
            first => Ok(first),
        }
    }

    /// EXPLAIN does not notice that another connection has changed the schema. FTS5's check does
    /// not notice new rows.
    fn forget_schema(&self) -> Result<(), Stop> {
        self.guard.forget_schema(self.connection).map_err(|error| self.stop(&error))
    }

    /// Repeats the pragmas that wait for a VACUUM. They may have come on another connection.
    fn ask_for_layout(&self) -> rusqlite::Result<()> {
        let ask = |(name, value)| self.connection.pragma_update(None, name, value);
        self.guard.trusting(|| self.guard.layout().into_iter().try_for_each(ask))
    }

    /// SQLite needs no VACUUM to give a new database its layout. Ours has a first page already.
    fn lay_out_if_empty(&self) -> rusqlite::Result<()> {
        if self.connection.is_autocommit() && schema::is_empty(self.connection)? {
            self.ask_for_layout()?;
            self.guard.trusting(|| self.connection.execute_batch("VACUUM"))?;
        }
        Ok(())
    }

    /// Binds and runs a statement.
    pub(super) fn compiled(
        &self,
        compiled: &mut rusqlite::Statement<'_>,
        (sql, class): (&str, Class),
        values: &mut Values<'_>,
        sink: &mut dyn Sink,
    ) -> Result<StatementResult<()>, Stop> {
        if self.access == Access::Read && !reads_only(compiled, sql) {
            return Err(Stop::Failed(Refusal::WriteInQuery.to_string()));
        }
        if self.access == Access::Write && matches!(class, Class::Drop | Class::Alter) {
            self.check_names()?;
        }
        let bound =
            if self.is_exact { values.bind_exactly(compiled) } else { values.bind(compiled) };
        bound.map_err(|unbound| self.unbound(unbound))?;
        // The progress handler counts from this counter. Reset it so that a cached statement
        // behaves like a fresh one.
        compiled.reset_status(StatementStatus::VmStep);
        let total = self.connection.total_changes();
        let result = self.watched(sql, || self.step(compiled, class, sink))?;
        // The total includes the rows of triggers.
        let has_written = !compiled.readonly()
            && compiled.is_explain() == 0
            && (self.connection.total_changes() != total || !class.changes_rows());
        self.follow(sql, has_written, compiled.parameter_count());
        Ok(result)
    }

    fn redefine(&self, sql: &str, wish: &Redefinition) -> Result<StatementResult<()>, Stop> {
        if self.access == Access::Read {
            return Err(Stop::Failed(Refusal::WriteInQuery.to_string()));
        }
        self.check_names()?;
        let rebuild = || redefine::run(self.connection, wish, self.before_each);
        self.watched(sql, || {
            let done = without_foreign_keys(self.connection, rebuild).flatten();
            done.map(|()| self.written()).map_err(|error| self.stop(&error))
        })?;
        self.follow(sql, true, 0);
        Ok(self.written())
    }

    /// Refuses a schema in which DROP or ALTER would miss a row.
    fn check_names(&self) -> Result<(), Stop> {
        self.guard.inexact_name(self.connection).map_or(Ok(()), |why| Err(Stop::Failed(why)))
    }

    /// Runs a statement by `step`, then checks that any enclosing transaction is still open.
    fn watched(
        &self,
        sql: &str,
        step: impl FnOnce() -> Result<StatementResult<()>, Stop>,
    ) -> Result<StatementResult<()>, Stop> {
        (self.before_each)();
        let was_open = !self.connection.is_autocommit();
        self.guard.run(true);
        let result = match self.recorder {
            Some(recorder) => recorder
                .record(self.connection, sql, step)
                .unwrap_or_else(|error| Err(self.stop(&error))),
            None => step(),
        };
        self.guard.run(false);
        let result = self.after_step(result, was_open);
        if self.is_enclosed && self.connection.is_autocommit() {
            // A fault also ends the transaction, and takes precedence.
            return Err(match result {
                Err(Stop::Failed(why)) => Stop::Lost(Some(why)),
                Err(stop) => stop,
                Ok(_) => Stop::Lost(None),
            });
        }
        result
    }

    /// Notes a statement that has succeeded, and has taken this many values.
    fn follow(&self, sql: &str, has_written: bool, taken: usize) {
        if has_written && !self.connection.is_autocommit() {
            self.uncommitted.inspect(|it| it.borrow_mut().note_write());
        }
        let Some(mut trail) = self.trail.map(RefCell::borrow_mut) else { return };
        trail.note(sql, has_written, taken);
        if self.connection.is_autocommit() {
            trail.settle();
        }
    }

    fn unbound(&self, unbound: Unbound) -> Stop {
        match unbound {
            Unbound::Mismatch(message) => {
                self.guard.note_code(ffi::SQLITE_RANGE);
                Stop::Failed(message)
            }
            Unbound::Refused(error) => self.stop(&error),
        }
    }

    pub(super) fn stop(&self, error: &Error) -> Stop {
        self.guard.note_code(error.sqlite_error().map_or(0, |error| error.extended_code));
        let refusal = self.guard.take_refusal();
        match error.sqlite_error().map(|error| error.extended_code & 0xff) {
            Some(code) if let Some(stop) = self.beyond_budget(code, error) => stop,
            Some(ffi::SQLITE_INTERRUPT) => Stop::Interrupted,
            Some(ffi::SQLITE_AUTH) if let Some(refusal) = refusal => {
                Stop::Failed(refusal.to_string())
            }
            // SQLite reports a refused function as a plain error.
            code if self.access == Access::Read
                && (code == Some(ffi::SQLITE_READONLY)
                    || refusal == Some(Refusal::WriteInQuery)) =>
            {
                Stop::Failed(Refusal::WriteInQuery.to_string())
            }
            // SQLite also refuses the rest of the transaction with this code.
            Some(ffi::SQLITE_CORRUPT) if self.guard.unparsed.get() => {
                Stop::Failed(fault::message(error))
            }
            _ => Stop::of(error),
        }
    }
}

/// Whether a read connection may run the statement. SQLite does not report every harmless PRAGMA as
/// read-only, but the authorizer has already rejected those that write.
pub(in crate::db) fn reads_only(compiled: &rusqlite::Statement<'_>, sql: &str) -> bool {
    compiled.readonly() || compiled.is_explain() != 0 || scan::is_pragma(sql)
}
