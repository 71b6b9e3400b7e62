//! Applies log entries that hold SQL instead of changed pages, as release 0.1.0 wrote them.
//!
//! Nothing writes such entries any more, but old logs and archives must still replay. They cannot
//! be converted at startup, because the last entries of a log may not be committed yet. They run on
//! a connection of their own, so the code for new writes need not know the `rules` of that release.
//!
//! The SQL runs in a draft (a copy-on-write overlay of the database), whose changes are then
//! written directly to the database. Nodes that ran the same SQL have equal rows but may have
//! different pages. Each such entry therefore ends the checksum chain, with which nodes verify that
//! their pages are identical. A later entry begins a new chain (`StateMachine::begin_pages`).
//!
//! Each entry runs by itself, and each statement goes to SQLite as it is written. The pragma
//! `foreign_keys` changes the setting of the whole cluster.

mod rules;

use std::io::Read;
use std::path::Path;

use rusqlite::config::DbConfig;

use self::rules::ScriptReader;
use crate::common::disk::durable;
use crate::common::os;
use crate::common::os::fs::File;
use crate::engine::run::bind::{self, Bindings};
use crate::engine::run::connection::{VALUE_BYTES_MAX, WriteConnection, WriterSettings};
use crate::engine::run::exec_error::ExecError;
use crate::engine::run::execute::{Executor, ReturnedRows, TextResult, refuse_nul};
use crate::engine::run::fault::{Fault, FaultKind};
use crate::engine::run::instruction_limit::Interrupter;
use crate::engine::run::outcome::{Outcome, StatementResult};
use crate::engine::run::query_log::StatementTimer;
use crate::engine::run::rows::{RowBuffer, RowSink as _};
use crate::engine::run::{compile, raw};
use crate::engine::running;
use crate::engine::sql::class::StatementClass;
use crate::engine::sql::part::ScriptStatement;
use crate::engine::sql::scan;
use crate::engine::sql::splitter::Splitter;
use crate::engine::state_machine::StateMachine;
use crate::engine::write::apply::{Applied, Task};
use crate::engine::write::base::{PageWriteError, StepChanges};
use crate::engine::write::draft::{DraftFiles, SpillCounter, unless_files_fail};
use crate::engine::write::drafting::{DraftBase, DraftPart};
use crate::engine::write::runner::{LEFT_OPEN, StatementRunner, fail_last, has_failed};
use crate::engine::write::script::{self, CUT_SHORT};
use crate::replication::command::{Batch, Stamp, Statement};
use crate::replication::raft::EntryId;

const NOTHING_WRITTEN: StatementResult<()> =
    StatementResult::Written { last_insert_id: 0, rows_affected: 0 };

/// Runs the SQL of log entries under the rules of release 0.1.0, on a connection of its own.
///
/// The entries change the database under the leader's draft, so the caller must discard that.
#[derive(Default)]
pub(crate) struct SqlReplayer {
    /// The draft of the last entry that was replayed. It stays valid until another entry changes
    /// the database.
    last: Option<(ReplayDraft, EntryId)>,
}

