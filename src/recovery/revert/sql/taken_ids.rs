//! Finds the newer rows that have taken the ids of deleted rows, and chooses free ids for them.
//!
//! Without AUTOINCREMENT, SQLite gives the ids of the last rows, once deleted, to the next new
//! rows. Reverting the deletion then conflicts with those newer rows. With `--new-ids`,
//! `renumbering` moves them to the ids chosen here, which lie above every id in use.

use std::collections::BTreeSet;

use rusqlite::{Result, params_from_iter};
use serde::{Deserialize, Serialize};

use super::staging::same;
use crate::engine::compare::schema::FileSchema;
use crate::engine::compare::{Change, Comparison, DiffError, rows};
use crate::engine::db::dump::literal::quote_name;

/// A newer row that gets another id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NewId {
    pub(crate) table: String,
    pub(crate) old: i64,
    pub(crate) new: i64,
    /// Keys added by a newer release, which `--json` passes through.
    #[serde(flatten)]
    unknown: serde_json::Map<String, serde_json::Value>,
}

/// A column that holds the ids of a table. Both names are in lower case, and `column` is quoted.
#[derive(Clone)]
pub(super) struct IdColumn {
    pub(super) table: String,
    pub(super) column: String,
    /// The index, in the result of `IdColumn::all`, of the column that this column refers to.
    /// `None` for the table's own id.
    pub(super) parent: Option<usize>,
}

/// The ids of one table that a reinserted row needs, but that a live row has.
pub(super) struct TakenIds {
    pub(super) table: String,
    /// See [`IdColumn::all`].
    pub(super) columns: Vec<IdColumn>,
    /// The ids that newer rows have taken.
    pub(super) newer: BTreeSet<i64>,
    /// The ids of live rows that equal the deleted rows, and so may be those rows, reinserted by
    /// someone.
    equal: Vec<i64>,
    /// The highest id in any of the columns.
    highest: i64,
}

impl IdColumn {
    /// Returns the id column of a table, if SQLite chooses its values and it is not also a foreign
    /// key.
    pub(super) fn for_table(schema: &FileSchema, table: &str) -> Result<Option<Self>> {
        let is_plain = schema.find("table", table).is_some_and(|object| object.module.is_none());
        let column = match schema.table(table)? {
            Some(info) if is_plain && info.is_numbered => info.key[0].column.to_ascii_lowercase(),
            Some(_) | None => return Ok(None),
        };
        let mut referring = schema.foreign_keys(table)?.into_iter().flat_map(|link| link.from);
        let is_own = !referring.any(|from| from.eq_ignore_ascii_case(&column));
        Ok(is_own.then(|| Self { table: table.to_ascii_lowercase(), column, parent: None }))
    }

    /// Returns the id column of a table, followed by each column that refers to an earlier column
    /// in the list.
    pub(super) fn all(schema: &FileSchema, table: &str) -> Result<Vec<Self>> {
        let (mut all, mut next) = (Vec::from_iter(Self::for_table(schema, table)?), 0);
        while let Some(parent) = all.get(next).cloned() {
            for child in schema.objects.iter().filter(|object| object.kind == "table") {
                for foreign_key in schema.foreign_keys(&child.name)? {
                    let to = schema.key_of(&foreign_key)?.unwrap_or_default();
                    for (from, to) in foreign_key.from.iter().zip(&to) {
                        if parent.is(&foreign_key.parent, to)
                            && !all.iter().any(|known| known.is(&child.name, from))
                        {
                            let (table, column) = (child.owner.clone(), from.to_ascii_lowercase());
                            all.push(Self { table, column, parent: Some(next) });
                        }
                    }
                }
            }
            next += 1;
        }
        Ok(all)
    }

    pub(super) fn is(&self, table: &str, column: &str) -> bool {
        self.table.eq_ignore_ascii_case(table) && self.column.eq_ignore_ascii_case(column)
    }

    /// Returns the values of `column` in the rows that hold one of `ids`.
    pub(super) fn select(
        &self,
        column: &str,
        ids: &BTreeSet<i64>,
        schema: &FileSchema,
    ) -> Result<BTreeSet<i64>> {
        let rows = self.rows_with(&serde_json::json!(ids).to_string());
        let mut select = schema.connection.prepare(&format!("SELECT l.{column} FROM {rows}"))?;
        select.query_map([], |row| row.get(0))?.collect()
    }

