//! Follows one later statement through triggers and foreign keys to the rows that the mistake
//! changed, and marks those rows.
//!
//! The result for the statement itself is a `Proof`. It is `Missing` if the statement may have had
//! another effect without the mistake, on a row that the marks do not cover.

use std::collections::BTreeSet;

use super::super::table::ChangedTable;
use super::catalog::{Catalog, TableFacts};
use super::marks::{MarkedRows, Marks};
use super::mentions::Mentions;
use super::step::{NO_ROW, Step, StepBuilder};
use super::values::{Amount, with_rows};
use super::written::WrittenColumns;
use crate::engine::compare::DiffError;
use crate::engine::compare::schema::Trigger;
use crate::engine::sql::lexer::{Tokens, non_blank};
use crate::engine::sql::schema_sql::quote_name;
use crate::engine::sql::statement::{WriteStatement, WriteVerb};
use crate::engine::sql::tokens::{name_of, qualifier_of, words};

/// The number of steps that are followed for one statement. Dense triggers could need billions.
const STEPS_MAX: usize = 100_000;

/// Whether a statement is known to be unaffected by the mistake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in super::super) enum Proof {
    Complete,
    /// The statement has written a row under the key of a row that the mistake deleted. That was a
    /// newer row, so the statement is unaffected if the newer row gets another id.
    NeedsNewIds,
    Missing,
}

/// How a statement of a trigger was reached.
#[derive(Clone, Copy, Default)]
struct Firing<'f> {
    /// The step that fired the trigger, if the statement writes only the same row.
    same_row: Option<&'f Step>,
    /// The conflict clause of the outer statement, which overrides the statement's own.
    replaces: bool,
    ignores: bool,
}

pub(super) struct Tracer<'t, 'p> {
    pub(super) catalog: &'t Catalog<'p>,
    pub(super) tables: &'t [ChangedTable<'p>],
    pub(super) written: &'t mut WrittenColumns,
    pub(super) marked: &'t mut MarkedRows,
    /// Whether the statement is known to have written no row, or known to have written one.
    pub(super) is_unmatched: bool,
    pub(super) is_matched: bool,
    pub(super) proof: Proof,
    /// The triggers and foreign keys that are being followed.
    pub(super) path: Vec<String>,
    /// The triggers that have been followed from within themselves.
    pub(super) recursed: BTreeSet<String>,
    pub(super) steps: usize,
}

impl Tracer<'_, '_> {
    pub(super) fn trace(&mut self, sql: &str) -> Result<(), DiffError> {
        self.statement(sql, Firing::default())
    }

    fn fail_if(&mut self, is_affected: bool) {
        self.proof = self.proof.max(if is_affected { Proof::Missing } else { Proof::Complete });
    }

    /// Checks what a statement reads from rows other than the one that it writes.
    pub(super) fn read(&mut self, mentions: &Mentions) {
        if !mentions.has_query {
            return;
        }
        let all = self.catalog.expand(mentions);
        let mut tables = self.tables.iter().filter(|table| all.names.contains(&table.lower));
        let is_affected = tables.any(|table| {
            table.has_inserted
                || table.has_deleted
                || all.has_wildcard
                || table.mask(&all.names) != 0
        });
        self.fail_if(is_affected || !all.names.is_disjoint(&self.catalog.redefined));
    }

