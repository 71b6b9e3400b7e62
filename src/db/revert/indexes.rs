//! Keeps the virtual tables right that mirror other tables, such as full-text indexes.
//!
//! An index with rows of its own is taken back like any table. One with `content=` is rebuilt only
//! if it holds every row as it is. Otherwise the statements of the triggers that write to it run
//! during the revert, and no other statement does. Where that is not enough, the revert is refused.

use std::collections::BTreeSet;
use std::io::{self, Write};

use super::error::RevertError;
use super::plan::Script;
use super::rows::{exists, is_same};
use super::stage::{Shape, Stage, Taken};
use crate::db::copies::dump::Rows;
use crate::db::copies::dump::literal::quote_name;
use crate::db::diff::rows::literal_of;
use crate::db::diff::schema::{Element, Schema};
use crate::db::diff::trigger::{Step, Trigger};
use crate::db::sql::lexer::Tokens;

const NO_MIRROR: &str = "the index does not hold every row as it is, so it cannot be rebuilt; drop \
    it and its triggers, revert, and then create and fill it again";

const LOST: &str = "the index did not hold every row as it is, so it cannot be rebuilt; create and \
    fill it yourself, or name it and its tables in quorlite restore --before --table";

/// What a revert does for an index.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Choice {
    /// It is untouched, or taken back like any table.
    Nothing,
    Rebuild,
    /// No trigger shows what it holds, so the script first tests that a rebuild changes nothing.
    TestAndRebuild,
    /// The triggers keep it right.
    Follow,
    Refuse(&'static str),
}

/// The virtual tables of the result.
pub(super) struct Indexes<'s> {
    script: &'s Script<'s>,
    all: Vec<(&'s Element, Choice)>,
}

impl<'s> Indexes<'s> {
    pub(super) fn of(script: &'s Script<'s>) -> Self {
        let all = script.result().map(|(_, one)| one).filter(|one| one.module.is_some());
        Self { script, all: all.map(|index| (index, script.choose(index))).collect() }
    }

    /// Records a conflict for each index that would be wrong. The tables must still be unchanged.
    pub(super) fn write_checks(&self, out: &mut dyn Write) -> Result<(), RevertError> {
        for (number, (index, choice)) in self.all.iter().enumerate() {
            let prefix = format!("quorlite_index_{number}");
            match choice {
                Choice::Nothing => self.script.refuse_missed_writes(index, &prefix, out)?,
                Choice::TestAndRebuild => write_test(index, &prefix, out)?,
                Choice::Refuse(why) => refuse(index, why, "1", out)?,
                Choice::Rebuild | Choice::Follow => {}
            }
        }
        Ok(())
    }

    /// The triggers that run during the revert, each with its shortened definition.
    pub(super) fn followers(&self) -> Vec<(&Element, String)> {
        let is_followed = |step: &Step<'_>| {
            self.all.iter().any(|(it, choice)| *choice == Choice::Follow && it.owner == step.target)
        };
        let triggers = self.script.live.triggers().filter(|trigger| {
            self.script.plan.find("table", &trigger.element.owner).is_some()
                && trigger.steps.iter().any(is_followed)
        });
        triggers.map(|trigger| (trigger.element, trigger.reduced(is_followed))).collect()
    }

    pub(super) fn write_rebuilds(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut rebuilt =
            self.all.iter().filter(|it| matches!(it.1, Choice::Rebuild | Choice::TestAndRebuild));
        rebuilt.try_for_each(|(index, _)| rebuild(index, out))
    }
}

