//! Decides which row changes become change data capture events.
//!
//! The leader runs each statement in its draft (the copy-on-write overlay in which it runs SQL)
//! through `ChangeRecorder::record`. Only changes to the selected user tables become events:
//! SQLite's own tables and the tables of idempotency keys are skipped. Schema statements that change
//! rows without a hook produce a notice instead.
//!
//! SQLite calls no hook for a virtual table either, but does for the *shadow tables* that hold its
//! data. A change to one of those produces a notice about the virtual table. A full-text index
//! without content of its own needs none, because its rows are those of another table.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use rusqlite::{Connection, OptionalExtension as _, Result};

use super::buffer::EventBuffer;
use super::ddl::{TableSummaries, may_change};
use super::event::{self, Capture, CapturedTable};
use super::hooks::{self, ChangeObserver, RowChange, TransactionEvent};
use crate::common::os::SpaceSource;
use crate::common::os::lock;
use crate::engine::keys;
use crate::engine::run::raw;
use crate::engine::run::schema::SchemaSummary;
use crate::engine::sql::class::StatementClass;
use crate::engine::sql::virtual_module::{RowStorage, VirtualModule};
use crate::engine::write::draft::SpillCounter;

/// The changes to record.
#[derive(Clone)]
pub struct Wanted {
    /// Selects tables by name.
    pub table: Arc<dyn Fn(&str) -> bool + Send + Sync>,
    /// Omits the values. A table without row ids still reports its primary key.
    pub row_ids_only: bool,
    /// The size limit of all undelivered events, and therefore also of the events of one entry.
    pub bytes_max: u64,
    /// Tells how much of the disk the events of one entry can get.
    pub space: SpaceSource,
}

impl Wanted {
    /// Makes the events of a large entry count on the disk space of `space`.
    pub(crate) fn spilling_to(self, space: &SpaceSource) -> Self {
        Self { space: space.clone(), ..self }
    }
}

/// Records the events of one draft.
pub(in crate::engine) struct ChangeRecorder {
    wanted: Wanted,
    /// Whether the running statement can change the user's rows. VACUUM, for example, only moves
    /// them.
    is_on: AtomicBool,
    /// Table definitions, cached until the schema may have changed. `None` means that the table is
    /// not captured.
    tables: Mutex<BTreeMap<String, Option<Arc<Capture>>>>,
    buffer: Mutex<EventBuffer>,
}

impl ChangeRecorder {
    /// The events of a large transaction spill to a temporary file in `dir`.
    pub(in crate::engine) fn new(wanted: Wanted, dir: &Path, spills: &SpillCounter) -> Arc<Self> {
        let buffer =
            Mutex::new(EventBuffer::new(dir, spills, wanted.bytes_max, wanted.space.clone()));
        Arc::new(Self { wanted, is_on: AtomicBool::new(false), tables: Mutex::default(), buffer })
    }

    pub(in crate::engine) fn install_hooks(
        self: Arc<Self>,
        connection: &mut Connection,
    ) -> Result<()> {
        hooks::install(connection, self)
    }

    /// Records the changes made by `step`, which runs the single statement `sql`. The outer result
    /// is that of the recording, and the inner one is that of `step`.
    pub(in crate::engine) fn record<T, E>(
        &self,
        connection: &Connection,
        sql: &str,
        step: impl FnOnce() -> Result<T, E>,
    ) -> Result<Result<T, E>> {
        let class = StatementClass::from_sql(sql);
        let (is_autocommit, changes_rows) = (connection.is_autocommit(), class.changes_rows());
        // Dropping a table runs the actions of foreign keys that refer to it.
        let is_on = changes_rows || class == StatementClass::Drop;
        let describe = |name: &str| match self.describe(connection, name)? {
            Some(Capture::Events(table)) => Ok(Some(table)),
            Some(Capture::Notice(_)) | None => Ok(None),
        };
        let summarize = || TableSummaries::take(connection, sql, describe);
        let before = (!changes_rows && may_change(sql)).then(summarize);
        if is_autocommit {
            lock(&self.buffer).on_transaction_event(TransactionEvent::Begin);
        } else if (is_on || before.is_some()) && !lock(&self.buffer).is_in_transaction() {
            let changes = connection.changes();
            connection.prepare_cached(hooks::JOIN)?.execute([])?;
            raw::set_changes(connection, changes);
        }
        self.is_on.store(is_on, Ordering::Relaxed);
        let result = step();
        self.is_on.store(false, Ordering::Relaxed);
        if result.is_ok()
            && let Some(before) = before
        {
            // The statement has run, so a failed summary must not fail it.
            let summaries = before.and_then(|before| Ok((before, summarize()?)));
            let tables = summaries.as_ref().map_or(vec![None], |(before, after)| {
                before.changed(after, sql).into_iter().map(Some).collect()
            });
            for table in tables {
                lock(&self.buffer).push(|| event::notice(table));
            }
        }
        if is_autocommit {
            lock(&self.buffer).on_transaction_event(TransactionEvent::Commit);
        }
        if !changes_rows {
            lock(&self.tables).clear();
        }
        Ok(result)
    }

