//! Decides whether a column name still refers to the same column after a table was altered.
//!
//! A revert or a table restore writes old values into today's table by column name. That is wrong
//! if the name has since passed to another column. For example, after `t(a, b)` has had `a` dropped
//! and `b` renamed to `a`, the old values of `a` do not belong in the new `a`.
//!
//! ALTER TABLE never reorders columns and adds new ones at the end, so the column order usually
//! settles the question. Where the order is ambiguous, the values of the rows that exist in both
//! versions decide.

use rusqlite::Result;

use super::table::TableInfo;
use super::{FileSchema, SchemaObject};
use crate::engine::sql::schema_sql::quote_name;

/// How many rows must have changed in a column before it counts as replaced. A single changed row
/// is an ordinary update.
const CHANGED_MIN: u64 = 2;

/// An earlier (`then`) and a later (`now`) version of one table.
pub(crate) struct TableMigration<'s> {
    then: TableInfo<'s>,
    now: TableInfo<'s>,
    /// The columns of each version: the quoted lower-case name, and a string with the column's type
    /// and its position in the primary key.
    old: Vec<(String, String)>,
    new: Vec<(String, String)>,
}

impl<'s> TableMigration<'s> {
    pub(crate) fn read(sides: [(&'s FileSchema, &SchemaObject); 2]) -> Result<Self> {
        let [old, new] = sides.map(|(schema, table)| -> Result<Vec<_>> {
            let sql = "SELECT lower(name), upper(type) || ' ' || pk
                       FROM pragma_table_xinfo(?1, 'main') WHERE hidden = 0 ORDER BY cid";
            let column =
                |row: &rusqlite::Row<'_>| Ok((quote_name(&row.get::<_, String>(0)?), row.get(1)?));
            schema.connection.prepare(sql)?.query_map([&table.name], column)?.collect()
        });
        let [then, now] = sides.map(|(schema, table)| TableInfo::read(schema, table));
        Ok(Self { then: then?, now: now?, old: old?, new: new? })
    }

    /// Whether all old columns are unchanged, so that columns can only have been added.
    pub(crate) fn keeps_all(&self) -> bool {
        self.new.starts_with(&self.old)
    }

    /// Whether a column may have been renamed: one name has disappeared and another is new.
    pub(crate) fn may_rename(&self) -> bool {
        self.old.iter().any(|col| !self.now.has(&col.0))
            && self.new.iter().any(|col| !self.then.has(&col.0))
    }

    /// Returns the first column whose name may now belong to a different column.
    pub(crate) fn moved(&self) -> Result<Option<String>> {
        let kept = self.old.iter().filter(|col| self.now.has(&col.0));
        if let Some((old, _)) = kept.clone().zip(&self.new).find(|(old, new)| old != new) {
            return Ok(Some(old.0.clone()));
        }
        let dropped = self.old.len() - kept.clone().count();
        for (at, (name, kind)) in kept.enumerate() {
            // Given the number of dropped columns, only these can have shifted to this position.
            let candidates = self.old[at..=at + dropped].iter();
            for (candidate, _) in candidates.filter(|col| col.1 == *kind && !self.now.has(&col.0)) {
                let (mut same, mut other) = (0_u64, 0_u64);
                self.compare_values(name, candidate, |is_same, is_other| {
                    same += u64::from(is_same && !is_other);
                    other += u64::from(is_other && !is_same);
                })?;
                if same <= other {
                    return Ok(Some(name.clone()));
                }
            }
        }
        Ok(None)
    }

    /// Returns the last surviving old column if no row has kept its value in it. A column that was
    /// dropped and added again looks like that.
    pub(crate) fn refilled(&self) -> Result<Option<String>> {
        if self.then.key.is_empty() {
            return Ok(None);
        }
        let last = self.old.iter().rfind(|col| self.now.has(&col.0));
        let Some((name, _)) = last else { return Ok(None) };
        let (mut kept, mut changed) = (false, 0);
        self.compare_values(name, "NULL", |is_same, is_null| {
            kept |= is_same && !is_null;
            changed += u64::from(!is_same);
        })?;
        let sql = format!("SELECT 1 FROM {} NOT INDEXED WHERE {name} NOTNULL", self.then.name);
        let has_values = self.then.connection.prepare(&sql)?.exists([])?;
        Ok((has_values && !kept && changed >= CHANGED_MIN).then(|| name.clone()))
    }

    /// Calls `visit` for each row that exists in both versions. The arguments are whether `column`
    /// still holds its own old value, and whether it holds the old value of the expression
    /// `candidate`.
    fn compare_values(
        &self,
        column: &str,
        candidate: &str,
        mut visit: impl FnMut(bool, bool),
    ) -> Result<()> {
        let key = self.then.key_towards(&self.now);
        if key.is_empty() {
            return Ok(());
        }
        let list: Vec<_> = key.iter().map(|part| part.column.as_str()).collect();
        let tests: Vec<_> =
            key.iter().map(|key| format!("{}=?{}", key.column, key.collate)).collect();
        // An index may need a collation that only the table's application has.
        let sql = format!(
            "SELECT {column},{candidate},{} FROM {} NOT INDEXED",
            list.join(","),
            self.then.name
        );
        let mut scan = self.then.connection.prepare(&sql)?;
        let sql = format!("SELECT {column} FROM {} WHERE {}", self.now.name, tests.join(" AND "));
        let (mut lookup, mut rows) = (self.now.connection.prepare(&sql)?, scan.query([])?);
        while let Some(row) = rows.next()? {
            for at in 0..key.len() {
                lookup.raw_bind_parameter(at + 1, row.get_ref(at + 2)?)?;
            }
            if let Some(pair) = lookup.raw_query().next()? {
                let value = pair.get_ref(0)?;
                visit(value == row.get_ref(0)?, value == row.get_ref(1)?);
            }
        }
        Ok(())
    }
}
