//! What a restore of tables decides beyond a comparison: which definitions stay, and what
//! identifies a row.

use std::collections::{BTreeMap, BTreeSet};

use super::columns::Migration;
use super::comparison::{Change, Comparison, Difference, Purpose};
use super::error::DiffError;
use super::obstacle::Obstacle;
use super::partners::Partners;
use super::rows::{self, Counts};
use super::schema::Element;
use super::table::Table;
use crate::db::copies::dump::Rows;

/// The decisions of a restore. All names are in lower case.
#[derive(Default)]
pub(super) struct Plan {
    /// The tables that come from the file.
    pub(super) tables: BTreeSet<String>,
    /// The tables in which the user vouches that a key means the same row in both files.
    pub(super) trusted: BTreeSet<String>,
    /// The tables in which a row keeps values that the file lacks.
    merged: BTreeSet<String>,
    pub(super) partners: BTreeMap<String, Partners>,
    /// The tables whose rows must get the file's row ids, because an index from the file has them.
    pub(super) by_rowid: BTreeSet<String>,
    /// The indexes that triggers keep right during the restore.
    pub(super) followed: BTreeSet<String>,
    /// The indexes that come whole from the file.
    pub(super) copied: BTreeSet<String>,
    pub(super) obstacle: Option<Obstacle>,
    /// An obstacle that goes if the user vouches for the columns.
    doubt: Option<Obstacle>,
}

impl Plan {
    pub(super) fn refuse(&mut self, obstacle: Obstacle) {
        self.obstacle.get_or_insert(obstacle);
    }

    pub(super) fn is_merged(&self, table: &str) -> bool {
        self.merged.contains(table)
    }
}

impl Comparison {
    /// Why the restore must not run.
    pub(crate) fn obstacle(&self) -> Option<&Obstacle> {
        match (&self.plan.obstacle, &self.plan.doubt) {
            // Rows differ anyway if their columns have moved.
            (None | Some(Obstacle::KeyReused { .. }), Some(doubt)) => Some(doubt),
            (obstacle, _) => obstacle.as_ref(),
        }
    }

    /// The user vouches that equal names mean the same column.
    pub(crate) fn trust_columns(&mut self) {
        self.plan.doubt = None;
    }

    /// The other tables that lack rows of the file, and in which a cascade from a table that gets
    /// rows back deletes, directly or not.
    pub(crate) fn cascaded(&self) -> Result<Vec<String>, DiffError> {
        let sql = "SELECT 1 FROM pragma_foreign_key_list(?1)
                   WHERE on_delete = 'CASCADE' AND \"table\" = ?2 COLLATE NOCASE";
        let mut cascades = self.new.connection.prepare(sql)?;
        let adds = |rows: &Option<Counts>| rows.iter().any(|rows| rows.added.rows > 0);
        let mut parents: Vec<_> =
            self.tables().filter(|one| adds(&one.rows)).map(|one| &one.name).collect();
        let mut found = Vec::new();
        while let Some(parent) = parents.pop() {
            for child in self.new.elements.iter().filter(|one| one.kind == "table") {
                if !self.plan.tables.contains(&child.owner)
                    && !found.contains(&child.name)
                    && cascades.exists([&child.name, parent])?
                    && adds(&self.count(self.old.find("table", &child.name), Some(child))?)
                {
                    found.push(child.name.clone());
                    parents.push(&child.name);
                }
            }
        }
        Ok(found)
    }

    /// Why the file's values may not belong into a table that keeps its definition.
    fn find_doubt(&self, name: &str) -> Result<Option<Obstacle>, DiffError> {
        let sides = (self.new.find("table", name), self.old.find("table", name));
        let ((Some(then), Some(now)), Some(_)) = (sides, self.change_of("table", name)) else {
            return Ok(None);
        };
        let migration = Migration::read([(&self.new, then), (&self.old, now)])?;
        let (table, only_adds) = (name.to_owned(), self.purpose == Purpose::Missing);
        if only_adds && let Some(heir) = self.find_heir(then, now)? {
            return Ok(Some(Obstacle::Replaced { table, heir }));
        }
        let column = match migration.moved()? {
            None if only_adds => migration.refilled()?,
            moved => moved,
        };
        Ok(column.map(|column| Obstacle::Moved { table, column }))
    }

    /// A newer table with the columns of `then` that has more of its rows than `now` has.
    fn find_heir(&self, then: &Element, now: &Element) -> Result<Option<String>, DiffError> {
        let file = Table::read(&self.new, then)?;
        let lacks = |table: &Element| -> Result<u64, DiffError> {
            let counts = rows::count(Some(&Table::read(&self.old, table)?), Some(&file))?;
            Ok(counts.added.rows + counts.changed.rows)
        };
        let is_newer =
            |one: &&Element| one.rows() == Rows::Own && self.new.find("table", &one.name).is_none();
        for other in self.old.elements.iter().filter(is_newer) {
            if Migration::read([(&self.new, then), (&self.old, other)])?.keeps_all()
                && lacks(other)? < lacks(now)?
            {
                return Ok(Some(other.name.clone()));
            }
        }
        Ok(None)
    }

