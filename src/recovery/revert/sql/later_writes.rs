//! Summarises the statements that were written since a reverted entry, because some of their
//! effects cannot be seen by comparing database states.
//!
//! Two states can look alike although a name now refers to another column, or a key to another row.
//! Nor do they show whether a number was incremented or overwritten. `LaterWrites` therefore parses
//! the later statements from the history, and answers such questions conservatively for the code
//! that generates the revert script.

use std::collections::{BTreeMap, BTreeSet};

use super::target::RevertTarget;
use crate::engine::compare::schema::{
    FileSchema, Formula, SchemaObject, WriteStatement, WriteVerb, name_of,
};
use crate::engine::db::class::StatementClass;
use crate::engine::db::dump::literal::quote_name;
use crate::engine::db::history::LoggedStatement;
use crate::engine::db::lexer::{self, Token};

/// Stands for all columns except the first in `TableWrites`. The first is special because
/// `INSERT INTO t VALUES(NULL, ...)` lets SQLite choose an id in that column. No quoted column has
/// this name.
const ALL_BUT_FIRST: &str = "-";

/// A summary of the statements since an entry. All names are in lower case.
#[derive(Default)]
pub(super) struct LaterWrites {
    /// The statements that renamed or dropped a column, or renamed a table, newest first.
    alters: Vec<AlterTable>,
    /// The later entries that were themselves reverted, so that their statements do not count.
    reverted: Vec<RevertTarget>,
    /// The other entries that were reverted, but whose effects may remain in part.
    partly_reverted: Vec<RevertTarget>,
    /// The triggers that were dropped.
    dropped: BTreeSet<String>,
    /// Whether the statements have been read, and the history has the full text of each.
    pub(super) is_complete: bool,
    /// Whether another entry was reverted, apart from those in `reverted`. A revert deletes and
    /// inserts rows, so any key may now belong to another row. It does keep sums correct.
    has_revert: bool,
    /// Whether the entry itself has already been reverted.
    pub(super) is_reverted: bool,
    /// The entry of that revert, if it wrote a conflicts file (the rows that `--conflicts` left
    /// unchanged).
    pub(super) reverted_with_file: Option<u64>,
    /// An earlier entry whose revert could not reset some rows, because they had been deleted.
    /// Reinserting those rows would bring back that entry's values.
    pub(super) earlier_revert: Option<RevertTarget>,
    /// The writes by table name.
    writes: BTreeMap<String, TableWrites>,
    /// The tables in which, according to the undo log, no key of the entry's rows has passed to
    /// another row.
    pub(super) unreplaced: BTreeSet<String>,
}

/// What statements have done to one table.
#[derive(Clone, Default)]
struct TableWrites {
    /// Whether a DELETE has run on the table.
    removes: bool,
    /// Whether an INSERT has run on the table.
    adds: bool,
    /// The quoted columns to which an INSERT has given values. An empty name stands for all
    /// columns.
    given: BTreeSet<String>,
    /// Like `given`, but without the first column of an INSERT that only gave it NULL, which lets
    /// SQLite choose an id. If that INSERT lists no columns, [`ALL_BUT_FIRST`] stands for the
    /// others.
    given_explicitly: BTreeSet<String>,
    /// How each quoted column was set.
    sets: BTreeMap<String, BTreeSet<Formula>>,
    /// For each quoted column that was set to a value which depends on the current time, the quoted
    /// names that those expressions read.
    clock_inputs: BTreeMap<String, BTreeSet<String>>,
    /// For each quoted column to which statements have added, the quoted names that they read.
    sum_inputs: BTreeMap<String, BTreeSet<String>>,
    /// Whether the table was dropped or renamed, or rows have replaced other rows.
    is_replaced: bool,
}

/// Which keys of a table may now belong to other rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum KeyReuse {
    None,
    /// SQLite chose the new keys. It reuses a key only after all higher keys are gone, so a row
    /// that is still unchanged shows that no lower key was reused.
    Highest,
    Any,
}

