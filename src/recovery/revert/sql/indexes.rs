//! Keeps virtual tables that mirror other tables, such as full-text indexes, consistent during a
//! revert or a restore of tables.
//!
//! "Index" in this file means such a virtual table. Triggers normally *feed* it, but they do not
//! fire during the script. An index that stores its own rows is reverted like any table. An index
//! with `content=` is rebuilt only if it holds every row unmodified. Otherwise it *follows* its
//! triggers: the trigger statements that write to it run during the script, and no others do. Where
//! that is not enough, the script is refused.
//!
//! `wanted` is the state being restored, `seen` is the state that the plan starts from, and `live`
//! is the current database.

use std::collections::BTreeSet;
use std::io::{self, Write};

use super::script::{RevertScript, refuse};
use super::staging::differ;
use crate::engine::compare::DiffError;
use crate::engine::compare::schema::{
    FileSchema, SchemaObject, Trigger, WriteStatement, WriteVerb,
};
use crate::engine::db::btree_page::take_varint;
use crate::engine::db::dump::RowStorage;
use crate::engine::db::dump::literal::quote_name;
use crate::engine::db::lexer::Tokens;

const NO_MIRROR: &str = "the index does not hold every row as it is, so it cannot be rebuilt; drop \
    it and its triggers first, and then create and fill it again, or restore --table it with its table";

const LOST: &str = "the index did not hold every row as it is, so it cannot be rebuilt; create and \
    fill it yourself, or name it and its tables in quorlite restore --before ENTRY --table NAME";

/// An index with up to this many rows is rebuilt quickly, which also repairs any writes that it has
/// missed.
const REBUILT_ROWS_MAX: u64 = 1_000;

/// What the script does for an index.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum IndexAction {
    /// The index is unaffected, or is reverted like any table.
    Nothing,
    Rebuild,
    /// No trigger shows what the index holds, so a rebuild either before or after the changes must
    /// reproduce its current terms.
    TestAndRebuild,
    /// The index's triggers run during the script.
    Follow,
    /// The index cannot be kept consistent, for this reason.
    Refuse(&'static str),
}

impl<'p> RevertScript<'p> {
    /// Records a conflict for each index that would be inconsistent. Must precede the script's
    /// changes to the tables.
    pub(super) fn check_indexes(&self, out: &mut dyn Write) -> Result<(), DiffError> {
        for (number, (index, choice)) in self.indexes.iter().enumerate() {
            let prefix = format!("quorlite_index_{number}");
            match choice {
                IndexAction::Nothing if self.entry.is_some() => {
                    self.refuse_missed_writes(index, &prefix, out)?;
                }
                IndexAction::TestAndRebuild => {
                    let name = quote_name(&index.name);
                    let module = if index.uses_module("fts5") {
                        format!("fts5vocab(main,{name},col)")
                    } else {
                        format!("fts4aux(main,{name})")
                    };
                    writeln!(
                        out,
                        "CREATE VIRTUAL TABLE temp.{prefix}_now USING {module};
                         CREATE TEMP TABLE {prefix}_then AS SELECT * FROM {prefix}_now;"
                    )?;
                    rebuild(index, out)?;
                    writeln!(out, "CREATE TEMP TABLE {prefix} AS SELECT {};", differs(&prefix))?;
                }
                IndexAction::Refuse(reason) => refuse(&index.name, reason, "1", out)?,
                IndexAction::Nothing | IndexAction::Rebuild | IndexAction::Follow => {}
            }
        }
        Ok(())
    }

    pub(super) fn rebuild_indexes(&self, out: &mut dyn Write) -> io::Result<()> {
        for (number, (index, choice)) in self.indexes.iter().enumerate() {
            if matches!(choice, IndexAction::Rebuild | IndexAction::TestAndRebuild) {
                rebuild(index, out)?;
            }
            if *choice == IndexAction::TestAndRebuild {
                let prefix = format!("quorlite_index_{number}");
                let test = format!("(SELECT * FROM {prefix}) AND ({})", differs(&prefix));
                refuse(&index.name, NO_MIRROR, &test, out)?;
                writeln!(out, "DROP TABLE temp.{prefix}_now;")?;
            }
        }
        Ok(())
    }

