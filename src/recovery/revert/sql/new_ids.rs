//! `--new-ids`: moves the newer rows that have taken the ids of deleted rows to free ids.
//!
//! Without AUTOINCREMENT, SQLite gives the ids of the last rows, once deleted, to the next new
//! rows. The new ids lie above every id in use, and children follow through their foreign keys. A
//! child that already referred to the id in the wrong state belongs to the deleted row, and stays.

use std::collections::BTreeSet;
use std::io::Write;

use rusqlite::Result;
use rusqlite::types::ValueRef;
use serde::{Deserialize, Serialize};

use super::error::RevertConflict;
use super::later::LaterWrites;
use super::mirrors::is_mirror;
use super::script::refuse_if;
use super::staging::InsertBatch;
use super::table::{ChangedTable, Slot};
use crate::engine::compare::DiffError;
use crate::engine::compare::schema::FileSchema;
use crate::engine::sql::schema_sql::quote_name;
use crate::engine::sql::statement::WriteVerb;

/// A newer row that gets another id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NewId {
    pub(crate) table: String,
    pub(crate) old: i64,
    pub(crate) new: i64,
}

/// The ids of one table that a reinserted row needs, but that a live row has.
struct TakenIds {
    table: String,
    /// The id column, followed by each column that refers to an earlier one in the list. Each is a
    /// lower-case table name with a quoted column.
    holders: Vec<(String, String)>,
    ids: BTreeSet<i64>,
    /// The highest id in any of the columns.
    highest: i64,
}

#[derive(Default)]
pub(super) struct NewIds(Vec<TakenIds>);

