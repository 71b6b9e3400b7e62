//! Checks the rules that triggers enforce with RAISE, although triggers do not fire in the script
//! of a revert or restore.
//!
//! For example, a trigger may forbid a negative balance, and reverting a deposit after later
//! withdrawals would create one. A rule applies to a row only if the row passes it in the wanted
//! state (the state being restored), so that later writes are the cause of the violation. A trigger
//! that forbids every DELETE or every reversal therefore blocks nothing.
//!
//! In the SQL, `old` and `new` are the row before and after the script, as in the trigger.

use std::io::Write;

use rusqlite::params_from_iter;

use super::script::RevertScript;
use super::staging::{InsertBatch, TableShape, copy_rows, staged};
use crate::engine::compare::schema::{KeyPart, Trigger, WriteVerb};
use crate::engine::compare::{Change, DiffError, Purpose, rows};
use crate::engine::db::dump::literal::literal_of;

/// The rule of one trigger. All names are quoted.
struct TriggerRule<'r> {
    owner: &'r str,
    event: WriteVerb,
    shape: TableShape,
    /// The primary key, or else the row id.
    key: Vec<KeyPart>,
    /// A select list with everything that a trigger can read from a row `l`.
    list: &'static str,
    /// An SQL condition that holds if the trigger is fired.
    is_fired: String,
    /// An SQL condition that holds if the fired trigger raises an error.
    is_broken: String,
}

impl RevertScript<'_> {
    /// Stages the rows that the rules apply to, which must precede the script's changes to the
    /// tables. Returns the statements that record the conflicts after those changes.
    pub(super) fn stage_rules(&self, out: &mut dyn Write) -> Result<String, DiffError> {
        let mut checks = String::new();
        for (number, trigger) in self.live.triggers().enumerate() {
            let Some(rule) = self.rule_of(&trigger)? else { continue };
            let (stage, table) = (format!("quorlite_rule_{number}"), &rule.shape.name);
            let columns = staged("", rule.key.len()).join(",");
            writeln!(out, "CREATE TEMP TABLE {stage}({columns});")?;
            self.stage_passing(&rule, &stage, out)?;
            let staged_rows = |row: &str| {
                let key_match = rule.has_key(row, &staged("s.", rule.key.len()));
                format!("{stage} s CROSS JOIN main.{table} {row} ON {key_match}")
            };
            let rows = if rule.event == WriteVerb::Insert {
                format!("{} WHERE 1", staged_rows("new"))
            } else {
                let (list, rows) = (rule.list, staged_rows("l"));
                writeln!(out, "CREATE TEMP TABLE {stage}_old AS SELECT {list} FROM {rows};")?;
                rule.fired_rows(&format!("{stage}_old"))
            };
            let reason = format!(
                "the trigger {} forbids it because of later writes; if it is right, drop that \
                 trigger, try again, and create it anew",
                trigger.object.name
            );
            checks += &format!(
                "INSERT OR IGNORE INTO quorlite_conflicts SELECT {},{},{} FROM {rows} AND {};\n",
                literal_of(
                    self.live.find("table", rule.owner).map_or(rule.owner, |table| &table.name)
                ),
                rule.shape.label(&rule.shape.values(rule.row())),
                literal_of(reason.as_str()),
                rule.is_broken
            );
        }
        Ok(checks)
    }

    /// Returns `None` if the trigger has no rule that the script could break.
    fn rule_of<'r>(&self, trigger: &Trigger<'r>) -> Result<Option<TriggerRule<'r>>, DiffError> {
        let (preview, event, object) = (self.preview, trigger.event, trigger.object);
        let only_adds = preview.purpose == Purpose::Missing && event == WriteVerb::Insert;
        let is_in_place = preview
            .find("table", &object.owner)
            .is_some_and(|diff| diff.change() == Change::Changed);
        let (Some(raises), Some(table)) =
            (trigger.raises(), self.live.find("table", &object.owner))
        else {
            return Ok(None);
        };
        // A table that is restored whole from a backup has no later writes.
        if !is_in_place
            || preview.replaces("trigger", &object.name)
            || self.entry.is_none() && !only_adds
        {
            return Ok(None);
        }
        let shape = TableShape::read(self.live, table)?;
        let mut key = shape.key.clone();
        key.extend(shape.rowid.filter(|_| shape.key.is_empty()).map(KeyPart::plain));
        let has_rowid = self.live.has(&object.owner, &["rowid".to_owned()]);
        let list = if has_rowid { "l.*,l.rowid AS rowid" } else { "l.*" };
        let mut watched = trigger.watched_columns().unwrap_or_else(|| shape.columns.clone());
        watched.retain(|column| {
            let column = std::slice::from_ref(column);
            [self.wanted, self.seen, self.live]
                .iter()
                .all(|schema| schema.has(&object.owner, column))
        });
        let changes = watched.iter().map(|column| format!(" OR new.{column} IS NOT old.{column}"));
        let is_fired = format!("(0{})", changes.collect::<String>());
        let (owner, is_broken) = (object.owner.as_str(), raises);
        let mut rule = TriggerRule { owner, event, shape, key, list, is_fired, is_broken };
        if event == WriteVerb::Insert && trigger.is_before() {
            // A BEFORE INSERT trigger does not see its own row yet.
            rule.is_broken = format!(
                "EXISTS(WITH {0} AS NOT MATERIALIZED (SELECT {list} FROM main.{0} l WHERE NOT ({1}))
                   SELECT 1 WHERE {2})",
                rule.shape.name,
                rule.has_key("l", &rule.key_of("new")),
                rule.is_broken
            );
        }
        let sql = format!(
            "SELECT 1 FROM main.{0} old, main.{0} new WHERE {1}",
            rule.shape.name, rule.is_broken
        );
        Ok((!rule.key.is_empty() && self.live.connection.prepare(&sql).is_ok()).then_some(rule))
    }

    /// Stages the keys of the changed rows that pass the rule in the wanted state.
    fn stage_passing(
        &self,
        rule: &TriggerRule<'_>,
        stage: &str,
        out: &mut dyn Write,
    ) -> Result<(), DiffError> {
        let (wanted, table, row) = (self.wanted, &rule.shape.name, rule.row());
        let key = rule.key_of(row).join(",");
        let rows = if self.entry.is_some() {
            let among = self.seen.changed.condition(rule.owner, &format!("{row}."));
            format!("{} AND {among}", rule.fired_rows(&format!("other.{table}")))
        } else {
            let values = vec!["?".to_owned(); rule.key.len()];
            format!("main.{table} new WHERE {}", rule.has_key(row, &values))
        };
        // A rule that reads columns added since did not forbid anything in the wanted state.
        let queries = [rule.is_broken.as_str(), "0"]
            .map(|is_broken| format!("SELECT {key} FROM {rows} AND NOT {is_broken}"));
        let Some(query) = queries.iter().find(|sql| wanted.connection.prepare(sql).is_ok()) else {
            return Ok(());
        };
        if self.entry.is_some() {
            return copy_rows(wanted, query, stage, out);
        }
        let (Some(live), Some(file)) = self.preview.pair(rule.owner)? else { return Ok(()) };
        let (mut passes, mut batch) = (wanted.connection.prepare(query)?, InsertBatch::new(stage));
        let key: Vec<_> = rule.key.iter().map(|part| part.column.clone()).collect();
        rows::visit(&file, Some(&live), &key, |values, pair| {
            let key = params_from_iter(values.iter().copied());
            if pair.is_none() && passes.exists(key)? {
                batch.push(&values, out)?;
            }
            Ok(())
        })?;
        Ok(batch.finish(out)?)
    }
}

