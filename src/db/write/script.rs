//! Running a text of any size.
//!
//! A dump may be larger than memory, so it is read and run one statement at a time; only a single
//! statement must fit. All of it counts or none. The text may not touch the transaction around
//! it: its own BEGIN and COMMIT are passed over, but one that begins and does not commit is a dump
//! that was cut short, and none of it counts. `PRAGMA foreign_keys` is obeyed at its place, and until
//! the end of the text.

use std::io::{self, Read};
use std::time::Instant;

use rusqlite::config::DbConfig;

use super::apply::Applier;
use crate::command::{Stamp, Statement};
use crate::db::copies::dump::Module;
use crate::db::run::authorizer::{self, Refusal};
use crate::db::run::execute::{RowsOf, Run, Stop};
use crate::db::run::fault::{self, Fault, FaultKind, Verdict};
use crate::db::run::instruction_limit::Ended;
use crate::db::run::outcome::{Outcome, StatementResult};
use crate::db::sql::part::Part;
use crate::db::sql::splitter::Statements;

/// What is wrong with a text that ends within its own transaction.
const CUT_SHORT: &str = "the text is cut short: it begins a transaction and does not commit it";

impl Applier {
    /// Runs a text of any size as one write: all of it, or nothing and why not. The outcome is that
    /// of the last statement that changed rows. `foreign_keys`
    /// is afterwards what it was.
    ///
    /// # Errors
    /// This node's own trouble, reading the text included; nothing of it was kept.
    pub fn apply_script(&mut self, stamp: Stamp, sql: &mut dyn Read) -> Result<Outcome, Fault> {
        let started = Instant::now();
        let foreign_keys = self.foreign_keys();
        self.set_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, false)?;
        let result = self.script(stamp, sql);
        let settled = self.rollback().and_then(|()| {
            self.set_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
            self.enforce_foreign_keys(foreign_keys)
        });
        settled?;
        let result = match result {
            Ok(result) => result,
            Err(Stop::Failed(message)) => StatementResult::Failed(message),
            Err(Stop::Lost) => StatementResult::Failed("the script was rolled back".to_owned()),
            Err(Stop::Interrupted) => match self.writer().meter.take_ended() {
                Ended::Exceeded => StatementResult::Failed("execute timeout".to_owned()),
                Ended::Stopped => {
                    return Err(Fault::new(FaultKind::Stopped, "interrupted".to_owned()));
                }
            },
            Err(Stop::Fault(fault)) => return Err(fault),
        };
        Ok(Outcome { result, seconds: Some(started.elapsed().as_secs_f64()) })
    }

    fn script(&mut self, stamp: Stamp, source: &mut dyn Read) -> Result<StatementResult, Stop> {
        self.start(stamp);
        self.limit_growth(stamp).map_err(Stop::Fault)?;
        let mut statements = Statements::new(source);
        let (mut number, mut begun, mut is_open) = (0_u64, false, false);
        let mut last = StatementResult::Written { last_insert_id: 0, rows_affected: 0 };
        while let Some(sql) = next(&mut statements)? {
            number += 1;
            match Part::of(&sql) {
                Part::Begin => is_open = true,
                Part::Commit => is_open = false,
                Part::PassedOver => {}
                Part::ForeignKeys(on) => self.enforce_foreign_keys(on).map_err(Stop::Fault)?,
                part => {
                    if !begun {
                        self.begin().map_err(Stop::Fault)?;
                        begun = true;
                    }
                    if let Part::VirtualTable { name, sql } = &part {
                        self.add_virtual_table(name, sql, number)?;
                    } else if let Some(written) = self.script_statement(sql, number)? {
                        last = written;
                    }
                }
            }
        }
        if is_open {
            return Err(Stop::Failed(CUT_SHORT.to_owned()));
        }
        if begun {
            self.commit().map_err(|error| match fault::classify(&error) {
                Verdict::Outcome(message) => Stop::Failed(message),
                Verdict::Fault(fault) => Stop::Fault(fault),
            })?;
        }
        Ok(last)
    }

    /// Runs one statement; gives what it changed, if it changed anything.
    fn script_statement(&self, sql: String, number: u64) -> Result<Option<StatementResult>, Stop> {
        let statement = Statement::plain(sql);
        let run = Run {
            before_each: &|| self.writer().meter.start(0),
            ..self.run(RowsOf::Returning, true)
        };
        match run.text(&statement) {
            Ok(written @ StatementResult::Written { rows_affected: 1.., .. }) => Ok(Some(written)),
            Ok(_) => Ok(None),
            Err(Stop::Failed(message)) => {
                Err(Stop::Failed(format!("{message} (statement {number})")))
            }
            Err(stop) => Err(stop),
        }
    }

    /// Puts a virtual table into the schema whose own tables are about to come, as the sqlite3 shell
    /// does: to make it would make them too.
    fn add_virtual_table(&mut self, name: &str, sql: &str, number: u64) -> Result<(), Stop> {
        let failed = |why: String| Err(Stop::Failed(format!("{why} (statement {number})")));
        if Module::parse(sql).is_some_and(|module| authorizer::shows_pages(&module.name)) {
            return failed(Refusal::Internal.sentence().to_owned());
        }
        let added = self.unguarded(|connection| {
            let known = "SELECT EXISTS(SELECT 1 FROM sqlite_schema WHERE name=?1 COLLATE NOCASE)";
            if connection.query_row(known, [name], |row| row.get(0))? {
                return Ok(false);
            }
            connection.execute_batch("PRAGMA writable_schema=ON")?;
            let insert = "INSERT INTO sqlite_schema VALUES('table', ?1, ?1, 0, ?2)";
            let inserted = connection.execute(insert, [name, sql]);
            // This has the schema read anew.
            connection.execute_batch("PRAGMA writable_schema=RESET")?;
            inserted.map(|_| true)
        });
        match added {
            Ok(true) => {
                self.note_virtual_table();
                Ok(())
            }
            Ok(false) => failed(format!("table {name} already exists")),
            Err(error) => match fault::classify(&error) {
                Verdict::Outcome(message) => failed(message),
                Verdict::Fault(fault) => Err(Stop::Fault(fault)),
            },
        }
    }

    fn set_config(&self, config: DbConfig, on: bool) -> Result<(), Fault> {
        let set = self.writer().connection.set_db_config(config, on);
        set.map(drop).map_err(|error| Fault::of(&error))
    }
}

fn next(statements: &mut Statements<'_>) -> Result<Option<String>, Stop> {
    statements.next().map_err(|error| {
        let message = error.to_string();
        if error.kind() == io::ErrorKind::InvalidData {
            return Stop::Failed(message);
        }
        Stop::Fault(Fault::new(FaultKind::InputOutput, message))
    })
}