    fn statement(&mut self, sql: &str, firing: Firing<'_>) -> Result<(), DiffError> {
        let catalog = self.catalog;
        let Some(mut statement) = WriteStatement::parse(&Vec::from_iter(Tokens::of(sql))) else {
            self.read(&Mentions::from_tokens(&Vec::from_iter(non_blank(sql))));
            return Ok(());
        };
        if catalog.mirrors.contains(&statement.target) {
            return Ok(());
        }
        statement.replaces |= firing.replaces;
        statement.ignores |= firing.ignores;
        let (target, unknown) = (&statement.target, TableFacts::default());
        let facts = catalog.tables.get(target);
        let builder = StepBuilder {
            sql,
            statement: &statement,
            table: facts.unwrap_or(&unknown),
            written: self.written,
            is_in_trigger: !self.path.is_empty(),
        };
        let may_collide = builder.resolves_conflicts() || statement.has_word("CONFLICT");
        let (steps, mut read) = builder.build();
        // This is a view, which is read to find the rows, or an index of another table's content.
        if facts.is_none() && catalog.related.contains(target) {
            let is_view = catalog.triggers.iter().any(|trigger| trigger.object.owner == *target);
            if statement.verb != WriteVerb::Insert || !is_view {
                read.names.insert(target.clone());
                read.has_query = true;
            }
        }
        self.read(&read);
        self.fail_if(may_collide && catalog.with_other_keys.contains(target));
        if !catalog.related.contains(target) {
            return Ok(());
        }
        let inherited =
            Firing { same_row: None, replaces: statement.replaces, ignores: statement.ignores };
        for mut step in steps {
            if let Some(outer) = firing.same_row
                && step.event.is_some()
            {
                (step.filter, step.is_keyed) = (outer.filter.clone(), outer.is_keyed);
                (step.is_matched, step.is_own_row) = (outer.is_matched, true);
            } else {
                step.is_matched = step.is_keyed && self.is_matched && self.path.is_empty();
            }
            self.step(step, inherited)?;
        }
        Ok(())
    }

    fn step(&mut self, mut step: Step, firing: Firing<'_>) -> Result<(), DiffError> {
        self.steps += 1;
        if self.steps > STEPS_MAX {
            self.proof = Proof::Missing;
            return Ok(());
        }
        let catalog = self.catalog;
        self.fail_if(
            catalog.with_other_triggers.contains(&step.table)
                || catalog.redefined.contains(&step.table),
        );
        if !self.is_unmatched {
            step.assigned().for_each(|column| self.written.record(&step.table, column));
            if step.event == Some(WriteVerb::Insert) || step.needs_row && step.removes {
                self.written.record_insertion(&step.table);
            }
        }
        let fired: Vec<_> =
            catalog.triggers.iter().filter(|trigger| self.fires(&step, trigger)).collect();
        let mut writes_elsewhere = false;
        for trigger in &fired {
            let statements = trigger.body.iter().filter(|tokens| {
                WriteStatement::parse(tokens)
                    .is_none_or(|own| !catalog.mirrors.contains(&own.target))
            });
            for tokens in statements.chain([&trigger.condition]) {
                let tokens: Vec<_> = words(tokens).collect();
                let is_row = |at: &usize| {
                    let row = qualifier_of(&tokens, *at).and_then(name_of);
                    matches!(row.as_deref(), Some("old" | "new"))
                };
                step.tests
                    .extend((0..tokens.len()).filter(is_row).filter_map(|at| name_of(&tokens[at])));
            }
            writes_elsewhere |= trigger.steps.iter().any(|own| {
                !catalog.mirrors.contains(&own.target) && !self.writes_own_row(&step, trigger, own)
            });
        }
        if let Some(table) = self.tables.iter().find(|table| table.lower == step.table) {
            self.mark(table, &step, writes_elsewhere)?;
        }
        for trigger in fired {
            // The log does not show whether triggers were recursive. One more firing for any row
            // covers all depths.
            if !self.path.contains(&trigger.object.sql) {
                self.fire(trigger, &step, firing)?;
            } else if self.recursed.insert(trigger.object.sql.clone()) {
                self.fire(trigger, &Step::new(&step.table, step.event, None), firing)?;
            }
        }
        self.follow_foreign_keys(&step)
    }

    /// Whether a step fires a trigger that does more than feed a mirrored index, or than repeat
    /// itself on the same row. If triggers are recursive, a REPLACE counts as a DELETE.
    fn fires(&self, step: &Step, trigger: &Trigger<'_>) -> bool {
        let is_watched = || {
            let watched = trigger.watched_columns();
            watched.is_empty() || step.assigned().any(|column| watched.contains(column))
        };
        let only_mirrors = || {
            // The last part of the body is END.
            trigger.steps.len() + 1 == trigger.body.len()
                && trigger.steps.iter().all(|own| self.catalog.mirrors.contains(&own.target))
        };
        let may_replace = step.removes && (step.event.is_none() || step.needs_row);
        trigger.object.owner == step.table
            && (step.event == Some(trigger.event)
                || may_replace && trigger.event == WriteVerb::Delete)
            && !(step.is_own_row && self.path.contains(&trigger.object.sql))
            && is_watched()
            && !only_mirrors()
    }

