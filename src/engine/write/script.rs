//! Runs a SQL script of any size, typically a dump that is being loaded, in one transaction.
//!
//! Statements are read one at a time, because a dump may exceed memory. The script's own BEGIN and
//! COMMIT are skipped. An open transaction at its end indicates truncation, and fails the script.
//! `PRAGMA foreign_keys` follows the rule of `sql::foreign_keys`, and its effect ends with the
//! script.
//!
//! In *legacy* mode the script comes from an old log entry, and must behave as it did in the
//! release that wrote the entry.

use std::io::{self, Read};
use std::time::Instant;

use rusqlite::config::DbConfig;
use rusqlite::{Connection, OptionalExtension as _};

use super::apply::Applier;
use super::drafting::{ExistingTables, HAS_TABLES};
use crate::common::util::sql_cause::SqlCause;
use crate::engine::export::dump::{LoosenedTable, VirtualModule};
use crate::engine::keys::gathering::has_user_tables;
use crate::engine::legacy::rules;
use crate::engine::run::connection::without_foreign_keys;
use crate::engine::run::denial::AuthorizerDenial;
use crate::engine::run::execute::{ExecError, Executor, ReturnedRows};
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
use crate::engine::sql::nesting::TransactionNesting;
use crate::engine::sql::part::{ScriptStatement, is_generated_script};
use crate::engine::sql::pragmas::{Pragma, PragmaPolicy};
use crate::engine::sql::splitter::Statements;
use crate::replication::command::{Stamp, Statement};

/// The error for a script that ends inside its own transaction.
const CUT_SHORT: &str = "the text is cut short: it begins a transaction and does not commit it";

/// The work that remains to be done before a script commits.
#[derive(Default)]
struct ScriptEnd {
    /// The table into which the script's idempotency keys are merged.
    key_table: Option<&'static str>,
    /// Whether rows were inserted without a check of their foreign keys.
    checks_keys: bool,
    /// Whether the schema table was written directly.
    raises_version: bool,
}

/// The transactions that a script has begun and not yet committed.
#[derive(Default)]
struct OwnTransactions {
    /// Each BEGIN needs its own COMMIT, so that a truncated dump cannot borrow the next file's.
    begins: u64,
    savepoints: TransactionNesting,
}

impl OwnTransactions {
    fn begin(&mut self, is_legacy: bool) {
        self.begins = if is_legacy { 1 } else { self.begins + 1 };
    }

    fn commit(&mut self) {
        *self = Self { begins: self.begins.saturating_sub(1), ..Self::default() };
    }

    /// Follows a statement other than BEGIN and COMMIT.
    fn follow(&mut self, sql: &str, is_legacy: bool) {
        if !is_legacy {
            self.savepoints.follow(StatementClass::from_sql(sql), sql);
        }
    }

    fn is_open(&self) -> bool {
        self.begins > 0 || self.savepoints.is_open()
    }
}

impl Applier {
    /// Runs a script atomically, then undoes its settings and temporary objects. Returns the first
    /// error, or the result of the last statement that changed rows.
    ///
    /// # Errors
    /// A local fault, including a failure to read the script. The script is rolled back, unless
    /// only the cleanup after its commit failed.
    pub fn apply_script(&mut self, stamp: Stamp, sql: &mut dyn Read) -> Result<Outcome, Fault> {
        let outcome = self.apply_script_without_cleanup(stamp, Statements::new(sql));
        let cleaned =
            self.clean_up_within(crate::common::memory::shares().loaded_schema_bytes_max());
        outcome.and_then(|outcome| cleaned.map(|()| outcome))
    }

    /// Returns the outcome of a script that must not run, because the database has tables.
    pub(super) fn script_refusal(
        &mut self,
        existing: ExistingTables,
    ) -> Result<Option<Outcome>, Fault> {
        let is_refused = existing == ExistingTables::Refuse
            && self.as_trusted(has_user_tables).map_err(|error| Fault::from_sqlite(&error))?;
        let failed = || StatementResult::Failed(HAS_TABLES.to_owned());
        Ok(is_refused.then(|| Outcome::new(failed(), None)))
    }

