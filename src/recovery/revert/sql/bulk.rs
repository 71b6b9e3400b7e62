//! Optimisations that reduce the time, disk space and memory needed to revert many rows.
//!
//! The revert script normally deletes each changed row and inserts its old version. Where it is
//! safe, this module updates only the changed columns in place instead. It also drops a table's
//! non-unique indexes and recreates them afterwards if that is cheaper than maintaining them.
//!
//! In the SQL, `l` is a live row and `s` is a row of a temporary staging table: `made` holds the
//! rows as the reverted entry left them, and `gone` holds their old versions.

use std::io;

use super::later_writes::KeyReuse;
use super::rows::{CHANGED, REFUSED, TableScript, exists, is_same};
use super::script::RevertScript;
use super::staging::{StagingTable, TableShape, differs};
use crate::engine::compare::{Change, DiffError};
use crate::engine::db::dump::literal::{literal_of, quote_name};
use crate::engine::db::inventory::count_sql;

/// Fewer rows than this are reverted within a second by any method.
pub(super) const MANY_ROWS: u64 = 20_000;

/// One random write to a large index costs about as much as sorting this many rows.
const SORTED_ROWS_PER_WRITE: u64 = 5;

impl RevertScript<'_> {
    /// Whether the script neither sets any of these quoted columns nor adds or removes a row of
    /// `table`.
    pub(super) fn preserves_columns(&self, table: &str, columns: &[String]) -> bool {
        let counts = self.preview.counts(table);
        let mut tables = self.entry.iter().flat_map(|entry| &entry.table_changes);
        let changes = tables.find(|changes| changes.table.eq_ignore_ascii_case(table));
        counts.added.rows + counts.removed.rows == 0
            && !self.options.new_ids
            && changes.is_some_and(|changes| changes.preserves_columns(columns))
    }
}

impl TableScript<'_> {
    /// Returns `shape` reduced to the relevant columns, if an UPDATE can revert the entry.
    /// Otherwise rows are deleted and inserted whole, because they may swap unique values or be new
    /// rows with reused keys.
    pub(super) fn updated_shape(
        &self,
        shape: &TableShape,
    ) -> Result<Option<TableShape>, DiffError> {
        let RevertScript { seen, live, entry, derived_columns, .. } = self.script;
        let (Some(entry), Some(object), Some(table)) =
            (entry, live.find("table", self.table), live.table(self.table)?)
        else {
            return Ok(None);
        };
        let key: Vec<_> = shape.key.iter().map(|part| part.column.clone()).collect();
        let can_update = !key.is_empty()
            && self.keeps_definition()
            && self.script.preserves_columns(self.table, &table.unique)
            && self.script.running_triggers.is_empty()
            && self.script.related_indexes(self.table).is_empty()
            && derived_columns.iter().all(|derived| derived.target != object.owner)
            && entry.later.reuse(object, &key, &[seen, live]) == KeyReuse::None;
        let readers =
            derived_columns.iter().filter(|derived| derived.trigger.owner == object.owner);
        let mut narrow = shape.clone();
        narrow.columns.retain(|column| {
            key.contains(column)
                || !self.script.preserves_columns(self.table, std::slice::from_ref(column))
                || readers.clone().any(|derived| derived.inputs.contains(column))
        });
        Ok(can_update.then_some(narrow))
    }

    /// Whether the live table still has the definition, and thus the column types, of the old rows.
    pub(super) fn keeps_definition(&self) -> bool {
        let RevertScript { preview, live, entry, .. } = self.script;
        let both = preview.find("table", self.table).zip(live.find("table", self.table));
        entry.is_some()
            && both.is_some_and(|(table, now)| {
                table.change() == Change::Changed
                    && now.module.is_none()
                    && table.new_sql.as_ref() == Some(&now.sql)
            })
    }

    /// Updates the live rows to the values in `gone`. Later changes must already have been merged
    /// into both staging tables.
    pub(super) fn update(&mut self, made: &StagingTable, gone: &StagingTable) -> io::Result<()> {
        self.refuse_staged(made, CHANGED, &format!("NOT {}", exists(made, &is_same(made))))?;
        let StagingTable { name, shape } = gone;
        // The unary plus keeps SQLite from scanning the live table.
        let values: Vec<_> = gone.values().iter().map(|value| format!("+{value}")).collect();
        let (mut sets, mut tests) = (Vec::new(), Vec::new());
        for (column, value) in shape.columns.iter().zip(&values) {
            if !self.script.preserves_columns(self.table, std::slice::from_ref(column)) {
                sets.push(format!("{column}={value}"));
                tests.push(differs(value, &format!("l.{column}")));
            }
        }
        if sets.is_empty() {
            return Ok(());
        }
        let (table, sets, has_key) = (&shape.name, sets.join(","), shape.has_key(&values));
        writeln!(
            self.out,
            "UPDATE OR IGNORE main.{table} AS l SET {sets} FROM {name} s WHERE {has_key};"
        )?;
        let differs = exists(gone, &format!("({})", tests.join(" OR ")));
        self.refuse_staged(gone, REFUSED, &format!("{} AND {differs}", gone.has_skipped()))
    }

    /// Drops the indexes that are cheaper to rebuild than to maintain, and returns the statements
    /// that recreate them. With `only_updates`, indexes on unchanged columns are kept.
    pub(super) fn drop_indexes(&mut self, only_updates: bool) -> Result<String, DiffError> {
        let RevertScript { preview, live, running_triggers, .. } = self.script;
        let (rows, mut recreate_sql) = (preview.counts(self.table).total(), String::new());
        if rows < MANY_ROWS
            || !running_triggers.is_empty()
            || rows * SORTED_ROWS_PER_WRITE < live.number(&count_sql(self.table))?.unsigned_abs()
        {
            return Ok(recreate_sql);
        }
        let objects =
            live.objects.iter().filter(|object| object.owner.eq_ignore_ascii_case(self.table));
        for index in objects.filter(|object| object.kind == "index" && !object.has_word("unique")) {
            let (name, text) = (quote_name(&index.name), literal_of(index.name.as_str()));
            let indexed = format!("name IN (SELECT name FROM pragma_index_info({text}))");
            if preview.replaces("index", &index.name)
                || only_updates
                    && self
                        .script
                        .preserves_columns(self.table, &live.columns(self.table, &indexed)?)
            {
                continue;
            }
            writeln!(self.out, "DROP INDEX main.{name};")?;
            recreate_sql += &format!("{};\n", index.sql);
            // Dropping an index also deletes its statistics.
            if live.number(&format!("SELECT 1 FROM main.sqlite_stat1 WHERE idx={text}")).is_ok() {
                recreate_sql += &format!("ANALYZE main.{name};\n");
            }
        }
        Ok(recreate_sql)
    }
}
