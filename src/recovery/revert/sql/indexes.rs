//! Keeps the full-text indexes that have no rows of their own consistent, without firing triggers.
//!
//! An index with `content=` is a *mirror* if triggers copy every row of that table into it
//! unmodified. A mirror is rebuilt. Any other index of this kind, and one without content, is
//! copied from the old state, which is right only if nothing has written to it since the wrong
//! state. An index that stores its own rows is treated like any table.

use std::collections::BTreeSet;
use std::io::Write;

use super::script::{RevertScript, refuse_if};
use super::staging::copy_table;
use super::table::ChangedTable;
use crate::engine::compare::schema::{FileSchema, SchemaObject, TableInfo, Trigger};
use crate::engine::compare::{Comparison, DiffError};
use crate::engine::db::dump::RowStorage;
use crate::engine::db::dump::literal::{literal_of, quote_name};
use crate::engine::db::lexer::non_blank;
use crate::engine::db::statement::{WriteStatement, WriteVerb};
use crate::engine::db::tokens::name_of;

impl RevertScript<'_> {
    /// Writes the statements for a changed table that has no rows of its own.
    pub(super) fn change_index(&self, name: &str, out: &mut dyn Write) -> Result<(), DiffError> {
        let is_replaced = self.preview.replaces("table", name);
        if is_replaced {
            self.replace_definition(name, out)?;
        }
        let Some(index) = self.old.find("table", name) else { return Ok(()) };
        if index.storage() == RowStorage::Unknown {
            return Err(DiffError::Unreadable("its module is not built in".to_owned()));
        }
        if !self.preview.is_opaque(index) {
            return Ok(());
        }
        if !is_replaced {
            // Every write changes the structure record in FTS5 and the segment directory in FTS4.
            let [data, directory] =
                ["data", "segdir"].map(|suffix| quote_name(&format!("{name}_{suffix}")));
            let query = if index.uses_module("fts5") {
                format!("SELECT block FROM {data} WHERE id=10")
            } else {
                format!("SELECT group_concat(hex(root) ORDER BY level, idx) FROM {directory}")
            };
            let seen = self
                .wrong
                .connection
                .query_row(&query, [], |row| row.get_ref(0).map(literal_of))?;
            let message = format!(
                "the index {name} has been written to since, and cannot be rebuilt from its table"
            );
            refuse_if(&format!("({query}) IS NOT {seen}"), &message, out)?;
        }
        for shadow in index.shadows() {
            writeln!(out, "DELETE FROM {};", quote_name(&shadow.name))?;
            copy_table(&TableInfo::read(self.old, &shadow)?, out)?;
        }
        Ok(())
    }

    /// Rebuilds each mirror whose content, definition or triggers the script changes.
    pub(super) fn rebuild_mirrors(
        &self,
        tables: &[ChangedTable<'_>],
        out: &mut dyn Write,
    ) -> Result<(), DiffError> {
        let schemas = [self.old, self.wrong, self.live];
        for (_, index) in self.result().filter(|(_, object)| is_mirror(object, &schemas)) {
            let RowStorage::External(content) = index.storage() else { continue };
            let names: Vec<_> = non_blank(&index.sql).filter_map(|token| name_of(&token)).collect();
            let changes_content = |table: &ChangedTable<'_>| {
                table.name.eq_ignore_ascii_case(&content)
                    && (table.is_rebuilt
                        || table.has_inserted
                        || table.has_deleted
                        || table.mask(&names) != 0)
            };
            let is_restored =
                |trigger: Trigger<'_>| self.preview.replaces("trigger", &trigger.object.name);
            let is_stale = tables.iter().any(changes_content)
                || self.new_ids.changes(&content)
                || self.preview.replaces("table", &index.name)
                || self.old.triggers_writing_to(&index.owner).any(is_restored);
            if is_stale && self.resulting("table", &content).is_some() {
                writeln!(out, "INSERT INTO {0}({0}) VALUES('rebuild');", quote_name(&index.name))?;
            }
        }
        Ok(())
    }
}

/// Returns the lower-case names of the indexes with `content=` that must be copied.
pub(super) fn unmirrored(comparison: &Comparison) -> BTreeSet<String> {
    let schemas = [&comparison.old, &comparison.new];
    let objects = schemas.iter().flat_map(|schema| &schema.objects);
    let external = objects.filter(|object| matches!(object.storage(), RowStorage::External(_)));
    external.filter(|index| !is_mirror(index, &schemas)).map(|index| index.owner.clone()).collect()
}

/// Whether triggers copy every row of the `content` table into the index unmodified.
pub(super) fn is_mirror(index: &SchemaObject, schemas: &[&FileSchema]) -> bool {
    let RowStorage::External(content) = index.storage() else { return false };
    let feeders = schemas.iter().flat_map(|schema| schema.triggers_writing_to(&index.owner));
    let (inserting, others): (Vec<_>, Vec<_>) =
        feeders.partition(|trigger| trigger.event == WriteVerb::Insert);
    let copies = |trigger: &Trigger<'_>| {
        trigger.object.owner.eq_ignore_ascii_case(&content)
            && trigger.condition.is_empty()
            && trigger.steps_to(&index.owner).all(WriteStatement::is_plain)
    };
    // A conditional trigger must replace an entry, and not just remove it as for a soft delete.
    let keeps_rows = |trigger: &Trigger<'_>| {
        trigger.condition.is_empty() || trigger.steps_to(&index.owner).count() > 1
    };
    !inserting.is_empty() && inserting.iter().all(copies) && others.iter().all(keeps_rows)
}

/// Returns the tables whose row ids triggers copy into an index that is not rebuilt.
pub(super) fn linked_by_rowid(comparison: &Comparison) -> BTreeSet<String> {
    let schemas = [&comparison.old, &comparison.new];
    let is_linked = |trigger: &Trigger<'_>| {
        let index =
            |name: &str| comparison.new.find("table", name).filter(|own| own.module.is_some());
        let tokens = Vec::from_iter(non_blank(&trigger.object.sql));
        tokens.windows(2).any(|pair| pair[0].is_sign(".") && pair[1].is_word("rowid"))
            && trigger
                .steps
                .iter()
                .any(|step| index(&step.target).is_some_and(|own| !is_mirror(own, &schemas)))
    };
    comparison
        .new
        .triggers()
        .filter(is_linked)
        .map(|trigger| trigger.object.owner.clone())
        .collect()
}
