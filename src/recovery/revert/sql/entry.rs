//! Plans the revert of a log entry, and checks that the live schema still allows it.
//!
//! `RevertPlan::for_entry` compares the states before the entry (`wanted`) and after it (`seen`).
//! `read_later` then analyses the statements written since. Before a script is generated,
//! `check_schema` refuses the revert if a later schema change makes the old rows or definitions
//! unusable, for example because a column name now refers to another column.
//!
//! A dropped table that was recreated gets its old rows back. A later restore of the whole database
//! does not block the revert once `undo` has reversed that restore.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::Path;

use super::error::{LISTED_MAX, RENAMED, RevertConflict, RevertError};
use super::hidden::{HiddenWrites, MatchedRows, ReplayCandidates, TableChanges};
use super::later_rows::LaterRows;
use super::later_writes::{LaterWrites, summarized};
use super::plan::RevertPlan;
use super::reverted_entry::RevertedEntry;
use super::script::{RevertOptions, RevertScript};
use super::staging::TableShape;
use crate::common::util::advice::advice;
use crate::engine::compare::schema::{FileSchema, SchemaObject, TableMigration};
use crate::engine::compare::{self, Change, Comparison, Difference};
use crate::engine::db::dump::RowStorage;
use crate::engine::db::history::LoggedStatement;
use crate::engine::db::undo_log::UndoReader;

const REVERT_ADVICE: &str = "Revert the later entries first, or move what is in the way. Unless \
    the entry has already been reverted, quorlite query --before ENTRY SQL shows the old rows";

const RESTORE_ADVICE: &str = "Name the tables that belong together with --table, or change what is in the \
    way: a newer row that has taken a key can move with its children to a free one. quorlite query \
    --in FILE SQL shows the rows of a file";

const RENAME_BACK: &str = "If a table or a column was renamed since, rename it back, revert, and \
    rename it again. If not, revert the later entries first";

const NAME_REUSED: &str = "Move the newer table or column aside, rename the old one back, and revert. \
    If the old values belong under these names as they are, give --same-columns to quorlite \
    revert. Or else copy the rows with quorlite query --before ENTRY SQL";

impl RevertPlan {
    /// Compares the states before and after an entry, or one of its requests. The files must not
    /// change while the plan exists.
    pub(crate) fn for_entry(
        (number, request): (u64, Option<usize>),
        [before, after]: [&Path; 2],
        options: RevertOptions,
    ) -> Result<Self, RevertError> {
        let preview = Comparison::exact([after, before], &[])?;
        for (schema, other) in [(&preview.new, after), (&preview.old, before)] {
            compare::attach(&schema.connection, other, "other")?;
        }
        let mut plan = Self::new(preview, [before, after], options);
        for mut difference in std::mem::take(&mut plan.preview.differences) {
            // An AUTOINCREMENT id that was handed out must never be used again.
            difference.counter.new = difference.counter.new.max(difference.counter.old);
            if plan.is_real(&difference)? {
                plan.preview.differences.push(difference);
            }
        }
        if plan.preview.is_empty() {
            return Err(RevertError::Nothing);
        }
        plan.entry = Some(RevertedEntry {
            number,
            first: number,
            request,
            later: LaterWrites::default(),
            rows: LaterRows::default(),
            reused: BTreeMap::new(),
            matched: MatchedRows::default(),
            table_changes: TableChanges::all(&plan.preview)?,
            hidden: HiddenWrites::default(),
            assumed: RefCell::default(),
            new_ids: RefCell::default(),
        });
        Ok(plan)
    }

    /// Specifies that the plan covers a range of entries, and that its earlier state is the one
    /// before the entry `first`.
    pub(crate) fn begin_at(&mut self, first: u64) {
        if let Some(entry) = &mut self.entry {
            entry.first = first;
        }
    }

    /// Gives the next [`Self::read_later`] the undo log, so that it can see which rows the entries
    /// up to `up_to` have changed. The entries in `undone` had no lasting effect.
    pub(crate) fn use_undo_log(
        &mut self,
        undo_log: Option<UndoReader>,
        up_to: u64,
        undone: &[RangeInclusive<u64>],
    ) {
        let Some(RevertedEntry { number, request, rows, matched, .. }) = &mut self.entry else {
            return;
        };
        matched.undo_log.clone_from(&undo_log);
        rows.undone = undone.to_vec();
        // The undo log has no states between the requests of one entry.
        if request.is_none() {
            (rows.undo_log, rows.after, rows.up_to) = (undo_log, *number, up_to);
        }
    }