    /// Like `apply_script`, but leaves the connection unfit for another request.
    pub(in crate::engine) fn apply_script_without_cleanup(
        &mut self,
        stamp: Stamp,
        statements: Statements<'_>,
    ) -> Result<Outcome, Fault> {
        let started = Instant::now();
        let foreign_keys = self.foreign_keys;
        self.use_foreign_keys(None)?;
        self.set_defensive(false)?;
        self.writer.authorizer.take_code();
        let result = self.script(stamp, statements);
        let code = result.is_err().then(|| self.writer.authorizer.take_code());
        // Drop the compiled statements, because the authorizer would refuse some of them in a
        // request.
        self.writer.connection.forget_compiled();
        self.rollback()?;
        self.set_defensive(self.writer.authorizer.is_legacy())?;
        self.enforce_foreign_keys(foreign_keys)?;
        let result = match result {
            Ok(result) => result,
            Err(ExecError::Failed(message)) => StatementResult::Failed(message),
            Err(ExecError::TransactionLost(reason)) => {
                let suffix = reason.map_or_default(|reason| format!(": {reason}"));
                StatementResult::Failed(format!("the script was rolled back{suffix}"))
            }
            Err(ExecError::Interrupted) if self.writer.meter.take_exceeded() => {
                StatementResult::Failed("execute timeout".to_owned())
            }
            Err(stop) => return Err(stop.into_fault()),
        };
        Ok(Outcome { result, seconds: Some(started.elapsed().as_secs_f64()), code, kept: None })
    }

    fn script(
        &mut self,
        stamp: Stamp,
        mut statements: Statements<'_>,
    ) -> Result<StatementResult, ExecError> {
        self.start(stamp);
        self.limit_growth(stamp).map_err(ExecError::Fault)?;
        let is_legacy = self.writer.authorizer.is_legacy();
        statements.is_legacy = is_legacy;
        // `begun` refers to the real transaction, and `own` to those of the script.
        let (mut begun, mut own) = (false, OwnTransactions::default());
        let mut last = StatementResult::Written { last_insert_id: 0, rows_affected: 0 };
        let (mut end, mut loosened) = (ScriptEnd::default(), LoosenedTable::default());
        let mut keys = ForeignKeysTracker::for_load(self.foreign_keys);
        let mut keeps_keys = is_legacy;
        while let Some(sql) = next(&mut statements)? {
            keeps_keys |= is_generated_script(&sql);
            if !is_legacy {
                self.enforce_foreign_keys(keys.follow(&sql, false)).map_err(ExecError::Fault)?;
                self.executor(ReturnedRows::All, true).note_suspended_keys(keys.exempts_drops());
            }
            match if is_legacy { rules::classify(&sql) } else { ScriptStatement::classify(&sql) } {
                ScriptStatement::Begin => own.begin(is_legacy),
                ScriptStatement::Commit => own.commit(),
                ScriptStatement::Ignored if !begun && !is_legacy && sets_layout(&sql) => {
                    self.lay_out(sql, stamp)?;
                }
                ScriptStatement::ForeignKeys(on) if is_legacy && !begun => {
                    self.enforce_foreign_keys(on).map_err(ExecError::Fault)?;
                }
                ScriptStatement::Ignored | ScriptStatement::ForeignKeys(_) => {}
                part => {
                    own.follow(&sql, is_legacy);
                    if !begun {
                        self.begin_script(keeps_keys)?;
                        begun = true;
                    }
                    if part == ScriptStatement::KeyTable {
                        let name =
                            self.key_table().map_err(|error| ExecError::from_sqlite(&error))?;
                        end.key_table = end.key_table.or(name);
                    }
                    if let ScriptStatement::VirtualTable { name, sql } = &part {
                        self.add_virtual_table(name, sql, &statements)?;
                        end.raises_version = true;
                    } else if let ScriptStatement::Definition { name, sql } = &part {
                        self.define(&mut loosened, name, sql, &statements)?;
                        end.raises_version = true;
                    } else if part == ScriptStatement::SequenceTable {
                        self.as_trusted(create_sequence_table)
                            .map_err(|error| ExecError::from_sqlite(&error))?;
                    } else if let Some(written) =
                        self.script_work(sql, &mut statements, &mut end.checks_keys)?
                    {
                        last = written;
                    }
                }
            }
        }
        if own.is_open() {
            return Err(ExecError::Failed(CUT_SHORT.to_owned()));
        }
        if begun {
            self.commit_script(&end)?;
        }
        Ok(last)
    }

    /// Begins the script's transaction. Unless `keeps_keys` is set, also deletes the idempotency
    /// keys of a database without user tables.
    fn begin_script(&mut self, keeps_keys: bool) -> Result<(), ExecError> {
        self.begin().map_err(ExecError::Fault)?;
        if !keeps_keys {
            self.forget_keys_if_empty().map_err(|error| ExecError::from_sqlite(&error))?;
        }
        Ok(())
    }

    fn commit_script(&mut self, end: &ScriptEnd) -> Result<(), ExecError> {
        if let Some(name) = end.key_table {
            self.gather_keys(name).map_err(|error| ExecError::from_sqlite(&error))?;
        }
        if end.checks_keys {
            self.check_keys()?;
        }
        if end.raises_version {
            self.raise_schema_version().map_err(|error| ExecError::from_sqlite(&error))?;
        }
        self.commit().map_err(|error| ExecError::from_sqlite(&error))
    }

