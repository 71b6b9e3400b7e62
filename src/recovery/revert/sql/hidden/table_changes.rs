//! Summarises what a reverted entry did to one table, and which later statements that may hide.
//!
//! A later statement is *hidden* if the entry masked its effect, for example because the entry had
//! already set the same value or deleted the rows that it would have matched. The checks here look
//! only at a statement's tokens, and err towards "may be hidden". `replay` then runs those
//! statements to find out.

use std::collections::{BTreeMap, BTreeSet};

use super::super::staging::{TableShape, same};
use crate::engine::compare::schema::{
    Formula, SchemaObject, WriteStatement, WriteVerb, name_of, top_level,
};
use crate::engine::compare::{Change, Comparison};
use crate::engine::db::dump::RowStorage;
use crate::engine::db::dump::literal::quote_name;
use crate::engine::db::lexer::{Kind, Token};

/// Quoted column names, in lower case.
pub(super) type ColumnSet = BTreeSet<String>;

/// The changes of an entry to a table that exists before and after it.
pub(in crate::recovery::revert::sql) struct TableChanges {
    /// The table's name, in lower case.
    pub(in crate::recovery::revert::sql) table: String,
    /// The columns and the key that both states have.
    pub(in crate::recovery::revert::sql) shape: TableShape,
    /// The columns that differ in at least one row that exists in both states.
    pub(in crate::recovery::revert::sql) changed: ColumnSet,
    /// In a table without a key, an updated row counts as both deleted and inserted.
    pub(super) has_deleted: bool,
    pub(super) has_inserted: bool,
    /// The generated columns, which may depend on any other column.
    pub(super) generated: ColumnSet,
    /// The names that each generated column, and each view of this table, reads.
    indirect_inputs: BTreeMap<String, ColumnSet>,
    /// The columns of the primary key and of the foreign keys.
    pub(super) keys: ColumnSet,
    /// Whether the table's definition has an ON CONFLICT clause.
    pub(super) resolves_conflicts: bool,
    /// Whether one temporary table can represent the table in both states.
    pub(in crate::recovery::revert::sql) can_replay: bool,
}

/// Whether a statement matched any row.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RowsMatched {
    None,
    Perhaps,
}

impl TableChanges {
    /// Summarises every table that the entry changed. Each state of `preview` must have the other
    /// attached.
    pub(in crate::recovery::revert::sql) fn all(
        preview: &Comparison,
    ) -> rusqlite::Result<Vec<Self>> {
        let mut all = Vec::new();
        for table in preview.tables() {
            if let [Some(after), Some(before)] = preview.sides("table", &table.name)
                && [after, before].iter().all(|side| side.storage() == RowStorage::Internal)
            {
                all.extend(Self::read(preview, [before, after], table.change())?);
            }
        }
        Ok(all)
    }

    fn read(
        preview: &Comparison,
        [before, after]: [&SchemaObject; 2],
        change: Change,
    ) -> rusqlite::Result<Option<Self>> {
        let (wanted, seen) = (&preview.new, &preview.old);
        let (old, mut shape) = (TableShape::read(wanted, before)?, TableShape::read(seen, after)?);
        if !old.key.iter().map(|part| &part.column).eq(shape.key.iter().map(|part| &part.column)) {
            shape.key.clear();
        }
        shape.rowid.take_if(|id| old.rowid != Some(*id));
        shape.columns.retain(|column| old.position(column).is_some());
        if shape.columns.is_empty() {
            return Ok(None);
        }
        let lower = |columns: Vec<String>| {
            columns.iter().map(|column| column.to_ascii_lowercase()).collect()
        };
        let mut keys = seen.columns(&after.name, "pk")?;
        keys.extend(seen.foreign_keys(&after.name)?.into_iter().flat_map(|link| link.from));
        let has_ids = !shape.key.is_empty() || shape.rowid.is_some();
        let generated: ColumnSet = lower(seen.columns(&after.name, "hidden > 1")?);
        let with_inputs =
            |column: &String| (column.clone(), seen.indirect_reads(&after.name, [column.clone()]));
        let views = seen.objects.iter().filter(|object| object.kind == "view");
        let views = views.map(|view| with_inputs(&quote_name(&view.owner)));
        let views = views.filter(|(_, inputs)| inputs.contains(&quote_name(&after.owner)));
        let mut changes = Self {
            table: after.owner.clone(),
            changed: ColumnSet::new(),
            has_deleted: false,
            has_inserted: false,
            indirect_inputs: generated.iter().map(with_inputs).chain(views).collect(),
            generated,
            keys: lower(keys),
            resolves_conflicts: after.has_word("conflict"),
            can_replay: change == Change::Changed && after.module.is_none() && has_ids,
            shape,
        };
        changes.compare(preview)?;
        Ok(Some(changes))
    }