/// An ALTER TABLE that renames a table, or renames or drops a column.
pub(super) struct AlterTable {
    pub(super) table: String,
    /// `None` if the table itself is renamed.
    pub(super) column: Option<String>,
    /// `None` if the column is dropped.
    pub(super) to: Option<String>,
}

/// Returns stand-ins for the statements that the log has cut off from a long request. The log keeps
/// only a summary of them (`rest`), so their values, order and number are unknown.
///
/// Returns `None` if there is no summary, or if one of them does more than write rows, read, or
/// begin or commit a transaction.
pub(super) fn summarized(change: &LoggedStatement) -> Option<Vec<LoggedStatement>> {
    let statement = |sql: &String| {
        let class = StatementClass::from_sql(sql);
        let is_idle = class.begins() || class.commits() || class == StatementClass::Query;
        (is_idle || class.changes_rows()).then(|| LoggedStatement {
            entry: change.entry,
            request: change.request,
            sql: sql.clone(),
            is_summarized: true,
            ..LoggedStatement::default()
        })
    };
    change.rest.as_ref()?.iter().map(statement).collect()
}

impl KeyReuse {
    /// Whether no key of `table` can have been reused by another row.
    pub(super) fn is_ruled_out(self, table: &SchemaObject) -> bool {
        match self {
            Self::None => true,
            Self::Highest => table.has_word("autoincrement"),
            Self::Any => false,
        }
    }
}

impl AlterTable {
    pub(super) fn parse(tokens: &[Token<'_>]) -> Option<Self> {
        let (table, verb, rest) = match tokens {
            [alter, ..] if !alter.is_word("alter") => return None,
            [_, _, _, dot, table, verb, rest @ ..] if dot.is_sign(".") => (table, verb, rest),
            [_, _, table, verb, rest @ ..] => (table, verb, rest),
            _ => return None,
        };
        let (column, to) = match rest {
            [_, to] if verb.is_word("rename") => (None, name_of(to)),
            [.., column, _, to] if verb.is_word("rename") => (Some(name_of(column)?), name_of(to)),
            [.., column] if verb.is_word("drop") && !rest[0].is_word("constraint") => {
                (Some(name_of(column)?), None)
            }
            _ => return None,
        };
        Some(Self { table: name_of(table)?, column, to })
    }
}

impl TableWrites {
    /// Whether an INSERT may have given a value to one of these columns.
    fn gives(&self, mut columns: impl Iterator<Item = String>) -> bool {
        self.given.contains("") || columns.any(|column| self.given.contains(&column))
    }

    fn record(&mut self, step: &WriteStatement<'_>) {
        self.is_replaced |= step.replaces;
        self.removes |= step.verb == WriteVerb::Delete;
        if step.verb == WriteVerb::Insert {
            self.adds = true;
            let given = step
                .columns()
                .map(|columns| columns.iter().map(|column| quote_name(column)).collect());
            let mut given: Vec<String> = given.unwrap_or_else(|| vec![String::new()]);
            self.given.extend(given.clone());
            match given.first_mut() {
                Some(_) if !step.begins_rows_with_null() => {}
                Some(first) if first.is_empty() => ALL_BUT_FIRST.clone_into(first),
                Some(_) => drop(given.remove(0)),
                None => {}
            }
            self.given_explicitly.extend(given);
        }
        for assignment in step.assignments() {
            let (column, formula) = (quote_name(&assignment.column), assignment.formula());
            if formula == Formula::Clock {
                let names =
                    assignment.value.iter().filter_map(name_of).map(|name| quote_name(&name));
                self.clock_inputs.entry(column.clone()).or_default().extend(names);
            } else if formula == Formula::Sum {
                let names = assignment.reads().map(|name| quote_name(&name));
                self.sum_inputs.entry(column.clone()).or_default().extend(names);
            }
            self.sets.entry(column).or_default().insert(formula);
        }
    }
}

impl LaterWrites {
    /// Summarises the statements of a single entry, given oldest first.
    pub(super) fn for_entry(changes: &[LoggedStatement]) -> Self {
        let mut writes = Self { is_complete: true, ..Self::default() };
        // With a target beyond all entries, any revert among the statements counts as having moved
        // rows.
        let none = RevertTarget::entry(u64::MAX, None);
        changes.iter().rev().for_each(|change| writes.record(none, change));
        writes
    }

