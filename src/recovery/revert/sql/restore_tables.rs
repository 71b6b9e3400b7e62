//! Plans a restore of individual tables from a backup ("the file").
//!
//! The file is the old state, and a copy of the live database is the wrong one. This module decides
//! which tables keep their live definition and how their rows are matched. In the comparison, `old`
//! is the live database and `new` is the file.
//!
//! A table that has only gained columns keeps its live definition, and restored rows get the
//! default values. After any other change, it gets the definition of the file. Values that an
//! `UPDATE` has converted cannot be detected, and a renamed table or column may be missed if too
//! few old rows remain. `--only-missing` matches rows without a primary key by their values,
//! because `VACUUM` changes their row ids.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::error::RevertConflict;
use super::later::LaterWrites;
use super::mirrors::{is_mirror, unmirrored};
use super::plan::RevertPlan;
use super::table::{ChangedTable, Slot};
use super::ties::Ties;
use super::verdict::{Reason, Verdict};
use crate::engine::compare::schema::{RowPairs, SchemaObject, TableInfo, TableMigration};
use crate::engine::compare::{Change, Comparison, Counts, DiffError, Difference, Purpose, rows};
use crate::engine::sql::virtual_module::RowStorage;

/// What the states alone show about conflicts. Empty for a revert in a cluster.
#[derive(Default)]
pub(super) struct RestoreFacts {
    only_adds: bool,
    /// For each lower-case table name, the lowest id that may have been reused.
    pub(super) reused_from: BTreeMap<String, i64>,
    /// The rows whose parents or children may belong to other rows.
    pub(super) ties: Ties,
    /// The checks that no parent's id was reused since the copy of the live database was made: an
    /// SQL condition that fails the script, and the name of the parent.
    pub(super) parent_guards: Vec<(String, String)>,
    /// What `--assume-unaffected` overrides.
    pub(super) doubts: Vec<RevertConflict>,
    /// The other tables that these doubts concern.
    pub(super) partners: BTreeSet<String>,
    /// What no option overrides.
    pub(super) obstacles: Vec<RevertConflict>,
}

/// The state of a restore while it is being planned. All names are in lower case.
pub(super) struct RestorePlanner<'r> {
    pub(super) comparison: Comparison,
    /// The tables that are restored from the file.
    pub(super) tables: BTreeSet<String>,
    /// The tables in which, according to the undo log, no key or name has been reused.
    pub(super) trusted: &'r BTreeSet<String>,
    /// The tables that keep their live definition, so that a row keeps values that the file does
    /// not have.
    pub(super) merged: BTreeSet<String>,
    pub(super) facts: RestoreFacts,
}

impl RestoreFacts {
    /// Returns the verdict for a row, if it differs from that of a revert.
    pub(super) fn verdict<'r>(
        &self,
        table: &ChangedTable<'_>,
        slot: &Slot<'r>,
        assumes: bool,
    ) -> Option<Verdict<'r>> {
        let wrong = slot.wrong?;
        let is_suspect =
            |lowest: &i64| wrong[table.key[0].0].as_i64().is_ok_and(|id| id >= *lowest);
        if !assumes
            && slot.old.is_some()
            && self.reused_from.get(&table.lower).is_some_and(is_suspect)
        {
            return Some(Verdict::Conflict(Reason::Replaced));
        }
        self.only_adds.then_some(Verdict::Keep)
    }
}

impl RevertPlan {
    /// Plans a restore of `tables`. `files` are a copy of the live database and the backup.
    pub(crate) fn for_tables(
        files: [&Path; 2],
        tables: &[String],
        purpose: Purpose,
        trusted: &BTreeSet<String>,
    ) -> Result<Self, DiffError> {
        let mut planner = RestorePlanner {
            comparison: Comparison::open(files, tables, purpose)?,
            tables: tables.iter().map(|name| name.to_ascii_lowercase()).collect(),
            trusted,
            merged: BTreeSet::new(),
            facts: RestoreFacts {
                only_adds: purpose == Purpose::Missing,
                ..RestoreFacts::default()
            },
        };
        planner.plan()?;
        Ok(Self {
            preview: planner.comparison,
            entry: None,
            later: LaterWrites::default(),
            restore: planner.facts,
            obstacles: None,
        })
    }