    /// Whether a statement of a trigger writes only the row that fired it.
    fn writes_own_row(
        &self,
        step: &Step,
        trigger: &Trigger<'_>,
        statement: &WriteStatement<'_>,
    ) -> bool {
        let facts = self.catalog.tables.get(&step.table).filter(|_| statement.target == step.table);
        // Before an INSERT, the key belongs to another row.
        let exists = !step.removes && (trigger.event != WriteVerb::Insert || trigger.runs_after());
        let Some(facts) = facts.filter(|_| exists) else { return false };
        let links = statement.links();
        let is_linked = |name: &str| {
            links
                .iter()
                .any(|(own, other)| facts.canonical(own) == name && facts.canonical(other) == name)
        };
        is_linked("rowid") || facts.key.iter().all(|column| is_linked(column))
    }

    fn fire(
        &mut self,
        trigger: &Trigger<'_>,
        step: &Step,
        firing: Firing<'_>,
    ) -> Result<(), DiffError> {
        self.path.push(trigger.object.sql.clone());
        self.read(&Mentions::from_tokens(&trigger.condition));
        for tokens in &trigger.body {
            let is_own = WriteStatement::parse(tokens)
                .is_some_and(|own| self.writes_own_row(step, trigger, &own));
            let sql = with_rows(tokens, step.rows.each_ref());
            self.statement(&sql, Firing { same_row: is_own.then_some(step), ..firing })?;
        }
        self.path.pop();
        Ok(())
    }

    /// Follows a step to the children of the rows that it removes, or whose referenced columns it
    /// sets.
    fn follow_foreign_keys(&mut self, step: &Step) -> Result<(), DiffError> {
        let catalog = self.catalog;
        for (child, link) in
            catalog.foreign_keys.iter().filter(|(_, link)| link.parent == step.table)
        {
            // The row may have had the key of a deleted row, which would inherit its children.
            let leaves_children = step.event == Some(WriteVerb::Delete)
                && !(step.is_keyed || step.is_implied || self.is_unmatched)
                && self.tables.iter().any(|table| table.lower == step.table && table.has_deleted)
                && self.written.may_gain_rows(&step.table);
            self.fail_if(leaves_children);
            let is_referenced = |column: &String| {
                link.to.iter().any(|to| to.eq_ignore_ascii_case(&quote_name(column)))
            };
            let is_update = step.assigned().any(is_referenced);
            if is_update && !self.is_unmatched {
                // For its children, a row with another key is a new row.
                self.written.record_insertion(&step.table);
            }
            let name = format!("{child} {}", link.from.concat());
            let visits = self.path.iter().filter(|earlier| **earlier == name).count();
            if self.is_unmatched
                || !(is_update || step.removes)
                || visits > 1
                || !catalog.related.contains(child)
            {
                continue;
            }
            let from: BTreeSet<_> =
                link.from.iter().filter_map(|from| name_of(&Tokens::of(from).next()?)).collect();
            let is_exact = visits == 0
                && catalog.tables.get(&step.table).is_some_and(|parent| !parent.has_collation)
                && from.iter().all(|column| self.written.is_stable(child, column));
            let filter = step.filter.as_ref().filter(|_| is_exact).map(|filter| {
                let (from, to, parent) =
                    (link.from.join(","), link.to.join(","), quote_name(&step.table));
                format!("({from}) IN (SELECT {to} FROM main.{parent} WHERE {filter})")
            });
            // The script itself finds a parent that is missing, but not one that is another row.
            if let Some(table) = self.tables.iter().find(|table| table.lower == *child)
                && self.written.may_gain_rows(&step.table)
            {
                let marks =
                    Marks { orphaned: table.mask(&from), is_orphaned: true, ..Marks::default() };
                self.marked.add(table, filter.as_deref(), marks, &mut |_, _| {})?;
            }
            let (event, sets) = match if is_update { &*link.on_update } else { &link.on_delete } {
                "NO ACTION" | "RESTRICT" => continue,
                "CASCADE" if !is_update => (WriteVerb::Delete, BTreeSet::new()),
                _ => (WriteVerb::Update, from.clone()),
            };
            let mut action = Step {
                tests: from,
                sets,
                is_implied: true,
                ..Step::new(child, Some(event), filter)
            };
            if catalog
                .tables
                .get(child)
                .is_some_and(|facts| facts.key.iter().any(|key| action.sets.contains(key)))
            {
                (action.removes, action.needs_row) = (true, true);
                action.reads.extend(catalog.tables[child].types.keys().cloned());
            }
            self.path.push(name);
            self.step(action, Firing::default())?;
            self.path.pop();
        }
        Ok(())
    }

