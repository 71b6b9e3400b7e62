//! Assembles the SQL script of a revert or of a restore of tables.
//!
//! The script runs in one transaction. It checks the schema; drops triggers, views and indexes;
//! stages and changes the rows; fails if a row has changed or a constraint is broken; recreates
//! indexes, views and triggers; and rebuilds full-text indexes. The old state already includes the
//! effects of triggers and cascades, so none runs.

use std::collections::BTreeMap;
use std::io::Write;

use super::error::{BLAMED, OUTDATED};
use super::findings::Findings;
use super::foreign_keys::References;
use super::options::Resolution;
use super::rows::TableRows;
use super::script::{RevertScript, refuse_if};
use super::table::ChangedTable;
use super::target::{UNMERGED_COMMENT, tables_comment};
use super::unwritable::folded_columns;
use crate::engine::compare::schema::{FileSchema, SchemaObject};
use crate::engine::compare::{Counts, DiffError, Number};
use crate::engine::export::dump::literal::literal_of;
use crate::engine::sql::schema_sql::quote_name;
use crate::engine::user_objects;

/// Only a trigger can raise an error in SQL.
const BEGINNING: &str = "\
PRAGMA foreign_keys=OFF;
BEGIN TRANSACTION;
CREATE TEMP TABLE quorlite_conflicts(number, slot, reason, reference, value);
CREATE TEMP TABLE quorlite_refusals(why);
CREATE TEMP TRIGGER quorlite_refuse BEFORE INSERT ON quorlite_refusals
  BEGIN SELECT RAISE(ABORT, new.why); END;";

pub(super) const END: &str = "COMMIT;\n";

/// A query for all schema definitions. SQLite's own tables are excluded, because ANALYZE creates
/// and removes them.
const SCHEMA: &str = "SELECT group_concat(sql, ';' ORDER BY sql) FROM main.sqlite_schema \
    WHERE name NOT LIKE 'sqlite\\_%' ESCAPE '\\'";

impl RevertScript<'_> {
    /// Writes the script, which `comment` identifies in the history. Returns what it does to the
    /// rows of each table.
    pub(super) fn write(
        &self,
        comment: &str,
        (tables, references): (&[ChangedTable<'_>], &References<'_>),
        findings: &mut Findings<'_>,
        out: &mut dyn Write,
    ) -> Result<Vec<Counts>, DiffError> {
        let names = tables.iter().map(|table| &*table.lower).chain(self.new_ids.tables());
        let unmerged = if findings.later.may_merge() { "" } else { UNMERGED_COMMENT };
        writeln!(out, "{comment}{}{unmerged}\n{BEGINNING}", tables_comment(names))?;
        let schema = format!("{SCHEMA} AND {}", user_objects::condition_sql());
        let seen =
            self.live.connection.query_row(&schema, [], |row| row.get_ref(0).map(literal_of))?;
        refuse_if(&format!("({schema}) IS NOT {seen}"), OUTDATED, out)?;
        let assumes = findings.options.has(Resolution::AssumeUnaffected);
        for (test, parent) in findings.restore.parent_guards.iter().filter(|_| !assumes) {
            let message = format!(
                "rows of the parent {parent} have changed since the preview, so an id may belong \
                 to another row (if ids are never reused, add --assume-unaffected)"
            );
            refuse_if(test, &message, out)?;
        }
        for kind in ["trigger", "view", "index"] {
            for object in self
                .live
                .objects
                .iter()
                .filter(|object| object.kind == kind && self.recreates(object))
            {
                writeln!(out, "DROP {kind} main.{};", quote_name(&object.name))?;
            }
        }
        self.new_ids.write(self.wrong, out)?;
        let mut staged = Vec::new();
        for (number, table) in tables.iter().enumerate() {
            let rows =
                staged.push_mut(TableRows::new(number, table, findings.needs_same_rows(), out)?);
            let folded =
                if findings.is_for_file { folded_columns(self, table)? } else { Vec::new() };
            findings
                .judge((number, table), &folded, &mut |slot, verdict| {
                    Ok(rows.push(slot, verdict, out)?)
                })
                .map_err(|error| error.in_table(&table.name))?;
            rows.flush(out)?;
            if findings.is_for_file && !assumes {
                self.blame_returned(rows, out)?;
            }
        }
        let checks = references.check(&findings.orphans, &staged, out)?;
        for difference in self.preview.tables().filter(|difference| difference.rows.is_none()) {
            self.change_index(&difference.name, out)
                .map_err(|error| error.in_table(&difference.name))?;
        }
        staged.iter().try_for_each(|rows| self.change_table(rows, out))?;
        self.write_dependents(out)?;
        out.write_all(&checks)?;
        writeln!(
            out,
            "INSERT INTO quorlite_refusals SELECT '{BLAMED}'||json_group_array(json_array(number,slot,reason,reference,value))
               FROM quorlite_conflicts HAVING count(*)>0;"
        )?;
        for (pragma, Number { old, new }) in &self.preview.pragmas {
            let is_changed = format!("(SELECT {pragma}<>{old} FROM pragma_{pragma})");
            refuse_if(&is_changed, &format!("{pragma} has been changed again"), out)?;
            writeln!(out, "PRAGMA {pragma}={new};")?;
        }
        self.rebuild_mirrors(tables, out)?;
        out.write_all(END.as_bytes())?;
        Ok(staged.into_iter().map(|rows| rows.counts).collect())
    }

    /// Whether the script drops an index, view or trigger, and recreates it if it should exist
    /// afterwards.
    fn recreates(&self, object: &SchemaObject) -> bool {
        let (plan, owner) = (self.preview, &object.owner);
        // A restored trigger must get its old position among the table's other triggers, so those
        // are recreated too.
        let is_restored = |object: &SchemaObject| {
            object.kind == "trigger"
                && object.owner == *owner
                && plan.replaces("trigger", &object.name)
        };
        plan.replaces(&object.kind, &object.name)
            || plan.replaces("table", owner)
            || plan.replaces("view", owner)
            || (object.kind == "trigger"
                && (plan.find("table", owner).is_some() || self.new_ids.changes(owner)))
            || (object.kind == "trigger" && self.old.objects.iter().any(is_restored))
    }

    /// Writes the statements that recreate the indexes, views and triggers.
    fn write_dependents(&self, out: &mut dyn Write) -> Result<(), DiffError> {
        let position = |schema: &FileSchema, object: &SchemaObject| {
            schema.objects.iter().position(|old| old.kind == object.kind && old.sql == object.sql)
        };
        // The firing order of triggers depends on the order of their creation. A trigger that is
        // out of its old order was created since, and so were all that follow it.
        let (mut last, mut objects) = (BTreeMap::new(), Vec::new());
        for (_, object) in
            self.result().filter(|(_, object)| object.kind != "table" && self.recreates(object))
        {
            let mut rank = position(self.old, object);
            if !self.preview.replaces(&object.kind, &object.name) {
                let last = last.entry((&object.kind, &object.owner)).or_insert(0);
                *last = position(self.wrong, object).filter(|at| at >= last).unwrap_or(usize::MAX);
                if *last == usize::MAX {
                    rank = None;
                }
            }
            objects.push((rank.unwrap_or(usize::MAX), object));
        }
        objects.sort_by_cached_key(|(rank, _)| *rank);
        for kind in ["index", "view", "trigger"] {
            for (_, object) in objects.iter().filter(|(_, object)| object.kind == kind) {
                writeln!(out, "{};", object.sql)?;
            }
        }
        Ok(())
    }
}