    /// Runs one statement, and the INSERTs of the same shape that follow it. Returns the last
    /// result that changed rows.
    ///
    /// An export from Cloudflare D1 inserts rows before it creates their parent table, and SQLite
    /// cannot compile such an INSERT while foreign keys are on. After the first such error,
    /// `checks_keys_last` is set, and the keys of new rows are checked at the end of the script.
    fn script_work(
        &self,
        sql: String,
        statements: &mut Statements<'_>,
        checks_keys_last: &mut bool,
    ) -> Result<Option<StatementResult>, ExecError> {
        let statement = Statement::plain(sql);
        let first = statements.count;
        let run = |rest: &mut Statements<'_>| self.script_statement(&statement, rest);
        match StatementClass::from_sql(&statement.sql) {
            _ if self.writer.authorizer.is_legacy() => return run(statements),
            StatementClass::Create => {
                return self
                    .writer
                    .with_short_sorts(|| run(statements))
                    .map_err(|error| ExecError::from_sqlite(&error))?;
            }
            StatementClass::Insert => {}
            _ => return run(statements),
        }
        if !*checks_keys_last {
            let is_missing_parent = |message: &str| {
                let cause = self.writer.authorizer.cause(message);
                matches!(cause, Some(SqlCause::NoTable | SqlCause::NoParentKey))
            };
            match run(statements) {
                Err(ExecError::Failed(message))
                    if statements.count == first && is_missing_parent(&message) => {}
                other => return other,
            }
            *checks_keys_last = true;
        }
        without_foreign_keys(&self.writer.connection, || run(statements))
            .map_err(|error| ExecError::from_sqlite(&error))?
    }

    /// Fails if any row violates a foreign key.
    fn check_keys(&mut self) -> Result<(), ExecError> {
        let orphan = self.as_trusted(|connection| {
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

    fn script_statement(
        &self,
        statement: &Statement,
        statements: &mut Statements<'_>,
    ) -> Result<Option<StatementResult>, ExecError> {
        let run = Executor {
            before_each: &|| self.writer.meter.start(0),
            may_write_shadows: true,
            ..self.executor(ReturnedRows::Returning, true)
        };
        let _timer = StatementTimer::start(statement, None);
        running::with_current(|work| work.show_text(&statement.sql));
        let mut buffer = RowBuffer::default();
        let ran = run.execute_with_own_counts(statement, &mut buffer).and_then(|first| {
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

    /// Inserts a virtual table directly into the schema, as sqlite3 dumps do. CREATE would also
    /// create the shadow tables, which the script is about to create itself.
    fn add_virtual_table(
        &mut self,
        name: &str,
        sql: &str,
        statements: &Statements<'_>,
    ) -> Result<(), ExecError> {
        let failed = |message: String| Err(failed_at(statements, &message));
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
        self.writer.authorizer.session_state.set(true);
        let added = self.as_trusted(|connection| {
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
    fn lay_out(&mut self, sql: String, stamp: Stamp) -> Result<(), ExecError> {
        if schema::is_empty(&self.writer.connection)
            .map_err(|error| ExecError::from_sqlite(&error))?
        {
            self.executor(ReturnedRows::Returning, false).execute(&Statement::plain(sql))?;
            self.learn_page_size()
                .and_then(|()| self.limit_growth(stamp))
                .map_err(ExecError::Fault)?;
        }
        Ok(())
    }

    /// Changes a table's definition, as a dump does before and after rows that violate it.
    fn define(
        &mut self,
        loosened: &mut LoosenedTable,
        name: &str,
        sql: &str,
        statements: &Statements<'_>,
    ) -> Result<(), ExecError> {
        // A rollback would not undo the change in this connection's cached schema.
        self.writer.authorizer.session_state.set(true);
        let is_done = self.as_trusted(|connection| loosened.define(connection, name, sql));
        if is_done.map_err(|error| ExecError::from_sqlite(&error))? {
            return Ok(());
        }
        Err(failed_at(statements, "table sqlite_master may not be modified"))
    }

    fn set_defensive(&self, on: bool) -> Result<(), Fault> {
        let set = self.writer.connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, on);
        set.map(drop).map_err(|error| Fault::from_sqlite(&error))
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
    statements.next().map_err(|error| {
        let mut message = error.to_string();
        // The upload reports the position of an invalid byte only near the start of the text.
        if matches!(error.get_ref(), Some(inner) if inner.is::<DecodeError>())
            && statements.line() > 1
        {
            message += &format!(" (line {})", statements.line());
        }
        if error.kind() == io::ErrorKind::InvalidData {
            return ExecError::Failed(message);
        }
        ExecError::Fault(Fault::new(FaultKind::InputOutput, message))
    })
}
