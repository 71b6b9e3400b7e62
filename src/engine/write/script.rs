//! Runs a SQL script of any size, typically a dump that is being loaded, in one transaction.
//!
//! Statements are read one at a time, because a dump may exceed memory. The script's own BEGIN and
//! COMMIT are skipped. An open transaction at its end indicates truncation, and fails the script.
//! `PRAGMA foreign_keys` follows the rule of `sql::foreign_keys`, and its effect ends with the
//! script.

use std::io;
use std::time::Instant;

use rusqlite::{Connection, OptionalExtension as _};

use super::runner::StatementRunner;
use crate::common::util::sql_cause::SqlCause;
use crate::engine::generated_scripts::is_generated_script;
use crate::engine::keys::{self, gathering};
use crate::engine::run::connection::{WriteConnection, without_foreign_keys};
use crate::engine::run::denial::AuthorizerDenial;
use crate::engine::run::exec_error::ExecError;
use crate::engine::run::execute::{Executor, ReturnedRows};
use crate::engine::run::fault::{self, Fault, FaultKind};
use crate::engine::run::literals::InsertedRows;
use crate::engine::run::outcome::{Outcome, StatementResult};
use crate::engine::run::query_log::StatementTimer;
use crate::engine::run::rows::RowBuffer;
use crate::engine::run::{authorizer, schema};
use crate::engine::running;
use crate::engine::sql::class::StatementClass;
use crate::engine::sql::decoder::DecodeError;
use crate::engine::sql::foreign_keys::ForeignKeysTracker;
use crate::engine::sql::loose::LoosenedTable;
use crate::engine::sql::nesting::TransactionNesting;
use crate::engine::sql::part::ScriptStatement;
use crate::engine::sql::pragmas::{Pragma, PragmaPolicy};
use crate::engine::sql::splitter::Statements;
use crate::engine::sql::virtual_module::VirtualModule;
use crate::engine::user_objects::has_user_tables;
use crate::replication::command::{Stamp, Statement};

/// The error for a script that ends inside its own transaction.
pub(in crate::engine) const CUT_SHORT: &str =
    "the text is cut short: it begins a transaction and does not commit it";

/// The transactions that a script has begun and not yet committed.
#[derive(Default)]
struct OwnTransactions {
    /// Each BEGIN needs its own COMMIT, so that a truncated dump cannot borrow the next file's.
    begins: u64,
    savepoints: TransactionNesting,
}

impl OwnTransactions {
    fn commit(&mut self) {
        *self = Self { begins: self.begins.saturating_sub(1), ..Self::default() };
    }

    fn is_open(&self) -> bool {
        self.begins > 0 || self.savepoints.is_open()
    }
}

/// Runs the statements of one script, and remembers the work that must precede its commit.
pub(super) struct ScriptRun<'r> {
    statements: Statements<'r>,
    /// The size limit of the database.
    blocks_max: u64,
    /// Whether the real transaction has begun.
    has_begun: bool,
    own: OwnTransactions,
    foreign_keys: ForeignKeysTracker,
    loosened: LoosenedTable,
    /// Whether the idempotency keys stay even if the database has no user tables.
    keeps_keys: bool,
    /// The table into which the script's idempotency keys are merged.
    key_table: Option<&'static str>,
    /// Whether rows were inserted without a check of their foreign keys.
    checks_keys: bool,
    /// Whether the schema table was written directly.
    raises_version: bool,
}

impl<'r> ScriptRun<'r> {
    /// `foreign_keys` is the cluster's setting.
    pub(super) fn new(stamp: Stamp, statements: Statements<'r>, foreign_keys: bool) -> Self {
        Self {
            statements,
            blocks_max: stamp.database_blocks_max,
            has_begun: false,
            own: OwnTransactions::default(),
            foreign_keys: ForeignKeysTracker::for_load(foreign_keys),
            loosened: LoosenedTable::default(),
            keeps_keys: false,
            key_table: None,
            checks_keys: false,
            raises_version: false,
        }
    }

    /// Runs all statements and commits them. Returns the last result that changed rows.
    pub(super) fn finish(
        mut self,
        runner: &mut StatementRunner,
    ) -> Result<StatementResult, ExecError> {
        let mut last = StatementResult::Written { last_insert_id: 0, rows_affected: 0 };
        while let Some(sql) = next(&mut self.statements)? {
            self.keeps_keys |= is_generated_script(&sql);
            let is_on = self.foreign_keys.follow(&sql, false);
            runner.enforce_foreign_keys(is_on).map_err(ExecError::Fault)?;
            runner.note_suspended_keys(self.foreign_keys.exempts_drops());
            match ScriptStatement::classify(&sql) {
                ScriptStatement::Begin => self.own.begins += 1,
                ScriptStatement::Commit => self.own.commit(),
                ScriptStatement::Ignored if !self.has_begun && sets_layout(&sql) => {
                    self.lay_out(runner, sql)?;
                }
                ScriptStatement::Ignored | ScriptStatement::ForeignKeys(_) => {}
                part => last = self.run_part(runner, &part, sql)?.unwrap_or(last),
            }
        }
        if self.own.is_open() {
            return Err(ExecError::Failed(CUT_SHORT.to_owned()));
        }
        if self.has_begun {
            self.commit(runner)?;
        }
        Ok(last)
    }