    /// Analyses the statements since the entry, and returns whether a previously written script is
    /// still valid.
    ///
    /// `read` must pass all those statements to its callback, newest first, as listed in the
    /// history. It must run after the live database was copied. `temp_file` may be overwritten.
    pub(crate) fn read_later<E>(
        &mut self,
        temp_file: &Path,
        read: impl FnOnce(&mut dyn FnMut(&LoggedStatement)) -> Result<(), E>,
    ) -> Result<Result<bool, RevertError>, E> {
        let Some(entry) = &mut self.entry else { return Ok(Ok(true)) };
        let target = entry.target();
        let RevertedEntry { later, table_changes, matched, .. } = &mut *entry;
        *later = LaterWrites::default();
        later.is_complete = true;
        let mut candidates =
            ReplayCandidates::new(&self.preview, table_changes, matched, self.options.new_ids);
        read(&mut |change| {
            for change in summarized(change).as_deref().unwrap_or(std::slice::from_ref(change)) {
                later.record(target, change);
                candidates.record(change, later);
            }
        })?;
        Ok(HiddenWrites::find(candidates, later, (&self.preview, &self.states), temp_file).map(
            |mut analysis| {
                if self.options.reset_columns {
                    analysis.keep_nothing();
                }
                entry.find_reused_keys(&self.preview.old);
                let earlier = std::mem::replace(&mut entry.hidden, analysis);
                let RevertedEntry { later, hidden, assumed, .. } = &*entry;
                let is_listed = self.options.conflicts && hidden.uncertain == earlier.uncertain;
                !later.is_reverted
                    && hidden.keeps_the_same(&earlier)
                    && (hidden.uncertain.is_empty() || self.options.skip_statements || is_listed)
                    && assumed
                        .borrow()
                        .iter()
                        .all(|assumption| entry.confirms(assumption, &self.preview.old))
            },
        ))
    }

    /// Returns the later statements that wrote the entry's values again. The revert keeps those
    /// values.
    pub(crate) fn kept_statements(&self) -> Vec<String> {
        self.entry.iter().flat_map(|entry| entry.hidden.preserved.lines()).collect()
    }

    /// Returns the later statements whose effect the revert may undo.
    pub(crate) fn uncertain_statements(&self) -> Vec<String> {
        self.entry.iter().flat_map(|entry| entry.hidden.uncertain.lines()).collect()
    }

    /// Fails if the revert may undo the effect of a later statement (see the module `hidden`),
    /// unless `--skip-statements` accepts that.
    pub(super) fn check_hidden(&self) -> Result<(), RevertError> {
        let uncertain = self.uncertain_statements();
        if uncertain.is_empty() || self.options.skip_statements {
            return Ok(());
        }
        Err(RevertError::Hidden(uncertain))
    }

    /// Returns the comment that begins the script and identifies it in the history.
    pub(crate) fn comment(&self) -> String {
        RevertScript::comment(self.entry.as_ref(), &self.options)
    }

    /// Whether the schema allows a statement to change data even though it fails or reports zero
    /// rows.
    pub(crate) fn may_hide_changes(&self) -> bool {
        let hides = |object: &SchemaObject| object.kind == "trigger" || object.has_word("fail");
        self.preview.new.objects.iter().chain(&self.preview.old.objects).any(hides)
    }

    /// Whether more differs than row ids, which VACUUM renumbers. Fails if SQL cannot revert the
    /// difference.
    fn is_real(&self, difference: &Difference) -> Result<bool, RevertError> {
        let Difference { kind, name, counter, .. } = difference;
        let sides = [&self.preview.new, &self.preview.old].map(|schema| schema.find(kind, name));
        let lower = name.to_ascii_lowercase();
        // The shadow tables of an extension look like ordinary ones.
        let is_shadow = |table: &SchemaObject| {
            table.storage() == RowStorage::Unknown
                && lower.starts_with(&format!("{}_", table.owner))
        };
        let is_opaque = |side: &&SchemaObject| {
            matches!(side.storage(), RowStorage::Contentless | RowStorage::Unknown)
        };
        if sides.iter().flatten().any(is_opaque)
            || (kind == "table" && self.preview.old.objects.iter().any(is_shadow))
        {
            return Err(RevertError::Opaque(name.clone()));
        }
        let ([Some(before), Some(after)], Change::Changed) = (sides, difference.change()) else {
            return Ok(true);
        };
        let (mut before, mut after) = (
            TableShape::read(&self.preview.new, before)?,
            TableShape::read(&self.preview.old, after)?,
        );
        if before.key.is_empty() || after.key.is_empty() {
            (before.key, after.key) = (Vec::new(), Vec::new());
        }
        Ok(counter.new > counter.old
            || before.has_differing_rows(&self.preview.new)?
            || after.has_differing_rows(&self.preview.old)?)
    }
}

