//! Plans the revert of a log entry, and checks that the live schema still allows it.

use std::path::Path;

use super::error::{RevertConflict, RevertError};
use super::later::{LaterWrites, VisitLater};
use super::mirrors::{linked_by_rowid, unmirrored};
use super::plan::RevertPlan;
use super::restore_tables::{RestoreFacts, narrow};
use super::schema_drift::SchemaDrift;
use super::script::RevertScript;
use super::target::RevertTarget;
use crate::engine::compare::schema::SchemaObject;
use crate::engine::compare::{Change, Comparison, Counts, Difference, Purpose};
use crate::engine::sql::virtual_module::RowStorage;

pub(super) struct RevertedEntry {
    pub(super) target: RevertTarget,
    /// Whether foreign keys were enforced when it ran.
    pub(super) enforces_keys: bool,
}

impl RevertPlan {
    /// Compares the states before and after a target, in `tables` or else in all tables. The files
    /// must not change while the plan exists.
    pub(crate) fn for_entry(
        target: RevertTarget,
        [before, after]: [&Path; 2],
        enforces_keys: bool,
        tables: &[String],
    ) -> Result<Self, RevertError> {
        let mut preview = Comparison::open([after, before], tables, Purpose::Exact)?;
        let mut restore = RestoreFacts::default();
        if tables.is_empty() {
            preview.restore.copied = unmirrored(&preview);
            preview.restore.by_rowid = linked_by_rowid(&preview);
            preview.differences = preview.compare_elements(&[])?;
        } else {
            (preview, restore) = narrow(preview, tables)?;
        }
        preview.differences.retain_mut(|difference| {
            // An AUTOINCREMENT id that was handed out must never be used again.
            let counter = &mut difference.counter;
            counter.new = counter.new.max(counter.old);
            counter.new > counter.old
                || difference.change() != Change::Changed
                || difference.rows != Some(Counts::default())
        });
        // The shadow tables of an extension look like ordinary ones.
        let objects = || preview.old.objects.iter().chain(&preview.new.objects);
        for unknown in objects().filter(|object| object.storage() == RowStorage::Unknown) {
            let is_part = |table: &&Difference| {
                format!("{}_", table.name.to_ascii_lowercase())
                    .starts_with(&format!("{}_", unknown.owner))
            };
            if let Some(table) = preview.tables().find(is_part) {
                return Err(RevertError::Opaque(table.name.clone()));
            }
        }
        if preview.is_empty() {
            return Err(if tables.is_empty() {
                RevertError::Nothing
            } else {
                RevertError::OtherTables
            });
        }
        let entry = Some(RevertedEntry { target, enforces_keys });
        Ok(Self { preview, entry, later: LaterWrites::default(), restore, obstacles: None })
    }

    /// Analyses the later statements that are new since the last call, and returns whether a script
    /// from before that call is still valid. `live` must be no newer than those statements.
    pub(crate) fn read_later<E>(
        &mut self,
        live: &Path,
        visit: VisitLater<'_, E>,
    ) -> Result<Result<bool, RevertError>, E> {
        let entry = self.entry.as_ref().filter(|_| !self.later.is_unknown);
        let (Some(entry), weight) = (entry, self.later.weight()) else { return Ok(Ok(true)) };
        let live = match self.open_live(live) {
            Ok(live) => live,
            Err(error) => return Ok(Err(error)),
        };
        let read = self.later.read(entry.target, (&self.preview, &live), visit)?;
        Ok(read.map(|()| self.later.weight() == weight).map_err(RevertError::from))
    }

    /// Makes the next [`Self::read_later`] start from the beginning.
    pub(crate) fn forget_later(&mut self) {
        self.later = LaterWrites::default();
    }

    /// Returns the entry of an earlier revert of the same target that wrote a conflicts file.
    pub(crate) fn reverted_with_file(&self) -> Option<u64> {
        self.later.reverted_by.filter(|(_, has_file)| *has_file).map(|(entry, _)| entry)
    }

    /// Whether the schema allows a statement to change data even though it fails or reports zero
    /// rows.
    pub(crate) fn may_hide_changes(&self) -> bool {
        let hides = |object: &SchemaObject| object.kind == "trigger" || object.has_word("fail");
        self.preview.new.objects.iter().chain(&self.preview.old.objects).any(hides)
    }

    /// Returns a changed table that has rows in the old state, preferably one that cannot be written.
    pub(crate) fn old_table(&self) -> Option<&str> {
        let tables =
            self.preview.tables().filter_map(|diff| self.preview.new.find("table", &diff.name));
        let is_writable =
            |table: &&SchemaObject| !self.obstacles.iter().any(|all| all.has(&table.owner));
        let tables = tables.filter(|table| table.storage() == RowStorage::Internal);
        tables.min_by_key(is_writable).map(|table| &*table.name)
    }

    /// Fails if the target has been reverted, or if the schema has changed incompatibly since.
    pub(super) fn check_schema(&self, script: &RevertScript<'_>) -> Result<(), RevertError> {
        if let Some((entry, _)) = self.later.reverted_by {
            return Err(RevertError::AlreadyReverted(entry));
        }
        let mut conflicts = self.restore.obstacles.clone();
        if self.entry.is_some() {
            let drift = SchemaDrift::new(&self.preview, script.live);
            for difference in &self.preview.differences {
                if let Some(reason) = drift.obstacle(difference)? {
                    conflicts.push(RevertConflict::for_object(
                        &difference.name,
                        format!("the {} {reason}", difference.kind),
                    ));
                }
            }
        }
        for (_, object) in
            script.result().filter(|(_, object)| script.relation(&object.owner).is_none())
        {
            let why = format!("the {} would be left without {}", object.kind, object.owner);
            conflicts.push(RevertConflict::for_object(&object.name, why));
        }
        if conflicts.is_empty() { Ok(()) } else { Err(RevertError::for_objects(conflicts)) }
    }
}
