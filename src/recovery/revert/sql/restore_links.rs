//! Finds what a restore of tables cannot prove about the rows that belong together.
//!
//! Two files do not show whether a row was updated, or was deleted and another row took its id. A
//! child is therefore not attached to a parent that differs between them. Nor does any trigger fire
//! in a restore, so the rows that a trigger ties together, such as an invoice's total and its lines,
//! must either all end up as they are in the file, or all stay as they are. In the comparison, `old`
//! is the live database and `new` is the file.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use super::mirrors::is_mirror;
use super::restore_tables::RestorePlanner;
use super::table::ChangedTable;
use super::ties::{Tie, is_plain_insert, linking_hash};
use super::verdict::Reason;
use crate::engine::compare::exact_text::exact_literal;
use crate::engine::compare::schema::{FileSchema, SchemaObject, TableMigration};
use crate::engine::compare::{DiffError, rows};
use crate::engine::sql::schema_sql::quote_name;
use crate::engine::sql::statement::{WriteStatement, WriteVerb};
use crate::engine::sql::virtual_module::RowStorage;

/// A guard tests this many rows, so that an update of one of them does not fail the script.
const WITNESSES_MAX: usize = 4;

/// A table, and the table from which it is maintained. The names are in lower case.
#[derive(Default)]
struct Pair {
    target: String,
    source: String,
    /// The quoted columns of the target and of the source that are equal in the rows that belong
    /// together. Without any, all rows do.
    links: (Vec<String>, Vec<String>),
    /// The columns of the target that are maintained. Empty if its whole rows are.
    sums: Vec<String>,
}

impl Pair {
    fn new(source: &str, target: &str) -> Self {
        Self { target: target.to_owned(), source: source.to_owned(), ..Self::default() }
    }

    fn for_step(
        source: &str,
        (step, target): (&WriteStatement<'_>, &SchemaObject),
        links: &[(String, String)],
    ) -> Self {
        let mut pair = Self::new(source, &step.target);
        pair.links =
            links.iter().map(|(own, other)| (quote_name(own), quote_name(other))).collect();
        if step.verb == WriteVerb::Update && target.module.is_none() {
            pair.sums = step.assignments().into_iter().map(|own| own.column).collect();
        }
        pair
    }
}

impl RestorePlanner<'_> {
    /// Whether SQLite may have given the id of a deleted row of a table to a newer one.
    fn may_reuse_ids(&self, name: &str) -> Result<bool, DiffError> {
        Ok(!self.trusted.contains(&name.to_ascii_lowercase())
            && may_reuse_ids([&self.comparison.old, &self.comparison.new], name)?)
    }

    /// Finds the rows of a table that may be other rows than the file's.
    pub(super) fn find_reused_ids(&mut self, name: &str) -> Result<(), DiffError> {
        if let (Some(live), Some(file)) = self.comparison.pair(name)?
            && self.may_reuse_ids(name)?
            && let Some(lowest) = rows::trailing_changes(&live, &file)?.pop()
        {
            self.facts.reused_from.insert(name.to_owned(), lowest);
        }
        Ok(())
    }