    /// Returns the other tables that may no longer match the restored ones.
    pub(crate) fn partners(&self) -> Vec<String> {
        self.restore.partners.iter().cloned().collect()
    }

    /// Returns the other tables that are missing rows of the file, and that an ON DELETE CASCADE
    /// reaches, directly or indirectly, from a table that gets rows back.
    pub(crate) fn cascaded(&self) -> Result<Vec<String>, DiffError> {
        let (preview, mut tables) = (&self.preview, Vec::new());
        let adds = |rows: &Option<Counts>| rows.iter().any(|rows| rows.added.rows > 0);
        let mut parents: Vec<_> =
            preview.tables().filter(|diff| adds(&diff.rows)).map(|diff| &diff.name).collect();
        while let Some(parent) = parents.pop() {
            for child in preview.new.objects.iter().filter(|object| object.kind == "table") {
                let mut links = preview.new.foreign_keys(&child.name)?.into_iter();
                if preview.find("table", &child.name).is_none()
                    && !tables.contains(&child.name)
                    && links.any(|link| {
                        link.on_delete == "CASCADE" && link.parent.eq_ignore_ascii_case(parent)
                    })
                    && adds(&preview.count(preview.sides("table", &child.name))?)
                {
                    tables.push(child.name.clone());
                    parents.push(&child.name);
                }
            }
        }
        Ok(tables)
    }
}

/// Compares only `tables` and the indexes that they feed, for a revert of a part of an entry. The
/// facts name the other tables that may then no longer match them.
pub(super) fn narrow(
    comparison: Comparison,
    tables: &[String],
) -> Result<(Comparison, RestoreFacts), DiffError> {
    let mut planner = RestorePlanner {
        comparison,
        tables: tables.iter().map(|name| name.to_ascii_lowercase()).collect(),
        trusted: &BTreeSet::new(),
        merged: BTreeSet::new(),
        facts: RestoreFacts::default(),
    };
    planner.add_indexes();
    planner.comparison.differences =
        planner.comparison.compare_elements(&Vec::from_iter(planner.tables.clone()))?;
    planner.check_triggers()?;
    let Comparison { old: wrong, new: old, .. } = &planner.comparison;
    let is_lost = |object: &&SchemaObject| {
        object.kind == "table"
            && wrong.find("table", &object.name).is_none()
            && !planner.tables.contains(&object.owner)
    };
    if let Some(lost) = old.objects.iter().find(is_lost) {
        let dropped = planner.comparison.tables().filter(|diff| diff.change() == Change::Removed);
        let why = format!("it would be dropped, but may be the renamed table {}", lost.name);
        planner
            .facts
            .doubts
            .extend(dropped.map(|diff| RevertConflict::for_object(&diff.name, why.clone())));
    }
    Ok((planner.comparison, planner.facts))
}

