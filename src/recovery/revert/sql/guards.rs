//! Checks that the script of a revert or a restore of tables breaks no foreign key, view or
//! trigger.
//!
//! The script runs with foreign keys off, so it checks them with its own queries. A database may
//! already have orphans (rows without their parent), so only an orphan that exists neither in the
//! live database nor in the wanted state (the state being restored) causes a refusal.
//!
//! SQLite checks the names in views and triggers only when it compiles a statement that uses them.
//! The dry run therefore compiles one such statement for each after the script has run.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;

use rusqlite::Connection;
use rusqlite::config::DbConfig;

use super::error::RevertError;
use super::orphan_scope;
use super::script::RevertScript;
use super::staging::{TableShape, copy_rows, listed};
use super::suspects::RowVersion;
use crate::engine::compare::schema::{FileSchema, ForeignKey, SchemaObject, Trigger, quoted_names};
use crate::engine::compare::{Change, Counts, DiffError, Tally};
use crate::engine::db::dump::literal::{literal_of, quote_name};
use crate::engine::db::{extensions, fault};

/// Finds a table in one version of the schema.
type TableFinder<'f, 's> = &'f dyn Fn(&str) -> Option<(&'s FileSchema, &'s SchemaObject)>;

impl RevertScript<'_> {
    /// Writes the statements that record the rows that are already orphans.
    pub(super) fn record_existing_orphans(&self, out: &mut dyn Write) -> Result<(), DiffError> {
        let (before, live) = (self.wanted, self.live);
        writeln!(
            out,
            "CREATE TEMP TABLE quorlite_orphans(child,label,parent,value,
               PRIMARY KEY(child,label,parent,value)) WITHOUT ROWID;"
        )?;
        for child in &before.objects {
            let find = |name: &str| Some((before, before.find("table", name)?));
            // A file may hold only some tables of a database.
            let has_parents =
                before.foreign_keys(&child.name)?.iter().all(|link| find(&link.parent).is_some());
            let queries = self.orphans(before, child, &find)?;
            if !has_parents && self.entry.is_none() {
                continue;
            }
            for (query, _) in queries {
                copy_rows(before, &query, "quorlite_orphans", out)?;
            }
        }
        for child in &live.objects {
            let find = |name: &str| Some((live, live.find("table", name)?));
            for (query, _) in self.orphans(live, child, &find)? {
                writeln!(out, "INSERT OR IGNORE INTO quorlite_orphans {query};")?;
            }
        }
        Ok(())
    }

    /// Writes the statements that record a conflict for each orphan that the script has created.
    pub(super) fn refuse_orphans(&self, out: &mut dyn Write) -> Result<(), DiffError> {
        writeln!(out, "CREATE TEMP TABLE quorlite_new_orphans(child,label,parent,value);")?;
        let lacks = "'it would have no parent '||value||' in '||parent FROM quorlite_new_orphans";
        let needed = "SELECT value,'a row of '||child||' needs it' FROM quorlite_new_orphans";
        for (schema, child) in self.result() {
            for (query, link) in
                self.orphans(schema, child, &|name| self.resulting("table", name))?
            {
                writeln!(
                    out,
                    "DELETE FROM quorlite_new_orphans;
INSERT INTO quorlite_new_orphans {query} EXCEPT SELECT * FROM quorlite_orphans;
INSERT OR IGNORE INTO quorlite_conflicts SELECT child,label,{lacks};"
                )?;
                RowVersion::Old.suspect(
                    (&child.name, &link.from),
                    &format!("SELECT value,{lacks}"),
                    out,
                )?;
                if let Some(to) = self.seen.key_of(&link)? {
                    RowVersion::Wrong.suspect((&link.parent, &to), needed, out)?;
                }
            }
        }
        Ok(())
    }

    /// Returns queries for the orphans of each foreign key of `child` that the script may break.
    /// `foreign_key_check` is insufficient, because it identifies a row only by its row id, if at
    /// all.
    fn orphans(
        &self,
        schema: &FileSchema,
        child: &SchemaObject,
        find: TableFinder<'_, '_>,
    ) -> Result<Vec<(String, ForeignKey)>, DiffError> {
        if child.kind != "table" || !child.has_word("references") {
            return Ok(Vec::new());
        }
        let (shape, mut queries) = (TableShape::read(schema, child)?, Vec::new());
        for foreign_key in schema.foreign_keys(&child.name)? {
            let parent = &foreign_key.parent.to_ascii_lowercase();
            if !self.changes_rows(&child.name, &foreign_key.from, |counts| &counts.added)
                && !self.changes_rows(parent, &foreign_key.to, |counts| &counts.removed)
            {
                continue;
            }
            let from: Vec<String> =
                foreign_key.from.iter().map(|column| format!("s.{column}")).collect();
            let mut tests: Vec<String> =
                from.iter().map(|column| format!("{column} IS NOT NULL")).collect();
            if let Some(to) =
                find(parent).map(|(state, _)| state.key_of(&foreign_key)).transpose()?.flatten()
            {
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
            let query = format!(
                "SELECT {} child,{label} label,{} parent,{value} value FROM main.{} s WHERE {}",
                literal_of(child.name.as_str()),
                literal_of(parent.as_str()),
                shape.name,
                tests.join(" AND ")
            );
            if self.entry.is_some()
                && let Some(filters) =
                    orphan_scope::find(self.preview, self.live, &child.name, &foreign_key)?
            {
                let used = filters.iter().filter(|filter| !filter.is_empty());
                queries.extend(used.map(|filter| {
                    (format!("{query} AND {}", filter.condition("s.")), foreign_key.clone())
                }));
            } else {
                queries.push((query, foreign_key));
            }
        }
        Ok(queries)
    }

    /// Whether the script redefines the table, may set these columns in it, or has rows of the kind
    /// that `tally` selects (added or removed).
    fn changes_rows(&self, table: &str, columns: &[String], tally: fn(&Counts) -> &Tally) -> bool {
        !self.preserves_columns(table, columns)
            && self.preview.find("table", table).is_some_and(|table| {
                table.change() != Change::Changed
                    || table.rows.iter().any(|rows| rows.changed.rows + tally(rows).rows > 0)
            })
    }

    /// Lists the statements that use each view and trigger, except those that already fail to
    /// compile.
    pub(super) fn compile_checks(&self) -> CompileChecks {
        let mut checks = CompileChecks::for_objects(self.result().map(|(_, object)| object));
        let is_restored = |owner: &str| {
            self.entry.is_some()
                || self.preview.differences.iter().any(|diff| self.preview.owns(owner, diff))
        };
        for (schema, is_live) in [(self.live, true), (self.wanted, false)] {
            for used in CompileChecks::for_objects(schema.objects.iter()).0.into_keys() {
                if (is_live || is_restored(&used.0)) && compile(&schema.connection, &used).is_err()
                {
                    checks.0.remove(&used);
                }
            }
        }
        checks
    }
}