    /// Marks the changed rows that a step may have written, or would have without the mistake.
    fn mark(
        &mut self,
        table: &ChangedTable<'_>,
        step: &Step,
        writes_elsewhere: bool,
    ) -> Result<(), DiffError> {
        self.fail_if(table.mentions_new_column(step.tests.iter().chain(&step.reads)));
        if step.filter.as_deref() == Some(NO_ROW) {
            return Ok(());
        }
        let tested = table.mask(&step.tests);
        let added = |amounts: &[Amount]| {
            let adds = step.adds.iter().filter(|(_, amount)| amounts.contains(amount));
            table.mask(adds.map(|(column, _)| column))
        };
        let set = table.mask(&step.sets);
        let recomputed = if step.recomputes { set } else { 0 };
        let mut marks = Marks {
            read: tested | table.mask(&step.reads),
            set: set & !recomputed,
            recomputed,
            added: added(&[Amount::Exact, Amount::Inexact, Amount::Unknown]),
            added_inexact: added(&[Amount::Inexact]),
            added_unknown: added(&[Amount::Unknown]),
            is_removed: step.removes,
            is_needed: step.needs_row,
            ..Marks::default()
        };
        let (is_unmatched, is_vague) = (self.is_unmatched, step.filter.is_none());
        let misses_deleted_row = match step {
            // The script finds the rows that have lost their parent.
            Step { is_implied: true, .. } => Proof::Complete,
            _ if is_unmatched || is_vague => Proof::Missing,
            Step { needs_row: true, .. } if !writes_elsewhere => Proof::Complete,
            Step { is_matched: true, .. } => Proof::NeedsNewIds,
            _ => Proof::Missing,
        };
        let affects_inserted_row =
            writes_elsewhere && !is_unmatched || step.needs_row && (is_unmatched || is_vague);
        // Marks on all rows would hide which ones are fine, so a vague statement is reported instead.
        let affected_columns = match () {
            () if is_unmatched => tested,
            () if is_vague => marks.read | set,
            () => marks.read,
        };
        if is_unmatched {
            marks = Marks::default();
        }
        let mut proof = self.proof;
        let mut judge = |(has_old, has_wrong), changed: u64| {
            proof = proof.max(match (has_old, has_wrong) {
                (true, false) => misses_deleted_row,
                (false, true) if affects_inserted_row => Proof::Missing,
                (true, true) if changed & affected_columns != 0 => Proof::Missing,
                _ => Proof::Complete,
            });
        };
        let is_relevant = marks != Marks::default()
            || affected_columns != 0
            || table.has_deleted
            || table.has_inserted && affects_inserted_row;
        let is_precise =
            !is_relevant || self.marked.add(table, step.filter.as_deref(), marks, &mut judge)?;
        self.proof = proof;
        if !is_precise && !is_vague {
            return self.mark(table, &Step { filter: None, ..step.clone() }, writes_elsewhere);
        }
        Ok(())
    }
}