    /// Adds a statement that came after `target`, as listed in the history. Statements must be
    /// added newest first.
    pub(super) fn record(&mut self, target: RevertTarget, change: &LoggedStatement) {
        if self.is_undone(change) || !change.may_have_changed() {
            return;
        }
        // The flag is true if that revert was partial or moved newer rows to other ids.
        match RevertTarget::reverted_by(change) {
            Some((other, false)) if other.first > target.last && other.request.is_none() => {
                self.reverted.push(other);
            }
            Some((other, _)) if other.overlaps(target) => {
                self.is_reverted = true;
                if other == target
                    && change
                        .script_comment()
                        .is_some_and(|comment| comment.contains(RevertTarget::WITH_FILE))
                {
                    // If that revert was itself reverted, rows have got the entry's values back,
                    // and its conflicts file does not list them.
                    let is_intact = |entry: &u64| {
                        !self
                            .partly_reverted
                            .iter()
                            .any(|reverted| reverted.entries().contains(entry))
                    };
                    self.reverted_with_file = Some(change.entry).filter(is_intact);
                }
            }
            Some((other, _)) => {
                self.has_revert = true;
                self.partly_reverted.push(other);
                if other.last <= target.first {
                    self.earlier_revert =
                        RevertTarget::except_deleted(change).or(self.earlier_revert);
                }
            }
            None => {
                self.is_complete &= !change.is_partial();
                for statement in change.statements().iter().rev() {
                    if statement.outcome.may_have_changed() {
                        let tokens = lexer::non_blank(statement.sql);
                        self.record_statement(&Vec::from_iter(
                            tokens.filter(|token| !token.is_sign(";")),
                        ));
                    }
                }
            }
        }
    }

    pub(super) fn has_written(&self, table: &str) -> bool {
        self.writes.contains_key(table)
    }

    /// Whether no statement or trigger has written to a table. A foreign key action still may have.
    pub(super) fn is_untouched(&self, table: &str, schema: &FileSchema) -> bool {
        let table = table.to_ascii_lowercase();
        self.is_complete
            && !self.is_reverted
            && !self.has_revert
            && self.alters.is_empty()
            && !self.has_written(&table)
            && (self.writes.is_empty() || schema.sources_of(&table).is_empty())
    }

    /// Whether the statement was rolled back, or its entry has been reverted completely.
    pub(super) fn is_undone(&self, change: &LoggedStatement) -> bool {
        change.is_rolled_back
            || self.reverted.iter().any(|reverted| reverted.entries().contains(&change.entry))
    }