impl RevertScript<'_> {
    /// Returns the advice to print with the conflicts that the script finds.
    pub(super) fn advice(&self) -> rusqlite::Result<&'static str> {
        Ok(match self.entry {
            None => RESTORE_ADVICE,
            Some(_) if self.may_rename()? => RENAMED,
            Some(_) => REVERT_ADVICE,
        })
    }

    /// Whether the entry may have renamed a table or a column.
    fn may_rename(&self) -> rusqlite::Result<bool> {
        for table in self.preview.tables() {
            if let [Some(now), Some(then)] = self.preview.sides("table", &table.name)
                && TableMigration::read([(self.wanted, then), (self.seen, now)])?.may_rename()
            {
                return Ok(true);
            }
        }
        let has = |change| self.preview.tables().any(|table| table.change() == change);
        Ok(has(Change::Added) && has(Change::Removed))
    }

    /// Fails with a list of conflicts if the schema has changed incompatibly since the entry.
    pub(super) fn check_schema(&self) -> Result<(), RevertError> {
        let Some(entry) = self.entry else { return Ok(()) };
        let (mut first, mut advice) = (Vec::new(), None);
        let mut add_conflict = |name: &str, reason: String| {
            first.push(RevertConflict { name: name.to_owned(), row: None, why: reason });
        };
        for difference in &self.preview.differences {
            let Difference { kind, name, old_sql, new_sql, .. } = difference;
            let (now, is_kept) =
                (self.live.find(kind, name), difference.change() == Change::Changed);
            if kind == "table"
                && is_kept
                && let Some(now) = now
                && let Some(reason) = self.find_reused_name(now, entry)?
            {
                add_conflict(name, reason);
                advice = Some(NAME_REUSED.to_owned());
                continue;
            }
            let reason = match (old_sql, now) {
                (None, None) => continue,
                (Some(sql), Some(now)) if *sql == now.sql => continue,
                (_, Some(now)) if is_kept && self.fits(now)? => continue,
                (_, Some(now)) if new_sql.as_ref() == Some(&now.sql) => {
                    "is defined as before again"
                }
                (None, Some(_)) => "has been created anew",
                (Some(_), None) => "has been dropped or renamed",
                (Some(_), Some(_)) => "has another definition now",
            };
            add_conflict(name, format!("the {kind} {reason}"));
            if kind == "table" && advice.is_none() {
                advice = Some(match old_sql {
                    _ if self.may_rename()? => RENAMED.to_owned(),
                    Some(_) => RENAME_BACK.to_owned(),
                    None => format!(
                        "{} adds the old rows to the new table",
                        advice!(
                            "quorlite restore --before {} --table {} --only-missing",
                            entry.first,
                            name
                        )
                    ),
                });
            }
        }
        for (_, object) in
            self.result().filter(|(_, object)| self.relation(&object.owner).is_none())
        {
            add_conflict(
                &object.name,
                format!("the {} would be left without {}", object.kind, object.owner),
            );
        }
        for trigger in self.live.objects.iter().filter(|object| self.feeds_new_index(object)) {
            let reason =
                "the trigger is newer and fills a virtual table, which would miss the changes";
            add_conflict(&trigger.name, reason.to_owned());
        }
        let count = first.len() as u64;
        first.truncate(LISTED_MAX);
        let way = advice.unwrap_or_else(|| REVERT_ADVICE.to_owned());
        if count == 0 { Ok(()) } else { Err(RevertError::Conflicts { count, first, way }) }
    }

    /// Returns a reason if the name of a changed table, or of one of its columns, may now refer to
    /// something else.
    fn find_reused_name(
        &self,
        now: &SchemaObject,
        entry: &RevertedEntry,
    ) -> Result<Option<String>, RevertError> {
        if self.options.same_columns {
            return Ok(None);
        }
        let after = self.seen;
        let Some(then) = after.find("table", &now.name) else {
            return Ok(None);
        };
        let reused = entry.later.reused_name(now, [after, self.live])?;
        if reused.is_some() || then.sql == now.sql || !self.fits(now)? {
            return Ok(reused);
        }
        let moved = TableMigration::read([(after, then), (self.live, now)])?.moved()?;
        Ok(moved.map(|column| format!("{column} may be another column now")))
    }

    /// Whether `trigger` was created after the entry, belongs to a changed table, and writes to a
    /// full-text index that cannot be rebuilt.
    fn feeds_new_index(&self, trigger: &SchemaObject) -> bool {
        let is_fed = |index: &SchemaObject| {
            index.module.is_some()
                && matches!(index.storage(), RowStorage::Internal | RowStorage::Contentless)
                && self
                    .live
                    .triggers_writing_to(&index.owner)
                    .any(|writer| writer.object.name == trigger.name)
        };
        trigger.kind == "trigger"
            && self.preview.find("table", &trigger.owner).is_some()
            && self.seen.find("trigger", &trigger.name).is_none()
            && self.live.objects.iter().any(is_fed)
    }

    /// Whether the old rows fit a table that was altered since. Columns may have been added or
    /// dropped, but not both, because that is indistinguishable from a rename.
    fn fits(&self, now: &SchemaObject) -> Result<bool, RevertError> {
        let columns = |schema: &FileSchema| -> rusqlite::Result<Vec<(String, bool)>> {
            let sql = "SELECT json_array(lower(name), upper(type), pk), pk > 0
                       FROM pragma_table_xinfo(?1, 'main') WHERE hidden = 0 ORDER BY cid";
            let mut statement = schema.connection.prepare(sql)?;
            statement.query_map([&now.name], |row| row.try_into())?.collect()
        };
        let (old, new) = (columns(self.seen)?, columns(self.live)?);
        let (few, many) = if old.len() < new.len() { (old, new) } else { (new, old) };
        let shared = many.iter().filter(|column| column.1 || few.contains(column));
        let is_plain = |object: &SchemaObject| object.module.is_none();
        let was_plain = self.seen.find("table", &now.name).is_some_and(is_plain);
        Ok(was_plain && is_plain(now) && shared.eq(&few))
    }
}
