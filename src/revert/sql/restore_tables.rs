//! Plans a restore of individual tables from a backup ("the file").
//!
//! The plan starts from a plain comparison, in which `old` is a copy of the live database and `new`
//! is the file. This module then decides which tables keep their live definition and how their rows
//! are matched. It refuses the restore if a key or a column name may have been reused since the
//! backup, because old values would end up in the wrong row or column.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::error::TableRestoreRefusal;
use super::plan::RevertPlan;
use super::script::{RevertOptions, SumDifference};
use crate::compare::schema::{RowPairs, SchemaObject, TableInfo, TableMigration};
use crate::compare::{Change, Comparison, Counts, DiffError, Difference, Purpose, rows};
use crate::db::dump::RowStorage;

/// The state of a restore while it is being planned. All names are in lower case.
pub(super) struct TableRestorePlanner<'r> {
    pub(super) all: Comparison,
    /// The copy of the live database, and the file.
    pub(super) files: [&'r Path; 2],
    options: &'r RevertOptions,
    /// See [`RevertOptions::explained`].
    pub(super) explained: BTreeMap<String, SumDifference>,
    /// The tables that are restored from the file.
    pub(super) tables: BTreeSet<String>,
    /// The tables that keep their live definition, so that a row keeps values that the file does
    /// not have.
    pub(super) merged: BTreeSet<String>,
    refusal: Option<TableRestoreRefusal>,
}

impl RevertPlan {
    /// Plans a restore by comparing `tables`, or all tables if that is empty. `files` are a copy of
    /// the live database and the backup.
    pub(crate) fn of_tables(
        files: [&Path; 2],
        tables: &[String],
        purpose: Purpose,
        options: RevertOptions,
    ) -> Result<Self, DiffError> {
        let all = Comparison::open(files, tables, purpose)?;
        let is_known = |name: &&String| all.sides("table", name).iter().any(Option::is_some);
        if let Some(name) = options.trusted.iter().find(|name| !is_known(name)) {
            return Err(DiffError::NoTable(name.clone()));
        }
        let named = tables.to_vec();
        let tables = if tables.is_empty() {
            let both = all.old.objects.iter().chain(&all.new.objects);
            both.map(|one| one.owner.to_ascii_lowercase()).collect()
        } else {
            tables.iter().map(|name| name.to_ascii_lowercase()).collect()
        };
        let mut restore = TableRestorePlanner {
            all,
            files,
            options: &options,
            explained: options.explained.clone(),
            tables,
            merged: BTreeSet::new(),
            refusal: None,
        };
        restore.plan()?;
        restore.all.restore.refusal = restore.refusal.as_ref().map(ToString::to_string);
        let reused_from = match restore.refusal {
            Some(TableRestoreRefusal::KeyReused { table, key }) => Some((table, key)),
            _ => None,
        };
        let TableRestorePlanner { all, explained, .. } = restore;
        let options = RevertOptions { explained, ..options };
        Ok(Self { tables: named, reused_from, ..Self::new(all, [files[1], files[0]], options) })
    }

    /// Returns the reason why the restore must not run, if any.
    pub(crate) fn refusal(&self) -> Option<&str> {
        self.preview.restore.refusal.as_deref()
    }

    /// Returns the tables whose sums are updated for the restored rows, although they were also
    /// changed directly.
    pub(crate) fn directly_changed_sums(&self) -> impl Iterator<Item = &String> {
        self.preview.restore.followed.iter().filter(|table| {
            self.options.explained.get(*table) == Some(&SumDifference::AlsoChangedDirectly)
        })
    }

    /// Returns the other tables that are missing rows of the file, and that an ON DELETE CASCADE
    /// reaches, directly or indirectly, from a table that gets rows back.
    pub(crate) fn cascaded(&self) -> Result<Vec<String>, DiffError> {
        let sql = "SELECT 1 FROM pragma_foreign_key_list(?1)
                   WHERE on_delete = 'CASCADE' AND \"table\" = ?2 COLLATE NOCASE";
        let mut cascades = self.preview.new.connection.prepare(sql)?;
        let adds = |rows: &Option<Counts>| rows.iter().any(|rows| rows.added.rows > 0);
        let mut parents: Vec<_> =
            self.preview.tables().filter(|one| adds(&one.rows)).map(|one| &one.name).collect();
        let mut found = Vec::new();
        while let Some(parent) = parents.pop() {
            for child in self.preview.new.objects.iter().filter(|one| one.kind == "table") {
                if self.preview.find("table", &child.name).is_none()
                    && !found.contains(&child.name)
                    && cascades.exists([&child.name, parent])?
                    && adds(&self.preview.count(self.preview.sides("table", &child.name))?)
                {
                    found.push(child.name.clone());
                    parents.push(&child.name);
                }
            }
        }
        Ok(found)
    }
}

