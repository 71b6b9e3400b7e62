//! Runs one SQL text: binds parameters, steps statements and collects rows.
//!
//! Reads and writes share this code and differ only in the fields of [`Run`]. It produces
//! rqlite-compatible results and must not depend on requests, batches or the log.

use std::cell::Cell;

use rusqlite::config::DbConfig;
use rusqlite::types::{ToSql, ToSqlOutput, ValueRef};
use rusqlite::{Connection, Error, StatementStatus, ffi};

use super::authorizer::{Access, Concern, Guard};
use super::connection::Writer;
use super::fault::{self, Fault, Verdict};
use super::outcome::{Columns, StatementResult};
use super::refusal::Refusal;
use super::rows::{Enough, Fetched, Held, Rest, Sink, too_large};
use super::{compile, raw};
use crate::command::{Parameters, Statement, Value};
use crate::db::capture::Recorder;
use crate::db::sql::splitter::Splitter;
use crate::db::sql::{part, scan};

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
    /// The enclosing transaction is lost, for example through `OR ROLLBACK`.
    Lost,
    /// A failure local to this node.
    Fault(Fault),
}

/// The counts reported for a statement. As in rqlite, a statement that changes nothing reports the
/// connection's previous counts. These values are not visible to SQL.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::db) struct Counts {
    last_insert_id: i64,
    rows_affected: u64,
}

/// The settings for running SQL on one connection.
pub(in crate::db) struct Run<'c> {
    pub(in crate::db) connection: &'c Connection,
    pub(in crate::db) guard: &'c Guard,
    pub(in crate::db) access: Access,
    pub(in crate::db) rows: RowsOf,
    /// Whether the SQL runs inside a server-owned transaction that must stay open.
    pub(in crate::db) is_enclosed: bool,
    /// Whether columns are named `table.column`.
    pub(in crate::db) qualify_columns: bool,
    /// Whether to cache statements. Must be false if the guard's verdict can change between uses.
    pub(in crate::db) keep_compiled: bool,
    /// Whether statements may change the shadow tables of virtual tables, as dumps do.
    pub(in crate::db) may_write_shadows: bool,
    /// The counts of the latest change, possibly from an earlier request.
    pub(in crate::db) counts: &'c Cell<Counts>,
    /// Called before each compile or run, to reset the instruction limit or timeout.
    pub(in crate::db) before_each: &'c dyn Fn(),
    /// Set if changed rows are captured.
    pub(in crate::db) recorder: Option<(&'c Recorder, &'c Writer)>,
}