    /// Compares the table's rows in the two states, and sets `has_deleted`, `has_inserted` and
    /// `changed`.
    fn compare(&mut self, preview: &Comparison) -> rusqlite::Result<()> {
        let (shape, wanted, seen) = (&self.shape, &preview.new, &preview.old);
        if shape.key.is_empty() {
            self.has_deleted = shape.has_differing_rows(wanted)?;
            self.has_inserted = shape.has_differing_rows(seen)?;
            return Ok(());
        }
        let (name, has_key) = (&shape.name, shape.has_key(&shape.values("s")));
        let (among, order) = (shape.may_differ(), shape.in_order());
        let unmatched = format!(
            "SELECT 1 FROM main.{name} s {order}
             WHERE {among} AND NOT EXISTS(SELECT 1 FROM other.{name} l WHERE {has_key})"
        );
        self.has_deleted = wanted.connection.prepare(&unmatched)?.exists([])?;
        self.has_inserted = seen.connection.prepare(&unmatched)?.exists([])?;
        let differs = |column| {
            format!("total(NOT {})>0", same(&[format!("s.{column}")], &[format!("l.{column}")]))
        };
        let list = shape.columns.iter().map(differs).collect::<Vec<_>>().join(",");
        let sql = format!(
            "SELECT {list} FROM main.{name} s {order} CROSS JOIN other.{name} l ON {has_key}
             WHERE {among}"
        );
        seen.connection.query_row(&sql, [], |row| {
            for (at, column) in shape.columns.iter().enumerate() {
                if row.get(at)? {
                    self.changed.insert(column.to_ascii_lowercase());
                }
            }
            Ok(())
        })
    }

    /// Whether the entry has inserted rows, and none of them can be an old row under a new key.
    pub(in crate::recovery::revert::sql) fn has_new_rows(&self) -> bool {
        self.has_inserted && !self.has_deleted
    }

    /// Whether the rows that kept their keys also kept their values in these quoted columns.
    pub(in crate::recovery::revert::sql) fn preserves_columns(&self, columns: &[String]) -> bool {
        let mut columns = columns.iter().map(|column| column.to_ascii_lowercase());
        self.can_replay
            && !self.shape.key.is_empty()
            && !columns
                .any(|column| self.changed.contains(&column) || self.generated.contains(&column))
    }

    /// Whether `step` is a plain INSERT, which fails on a conflicting row. Its effect is therefore
    /// always visible.
    pub(super) fn only_adds(&self, step: &WriteStatement<'_>) -> bool {
        let has_condition = ["CONFLICT", "WHERE", "EXCEPT"].iter().any(|word| step.has_word(word));
        step.verb == WriteVerb::Insert && !(self.replaces(step) || step.ignores || has_condition)
    }

    fn replaces(&self, step: &WriteStatement<'_>) -> bool {
        step.verb == WriteVerb::Insert && (step.replaces || self.resolves_conflicts)
    }

    /// Returns the columns that a statement may write in an existing row.
    pub(super) fn written(&self, step: &WriteStatement<'_>) -> ColumnSet {
        if self.replaces(step) {
            return self.shape.columns.iter().map(|column| column.to_ascii_lowercase()).collect();
        }
        step.assignments().iter().map(|assignment| quote_name(&assignment.column)).collect()
    }

    /// Returns the written columns that the entry also changed. Additions are omitted, because
    /// their effect remains visible.
    pub(super) fn set_again(&self, step: &WriteStatement<'_>) -> ColumnSet {
        let mut set = &self.written(step) & &self.changed;
        for assignment in
            step.assignments().iter().filter(|assignment| assignment.formula() == Formula::Sum)
        {
            let column = quote_name(&assignment.column);
            if !assignment.reads().any(|name| self.is_computed_from(&quote_name(&name), &column)) {
                set.remove(&column);
            }
        }
        set
    }

