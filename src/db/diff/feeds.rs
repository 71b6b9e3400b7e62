//! Keeps the virtual tables right that triggers fill, such as full-text indexes.
//!
//! An index that mirrors its `content` table is rebuilt. For any other, the statements of the
//! triggers that write to it run during the restore, and no other statement does. Where that is
//! not enough, the index comes from the file, or the restore is refused.

use std::collections::BTreeSet;

use super::comparison::{Change, Comparison, Purpose};
use super::error::DiffError;
use super::obstacle::{Obstacle, Way};
use super::schema::{Element, Schema};
use super::table::Table;
use super::trigger::{Step, Trigger};
use crate::db::copies::dump::Rows;

/// What a restore does for an index.
enum Choice {
    /// It is untouched, rebuilt, or restored like any table.
    Nothing,
    /// The triggers keep it right.
    Follow,
    /// It comes whole from the file.
    Copy,
}

impl Comparison {
    /// An index that is newer than the file keeps its triggers.
    pub(super) fn keep_newer_feeders(&mut self) {
        let is_newer_index = |name: &str| {
            self.old.find("table", name).is_some_and(|table| table.module.is_some())
                && self.new.find("table", name).is_none()
        };
        let feeders = self.old.triggers().filter(|trigger| {
            self.plan.tables.contains(&trigger.element.owner)
                && trigger.steps.iter().any(|step| is_newer_index(&step.target))
        });
        let kept: Vec<Element> = feeders.map(|trigger| trigger.element.clone()).collect();
        let names: BTreeSet<_> = kept.iter().map(|one| one.name.to_ascii_lowercase()).collect();
        let is_replaced =
            |one: &Element| one.kind == "trigger" && names.contains(&one.name.to_ascii_lowercase());
        self.new.replace(is_replaced, kept);
    }

    /// Decides how each index becomes right. Returns whether the tables must be compared again.
    pub(super) fn plan_indexes(&mut self) -> Result<bool, DiffError> {
        let mut must_compare = false;
        let indexes = self.old.elements.iter().chain(&self.new.elements);
        let indexes = indexes.filter(|one| one.module.is_some()).map(|one| one.owner.clone());
        for index in indexes.collect::<BTreeSet<_>>() {
            let sources = &self.old.sources_of(&index) | &self.new.sources_of(&index);
            match self.choose(&index, &sources) {
                Ok(Choice::Nothing) => {}
                Ok(Choice::Follow) => {
                    must_compare |= self.plan.tables.remove(&index);
                    self.plan.followed.insert(index);
                }
                Ok(Choice::Copy) => {
                    must_compare = true;
                    self.plan_copy(index, &sources)?;
                }
                Err(obstacle) => self.plan.refuse(obstacle),
            }
        }
        Ok(must_compare)
    }

    fn choose(&self, index: &str, sources: &BTreeSet<String>) -> Result<Choice, Obstacle> {
        let (live, file) = (self.old.find("table", index), self.new.find("table", index));
        let (is_named, is_whole) =
            (self.plan.tables.contains(index), self.purpose != Purpose::Missing);
        let rows = live.or(file.filter(|_| is_named)).map(Element::rows);
        let Some(rows) = rows.filter(|rows| !self.is_mirror(index, rows)) else {
            return Ok(Choice::Nothing);
        };
        let is_all_gone = sources.iter().all(|table| self.old.find("table", table).is_none());
        if is_named && (is_whole || (live.is_none() && is_all_gone)) {
            return Ok(Choice::Copy);
        }
        let is_changed = |table: &&String| self.differences.iter().any(|one| self.owns(table, one));
        let changed: Vec<&String> = sources.iter().filter(is_changed).collect();
        let Some(&table) = changed.first() else {
            let is_blind = is_named && sources.is_empty() && rows == Rows::Unreadable;
            let table = index.to_owned();
            return if is_blind { Err(Obstacle::NoPairs { table }) } else { Ok(Choice::Nothing) };
        };
        // A named index may also have lost entries on its own.
        let lacks_more = self.added_to(index) > changed.iter().map(|one| self.added_to(one)).sum();
        if live.is_some() && !lacks_more && changed.iter().all(|one| self.can_follow(one, index)) {
            return Ok(Choice::Follow);
        }
        let with_index = |tables: &BTreeSet<String>| {
            tables.iter().cloned().chain([index.to_owned()]).collect::<Vec<_>>()
        };
        // The index still has the entries of a dropped table's newer rows.
        let is_addable = rows == Rows::Own
            && changed.iter().all(|table| self.old.find("table", table).is_some());
        let way = if file.is_none() {
            Way::Drop
        } else if is_whole && sources.is_subset(&self.plan.tables) {
            return Ok(Choice::Copy);
        } else if is_named && is_addable {
            return Ok(Choice::Nothing);
        } else if is_whole || is_addable {
            Way::Name(with_index(&(sources - &self.plan.tables)))
        } else {
            Way::NameWhole(with_index(sources))
        };
        Err(Obstacle::Index { table: table.clone(), index: index.to_owned(), way })
    }