/// The lower-case name of a table or view, and the kind of statement to compile against it.
type CompileCheck = (String, &'static str);

/// The statements that must compile after the script, each with the names of the views and triggers
/// that it uses.
pub(super) struct CompileChecks(BTreeMap<CompileCheck, Vec<String>>);

impl CompileChecks {
    fn for_objects<'e>(objects: impl Iterator<Item = &'e SchemaObject>) -> Self {
        let mut compile_checks = BTreeMap::<CompileCheck, Vec<String>>::new();
        for object in objects {
            let verb = match Trigger::parse(object) {
                Some(trigger) => trigger.event.keyword(),
                None if object.kind == "view" => "SELECT",
                None => continue,
            };
            let name = format!("{} {}", object.kind, object.name);
            compile_checks.entry((object.owner.clone(), verb)).or_default().push(name);
        }
        Self(compile_checks)
    }

    /// Compiles each statement in the copy of the database on which the script has run.
    pub(super) fn check(&self, copy: &Path) -> Result<(), RevertError> {
        let connection = Connection::open(copy)?;
        extensions::add_to(&connection)?;
        self.0.iter().try_for_each(|(used, names)| {
            let failed =
                |error| format!("{} would fail: {}", names.join(" or "), fault::message(&error));
            compile(&connection, used).map_err(|error| RevertError::Failed(failed(error)))
        })
    }
}

fn compile(connection: &Connection, (owner, verb): &CompileCheck) -> rusqlite::Result<()> {
    // Foreign key actions would also compile the triggers of other tables.
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, false)?;
    let table = quote_name(owner);
    let sql = match *verb {
        "INSERT" => format!("INSERT INTO {table} DEFAULT VALUES"),
        "UPDATE" => {
            let columns =
                quoted_names(connection, "SELECT name FROM pragma_table_info(?1)", owner)?;
            let sets: Vec<String> = columns.into_iter().map(|column| column + "=NULL").collect();
            format!("UPDATE {table} SET {}", sets.join(","))
        }
        "DELETE" => format!("DELETE FROM {table}"),
        _ => format!("SELECT * FROM {table}"),
    };
    connection.prepare(&sql).map(drop)
}