impl RestorePlanner<'_> {
    pub(super) fn is_whole(&self) -> bool {
        !self.facts.only_adds
    }

    pub(super) fn doubt(&mut self, table: &str, why: String) {
        let doubt = RevertConflict::for_object(table, why);
        self.facts.doubts.extend((!self.facts.doubts.contains(&doubt)).then_some(doubt));
    }

    fn plan(&mut self) -> Result<(), DiffError> {
        self.add_indexes();
        for table in self.tables.clone() {
            self.plan_table(&table).map_err(|error| error.in_table(&table))?;
        }
        self.keep_newer_index_triggers();
        self.comparison.differences =
            self.comparison.compare_elements(&Vec::from_iter(self.tables.clone()))?;
        for table in &(&self.merged - self.trusted) {
            self.check_names(table)?;
            self.find_reused_ids(table)?;
        }
        let mut counters = Vec::new();
        if !self.is_whole() {
            let Self { comparison, facts, .. } = self;
            comparison.spared_rows =
                comparison.tables().flat_map(|diff| &diff.rows).map(|rows| rows.changed.rows).sum();
            let unwritten = comparison.differences.extract_if(.., |diff| {
                diff.change() != Change::Added
                    && diff.rows.iter().all(|rows| rows.added.rows == 0)
                    && !facts.reused_from.contains_key(&diff.name.to_ascii_lowercase())
            });
            counters.extend(unwritten.filter(|diff| diff.counter.new > diff.counter.old));
        }
        self.check_triggers()?;
        self.check_parents()?;
        // A table that lacks no row must still skip the AUTOINCREMENT ids that the file has used.
        self.comparison.differences.extend(counters);
        Ok(())
    }

    /// Adds the full-text indexes that only the restored tables feed, unless they can be rebuilt.
    fn add_indexes(&mut self) {
        let (live, file) = (&self.comparison.old, &self.comparison.new);
        let (mut added, mut by_rowid) = (Vec::new(), BTreeSet::new());
        for index in file
            .objects
            .iter()
            .filter(|object| object.module.is_some() && !is_mirror(object, &[live, file]))
        {
            let mut sources = &live.sources_of(&index.owner) | &file.sources_of(&index.owner);
            let is_fed = !sources.is_empty() && sources.is_subset(&self.tables);
            if is_fed && (self.is_whole() || index.storage() == RowStorage::Internal) {
                added.push(index.owner.clone());
            }
            if let RowStorage::External(content) = index.storage() {
                sources.insert(content.to_ascii_lowercase());
            }
            // The index may hold the file's row ids, so its tables need those too.
            if self.is_whole() && (is_fed || self.tables.contains(&index.owner)) {
                by_rowid.extend(sources);
            }
        }
        self.tables.extend(added);
        self.comparison.restore.by_rowid = by_rowid;
        if self.is_whole() {
            self.comparison.restore.copied = &unmirrored(&self.comparison) & &self.tables;
        }
    }

    /// Keeps the live triggers that write to an index which the file does not have yet.
    fn keep_newer_index_triggers(&mut self) {
        let (live, file) = (&self.comparison.old, &self.comparison.new);
        let is_newer_index = |name: &str| {
            live.find("table", name).is_some_and(|table| table.module.is_some())
                && file.find("table", name).is_none()
        };
        let feeders = live.triggers().filter(|trigger| {
            self.tables.contains(&trigger.object.owner)
                && trigger.steps.iter().any(|step| is_newer_index(&step.target))
        });
        let kept: Vec<SchemaObject> = feeders.map(|trigger| trigger.object.clone()).collect();
        let names: BTreeSet<_> =
            kept.iter().map(|object| object.name.to_ascii_lowercase()).collect();
        let is_replaced = |object: &SchemaObject| {
            object.kind == "trigger" && names.contains(&object.name.to_ascii_lowercase())
        };
        self.comparison.new.replace(is_replaced, kept);
    }

    /// Lets a table keep its live definition if only missing rows are restored, or if it has only
    /// gained columns.
    fn plan_table(&mut self, name: &str) -> Result<(), DiffError> {
        let (comparison, is_whole) = (&self.comparison, self.is_whole());
        let [Some(now), Some(then)] = comparison.sides("table", name) else { return Ok(()) };
        if let (Some(live), Some(file)) = comparison.pair(name)? {
            let gained = live.columns.iter().find(|column| !file.has(column));
            let lost = file.columns.iter().find(|column| !live.has(column));
            if is_whole && (gained.is_none() || lost.is_some()) {
                return Ok(());
            }
            let (key, mut row_pairs) = (file.key_towards(&live), None);
            let obstacle = if let (Some(old), Some(new)) = (lost, gained) {
                Some(format!(
                    "column {old} is gone and {new} is new; if it was renamed, rename it back for the restore"
                ))
            } else if key.is_empty() {
                Some("no key identifies which of its rows are gone".to_owned())
            } else {
                let is_keyless = now.module.is_none() && file.rowid == Some(&key[0].column);
                row_pairs = is_keyless.then(|| RowPairs::new([&live, &file])).transpose()?;
                None
            };
            self.facts.obstacles.extend(obstacle.map(|why| RevertConflict::for_object(name, why)));
            if row_pairs.as_ref().map_or(Ok(false), RowPairs::is_ambiguous)?
                && !self.trusted.contains(name)
            {
                self.doubt(name, "it has no primary key, and the rows that look new may be changed rows of the file".to_owned());
            }
            self.comparison
                .restore
                .row_pairs
                .extend(row_pairs.map(|pairs| (name.to_owned(), pairs)));
            self.merged.insert(name.to_owned());
        } else if is_whole {
            return Ok(());
        } else if then.storage() == RowStorage::Contentless {
            let why = "it is an index without content, so it can only be restored whole".to_owned();
            self.facts.obstacles.push(RevertConflict::for_object(name, why));
        }
        let Comparison { old: live, new: file, .. } = &mut self.comparison;
        let live_objects = || live.objects.iter().filter(|object| object.owner == name);
        let is_in_file = |object: &SchemaObject| {
            file.find(&object.kind, &object.name).is_some_and(|own| own.sql == object.sql)
        };
        // After a migration, a missing index or trigger may have a successor, so the live objects
        // are kept.
        if !live_objects().all(is_in_file) {
            file.replace(|object| object.owner == name, live_objects().cloned().collect());
        }
        Ok(())
    }

    /// Checks whether the name of a table that keeps its definition, or of one of its columns, may
    /// now refer to something else.
    fn check_names(&mut self, name: &str) -> Result<(), DiffError> {
        let comparison = &self.comparison;
        let ([Some(now), Some(then)], Some(difference)) =
            (comparison.sides("table", name), comparison.find("table", name))
        else {
            return Ok(());
        };
        let migration = TableMigration::read([(&comparison.new, then), (&comparison.old, now)])?;
        let (mut column, mut heir) = (migration.moved()?, None);
        if !self.is_whole() {
            column = column.map_or_else(|| migration.refilled(), |moved| Ok(Some(moved)))?;
            column = column.filter(|_| difference.rows.iter().any(|rows| rows.added.rows > 0));
            heir = self.find_renamed_table(then, now)?;
        }
        let reason = heir.map(|heir| {
            format!(
                "{heir} has more of the file's rows, so this table may have been renamed to that"
            )
        });
        if let Some(why) = reason
            .or(column.map(|column| format!("{column} may be another column than the file's")))
        {
            self.doubt(name, why);
        }
        Ok(())
    }

    /// Returns a newer table with the columns of `then` that has more of its rows than `now` does.
    fn find_renamed_table(
        &self,
        then: &SchemaObject,
        now: &SchemaObject,
    ) -> Result<Option<String>, DiffError> {
        let (live, file) = (&self.comparison.old, &self.comparison.new);
        let saved = TableInfo::read(file, then)?;
        let count_missing = |table: &SchemaObject| -> Result<u64, DiffError> {
            let counts = rows::count(Some(&TableInfo::read(live, table)?), Some(&saved))?;
            Ok(counts.added.rows + counts.changed.rows)
        };
        let is_newer = |object: &&SchemaObject| {
            object.storage() == RowStorage::Internal && file.find("table", &object.name).is_none()
        };
        for other in live.objects.iter().filter(is_newer) {
            if TableMigration::read([(file, then), (live, other)])?.keeps_all()
                && count_missing(other)? < count_missing(now)?
            {
                return Ok(Some(other.name.clone()));
            }
        }
        Ok(None)
    }

    /// Returns how the rows of a table differ between the live database and the file, whether or
    /// not it is restored. `None` unless both have rows for it.
    pub(super) fn difference(&self, name: &str) -> Result<Option<Difference>, DiffError> {
        let sides = self.comparison.sides("table", name);
        if sides.iter().any(|side| side.is_none_or(|table| table.storage() != RowStorage::Internal))
        {
            return Ok(None);
        }
        let known = self.comparison.find("table", name).map(|diff| Ok(diff.rows.clone()));
        let (rows, sql) =
            (known.unwrap_or_else(|| self.comparison.count(sides))?, Some(String::new()));
        let (kind, name) = ("table".to_owned(), name.to_owned());
        Ok(Some(Difference {
            kind,
            name,
            old_sql: sql.clone(),
            new_sql: sql,
            rows,
            counter: Default::default(),
        }))
    }
}
