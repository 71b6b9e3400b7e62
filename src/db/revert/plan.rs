//! Finds what an entry changed, and whether the live schema still fits that.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::Path;

use rusqlite::config::DbConfig;

use super::error::{Conflict, RevertError};
use super::merge::Merging;
use super::renames::Alter;
use super::stage::Shape;
use crate::db::check::load::immutable_uri;
use crate::db::check::rehearse::{self, RehearsalError};
use crate::db::copies::dump::Rows;
use crate::db::diff::columns::Migration;
use crate::db::diff::schema::{Element, Schema};
use crate::db::diff::{Change, Comparison, DiffError, Difference, Purpose};
use crate::db::sql::lexer::{Token, Tokens};

/// Conflicts that a refusal lists. They fit on a screen.
pub(super) const LISTED_MAX: usize = 20;

const RENAME_BACK: &str = "If a table or a column was renamed since, rename it back, revert, and \
    rename it again. If not, revert the later entries first";

const RENAMED: &str = "If the entry renamed a table or a column, rename it back with ALTER TABLE, \
    which keeps the later writes. If not, revert the later entries first";

const PASSED: &str = "Move the newer table or column aside, rename the old one back, and revert. \
    If the old values belong under these names as they are, give --same-columns to quorlite \
    revert. Or else copy the rows with quorlite query --before";

/// The way back from one entry.
pub(crate) struct Plan {
    /// What the revert does: the differences from the state after the entry to the one before.
    pub(crate) preview: Comparison,
    /// Whether the user vouches that no parent is a new row with a reused id.
    pub(crate) trusts_parents: bool,
    /// Whether the user vouches that equal names mean the same table and column.
    pub(crate) trusts_columns: bool,
    /// The later statements that took a name away, the newest first.
    pub(super) alters: Vec<Alter>,
    /// The later entries that were taken back, so that their statements do not count.
    pub(super) reverted: BTreeSet<u64>,
    pub(crate) merging: Merging,
    pub(super) entry: u64,
    /// Each of the two states has the other attached as `other`.
    pub(super) before: Schema,
    pub(super) after: Schema,
}

/// A plan, and the schema that its script is written for.
pub(super) struct Script<'p> {
    pub(super) plan: &'p Plan,
    pub(super) live: Schema,
}

impl Plan {
    /// Compares the states around an entry. The files must not change while the plan exists.
    pub(crate) fn of(entry: u64, before: &Path, after: &Path) -> Result<Self, RevertError> {
        let preview = Comparison::of([after, before], &[], Purpose::Exact)?;
        let mut plan = Self {
            preview,
            trusts_parents: false,
            trusts_columns: false,
            alters: Vec::new(),
            reverted: BTreeSet::new(),
            merging: Merging::default(),
            entry,
            before: open(before)?,
            after: open(after)?,
        };
        for (schema, other) in [(&plan.before, after), (&plan.after, before)] {
            schema.connection.execute("ATTACH ?1 AS other", [immutable_uri(other)])?;
        }
        for mut difference in std::mem::take(&mut plan.preview.differences) {
            // An id that was handed out must never be used again.
            difference.counter.new = difference.counter.new.max(difference.counter.old);
            if plan.is_real(&difference)? {
                plan.preview.differences.push(difference);
            }
        }
        if plan.preview.is_empty() { Err(RevertError::Nothing) } else { Ok(plan) }
    }

    /// Whether a statement may have changed data although it failed or counted no row.
    pub(crate) fn may_hide_changes(&self) -> bool {
        let hides = |element: &Element| element.kind == "trigger" || element.has_word("fail");
        self.before.elements.iter().chain(&self.after.elements).any(hides)
    }

    /// Writes the script into the file `script`, and tries it on `copy`, a scratch copy of the live
    /// database. Discard all its [`rehearse::files`] afterwards.
    pub(crate) fn rehearse(&self, copy: &Path, script: &Path) -> Result<(), RevertError> {
        let writer = Script { plan: self, live: open(copy)? };
        writer.check_schema()?;
        let mut out = BufWriter::new(File::create(script)?);
        writer.write(&mut out)?;
        out.flush()?;
        drop(writer);
        let renames = self.may_rename()?;
        rehearse::rehearse_on_copy(&mut File::open(script)?, copy).map_err(|error| match error {
            RehearsalError::Failed(why) => match RevertError::of_script(&why) {
                RevertError::Conflicts { count, first, .. } if renames => {
                    RevertError::Conflicts { count, first, way: Some(RENAMED.to_owned()) }
                }
                error => error,
            },
            RehearsalError::Fault(fault) => {
                DiffError::Output(std::io::Error::other(fault.to_string())).into()
            }
        })
    }