    /// Moves the events to `into` and returns their size in bytes. Call this between transactions.
    pub(in crate::engine) fn take(&self, into: &mut impl Write) -> io::Result<u64> {
        lock(&self.buffer).take(into)
    }

    /// Remembers the current end of the events, for `take_kept`.
    pub(in crate::engine) fn keep(&self) {
        lock(&self.buffer).keep();
    }

    /// Like `take`, but only up to the last `keep`.
    pub(in crate::engine) fn take_kept(&self, into: &mut impl Write) -> io::Result<u64> {
        lock(&self.buffer).take_kept(into)
    }

    /// Returns the definition of the changed row's table, and caches it. `None` if the table is not
    /// captured.
    fn table(&self, change: &RowChange<'_>) -> Result<Option<Arc<Capture>>> {
        if let Some(cached) = lock(&self.tables).get(change.table) {
            return Ok(cached.clone());
        }
        let table = change.with_connection(|connection| self.describe(connection, change.table))?;
        let table = table.map(Arc::new);
        lock(&self.tables).insert(change.table.to_owned(), table.clone());
        Ok(table)
    }

    /// Reads the definition of a table. Returns `None` if the table is not captured.
    fn describe(&self, connection: &Connection, name: &str) -> Result<Option<Capture>> {
        // The stored responses for idempotency keys are not application data.
        let holds_keys = keys::NAMES.contains(&name) && keys::tables(connection)?.contains(&name);
        if name.starts_with("sqlite_") || holds_keys {
            return Ok(None);
        }
        let (mut kind, mut has_rowid) = (String::new(), true);
        connection.pragma(Some("main"), "table_list", name, |row| {
            (kind, has_rowid) = (row.get("type")?, !row.get::<_, bool>("wr")?);
            Ok(())
        })?;
        // SQLite recognises shadow tables by name alone, and a user table can have such a name.
        if kind == "shadow" && SchemaSummary::read(connection)?.has_shadow(name) {
            let owner = virtual_table_with_rows(connection, name)?;
            return Ok(owner.filter(|owner| (self.wanted.table)(owner)).map(Capture::Notice));
        }
        if !(self.wanted.table)(name) {
            return Ok(None);
        }
        if kind == "virtual" {
            // Only `ddl` asks about the virtual table itself, to notice that it is gone.
            let table = CapturedTable { has_rowid: false, columns: Vec::new() };
            return Ok(virtual_table_with_rows(connection, name)?.map(|_| Capture::Events(table)));
        }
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
        Ok(Some(Capture::Events(CapturedTable { has_rowid, columns })))
    }
}

/// Returns the virtual table that has this name, or whose shadow table has it, unless that virtual
/// table has no rows of its own.
fn virtual_table_with_rows(connection: &Connection, name: &str) -> Result<Option<String>> {
    let sql = "SELECT name, sql FROM main.sqlite_schema WHERE type = 'table' AND rootpage = 0
               AND substr(?1 || '_', 1, length(name) + 1) = name || '_' COLLATE NOCASE
               ORDER BY length(name) DESC";
    let read = |row: &rusqlite::Row<'_>| {
        let module = VirtualModule::parse(&String::from_utf8_lossy(row.get_ref(1)?.as_bytes()?));
        let storage = module.map(|module| module.storage());
        let has_rows = matches!(storage, Some(RowStorage::Internal | RowStorage::Unknown));
        has_rows.then(|| row.get(0)).transpose()
    };
    Ok(connection.query_row(sql, [name], read).optional()?.flatten())
}

impl ChangeObserver for ChangeRecorder {
    fn row(&self, change: &RowChange<'_>) {
        if !self.is_on.load(Ordering::Relaxed) {
            return;
        }
        let Some(capture) = self.table(change).transpose() else { return };
        let table = match capture.as_deref() {
            Ok(Capture::Notice(owner)) => {
                return lock(&self.buffer).push_once(owner, || event::virtual_notice(owner));
            }
            _ if change.is_blob_write => return,
            Ok(Capture::Events(table)) => Ok(table),
            Err(error) => Err(error),
        };
        lock(&self.buffer).push(|| event::encode_event(change, table));
    }

    fn transaction(&self, step: TransactionEvent) {
        let mut buffer = lock(&self.buffer);
        buffer.on_transaction_event(step);
        if matches!(step, TransactionEvent::Rollback) {
            lock(&self.tables).clear();
        }
    }
}