impl Script<'_> {
    fn choose(&self, element: &Element) -> Choice {
        let (plan, index) = (self.plan, element.owner.as_str());
        let Rows::Rebuilt(content) = element.rows() else { return Choice::Nothing };
        let Some((_, source)) = self.relation(&content) else { return Choice::Nothing };
        let (is_back, is_plain) = (plan.replaces("table", index), self.is_fed_plainly(index));
        let mut changed = &plan.before.sources_of(index) | &self.live.sources_of(index);
        changed.retain(|table| plan.find("table", table).is_some());
        let is_touched = is_back || !changed.is_empty() || self.reads_changes(source);
        let copies = |one: Trigger<'_>| one.event == "INSERT" && one.element.owner == source.owner;
        if is_plain && source.kind == "table" && self.feeders(index).any(copies) {
            let is_outdated = is_touched || self.returning_feeders(index).next().is_some();
            return if is_outdated { Choice::Rebuild } else { Choice::Nothing };
        }
        if !is_touched {
            Choice::Nothing
        } else if !is_back && !changed.is_empty() && self.can_follow(&changed, index) {
            Choice::Follow
        } else if !is_plain || lacks_rows(&plan.before, index, &content) {
            Choice::Refuse(if is_back { LOST } else { NO_MIRROR })
        } else if is_back {
            Choice::Rebuild
        } else {
            Choice::TestAndRebuild
        }
    }

    /// The triggers that write to an index, or did so around the entry.
    fn feeders<'f>(&'f self, index: &'f str) -> impl Iterator<Item = Trigger<'f>> {
        let schemas = [&self.plan.before, &self.plan.after, &self.live];
        schemas.into_iter().flat_map(move |schema| schema.feeders_of(index))
    }

    fn returning_feeders<'f>(&'f self, index: &'f str) -> impl Iterator<Item = &'f Element> {
        let feeders = self.plan.before.feeders_of(index).map(|trigger| trigger.element);
        feeders.filter(|trigger| self.plan.replaces("trigger", &trigger.name))
    }

    /// Whether no trigger leaves out a new row, or changes its values.
    pub(super) fn is_fed_plainly(&self, index: &str) -> bool {
        let mut inserting = self.feeders(index).filter(|trigger| trigger.event == "INSERT");
        inserting.all(|it| !it.has_condition() && it.steps_to(index).all(Step::is_plain))
    }

    /// The fed indexes with rows of their own that this table feeds, or that it is.
    pub(super) fn indexes_around(&self, table: &str) -> Vec<&str> {
        let table = table.to_ascii_lowercase();
        let has_rows = |one: &&Element| {
            one.module.is_some() && matches!(one.rows(), Rows::Own | Rows::Unreadable)
        };
        let is_around = |index: &&str| {
            let sources = self.live.sources_of(index);
            sources.contains(&table) || (*index == table && !sources.is_empty())
        };
        let indexes = self.live.elements.iter().filter(has_rows).map(|one| one.owner.as_str());
        indexes.filter(is_around).collect()
    }

    /// Whether the revert changes this table or view, or one that it may read.
    fn reads_changes(&self, source: &Element) -> bool {
        let (mut seen, mut open) = (BTreeSet::from([&source.owner]), vec![source]);
        while let Some(one) = open.pop() {
            if self.plan.find(&one.kind, &one.name).is_some() {
                return true;
            }
            if one.kind == "view" {
                let named = Tokens::of(&one.sql).filter_map(|token| self.relation(token.name()?));
                open.extend(named.map(|(_, it)| it).filter(|it| seen.insert(&it.owner)));
            }
        }
        false
    }

    /// Whether deleting and inserting rows of these tables leaves the index right.
    fn can_follow(&self, tables: &BTreeSet<String>, index: &str) -> bool {
        let texts = |schema: &Schema| -> BTreeSet<String> {
            schema.feeders_of(index).map(|it| it.reduced(|step| step.target == index)).collect()
        };
        let can_follow = |table: &String| {
            let own = || self.live.feeders_of(index).filter(|it| it.element.owner == *table);
            let mut others = self.plan.tables().map(|other| other.name.to_ascii_lowercase());
            let rows = self.plan.find("table", table).and_then(|it| it.rows.as_ref());
            self.plan.preview.can_follow(table, index)
                && !others.any(|it| it != *table && own().any(|one| one.mentions(index, &it)))
                // Without such a trigger, the index has never seen the changed values.
                && (rows.is_some_and(|it| it.changed.rows == 0)
                    || own().any(|one| one.event == "UPDATE"))
        };
        texts(&self.live) == texts(&self.plan.after) && tables.iter().all(can_follow)
    }

    /// An index has missed what was written while it or one of its triggers was gone.
    fn refuse_missed_writes(
        &self,
        index: &Element,
        prefix: &str,
        out: &mut dyn Write,
    ) -> Result<(), RevertError> {
        let (plan, name) = (self.plan, &index.owner);
        for (number, table) in plan.before.sources_of(name).iter().enumerate() {
            let feeds =
                |it: &Element| it.owner == *table || plan.before.find("view", &it.owner).is_some();
            let was_cut = plan.replaces("table", name) || self.returning_feeders(name).any(feeds);
            let (true, Some(then), Some(now)) =
                (was_cut, plan.after.find("table", table), self.live.find("table", table))
            else {
                continue;
            };
            let (mut shape, now) = (Shape::read(&plan.after, then)?, Shape::read(&self.live, now)?);
            shape.columns.retain(|column| now.place(column).is_some());
            let stage = Stage::new(format!("{prefix}_{number}"), shape, out)?;
            stage.fill(&plan.after, Taken::All, out)?;
            let (rows, stays) = (&stage.name, exists(&stage, &is_same(&stage)));
            let test = format!(
                "(SELECT count(*) FROM {rows})<>(SELECT count(*) FROM main.{})
                 OR EXISTS(SELECT 1 FROM {rows} s WHERE NOT {stays})",
                now.name
            );
            let why = format!(
                "the index would miss what was written to {table} since; revert those writes \
                 first, or create what was dropped yourself and fill the index again"
            );
            refuse(index, &why, &test, out)?;
        }
        Ok(())
    }
}