    fn record_statement(&mut self, tokens: &[Token<'_>]) {
        let mut replaced = Vec::new();
        if let Some(step) = WriteStatement::parse(tokens) {
            self.writes.entry(step.target.clone()).or_default().record(&step);
        } else if let Some(alter) = AlterTable::parse(tokens) {
            replaced.extend(alter.to.iter().flat_map(|to| [to.clone(), alter.table.clone()]));
            self.alters.push(alter);
        } else if let [drop, kind, .., name] = tokens
            && drop.is_word("drop")
        {
            if kind.is_word("trigger") {
                self.dropped.extend(name_of(name));
            } else if kind.is_word("table") {
                replaced.extend(name_of(name));
            }
        }
        // It is unknown what a trigger did if it was created and dropped again.
        let head = tokens.iter().take_while(|token| !token.is_word("ON"));
        if tokens.first().is_some_and(|token| token.is_word("create"))
            && head.clone().any(|token| token.is_word("trigger"))
        {
            self.is_complete &= !head.filter_map(name_of).any(|name| self.dropped.contains(&name));
        }
        for table in replaced {
            self.writes.entry(table).or_default().is_replaced = true;
        }
    }

    /// Returns the kinds of expression with which statements have set a quoted column, and whether
    /// those are the only source of its values.
    pub(super) fn formulas(
        &self,
        table: &str,
        column: &str,
        key: &[String],
    ) -> (BTreeSet<Formula>, bool) {
        let writes = self.writes.get(&table.to_ascii_lowercase()).cloned().unwrap_or_default();
        let mut formulas =
            writes.sets.get(&column.to_ascii_lowercase()).cloned().unwrap_or_default();
        let is_put_back =
            writes.removes && writes.gives(key.iter().map(|name| name.to_ascii_lowercase()));
        if self.unreplaced.contains(&table.to_ascii_lowercase()) {
            // A REPLACE may have set a row to the values that it already had, which counts as
            // setting the column from parameters or literals.
            formulas.extend(writes.is_replaced.then_some(Formula::Input));
            return (formulas, true);
        }
        (formulas, self.is_complete && !writes.is_replaced && !is_put_back)
    }

    /// Returns the quoted names that statements read while setting a quoted column from the clock.
    pub(super) fn clock_inputs(&self, table: &str, column: &str) -> impl Iterator<Item = &String> {
        let writes = self.writes.get(&table.to_ascii_lowercase());
        let inputs =
            writes.and_then(|writes| writes.clock_inputs.get(&column.to_ascii_lowercase()));
        inputs.into_iter().flatten()
    }

    /// Returns the quoted names that statements read while adding to a quoted column.
    pub(super) fn sum_inputs(&self, table: &str, column: &str) -> impl Iterator<Item = &String> {
        let writes = self.writes.get(&table.to_ascii_lowercase());
        let inputs = writes.and_then(|writes| writes.sum_inputs.get(&column.to_ascii_lowercase()));
        inputs.into_iter().flatten()
    }

    /// Returns which values of `key`, quoted columns of `table`, may have been reused. Any trigger
    /// in `schemas` is assumed to have fired.
    pub(super) fn reuse(
        &self,
        table: &SchemaObject,
        key: &[String],
        schemas: &[&FileSchema],
    ) -> KeyReuse {
        let mut writes = self.writes.get(&table.owner).cloned().unwrap_or_default();
        let triggers: Vec<_> = schemas.iter().flat_map(|schema| schema.triggers()).collect();
        triggers
            .iter()
            .flat_map(|trigger| trigger.steps_to(&table.owner))
            .for_each(|step| writes.record(step));
        let aliases = ["rowid", "oid", "_rowid_"].map(quote_name);
        let key = key.iter().chain(&aliases).map(|column| column.to_ascii_lowercase());
        let is_removing = |writes: &TableWrites| writes.removes || writes.is_replaced;
        let cascades = table.has_word("cascade")
            && (self.writes.values().any(is_removing)
                || triggers
                    .iter()
                    .flat_map(|trigger| &trigger.steps)
                    .any(|step| step.verb == WriteVerb::Delete));
        if !self.is_complete
            || self.has_revert
            || writes.is_replaced
            || table.has_word("replace")
            || key.clone().any(|column| writes.sets.contains_key(&column))
        {
            KeyReuse::Any
        } else if !writes.adds || !(writes.removes || cascades) {
            KeyReuse::None
        } else if writes.gives(key) {
            KeyReuse::Any
        } else {
            KeyReuse::Highest
        }
    }

    /// Whether a row may have lost its primary key other than by being deleted.
    pub(super) fn may_move_rows(&self, schema: &FileSchema, table: &str) -> rusqlite::Result<bool> {
        let writes = self.writes.get(table).cloned().unwrap_or_default();
        let mut set = self.set_by_foreign_keys(schema, table)?;
        set.extend(writes.sets.into_keys());
        let mut key = schema.columns(table, "pk")?;
        key.extend(["rowid", "oid", "_rowid_"].map(quote_name));
        let is_key_set = key.iter().any(|column| set.contains(&column.to_ascii_lowercase()));
        Ok(!self.is_complete || writes.is_replaced || is_key_set)
    }

    /// Whether a row may have an id that SQLite did not choose. `id` is quoted, and `is_first` is
    /// true if it is the table's first column.
    pub(super) fn may_specify_id(
        &self,
        table: &str,
        id: &str,
        is_first: bool,
        schema: &FileSchema,
    ) -> bool {
        let mut writes = self.writes.get(table).cloned().unwrap_or_default();
        let triggers: Vec<_> = schema.triggers().collect();
        triggers
            .iter()
            .flat_map(|trigger| trigger.steps_to(table))
            .for_each(|trigger| writes.record(trigger));
        let aliases = ["rowid", "oid", "_rowid_"].map(quote_name);
        let mut names = aliases.iter().map(String::as_str).chain([id, ""]);
        !self.is_complete
            || !is_first && writes.given_explicitly.contains(ALL_BUT_FIRST)
            || names.any(|name| {
                writes.given_explicitly.contains(name) || writes.sets.contains_key(name)
            })
    }

    /// Returns the quoted columns of `table` that a foreign key action may have set.
    pub(super) fn set_by_foreign_keys(
        &self,
        schema: &FileSchema,
        table: &str,
    ) -> rusqlite::Result<BTreeSet<String>> {
        let sql = "SELECT lower(\"from\"), lower(\"table\"), \"to\", on_delete LIKE 'SET%'
                   FROM pragma_foreign_key_list(?1, 'main')
                   WHERE on_delete LIKE 'SET%' OR on_update NOT IN ('NO ACTION', 'RESTRICT')";
        let mut columns = BTreeSet::new();
        for link in schema.connection.prepare(sql)?.query_map([table], |row| row.try_into())? {
            let (from, parent, to, is_set_on_delete): (String, String, Option<String>, bool) =
                link?;
            let mut key = schema.columns(&parent, "pk")?;
            key.extend(to.as_deref().map(quote_name));
            // The parent's key may itself be a foreign key.
            let mut referring =
                schema.foreign_keys(&parent)?.into_iter().flat_map(|link| link.from);
            let follows =
                referring.any(|from| key.iter().any(|name| name.eq_ignore_ascii_case(&from)));
            let may_move = |parent| self.reuse(parent, &key, &[schema]) == KeyReuse::Any;
            if is_set_on_delete || follows || schema.find("table", &parent).is_none_or(may_move) {
                columns.insert(quote_name(&from));
            }
        }
        Ok(columns)
    }

    /// Returns a message if the name of the live table `now`, or of one of its columns, has been
    /// reused for another table or column. `seen` is the state just after the entry, and `live` the
    /// current database.
    pub(super) fn reused_name(
        &self,
        now: &SchemaObject,
        [seen, live]: [&FileSchema; 2],
    ) -> rusqlite::Result<Option<String>> {
        let names = |schema: &FileSchema| -> rusqlite::Result<Vec<String>> {
            let sql = "SELECT lower(name) FROM pragma_table_xinfo(?1, 'main')";
            schema.connection.prepare(sql)?.query_map([&now.name], |row| row.get(0))?.collect()
        };
        let (old, new, mut table) = (names(seen)?, names(live)?, &now.owner);
        let mut current_names: Vec<_> = old.iter().map(Some).collect();
        for alter in self.alters.iter().rev() {
            if alter.table != *table {
                continue;
            }
            match (&alter.column, &alter.to) {
                (None, to) => table = to.as_ref().unwrap_or(table),
                (Some(column), to) => {
                    current_names.iter_mut().filter(|name| **name == Some(column)).for_each(
                        |name| {
                            *name = to.as_ref();
                        },
                    );
                }
            }
        }
        if *table != now.owner && live.find("table", table).is_some() {
            return Ok(Some(format!("the table was renamed to {table}, and another has its name")));
        }
        let reused =
            old.iter().zip(current_names).find(|(old, to)| *to != Some(old) && new.contains(old));
        Ok(reused.map(|(old, to)| {
            let fate = to.map_or("dropped".to_owned(), |to| format!("renamed to {to}"));
            format!("column {old} was {fate}, and another has its name")
        }))
    }
}