impl NewIds {
    pub(super) fn find(
        tables: &[ChangedTable<'_>],
        [old, live]: [&FileSchema; 2],
        later: &LaterWrites,
    ) -> Result<Self, DiffError> {
        let mut all = Self::default();
        for table in tables.iter().filter(|table| {
            table.has_deleted && table.is_numbered && !table.is_virtual && !table.is_rebuilt
        }) {
            let id = &table.key[0].1.column;
            if live
                .foreign_keys(&table.name)?
                .iter()
                .flat_map(|link| &link.from)
                .any(|from| from.eq_ignore_ascii_case(id))
            {
                continue;
            }
            let (holders, mut highest) =
                (holders(live, (table.lower.clone(), id.clone()))?, live.counter(&table.name)?);
            // A new id must not be one that an orphan refers to, or the orphan would gain a parent.
            for (schema, (name, column)) in
                holders.iter().flat_map(|holder| [(live, holder), (old, holder)])
            {
                let sql =
                    format!("SELECT coalesce(max({column}|0),0) FROM main.{}", quote_name(name));
                highest = highest.max(schema.number(&sql).unwrap_or(0));
            }
            all.0.push(TakenIds {
                table: table.name.clone(),
                holders,
                ids: BTreeSet::new(),
                highest,
            });
        }
        // A row that equals the deleted one was put back by someone, unless its parent is newer. A
        // row that was saved under the key, as by an upsert, was meant to be that row.
        let is_saved = |table: &ChangedTable<'_>, slot: &Slot<'_>| {
            let marks = later.marks(&table.lower);
            marks.is_some_and(|marks| marks.any.is_needed || marks.of_row(table, slot).is_needed)
        };
        let mut has_grown = true;
        while std::mem::take(&mut has_grown) {
            for table in tables {
                let Some(at) = all.0.iter().position(|taken| taken.table == table.name) else {
                    continue;
                };
                table.visit(&mut |slot| {
                    if let (Some(old), None, Some(present)) = (slot.old, slot.wrong, slot.present)
                        && (!table.is_same(old, present) && !is_saved(table, slot)
                            || all.moves(table, slot))
                    {
                        has_grown |=
                            all.0[at].ids.insert(old[table.key[0].0].as_i64().unwrap_or(0));
                    }
                    Ok(())
                })?;
            }
        }
        all.0.retain(|taken| !taken.ids.is_empty());
        Ok(all)
    }

    /// Whether the live row under the key of a deleted row is a newer row, or the child of one.
    pub(super) fn moves(&self, table: &ChangedTable<'_>, slot: &Slot<'_>) -> bool {
        let Some(present) = slot.present.filter(|_| slot.wrong.is_none()) else { return false };
        self.0.iter().any(|taken| {
            let own = taken.holders.iter().filter(|(name, _)| *name == table.lower);
            let mut positions =
                own.filter_map(|(_, column)| table.positions(std::slice::from_ref(column)));
            positions.any(|at| present[at[0]].as_i64().is_ok_and(|id| taken.ids.contains(&id)))
        })
    }

    /// The lower-case names of the tables in which ids change.
    pub(super) fn tables(&self) -> impl Iterator<Item = &str> {
        self.0.iter().flat_map(|taken| &taken.holders).map(|(name, _)| name.as_str())
    }

    pub(super) fn changes(&self, table: &str) -> bool {
        self.tables().any(|name| name.eq_ignore_ascii_case(table))
    }

    pub(super) fn list(&self) -> Vec<NewId> {
        self.0.iter().flat_map(TakenIds::pairs).collect()
    }

    /// Returns the places in which an id may not be corrected, or be corrected wrongly.
    pub(super) fn doubts(&self, live: &FileSchema, enforces_keys: bool) -> Vec<RevertConflict> {
        let mut doubts = Vec::new();
        for taken in &self.0 {
            for (name, column) in &taken.holders[1..] {
                if !enforces_keys
                    && live.number(&format!("SELECT 1 FROM {}", taken.rows(name, column))).is_ok()
                {
                    let why = format!(
                        "foreign keys are not enforced, so later rows may refer to the deleted rows of {}, and not to the newer ones",
                        taken.table
                    );
                    doubts.push(RevertConflict::for_object(name, why));
                }
            }
            let triggers = live.triggers().filter(|trigger| self.changes(&trigger.object.owner));
            for step in triggers
                .flat_map(|trigger| trigger.steps)
                .filter(|step| step.verb == WriteVerb::Insert)
            {
                let target = live.find("table", &step.target);
                if !self.changes(&step.target)
                    && target.is_none_or(|table| !is_mirror(table, &[live]))
                {
                    let why = format!(
                        "a trigger may have copied ids of {} into it, which would not change",
                        taken.table
                    );
                    doubts.push(RevertConflict::for_object(&step.target, why));
                }
            }
        }
        doubts.dedup();
        doubts
    }

    pub(super) fn write(&self, wrong: &FileSchema, out: &mut dyn Write) -> Result<(), DiffError> {
        for (number, taken) in self.0.iter().enumerate() {
            let pairs = format!("quorlite_ids_{number}");
            writeln!(out, "CREATE TEMP TABLE {pairs}(old INTEGER PRIMARY KEY,new INTEGER);")?;
            let mut batch = InsertBatch::new(&pairs);
            taken.pairs().try_for_each(|pair| {
                batch.push([pair.old, pair.new].map(ValueRef::Integer).into_iter(), out)
            })?;
            batch.flush(out)?;
            let is_taken = format!(
                "EXISTS(SELECT 1 FROM main.{} WHERE {} IN (SELECT new FROM {pairs}))",
                quote_name(&taken.table),
                taken.holders[0].1
            );
            refuse_if(&is_taken, "a row has just taken one of the new ids; pause its writer", out)?;
            for (part, (name, column)) in taken.holders.iter().enumerate() {
                let (stays, mut label) = (format!("{pairs}_{part}"), "NULL".to_owned());
                writeln!(out, "CREATE TEMP TABLE {stays}(label PRIMARY KEY);")?;
                if let Some(table) =
                    wrong.table(name)?.filter(|_| wrong.has(name, std::slice::from_ref(column)))
                {
                    let key = table
                        .key_towards(&table)
                        .into_iter()
                        .map(|part| format!("quote(l.{})||", part.column));
                    label = format!("{}quote(l.{column})", key.collect::<String>());
                    let mut select = table.connection.prepare(&format!(
                        "SELECT DISTINCT {label} FROM {}",
                        taken.rows(name, column)
                    ))?;
                    let (mut rows, mut batch) = (select.query([])?, InsertBatch::new(&stays));
                    while let Some(row) = rows.next()? {
                        batch.push([row.get_ref(0)?].into_iter(), out)?;
                    }
                    batch.flush(out)?;
                }
                writeln!(
                    out,
                    "UPDATE OR ABORT main.{} AS l SET {column}=p.new FROM {pairs} p WHERE p.old=l.{column} AND {label} NOT IN {stays};",
                    quote_name(name)
                )?;
            }
        }
        Ok(())
    }
}

impl TakenIds {
    /// Returns a FROM clause for the rows `l` of a table that hold one of the ids.
    fn rows(&self, table: &str, column: &str) -> String {
        // A foreign key compares with the affinity of the parent (SQLite: foreignkeys.html).
        let ids = serde_json::json!(self.ids);
        format!(
            "main.{} l WHERE l.{column} IN (SELECT CAST(value AS INTEGER) FROM temp.json_each('{ids}'))",
            quote_name(table)
        )
    }

    /// If no higher id is available, a row keeps its id and remains a conflict.
    fn pairs(&self) -> impl Iterator<Item = NewId> {
        let pair = |(old, below): (&i64, i64)| NewId {
            table: self.table.clone(),
            old: *old,
            new: below + 1,
        };
        self.ids.iter().zip(self.highest..i64::MAX).map(pair)
    }
}

/// See [`TakenIds::holders`].
fn holders(schema: &FileSchema, id: (String, String)) -> Result<Vec<(String, String)>> {
    let is = |(table, column): &(String, String), name: &str, quoted: &str| {
        table.eq_ignore_ascii_case(name) && column.eq_ignore_ascii_case(quoted)
    };
    let (mut all, mut next) = (vec![id], 0);
    while let Some(parent) = all.get(next).cloned() {
        for child in schema
            .objects
            .iter()
            .filter(|object| object.kind == "table" && object.has_word("references"))
        {
            for link in schema.foreign_keys(&child.name)? {
                for (from, to) in link.from.iter().zip(schema.key_of(&link)?.unwrap_or_default()) {
                    if is(&parent, &link.parent, &to)
                        && !all.iter().any(|known| is(known, &child.name, from))
                    {
                        all.push((child.owner.clone(), from.clone()));
                    }
                }
            }
        }
        next += 1;
    }
    Ok(all)
}