/// Whether a state has the index, and does not show that it has an entry for each row.
fn lacks_rows(schema: &Schema, index: &str, content: &str) -> bool {
    let [sizes, content] = [&format!("{index}_docsize"), content].map(quote_name);
    let sql = format!("SELECT (SELECT count(*) FROM main.{sizes})-count(*) FROM main.{content}");
    schema.find("table", index).is_some() && !matches!(schema.number(&sql), Ok(0))
}

/// Compares the words of an index before and after a rebuild. FTS's own check would not do: it
/// fails as if the database were corrupt.
fn write_test(index: &Element, prefix: &str, out: &mut dyn Write) -> io::Result<()> {
    let name = quote_name(&index.name);
    let module = if index.is_of_module("fts5") {
        format!("fts5vocab(main,{name},col)")
    } else {
        format!("fts4aux(main,{name})")
    };
    let (now, then) =
        (format!("SELECT * FROM {prefix}_now"), format!("SELECT * FROM {prefix}_then"));
    writeln!(
        out,
        "CREATE VIRTUAL TABLE temp.{prefix}_now USING {module};
         CREATE TEMP TABLE {prefix}_then AS {now};"
    )?;
    rebuild(index, out)?;
    let test = format!("EXISTS({now} EXCEPT {then}) OR EXISTS({then} EXCEPT {now})");
    refuse(index, NO_MIRROR, &test, out)?;
    writeln!(out, "DROP TABLE temp.{prefix}_now;")
}

fn rebuild(index: &Element, out: &mut dyn Write) -> io::Result<()> {
    writeln!(out, "INSERT INTO {0}({0}) VALUES('rebuild');", quote_name(&index.name))
}

fn refuse(index: &Element, why: &str, test: &str, out: &mut dyn Write) -> io::Result<()> {
    let (name, why) = (literal_of(index.name.as_str()), literal_of(why));
    writeln!(out, "INSERT INTO quorlite_conflicts SELECT {name},NULL,{why} WHERE {test};")
}