impl Run<'_> {
    /// Runs all statements of a text and returns the last result. Stops at the first failure.
    pub(in crate::db) fn text(&self, statement: &Statement) -> Result<StatementResult, Stop> {
        let mut held = Held::default();
        let result = self.text_into(statement, &mut held)?;
        Ok(result.map_rows(|()| held.into_rows()))
    }

    /// Like `text`, but sends rows to `sink`. The sink may receive rows before a failure.
    pub(in crate::db) fn text_into(
        &self,
        statement: &Statement,
        sink: &mut dyn Sink,
    ) -> Result<StatementResult<()>, Stop> {
        let sql = statement.sql.as_str();
        if sql.as_bytes().contains(&0) {
            return Err(Stop::Failed("the SQL text holds a NUL character".to_owned()));
        }
        check_names(&statement.parameters)?;
        let mut values = Values { parameters: &statement.parameters, taken: 0 };
        if scan::is_blank(sql) {
            return Ok(StatementResult::Written { last_insert_id: 0, rows_affected: 0 });
        }
        if self.keep_compiled && compile::is_kept(sql) {
            self.prepare_to_compile()?;
            let compiled = self.connection.prepare_cached(sql);
            let mut compiled = compiled.map_err(|error| self.stop(&error))?;
            if self.guard.take_concern().is_none() {
                sink.begin(true);
                return self.compiled(&mut compiled, sql, &mut values, sink);
            }
            compiled.discard();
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
        self.prepare_to_compile()?;
        if self.access == Access::Write && scan::begins_with(sql, &["VACUUM"]) {
            self.ask_for_layout().map_err(|error| self.stop(&error))?;
        }
        let (compiled, concern) = self.compile(sql)?;
        let Some(mut compiled) = compiled else {
            return Ok(StatementResult::Written { last_insert_id: 0, rows_affected: 0 });
        };
        let result = self.compiled(&mut compiled, sql, values, sink)?;
        if concern == Some(Concern::Layout) {
            self.lay_out_if_empty().map_err(|error| self.stop(&error))?;
        }
        Ok(result)
    }

    fn prepare_to_compile(&self) -> Result<(), Stop> {
        (self.before_each)();
        if self.guard.is_reshaped() && self.access == Access::Write && !self.may_write_shadows {
            self.guard.follow_schema(self.connection).map_err(|error| self.stop(&error))?;
        }
        self.guard.take_concern();
        Ok(())
    }

    /// Compiles one statement, and deals with the guard's concern about it.
    fn compile(
        &self,
        sql: &str,
    ) -> Result<(Option<rusqlite::Statement<'_>>, Option<Concern>), Stop> {
        let compile = || {
            let compiled = compile::one(self.connection, sql).map_err(|error| self.stop(&error))?;
            Ok((compiled, self.guard.take_concern()))
        };
        let is_read = self.access == Access::Read;
        if is_read && scan::begins_with(sql, &["EXPLAIN"]) {
            self.forget_schema()?;
        }
        match compile()? {
            (first, Some(Concern::Check)) if is_read => {
                drop(first);
                self.forget_schema()?;
                compile()
            }
            // All virtual tables are connected now, so a second concern is about this statement.
            (_, Some(Concern::Shadow(_))) if !self.may_write_shadows => match compile()? {
                (_, Some(Concern::Shadow(table))) => {
                    Err(Stop::Failed(format!("table {table} may not be modified")))
                }
                second => Ok(second),
            },
            first => Ok(first),
        }
    }

    /// EXPLAIN does not notice that another connection has changed the schema. FTS5's check does not
    /// notice new rows.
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
        let sql = "SELECT NOT EXISTS(SELECT 1 FROM main.sqlite_schema)";
        if self.connection.is_autocommit()
            && self.connection.query_row(sql, [], |row| row.get(0))?
        {
            self.ask_for_layout()?;
            self.guard.trusting(|| self.connection.execute_batch("VACUUM"))?;
        }
        Ok(())
    }

    /// Binds and runs a statement, then checks that any enclosing transaction is still open.
    fn compiled(
        &self,
        compiled: &mut rusqlite::Statement<'_>,
        sql: &str,
        values: &mut Values<'_>,
        sink: &mut dyn Sink,
    ) -> Result<StatementResult<()>, Stop> {
        if self.access == Access::Read && !reads_only(compiled, sql) {
            return Err(Stop::Failed(Refusal::WriteInQuery.sentence().to_owned()));
        }
        values.bind(compiled).map_err(|unbound| match unbound {
            Unbound::TooFew(message) => Stop::Failed(message),
            Unbound::Refused(error) => self.stop(&error),
        })?;
        // The progress handler counts from this counter. Reset it so that a cached statement
        // behaves like a fresh one.
        compiled.reset_status(StatementStatus::VmStep);
        if self.guard.is_grouped()
            && !self.guard.is_legacy()
            && let Some(on) = part::foreign_keys(sql)
        {
            // SQLite ignores this pragma in a transaction, so deletes could cascade unexpectedly.
            let config = DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY;
            self.connection.set_db_config(config, on).map_err(|error| self.stop(&error))?;
        }
        (self.before_each)();
        let was_open = !self.connection.is_autocommit();
        self.guard.run(true);
        let mut step = || self.step(compiled, sql, sink);
        let result = match self.recorder {
            Some((recorder, writer)) => {
                recorder.record(writer, sql, step).unwrap_or_else(|error| Err(self.stop(&error)))
            }
            None => step(),
        };
        self.guard.run(false);
        let result = self.after_step(result, was_open);
        if self.is_enclosed && self.connection.is_autocommit() {
            // A fault also ends the transaction, and takes precedence.
            return Err(match result {
                Err(stop @ (Stop::Fault(_) | Stop::Interrupted)) => stop,
                Ok(_) | Err(Stop::Failed(_) | Stop::Lost) => Stop::Lost,
            });
        }
        result
    }

    /// Runs a bound statement to its end.
    fn step(
        &self,
        compiled: &mut rusqlite::Statement<'_>,
        sql: &str,
        sink: &mut dyn Sink,
    ) -> Result<StatementResult<()>, Stop> {
        let reads = compiled.readonly();
        let counts = !reads && scan::counts_changes(sql);
        let wanted = compiled.column_count() > 0 && (self.rows == RowsOf::All || counts);
        let row_id_before = self.connection.last_insert_rowid();
        let (mut is_begun, mut enough) = (false, None);
        let mut cursor = compiled.raw_query();
        loop {
            let row = match cursor.next() {
                Ok(Some(row)) => row,
                Ok(None) => break,
                Err(error) => {
                    if is_unparsed(&error) && scan::begins_with(sql, &["CREATE", "ALTER"]) {
                        self.guard.note_unparsed();
                    }
                    return Err(self.stop(&error));
                }
            };
            if !wanted && reads {
                break; // One step finds most errors; the rows are not returned.
            }
            if !wanted || enough.is_some() {
                continue; // A write always runs to its end.
            }
            if !is_begun {
                is_begun = true;
                sink.columns(self.columns(row.as_ref()));
            }
            enough = Fetched::pass(row, sink).err();
            if enough.is_some() && reads {
                break;
            }
        }
        drop(cursor);
        if !counts && !reads && self.guard.is_legacy() {
            // Entries of format 1 do not see the internal inserts of VACUUM and ANALYZE.
            raw::set_last_insert_rowid(self.connection, row_id_before);
        }
        if counts {
            self.count(sql);
        }
        match enough.map(|enough| if reads { enough } else { enough.of_write() }) {
            Some(Enough::TooLarge(bytes_max)) => {
                let rest = match (reads, self.connection.is_autocommit()) {
                    (true, _) => Rest::Nothing,
                    (false, true) => Rest::Change,
                    // Rerun the request alone, so the error can say if the change was made.
                    (false, false) if self.is_enclosed => return Err(Stop::Lost),
                    (false, false) => Rest::Open,
                };
                return Err(Stop::Failed(too_large(bytes_max, rest)));
            }
            Some(Enough::Unwanted) => return Err(Stop::Interrupted),
            Some(Enough::Short(short)) => return Err(Stop::short_of(short)),
            None => {}
        }
        if wanted {
            if !is_begun {
                sink.columns(self.columns(compiled));
            }
            return Ok(StatementResult::Rows(()));
        }
        let Counts { last_insert_id, rows_affected } = self.counts.get();
        Ok(StatementResult::Written { last_insert_id, rows_affected })
    }

    /// Records a statement's counts. Later statements that change nothing report them too.
    fn count(&self, sql: &str) {
        let rows_affected = self.connection.changes();
        let mut last_insert_id = self.connection.last_insert_rowid();
        if last_insert_id == 0 && !(rows_affected > 0 && scan::is_insert(sql)) {
            // The request has inserted nothing so far.
            last_insert_id = self.counts.get().last_insert_id;
        }
        self.counts.set(Counts { last_insert_id, rows_affected });
    }

    /// Returns column names and types. Call after the first step, which detects schema changes.
    fn columns(&self, compiled: &rusqlite::Statement<'_>) -> Columns {
        let mut columns = Columns::default();
        for column in compiled.columns() {
            columns.names.push(column.name().to_owned());
            columns.declared.push(column.decl_type().unwrap_or_default().to_lowercase());
        }
        if self.qualify_columns {
            for (name, column) in columns.names.iter_mut().zip(compiled.columns_with_metadata()) {
                if let Some(table) = column.table_name() {
                    *name = format!("{table}.{name}");
                }
            }
        }
        columns
    }

    fn stop(&self, error: &Error) -> Stop {
        let refusal = self.guard.take_refusal();
        match error.sqlite_error().map(|error| error.extended_code & 0xff) {
            Some(code) if let Some(stop) = self.beyond_budget(code, error) => return stop,
            Some(ffi::SQLITE_INTERRUPT) => return Stop::Interrupted,
            Some(ffi::SQLITE_AUTH) => {
                if let Some(refusal) = refusal {
                    return Stop::Failed(refusal.sentence().to_owned());
                }
            }
            Some(ffi::SQLITE_READONLY) if self.access == Access::Read => {
                return Stop::Failed(Refusal::WriteInQuery.sentence().to_owned());
            }
            // SQLite also refuses the rest of the transaction with this code.
            Some(ffi::SQLITE_CORRUPT) if self.guard.has_unparsed() => {
                return Stop::Failed(fault::message(error));
            }
            _ => {}
        }
        match fault::classify(error) {
            Verdict::Outcome(message) => Stop::Failed(message),
            Verdict::Fault(fault) => Stop::Fault(fault),
        }
    }
}

