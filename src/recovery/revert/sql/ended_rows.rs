//! Handles rows that would not exist without the reverted entry, and that later statements deleted
//! or edited.
//!
//! If such a row has been deleted (an *ended* row), the revert has nothing to do for it. If the
//! entry inserted the row and it was edited since, deleting it would lose the edit, so it conflicts
//! unless the user passes `--drop-edits`.
//!
//! In the SQL, `s` is the row after the entry (staged in the temporary table `made`), `g` is the
//! row before it (staged in `gone`), and `l` is the live row.

use std::io;

use super::later_rows::is_primary_key;
use super::reverted_entry::{Assumption, RevertedEntry};
use super::rows::{TableScript, exists, is_same};
use super::script::{RevertScript, refuse};
use super::staging::{StagingTable, same, staged};
use crate::engine::compare::DiffError;

const EDITED: &str = "it has been changed since the entry inserted it; --drop-edits deletes it \
    with that change";

impl RevertScript<'_> {
    /// Records a conflict for each table that gets rows back, if an earlier entry was reverted
    /// while some of its rows were deleted. Those rows would come back with the earlier mistake
    /// still in them.
    pub(super) fn refuse_reverted_values(
        &self,
        entry: &RevertedEntry,
        out: &mut dyn io::Write,
    ) -> io::Result<()> {
        let Some(earlier) = entry.later.earlier_revert else { return Ok(()) };
        let reason = format!(
            "its rows may come back with the values of {earlier}, which was reverted without \
             them; --keep-computed accepts that, and you must then correct them"
        );
        for table in self.preview.tables() {
            if self.preview.counts(&table.name).added.rows > 0 && !self.options.keep_computed {
                refuse(&table.name, &reason, "1", out)?;
            }
        }
        Ok(())
    }
}

impl TableScript<'_> {
    /// Like [`Self::merge`], but also handles ended rows and edits to inserted rows. The SQL
    /// condition `has_values` holds if `l` has a value in a column added after the entry.
    pub(super) fn merge_with_ended_rows(
        &mut self,
        entry: &RevertedEntry,
        [made, gone]: [&StagingTable; 2],
        has_values: &str,
    ) -> Result<(), DiffError> {
        let table = self.table.to_ascii_lowercase();
        if !entry.hidden.traced.contains(&table) || self.has_side_effects(&table)? {
            return self.merge(made, gone);
        }
        let key = made.shape.key_of(&made.values());
        if let Some(ended) = entry.hidden.write_ended(&table, self.out)? {
            let test = format!("({}) IN {ended} AND NOT {}", key.join(","), exists(made, "1"));
            for stage in [made, gone] {
                writeln!(self.out, "DELETE FROM {} AS s WHERE {test};", stage.name)?;
            }
        }
        self.merge(made, gone)?;
        if entry
            .table_changes
            .iter()
            .any(|changes| changes.table == table && changes.has_new_rows())
        {
            let old = gone.shape.key_of(&staged("g.", gone.shape.columns.len()));
            let parts =
                old.iter().zip(&gone.shape.key).map(|(value, part)| value.clone() + &part.collate);
            let (gone_key, made_key) = (parts.collect::<Vec<_>>().join(","), key.join(","));
            let pair = format!("SELECT 1 FROM {} g WHERE ({gone_key})=({made_key})", gone.name);
            self.handle_edited_inserts(entry, made, &format!("NOT EXISTS({pair})"), has_values)?;
            let removed = format!("NOT EXISTS({pair} AND {})", same(&old, &key));
            self.record_count("removed", made, &format!("{} s WHERE {removed}", made.name))?;
        }
        Ok(())
    }

    /// Whether other data may be derived from the table's rows, or its rows from other data.
    fn has_side_effects(&self, table: &str) -> rusqlite::Result<bool> {
        let RevertScript { wanted, seen, live, .. } = *self.script;
        for schema in [wanted, seen, live] {
            if schema.triggers().any(|trigger| trigger.object.owner == table)
                || schema.triggers_writing_to(table).next().is_some()
            {
                return Ok(true);
            }
            for child in schema.objects.iter().filter(|object| object.kind == "table") {
                let mut links = schema.foreign_keys(&child.name)?;
                links.retain(|link| link.parent.eq_ignore_ascii_case(table) && !link.to.is_empty());
                if links.iter().any(|link| !is_primary_key(schema, table, &link.to)) {
                    return Ok(true);
                }
            }
        }
        Ok(!self.script.related_indexes(self.table).is_empty())
    }

    /// Handles the rows that the entry inserted and that were edited since. A row whose key may
    /// have been reused remains a conflict, whatever the options.
    fn handle_edited_inserts(
        &mut self,
        entry: &RevertedEntry,
        made: &StagingTable,
        is_inserted: &str,
        has_values: &str,
    ) -> io::Result<()> {
        let RevertScript { seen, preview, options, .. } = *self.script;
        let StagingTable { name, shape } = made;
        let Some(object) = seen.find("table", self.table) else { return Ok(()) };
        let key: Vec<_> = shape.key.iter().map(|part| part.column.clone()).collect();
        let (reuse, table) = (entry.later.reuse(object, &key, &[seen]), object.owner.clone());
        let is_edited = exists(made, &format!("NOT {} AND NOT ({has_values})", is_same(made)));
        let mut test = format!("{is_inserted} AND {is_edited}");
        let same_rows = if let Some(keys) = entry.reused.get(&table) {
            let was_deleted =
                keys.write(&format!("{name}_reused"), &shape.key_of(&made.values()), self.out)?;
            // If the entry changed several tables, its rows in another table might be mistaken for
            // children of the newer row.
            if preview.tables().count() == 1 {
                writeln!(
                    self.out,
                    "DELETE FROM {name} AS s WHERE {is_inserted} AND {was_deleted};"
                )?;
            }
            test += &format!(" AND {was_deleted} ISNULL");
            Assumption::Reused { table: table.clone(), keys: keys.clone() }
        } else if reuse.is_ruled_out(object) {
            Assumption::Keys { table: object.clone(), key, reuse }
        } else {
            return Ok(());
        };
        if !options.drop_edits {
            return self.refuse_staged(made, EDITED, &test);
        }
        entry.assumed.borrow_mut().extend([same_rows, Assumption::Traced { table }]);
        writeln!(
            self.out,
            "UPDATE {name} AS s SET ({})=(SELECT {} FROM main.{} l WHERE {}) WHERE {test};",
            staged("", shape.columns.len()).join(","),
            shape.values("l").join(","),
            shape.name,
            shape.has_key(&made.values())
        )
    }
}