impl TriggerRule<'_> {
    /// Returns the alias of the row that fires the trigger.
    fn row(&self) -> &'static str {
        if self.event == WriteVerb::Delete { "old" } else { "new" }
    }

    fn key_of(&self, row: &str) -> Vec<String> {
        self.key.iter().map(|part| format!("{row}.{}", part.column)).collect()
    }

    fn has_key(&self, row: &str, values: &[String]) -> String {
        let test = |(part, value): (&KeyPart, &String)| {
            format!("{row}.{}={value}{}", part.column, part.collate)
        };
        self.key.iter().zip(values).map(test).collect::<Vec<_>>().join(" AND ")
    }

    /// Returns a FROM clause, ending in a WHERE clause, for the rows that fire the trigger when the
    /// table `before` changes into the table in `main`.
    fn fired_rows(&self, before: &str) -> String {
        let (old, new) = (format!("{before} old"), format!("main.{} new", self.shape.name));
        let [finds_old, finds_new] = [["old", "new"], ["new", "old"]]
            .map(|[row, other]| self.has_key(row, &self.key_of(other)));
        match self.event {
            WriteVerb::Insert => {
                format!("{new} WHERE NOT EXISTS(SELECT 1 FROM {old} WHERE {finds_old})")
            }
            WriteVerb::Update => format!("{old} JOIN {new} ON {finds_new} WHERE {}", self.is_fired),
            WriteVerb::Delete => {
                format!("{old} WHERE NOT EXISTS(SELECT 1 FROM {new} WHERE {finds_new})")
            }
        }
    }
}
