//! Decides which row changes become events.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use rusqlite::{Connection, Result};

use super::event::{self, Table};
use super::hooks::{self, Change, Observer, Step};
use super::journal::Journal;
use super::unhooked::{self, Survey};
use crate::db::once;
use crate::db::run::connection::Writer;
use crate::db::run::schema::Schema;
use crate::db::sql::class::Class;
use crate::os::lock;

/// The changes to record.
#[derive(Clone)]
pub struct Wanted {
    /// Selects tables by name.
    pub table: Arc<dyn Fn(&str) -> bool + Send + Sync>,
    /// Omits the values. A table without row ids still reports its primary key.
    pub row_ids_only: bool,
    /// Size limit of the undelivered events, and so of those of one entry.
    pub bytes_max: u64,
}

/// Records the events of one draft.
pub(in crate::db) struct Recorder {
    wanted: Wanted,
    /// Whether the running statement can change the user's rows. VACUUM, for one, only moves them.
    is_on: AtomicBool,
    /// The tables seen since the schema may have changed; `None` for a table without events.
    tables: Mutex<BTreeMap<String, Option<Arc<Table>>>>,
    journal: Mutex<Journal>,
}

impl Recorder {
    /// The events of a large transaction go to a temporary file in `folder`.
    pub(in crate::db) fn new(wanted: Wanted, folder: &Path) -> Arc<Self> {
        let journal = Mutex::new(Journal::new(folder, wanted.bytes_max));
        Arc::new(Self { wanted, is_on: AtomicBool::new(false), tables: Mutex::default(), journal })
    }

    pub(in crate::db) fn watch(self: Arc<Self>, connection: &mut Connection) -> Result<()> {
        hooks::install(connection, self)
    }

    /// Records the changes of `step`, which runs the one statement `sql`.
    pub(in crate::db) fn record<T, E>(
        &self,
        Writer { connection, counters, .. }: &Writer,
        sql: &str,
        step: impl FnOnce() -> Result<T, E>,
    ) -> Result<Result<T, E>> {
        let class = Class::of(sql);
        let (is_alone, is_of_rows) = (connection.is_autocommit(), class.changes_rows());
        // Dropping a table runs the actions of foreign keys that refer to it.
        let is_on = is_of_rows || class == Class::Drop;
        let survey = || Survey::take(connection, sql, |name| self.describe(connection, name));
        let before = (!is_of_rows && unhooked::may_change(sql)).then(survey);
        if is_alone {
            lock(&self.journal).begin();
        } else if (is_on || before.is_some()) && !lock(&self.journal).is_in_transaction() {
            counters.keep_changes(connection.changes());
            connection.prepare_cached(hooks::JOIN)?.execute([])?;
        }
        self.is_on.store(is_on, Ordering::Relaxed);
        let result = step();
        self.is_on.store(false, Ordering::Relaxed);
        if let Some(before) = before.filter(|_| result.is_ok()) {
            // The statement has run, so a failed survey must not fail it.
            let surveys = before.and_then(|before| Ok((before, survey()?)));
            let tables = surveys.as_ref().map_or(vec![None], |(before, after)| {
                before.changed(after, sql).into_iter().map(Some).collect()
            });
            for table in tables {
                lock(&self.journal).push(|| event::notice(table));
            }
        }
        if is_alone {
            lock(&self.journal).commit();
        }
        if is_of_rows {
            counters.forget_changes();
        } else {
            lock(&self.tables).clear();
        }
        Ok(result)
    }

    /// Moves the events to `into` and returns their size. Call it between transactions.
    pub(in crate::db) fn take(&self, into: &mut impl Write) -> io::Result<u64> {
        lock(&self.journal).take(into)
    }

    /// Marks the events so far, for `take_kept`.
    pub(in crate::db) fn keep(&self) {
        lock(&self.journal).keep();
    }

    /// Like `take`, but only up to the last `keep`.
    pub(in crate::db) fn take_kept(&self, into: &mut impl Write) -> io::Result<u64> {
        lock(&self.journal).take_kept(into)
    }

    fn table(&self, change: &Change<'_>) -> Result<Option<Arc<Table>>> {
        if let Some(known) = lock(&self.tables).get(change.table) {
            return Ok(known.clone());
        }
        let table = change.with_connection(|connection| self.describe(connection, change.table))?;
        let table = table.map(Arc::new);
        lock(&self.tables).insert(change.table.to_owned(), table.clone());
        Ok(table)
    }

    fn describe(&self, connection: &Connection, name: &str) -> Result<Option<Table>> {
        // The answers that keys keep are no data of the application.
        if name.starts_with("sqlite_") || name == once::TABLE || !(self.wanted.table)(name) {
            return Ok(None);
        }
        let (mut is_shadow, mut has_rowid) = (false, true);
        connection.pragma(Some("main"), "table_list", name, |row| {
            is_shadow = row.get::<_, String>("type")? == "shadow";
            has_rowid = !row.get::<_, bool>("wr")?;
            Ok(())
        })?;
        let mut columns = Vec::new();
        connection.pragma(Some("main"), "table_xinfo", name, |row| {
            // The hook has no value for a virtual generated column.
            let is_stored = row.get::<_, i32>("hidden")? != 2;
            if is_stored && (!self.wanted.row_ids_only || (!has_rowid && row.get("pk")?)) {
                let name = serde_json::Value::String(row.get("name")?);
                columns.push((row.get("cid")?, name.to_string()));
            }
            Ok(())
        })?;
        // SQLite goes by the name, which a table of the user can have too.
        let is_shadow = is_shadow && Schema::read(connection)?.has_shadow(name);
        Ok((!is_shadow).then_some(Table { has_rowid, columns }))
    }
}

impl Observer for Recorder {
    fn row(&self, change: &Change<'_>) {
        if self.is_on.load(Ordering::Relaxed)
            && let Some(table) = self.table(change).transpose()
        {
            lock(&self.journal).push(|| event::encode(change, table.as_deref()));
        }
    }

    fn transaction(&self, step: Step) {
        let mut journal = lock(&self.journal);
        match step {
            Step::Begin => journal.begin(),
            Step::Commit => journal.commit(),
            Step::Savepoint(number) => journal.savepoint(number),
            Step::RollbackTo(number) => journal.roll_back_to(number),
            Step::Rollback => {
                journal.roll_back();
                lock(&self.tables).clear();
            }
        }
    }
}
