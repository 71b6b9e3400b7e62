//! Keeps a row from getting another parent under the same key.
//!
//! Two states cannot tell a changed row from a new row that has taken a deleted one's key. So a
//! parent that gets children back must be as it was, and one that comes back must find no newer
//! children. Only an AUTOINCREMENT key is never given out again.

use std::io::Write;

use super::error::RevertError;
use super::plan::Script;
use super::references::columns;
use super::rows::{Work, exists, is_same};
use super::stage::{Shape, Stage, copy_rows, listed, staged};
use crate::db::copies::dump::literal::quote_name;
use crate::db::diff::columns::Migration;
use crate::db::diff::rows::literal_of;
use crate::db::diff::schema::{Element, Schema};
use crate::db::diff::table::KeyPart;

const CHANGED: &str = "it has changed or is a new row with a reused key, and it would get the old \
    children; if it is the same row, give --same-parents to quorlite revert";

const UNKNOWN: &str = "it would get the old children, and it cannot be compared with their old \
    parent; if its table or a column was renamed, rename it back; if it is the same row, give \
    --same-parents to quorlite revert";

const ADOPTS: &str = "it would come back to newer rows that may belong to another row with its \
    key; change those rows, or give --same-parents to quorlite revert if they are its own";

/// A foreign key. Columns are quoted.
struct Link<'l> {
    child: &'l Element,
    from: Vec<String>,
    parent: String,
    to: Vec<String>,
}