    /// Runs a statement that belongs in the transaction. Returns its result if it changed rows.
    fn run_part(
        &mut self,
        runner: &StatementRunner,
        part: &ScriptStatement,
        sql: String,
    ) -> Result<Option<StatementResult>, ExecError> {
        let (connection, failed) =
            (&runner.writer().connection, |error| ExecError::from_sqlite(&error));
        self.own.savepoints.follow(StatementClass::from_sql(&sql), &sql);
        if !std::mem::replace(&mut self.has_begun, true) {
            runner.begin().map_err(ExecError::Fault)?;
            // A load into an empty database resets the idempotency keys together with the data.
            if !self.keeps_keys && !has_user_tables(connection).map_err(failed)? {
                gathering::forget_all(connection).map_err(failed)?;
            }
        }
        match part {
            ScriptStatement::VirtualTable { name, sql } => {
                self.add_virtual_table(runner, name, sql)?;
                self.raises_version = true;
            }
            ScriptStatement::Definition { name, sql } => {
                self.define(runner, name, sql)?;
                self.raises_version = true;
            }
            ScriptStatement::SequenceTable => {
                runner.as_trusted(create_sequence_table).map_err(failed)?;
            }
            ScriptStatement::KeyTable => {
                let name = keys::tables(connection).map_err(failed)?.first().copied();
                self.key_table = self.key_table.or(name);
                return self.run_statement(runner, sql);
            }
            _ => return self.run_statement(runner, sql),
        }
        Ok(None)
    }

    fn commit(&self, runner: &StatementRunner) -> Result<(), ExecError> {
        let WriteConnection { connection, authorizer, .. } = runner.writer();
        let failed = |error| ExecError::from_sqlite(&error);
        if let Some(name) = self.key_table {
            gathering::gather(connection, authorizer, name).map_err(failed)?;
        }
        if self.checks_keys {
            check_keys(runner)?;
        }
        if self.raises_version {
            runner.raise_schema_version().map_err(failed)?;
        }
        runner.commit().map_err(failed)
    }

    /// Runs one statement, and the INSERTs of the same shape that follow it. Returns the last
    /// result that changed rows.
    ///
    /// An export from Cloudflare D1 inserts rows before it creates their parent table, and SQLite
    /// cannot compile such an INSERT while foreign keys are on. After the first such error,
    /// `checks_keys` is set, and the keys of new rows are checked at the end of the script.
    fn run_statement(
        &mut self,
        runner: &StatementRunner,
        sql: String,
    ) -> Result<Option<StatementResult>, ExecError> {
        let (statement, writer) = (Statement::plain(sql), runner.writer());
        let statements = &mut self.statements;
        let first = statements.count;
        let run = |rest: &mut Statements<'_>| run_with_similar(runner, &statement, rest);
        match StatementClass::from_sql(&statement.sql) {
            StatementClass::Create => {
                return writer
                    .with_short_sorts(|| run(statements))
                    .map_err(|error| ExecError::from_sqlite(&error))?;
            }
            StatementClass::Insert => {}
            _ => return run(statements),
        }
        let run = |rest: &mut Statements<'_>| writer.with_growing_cache(|| run(rest));
        if !self.checks_keys {
            let is_missing_parent = |message: &str| {
                let cause = writer.authorizer.cause(message);
                matches!(cause, Some(SqlCause::NoTable | SqlCause::NoParentKey))
            };
            match run(statements) {
                Err(ExecError::Failed(message))
                    if statements.count == first && is_missing_parent(&message) => {}
                other => return other,
            }
            self.checks_keys = true;
        }
        without_foreign_keys(&writer.connection, || run(statements))
            .map_err(|error| ExecError::from_sqlite(&error))?
    }

