//! Keeps the full-text indexes that have no rows of their own consistent, without firing triggers.
//!
//! A mirror (see `mirrors`) is rebuilt. Any other index with `content=`, and one without content, is
//! copied from the old state, which is right only if nothing has written to it since the wrong
//! state. An index that stores its own rows is treated like any table.

use std::io::Write;

use super::mirrors::is_mirror;
use super::script::{RevertScript, refuse_if};
use super::staging::copy_table;
use super::table::ChangedTable;
use crate::engine::compare::DiffError;
use crate::engine::compare::schema::{TableInfo, Trigger};
use crate::engine::export::dump::literal::literal_of;
use crate::engine::sql::lexer::non_blank;
use crate::engine::sql::schema_sql::quote_name;
use crate::engine::sql::tokens::name_of;
use crate::engine::sql::virtual_module::RowStorage;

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