impl TableRestorePlanner<'_> {
    pub(super) fn refuse(&mut self, refusal: TableRestoreRefusal) {
        self.refusal.get_or_insert(refusal);
    }

    /// Returns a refusal if the name of a table that keeps its definition, or of one of its
    /// columns, may now refer to something else.
    fn find_reused_name(&self, name: &str) -> Result<Option<TableRestoreRefusal>, DiffError> {
        let ([Some(now), Some(then)], Some(_)) =
            (self.all.sides("table", name), self.all.find("table", name))
        else {
            return Ok(None);
        };
        let migration = TableMigration::read([(&self.all.new, then), (&self.all.old, now)])?;
        let (table, only_adds) = (name.to_owned(), self.all.purpose == Purpose::Missing);
        if only_adds && let Some(heir) = self.find_renamed_table(then, now)? {
            return Ok(Some(TableRestoreRefusal::Replaced { table, heir }));
        }
        let column = match migration.moved()? {
            None if only_adds => migration.refilled()?,
            moved => moved,
        };
        Ok(column.map(|column| TableRestoreRefusal::Moved { table, column }))
    }

    /// Returns a newer table with the columns of `then` that has more of its rows than `now` does.
    fn find_renamed_table(
        &self,
        then: &SchemaObject,
        now: &SchemaObject,
    ) -> Result<Option<String>, DiffError> {
        let file = TableInfo::read(&self.all.new, then)?;
        let lacks = |table: &SchemaObject| -> Result<u64, DiffError> {
            let counts = rows::count(Some(&TableInfo::read(&self.all.old, table)?), Some(&file))?;
            Ok(counts.added.rows + counts.changed.rows)
        };
        let is_newer = |one: &&SchemaObject| {
            one.storage() == RowStorage::Own && self.all.new.find("table", &one.name).is_none()
        };
        for other in self.all.old.objects.iter().filter(is_newer) {
            if TableMigration::read([(&self.all.new, then), (&self.all.old, other)])?.keeps_all()
                && lacks(other)? < lacks(now)?
            {
                return Ok(Some(other.name.clone()));
            }
        }
        Ok(None)
    }

    /// Finds the differences that the restore removes.
    fn plan(&mut self) -> Result<(), DiffError> {
        for table in self.tables.clone() {
            self.plan_table(&table).map_err(|error| error.at(&table))?;
        }
        self.keep_newer_index_triggers();
        self.find_changes()?;
        if self.plan_indexes()? {
            self.find_changes()?;
        }
        for table in self.merged.intersection(&self.tables).cloned().collect::<Vec<_>>() {
            if !self.options.same_columns
                && let Some(doubt) = self.find_reused_name(&table)?
            {
                // Moved columns make rows differ anyway, so this refusal replaces one about reused
                // keys.
                self.refusal.take_if(|it| matches!(it, TableRestoreRefusal::KeyReused { .. }));
                self.refuse(doubt);
            }
            if let Some(key) = self.find_reused_key(&table)? {
                self.refuse(TableRestoreRefusal::KeyReused { table, key });
            }
        }
        self.plan_derived()
    }

    fn find_changes(&mut self) -> Result<(), DiffError> {
        self.all.differences = self.all.compare_elements(&Vec::from_iter(self.tables.clone()))?;
        if self.all.purpose != Purpose::Missing {
            return Ok(());
        }
        self.all.spared_rows = 0;
        for rows in self.all.differences.iter_mut().filter_map(|one| one.rows.as_mut()) {
            self.all.spared_rows += rows.changed.rows;
            *rows = Counts { added: rows.added.clone(), ..Counts::default() };
        }
        let adds_rows = |one: &Difference| one.rows.iter().any(|rows| rows.added.rows > 0);
        self.all.differences.retain(|one| one.change() == Change::Added || adds_rows(one));
        Ok(())
    }

    /// Lets a table keep its live definition if only missing rows are restored, or if it has only
    /// gained columns.
    fn plan_table(&mut self, name: &str) -> Result<(), DiffError> {
        let (old, new) = (self.all.old.find("table", name), self.all.new.find("table", name));
        let (Some(old), Some(new)) = (old, new) else { return Ok(()) };
        let (table, is_whole) = (name.to_owned(), self.all.purpose != Purpose::Missing);
        if old.storage() == RowStorage::Own && new.storage() == RowStorage::Own {
            let (live, file) =
                (TableInfo::read(&self.all.old, old)?, TableInfo::read(&self.all.new, new)?);
            let gained = live.columns.iter().find(|column| !file.has(column));
            let lost = file.columns.iter().find(|column| !live.has(column));
            if is_whole && (gained.is_none() || lost.is_some()) {
                return Ok(());
            }
            let key = file.key_towards(&live);
            if let (Some(old), Some(new)) = (lost.cloned(), gained.cloned()) {
                self.refuse(TableRestoreRefusal::Renamed { table: table.clone(), old, new });
            } else if key.is_empty() {
                self.refuse(TableRestoreRefusal::NoPairs { table: table.clone() });
            } else if old.module.is_none() && file.rowid == Some(&key[0].column) {
                let row_pairs = RowPairs::of([&live, &file])?;
                if row_pairs.is_ambiguous()? && !self.options.trusts(name) {
                    self.refuse(TableRestoreRefusal::NewOrChanged { table: table.clone() });
                }
                self.all.restore.row_pairs.insert(table.clone(), row_pairs);
            }
            self.merged.insert(table);
        } else if is_whole {
            return Ok(());
        }
        let own = || self.all.old.objects.iter().filter(|one| one.owner == name);
        let is_in_file = |one: &SchemaObject| {
            self.all.new.find(&one.kind, &one.name).is_some_and(|it| it.sql == one.sql)
        };
        // After a migration, a missing index or trigger may have a successor, so the live objects
        // are kept.
        if !own().all(is_in_file) {
            self.all.new.replace(|one| one.owner == name, own().cloned().collect());
        }
        Ok(())
    }

    /// Returns the lowest key that may have been reused. SQLite reuses a key only after all higher
    /// keys are gone, so the suspect rows are the changed rows above the last unchanged row.
    fn find_reused_key(&self, name: &str) -> Result<Option<String>, DiffError> {
        let new = self.all.new.find("table", name);
        let (Some(live), Some(file)) = self.all.pair(name)? else { return Ok(None) };
        let counts_on = new.is_some_and(|new| new.has_word("autoincrement"))
            && self.all.old.counter(name)? >= self.all.new.counter(name)?;
        if !file.is_numbered || counts_on || self.options.trusts(name) {
            return Ok(None);
        }
        rows::first_of_last_changes(&live, &file)
    }
}