    /// An index from the file may hold the file's row ids, so its tables need them too.
    fn plan_copy(&mut self, index: String, sources: &BTreeSet<String>) -> Result<(), DiffError> {
        for table in sources & &self.plan.tables {
            let Some(file) = self.new.find("table", &table) else { continue };
            if !self.plan.is_merged(&table) {
                self.plan.by_rowid.insert(table);
            } else if Table::read(&self.new, file)?.rowid.is_some() {
                self.plan.refuse(Obstacle::Index { table, index: index.clone(), way: Way::Anew });
            }
        }
        self.plan.tables.insert(index.clone());
        self.plan.copied.insert(index);
        Ok(())
    }

    fn added_to(&self, table: &str) -> u64 {
        let own = self.tables().filter(|one| one.name.eq_ignore_ascii_case(table));
        own.filter_map(|one| one.rows.as_ref()).map(|rows| rows.added.rows).sum()
    }

    /// Whether this index can be compared and copied only as it is stored.
    pub(super) fn is_opaque(&self, index: &Element) -> bool {
        match index.rows() {
            Rows::Unreadable => true,
            Rows::Rebuilt(_) => self.plan.copied.contains(&index.owner),
            Rows::Own | Rows::None | Rows::Unknown => false,
        }
    }

    /// Whether the triggers put every row of the `content` table into the index as it is.
    fn is_mirror(&self, index: &str, rows: &Rows) -> bool {
        let Rows::Rebuilt(content) = rows else { return false };
        let mut triggers = self.old.triggers().chain(self.new.triggers());
        triggers.all(|trigger| {
            trigger.event != "INSERT"
                || !trigger.element.owner.eq_ignore_ascii_case(content)
                || trigger.steps_to(index).all(|step| !trigger.has_condition() && step.is_plain())
        })
    }

    /// Whether deleting and inserting rows of `table` in any order leaves the index right.
    pub(in crate::db) fn can_follow(&self, table: &str, index: &str) -> bool {
        let (own, others): (Vec<_>, Vec<_>) =
            self.old.feeders_of(index).partition(|one| one.element.owner == table);
        let in_file = self.new.feeders_of(index).filter(|one| one.element.owner == table);
        let texts = |one: &Trigger<'_>| one.reduced(|step| step.target == index);
        let is_read = |other: &String| {
            other != table && other != index && own.iter().any(|one| one.mentions(index, other))
        };
        self.change_of("table", table).is_none_or(|change| change == Change::Changed)
            && own.iter().map(texts).collect::<BTreeSet<_>>()
                == in_file.map(|one| texts(&one)).collect()
            && ["INSERT", "DELETE"].iter().all(|event| own.iter().any(|one| one.event == *event))
            && !self.plan.tables.iter().any(is_read)
            // What another table has added to an entry would be lost, unless the trigger reads it.
            && others.iter().all(|other| {
                let owner = &other.element.owner;
                other.event == "UPDATE"
                    || !other.steps_to(index).any(Step::is_update)
                    || own.iter().any(|one| one.mentions(index, owner))
            })
    }

    /// The triggers of a table that run during the restore, each with its shortened definition.
    pub(super) fn followers(&self, table: &str) -> impl Iterator<Item = (&Element, String)> {
        let is_followed = |step: &Step<'_>| self.plan.followed.contains(&step.target);
        let own = self.old.elements.iter().filter(move |one| one.owner == table);
        own.filter(|_| !self.plan.followed.is_empty())
            .filter_map(Trigger::of)
            .filter(move |trigger| trigger.steps.iter().any(is_followed))
            .map(move |trigger| (trigger.element, trigger.reduced(is_followed)))
    }
}

impl Schema {
    pub(in crate::db) fn triggers(&self) -> impl Iterator<Item = Trigger<'_>> {
        self.elements.iter().filter_map(Trigger::of)
    }

    pub(in crate::db) fn feeders_of(&self, target: &str) -> impl Iterator<Item = Trigger<'_>> {
        self.triggers().filter(move |trigger| trigger.steps_to(target).next().is_some())
    }

    /// The tables whose triggers write to `index`, directly or through views.
    pub(in crate::db) fn sources_of(&self, index: &str) -> BTreeSet<String> {
        let (mut found, mut open) = (BTreeSet::new(), vec![index.to_owned()]);
        while let Some(target) = open.pop() {
            for owner in self.feeders_of(&target).map(|trigger| &trigger.element.owner) {
                if found.insert(owner.clone()) && self.find("view", owner).is_some() {
                    open.push(owner.clone());
                }
            }
        }
        found.retain(|owner| self.find("view", owner).is_none());
        found
    }
}