impl SqlReplayer {
    /// Runs and commits SQL entries in order, up to the first one that hits a fault.
    ///
    /// # Errors
    /// A local fault before any entry was committed. Nothing has changed.
    ///
    /// # Panics
    /// If the entries do not directly follow the last applied one, because a gap would lose data.
    pub(crate) fn apply(
        &mut self,
        machine: &mut StateMachine,
        tasks: &[Task<'_>],
    ) -> Result<Vec<Applied>, Fault> {
        for (task, offset) in tasks.iter().zip(1..) {
            machine.assert_follows(task.id, offset);
        }
        let (draft, applied) = self.run(machine, |draft| draft.run_batches(tasks))?;
        if applied.len() < tasks.len() {
            // The draft may hold a part of the entry that failed, so rerun the others without it.
            drop(draft);
            return self.apply(machine, &tasks[..applied.len()]);
        }
        if let (Some(task), Some(last)) = (tasks.last(), applied.last()) {
            self.write(machine, draft, task.id)?;
            // Update the applied state now, because a checkpoint or backup may come next.
            machine.advance_without_chain(task.id, task.stamp, last.foreign_keys);
        }
        Ok(applied)
    }

    /// Runs the SQL script in a file atomically.
    ///
    /// # Panics
    /// As for [`Self::apply`].
    pub(crate) fn run_script(
        &mut self,
        machine: &mut StateMachine,
        id: EntryId,
        stamp: Stamp,
        path: &Path,
    ) -> Result<Outcome, Fault> {
        machine.assert_follows(id, 1);
        let unreadable =
            |error| Fault::new(FaultKind::InputOutput, durable::at(path, &error).to_string());
        let mut file = File::open(path).map_err(unreadable)?;
        let (draft, outcome) = self.run(machine, |draft| draft.run_script(stamp, &mut file))?;
        self.write(machine, draft, id)?;
        let foreign_keys = machine.applied_state().settings.foreign_keys;
        machine.advance_without_chain(id, stamp, foreign_keys);
        if !matches!(outcome.result, StatementResult::Failed(_)) {
            machine.applied_state_mut().restores.sql = id.index;
        }
        Ok(outcome)
    }

    /// Runs `work` in a draft of the current database, and returns that draft. A fault drops it,
    /// which discards a partly executed request.
    fn run<T>(
        &mut self,
        machine: &mut StateMachine,
        work: impl FnOnce(&mut ReplayDraft) -> Result<T, Fault>,
    ) -> Result<(ReplayDraft, T), Fault> {
        let state = machine.applied_state();
        let last = self.last.take().filter(|(_, id)| *id == state.changed && !state.has_chain());
        unless_files_fail(|| {
            let mut draft = match last {
                Some((draft, _)) => draft,
                None => ReplayDraft::open(machine.draft_base())?,
            };
            work(&mut draft).map(|done| (draft, done))
        })
    }

    /// Writes the draft's changes directly to the database. `id` is the last entry whose SQL has
    /// run in the draft.
    fn write(
        &mut self,
        machine: &mut StateMachine,
        draft: ReplayDraft,
        id: EntryId,
    ) -> Result<(), Fault> {
        let (changes, step, _) = machine.draft_base().take_changes(
            &draft.files.draft,
            &draft.files.spills,
            DraftPart::All,
        )?;
        let changed = StepChanges { changes: &mut changes.reader(), step, change: Some(id.index) };
        machine.write_steps(&mut [changed]).map_err(|error| match error {
            PageWriteError::Fault(fault) => fault,
            PageWriteError::Differs => Fault::damaged("a page changed unexpectedly during a write"),
        })?;
        let is_valid = os::lock(&draft.files.draft).note_applied(step);
        self.last = is_valid.then_some((draft, id));
        Ok(())
    }
}

/// A draft with the connection on which old entries run.
struct ReplayDraft {
    runner: StatementRunner,
    files: DraftFiles,
    interrupter: Interrupter,
    settings: WriterSettings,
}

impl ReplayDraft {
    fn open(base: DraftBase<'_>) -> Result<Self, Fault> {
        let files = base.new_draft(SpillCounter::default());
        let (settings, interrupter) = (base.settings(), base.interrupter.clone());
        let writer = rules::open(&files, settings, interrupter.clone())?;
        Ok(Self { runner: StatementRunner::new(writer, None, None)?, files, interrupter, settings })
    }