    /// Blocks the children whose parent differs in the live database, and the parents that would
    /// get the live children of another row.
    pub(super) fn check_parents(&mut self) -> Result<(), DiffError> {
        let (comparison, mut ties, mut doubts) = (&self.comparison, Vec::new(), Vec::new());
        let (live, file, mut guards) = (&comparison.old, &comparison.new, Vec::new());
        let is_written = |name: &str| comparison.find("table", name).is_some();
        let is_overwritten =
            |name: &str| self.is_whole() && self.tables.contains(&name.to_ascii_lowercase());
        let newer = file.objects.iter().filter(|object| live.find("table", &object.name).is_none());
        for (schema, child) in
            live.objects.iter().map(|now| (live, now)).chain(newer.map(|then| (file, then)))
        {
            for link in
                if child.kind == "table" { schema.foreign_keys(&child.name)? } else { Vec::new() }
            {
                let (has_child, has_parent) =
                    (is_overwritten(&child.name), is_overwritten(&link.parent));
                let is_at_risk = if has_parent {
                    !has_child && is_written(&link.parent)
                } else {
                    is_written(&child.name)
                };
                if !is_at_risk || !self.may_reuse_ids(&link.parent)? {
                    continue;
                }
                let is_comparable = match comparison.sides("table", &link.parent) {
                    [Some(now), Some(then)] => {
                        !TableMigration::read([(file, then), (live, now)])?.may_rename()
                    }
                    _ => false,
                };
                let (Some(parent), Some(to), true) =
                    (self.difference(&link.parent)?, live.key_of(&link)?, is_comparable)
                else {
                    doubts.push((child.name.clone(), link.parent));
                    continue;
                };
                let mut differing = Tie::fixed(
                    (child.owner.clone(), link.from.clone()),
                    true,
                    Reason::ParentReplaced,
                );
                let parent = ChangedTable::new(comparison, &parent, live)?;
                let key = parent.positions(&to).unwrap_or_default();
                parent.visit(&mut |slot| {
                    differing
                        .values
                        .extend(slot.old.and(slot.wrong).map(|row| linking_hash(row, &key)));
                    Ok(())
                })?;
                if !has_parent {
                    let highest = match self.differing_rows(&child.name)? {
                        Some(rows) => highest_reference(&rows, &link.from, &differing.values)?,
                        None => Some(i64::MAX),
                    };
                    guards.extend(parent_guard(live, &link.parent, &to, highest)?);
                    differing.parent = Some(link.parent);
                    ties.push(differing);
                    continue;
                }
                let mut adopting = Tie::fixed((parent.lower.clone(), to), false, Reason::Replaced);
                adopting.values =
                    self.new_references(&child.name, &link.from, &differing.values)?;
                ties.push(adopting);
            }
        }
        (self.facts.ties.0, self.facts.parent_guards) = (ties, guards);
        for (child, parent) in doubts {
            self.doubt(&child, format!("its parent {parent} cannot be compared with the file, so an id may belong to another row"));
        }
        Ok(())
    }

    /// Returns those of the `parents` to which a live row of `child` refers, but not the file's.
    fn new_references(
        &self,
        child: &str,
        columns: &[String],
        parents: &HashSet<u64>,
    ) -> Result<HashSet<u64>, DiffError> {
        let (comparison, live, mut found) =
            (&self.comparison, &self.comparison.old, HashSet::new());
        let list = live.text.select(columns.iter().map(String::as_str));
        let sql = format!("SELECT {list} FROM main.{}", quote_name(child));
        if let Some(children) = self.difference(child)? {
            let children = ChangedTable::new(comparison, &children, live)?;
            let from = children.positions(columns).unwrap_or_default();
            children.visit(&mut |slot| {
                let [old, wrong] =
                    [slot.old, slot.wrong].map(|row| row.map(|row| linking_hash(row, &from)));
                found.extend(wrong.filter(|hash| old != wrong && parents.contains(hash)));
                Ok(())
            })?;
        } else if let Ok(mut select) = live.connection.prepare(&sql) {
            let (mut rows, all) = (select.query([])?, Vec::from_iter(0..columns.len()));
            while let Some(row) = rows.next()? {
                let hash = linking_hash(&live.text.values(row), &all);
                found.extend(parents.get(&hash));
            }
        }
        Ok(found)
    }