    /// Finds the differences that a restore of `plan.tables` removes.
    pub(super) fn plan_restore(&mut self) -> Result<(), DiffError> {
        for table in self.plan.tables.clone() {
            self.plan_table(&table).map_err(|error| error.at(&table))?;
        }
        self.keep_newer_feeders();
        self.find_changes()?;
        if self.plan_indexes()? {
            self.find_changes()?;
        }
        for table in self.plan.merged.intersection(&self.plan.tables).cloned().collect::<Vec<_>>() {
            if let Some(doubt) = self.find_doubt(&table)? {
                self.plan.doubt = Some(doubt);
            }
            if let Some(key) = self.find_reused_key(&table)? {
                self.plan.refuse(Obstacle::KeyReused { table, key });
            }
        }
        Ok(())
    }

    fn find_changes(&mut self) -> Result<(), DiffError> {
        self.differences = self.compare_elements(&Vec::from_iter(self.plan.tables.clone()))?;
        if self.purpose != Purpose::Missing {
            return Ok(());
        }
        self.spared_rows = 0;
        for rows in self.differences.iter_mut().filter_map(|one| one.rows.as_mut()) {
            self.spared_rows += rows.changed.rows;
            *rows = Counts { added: rows.added.clone(), ..Counts::default() };
        }
        let adds_rows = |one: &Difference| one.rows.iter().any(|rows| rows.added.rows > 0);
        self.differences.retain(|one| one.change() == Change::Added || adds_rows(one));
        Ok(())
    }

    /// Lets a table keep its definition if only missing rows come back, or if it has only gained
    /// columns.
    fn plan_table(&mut self, name: &str) -> Result<(), DiffError> {
        let (Some(old), Some(new)) = (self.old.find("table", name), self.new.find("table", name))
        else {
            return Ok(());
        };
        let (table, is_whole) = (name.to_owned(), self.purpose != Purpose::Missing);
        if old.rows() == Rows::Own && new.rows() == Rows::Own {
            let (live, file) = (Table::read(&self.old, old)?, Table::read(&self.new, new)?);
            let gained = live.columns.iter().find(|column| !file.has(column));
            let lost = file.columns.iter().find(|column| !live.has(column));
            if is_whole && (gained.is_none() || lost.is_some()) {
                return Ok(());
            }
            let key = file.key_towards(&live);
            if let (Some(old), Some(new)) = (lost.cloned(), gained.cloned()) {
                self.plan.refuse(Obstacle::Renamed { table: table.clone(), old, new });
            } else if key.is_empty() {
                self.plan.refuse(Obstacle::NoPairs { table: table.clone() });
            } else if old.module.is_none() && file.rowid == Some(&key[0].column) {
                let partners = Partners::of([&live, &file])?;
                if partners.is_in_doubt()? && !self.plan.trusted.contains(name) {
                    self.plan.refuse(Obstacle::NewOrChanged { table: table.clone() });
                }
                self.plan.partners.insert(table.clone(), partners);
            }
            self.plan.merged.insert(table);
        } else if is_whole {
            return Ok(());
        }
        let own = || self.old.elements.iter().filter(|one| one.owner == name);
        let is_in_file =
            |one: &Element| self.new.find(&one.kind, &one.name).is_some_and(|it| it.sql == one.sql);
        // After a migration, an index or trigger that is gone may have a successor.
        if !own().all(is_in_file) {
            self.new.replace(|one| one.owner == name, own().cloned().collect());
        }
        Ok(())
    }

    /// SQLite gives a key out again only after all higher keys are gone. So the rows in doubt are
    /// the changed ones above the last unchanged row.
    fn find_reused_key(&self, name: &str) -> Result<Option<String>, DiffError> {
        let new = self.new.find("table", name);
        let (Some(live), Some(file)) = self.read_pair(self.old.find("table", name), new)? else {
            return Ok(None);
        };
        let counts_on = new.is_some_and(|new| new.has_word("autoincrement"))
            && self.old.counter(name)? >= self.new.counter(name)?;
        if !file.is_numbered || counts_on || self.plan.trusted.contains(name) {
            return Ok(None);
        }
        rows::first_of_last_changes(&live, &file)
    }

    /// Reads both sides of a table, set up to be paired as the plan says.
    pub(super) fn read_pair(
        &self,
        old: Option<&Element>,
        new: Option<&Element>,
    ) -> Result<(Option<Table<'_>>, Option<Table<'_>>), DiffError> {
        let read = |schema, side: Option<&Element>, is_second| -> Result<_, DiffError> {
            let Some(side) = side.filter(|side| side.rows() == Rows::Own) else { return Ok(None) };
            let mut table = Table::read(schema, side)?;
            table.partners = self.plan.partners.get(&side.owner).map(|all| (all, is_second));
            if table.rowid.is_some() && self.plan.by_rowid.contains(&side.owner) {
                table.key.clear();
            }
            // An UPDATE might fire no trigger, although another row has taken the key.
            if self.followers(&side.owner).next().is_some() {
                table.unique.clone_from(&table.columns);
            }
            Ok(Some(table))
        };
        Ok((read(&self.old, old, false)?, read(&self.new, new, true)?))
    }
}
