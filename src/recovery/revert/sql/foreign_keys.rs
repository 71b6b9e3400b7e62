//! Checks that a script breaks no foreign key, whether or not the cluster enforces them.
//!
//! The script runs with foreign keys off, so that no cascade runs. It checks the references that it
//! has written, and the children of the parents that it has removed or changed. A database may
//! already have orphans (rows without their parent), so a reference that had no parent in the old
//! state is tolerated. Looking for those would need a scan, so only the references that a dry run
//! has reported are looked up.

use std::collections::BTreeSet;
use std::io::Write;

use super::rows::{TableRows, is_large_share};
use super::script::{RevertScript, blame_reference};
use super::staging::Stage;
use super::table::ChangedTable;
use super::verdict::Reason;
use crate::engine::compare::DiffError;
use crate::engine::compare::schema::{FileSchema, ForeignKey};
use crate::engine::export::dump::literal::literal_of;
use crate::engine::sql::schema_sql::quote_name;

/// A foreign key of the resulting schema.
pub(super) struct Reference {
    pub(super) child: String,
    pub(super) link: ForeignKey,
    /// The parent's columns. `None` if the parent will not exist.
    to: Option<Vec<String>>,
}

impl Reference {
    /// Returns the SQL condition that the row `l` of the child has no parent.
    fn is_orphan(&self, to: Option<&[String]>) -> String {
        let mut tests: Vec<_> =
            self.link.from.iter().map(|from| format!("l.{from} NOTNULL")).collect();
        if let Some(to) = to {
            // The parent's affinity and collation decide (SQLite: foreignkeys.html).
            let pairs: Vec<_> = to
                .iter()
                .zip(&self.link.from)
                .map(|(to, from)| format!("p.{to}=+l.{from}"))
                .collect();
            let parent = quote_name(&self.link.parent);
            tests.push(format!(
                "NOT EXISTS(SELECT 1 FROM main.{parent} p WHERE {})",
                pairs.join(" AND ")
            ));
        }
        tests.join(" AND ")
    }

    /// Returns an expression for the reference of the row `l`, as a list of SQL literals.
    fn value(&self) -> String {
        let parts = self.link.from.iter().map(|from| format!("quote(l.{from})"));
        parts.collect::<Vec<_>>().join("||','||")
    }

    /// Whether `schema` has an orphan whose reference is `value`, a list of SQL literals.
    pub(super) fn has_orphan(&self, value: &str, schema: &FileSchema) -> bool {
        let to = schema.key_of(&self.link).ok().flatten();
        let (child, from) = (quote_name(&self.child), self.link.from.join(",l."));
        let sql = format!(
            "SELECT 1 FROM main.{child} l WHERE (l.{from})=({value}) AND {}",
            self.is_orphan(to.as_deref())
        );
        // A backup may hold only some tables of a database.
        (to.is_some() || self.to.is_none()) && schema.number(&sql).is_ok()
    }
}

/// The foreign keys that begin or end in a changed table, for which a script needs checks.
pub(super) struct References<'p> {
    all: Vec<Reference>,
    live: &'p FileSchema,
}

impl<'p> References<'p> {
    pub(super) fn find(script: &RevertScript<'p>) -> Result<Self, DiffError> {
        let mut references = Vec::new();
        for (schema, child) in script
            .result()
            .filter(|(_, object)| object.kind == "table" && object.has_word("references"))
        {
            for link in schema.foreign_keys(&child.name)? {
                if [&child.name, &link.parent]
                    .iter()
                    .any(|name| script.preview.find("table", name).is_some())
                {
                    let parent = script.resulting("table", &link.parent);
                    let to = parent.map(|(schema, _)| schema.key_of(&link)).transpose()?.flatten();
                    references.push(Reference { child: child.owner.clone(), link, to });
                }
            }
        }
        Ok(Self { all: references, live: script.live })
    }

    /// Returns the foreign key whose position a check has recorded.
    pub(super) fn at(&self, position: usize) -> &Reference {
        &self.all[position]
    }