    /// Checks each pair of a table and another one that is maintained from it. A table to which
    /// triggers only append, such as an audit log, claims nothing about the present rows.
    pub(super) fn check_triggers(&mut self) -> Result<(), DiffError> {
        let (comparison, mut doubts) = (&self.comparison, BTreeMap::new());
        let (live, file) = (&comparison.old, &comparison.new);
        let mut check = |pair: Pair, why: String| -> Result<(), DiffError> {
            let names = [pair.target.clone(), pair.source.clone()];
            if !doubts.contains_key(&names) && self.may_mismatch(&pair)? {
                doubts.insert(names, why);
            }
            Ok(())
        };
        // A user who has dropped a trigger but not its table is responsible for what it maintained.
        let returning = file.triggers().filter(|trigger| {
            live.find("table", &trigger.object.owner).is_none()
                || comparison.replaces("trigger", &trigger.object.name)
        });
        let triggers: Vec<_> = live.triggers().chain(returning).collect();
        for trigger in &triggers {
            let SchemaObject { name, owner, .. } = trigger.object;
            let has = |word| trigger.object.has_word(word);
            if trigger.event == WriteVerb::Insert && has("raise") && has("from") && !self.is_whole()
            {
                let why = format!("the trigger {name} might refuse a row, but does not fire");
                check(Pair::new(owner, owner), why)?;
            }
            let is_view = live.find("view", owner).is_some();
            let sources = if is_view {
                &live.sources_of(owner) | &file.sources_of(owner)
            } else {
                BTreeSet::from([owner.clone()])
            };
            for step in &trigger.steps {
                let Some(target) =
                    live.find("table", &step.target).or(file.find("table", &step.target))
                else {
                    continue;
                };
                let links = if is_view { Vec::new() } else { step.links() };
                let is_own_row = *owner == step.target
                    && links.iter().any(|(own, other)| own == other && self.is_key(owner, own));
                // The link of a DELETE also holds for the INSERT that it mirrors.
                let siblings = triggers.iter().filter(|other| other.object.owner == *owner);
                let mut steps = siblings.flat_map(|other| other.steps_to(&step.target));
                let is_covered = target.module.is_none() || !steps.all(is_plain_insert);
                if is_plain_insert(step) && is_covered
                    || is_own_row
                    || is_mirror(target, &[live, file])
                {
                    continue;
                }
                for source in &sources {
                    let pair = Pair::for_step(source, (step, target), &links);
                    let why = format!(
                        "it may no longer match {source}, because the trigger {name} does not fire"
                    );
                    check(pair, why)?;
                }
            }
        }
        for index in live.objects.iter().filter(|index| !is_mirror(index, &[live, file])) {
            if let RowStorage::External(content) = index.storage() {
                let why =
                    format!("it may no longer match {content}, and cannot be rebuilt from it");
                check(Pair::new(&content.to_ascii_lowercase(), &index.owner), why)?;
            }
        }
        for (names, why) in doubts {
            self.doubt(&names[0], why);
            self.facts.partners.extend(names.into_iter().filter(|own| !self.tables.contains(own)));
        }
        Ok(())
    }

    fn is_key(&self, table: &str, column: &str) -> bool {
        let key = self.comparison.old.columns(table, "pk").unwrap_or_default();
        column == "rowid"
            || matches!(&key[..], [only] if only.eq_ignore_ascii_case(&quote_name(column)))
    }

    /// Whether the restore writes one of the rows that belong together, while another one keeps
    /// differing from the file.
    fn may_mismatch(&self, pair: &Pair) -> Result<bool, DiffError> {
        let (comparison, names) = (&self.comparison, [&pair.target, &pair.source]);
        let is_written = |name: &str| comparison.find("table", name).is_some();
        if !names.iter().any(|name| is_written(name)) {
            return Ok(false);
        }
        let sums: Vec<_> = pair.sums.iter().map(|name| quote_name(name)).collect();
        let [target, source] = [self.differing_rows(names[0])?, self.differing_rows(names[1])?];
        let is_new = target.is_some() && !comparison.new.has(names[0], &sums);
        let keys = [(&target, &pair.links.0), (&source, &pair.links.1)]
            .map(|(table, link)| table.as_ref()?.positions(link));
        let keys = if is_new || keys.contains(&None) { Default::default() } else { keys };
        // The linking values of the rows that stay different, and of those that are written.
        let (mut groups, all) = ([HashSet::new(), HashSet::new()], linking_hash(&[], &[]));
        groups[0].extend(is_new.then_some(all));
        for (side, (table, key)) in [target, source].into_iter().zip(keys).enumerate() {
            let (name, is_target) = (names[side], side == 0);
            let Some(table) = table else {
                let is_same = match comparison.sides("table", name) {
                    [Some(now), Some(then)] if now.storage() != RowStorage::Internal => {
                        now.sql == then.sql && !comparison.shadows_differ(then)?
                    }
                    _ => false,
                };
                // An index that is as in the file already has the rows that come back.
                if is_same && !self.is_whole() {
                    return Ok(false);
                }
                groups[usize::from(is_written(name))].extend((!is_same).then_some(all));
                continue;
            };
            let (key, has_sums) = (key.unwrap_or_default(), is_target && !sums.is_empty());
            let mask = if has_sums { table.mask(&pair.sums) } else { u64::MAX };
            table.visit(&mut |slot| {
                let writes =
                    self.tables.contains(name) && (self.is_whole() || slot.wrong.is_none());
                // A row that does not exist afterwards has no sum that could be wrong.
                let matters = match (slot.old, slot.wrong) {
                    (Some(_), Some(_)) => table.changed(slot) & mask != 0,
                    (old, _) => !has_sums || old.is_some() == writes,
                };
                let rows = [slot.old, slot.wrong].into_iter().flatten().filter(|_| matters);
                groups[usize::from(writes)].extend(rows.map(|row| linking_hash(row, &key)));
                Ok(())
            })?;
        }
        Ok(!groups[0].is_disjoint(&groups[1]))
    }