    /// Inserts a virtual table directly into the schema, as sqlite3 dumps do. CREATE would also
    /// create the shadow tables, which the script is about to create itself.
    fn add_virtual_table(
        &self,
        runner: &StatementRunner,
        name: &str,
        sql: &str,
    ) -> Result<(), ExecError> {
        let failed = |message: String| Err(failed_at(&self.statements, &message));
        if VirtualModule::parse(sql).is_some_and(|module| authorizer::exposes_pages(&module.name)) {
            return failed(AuthorizerDenial::Internal.to_string());
        }
        if name.to_ascii_lowercase().starts_with("sqlite_") {
            return failed(format!("object name reserved for internal use: {name}"));
        }
        if !defines(name, sql).map_err(ExecError::Fault)? {
            return failed(format!("the SQL given for virtual table {name} does not create it"));
        }
        // A rollback would not remove the table from this connection's cached schema.
        runner.writer().authorizer.session_state.set(true);
        let added = runner.as_trusted(|connection| {
            let known = "SELECT EXISTS(SELECT 1 FROM sqlite_schema WHERE name=?1 COLLATE NOCASE)";
            if connection.query_row(known, [name], |row| row.get(0))? {
                return Ok(false);
            }
            insert_schema_row(connection, name, sql).map(|()| true)
        });
        match added {
            Ok(true) => Ok(()),
            Ok(false) => failed(format!("table {name} already exists")),
            Err(error) => failed(fault::classify(&error).map_err(ExecError::Fault)?),
        }
    }

    /// Runs a pragma that sets the file layout, such as the page size, if the database is still
    /// empty.
    fn lay_out(&self, runner: &mut StatementRunner, sql: String) -> Result<(), ExecError> {
        if schema::is_empty(&runner.writer().connection)
            .map_err(|error| ExecError::from_sqlite(&error))?
        {
            runner.executor(ReturnedRows::Returning, false).execute(&Statement::plain(sql))?;
            runner
                .learn_page_size()
                .and_then(|()| runner.limit_growth(self.blocks_max))
                .map_err(ExecError::Fault)?;
        }
        Ok(())
    }

    /// Changes a table's definition, as a dump does before and after rows that violate it.
    fn define(&mut self, runner: &StatementRunner, name: &str, sql: &str) -> Result<(), ExecError> {
        // A rollback would not undo the change in this connection's cached schema.
        runner.writer().authorizer.session_state.set(true);
        let is_done = runner.as_trusted(|connection| self.loosened.define(connection, name, sql));
        if is_done.map_err(|error| ExecError::from_sqlite(&error))? {
            return Ok(());
        }
        Err(failed_at(&self.statements, "table sqlite_master may not be modified"))
    }
}

/// Lets `run` run a script, rolls back whatever it has not committed, and restores the cluster's
/// setting `foreign_keys`. Only a fault is returned as an error.
pub(in crate::engine) fn outcome(
    runner: &mut StatementRunner,
    stamp: Stamp,
    foreign_keys: bool,
    run: impl FnOnce(&mut StatementRunner) -> Result<StatementResult, ExecError>,
) -> Result<Outcome, Fault> {
    let started = Instant::now();
    runner.writer().authorizer.take_code();
    runner.start(stamp);
    let limited = runner.limit_growth(stamp.database_blocks_max).map_err(ExecError::Fault);
    let result = limited.and_then(|_| run(runner));
    let code = result.is_err().then(|| runner.writer().authorizer.take_code());
    // Drop the compiled statements, because the authorizer would refuse some of them in a request.
    runner.writer().connection.forget_compiled();
    runner.rollback()?;
    runner.writer().size_cache(false);
    runner.enforce_foreign_keys(foreign_keys)?;
    let result = match result {
        Ok(result) => result,
        Err(ExecError::Failed(message)) => StatementResult::Failed(message),
        Err(ExecError::TransactionLost(reason)) => {
            let suffix = reason.map_or_default(|reason| format!(": {reason}"));
            StatementResult::Failed(format!("the script was rolled back{suffix}"))
        }
        Err(ExecError::Interrupted) if runner.writer().meter.take_exceeded() => {
            StatementResult::Failed("execute timeout".to_owned())
        }
        Err(stop) => return Err(stop.into_fault()),
    };
    Ok(Outcome { result, seconds: Some(started.elapsed().as_secs_f64()), code, kept: None })
}

/// Fails if any row violates a foreign key.
fn check_keys(runner: &StatementRunner) -> Result<(), ExecError> {
    let orphan = runner.as_trusted(|connection| {
        // This resets SQLite's count of deferred violations, which has missed the later rows.
        connection.execute_batch("PRAGMA defer_foreign_keys=OFF")?;
        let sql = "SELECT \"table\" || ' has a row without its parent in ' || parent
                   FROM pragma_foreign_key_check";
        connection.query_row(sql, [], |row| row.get::<_, String>(0)).optional()
    });
    let Some(orphan) = orphan.map_err(|error| ExecError::from_sqlite(&error))? else {
        return Ok(());
    };
    Err(ExecError::Failed(format!(
        "FOREIGN KEY constraint failed: {orphan}; to allow that, begin the text with PRAGMA \
         foreign_keys=OFF"
    )))
}

