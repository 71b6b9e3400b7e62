//! Checks that no row loses its parent.
//!
//! A database may have such rows. Only one that neither the live database nor the wanted state has
//! is a reason to refuse.

use std::io::Write;

use super::script::Script;
use super::stage::{Shape, copy_rows, listed};
use crate::db::copies::dump::literal::{literal_of, quote_name};
use crate::db::diff::{Change, Counts, DiffError, Tally};
use crate::db::schema::{Element, Schema};

/// Finds a table in one version of the schema.
type Finder<'f, 's> = &'f dyn Fn(&str) -> Option<(&'s Schema, &'s Element)>;

impl Script<'_> {
    /// Records the rows that lack a parent already.
    pub(super) fn excuse_orphans(&self, out: &mut dyn Write) -> Result<(), DiffError> {
        let (before, live) = (self.wanted, self.live);
        writeln!(
            out,
            "CREATE TEMP TABLE quorlite_orphans(child,label,parent,value,
               PRIMARY KEY(child,label,parent,value)) WITHOUT ROWID;"
        )?;
        for child in &before.elements {
            let find = |name: &str| Some((before, before.find("table", name)?));
            // A file may hold only some tables of a database.
            let has_parents =
                before.links(&child.name)?.iter().all(|it| find(&it.parent).is_some());
            for query in self
                .orphans(before, child, &find)?
                .into_iter()
                .filter(|_| has_parents || self.entry.is_some())
            {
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

    pub(super) fn refuse_orphans(&self, out: &mut dyn Write) -> Result<(), DiffError> {
        for (schema, child) in self.result() {
            for query in self.orphans(schema, child, &|name| self.resulting("table", name))? {
                writeln!(
                    out,
                    "INSERT OR IGNORE INTO quorlite_conflicts
                     SELECT child,label,'it would have no parent '||value||' in '||parent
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
    ) -> Result<Vec<String>, DiffError> {
        if child.kind != "table" || !child.has_word("references") {
            return Ok(Vec::new());
        }
        let (shape, mut queries) = (Shape::read(schema, child)?, Vec::new());
        for link in schema.links(&child.name)? {
            let parent = &link.parent.to_ascii_lowercase();
            if !self.may(&child.name, |it| &it.added) && !self.may(parent, |it| &it.removed) {
                continue;
            }
            let from: Vec<String> = link.from.iter().map(|it| format!("s.{it}")).collect();
            let mut tests: Vec<String> =
                from.iter().map(|it| format!("{it} IS NOT NULL")).collect();
            if let Some(to) = find(parent).map(|(it, _)| it.key_of(&link)).transpose()?.flatten() {
                // The parent's affinity and collation decide (SQLite: foreignkeys.html).
                let pairs = to.iter().zip(&from).map(|(to, from)| format!("l.{to}=+{from}"));
                let (pairs, parent) = (pairs.collect::<Vec<_>>().join(" AND "), quote_name(parent));
                tests.push(format!("NOT EXISTS(SELECT 1 FROM main.{parent} l WHERE {pairs})"));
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
        self.preview.find("table", table).is_some_and(|table| {
            table.change() != Change::Changed
                || table.rows.iter().any(|rows| rows.changed.rows + tally(rows).rows > 0)
        })
    }
}