impl Script<'_> {
    pub(super) fn refuse_new_parents(&self, out: &mut dyn Write) -> Result<(), RevertError> {
        let mut names = (0_u64..).map(|number| format!("quorlite_parents_{number}"));
        for (schema, child) in self.plan.tables().filter_map(|it| self.resulting("table", &it.name))
        {
            for (link, name) in self.links(schema, child)?.iter().zip(&mut names) {
                self.guard_returning(link, &name, out)?;
            }
        }
        for child in self.live.elements.iter().filter(|one| one.kind == "table") {
            for (link, name) in self.links(&self.live, child)?.iter().zip(&mut names) {
                self.guard_staying(link, &name, out)?;
            }
        }
        Ok(())
    }

    fn links<'l>(&self, schema: &Schema, child: &'l Element) -> rusqlite::Result<Vec<Link<'l>>> {
        let sql = "SELECT id, \"table\", \"from\", \"to\"
                   FROM pragma_foreign_key_list(?1, 'main') ORDER BY id, seq";
        let mut statement = schema.connection.prepare(sql)?;
        let parts = statement.query_map([&child.name], |row| row.try_into())?;
        let parts: Vec<(i64, String, String, Option<String>)> = parts.collect::<Result<_, _>>()?;
        let mut links = Vec::new();
        for parts in parts.chunk_by(|one, next| one.0 == next.0) {
            let Some((schema, parent)) = self.resulting("table", &parts[0].1) else { continue };
            let named: Option<Vec<String>> = parts.iter().map(|it| it.3.clone()).collect();
            let to = named.map_or_else(|| columns(schema, parent, "pk"), Ok)?;
            let to: Vec<_> = to.iter().map(|name| quote_name(name)).collect();
            let from: Vec<_> = parts.iter().map(|it| quote_name(&it.2)).collect();
            if to.len() == from.len() && has(schema, &parent.name, &to) {
                links.push(Link { child, from, parent: parent.name.clone(), to });
            }
        }
        Ok(links)
    }

    /// The parents stay. Each that gets a child back must be as it was after the entry.
    fn guard_returning(
        &self,
        link: &Link<'_>,
        name: &str,
        out: &mut dyn Write,
    ) -> Result<(), RevertError> {
        let (before, after, parent) = (&self.plan.before, &self.plan.after, &link.parent);
        let Some(now) = self.live.find("table", parent) else { return Ok(()) };
        if self.plan.replaces("table", parent) || !has(before, &link.child.name, &link.from) {
            return Ok(());
        }
        let (child, table) = (quote_name(&link.child.name), quote_name(parent));
        let mut children = format!("SELECT {},1 FROM main.{child}", link.from.join(","));
        if has(after, &link.child.name, &link.from) {
            children += &format!(" UNION ALL SELECT {},-1 FROM other.{child}", link.from.join(","));
        }
        let key = staged("", link.to.len()).join(",");
        let gaining = format!(
            "WITH quorlite_children({key},n) AS ({children}), quorlite_gaining AS
               (SELECT {key} FROM quorlite_children GROUP BY {key} HAVING sum(n)>0)"
        );
        let mut shape = Shape {
            name: table.clone(),
            columns: link.to.clone(),
            key: link.to.iter().map(|column| KeyPart::plain(column)).collect(),
            rowid: None,
        };
        let mut unknown = format!("{gaining} SELECT NULL,1,1,0,{key} FROM quorlite_gaining s");
        let keys = Stage::new(format!("{name}_keys"), shape.clone(), out)?;
        let mut work = Work { script: self, table: parent, prefix: String::new(), out };
        if let Some(then) = after.find("table", parent).filter(|_| has(after, parent, &link.to)) {
            let (old, new) = (Shape::read(after, then)?, Shape::read(&self.live, now)?);
            if then.has_word("autoincrement")
                && now.has_word("autoincrement")
                && self.live.counter(parent)? >= after.counter(parent)?
                && link.to.iter().all(|to| old.place(to) == old.place(&old.key[0].column))
            {
                return Ok(());
            }
            if !Migration::read([(after, then), (&self.live, now)])?.hides_rows() {
                let has_key = shape.has_key(&keys.values());
                unknown +=
                    &format!(" WHERE NOT EXISTS(SELECT 1 FROM main.{table} l WHERE {has_key})");
                shape.columns.extend(old.columns.into_iter().filter(|it| new.place(it).is_some()));
                let (list, to) = (shape.values("l").join(","), keys.shape.values("l").join(","));
                let rows = format!("other.{table} l WHERE ({to}) IN quorlite_gaining");
                let stage = Stage::new(name.to_owned(), shape, work.out)?;
                let query = format!("{gaining} SELECT NULL,1,1,0,{list} FROM {rows}");
                copy_rows(before, &query, name, work.out)?;
                let differs = exists(&stage, &format!("NOT {}", is_same(&stage)));
                work.refuse_staged(&stage, CHANGED, &differs)?;
            }
        }
        copy_rows(before, &unknown, &keys.name, work.out)?;
        Ok(work.refuse_staged(&keys, UNKNOWN, &exists(&keys, "1"))?)
    }

    /// The children stay. Each whose parent comes back must be as it was after the entry.
    fn guard_staying(
        &self,
        link: &Link<'_>,
        name: &str,
        out: &mut dyn Write,
    ) -> Result<(), RevertError> {
        let (before, after, parent) = (&self.plan.before, &self.plan.after, &link.parent);
        if self.plan.find("table", parent).is_none() || !has(before, parent, &link.to) {
            return Ok(());
        }
        let (child, table) = (quote_name(&link.child.name), quote_name(parent));
        let (from, to, width) = (link.from.join(","), link.to.join(","), link.to.len());
        let mut back = format!("SELECT {to} FROM main.{table}");
        if has(after, parent, &link.to) {
            back += &format!(" EXCEPT SELECT {to} FROM other.{table}");
        } else if after.find("table", parent).is_some() {
            return Ok(());
        }
        writeln!(out, "CREATE TEMP TABLE {name}_keys({});", staged("", width).join(","))?;
        copy_rows(before, &back, &format!("{name}_keys"), out)?;
        // A key that is taken is a conflict of its own.
        if has(&self.live, parent, &link.to) {
            let key = staged("", width).join(",");
            writeln!(out, "DELETE FROM {name}_keys WHERE ({key}) IN (SELECT {to} FROM {table});")?;
        }
        let was_there = has(after, &link.child.name, &link.from);
        let mut shared = Shape::read(&self.live, link.child)?.columns;
        shared.retain(|column| has(after, &link.child.name, std::slice::from_ref(column)));
        let list = [link.from.clone(), shared].concat();
        let (names, list) = (staged("", list.len()), list.join(","));
        writeln!(out, "CREATE TEMP TABLE {name}({});", names.join(","))?;
        if was_there {
            let known = format!("SELECT {list} FROM other.{child} WHERE ({from}) IN ({back})");
            copy_rows(before, &known, name, out)?;
        }
        Ok(writeln!(
            out,
            "WITH quorlite_newer({}) AS (SELECT {list} FROM main.{child}
               WHERE ({from}) IN {name}_keys EXCEPT SELECT * FROM {name})
             INSERT OR IGNORE INTO quorlite_conflicts SELECT {},{},{} FROM quorlite_newer;",
            names.join(","),
            literal_of(parent.as_str()),
            listed(&names[..width]),
            literal_of(format!("in {}, {ADOPTS}", link.child.name).as_str())
        )?)
    }
}

/// Whether the schema has the table with these quoted columns.
fn has(schema: &Schema, table: &str, columns: &[String]) -> bool {
    schema.find("table", table).is_some_and(|table| schema.has_columns(table, columns))
}
