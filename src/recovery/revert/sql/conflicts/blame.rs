//! Marks the rows that caused a failed dry run as excluded from the revert.
//!
//! Each round of `--conflicts` calls `RowLedger::blame`, which gives a reason to those rows of the
//! ledger (the list of all changed rows) that the failure points to. It excludes as little as
//! possible: first the individual *suspects* that the script reported, and only if that adds
//! nothing, the whole tables and the schema definitions that the conflicts mention.

use rusqlite::types::ValueRef;

use super::super::error::{RevertConflict, RevertError};
use super::super::plan::RevertPlan;
use super::ledger::{LedgerTable, RowLedger};
use super::triggers::TriggerEffect;
use crate::engine::compare::{Change, Comparison};
use crate::engine::db::dump::literal::quote_name;

const CREATE: &str = "DROP TABLE IF EXISTS temp.quorlite_suspects;
CREATE TEMP TABLE quorlite_suspects(name COLLATE NOCASE,version,expression,label,why);
CREATE INDEX temp.quorlite_labels ON quorlite_suspects(name,version,expression,label)";

/// An SQL expression for a suspect's reason, without the advice that follows the semicolon.
const REASON: &str = "substr(s.why,1,instr(s.why||'; ','; ')-1)";

const SAME_TABLE: &str = "its whole table stays, because of this conflict: ";
const REUSED: &str = "it differs from the file's, and may be a newer row with a reused key";

impl RowLedger {
    /// Excludes the rows that caused `failure`. Returns whether anything was newly excluded.
    pub(super) fn blame(
        &mut self,
        plan: &RevertPlan,
        effects: &[TriggerEffect],
        failure: &RevertError,
    ) -> Result<bool, RevertError> {
        if let Some((name, key)) = &plan.reused_from
            && let Some(LedgerTable { list, .. }) = self.find(name)
        {
            let rows = format!("reason ISNULL AND has_old AND has_wrong AND c0>={key}");
            return Ok(self
                .connection
                .execute(&format!("UPDATE {list} SET reason=? WHERE {rows}"), [REUSED])?
                > 0);
        }
        self.read_suspects(plan, failure)?;
        // Excluding a derived row also excludes its source rows, so the other tables are tried
        // first, in case they explain all conflicts.
        let (derived, others): (Vec<_>, Vec<_>) = self.tables.iter().partition(|table| {
            effects.iter().any(|effect| {
                effect.link.is_none() && effect.target.eq_ignore_ascii_case(&table.name)
            })
        });
        for tables in [others, derived] {
            let excluded = tables.into_iter().map(|table| self.exclude_suspects(table));
            if excluded.sum::<rusqlite::Result<usize>>()? > 0 {
                return Ok(true);
            }
        }
        if matches!(failure, RevertError::Hidden(_)) {
            return Ok(false);
        }
        self.exclude_objects(&plan.preview)
    }

    /// Fills the temporary table `quorlite_suspects` with the rows that may have caused `failure`:
    /// those that the script reported (which are taken out of `plan`), and those that uncertain
    /// later statements have written.
    fn read_suspects(&self, plan: &RevertPlan, failure: &RevertError) -> Result<(), RevertError> {
        let transaction = self.connection.unchecked_transaction()?;
        self.connection.execute_batch(CREATE)?;
        let sql = "INSERT INTO quorlite_suspects VALUES(?,NULL,NULL,?,?)";
        let mut by_key = self.connection.prepare(sql)?;
        if let Some(list) = plan.suspects.take() {
            let sql = "INSERT INTO quorlite_suspects VALUES(?1->>0,?1->>1,?1->>2,?1->>3,?1->>4)";
            let mut insert = self.connection.prepare(sql)?;
            list.visit(|line| -> Result<(), RevertError> {
                Ok(insert.execute([ValueRef::Text(line)]).map(drop)?)
            })?;
        } else if let RevertError::Conflicts { first, .. } = failure {
            for RevertConflict { name, row, why: reason } in first {
                by_key.execute((name, row, reason))?;
            }
        }
        if let (Some(entry), Err(_)) = (&plan.entry, plan.check_hidden()) {
            for (table, reason, labels) in &entry.hidden.conflicting {
                let sql = "INSERT INTO quorlite_suspects SELECT ?,NULL,NULL,value,? FROM temp.json_each(?)";
                self.connection.execute(sql, (table, reason, ValueRef::Text(labels)))?;
            }
        }
        Ok(transaction.commit()?)
    }

    fn exclude_suspects(&self, table: &LedgerTable) -> rusqlite::Result<usize> {
        let sql = "SELECT DISTINCT version,expression FROM quorlite_suspects WHERE name=? AND label NOTNULL ORDER BY 1";
        let mut select = self.connection.prepare(sql)?;
        let kinds = select.query_map([&table.name], |row| row.try_into())?;
        let kinds: Vec<(Option<u8>, Option<String>)> = kinds.collect::<Result<_, _>>()?;
        let (key, mut count) = (table.shape.label(&table.shape.values("l")), 0);
        for (only, expression) in &kinds {
            for version in
                table.versions().filter(|version| only.is_none_or(|only| only == *version as u8))
            {
                let rows =
                    format!("{} CROSS JOIN quorlite_suspects s", table.joined("r", version, "l"));
                let label = expression.as_ref().unwrap_or(&key);
                let test = format!(
                    "s.name=? AND s.version IS ? AND s.expression IS ? AND s.label={label}"
                );
                // Preparing fails if a column had another name in that version. The next step then
                // excludes the whole table.
                if let Ok(mut exclude) =
                    self.connection.prepare(&self.exclude_sql(table, REASON, &rows, &test))
                {
                    count += exclude.execute((&table.name, only, expression))?;
                }
            }
        }
        Ok(count)
    }

    /// Excludes the whole tables that the conflicts mention, and the conflicting indexes, views and
    /// triggers that would be recreated. `preview` is the difference that the revert applies.
    /// Returns whether anything was newly excluded.
    fn exclude_objects(&mut self, preview: &Comparison) -> Result<bool, RevertError> {
        let sql = format!("SELECT name,{REASON} FROM quorlite_suspects s GROUP BY name");
        let objects: Vec<(String, String)> = self
            .connection
            .prepare(&sql)?
            .query_map([], |row| row.try_into())?
            .collect::<Result<_, _>>()?;
        let before = self.count()?;
        for (name, reason) in objects {
            let mut returning =
                preview.differences.iter().filter(|diff| diff.change() == Change::Added);
            if let Some(difference) =
                returning.find(|diff| diff.kind != "table" && diff.name == name)
            {
                self.connection.execute_batch(&format!(
                    "DROP {} IF EXISTS main.{1}; DROP TRIGGER IF EXISTS temp.{1}",
                    difference.kind,
                    quote_name(&name)
                ))?;
                self.definitions.push([
                    name,
                    difference.new_sql.clone().unwrap_or_default(),
                    reason,
                ]);
                continue;
            }
            let owner = preview.old.find("trigger", &name).map_or(&name, |trigger| &trigger.owner);
            if let Some(table) = self.find(owner) {
                self.exclude_table(table, &format!("{SAME_TABLE}{reason}"))?;
            }
        }
        Ok(self.count()? > before)
    }
}
