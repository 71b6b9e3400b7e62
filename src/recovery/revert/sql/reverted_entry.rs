//! The log entry being reverted, with everything that is known about the writes since.
//!
//! The revert script can check rows itself, but not facts that come from the history, such as
//! "later statements only added to this column". While the script is generated, each such fact is
//! recorded as an `Assumption`. When more writes arrive, `confirms` checks the assumptions again,
//! which shows whether the script is still valid. `seen` is the database state just after the
//! entry.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use super::hidden::{HiddenWrites, MatchedRows, Origins, TableChanges};
use super::later_rows::{LaterRows, ReusedKeys, is_primary_key};
use super::later_writes::{KeyReuse, LaterWrites};
use super::staging::same;
use super::taken_ids::NewId;
use super::target::RevertTarget;
use crate::engine::compare::schema::{FileSchema, Formula, SchemaObject};

/// The entry, request or range of entries being reverted.
pub(super) struct RevertedEntry {
    /// The Raft index of the entry, or of the last entry of a range.
    pub(super) number: u64,
    /// The first entry of a reverted range, which ends at `number`. Equals `number` for a single
    /// entry.
    pub(super) first: u64,
    /// `None` if all requests of the entry are reverted.
    pub(super) request: Option<usize>,
    /// What the later statements may have done, according to their SQL.
    pub(super) later: LaterWrites,
    /// What the later entries have done to rows, according to the undo log.
    pub(super) rows: LaterRows,
    /// The reused keys among the entry's own rows, for the tables that were checked in the undo
    /// log.
    pub(super) reused: BTreeMap<String, ReusedKeys>,
    /// The later statements with a subquery, rewritten so that they can be replayed.
    pub(super) matched: MatchedRows,
    pub(super) table_changes: Vec<TableChanges>,
    /// The later statements that changed nothing because the entry had already done their work.
    pub(super) hidden: HiddenWrites,
    /// The assumptions that were recorded while the script was generated.
    pub(super) assumed: RefCell<Vec<Assumption>>,
    pub(super) new_ids: RefCell<Vec<NewId>>,
}

/// A fact from the later statements so far that the script relies on but cannot check itself.
/// Column names are quoted.
pub(super) enum Assumption {
    /// Later statements have only added to the column.
    Sum { table: String, column: String, key: Vec<String> },
    /// The later values of the column still have these origins.
    Origins { table: String, column: String, key: Vec<String>, origins: Origins },
    /// The reuse of the table's keys goes no further than `reuse`.
    Keys { table: SchemaObject, key: Vec<String>, reuse: KeyReuse },
    /// Exactly these keys of the entry's own rows were reused.
    Reused { table: String, keys: ReusedKeys },
    /// Exactly these keys of a parent table were reused.
    ReusedParents { table: String, keys: ReusedKeys },
    /// Of the keys that the entry freed, exactly these were taken and released again by newer rows.
    Borrowed { table: SchemaObject, key: Vec<String>, keys: ReusedKeys },
    /// The undo log shows no reused key in the table.
    SameRows { table: String },
    /// The entry's rows have kept their keys; see `HiddenWrites::traced`.
    Traced { table: String },
}

impl RevertedEntry {
    pub(super) fn target(&self) -> RevertTarget {
        RevertTarget { first: self.first, last: self.number, request: self.request }
    }

    /// Whether an assumption still holds for the later writes that are known now.
    pub(super) fn confirms(&self, assumed: &Assumption, seen: &FileSchema) -> bool {
        match assumed {
            Assumption::Sum { table, column, key } => {
                let (formulas, is_complete) = self.later_formulas(table, column, key);
                is_complete && formulas.iter().all(|formula| *formula == Formula::Sum)
            }
            Assumption::Origins { table, column, key, origins } => {
                self.origins(table, column, key) == *origins
            }
            Assumption::Keys { table, key, reuse } => {
                self.later.reuse(table, key, &[seen]) <= *reuse
                    || is_primary_key(seen, &table.name, key)
                        && self.rows.has_same_rows(seen, &table.name)
            }
            Assumption::Reused { table, keys } => self.reused.get(table) == Some(keys),
            Assumption::ReusedParents { table, keys } => {
                self.rows.reused_keys(seen, table, "1").as_ref() == Some(keys)
            }
            Assumption::Borrowed { table, key, keys } => {
                self.borrowed_keys(seen, table, key).as_ref() == Some(keys)
            }
            Assumption::SameRows { table } => self.rows.has_same_rows(seen, table),
            Assumption::Traced { table } => self.hidden.traced.contains(table),
        }
    }

