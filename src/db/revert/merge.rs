//! Merges by column the rows that the entry changed, and that were changed again since.
//!
//! It rewrites the two stages, as if the later change had come before the entry. In the SQL, `s` is
//! the row after the entry, `g` is the row before it, and `l` is the live row.
//!
//! Two states cannot tell a changed row from a new row with the same key. SQLite reuses an id only
//! without AUTOINCREMENT, and only when all higher ids are gone too. Any other key may be reused.

use std::io;

use super::error::RevertError;
use super::rows::{Work, exists, is_same};
use super::stage::{Stage, copy_rows, same, staged};
use crate::db::diff::rows::literal_of;

/// The highest rows that are compared, besides those of the entry. One that is unchanged clears all
/// below.
const WITNESSES_MAX: usize = 100;

const DOUBTFUL: &str = "it has been changed, or is a new row with a reused key; if it is the same \
    row, give --same-rows";

/// What the user has decided about rows that the entry changed, and later writes too.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Merging {
    /// None of them is a new row with a reused key.
    pub(crate) same_rows: bool,
    /// A column that was changed again keeps its value.
    pub(crate) keep_columns: bool,
    /// A row that still conflicts stays as it is.
    pub(crate) skip_rows: bool,
}

impl Work<'_> {
    pub(super) fn merge(&mut self, made: &Stage, gone: &Stage) -> Result<(), RevertError> {
        let (script, shape) = (self.script, &made.shape);
        let (merging, indexes) = (script.plan.merging, script.indexes_around(self.table));
        // An index merges like its table only if it copies the columns one by one.
        if !indexes.iter().all(|index| script.is_fed_plainly(index)) {
            return Ok(());
        }
        let pairs = self.pair(made, gone)?;
        let (new, old, now) = (made.values(), staged("g.", shape.columns.len()), shape.values("l"));
        let is_deleted = format!("NOT {}", exists(made, "1"));
        let rows = format!(
            "{pairs} p CROSS JOIN {} s ON s.rowid=p.made CROSS JOIN {} g ON g.rowid=p.gone",
            made.name, gone.name
        );
        let live = format!("{rows} CROSS JOIN main.{} l ON {}", shape.name, shape.has_key(&new));
        let (table, label) = (literal_of(self.table), shape.label(&new));
        // A row that stays in the table must stay in the index too, which may see no conflict.
        let can_skip = indexes.is_empty();
        let on_conflict = |why: &str, rows: &str, can_skip: bool| {
            if merging.skip_rows && can_skip {
                return format!(
                    "UPDATE {pairs} SET skips=1 WHERE made IN (SELECT made FROM {rows});"
                );
            }
            let hint = if can_skip { "; --skip-rows leaves the row as it is" } else { "" };
            format!(
                "INSERT OR IGNORE INTO quorlite_conflicts SELECT {table},{label},{why}||'{hint}'
                   FROM {rows};"
            )
        };
        let deleted = format!("{rows} WHERE {is_deleted}");
        writeln!(self.out, "{}", on_conflict("'it has been deleted'", &deleted, true))?;
        let is_index = indexes.iter().any(|index| index.eq_ignore_ascii_case(self.table));
        if !merging.same_rows && !is_index {
            let doubtful = format!("{live} WHERE {}", self.may_be_new(made)?);
            writeln!(self.out, "{}", on_conflict(&literal_of(DOUBTFUL), &doubtful, can_skip))?;
        }
        let stays = |other: &[String], at: usize| same(&new[at..=at], &other[at..=at]);
        let places = || 0..shape.columns.len();
        if !merging.keep_columns {
            let name = |at: usize| {
                let name = literal_of(format!(" {}", shape.columns[at]).as_str());
                format!("iif({} OR {},'',{name})", stays(&old, at), stays(&now, at))
            };
            let names = places().map(name).collect::<Vec<_>>().join("||");
            let why = format!(
                "'it has been changed again in'||{names}||'; --keep-columns keeps that change'"
            );
            writeln!(
                self.out,
                "{}",
                on_conflict(&why, &format!("{live} WHERE {names}<>''"), can_skip)
            )?;
        }
        let merged = |at: usize| format!("iif({},{},{})", stays(&now, at), old[at], now[at]);
        let merged = places().map(merged).collect::<Vec<_>>().join(",");
        let columns = staged("", new.len()).join(",");
        for (stage, side, values) in [(gone, "gone", merged), (made, "made", now.join(","))] {
            writeln!(
                self.out,
                "REPLACE INTO {0}(rowid,id,n,own,other,{columns})
                   SELECT p.{side},s.id,1,1,0,{values} FROM {live};
                 DELETE FROM {0} WHERE rowid IN (SELECT {side} FROM {pairs} WHERE skips);",
                stage.name
            )?;
        }
        Ok(())
    }

    /// Lists the rows that both stages have, and that are no longer as the entry left them.
    fn pair(&mut self, made: &Stage, gone: &Stage) -> io::Result<String> {
        let (shape, pairs) = (&made.shape, format!("{}_pairs", self.prefix));
        let key = |alias: &str| {
            let values = shape.key_of(&staged(alias, shape.columns.len()));
            let parts = values.iter().zip(&shape.key).map(|(it, part)| it.clone() + &part.collate);
            parts.collect::<Vec<_>>().join(",")
        };
        let (own, its, theirs, stays) = (key(""), key("g."), key("s."), is_same(made));
        writeln!(
            self.out,
            "CREATE INDEX temp.{0}_key ON {0}({own});
             CREATE TEMP TABLE {pairs} AS SELECT s.rowid made,g.rowid gone,0 skips
               FROM {1} s CROSS JOIN {0} g ON ({its})=({theirs}) WHERE NOT {2};",
            gone.name,
            made.name,
            exists(made, &stays)
        )?;
        Ok(pairs)
    }

    /// Tests that the live row with the key of `s` may be a new one.
    fn may_be_new(&mut self, made: &Stage) -> Result<String, RevertError> {
        let (shape, after) = (&made.shape, &self.script.plan.after);
        let table = after.find("table", self.table);
        if table.is_some_and(|table| table.has_word("autoincrement")) {
            return Ok("0".to_owned());
        }
        if shape.rowid.is_some() || table.is_none_or(|table| table.has_word("without")) {
            return Ok("1".to_owned());
        }
        let highest = Stage::new(format!("{}_highest", self.prefix), shape.clone(), self.out)?;
        let query = format!(
            "SELECT NULL,1,1,0,{} FROM main.{} s ORDER BY {} DESC LIMIT {WITNESSES_MAX}",
            shape.values("s").join(","),
            shape.name,
            shape.key_of(&shape.values("s")).concat()
        );
        copy_rows(after, &query, &highest.name, self.out)?;
        let (id, stays) = (shape.key_of(&made.values()).concat(), exists(made, &is_same(made)));
        Ok(format!(
            "coalesce({id}>(SELECT max({id}) FROM (SELECT * FROM {} UNION ALL SELECT * FROM {}) s
               WHERE {stays}),1)",
            made.name, highest.name
        ))
    }
}