    /// Returns `None` for a table that is replaced, or whose rows cannot be paired with the file's.
    fn differing_rows(&self, name: &str) -> Result<Option<ChangedTable<'_>>, DiffError> {
        let comparison = &self.comparison;
        let difference = self.difference(name)?.filter(|_| !comparison.replaces("table", name));
        Ok(difference.and_then(|diff| ChangedTable::new(comparison, &diff, &comparison.old).ok()))
    }
}

/// Whether SQLite may have given the id of a row of `earlier` to a newer row of `live`.
pub(super) fn may_reuse_ids(
    [live, earlier]: [&FileSchema; 2],
    name: &str,
) -> Result<bool, DiffError> {
    let Some(table) = live.find("table", name).filter(|table| table.module.is_none()) else {
        return Ok(false);
    };
    let never_reuses =
        table.has_word("autoincrement") && live.counter(name)? >= earlier.counter(name)?;
    Ok(!never_reuses && live.table(name)?.is_some_and(|own| own.is_numbered))
}

/// Returns the highest id to which a restored row of `children` may newly refer, apart from the
/// `blocked` ones.
pub(super) fn highest_reference(
    children: &ChangedTable<'_>,
    columns: &[String],
    blocked: &HashSet<u64>,
) -> Result<Option<i64>, DiffError> {
    let Some(from) = children.positions(columns) else { return Ok(None) };
    let mut highest = None;
    children.visit(&mut |slot| {
        let [old, wrong] =
            [slot.old, slot.wrong].map(|row| row.map(|row| linking_hash(row, &from)));
        if let Some(row) = slot.old
            && old != wrong
            && old.is_some_and(|hash| !blocked.contains(&hash))
        {
            let id = row[from[0]].as_i64_or_null().unwrap_or(Some(i64::MAX));
            highest = highest.max(id);
        }
        Ok(())
    })?;
    Ok(highest)
}

/// Returns the guard for the ids of `parent` up to `highest`, unless `to` is another key. None
/// of them was reused as long as a row with that or a higher id is unchanged.
pub(super) fn parent_guard(
    live: &FileSchema,
    parent: &str,
    to: &[String],
    highest: Option<i64>,
) -> Result<Option<(String, String)>, DiffError> {
    let (Some(table), [id], Some(highest)) = (live.table(parent)?, to, highest) else {
        return Ok(None);
    };
    if !table.key.iter().any(|part| part.column.eq_ignore_ascii_case(id)) {
        return Ok(None);
    }
    let (name, columns) = (quote_name(parent), table.columns.join(","));
    let list = table.text.select(table.columns.iter().map(String::as_str));
    let mut select = table.connection.prepare(&format!(
        "SELECT {list} FROM main.{name} \
         WHERE {id}>=(SELECT max({id}) FROM main.{name} WHERE {id}<={highest}) \
         ORDER BY {id} LIMIT {WITNESSES_MAX}"
    ))?;
    let (mut rows, mut tests) = (select.query([])?, Vec::new());
    while let Some(row) = rows.next()? {
        let literals =
            Vec::from_iter(table.text.values(row).into_iter().map(exact_literal)).join(",");
        tests.push(format!(
            "NOT EXISTS(SELECT 1 FROM main.{name} WHERE ({columns}) IS ({literals}))"
        ));
    }
    Ok((!tests.is_empty()).then(|| (tests.join(" AND "), parent.to_owned())))
}
