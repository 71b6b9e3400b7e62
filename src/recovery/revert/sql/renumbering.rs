//! Writes the statements of `--new-ids`, which move newer rows and their children to free ids.
//!
//! A revert cannot reinsert a deleted row while a newer row has its id. `taken_ids` finds those
//! rows and chooses their new ids. The statements here come first in the script, so the rest of the
//! script checks their result like any live data. No trigger runs. A child that referred to the id
//! while no parent had it belongs to the deleted row, and is not renumbered.

use std::io::{self, Write};

use rusqlite::types::ValueRef;

use super::indexes::IndexAction;
use super::later_rows::open_state;
use super::script::{RevertScript, fail_on_conflicts, refuse};
use super::staging::{InsertBatch, copy_rows, same, staged};
use super::taken_ids::{IdColumn, TakenIds};
use crate::engine::compare::DiffError;
use crate::engine::compare::schema::{FileSchema, WriteVerb, name_of};
use crate::engine::db::dump::RowStorage;
use crate::engine::db::dump::literal::quote_name;
use crate::engine::db::lexer::{Token, Tokens};

const BY_HAND: &str = "give the newer rows free ids yourself, and revert without --new-ids";

const ALTERED: &str = "it had children of the deleted rows, and was altered";

const NEW_ID_TAKEN: &str = "a row has just taken one of the new ids; pause its writer";

const EXPLICIT_ID: &str = "a later statement may have named the id of a deleted row, to save that row \
    again; if so, delete it, revert, and save it once more. If the rows under these ids are other \
    rows, add --skip-statements";

const UNDATED: &str = "only the undo log shows whether its later rows were meant for the deleted \
    parents; if all belong to the newer ones, add --skip-statements";

/// See [`TakenIds::last_free`].
type FreeIds<'f> = Option<&'f [(u64, String)]>;