    /// Returns the triggers that must run during the script, each with a definition reduced to the
    /// statements that are needed.
    pub(super) fn find_running_triggers(&self) -> Vec<(&'p SchemaObject, String)> {
        let indexes = self.indexes.iter().filter(|(_, choice)| *choice == IndexAction::Follow);
        let mut followed = self.preview.restore.maintained.clone();
        followed.extend(indexes.map(|(index, _)| index.owner.clone()));
        let running = |trigger: Trigger<'p>| {
            let (object, owner) = (trigger.object, &trigger.object.owner);
            let runs = |step: &WriteStatement<'_>| {
                step.target != *owner && followed.contains(&step.target)
            };
            let stays =
                self.preview.find("table", owner).is_some_and(|diff| diff.old_sql == diff.new_sql);
            (stays && trigger.steps.iter().any(runs)).then(|| (object, trigger.reduced(runs)))
        };
        self.live.triggers().filter_map(running).collect()
    }

    pub(super) fn index_action(&self, object: &SchemaObject) -> IndexAction {
        let (plan, index) = (self.preview, object.owner.as_str());
        let RowStorage::External(content) = object.storage() else { return IndexAction::Nothing };
        if plan.is_opaque(object) {
            return IndexAction::Nothing;
        }
        let Some((_, source)) = self.relation(&content) else { return IndexAction::Nothing };
        if plan.restore.maintained.contains(index) {
            return IndexAction::Follow;
        }
        let (is_restored, is_plain) = (plan.replaces("table", index), self.is_fed_plainly(index));
        let mut changed = &self.wanted.sources_of(index) | &self.live.sources_of(index);
        changed.retain(|table| plan.find("table", table).is_some());
        let is_touched = is_restored || !changed.is_empty() || self.reads_changes(source);
        if is_mirror(object, &[self.wanted, self.seen, self.live]) {
            return if is_restored || self.restored_triggers(index).next().is_some() {
                IndexAction::Rebuild
            } else if !is_touched {
                IndexAction::Nothing
            } else if self.can_skip_rebuild(object, &source.owner, &changed) {
                IndexAction::Follow
            } else {
                IndexAction::Rebuild
            };
        }
        if !is_touched {
            return IndexAction::Nothing;
        }
        let is_partial = !is_plain || lacks_rows(self.wanted, index, &content);
        // No trigger fills the index and it is the same in both states, so it can remain unchanged.
        // A revert still tests a complete index, because the application may have rebuilt it since.
        let is_unaffected = changed.is_empty()
            && !is_restored
            && (is_partial || self.entry.is_none())
            && plan.shadows_differ(object).is_ok_and(|has_changed| !has_changed);
        if is_unaffected {
            IndexAction::Nothing
        } else if !is_restored && !changed.is_empty() && self.can_follow(&changed, index) {
            IndexAction::Follow
        } else if is_partial {
            IndexAction::Refuse(if is_restored { LOST } else { NO_MIRROR })
        } else if is_restored || plan.replaces("table", &content) {
            IndexAction::Rebuild
        } else {
            IndexAction::TestAndRebuild
        }
    }

    /// Whether a large index can follow its triggers instead of being rebuilt, because only they
    /// carried the entry's changes into it. Its row count reveals a REPLACE, which fires no DELETE
    /// trigger.
    fn can_skip_rebuild(
        &self,
        object: &SchemaObject,
        content: &str,
        changed: &BTreeSet<String>,
    ) -> bool {
        let (index, counts) = (&object.owner, self.preview.counts(content));
        let [Some(before), Some(after)] =
            [self.wanted, self.seen].map(|schema| fts5_rows(schema, object))
        else {
            return false;
        };
        let feeders: Vec<_> = self.seen.triggers_writing_to(index).collect();
        let may_update = counts.changed.rows > 0 || counts.added.rows.min(counts.removed.rows) > 0;
        let sees_all = |trigger: &Trigger<'_>| {
            trigger.event == WriteVerb::Update && !trigger.object.has_word("of")
        };
        self.entry.is_some()
            && !self.options.new_ids
            && !self.options.rebuilds_indexes
            && after > REBUILT_ROWS_MAX
            && self.seen.changed.get(content).is_some()
            && after + counts.added.rows == before + counts.removed.rows
            && feeders
                .iter()
                .all(|trigger| trigger.condition.is_empty() && trigger.object.owner == content)
            && (!may_update || feeders.iter().any(sees_all))
            && changed.contains(content)
            && self.can_follow(changed, index)
    }

    fn restored_triggers<'f>(&'f self, index: &'f str) -> impl Iterator<Item = &'f SchemaObject> {
        let feeders = self.wanted.triggers_writing_to(index).map(|trigger| trigger.object);
        feeders.filter(|trigger| self.preview.replaces("trigger", &trigger.name))
    }

    /// Whether no trigger omits a new row from the index or transforms its values.
    pub(super) fn is_fed_plainly(&self, index: &str) -> bool {
        is_fed_plainly(index, &[self.wanted, self.seen, self.live])
    }

    /// Returns the trigger-fed indexes with their own storage that `table` feeds, including `table`
    /// itself if it is one.
    pub(super) fn related_indexes(&self, table: &str) -> Vec<&str> {
        let table = table.to_ascii_lowercase();
        let has_rows = |object: &&SchemaObject| {
            object.module.is_some()
                && matches!(object.storage(), RowStorage::Internal | RowStorage::Contentless)
        };
        let is_related = |index: &&str| {
            let sources = self.live.sources_of(index);
            sources.contains(&table) || (*index == table && !sources.is_empty())
        };
        let indexes = self.live.objects.iter().filter(has_rows).map(|object| object.owner.as_str());
        indexes.filter(is_related).collect()
    }

    /// Whether the script changes the table or view `source`, or anything that `source` may read.
    fn reads_changes(&self, source: &SchemaObject) -> bool {
        let (mut seen, mut open) = (BTreeSet::from([&source.owner]), vec![source]);
        while let Some(object) = open.pop() {
            if self.preview.find(&object.kind, &object.name).is_some() {
                return true;
            }
            if object.kind == "view" {
                let relations =
                    Tokens::of(&object.sql).filter_map(|token| self.relation(token.name()?));
                open.extend(
                    relations.map(|(_, object)| object).filter(|object| seen.insert(&object.owner)),
                );
            }
        }
        false
    }

    /// Whether deleting and inserting rows of these tables keeps the index consistent.
    fn can_follow(&self, tables: &BTreeSet<String>, index: &str) -> bool {
        let texts = |schema: &FileSchema| -> BTreeSet<String> {
            schema
                .triggers_writing_to(index)
                .map(|trigger| trigger.reduced(|step| step.target == index))
                .collect()
        };
        let can_follow = |table: &String| self.preview.can_follow(table, index);
        texts(self.live) == texts(self.seen) && tables.iter().all(can_follow)
    }

    /// Records a conflict if the index missed writes while it or one of its triggers was dropped.
    fn refuse_missed_writes(
        &self,
        index: &SchemaObject,
        prefix: &str,
        out: &mut dyn Write,
    ) -> Result<(), DiffError> {
        let (plan, name) = (self.preview, &index.owner);
        for (number, table) in self.wanted.sources_of(name).iter().enumerate() {
            let feeds = |trigger: &SchemaObject| {
                trigger.owner == *table || self.wanted.find("view", &trigger.owner).is_some()
            };
            let was_dropped =
                plan.replaces("table", name) || self.restored_triggers(name).any(feeds);
            let Some(then) = self.seen.table(table)? else { continue };
            if !was_dropped {
                continue;
            }
            let id = if then.key.is_empty() { then.rowid.map(str::to_owned) } else { None };
            let columns = [Vec::from_iter(id), then.columns].concat();
            let test =
                self.has_later_writes(&format!("{prefix}_{number}"), (table, &columns), None, out)?;
            let reason = format!(
                "the index would miss what was written to {table} since; revert those writes \
                 first, or create what was dropped yourself and fill the index again"
            );
            refuse(&index.name, &reason, &test, out)?;
        }
        Ok(())
    }
}

