//! Checks that foreign keys, views and triggers survive a revert.
//!
//! A database may have rows without a parent, and views that do not compile. Only a flaw that
//! neither the live database nor the state before the entry has is a reason to refuse.

use std::io::Write;

use super::error::RevertError;
use super::plan::Script;
use super::stage::{Shape, copy_rows, listed};
use crate::db::copies::dump::literal::quote_name;
use crate::db::diff::rows::literal_of;
use crate::db::diff::schema::{Element, Schema};
use crate::db::diff::{Change, Counts, Tally};

/// Finds a table in one version of the schema.
type Finder<'f, 's> = &'f dyn Fn(&str) -> Option<(&'s Schema, &'s Element)>;

impl Script<'_> {
    /// Records the rows that lack a parent already.
    pub(super) fn excuse_orphans(&self, out: &mut dyn Write) -> Result<(), RevertError> {
        let (before, live) = (&self.plan.before, &self.live);
        writeln!(
            out,
            "CREATE TEMP TABLE quorlite_orphans(child,label,parent,value,
               PRIMARY KEY(child,label,parent,value)) WITHOUT ROWID;"
        )?;
        for child in &before.elements {
            let find = |name: &str| Some((before, before.find("table", name)?));
            for query in self.orphans(before, child, &find)? {
                copy_rows(before, &query, "quorlite_orphans", out)?;
            }
        }
        for child in &live.elements {
            let find = |name: &str| Some((live, live.find("table", name)?));
            for query in self.orphans(live, child, &find)? {
                writeln!(out, "INSERT OR IGNORE INTO quorlite_orphans {query};")?;
            }
        }
        Ok(())
    }

    pub(super) fn refuse_orphans(&self, out: &mut dyn Write) -> Result<(), RevertError> {
        for (schema, child) in self.result() {
            for query in self.orphans(schema, child, &|name| self.resulting("table", name))? {
                writeln!(
                    out,
                    "INSERT OR IGNORE INTO quorlite_conflicts
                     SELECT child,label,'it would be without its parent '||value||' in '||parent
                     FROM ({query} EXCEPT SELECT * FROM quorlite_orphans);"
                )?;
            }
        }
        Ok(())
    }

    /// Returns a query for each foreign key that the revert may break. `foreign_key_check` would
    /// not do: it names a row only by its row id, if at all.
    fn orphans(
        &self,
        schema: &Schema,
        child: &Element,
        find: Finder<'_, '_>,
    ) -> Result<Vec<String>, RevertError> {
        if child.kind != "table" || !child.has_word("references") {
            return Ok(Vec::new());
        }
        let sql = "SELECT id, lower(\"table\"), \"from\", \"to\"
                   FROM pragma_foreign_key_list(?1, 'main') ORDER BY id, seq";
        let mut statement = schema.connection.prepare(sql)?;
        let parts = statement.query_map([&child.name], |row| row.try_into())?;
        let parts: Vec<(i64, String, String, Option<String>)> = parts.collect::<Result<_, _>>()?;
        let (shape, mut queries) = (Shape::read(schema, child)?, Vec::new());
        for parts in parts.chunk_by(|one, next| one.0 == next.0) {
            let parent = &parts[0].1;
            if !self.may(&child.name, |it| &it.added) && !self.may(parent, |it| &it.removed) {
                continue;
            }
            let from: Vec<String> =
                parts.iter().map(|it| format!("s.{}", quote_name(&it.2))).collect();
            let mut tests: Vec<String> =
                from.iter().map(|it| format!("{it} IS NOT NULL")).collect();
            if let Some((schema, table)) = find(parent) {
                let named: Option<Vec<String>> = parts.iter().map(|it| it.3.clone()).collect();
                let all = columns(schema, table, "1")?;
                let to = named.map_or_else(|| columns(schema, table, "pk"), Ok)?;
                let exists = |name: &String| all.iter().any(|it| it.eq_ignore_ascii_case(name));
                if to.len() == from.len() && to.iter().all(exists) {
                    // The parent's affinity and collation decide (SQLite: foreignkeys.html).
                    let pair = |(to, from): (&String, _)| format!("l.{}=+{from}", quote_name(to));
                    let pairs = to.iter().zip(&from).map(pair).collect::<Vec<_>>().join(" AND ");
                    let parent = quote_name(parent);
                    tests.push(format!("NOT EXISTS(SELECT 1 FROM main.{parent} l WHERE {pairs})"));
                }
            }
            let value = listed(&from);
            let label = if shape.key.is_empty() {
                format!("'with '||{value}")
            } else {
                shape.label(&shape.values("s"))
            };
            queries.push(format!(
                "SELECT {} child,{label} label,{} parent,{value} value FROM main.{} s WHERE {}",
                literal_of(child.name.as_str()),
                literal_of(parent.as_str()),
                shape.name,
                tests.join(" AND ")
            ));
        }
        Ok(queries)
    }

    /// Whether the revert changes rows of the table, or has some in the given tally.
    fn may(&self, table: &str, tally: fn(&Counts) -> &Tally) -> bool {
        self.plan.find("table", table).is_some_and(|table| {
            table.change() != Change::Changed
                || table.rows.iter().any(|rows| rows.changed.rows + tally(rows).rows > 0)
        })
    }

    /// Writes statements that change nothing, and that fail if a view or trigger does not compile.
    pub(super) fn write_probes(&self, out: &mut dyn Write) -> Result<(), RevertError> {
        for (_, user) in self.result().filter(|(_, it)| it.kind == "view" || it.kind == "trigger") {
            let Some((schema, owner)) = self.relation(&user.owner) else { continue };
            let mut wanted = probes(schema, owner).map(Some);
            for schema in [&self.live, &self.plan.before] {
                let Some(owner) = schema.find(&owner.kind, &owner.name) else { continue };
                for (wanted, probe) in wanted.iter_mut().zip(probes(schema, owner)) {
                    wanted.take_if(|_| schema.connection.prepare(&probe).is_err());
                }
            }
            wanted.iter().flatten().try_for_each(|probe| writeln!(out, "{probe};"))?;
        }
        Ok(())
    }
}

/// Statements that make SQLite compile a view, and the triggers of a table or view.
fn probes(schema: &Schema, owner: &Element) -> [String; 4] {
    // A view that does not compile has no columns.
    let columns = columns(schema, owner, "hidden = 0").unwrap_or_default();
    let columns: Vec<String> = columns.iter().map(|column| quote_name(column)).collect();
    let (name, list) = (quote_name(&owner.name), columns.join(","));
    let nulls = vec!["NULL"; columns.len()].join(",");
    [
        format!("SELECT 1 FROM main.{name} WHERE 0"),
        format!("INSERT INTO main.{name}({list}) SELECT {nulls} WHERE 0"),
        format!("UPDATE main.{name} SET ({list})=({nulls}) WHERE 0"),
        format!("DELETE FROM main.{name} WHERE 0"),
    ]
}

/// The names of the columns that pass a filter. Those of the key come last, in its order.
pub(super) fn columns(
    schema: &Schema,
    table: &Element,
    filter: &str,
) -> rusqlite::Result<Vec<String>> {
    let sql = format!("SELECT name FROM pragma_table_xinfo(?1, 'main') WHERE {filter} ORDER BY pk");
    schema.connection.prepare(&sql)?.query_map([&table.name], |row| row.get(0))?.collect()
}
