//! Decides how a restore of tables updates derived data: full-text indexes, balances and counters.
//!
//! Triggers do not normally fire during a restore. An index (here, a virtual table) that mirrors
//! its `content` table is rebuilt. Any other derived table *follows* its triggers: the trigger
//! statements that write to it run during the restore, and no others do. Where that is not enough,
//! the index is copied from the backup, or the restore is refused.
//!
//! "The file" is the backup being restored. In the comparison, `old` is the live database and `new`
//! is the file.

use std::collections::BTreeSet;

use rusqlite::types::ValueRef;

use super::derived::{DerivedColumn, count_in};
use super::error::{IndexAdvice, TableRestoreRefusal};
use super::indexes::is_mirror;
use super::restore_tables::TableRestorePlanner;
use super::script::SumDifference;
use crate::engine::compare::rows;
use crate::engine::compare::schema::{Formula, SchemaObject, TableInfo, Trigger, WriteVerb};
use crate::engine::compare::{Comparison, Counts, DiffError, Purpose};
use crate::engine::db::dump::RowStorage;
use crate::engine::db::dump::literal::{literal_of, quote_name};

/// What a restore does for an index.
enum IndexRestoreAction {
    /// The index is unaffected, rebuilt, or restored like any table.
    Nothing,
    /// The index's triggers run during the restore.
    Follow,
    /// The whole index is copied from the file.
    Copy,
}