/// Whether SQLite could not parse an element of the schema. `CREATE TABLE IF NOT EXISTS if(a)`
/// writes such an element, and SQLite takes it back.
fn is_unparsed(error: &Error) -> bool {
    fault::message(error).starts_with("malformed database schema")
}

/// Whether a read connection may run the statement. SQLite does not report every harmless PRAGMA as
/// read-only, but the guard has already rejected those that write.
pub(in crate::db) fn reads_only(compiled: &rusqlite::Statement<'_>, sql: &str) -> bool {
    compiled.readonly() || compiled.is_explain() != 0 || scan::is_pragma(sql)
}

/// The parameters of one SQL text. Its statements consume positional values in order. Named values
/// are available to all of them.
struct Values<'a> {
    parameters: &'a Parameters,
    taken: usize,
}

/// Why values could not be bound.
enum Unbound {
    TooFew(String),
    /// SQLite rejected a value, for example as too long.
    Refused(Error),
}

impl From<Error> for Unbound {
    fn from(error: Error) -> Self {
        Self::Refused(error)
    }
}

impl Values<'_> {
    fn bind(&mut self, compiled: &mut rusqlite::Statement<'_>) -> Result<(), Unbound> {
        let wanted = compiled.parameter_count();
        match self.parameters {
            Parameters::Positional(values) => {
                let given = values.len() - self.taken;
                if given < wanted {
                    return Err(Unbound::TooFew(too_few(wanted, given)));
                }
                let values = &values[self.taken..self.taken + wanted];
                self.taken += wanted;
                for (position, value) in values.iter().enumerate() {
                    compiled.raw_bind_parameter(position + 1, Bound(value))?;
                }
            }
            Parameters::Named(names) => self.bind_by_name(compiled, names, &[])?,
            Parameters::Mixed { names, values } => self.bind_by_name(compiled, names, values)?,
        }
        Ok(())
    }

    /// Binds named values, and fills the remaining parameters with positional values in order.
    fn bind_by_name(
        &mut self,
        compiled: &mut rusqlite::Statement<'_>,
        names: &[(String, Value)],
        values: &[Value],
    ) -> Result<(), Unbound> {
        let wanted = compiled.parameter_count();
        let given = names.len() + values.len() - self.taken;
        let mut found = 0;
        for position in 1..=wanted {
            let named = compiled
                .parameter_name(position)
                .and_then(|name| names.iter().find(|(key, _)| name[1..] == **key));
            let value = named.map(|(_, value)| value).or_else(|| {
                let next = values.get(self.taken)?;
                self.taken += 1;
                Some(next)
            });
            if let Some(value) = value {
                compiled.raw_bind_parameter(position, Bound(value))?;
                found += 1;
            }
        }
        // If enough values were given, unmatched parameters stay NULL.
        if found < wanted && given < wanted {
            return Err(Unbound::TooFew(too_few(wanted, given)));
        }
        Ok(())
    }
}

fn too_few(wanted: usize, given: usize) -> String {
    format!("not enough args to execute query: want {wanted} got {given}")
}

fn check_names(parameters: &Parameters) -> Result<(), Stop> {
    let (Parameters::Named(names) | Parameters::Mixed { names, .. }) = parameters else {
        return Ok(());
    };
    for (name, _) in names {
        if name.chars().next().is_some_and(|first| !first.is_alphabetic()) {
            return Err(Stop::Failed(format!("name {name:?} does not begin with a letter")));
        }
    }
    Ok(())
}

struct Bound<'a>(&'a Value);

impl ToSql for Bound<'_> {
    fn to_sql(&self) -> rusqlite::Result<ToSqlOutput<'_>> {
        Ok(ToSqlOutput::Borrowed(match self.0 {
            Value::Null => ValueRef::Null,
            Value::Integer(integer) => ValueRef::Integer(*integer),
            Value::Real(real) => ValueRef::Real(*real),
            Value::Text(text) => ValueRef::Text(text.as_bytes()),
            Value::Blob(bytes) => ValueRef::Blob(bytes),
        }))
    }
}