    /// Runs and commits entries in order. A fault after the first entry returns the results so far.
    /// Either way, the draft may hold a part of the entry that hit the fault.
    fn run_batches(&mut self, tasks: &[Task<'_>]) -> Result<Vec<Applied>, Fault> {
        running::write_for(running::current());
        let mut done = Vec::with_capacity(tasks.len());
        for task in tasks {
            match self.run_batch(task) {
                Ok(applied) => done.push(applied),
                Err(fault) if done.is_empty() => return Err(fault),
                Err(_) => break,
            }
        }
        Ok(done)
    }

    fn run_batch(&mut self, task: &Task<'_>) -> Result<Applied, Fault> {
        self.runner.start_alone(task.stamp)?;
        let outcomes = run_texts(&self.runner, task.batch);
        self.runner.rollback()?;
        self.clean_up()?;
        Ok(Applied { outcomes: outcomes?, foreign_keys: self.settings.foreign_keys })
    }

    /// Runs a script atomically. Returns its first error, or the last result that changed rows.
    fn run_script(&mut self, stamp: Stamp, sql: &mut dyn Read) -> Result<Outcome, Fault> {
        // A dump writes the shadow tables of virtual tables.
        self.set_defensive(false)?;
        let outcome =
            script::outcome(&mut self.runner, stamp, self.settings.foreign_keys, |runner| {
                run_statements(runner, ScriptReader::new(sql))
            })?;
        self.set_defensive(true)?;
        self.clean_up().map(|()| outcome)
    }

    fn set_defensive(&self, on: bool) -> Result<(), Fault> {
        let set =
            self.runner.writer().connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, on);
        set.map(drop).map_err(|error| Fault::from_sqlite(&error))
    }

    fn clean_up(&mut self) -> Result<(), Fault> {
        let WriteConnection { connection, authorizer, meter, .. } = self.runner.writer();
        let fault = |error| Fault::from_sqlite(&error);
        meter.start(0);
        self.runner.end_pragmas().map_err(fault)?;
        self.settings.foreign_keys =
            connection.db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY).map_err(fault)?;
        if authorizer.session_state.get() {
            let writer = rules::open(&self.files, self.settings, self.interrupter.clone())?;
            self.runner.replace(writer)?;
        } else if authorizer.schema_changed.take() {
            authorizer.refresh_schema(connection).map_err(fault)?;
        }
        Ok(())
    }
}

/// Runs the texts of an entry. Only with the option `transaction` does a failure end it. The caller
/// rolls back what it leaves open.
fn run_texts(runner: &StatementRunner, batch: &Batch) -> Result<Vec<Outcome>, Fault> {
    let in_transaction = &runner.writer().authorizer.in_request_transaction;
    if batch.transaction {
        runner.begin()?;
    }
    in_transaction.set(batch.transaction);
    let mut outcomes = Vec::with_capacity(batch.statements.len());
    for text in &batch.statements {
        let outcome = runner.outcome(batch, text, None, |run, rows| run_text(run, text, rows));
        let goes_on = outcome.as_ref().is_ok_and(|done| !(batch.transaction && has_failed(done)));
        outcomes.push(outcome);
        if !goes_on {
            break;
        }
    }
    in_transaction.set(false);
    let outcomes: Result<Vec<Outcome>, ExecError> = outcomes.into_iter().collect();
    let mut outcomes = outcomes.map_err(ExecError::into_fault)?;
    if batch.transaction {
        runner.commit_unless_failed(&mut outcomes)?;
    } else if runner.is_in_transaction() {
        fail_last(&mut outcomes, LEFT_OPEN);
    }
    Ok(outcomes)
}

