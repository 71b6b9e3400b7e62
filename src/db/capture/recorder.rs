//! Decides which row changes become events.
//!
//! `DROP TABLE`, `ALTER TABLE` and `CREATE TABLE ... AS` change rows without SQLite's hook, and
//! `VACUUM` may give them new ids. So the tables are compared before and after such a statement,
//! without a scan.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use rusqlite::types::Value;
use rusqlite::{Connection, Result};

use super::hooks::{self, Change, Observer, Step};
use super::journal::{self, Journal, Table};
use crate::db::copies::dump::literal::quote_name;
use crate::db::once;
use crate::db::run::raw;
use crate::db::run::schema::Schema;
use crate::db::sql::class::Class;
use crate::db::sql::redefinition::Redefinition;
use crate::db::sql::scan;
use crate::os::lock;

/// The words that can name a table. `ALTER TABLE main.a RENAME TO b` has the most.
const WORDS_MAX: usize = 7;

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
        connection: &Connection,
        sql: &str,
        step: impl FnOnce() -> Result<T, E>,
    ) -> Result<Result<T, E>> {
        let class = Class::of(sql);
        let (is_alone, is_of_rows) = (connection.is_autocommit(), class.changes_rows());
        // Dropping a table runs the actions of foreign keys that refer to it.
        let is_on = is_of_rows || class == Class::Drop;
        let survey = || Survey::take(connection, sql, |name| self.describe(connection, name));
        let before = (!is_of_rows && may_change(sql)).then(survey);
        if is_alone {
            lock(&self.journal).follow(Step::Begin);
        } else if (is_on || before.is_some()) && !lock(&self.journal).is_in_transaction() {
            let changes = connection.changes();
            connection.prepare_cached(hooks::JOIN)?.execute([])?;
            raw::set_changes(connection, changes);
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
                lock(&self.journal).push(|| journal::notice(table));
            }
        }
        if is_alone {
            lock(&self.journal).follow(Step::Commit);
        }
        if !is_of_rows {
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
            lock(&self.journal).push(|| journal::encode_event(change, table.as_deref()));
        }
    }

    fn transaction(&self, step: Step) {
        let mut journal = lock(&self.journal);
        journal.follow(step);
        if matches!(step, Step::Rollback) {
            lock(&self.tables).clear();
        }
    }
}

/// What a receiver of events knows of a table with rows.
#[derive(Default)]
struct Outline {
    columns: Vec<String>,
    /// The lowest and the highest row id. VACUUM counts from 1, so new ids change one of them.
    ends: Vec<Value>,
}

/// The tables with rows and events that a statement may change, by name.
#[derive(Default)]
pub(super) struct Survey(BTreeMap<String, Outline>);

/// Whether the statement can change rows or their ids without the hook.
pub(super) fn may_change(sql: &str) -> bool {
    let is_of_table =
        || scan::words(sql, 2).pop().is_some_and(|it| it.eq_ignore_ascii_case("TABLE"));
    is_vacuum(sql)
        || (matches!(Class::of(sql), Class::Drop | Class::Alter | Class::Create) && is_of_table())
}

fn is_vacuum(sql: &str) -> bool {
    Class::of(sql) == Class::Vacuum
}

impl Survey {
    /// `describe` gives `None` for a table without events.
    pub(super) fn take(
        connection: &Connection,
        sql: &str,
        describe: impl Fn(&str) -> Result<Option<Table>>,
    ) -> Result<Self> {
        let (words, is_vacuum) = (scan::words(sql, WORDS_MAX), is_vacuum(sql));
        let is_meant = |name: &str| {
            // A word has the quotes inside a name doubled.
            is_vacuum
                || name.contains(['"', '\'', '`'])
                || words.iter().any(|word| word.eq_ignore_ascii_case(name))
        };
        let all = "SELECT name FROM main.sqlite_schema WHERE type = 'table' AND rootpage > 0";
        let mut all = connection.prepare(all)?;
        let names = all.query_map([], |row| {
            let name = String::from_utf8_lossy(row.get_ref(0)?.as_bytes()?);
            Ok(is_meant(&name).then(|| name.into_owned()))
        })?;
        let mut survey = Self::default();
        for name in names.filter_map(Result::transpose).collect::<Result<Vec<_>>>()? {
            let Some(table) = describe(&name)? else { continue };
            // A table that cannot be read may have rows.
            let outline = outline(connection, &name, table, is_vacuum);
            let outline = outline.unwrap_or_else(|_| Some(Outline::default()));
            survey.0.extend(outline.map(|outline| (name, outline)));
        }
        Ok(survey)
    }

    /// The tables whose rows `sql` has changed between this survey and `after`.
    pub(super) fn changed<'s>(&'s self, after: &'s Self, sql: &str) -> Vec<&'s str> {
        // A new type may convert the values.
        let redefined = Redefinition::of(sql).map(|wish| wish.table);
        let is_same = |name: &str| {
            !redefined.as_ref().is_some_and(|table| table.eq_ignore_ascii_case(name))
                && self.0.get(name).zip(after.0.get(name)).is_some_and(|(old, new)| {
                    // A column that is added without a default has no values.
                    let only_gains = new.columns.starts_with(&old.columns);
                    old.ends == new.ends
                        && (old.columns == new.columns
                            || (only_gains && !scan::has_word(sql, "DEFAULT")))
                })
        };
        let names: BTreeSet<_> = self.0.keys().chain(after.0.keys()).map(String::as_str).collect();
        names.into_iter().filter(|name| !is_same(name)).collect()
    }
}

/// Returns `None` for an empty table.
fn outline(
    connection: &Connection,
    name: &str,
    table: Table,
    with_ends: bool,
) -> Result<Option<Outline>> {
    let name = quote_name(name);
    if !connection.prepare(&format!("SELECT 1 FROM main.{name}"))?.exists([])? {
        return Ok(None);
    }
    let mut ends = Vec::new();
    if with_ends && table.has_rowid {
        // A column of the user may have taken one of these names.
        for end in ["min", "max"] {
            for alias in ["rowid", "oid", "_rowid_"] {
                let sql = format!("SELECT {end}({alias}) FROM main.{name}");
                ends.push(connection.query_row(&sql, [], |row| row.get(0))?);
            }
        }
    }
    Ok(Some(Outline { columns: table.columns.into_iter().map(|(_, name)| name).collect(), ends }))
}