impl TableRestorePlanner<'_> {
    /// Keeps the live triggers that write to an index which the file does not have yet.
    pub(super) fn keep_newer_index_triggers(&mut self) {
        let is_newer_index = |name: &str| {
            self.comparison.old.find("table", name).is_some_and(|table| table.module.is_some())
                && self.comparison.new.find("table", name).is_none()
        };
        let feeders = self.comparison.old.triggers().filter(|trigger| {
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

    /// Decides how to keep each index consistent. Returns whether the tables must be compared
    /// again.
    pub(super) fn plan_indexes(&mut self) -> Result<bool, DiffError> {
        let mut must_compare = false;
        let indexes = self.comparison.old.objects.iter().chain(&self.comparison.new.objects);
        let indexes =
            indexes.filter(|object| object.module.is_some()).map(|object| object.owner.clone());
        for index in indexes.collect::<BTreeSet<_>>() {
            let sources =
                &self.comparison.old.sources_of(&index) | &self.comparison.new.sources_of(&index);
            match self.choose(&index, &sources) {
                Ok(IndexRestoreAction::Nothing) => {}
                Ok(IndexRestoreAction::Follow) => {
                    must_compare |= self.tables.remove(&index);
                    self.comparison.restore.maintained.insert(index);
                }
                Ok(IndexRestoreAction::Copy) => {
                    must_compare = true;
                    self.plan_copy(index, &sources)?;
                }
                Err(refusal) => self.refuse(refusal),
            }
        }
        Ok(must_compare)
    }

    fn choose(
        &self,
        index: &str,
        sources: &BTreeSet<String>,
    ) -> Result<IndexRestoreAction, TableRestoreRefusal> {
        let [live, file] = self.comparison.sides("table", index);
        let (is_named, is_whole) =
            (self.tables.contains(index), self.comparison.purpose != Purpose::Missing);
        let object = if is_named { live.or(file) } else { live };
        let object =
            object.filter(|index| !is_mirror(index, &[&self.comparison.old, &self.comparison.new]));
        let Some(rows) = object.map(SchemaObject::storage) else {
            return Ok(IndexRestoreAction::Nothing);
        };
        // The application fills this index, so only the file shows what belongs in it.
        if let RowStorage::External(content) = &rows
            && sources.is_empty()
        {
            let has_both =
                is_named && is_whole && self.tables.contains(&content.to_ascii_lowercase());
            return Ok(if has_both {
                IndexRestoreAction::Copy
            } else {
                IndexRestoreAction::Nothing
            });
        }
        let is_all_gone =
            sources.iter().all(|table| self.comparison.old.find("table", table).is_none());
        if is_named && (is_whole || (live.is_none() && is_all_gone)) {
            return Ok(IndexRestoreAction::Copy);
        }
        let is_changed = |table: &&String| {
            self.comparison.differences.iter().any(|diff| self.comparison.owns(table, diff))
        };
        let changed: Vec<&String> = sources.iter().filter(is_changed).collect();
        let Some(&table) = changed.first() else {
            let is_incomparable = is_named && sources.is_empty() && rows == RowStorage::Contentless;
            let table = index.to_owned();
            return if is_incomparable {
                Err(TableRestoreRefusal::NoPairs { table })
            } else {
                Ok(IndexRestoreAction::Nothing)
            };
        };
        // An index selected for the restore may also have lost entries independently of its tables.
        let added_to = |table: &str| self.comparison.counts(table).added.rows;
        let lacks_more = added_to(index) > changed.iter().map(|source| added_to(source)).sum();
        if live.is_some()
            && !lacks_more
            && changed.iter().all(|source| self.comparison.can_follow(source, index))
        {
            return Ok(IndexRestoreAction::Follow);
        }
        let with_index = |tables: &BTreeSet<String>| {
            tables.iter().cloned().chain([index.to_owned()]).collect::<Vec<_>>()
        };
        // The index still has the entries of a dropped table's newer rows.
        let is_addable = rows == RowStorage::Internal
            && changed.iter().all(|table| self.comparison.old.find("table", table).is_some());
        let advice = if file.is_none() {
            IndexAdvice::Drop
        } else if is_whole && sources.is_subset(&self.tables) {
            return Ok(IndexRestoreAction::Copy);
        } else if is_named && is_addable {
            return Ok(IndexRestoreAction::Nothing);
        } else if is_whole || is_addable {
            IndexAdvice::AddTables(with_index(&(sources - &self.tables)))
        } else {
            IndexAdvice::RestoreWhole(with_index(sources))
        };
        Err(TableRestoreRefusal::Index {
            table: table.clone(),
            index: index.to_owned(),
            way: advice,
        })
    }

    /// Plans copying an index from the file. It may hold the file's row ids, so its source tables
    /// need those row ids too.
    fn plan_copy(&mut self, index: String, sources: &BTreeSet<String>) -> Result<(), DiffError> {
        let mut sources = sources.clone();
        if let Some(RowStorage::External(content)) =
            self.comparison.new.find("table", &index).map(SchemaObject::storage)
        {
            sources.insert(content.to_ascii_lowercase());
        }
        for table in &sources & &self.tables {
            let Some(file) = self.comparison.new.find("table", &table) else { continue };
            if !self.merged.contains(&table) {
                self.comparison.restore.by_rowid.insert(table);
            } else if TableInfo::read(&self.comparison.new, file)?.rowid.is_some() {
                let advice = IndexAdvice::RecreateTable(table.clone());
                self.refuse(TableRestoreRefusal::Index {
                    table,
                    index: index.clone(),
                    way: advice,
                });
            }
        }
        self.tables.insert(index.clone());
        self.comparison.restore.copied.insert(index);
        Ok(())
    }

    /// Decides how to keep correct the sums that triggers maintain in other tables.
    pub(super) fn plan_derived(&mut self) -> Result<(), DiffError> {
        let mut explained = std::mem::take(&mut self.explained);
        let (comparison, is_whole) =
            (&self.comparison, self.comparison.purpose == Purpose::Restore);
        let sides = [&comparison.old, &comparison.new];
        let derived_columns = sides.iter().flat_map(|schema| {
            schema.objects.iter().flat_map(|object| DerivedColumn::all(schema, object))
        });
        let (mut followed, mut refusal) = (Vec::new(), None);
        for derived in derived_columns.filter(reaches_other_rows) {
            let (source, target) = (&derived.trigger.owner, &derived.target);
            let [has_source, has_target] =
                [source, target].map(|table| self.tables.contains(table));
            let restores_neither = !has_source && !has_target;
            let restores_both = has_source && has_target && is_whole;
            if restores_neither || restores_both {
                continue;
            }
            let column = derived.column.clone();
            let columns = column
                .map_or_else(|| comparison.new.columns(target, "1"), |column| Ok(vec![column]))?;
            let (inputs, sums) =
                (count_in(sides, source, &derived.inputs)?, count_in(sides, target, &columns)?);
            let is_in_file = comparison.new.has(target, &columns);
            // A row would be reinserted with the sum of rows that now belong elsewhere, as after
            // SET NULL.
            let has_lost_rows = has_source
                && has_target
                && sums.added.rows > 0
                && has_missing_target(comparison, &derived)?;
            let is_stale = if has_lost_rows
                || has_source && has_newer_sibling(comparison, &derived)?
            {
                true
            } else if has_source {
                let was_fired = has_fired(&derived, &inputs, is_whole);
                if was_fired
                    && derived.formula != Formula::OldValue
                    && source != target
                    && !comparison.replaces("table", target)
                    && comparison.can_follow(source, target)
                    && *explained
                        .entry(target.clone())
                        .or_insert_with(|| self.explain_difference(target))
                        != SumDifference::Unexplained
                {
                    followed.push((target.clone(), derived.conflict_message()));
                    continue;
                }
                let has_moved = sums.changed.rows > 0
                    || !is_in_file
                    || !has_target && derived.column.is_none() && sums.added.rows > 0;
                (was_fired || comparison.old.find("table", source).is_none()) && has_moved
            } else {
                let overwrites = sums.added.rows > 0 || is_whole && sums.changed.rows > 0;
                is_in_file && overwrites && derived.column.is_some() && inputs != Counts::default()
            };
            // A user who has dropped the trigger but not its table is responsible for the sums.
            let is_kept = comparison.old.find("trigger", &derived.trigger.name).is_some()
                || comparison.old.find("table", source).is_none();
            if is_stale && is_kept {
                let table = if has_source { target } else { source }.clone();
                refusal.get_or_insert(TableRestoreRefusal::Derived {
                    complaint: derived.conflict_message(),
                    table,
                });
            }
        }
        self.explained = explained;
        refusal.into_iter().for_each(|refusal| self.refuse(refusal));
        self.follow(followed);
        Ok(())
    }

    /// Lets triggers maintain these tables during the restore. Each comes with the refusal message
    /// to use if the table feeds itself through other tables, because no order of writes is then
    /// correct.
    fn follow(&mut self, tables: Vec<(String, String)>) {
        self.comparison.restore.maintained.extend(tables.iter().map(|(table, _)| table.clone()));
        for (table, complaint) in tables {
            if self.comparison.feeders(&table).contains(&table) {
                self.refuse(TableRestoreRefusal::Derived { complaint, table });
            }
        }
    }
}

/// Whether a restore may leave the derived data wrong, because that data depends on other rows.
fn reaches_other_rows(derived: &DerivedColumn<'_>) -> bool {
    let sets_siblings = derived.event == WriteVerb::Insert && derived.stays_in_group();
    derived.ties_rows() && (derived.accumulates() || derived.column.is_none() || sets_siblings)
}

/// Whether the restore reinserts a row that the INSERT of a newer row in the same table might have
/// changed.
fn has_newer_sibling(
    comparison: &Comparison,
    derived: &DerivedColumn<'_>,
) -> Result<bool, DiffError> {
    let is_fired = derived.event == WriteVerb::Insert && derived.stays_in_group();
    let Some(link) = derived.link.as_ref().filter(|_| is_fired) else { return Ok(false) };
    let (Some(live), Some(file)) = comparison.pair(&derived.target)? else { return Ok(false) };
    let mut groups = [BTreeSet::new(), BTreeSet::new()];
    for (group, [side, other]) in groups.iter_mut().zip([[&live, &file], [&file, &live]]) {
        rows::visit(
            side,
            Some(other),
            std::slice::from_ref(&link.target_column),
            |values, pair| {
                group.extend(pair.is_none().then(|| literal_of(values[0])));
                Ok(())
            },
        )?;
    }
    Ok(!groups[0].is_disjoint(&groups[1]))
}

/// Whether a live source row refers to another target row than in the file, and the file's target
/// row is missing from the live database.
fn has_missing_target(
    comparison: &Comparison,
    derived: &DerivedColumn<'_>,
) -> Result<bool, DiffError> {
    let (Some(link), (Some(live), Some(mut file))) =
        (&derived.link, comparison.pair(&derived.trigger.owner)?)
    else {
        return Ok(false);
    };
    let sql = format!(
        "SELECT 1 FROM main.{} WHERE {}=?",
        quote_name(&derived.target),
        link.target_column
    );
    let (mut target, mut has_left) = (comparison.old.connection.prepare(&sql).ok(), false);
    file.columns.retain(|column| column.eq_ignore_ascii_case(&link.trigger_column));
    rows::visit(&file, Some(&live), &file.columns, |values, pair| {
        if pair.is_some() && values[0] != ValueRef::Null {
            has_left |= !target.as_mut().map_or(Ok(false), |select| select.exists([values[0]]))?;
        }
        Ok(())
    })?;
    Ok(has_left)
}

/// Whether the restore undoes a write that fired the trigger. `inputs` counts what the restore does
/// to the rows that the trigger reads. Unless `is_whole`, the restore only adds rows.
fn has_fired(derived: &DerivedColumn<'_>, inputs: &Counts, is_whole: bool) -> bool {
    match derived.event {
        WriteVerb::Delete => inputs.added.rows > 0,
        // A table that mirrors whole rows is recognised only by its INSERT trigger.
        WriteVerb::Insert if derived.column.is_none() => {
            derived.formula != Formula::Input
                && (inputs.added.rows > 0 || is_whole && *inputs != Counts::default())
        }
        WriteVerb::Insert => is_whole && inputs.removed.rows > 0,
        WriteVerb::Update => is_whole && inputs.changed.rows > 0,
    }
}

impl Comparison {
    /// Returns the tables whose new rows reach `table` through the triggers that run in a restore.
    /// A table has more feeders than any of its feeders has, unless they form a cycle.
    pub(super) fn feeders(&self, table: &str) -> BTreeSet<String> {
        let (mut feeders, mut open) = (BTreeSet::new(), vec![table.to_owned()]);
        while let Some(target) = open.pop() {
            if !self.restore.maintained.contains(&target) {
                continue;
            }
            for trigger in self.old.triggers_writing_to(&target) {
                let source = &trigger.object.owner;
                let runs = trigger.event == WriteVerb::Insert
                    && *source != target
                    && self.find("table", source).is_some();
                if runs && feeders.insert(source.clone()) {
                    open.push(source.clone());
                }
            }
        }
        feeders
    }

    /// Whether deleting and inserting rows of `table` in any order keeps the index consistent.
    pub(super) fn can_follow(&self, table: &str, index: &str) -> bool {
        let (own_triggers, others): (Vec<_>, Vec<_>) =
            self.old.triggers_writing_to(index).partition(|trigger| trigger.object.owner == table);
        let in_file =
            self.new.triggers_writing_to(index).filter(|trigger| trigger.object.owner == table);
        let texts = |trigger: &Trigger<'_>| trigger.reduced(|step| step.target == index);
        let is_read = |other: &String| {
            other != table
                && other != index
                && own_triggers.iter().any(|trigger| trigger.mentions(index, other))
        };
        let has_event = |event| own_triggers.iter().any(|trigger| trigger.event == event);
        if self.replaces("table", table) {
            return false;
        }
        let live_texts: BTreeSet<_> = own_triggers.iter().map(texts).collect();
        let file_texts: BTreeSet<_> = in_file.map(|trigger| texts(&trigger)).collect();
        if live_texts != file_texts {
            return false;
        }
        if !has_event(WriteVerb::Insert) || !has_event(WriteVerb::Delete) {
            return false;
        }
        if self.tables().any(|other| is_read(&other.name.to_ascii_lowercase())) {
            return false;
        }
        // Without an UPDATE trigger, the index has never seen the changed values.
        if self.changes_what_is_read(table, index) && !has_event(WriteVerb::Update) {
            return false;
        }
        // Data that another table has added to an index entry would be lost, unless this table's
        // trigger reads it.
        others.iter().all(|other| {
            let owner = &other.object.owner;
            other.event == WriteVerb::Update
                || !other.steps_to(index).any(|step| step.verb == WriteVerb::Update)
                || own_triggers.iter().any(|trigger| trigger.mentions(index, owner))
        })
    }

    /// Whether a changed row differs in a column that the triggers of its table pass to `index`.
    fn changes_what_is_read(&self, table: &str, index: &str) -> bool {
        let mut columns = self.old.columns(table, "1").unwrap_or_default();
        let is_read = |column: &String| {
            let name = column.trim_matches('"').to_ascii_lowercase();
            self.old
                .triggers_writing_to(index)
                .any(|trigger| trigger.object.owner == table && trigger.mentions(index, &name))
        };
        columns.retain(is_read);
        self.counts(table).changed.rows > 0
            && count_in([&self.old, &self.new], table, &columns)
                .is_ok_and(|counts| counts.changed.rows > 0)
    }
}