    /// Whether `name` is a generated column or a view that depends on `column`.
    pub(in crate::recovery::revert::sql) fn is_computed_from(
        &self,
        name: &str,
        column: &str,
    ) -> bool {
        self.indirect_inputs.get(name).is_some_and(|inputs| inputs.contains(column))
    }

    /// Whether the statement may write a whole row back as it was read. A corrected version of the
    /// mistake would instead set only the entry's columns.
    pub(super) fn may_save_row(&self, step: &WriteStatement<'_>) -> bool {
        let (written, others) =
            (self.written(step), self.shape.columns.len() - self.shape.key.len());
        !self.set_again(step).is_empty()
            && (!written.is_subset(&self.changed) || written.len() >= others.max(2))
    }

    /// Returns the number of keys that a statement lists, if its whole filter is like `id = 1` or
    /// `id IN (1, 2)`.
    pub(super) fn keys_named_by(&self, step: &WriteStatement<'_>) -> Option<u64> {
        let start = top_level(&step.rest).find(|at| step.rest[*at].is_word("WHERE"))?;
        let mut filter = step.rest[start + 1..].split(|token| token.is_word("RETURNING")).next()?;
        while let [_, dot, rest @ ..] = filter
            && dot.is_sign(".")
        {
            filter = rest;
        }
        let ([id], [column, test, list @ ..]) = (&self.shape.key[..], filter) else { return None };
        let is_value = |token: &&Token<'_>| token.kind == Kind::Value;
        let is_plain = step.verb != WriteVerb::Insert
            && !has_query(&step.rest)
            && quote_name(&name_of(column)?).eq_ignore_ascii_case(&id.column)
            && (test.is_sign("=") || test.is_word("IN"))
            && list.iter().all(|token| is_value(&token) || ["(", ",", ")"].contains(&token.text));
        is_plain.then(|| list.iter().filter(is_value).count() as u64)
    }

    /// Whether these tokens may read one of the `columns`.
    pub(super) fn reads(&self, tokens: &[Token<'_>], columns: &ColumnSet) -> bool {
        let is_read = |name: String| columns.contains(&name) || self.generated.contains(&name);
        !columns.is_empty() && names(tokens).any(is_read)
    }

    /// Whether the statement may have had an effect on the entry's rows that the entry hides.
    pub(super) fn may_hide(&self, step: &WriteStatement<'_>, matched: RowsMatched) -> bool {
        let sets_again = !self.set_again(step).is_empty();
        let is_misled = |filter: &[Token<'_>]| {
            self.reads(filter, &self.changed) || !self.changed.is_empty() && has_query(filter)
        };
        match (step.verb, matched) {
            (WriteVerb::Insert, _) => !self.only_adds(step) && (self.has_inserted || sets_again),
            (WriteVerb::Delete, _) => self.has_deleted || is_misled(&step.rest),
            (_, RowsMatched::None) => {
                let was_misled =
                    step.assignments().iter().any(|assignment| is_misled(assignment.filter));
                self.has_deleted || sets_again && was_misled || step.ignores && self.has_inserted
            }
            // A statement that only changes keys moves a row and its children away from the keys
            // that the revert reinserts.
            (_, RowsMatched::Perhaps) => {
                sets_again || self.has_deleted && !self.written(step).is_subset(&self.keys)
            }
        }
    }
}

/// Returns the tokens that may be column names, in the form used by [`ColumnSet`].
pub(super) fn names(tokens: &[Token<'_>]) -> impl Iterator<Item = String> {
    let unquoted = tokens.iter().filter(|token| !token.text.starts_with('\''));
    unquoted.filter_map(name_of).map(|name| quote_name(&name))
}

/// Whether these tokens read rows other than the row being written.
pub(super) fn has_query(tokens: &[Token<'_>]) -> bool {
    (0..tokens.len()).any(|at| {
        let is_from = tokens[at].is_word("FROM") && !tokens[at.max(1) - 1].is_word("DISTINCT");
        let is_in =
            tokens[at].is_word("IN") && tokens.get(at + 1).is_some_and(|token| !token.is_sign("("));
        is_from || is_in || tokens[at].is_word("LIMIT")
    })
}
