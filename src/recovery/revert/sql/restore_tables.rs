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
use crate::engine::compare::schema::{RowPairs, SchemaObject, TableInfo, TableMigration};
use crate::engine::compare::{Change, Comparison, Counts, DiffError, Difference, Purpose, rows};
use crate::engine::db::dump::RowStorage;

/// The state of a restore while it is being planned. All names are in lower case.
pub(super) struct TableRestorePlanner<'r> {
    pub(super) comparison: Comparison,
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
    pub(crate) fn for_tables(
        files: [&Path; 2],
        tables: &[String],
        purpose: Purpose,
        options: RevertOptions,
    ) -> Result<Self, DiffError> {
        let comparison = Comparison::open(files, tables, purpose)?;
        let is_known = |name: &&String| comparison.sides("table", name).iter().any(Option::is_some);
        if let Some(name) = options.trusted.iter().find(|name| !is_known(name)) {
            return Err(DiffError::NoTable(name.clone()));
        }
        let selected = tables.to_vec();
        let tables = if tables.is_empty() {
            let both = comparison.old.objects.iter().chain(&comparison.new.objects);
            both.map(|object| object.owner.to_ascii_lowercase()).collect()
        } else {
            tables.iter().map(|name| name.to_ascii_lowercase()).collect()
        };
        let mut restore = TableRestorePlanner {
            comparison,
            files,
            options: &options,
            explained: options.explained.clone(),
            tables,
            merged: BTreeSet::new(),
            refusal: None,
        };
        restore.plan()?;
        restore.comparison.restore.refusal = restore.refusal.as_ref().map(ToString::to_string);
        let reused_from = match restore.refusal {
            Some(TableRestoreRefusal::KeyReused { table, key }) => Some((table, key)),
            _ => None,
        };
        let TableRestorePlanner { comparison: all, explained, .. } = restore;
        let options = RevertOptions { explained, ..options };
        Ok(Self { tables: selected, reused_from, ..Self::new(all, [files[1], files[0]], options) })
    }

    /// Returns the reason why the restore must not run, if any.
    pub(crate) fn refusal(&self) -> Option<&str> {
        self.preview.restore.refusal.as_deref()
    }

    /// Returns the tables whose sums are updated for the restored rows, although they were also
    /// changed directly.
    pub(crate) fn directly_changed_sums(&self) -> impl Iterator<Item = &String> {
        self.preview.restore.maintained.iter().filter(|table| {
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
            self.preview.tables().filter(|diff| adds(&diff.rows)).map(|diff| &diff.name).collect();
        let mut tables = Vec::new();
        while let Some(parent) = parents.pop() {
            for child in self.preview.new.objects.iter().filter(|object| object.kind == "table") {
                if self.preview.find("table", &child.name).is_none()
                    && !tables.contains(&child.name)
                    && cascades.exists([&child.name, parent])?
                    && adds(&self.preview.count(self.preview.sides("table", &child.name))?)
                {
                    tables.push(child.name.clone());
                    parents.push(&child.name);
                }
            }
        }
        Ok(tables)
    }
}

impl TableRestorePlanner<'_> {
    /// Records the refusal, unless there already is one. Planning continues.
    pub(super) fn refuse(&mut self, refusal: TableRestoreRefusal) {
        self.refusal.get_or_insert(refusal);
    }

    /// Returns a refusal if the name of a table that keeps its definition, or of one of its
    /// columns, may now refer to something else.
    fn find_reused_name(&self, name: &str) -> Result<Option<TableRestoreRefusal>, DiffError> {
        let ([Some(now), Some(then)], Some(_)) =
            (self.comparison.sides("table", name), self.comparison.find("table", name))
        else {
            return Ok(None);
        };
        let migration =
            TableMigration::read([(&self.comparison.new, then), (&self.comparison.old, now)])?;
        let (table, only_adds) = (name.to_owned(), self.comparison.purpose == Purpose::Missing);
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
        let file = TableInfo::read(&self.comparison.new, then)?;
        let count_missing = |table: &SchemaObject| -> Result<u64, DiffError> {
            let counts =
                rows::count(Some(&TableInfo::read(&self.comparison.old, table)?), Some(&file))?;
            Ok(counts.added.rows + counts.changed.rows)
        };
        let is_newer = |object: &&SchemaObject| {
            object.storage() == RowStorage::Internal
                && self.comparison.new.find("table", &object.name).is_none()
        };
        for other in self.comparison.old.objects.iter().filter(is_newer) {
            if TableMigration::read([(&self.comparison.new, then), (&self.comparison.old, other)])?
                .keeps_all()
                && count_missing(other)? < count_missing(now)?
            {
                return Ok(Some(other.name.clone()));
            }
        }
        Ok(None)
    }

    /// Finds the differences that the restore removes.
    fn plan(&mut self) -> Result<(), DiffError> {
        for table in self.tables.clone() {
            self.plan_table(&table).map_err(|error| error.in_table(&table))?;
        }
        self.keep_newer_index_triggers();
        self.find_changes()?;
        if self.plan_indexes()? {
            self.find_changes()?;
        }
        for table in self.merged.intersection(&self.tables).cloned().collect::<Vec<_>>() {
            if !self.options.same_columns
                && let Some(refusal) = self.find_reused_name(&table)?
            {
                // Moved columns make rows differ anyway, so this refusal replaces one about reused
                // keys.
                self.refusal
                    .take_if(|earlier| matches!(earlier, TableRestoreRefusal::KeyReused { .. }));
                self.refuse(refusal);
            }
            if let Some(key) = self.find_reused_key(&table)? {
                self.refuse(TableRestoreRefusal::KeyReused { table, key });
            }
        }
        self.plan_derived()
    }

    fn find_changes(&mut self) -> Result<(), DiffError> {
        self.comparison.differences =
            self.comparison.compare_elements(&Vec::from_iter(self.tables.clone()))?;
        if self.comparison.purpose != Purpose::Missing {
            return Ok(());
        }
        self.comparison.spared_rows = 0;
        for rows in self.comparison.differences.iter_mut().filter_map(|diff| diff.rows.as_mut()) {
            self.comparison.spared_rows += rows.changed.rows;
            *rows = Counts { added: rows.added.clone(), ..Counts::default() };
        }
        let adds_rows = |diff: &Difference| diff.rows.iter().any(|rows| rows.added.rows > 0);
        self.comparison
            .differences
            .retain(|diff| diff.change() == Change::Added || adds_rows(diff));
        Ok(())
    }

    /// Lets a table keep its live definition if only missing rows are restored, or if it has only
    /// gained columns.
    fn plan_table(&mut self, name: &str) -> Result<(), DiffError> {
        let (old, new) =
            (self.comparison.old.find("table", name), self.comparison.new.find("table", name));
        let (Some(old), Some(new)) = (old, new) else { return Ok(()) };
        let (table, is_whole) = (name.to_owned(), self.comparison.purpose != Purpose::Missing);
        if old.storage() == RowStorage::Internal && new.storage() == RowStorage::Internal {
            let (live, file) = (
                TableInfo::read(&self.comparison.old, old)?,
                TableInfo::read(&self.comparison.new, new)?,
            );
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
                let row_pairs = RowPairs::new([&live, &file])?;
                if row_pairs.is_ambiguous()? && !self.options.trusts(name) {
                    self.refuse(TableRestoreRefusal::NewOrChanged { table: table.clone() });
                }
                self.comparison.restore.row_pairs.insert(table.clone(), row_pairs);
            }
            self.merged.insert(table);
        } else if is_whole {
            return Ok(());
        }
        let live_objects =
            || self.comparison.old.objects.iter().filter(|object| object.owner == name);
        let is_in_file = |object: &SchemaObject| {
            self.comparison
                .new
                .find(&object.kind, &object.name)
                .is_some_and(|in_file| in_file.sql == object.sql)
        };
        // After a migration, a missing index or trigger may have a successor, so the live objects
        // are kept.
        if !live_objects().all(is_in_file) {
            self.comparison
                .new
                .replace(|object| object.owner == name, live_objects().cloned().collect());
        }
        Ok(())
    }

    /// Returns the lowest key that may have been reused. SQLite reuses a key only after all higher
    /// keys are gone, so the suspect rows are the changed rows above the last unchanged row.
    fn find_reused_key(&self, name: &str) -> Result<Option<String>, DiffError> {
        let new = self.comparison.new.find("table", name);
        let (Some(live), Some(file)) = self.comparison.pair(name)? else { return Ok(None) };
        let never_reuses_ids = new.is_some_and(|new| new.has_word("autoincrement"))
            && self.comparison.old.counter(name)? >= self.comparison.new.counter(name)?;
        if !file.is_numbered || never_reuses_ids || self.options.trusts(name) {
            return Ok(None);
        }
        rows::first_trailing_change(&live, &file)
    }
}
