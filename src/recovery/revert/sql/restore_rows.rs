//! Writes the statements that restore the rows of one table from a backup, keeping the table's live
//! definition.
//!
//! The rows that differ are copied into temporary staging tables: `made` has the live rows to
//! remove, `gone` has the backup's rows to insert, and `back` has the missing rows of a table
//! without a key. In the SQL, `s` is a staged row and `l` is a live row.

use rusqlite::types::ValueRef;

use super::rows::{TableScript, is_same};
use super::script::refuse;
use super::staging::{StagingTable, TableShape, copy_table, staged};
use crate::engine::compare::schema::TableInfo;
use crate::engine::compare::{DiffError, Purpose, rows};
use crate::engine::db::inventory::count_sql;

impl TableScript<'_> {
    /// Gives the table the rows of the backup, or only the missing rows. The compared copy of the
    /// live database is recent, so a row without a key can be identified by its row id.
    pub(super) fn restore(&mut self) -> Result<(), DiffError> {
        let preview = self.script.preview;
        let (Some(old), Some(new)) = preview.pair(self.table)? else { return self.copy_index() };
        let (key, is_whole) = (old.key_towards(&new), preview.purpose != Purpose::Missing);
        let Some(first) = key.first() else {
            self.guard_result(&count_sql(self.table))?;
            writeln!(self.out, "DELETE FROM main.{};", old.name)?;
            return copy_table(self.script.wanted, &new, self.out);
        };
        let by_id = old.rowid.filter(|id| *id == first.column);
        let shape = |columns: &[String]| TableShape {
            name: old.name.clone(),
            columns: by_id.map(str::to_owned).into_iter().chain(columns.iter().cloned()).collect(),
            key: key.clone(),
            rowid: if by_id.is_some() { None } else { old.rowid },
            changed: None,
        };
        let (now, shared) = (shape(&old.columns), new.shared_with(&old));
        let (made, gone) = (self.stage("made", &now)?, self.stage("gone", &shape(&shared))?);
        let list = [vec![new.rowid.unwrap_or("NULL").to_owned()], shared.clone()].concat();
        let keyless =
            TableShape { columns: shared, key: Vec::new(), rowid: old.rowid, ..now.clone() };
        let back = self.stage("back", &keyless)?;
        let mut batches = [made.batch(), gone.batch(), back.batch()];
        if is_whole {
            rows::visit(&old, Some(&new), &now.columns, |values, _| {
                Ok(batches[0].push_row(ValueRef::Null, &values, self.out)?)
            })?;
        }
        rows::visit(&new, Some(&old), &list, |values, pair| {
            let id = values[0];
            let (batch, first_column) = match pair {
                Some(_) if !is_whole => return Ok(()),
                None if old.row_pairs.is_some() => (&mut batches[2], 1),
                _ => (&mut batches[1], usize::from(by_id.is_none())),
            };
            let mut values: Vec<ValueRef<'_>> = values;
            if by_id.is_some()
                && let Some(pair) = pair
            {
                values[0] = pair.get_ref(0)?;
            }
            Ok(batch.push_row(id, &values[first_column..], self.out)?)
        })?;
        batches.into_iter().try_for_each(|batch| batch.finish(self.out))?;
        self.guard_copies(&back, &old)?;
        if is_whole {
            let kept = self.keep(&gone, &now)?;
            self.remove_by_key(&made, "0", None)?;
            self.insert(&kept)?;
        }
        self.insert(&gone)?;
        if old.row_pairs.is_some() {
            self.insert(&back)?;
        }
        Ok(())
    }

    /// Records a conflict if a missing row has been reinserted in the meantime. Without a key,
    /// nothing else would prevent a duplicate.
    fn guard_copies(
        &mut self,
        back: &StagingTable,
        table: &TableInfo<'_>,
    ) -> Result<(), DiffError> {
        let Some((row_pairs, _)) = table.row_pairs else { return Ok(()) };
        let (name, columns) = (&back.name, staged("", back.shape.columns.len()).join(","));
        writeln!(self.out, "CREATE INDEX temp.{name}_values ON {name}({columns});")?;
        let test = format!(
            "(SELECT count(*) FROM main.{} l WHERE EXISTS(SELECT 1 FROM {name} s WHERE {}))>{}",
            table.name,
            is_same(back),
            row_pairs.copies_of_missing()?
        );
        Ok(refuse(self.table, "a row is back already", &test, self.out)?)
    }
}
