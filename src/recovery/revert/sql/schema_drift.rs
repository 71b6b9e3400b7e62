//! Decides whether an object that the mistake changed can still be reverted, although later
//! statements may have altered, dropped or recreated it.

use super::error::RevertError;
use crate::engine::compare::schema::{FileSchema, SchemaObject, TableMigration};
use crate::engine::compare::{Change, Comparison, Counts, Difference, rows};

const RENAMED: &str = "; if it was renamed, rename it back with ALTER TABLE";

/// Compares the definitions that the mistake left with the live ones.
pub(super) struct SchemaDrift<'p> {
    preview: &'p Comparison,
    live: &'p FileSchema,
}

impl<'p> SchemaDrift<'p> {
    /// `preview` is the difference from the wrong state to the old state.
    pub(super) fn new(preview: &'p Comparison, live: &'p FileSchema) -> Self {
        Self { preview, live }
    }

    fn before_mistake(&self) -> &'p FileSchema {
        &self.preview.new
    }

    fn wrong(&self) -> &'p FileSchema {
        &self.preview.old
    }

    /// Returns what has happened to a changed object since, if that prevents the revert.
    pub(super) fn obstacle(&self, difference: &Difference) -> Result<Option<String>, RevertError> {
        let Difference { kind, name, old_sql, new_sql, .. } = difference;
        let (now, change) = (self.live.find(kind, name), difference.change());
        let renamed = if kind == "table" { RENAMED } else { "" };
        Ok(Some(match (old_sql, now) {
            (None, None) => return Ok(None),
            (Some(sql), Some(now)) if *sql == now.sql => {
                if kind != "table"
                    || change != Change::Redefined
                    || !self.loses_later_writes(name)?
                {
                    return Ok(None);
                }
                format!("has been written to since{renamed}")
            }
            (_, Some(now)) if change == Change::Changed && self.fits(now)? => return Ok(None),
            (_, Some(now)) if new_sql.as_ref() == Some(&now.sql) && change != Change::Added => {
                "is defined as before again".to_owned()
            }
            (None, Some(_)) => "has been created anew".to_owned(),
            (Some(_), None) => format!("has been dropped or renamed{renamed}"),
            (Some(_), Some(_)) => format!("has another definition now{renamed}"),
        }))
    }

    /// Whether a redefined table has changed since, and its rows cannot be carried over because its
    /// key differs or a column may have been renamed.
    fn loses_later_writes(&self, name: &str) -> Result<bool, RevertError> {
        let ([Some(wrong), Some(old)], (Some(then), Some(before))) =
            (self.preview.sides("table", name), self.preview.pair(name)?)
        else {
            return Ok(false);
        };
        let key = then.key_towards(&then);
        let is_paired = !key.is_empty() && key == before.key_towards(&before);
        if is_paired
            && !TableMigration::read([(self.before_mistake(), old), (self.wrong(), wrong)])?
                .may_rename()
        {
            return Ok(false);
        }
        Ok(rows::count(Some(&then), self.live.table(name)?.as_ref())? != Counts::default())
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
        let (old, new) = (columns(self.wrong())?, columns(self.live)?);
        let (few, many) = if old.len() < new.len() { (old, new) } else { (new, old) };
        let shared = many.iter().filter(|column| column.1 || few.contains(column));
        let is_plain = |object: &SchemaObject| object.module.is_none();
        let was_plain = self.wrong().find("table", &now.name).is_some_and(is_plain);
        Ok(was_plain && is_plain(now) && shared.eq(&few))
    }
}