impl RevertScript<'_> {
    pub(super) fn renumber(&self, out: &mut dyn Write) -> Result<(), DiffError> {
        let columns = || self.taken_ids.iter().flat_map(|taken| &taken.columns);
        let mut triggers: Vec<_> = self.live.triggers().map(|trigger| trigger.object).collect();
        triggers.retain(|trigger| columns().any(|id_column| id_column.table == trigger.owner));
        for trigger in &triggers {
            writeln!(out, "DROP TRIGGER main.{};", quote_name(&trigger.name))?;
        }
        for (number, taken) in self.taken_ids.iter().enumerate() {
            self.renumber_table(taken, &format!("quorlite_ids_{number}"), out)?;
        }
        Ok(triggers.iter().try_for_each(|trigger| writeln!(out, "{};", trigger.sql))?)
    }

    /// Writes the statements that move the newer rows of one table, and their children, to the new
    /// ids. `pairs` names the temporary table that maps each old id to its new one.
    fn renumber_table(
        &self,
        taken: &TakenIds,
        pairs: &str,
        out: &mut dyn Write,
    ) -> Result<(), DiffError> {
        writeln!(out, "CREATE TEMP TABLE {pairs}(old INTEGER PRIMARY KEY,new INTEGER);")?;
        let mut batch = InsertBatch::new(pairs);
        for pair in taken.pairs() {
            batch.push(&[pair.old, pair.new].map(ValueRef::Integer), out)?;
        }
        batch.finish(out)?;
        let has_new = |IdColumn { table, column, .. }: &IdColumn| {
            format!("EXISTS(SELECT 1 FROM main.{} h WHERE h.{column}=p.new)", quote_name(table))
        };
        let test = format!("SELECT 1 FROM {pairs} p WHERE {}", has_new(&taken.columns[0]));
        refuse(&taken.table, NEW_ID_TAKEN, &test, out)?;
        self.refuse_renamed_children(taken, out)?;
        let Some(entry) = self.entry else { return Ok(()) };
        if !self.options.skip_statements && taken.may_be_explicit(entry, self.live)? {
            refuse(&taken.table, EXPLICIT_ID, "1", out)?;
        }
        fail_on_conflicts(out)?;
        let free = if taken.columns.len() > 1 { taken.last_free(&entry.rows) } else { None };
        for (number, holder) in taken.columns.iter().enumerate() {
            let (table, column) = (quote_name(&holder.table), &holder.column);
            let mut test = format!("p.old=l.{column}");
            if let Some(parent) = holder.parent {
                let stage = format!("{pairs}_{number}");
                let stays = self.was_orphan(holder, taken, free.as_deref(), &stage, out)?;
                test += &format!(" AND {} AND NOT {stays}", has_new(&taken.columns[parent]));
            }
            let moves = format!("SELECT 1 FROM main.{table} l, {pairs} p WHERE {test}");
            if holder.parent.is_some() && free.is_none() && !self.options.skip_statements {
                refuse(&holder.table, UNDATED, &moves, out)?;
            }
            self.refuse_copies(holder, taken, &moves, out)?;
            writeln!(
                out,
                "UPDATE OR ABORT main.{table} AS l SET {column}=p.new FROM {pairs} p WHERE {test};"
            )?;
        }
        Ok(())
    }

    /// Returns an SQL condition that holds if the child row `l` referred to its id before the newer
    /// parent existed.
    fn was_orphan(
        &self,
        holder: &IdColumn,
        taken: &TakenIds,
        free: FreeIds<'_>,
        stage: &str,
        out: &mut dyn Write,
    ) -> Result<String, DiffError> {
        let (table, mut columns) = (&holder.table, vec![holder.column.clone()]);
        let Some(now) = self.live.table(table)? else { return Ok("0".to_owned()) };
        columns.extend(now.key.iter().map(|part| part.column.clone()));
        // Only the keys of the reverted entry's own rows are known to contain no NULL.
        let rows = holder.rows_with(&taken.old_ids());
        let nulls = format!("SELECT 1 FROM {rows} AND ({} ISNULL)", columns.join(" ISNULL OR "));
        let has_key = !now.key.is_empty() && !now.connection.prepare(&nulls)?.exists([])?;
        if !has_key {
            columns = now.columns;
        }
        let names = staged("", columns.len());
        let values: Vec<_> = columns.iter().map(|column| format!("l.{column}")).collect();
        writeln!(
            out,
            "CREATE TEMP TABLE {stage}({0}); CREATE INDEX temp.{stage}_key ON {stage}({0});",
            names.join(",")
        )?;
        let mut copy = |then: &FileSchema, ids: &str| -> Result<(), DiffError> {
            let rows = holder.rows_with(ids);
            if then.has(table, &columns) {
                copy_rows(then, &format!("SELECT {} FROM {rows}", values.join(",")), stage, out)?;
            } else if then.has(table, std::slice::from_ref(&holder.column))
                && then.connection.prepare(&format!("SELECT 1 FROM {rows}"))?.exists([])?
            {
                refuse(table, &format!("{ALTERED}; {BY_HAND}"), "1", out)?;
            }
            Ok(())
        };
        match free.zip(self.entry.and_then(|entry| entry.rows.undo_log.as_ref())) {
            Some((free, past)) => {
                for (entry, ids) in free {
                    let then = open_state(past.state(*entry).map_err(io::Error::other)?);
                    let lost = || io::Error::other("the undo log cannot be read");
                    copy(&then.ok_or_else(lost)?, ids)?;
                }
            }
            None => copy(self.seen, &taken.old_ids())?,
        }
        let was_orphan = format!("EXISTS(SELECT 1 FROM {stage} WHERE {})", same(&names, &values));
        if !has_key {
            let reason = format!(
                "without a key, its old rows cannot be distinguished from newer ones; \
                    {BY_HAND}"
            );
            let remaining = format!("SELECT count(*) FROM {rows} AND {was_orphan}");
            refuse(table, &reason, &format!("SELECT count(*)<>({remaining}) FROM {stage}"), out)?;
        }
        Ok(was_orphan)
    }

    /// Refuses if a column with old children was renamed, because they would be mistaken for
    /// children of the newer rows.
    fn refuse_renamed_children(
        &self,
        taken: &TakenIds,
        out: &mut dyn Write,
    ) -> Result<(), DiffError> {
        for then in IdColumn::all(self.seen, &taken.table)? {
            let orphans = format!("SELECT 1 FROM {}", then.rows_with(&taken.old_ids()));
            if !taken.columns.iter().any(|now| now.is(&then.table, &then.column))
                && self.seen.connection.prepare(&orphans)?.exists([])?
            {
                let reason = format!("{ALTERED}; {BY_HAND}");
                refuse(&then.table, &reason, "1", out)?;
            }
        }
        Ok(())
    }

    /// Refuses if the SQL condition `moves` holds, and a trigger or a full-text index has copied
    /// the id to a column that would not be renumbered.
    fn refuse_copies(
        &self,
        holder: &IdColumn,
        taken: &TakenIds,
        moves: &str,
        out: &mut dyn Write,
    ) -> io::Result<()> {
        let key = self.live.columns(&holder.table, "pk").unwrap_or_default();
        let is_row_id = matches!(&key[..], [only] if only.eq_ignore_ascii_case(&holder.column));
        let is_id = |token: &Token<'_>| {
            name_of(token).is_some_and(|name| quote_name(&name) == holder.column)
                || is_row_id && ["rowid", "oid", "_rowid_"].iter().any(|alias| token.is_word(alias))
        };
        let mut copies = Vec::new();
        for trigger in self.live.triggers().filter(|trigger| trigger.object.owner == holder.table) {
            for step in &trigger.steps {
                if step.verb == WriteVerb::Insert && step.rest.iter().any(is_id) {
                    if !taken.columns.iter().any(|id_column| id_column.table == step.target) {
                        copies.push(step.target.clone());
                    }
                } else if step.assignments().iter().any(|assignment| {
                    let column = quote_name(&assignment.column);
                    matches!(assignment.value, [row, _, name] if row.is_word("new") && is_id(name))
                        && !taken
                            .columns
                            .iter()
                            .any(|id_column| id_column.is(&step.target, &column))
                }) {
                    copies.push(step.target.clone());
                }
            }
        }
        for (index, action) in &self.indexes {
            if matches!(action, IndexAction::Rebuild | IndexAction::TestAndRebuild) {
                copies.retain(|table| *table != index.owner);
            } else if let RowStorage::External(content) = index.storage()
                && content.eq_ignore_ascii_case(&holder.table)
                && (is_row_id || Tokens::of(&index.sql).any(|token| is_id(&token)))
            {
                copies.push(index.owner.clone());
            }
        }
        let reason = format!("it holds ids of {} without a foreign key; {BY_HAND}", taken.table);
        copies.iter().try_for_each(|table| refuse(table, &reason, moves, out))
    }
}