/// Runs the statements of a script in one transaction, and skips its own BEGIN and COMMIT.
fn run_statements(
    runner: &StatementRunner,
    mut reader: ScriptReader<'_>,
) -> Result<StatementResult, ExecError> {
    let run = Executor {
        before_each: &|| runner.writer().meter.start(0),
        may_write_shadows: true,
        ..runner.executor(ReturnedRows::Returning, true)
    };
    let (mut has_begun, mut lacks_commit) = (false, false);
    let mut last = StatementResult::Written { last_insert_id: 0, rows_affected: 0 };
    while let Some(sql) = reader.read_statement().map_err(|error| script::read_error(&error, 0))? {
        match rules::classify(&sql) {
            ScriptStatement::Begin => lacks_commit = true,
            ScriptStatement::Commit => lacks_commit = false,
            ScriptStatement::ForeignKeys(on) if !has_begun => {
                runner.enforce_foreign_keys(on).map_err(ExecError::Fault)?;
            }
            ScriptStatement::Ignored | ScriptStatement::ForeignKeys(_) => {}
            _ => {
                if !std::mem::replace(&mut has_begun, true) {
                    runner.begin().map_err(ExecError::Fault)?;
                }
                let (statement, mut rows) = (Statement::plain(sql), RowBuffer::default());
                let _timer = StatementTimer::start(&statement, None);
                running::with_current(|work| work.show_text(&statement.sql));
                match run.with_own_counts(|run| run_text(run, &statement, &mut rows)) {
                    Ok(written @ StatementResult::Written { rows_affected: 1.., .. }) => {
                        last = written.map_rows(|()| rows.into_rows());
                    }
                    Ok(_) => {}
                    Err(ExecError::Failed(message)) => {
                        let count = reader.count();
                        return Err(ExecError::Failed(format!("{message} (statement {count})")));
                    }
                    Err(stop) => return Err(stop),
                }
            }
        }
    }
    if lacks_commit {
        return Err(ExecError::Failed(CUT_SHORT.to_owned()));
    }
    if has_begun {
        runner.commit().map_err(|error| ExecError::from_sqlite(&error))?;
    }
    Ok(last)
}

/// Runs the statements of one text up to the first failure, and returns the last result.
fn run_text(run: &Executor<'_>, statement: &Statement, rows: &mut RowBuffer) -> TextResult {
    // The memory budget does not lower the size limit of a value here.
    let run = Executor { value_bytes_max: || VALUE_BYTES_MAX, ..*run };
    let sql = statement.sql.as_str();
    refuse_nul(sql)?;
    bind::check_names(&statement.parameters).map_err(|unbound| run.bind_error(unbound))?;
    let mut values = Bindings::new(&statement.parameters);
    if scan::is_blank(sql) {
        return Ok(NOTHING_WRITTEN);
    }
    if run.keep_compiled && compile::is_cacheable(sql) {
        run.prepare_to_compile()?;
        let ran = run.connection.with_compiled(sql, |compiled| {
            if run.authorizer.take_event().is_some() {
                return (None, false);
            }
            rows.begin(true);
            let result = run_compiled(&run, compiled, sql, &mut values, rows);
            values.release(compiled);
            (Some(result), true)
        });
        if let Some(result) = ran.map_err(|error| run.exec_error(&error))? {
            return result;
        }
    }
    let (pieces, mut last) = (Splitter::pieces(sql), None);
    for (position, piece) in pieces.iter().enumerate() {
        rows.begin(position + 1 == pieces.len());
        run.prepare_to_compile()?;
        last = Some(match run.compile(piece)?.0 {
            Some(mut compiled) => run_compiled(&run, &mut compiled, piece, &mut values, rows)?,
            None => NOTHING_WRITTEN,
        });
    }
    last.ok_or_else(|| ExecError::Failed("incomplete input".to_owned()))
}

fn run_compiled(
    run: &Executor<'_>,
    compiled: &mut rusqlite::Statement<'_>,
    sql: &str,
    values: &mut Bindings<'_>,
    rows: &mut RowBuffer,
) -> TextResult {
    let (class, row_id) = (StatementClass::from_sql(sql), run.connection.last_insert_rowid());
    // The internal inserts of VACUUM and ANALYZE must not change `last_insert_rowid()`.
    let keeps_row_id = !compiled.readonly() && !class.changes_rows();
    let result = run.execute_compiled(compiled, (sql, class), values, rows)?;
    if keeps_row_id {
        raw::set_last_insert_rowid(run.connection, row_id);
    }
    Ok(result)
}