    /// Saves the keys of the parents that will be removed or changed, which must precede those
    /// changes. Returns the statements that record the conflicts afterwards. `tolerated` has the
    /// orphans of the old state, by the position of their foreign key.
    pub(super) fn check(
        &self,
        tolerated: &BTreeSet<(usize, String)>,
        tables: &[TableRows<'_>],
        out: &mut dyn Write,
    ) -> Result<Vec<u8>, DiffError> {
        let mut checks = Vec::new();
        let find =
            |name: &str| tables.iter().find(|rows| rows.table.name.eq_ignore_ascii_case(name));
        for (number, reference) in self.all.iter().enumerate() {
            let Reference { child, link, to } = reference;
            let value = reference.value();
            let tolerated = tolerated.iter().filter(|(own, _)| *own == number);
            let tolerated: Vec<_> =
                tolerated.map(|(_, value)| literal_of(value.as_str())).collect();
            let is_orphan = format!(
                "{} AND {value} NOT IN ({})",
                reference.is_orphan(to.as_deref()),
                tolerated.join(",")
            );
            if let Some(rows) = find(child).filter(|rows| !rows.table.key.is_empty()) {
                let updated = writes(rows, &link.from).then_some(&rows.updated);
                for stage in
                    [&rows.inserted].into_iter().chain(updated).filter(|stage| stage.rows > 0)
                {
                    let orphans = self.orphans_among(rows.table, stage, &is_orphan)?;
                    blame_reference(
                        (rows.number, Reason::NoParent),
                        (number, &value),
                        &orphans,
                        &mut checks,
                    )?;
                }
            }
            let (Some(rows), Some(key)) = (find(&link.parent), self.live.key_of(link)?) else {
                continue;
            };
            let outdated = writes(rows, &key).then_some(&rows.outdated);
            let stages = [&rows.deleted].into_iter().chain(outdated).filter(|stage| stage.rows > 0);
            let mut sources: Vec<_> =
                stages.map(|stage| ("s.slot", stage.joined.clone())).collect();
            sources.extend(
                rows.table.is_rebuilt.then(|| ("NULL", format!("main.{} l", rows.table.quoted()))),
            );
            for (part, (slot, source)) in sources.into_iter().enumerate() {
                // The new table inherits the affinity of the parent's columns.
                let (name, list) =
                    (format!("quorlite_parents_{number}_{part}"), key.iter().zip(0..));
                let columns: String =
                    list.clone().map(|(column, at)| format!(",l.{column} c{at}")).collect();
                writeln!(
                    out,
                    "CREATE TEMP TABLE {name} AS SELECT {slot} slot{columns} FROM {source};"
                )?;
                let mut pairs = Vec::new();
                for ((column, at), from) in list.zip(&link.from) {
                    pairs.push(format!(
                        "s.c{at}=l.{from} COLLATE {}",
                        self.collation(&link.parent, column)?
                    ));
                }
                let orphans = format!(
                    "{name} s JOIN main.{} l ON {} WHERE {is_orphan}",
                    quote_name(child),
                    pairs.join(" AND ")
                );
                blame_reference(
                    (rows.number, Reason::HasChildren),
                    (number, &value),
                    &orphans,
                    &mut checks,
                )?;
            }
        }
        Ok(checks)
    }

    /// Returns the FROM and WHERE clauses for the staged rows whose live row is an orphan.
    fn orphans_among(
        &self,
        table: &ChangedTable<'_>,
        stage: &Stage,
        is_orphan: &str,
    ) -> Result<String, DiffError> {
        let orphans = format!("{} WHERE {is_orphan}", stage.joined);
        if !is_large_share(self.live, table, stage.rows)? {
            return Ok(orphans);
        }
        // This scan can follow an index, and then reads the parents in order.
        let name = table.quoted();
        Ok(format!("(SELECT 1 FROM main.{name} l WHERE {is_orphan} LIMIT 1) CROSS JOIN {orphans}"))
    }

    /// Returns the quoted collation of a quoted column of a live table.
    fn collation(&self, table: &str, column: &str) -> rusqlite::Result<String> {
        let select = self
            .live
            .connection
            .prepare(&format!("SELECT {column} FROM main.{}", quote_name(table)))?;
        let collation = select.column_metadata(0)?.and_then(|meta| meta.4);
        Ok(quote_name(&collation.as_deref().unwrap_or(c"BINARY").to_string_lossy()))
    }
}

/// Whether an update of `rows` may change one of these quoted columns.
fn writes(rows: &TableRows<'_>, columns: &[String]) -> bool {
    let is_changed = |at: &usize| rows.table.columns.get(*at).is_some_and(|column| column.bit != 0);
    rows.table.positions(columns).is_none_or(|all| all.iter().any(is_changed))
}
