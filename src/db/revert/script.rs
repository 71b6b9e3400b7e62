//! Puts the statements of a revert in order.
//!
//! The order is: check the schema; drop triggers, views and indexes; change the tables; fail if
//! anything conflicts; create indexes, views and triggers; rebuild full-text indexes.

use std::collections::BTreeMap;
use std::io::Write;

use super::error::{CONFLICTS, OUTDATED, RevertError};
use super::indexes::Indexes;
use super::plan::{LISTED_MAX, Script};
use super::rows::Work;
use crate::db::copies::dump::literal::quote_name;
use crate::db::diff::rows::literal_of;
use crate::db::diff::schema::{Element, Schema};
use crate::db::diff::{Change, Number};

/// Characters shown of a row's key. It is enough for a UUID or an email address.
const LABEL_CHARACTERS_MAX: usize = 60;

/// Only a trigger can raise an error in SQL. A row keeps the first conflict that is found for it.
const BEGINNING: &str = "\
PRAGMA foreign_keys=OFF;
BEGIN TRANSACTION;
CREATE TEMP TABLE quorlite_conflicts(name, label, why, UNIQUE(name, label));
CREATE TEMP TABLE quorlite_refusals(why);
CREATE TEMP TRIGGER quorlite_refuse BEFORE INSERT ON quorlite_refusals
  BEGIN SELECT RAISE(ABORT, new.why); END;";

/// Every definition. SQLite's own tables come and go with ANALYZE.
const SCHEMA: &str = "SELECT group_concat(sql, ';' ORDER BY sql) FROM main.sqlite_schema \
    WHERE name NOT LIKE 'sqlite\\_%' ESCAPE '\\'";

impl Script<'_> {
    pub(super) fn write(&self, out: &mut dyn Write) -> Result<(), RevertError> {
        let seen =
            self.live.connection.query_row(SCHEMA, [], |row| row.get_ref(0).map(literal_of))?;
        // The history shows the beginning of a script.
        writeln!(out, "/* revert of entry {} */\n{BEGINNING}", self.plan.entry)?;
        writeln!(
            out,
            "INSERT INTO quorlite_refusals SELECT '{OUTDATED}' WHERE ({SCHEMA}) IS NOT {seen};"
        )?;
        self.excuse_orphans(out)?;
        if !self.plan.trusts_parents {
            self.refuse_new_parents(out)?;
        }
        let indexes = Indexes::of(self);
        indexes.write_checks(out)?;
        for kind in ["trigger", "view", "index"] {
            for one in self.live.elements.iter().filter(|one| one.kind == kind && self.renews(one))
            {
                writeln!(out, "DROP {kind} main.{};", quote_name(&one.name))?;
            }
        }
        let followers = indexes.followers();
        followers.iter().try_for_each(|(_, sql)| writeln!(out, "{sql};"))?;
        self.write_tables(out)?;
        for (trigger, _) in followers {
            writeln!(out, "DROP TRIGGER main.{};", quote_name(&trigger.name))?;
        }
        self.refuse_orphans(out)?;
        for (pragma, Number { old, new }) in &self.plan.preview.pragmas {
            writeln!(
                out,
                "INSERT INTO quorlite_conflicts SELECT '{pragma}',NULL,'it has been changed'
                   FROM pragma_{pragma} WHERE {pragma}<>{old};
                 PRAGMA {pragma}={new};"
            )?;
        }
        writeln!(
            out,
            "INSERT INTO quorlite_refusals SELECT '{CONFLICTS}'||count(*)||' '||(
               SELECT json_group_array(json_array(name,substr(label,1,{LABEL_CHARACTERS_MAX}),why))
               FROM (SELECT * FROM quorlite_conflicts ORDER BY rowid LIMIT {LISTED_MAX}))
             FROM quorlite_conflicts HAVING count(*)>0;"
        )?;
        self.write_dependents(out)?;
        indexes.write_rebuilds(out)?;
        if self.plan.preview.differences.iter().any(|one| one.change() != Change::Changed) {
            self.write_probes(out)?;
        }
        Ok(writeln!(out, "COMMIT;")?)
    }

    /// Whether the script drops an index, view or trigger, and creates it if the result has it.
    fn renews(&self, element: &Element) -> bool {
        let (plan, owner) = (self.plan, &element.owner);
        // A trigger that comes back takes its old place among the others.
        let is_back = |one: &Element| {
            one.kind == "trigger" && one.owner == *owner && plan.replaces("trigger", &one.name)
        };
        plan.replaces(&element.kind, &element.name)
            || plan.replaces("table", owner)
            || plan.replaces("view", owner)
            || (element.kind == "trigger" && plan.find("table", owner).is_some())
            || (element.kind == "trigger" && plan.before.elements.iter().any(is_back))
    }

    fn write_tables(&self, out: &mut dyn Write) -> Result<(), RevertError> {
        for (number, table) in self.plan.tables().enumerate() {
            let (prefix, name) = (format!("quorlite_{number}"), literal_of(table.name.as_str()));
            let counts = |one: Option<&Element>| one.is_some_and(|it| it.has_word("autoincrement"));
            let own = format!("FROM main.sqlite_sequence WHERE name={name} COLLATE NOCASE");
            // Dropping the table forgets its counter, which must never fall.
            let counter = self.plan.before.counter(&table.name)?;
            writeln!(out, "CREATE TEMP TABLE {prefix}_counter AS SELECT {counter} seq;")?;
            let save = format!("INSERT INTO {prefix}_counter SELECT seq {own};");
            if counts(self.live.find("table", &table.name)) {
                writeln!(out, "{save}")?;
            }
            let mut work = Work { script: self, table: &table.name, prefix: prefix.clone(), out };
            if table.change() == Change::Changed { work.in_place() } else { work.anew() }?;
            if counts(self.resulting("table", &table.name).map(|(_, element)| element)) {
                writeln!(
                    out,
                    "{save} DELETE {own};
                     INSERT INTO main.sqlite_sequence SELECT {name},max(seq) FROM {prefix}_counter
                       HAVING max(seq)>0;"
                )?;
            }
        }
        Ok(())
    }

    fn write_dependents(&self, out: &mut dyn Write) -> Result<(), RevertError> {
        let place = |schema: &Schema, one: &Element| {
            schema.elements.iter().position(|old| old.kind == one.kind && old.sql == one.sql)
        };
        // Triggers fire in an order that follows from the order of their creation. One that is out
        // of its old order was created since, and so were all that follow it.
        let (mut last, mut elements) = (BTreeMap::new(), Vec::new());
        for (_, one) in self.result().filter(|(_, one)| one.kind != "table" && self.renews(one)) {
            let mut rank = place(&self.plan.before, one);
            if !self.plan.replaces(&one.kind, &one.name) {
                let last = last.entry((&one.kind, &one.owner)).or_insert(0);
                *last = place(&self.plan.after, one).filter(|at| at >= last).unwrap_or(usize::MAX);
                rank = rank.filter(|_| *last != usize::MAX);
            }
            elements.push((rank.unwrap_or(usize::MAX), one));
        }
        elements.sort_by_key(|(rank, _)| *rank);
        for kind in ["index", "view", "trigger"] {
            for (_, one) in elements.iter().filter(|(_, one)| one.kind == kind) {
                writeln!(out, "{};", one.sql)?;
            }
        }
        Ok(())
    }
}