    /// Returns a FROM clause for the rows `l` that hold one of `ids`, a JSON array.
    pub(super) fn rows_with(&self, ids: &str) -> String {
        // A foreign key compares with the affinity of the parent (SQLite: foreignkeys.html).
        format!(
            "main.{} AS l WHERE l.{} IN (SELECT CAST(value AS INTEGER) FROM json_each('{ids}'))",
            quote_name(&self.table),
            self.column
        )
    }
}

impl TakenIds {
    pub(super) fn find(preview: &Comparison, live: &FileSchema) -> Result<Vec<Self>, DiffError> {
        let mut all = Vec::new();
        for table in preview.tables().filter(|diff| diff.change() == Change::Changed) {
            all.extend(Self::for_table(&table.name, preview, live)?);
        }
        while Self::add_equal_children(&mut all, live)? {}
        all.retain(|taken| !taken.newer.is_empty());
        for taken in &mut all {
            // A new id must not be one that an orphan refers to, or the orphan would gain a parent.
            for schema in [live, &preview.new] {
                for IdColumn { table, column, .. } in IdColumn::all(schema, &taken.table)? {
                    let table = quote_name(&table);
                    let sql = format!("SELECT coalesce(max({column}|0),0) FROM main.{table}");
                    taken.highest = taken.highest.max(schema.number(&sql)?);
                }
            }
        }
        Ok(all)
    }

    fn for_table(
        table: &str,
        preview: &Comparison,
        live: &FileSchema,
    ) -> Result<Option<Self>, DiffError> {
        let columns = IdColumn::all(live, table)?;
        let ((Some(seen), Some(wanted)), Some(now), Some(id)) =
            (preview.pair(table)?, live.table(table)?, columns.first())
        else {
            return Ok(None);
        };
        let list = [vec![id.column.clone()], wanted.shared_with(&now)].concat();
        let placeholders: Vec<_> = (1..=list.len()).map(|number| format!("?{number}")).collect();
        let is_equal = same(&list, &placeholders);
        let sql = format!("SELECT {is_equal} FROM main.{} WHERE {}=?1", now.name, id.column);
        let mut lookup = live.connection.prepare(&sql)?;
        let (mut newer, mut equal) = (BTreeSet::new(), Vec::new());
        rows::visit(&wanted, Some(&seen), &list, |values, pair| {
            let (None, Ok(id)) = (pair, values[0].as_i64()) else { return Ok(()) };
            let values = params_from_iter(values);
            match lookup.query(values)?.next()?.map(|row| row.get(0)).transpose()? {
                Some(true) => equal.push(id),
                Some(false) => newer.extend([id]),
                None => {}
            }
            Ok(())
        })?;
        let highest = live.counter(table)?;
        Ok(Some(Self { table: table.to_owned(), columns, newer, equal, highest }))
    }

    /// Treats the children of newer rows as newer too, even if they equal a deleted row. Returns
    /// whether there were any.
    fn add_equal_children(all: &mut [Self], live: &FileSchema) -> Result<bool> {
        let mut has_added = false;
        for parent in 0..all.len() {
            let (ids, columns) = (all[parent].newer.clone(), all[parent].columns.clone());
            for column in &columns[1..] {
                for child in all.iter_mut().filter(|taken| taken.columns[0].table == column.table) {
                    let child_ids = column.select(&child.columns[0].column, &ids, live)?;
                    for id in child.equal.extract_if(.., |id| child_ids.contains(id)) {
                        has_added |= child.newer.insert(id);
                    }
                }
            }
        }
        Ok(has_added)
    }

    /// Returns the current ids of the newer rows, as a JSON array.
    pub(super) fn old_ids(&self) -> String {
        serde_json::json!(self.newer).to_string()
    }

    /// Returns the old and new id of each newer row. If no higher id is available, a row keeps its
    /// id and remains a conflict.
    pub(super) fn pairs(&self) -> impl Iterator<Item = NewId> {
        let pair = |(old, below): (&i64, i64)| NewId {
            table: self.table.clone(),
            old: *old,
            new: below + 1,
            unknown: serde_json::Map::new(),
        };
        self.newer.iter().zip(self.highest..i64::MAX).map(pair)
    }
}