    /// Returns the values of the quoted columns `key` that the entry freed, and that a newer row
    /// has taken and released again. Returns `None` if the history is inconclusive.
    pub(super) fn borrowed_keys(
        &self,
        seen: &FileSchema,
        table: &SchemaObject,
        key: &[String],
    ) -> Option<ReusedKeys> {
        if self.later.reuse(table, key, &[seen]) == KeyReuse::None {
            return Some(ReusedKeys::default());
        }
        is_primary_key(seen, &table.name, key)
            .then(|| self.rows.borrowed_keys(seen, &table.name))?
    }

    /// Like [`LaterWrites::formulas`], but also considers generated columns and views. For
    /// example, `SET qty = qty - 1 WHERE free > 0` is no plain addition if `free` depends on `qty`.
    pub(super) fn later_formulas(
        &self,
        table: &str,
        column: &str,
        key: &[String],
    ) -> (BTreeSet<Formula>, bool) {
        let (mut formulas, is_complete) = self.later.formulas(table, column, key);
        let own = column.to_ascii_lowercase();
        let mut tables = self.table_changes.iter();
        if let Some(changes) = tables.find(|changes| changes.table.eq_ignore_ascii_case(table))
            && self.later.sum_inputs(table, column).any(|name| changes.is_computed_from(name, &own))
        {
            formulas.insert(Formula::OldValue);
        }
        (formulas, is_complete)
    }

    /// Whether a later value of a quoted column was computed from both the clock and a value of the
    /// entry, as in `state = iif(due < date(), 'late', 'ok')`. Unlike a timestamp, such a value may
    /// be wrong.
    pub(super) fn has_fed_clock_value(&self, table: &str, column: &str) -> bool {
        let mut tables = self.table_changes.iter();
        tables.find(|changes| changes.table.eq_ignore_ascii_case(table)).is_some_and(|changes| {
            self.later.clock_inputs(table, column).any(|name| changes.changed.contains(name))
        })
    }

    /// Returns where the later values of a column come from, considering only statements and not
    /// triggers. `column` and `key` are quoted.
    pub(super) fn origins(&self, table: &str, column: &str, key: &[String]) -> Origins {
        let (formulas, is_complete) = self.later_formulas(table, column, key);
        let name = (table.to_ascii_lowercase(), column.to_ascii_lowercase());
        let replayed = self.hidden.replayed.get(&name);
        let may_depend = formulas.contains(&Formula::Sum)
            || formulas.contains(&Formula::OldValue)
            || replayed.is_some_and(|replay| replay.depends_on_entry);
        let changes = self.table_changes.iter().find(|changes| changes.table == name.0);
        if !may_depend || changes.is_some_and(|changes| !changes.changed.contains(&name.1)) {
            return Origins::Set;
        }
        match replayed.and_then(|replay| replay.rows.clone()) {
            Some(rows) if is_complete => Origins::ByRow(rows),
            Some(_) | None => Origins::Unknown,
        }
    }

    /// Checks the undo log for each table in which, according to the statements, keys of the
    /// entry's rows may have been reused. `seen` must have the state before the entry attached.
    pub(super) fn find_reused_keys(&mut self, seen: &FileSchema) {
        self.reused.clear();
        for changes in &self.table_changes {
            let TableChanges { table, shape, changed, can_replay, .. } = changes;
            let key: Vec<_> = shape.key.iter().map(|part| part.column.clone()).collect();
            let is_clear = |object: &SchemaObject| {
                self.later.reuse(object, &key, &[seen]).is_ruled_out(object)
            };
            let has_rows = !changed.is_empty() || changes.has_new_rows();
            if !has_rows || !can_replay || seen.find("table", table).is_none_or(is_clear) {
                continue;
            }
            let values = shape.values("s");
            let is_own = format!(
                "NOT EXISTS(SELECT 1 FROM other.{} l WHERE {} AND {})",
                shape.name,
                shape.has_key(&values),
                same(&values, &shape.values("l"))
            );
            if let Some(keys) = self.rows.reused_keys(seen, table, &is_own) {
                self.later.unreplaced.extend(keys.is_empty().then(|| table.clone()));
                self.reused.insert(table.clone(), keys);
            }
        }
    }
}