fn is_fed_plainly(index: &str, schemas: &[&FileSchema]) -> bool {
    let feeders = schemas.iter().flat_map(|schema| schema.triggers_writing_to(index));
    let mut inserting = feeders.filter(|trigger| trigger.event == WriteVerb::Insert);
    inserting.all(|trigger| {
        trigger.condition.is_empty() && trigger.steps_to(index).all(WriteStatement::is_plain)
    })
}

/// Whether triggers copy every row of the `content` table into the index unmodified.
pub(super) fn is_mirror(index: &SchemaObject, schemas: &[&FileSchema]) -> bool {
    let RowStorage::External(content) = index.storage() else { return false };
    let copies = |trigger: Trigger<'_>| {
        trigger.event == WriteVerb::Insert && trigger.object.owner.eq_ignore_ascii_case(&content)
    };
    let is_fed = |schema: &&FileSchema| {
        schema.find("table", &content).is_some()
            && schema.triggers_writing_to(&index.owner).any(copies)
    };
    is_fed_plainly(&index.owner, schemas) && schemas.iter().any(is_fed)
}

/// Returns the row count that an FTS5 index stores in its averages record.
fn fts5_rows(schema: &FileSchema, index: &SchemaObject) -> Option<u64> {
    if !index.uses_module("fts5") {
        return None;
    }
    let data = quote_name(&format!("{}_data", index.name));
    let sql = format!("SELECT block FROM main.{data} WHERE id=1");
    let record: Vec<u8> = schema.connection.query_row(&sql, [], |row| row.get(0)).ok()?;
    u64::try_from(take_varint(&mut &record[..])?).ok()
}

/// Whether `schema` has the index, and it cannot be confirmed that the index has an entry for every
/// row.
fn lacks_rows(schema: &FileSchema, index: &str, content: &str) -> bool {
    let [sizes, content] = [&format!("{index}_docsize"), content].map(quote_name);
    let sql = format!("SELECT (SELECT count(*) FROM main.{sizes})-count(*) FROM main.{content}");
    schema.find("table", index).is_some() && !matches!(schema.number(&sql), Ok(0))
}

/// Returns an SQL condition that holds if the terms of an index differ from the saved terms. FTS's
/// own integrity check is unsuitable, because it fails as if the database were corrupt.
fn differs(prefix: &str) -> String {
    differ(&format!("SELECT * FROM {prefix}_now"), &format!("SELECT * FROM {prefix}_then"))
}

fn rebuild(index: &SchemaObject, out: &mut dyn Write) -> io::Result<()> {
    writeln!(out, "INSERT INTO {0}({0}) VALUES('rebuild');", quote_name(&index.name))
}