    /// Whether the entry may have renamed a table or a column.
    fn may_rename(&self) -> rusqlite::Result<bool> {
        for table in self.tables() {
            let sides = [&self.before, &self.after].map(|side| side.find("table", &table.name));
            if let [Some(then), Some(now)] = sides
                && Migration::read([(&self.before, then), (&self.after, now)])?.may_rename()
            {
                return Ok(true);
            }
        }
        Ok([Change::Added, Change::Removed]
            .iter()
            .all(|way| self.tables().any(|it| it.change() == *way)))
    }

    /// Whether more differs than row ids, which VACUUM moves. Fails if SQL cannot take it back.
    fn is_real(&self, difference: &Difference) -> Result<bool, RevertError> {
        let Difference { kind, name, counter, .. } = difference;
        let sides = [&self.before, &self.after].map(|schema| schema.find(kind, name));
        let lower = name.to_ascii_lowercase();
        // The shadow tables of an extension look like ordinary ones.
        let is_shadow = |of: &Element| {
            of.rows() == Rows::Unknown && lower.starts_with(&format!("{}_", of.owner))
        };
        if sides
            .iter()
            .flatten()
            .any(|side| matches!(side.rows(), Rows::Unreadable | Rows::Unknown))
            || (kind == "table" && self.after.elements.iter().any(is_shadow))
        {
            return Err(RevertError::Opaque(name.clone()));
        }
        let ([Some(before), Some(after)], Change::Changed) = (sides, difference.change()) else {
            return Ok(true);
        };
        let (mut before, mut after) =
            (Shape::read(&self.before, before)?, Shape::read(&self.after, after)?);
        if before.key.is_empty() || after.key.is_empty() {
            (before.key, after.key) = (Vec::new(), Vec::new());
        }
        Ok(counter.new > counter.old
            || before.has_own_rows(&self.before)?
            || after.has_own_rows(&self.after)?)
    }

    pub(super) fn find(&self, kind: &str, name: &str) -> Option<&Difference> {
        let is_it = |one: &&Difference| one.kind == kind && one.name.eq_ignore_ascii_case(name);
        self.preview.differences.iter().find(is_it)
    }

    /// Whether the script drops or creates this element because the entry did.
    pub(super) fn replaces(&self, kind: &str, name: &str) -> bool {
        self.find(kind, name).is_some_and(|one| one.change() != Change::Changed)
    }

    pub(super) fn tables(&self) -> impl Iterator<Item = &Difference> {
        self.preview.differences.iter().filter(|one| one.kind == "table")
    }
}