/// Runs a statement, and then the following INSERTs that differ from it only in their literals.
fn run_with_similar(
    runner: &StatementRunner,
    statement: &Statement,
    statements: &mut Statements<'_>,
) -> Result<Option<StatementResult>, ExecError> {
    let run = Executor {
        before_each: &|| runner.writer().meter.start(0),
        may_write_shadows: true,
        ..runner.executor(ReturnedRows::Returning, true)
    };
    let _timer = StatementTimer::start(statement, None);
    running::with_current(|work| work.show_text(&statement.sql));
    let mut buffer = RowBuffer::default();
    let ran =
        run.with_own_counts(|run| run.execute_into(statement, &mut buffer)).and_then(|first| {
            let first = first.map_rows(|()| buffer.into_rows());
            let mut inserted = InsertedRows::default();
            if let Err(stop) = run.rows_like(statement, statements.ahead(), &mut inserted) {
                if matches!(stop, ExecError::Failed(_)) {
                    // Advance to the failed statement, so that the error reports its line.
                    (0..=inserted.counts.len()).try_for_each(|_| next(statements).map(drop))?;
                }
                return Err(stop);
            }
            statements.skip(inserted.counts.len() as u64, inserted.bytes);
            let single_row =
                |last_insert_id| StatementResult::Written { last_insert_id, rows_affected: 1 };
            Ok(inserted.last_insert_id.map_or(first, single_row))
        });
    match ran {
        Ok(written @ StatementResult::Written { rows_affected: 1.., .. }) => Ok(Some(written)),
        Ok(_) => Ok(None),
        Err(ExecError::Failed(message)) => Err(failed_at(statements, &message)),
        Err(stop) => Err(stop),
    }
}

/// Creates `sqlite_sequence`, which SQLite allows only in a writable schema.
fn create_sequence_table(connection: &Connection) -> rusqlite::Result<()> {
    connection.execute_batch("PRAGMA writable_schema=ON")?;
    let added = connection.execute_batch("CREATE TABLE IF NOT EXISTS sqlite_sequence(name,seq)");
    connection.execute_batch("PRAGMA writable_schema=OFF").and(added)
}

fn failed_at(statements: &Statements<'_>, message: &str) -> ExecError {
    let line = if statements.names_line && statements.line() > 1 {
        format!(", line {}", statements.line())
    } else {
        String::new()
    };
    ExecError::Failed(format!("{message} (statement {}{line})", statements.count))
}

fn sets_layout(pragma: &str) -> bool {
    Pragma::parse(pragma).is_some_and(|pragma| pragma.policy == PragmaPolicy::Layout)
}

fn insert_schema_row(connection: &Connection, name: &str, sql: &str) -> rusqlite::Result<()> {
    connection.execute_batch("PRAGMA writable_schema=ON")?;
    let insert = "INSERT INTO sqlite_schema VALUES('table', ?1, ?1, 0, ?2)";
    let inserted = connection.execute(insert, [name, sql]);
    // RESET makes SQLite reload the schema.
    connection.execute_batch("PRAGMA writable_schema=RESET")?;
    inserted.map(drop)
}

/// Whether SQLite reads this schema row as a table with exactly this name. The row is tried in an
/// empty database, because SQLite reports an invalid row as corruption.
fn defines(name: &str, sql: &str) -> Result<bool, Fault> {
    let mut is_listed = false;
    let tried = Connection::open_in_memory().and_then(|trial| {
        insert_schema_row(&trial, name, sql)?;
        trial.pragma_query(None, "table_list", |row| {
            is_listed |= row.get::<_, String>("name")? == name;
            Ok(())
        })
    });
    match tried.map_err(|error| Fault::from_sqlite(&error)) {
        Err(fault) if fault.kind == FaultKind::OutOfMemory => Err(fault),
        tried => Ok(tried.is_ok() && is_listed),
    }
}

fn next(statements: &mut Statements<'_>) -> Result<Option<String>, ExecError> {
    statements.next().map_err(|error| read_error(&error, statements.line()))
}

/// Classifies an error in reading a script at `line`. Invalid text fails the script, and anything
/// else is a fault.
pub(in crate::engine) fn read_error(error: &io::Error, line: u64) -> ExecError {
    let mut message = error.to_string();
    // The upload reports the position of an invalid byte only near the start of the text.
    if matches!(error.get_ref(), Some(inner) if inner.is::<DecodeError>()) && line > 1 {
        message += &format!(" (line {line})");
    }
    if error.kind() == io::ErrorKind::InvalidData {
        return ExecError::Failed(message);
    }
    ExecError::Fault(Fault::new(FaultKind::InputOutput, message))
}