impl Script<'_> {
    /// The schema from which the result has this element, and the element.
    pub(super) fn resulting(&self, kind: &str, name: &str) -> Option<(&Schema, &Element)> {
        let schema = if self.plan.replaces(kind, name) { &self.plan.before } else { &self.live };
        Some((schema, schema.find(kind, name)?))
    }

    /// The elements that exist after the script.
    pub(super) fn result(&self) -> impl Iterator<Item = (&Schema, &Element)> {
        let is_replaced = |one: &&Element| self.plan.replaces(&one.kind, &one.name);
        let back = self.plan.before.elements.iter().filter(is_replaced);
        let kept = self.live.elements.iter().filter(move |one| !is_replaced(one));
        back.map(|one| (&self.plan.before, one)).chain(kept.map(|one| (&self.live, one)))
    }

    /// The table or view of the result with this name.
    pub(super) fn relation(&self, name: &str) -> Option<(&Schema, &Element)> {
        self.resulting("table", name).or_else(|| self.resulting("view", name))
    }

    fn check_schema(&self) -> Result<(), RevertError> {
        let (mut first, mut way) = (Vec::new(), None);
        let mut note = |name: &str, why: String| {
            first.push(Conflict { name: name.to_owned(), row: None, why });
        };
        for difference in &self.plan.preview.differences {
            let Difference { kind, name, old_sql, new_sql, .. } = difference;
            let now = self.live.find(kind, name);
            if let Some(now) =
                now.filter(|_| kind == "table" && difference.change() == Change::Changed)
                && let Some(why) = self.doubt(now)?
            {
                note(name, why);
                way = Some(PASSED.to_owned());
                continue;
            }
            let why = match (old_sql, now) {
                (None, None) => continue,
                (Some(sql), Some(now)) if *sql == now.sql => continue,
                (_, Some(now)) if difference.change() == Change::Changed && self.fits(now)? => {
                    continue;
                }
                (_, Some(now)) if new_sql.as_ref() == Some(&now.sql) => {
                    "is defined as before again"
                }
                (None, Some(_)) => "has been created anew",
                (Some(_), None) => "has been dropped or renamed",
                (Some(_), Some(_)) => "has another definition now",
            };
            note(name, format!("the {kind} {why}"));
            if kind == "table" && way.is_none() {
                way = Some(match old_sql {
                    _ if self.plan.may_rename()? => RENAMED.to_owned(),
                    Some(_) => RENAME_BACK.to_owned(),
                    None => format!(
                        "quorlite restore --before {} --table {name} --only-missing adds the old \
                         rows to the new table",
                        self.plan.entry
                    ),
                });
            }
        }
        for (_, one) in self.result().filter(|(_, one)| self.relation(&one.owner).is_none()) {
            note(&one.name, format!("the {} would be left without {}", one.kind, one.owner));
        }
        for trigger in self.live.elements.iter().filter(|one| self.feeds_new_index(one)) {
            let why =
                "the trigger is newer and fills a virtual table, which would miss the changes";
            note(&trigger.name, why.to_owned());
        }
        let count = first.len() as u64;
        first.truncate(LISTED_MAX);
        if count == 0 { Ok(()) } else { Err(RevertError::Conflicts { count, first, way }) }
    }

    /// Says why the old values of a changed table may not belong under their names.
    fn doubt(&self, now: &Element) -> Result<Option<String>, RevertError> {
        let (after, is_trusted) = (&self.plan.after, self.plan.trusts_columns);
        let Some(then) = after.find("table", &now.name).filter(|_| !is_trusted) else {
            return Ok(None);
        };
        let passed = self.passed_name(now)?;
        if passed.is_some() || then.sql == now.sql || !self.fits(now)? {
            return Ok(passed);
        }
        let moved = Migration::read([(after, then), (&self.live, now)])?.moved()?;
        Ok(moved.map(|column| format!("{column} may be another column now")))
    }

    /// Whether this is a trigger of a changed table that did not exist for the entry, and that
    /// writes to an index which cannot be rebuilt.
    fn feeds_new_index(&self, trigger: &Element) -> bool {
        let is_fed = |index: &Element| {
            let is_named = |token: Token<'_>| {
                token.name().is_some_and(|name| name.eq_ignore_ascii_case(&index.name))
            };
            index.module.is_some()
                && matches!(index.rows(), Rows::Own | Rows::Unreadable)
                && Tokens::of(&trigger.sql).any(is_named)
        };
        trigger.kind == "trigger"
            && self.plan.find("table", &trigger.owner).is_some()
            && self.plan.after.find("trigger", &trigger.name).is_none()
            && self.live.elements.iter().any(is_fed)
    }

    /// Whether the old rows fit a table that was altered since. Columns may have been added or
    /// dropped, but not both, because that cannot be told from a new name.
    fn fits(&self, now: &Element) -> Result<bool, RevertError> {
        let columns = |schema: &Schema| -> rusqlite::Result<Vec<(String, bool)>> {
            let sql = "SELECT json_array(lower(name), upper(type), pk), pk > 0
                       FROM pragma_table_xinfo(?1, 'main') WHERE hidden = 0 ORDER BY cid";
            let mut statement = schema.connection.prepare(sql)?;
            statement.query_map([&now.name], |row| row.try_into())?.collect()
        };
        let (old, new) = (columns(&self.plan.after)?, columns(&self.live)?);
        let (few, many) = if old.len() < new.len() { (old, new) } else { (new, old) };
        let shared = many.iter().filter(|column| column.1 || few.contains(column));
        let is_plain = |one: &Element| one.module.is_none();
        let was_plain = self.plan.after.find("table", &now.name).is_some_and(is_plain);
        Ok(was_plain && is_plain(now) && shared.eq(&few))
    }
}

/// Views and triggers are on so that they can be compiled. None of them runs.
fn open(path: &Path) -> Result<Schema, RevertError> {
    let schema = Schema::open(path)?;
    schema.connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, true)?;
    schema.connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_VIEW, true)?;
    schema.connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, false)?;
    Ok(schema)
}
