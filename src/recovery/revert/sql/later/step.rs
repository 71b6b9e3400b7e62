//! Reduces a later INSERT, UPDATE or DELETE to *steps*: which rows of which table it may have
//! written, and which of their columns it read, set or added to.
//!
//! An upsert, for example, is an insertion and an update of the row that has the same unique
//! values. The rows of a step are described by a *filter*, an SQL condition that `trace` evaluates
//! on the states before and after the mistake. The statement ran on a later state, so a filter may
//! use only constants and *stable* columns, which no later statement has set. The other conditions
//! are left out, which can only select more rows.

use std::collections::BTreeSet;

use super::catalog::TableFacts;
use super::mentions::Mentions;
use super::values::{Amount, KnownRow, is_integer, is_literal, text_of};
use super::written::WrittenColumns;
use crate::engine::compare::schema::KeyPart;
use crate::engine::sql::lexer::{Kind, Token};
use crate::engine::sql::schema_sql::quote_name;
use crate::engine::sql::statement::{WriteStatement, WriteVerb};
use crate::engine::sql::tokens::{is_any, name_of, top_level};
use crate::engine::write::redact::is_variable;

/// The words that a filter may contain apart from columns. None depends on the time or on a
/// setting, as LIKE does.
const FILTER_WORDS: [&str; 10] =
    ["AND", "OR", "NOT", "IN", "IS", "NULL", "ISNULL", "NOTNULL", "BETWEEN", "GLOB"];

/// The filter that selects no row.
pub(super) const NO_ROW: &str = "0";

/// All names are in lower case.
#[derive(Clone)]
pub(super) struct Step {
    pub(super) table: String,
    /// The event for triggers. `None` if the step fires none.
    pub(super) event: Option<WriteVerb>,
    /// `None` if the step may concern any row.
    pub(super) filter: Option<String>,
    /// Whether the filter specifies the primary key.
    pub(super) is_keyed: bool,
    /// Whether the step is known to have found the row with that key.
    pub(super) is_matched: bool,
    /// Whether the step belongs to a trigger, and writes only the row that has fired it.
    pub(super) is_own_row: bool,
    /// The names that decide whether a row is written.
    pub(super) tests: BTreeSet<String>,
    /// The names from which the new values are computed.
    pub(super) reads: BTreeSet<String>,
    pub(super) sets: BTreeSet<String>,
    /// Whether a trigger computes `sets` without their previous values. An application, in
    /// contrast, may have computed its values from the wrong ones.
    pub(super) recomputes: bool,
    /// The columns that are added to, each with its amount.
    pub(super) adds: Vec<(String, Amount)>,
    /// Whether the row loses its key.
    pub(super) removes: bool,
    /// Whether the row would exist afterwards even if it had not existed before, as after an
    /// upsert.
    pub(super) needs_row: bool,
    /// Whether the step is the action of a foreign key.
    pub(super) is_implied: bool,
    /// What triggers see as `old` and `new`, as far as it is known.
    pub(super) rows: [KnownRow; 2],
}

/// Builds the steps of one statement.
pub(super) struct StepBuilder<'b, 'e> {
    /// The text from which `statement` was parsed.
    pub(super) sql: &'e str,
    pub(super) statement: &'b WriteStatement<'e>,
    pub(super) table: &'b TableFacts,
    pub(super) written: &'b mut WrittenColumns,
    pub(super) is_in_trigger: bool,
}

impl Step {
    pub(super) fn new(table: &str, event: Option<WriteVerb>, filter: Option<String>) -> Self {
        Self {
            table: table.to_owned(),
            event,
            filter,
            is_keyed: false,
            is_matched: false,
            is_own_row: false,
            tests: BTreeSet::new(),
            reads: BTreeSet::new(),
            sets: BTreeSet::new(),
            recomputes: false,
            adds: Vec::new(),
            removes: event == Some(WriteVerb::Delete),
            needs_row: false,
            is_implied: false,
            rows: Default::default(),
        }
    }

    pub(super) fn assigned(&self) -> impl Iterator<Item = &String> {
        self.sets.iter().chain(self.adds.iter().map(|(column, _)| column))
    }
}

impl<'b, 'e> StepBuilder<'b, 'e> {
    /// Returns the steps, and everything that the statement reads from other rows.
    pub(super) fn build(mut self) -> (Vec<Step>, Mentions) {
        let (statement, mut read) = (self.statement, Mentions::default());
        read.add(&statement.with);
        let rest = &statement.rest[..];
        let position = |words: &[&str]| top_level(rest).find(|at| is_any(&rest[*at], words));
        let rest = &rest[..position(&["RETURNING"]).unwrap_or(rest.len())];
        let steps = if statement.verb == WriteVerb::Insert {
            let start = position(&["VALUES", "SELECT", "WITH"]).unwrap_or(rest.len());
            read.add(&rest[start.min(rest.len())..]);
            self.insert()
        } else {
            let mut step = self.change();
            let start = position(&["FROM", "WHERE", "ORDER", "LIMIT"]).unwrap_or(rest.len());
            let tests = Mentions::from_tokens(&rest[start.min(rest.len())..]);
            read.merge(&tests);
            step.tests.extend(tests.names);
            statement.assignments().iter().for_each(|assignment| read.add(assignment.value));
            let resolves = self.resolves_conflicts() && statement.verb == WriteVerb::Update;
            let may_collide = resolves && step.assigned().any(|own| self.may_be_unique(own));
            if resolves {
                step.tests.extend(self.table.types.keys().cloned());
            }
            // Which rows these statements write depends on the other rows of the table.
            if may_collide || position(&["LIMIT"]).is_some() {
                read.names.insert(statement.target.clone());
                (read.has_query, read.has_wildcard) = (true, read.has_wildcard || may_collide);
            }
            let replaced =
                may_collide.then(|| Step { removes: true, ..Step::new(&step.table, None, None) });
            [step].into_iter().chain(replaced).collect()
        };
        (steps, read)
    }

    pub(super) fn resolves_conflicts(&self) -> bool {
        self.statement.replaces || self.statement.ignores || self.table.resolves_conflicts
    }

    /// Whether the value of a column may decide if two rows collide.
    fn may_be_unique(&self, column: &str) -> bool {
        let is =
            |column: &str, part: &KeyPart| quote_name(column).eq_ignore_ascii_case(&part.column);
        let is_expression = |part| !self.table.types.keys().any(|column| is(column, part));
        self.table.has_partial_key
            || self
                .table
                .unique
                .iter()
                .flatten()
                .any(|part| is(column, part) || is_expression(part))
    }

    /// Returns the step of an UPDATE or DELETE.
    fn change(&mut self) -> Step {
        let statement = self.statement;
        let mut step = Step::new(&statement.target, Some(statement.verb), None);
        self.assign(&mut step);
        // In a join, a name may belong to another table.
        if top_level(&statement.rest).any(|at| statement.rest[at].is_word("FROM")) {
            return step;
        }
        let mut conditions = statement.conditions();
        conditions.retain(|condition| self.is_stable(condition));
        let texts =
            conditions.iter().map(|condition| format!("({})", text_of(self.sql, condition)));
        step.filter = (!conditions.is_empty()).then(|| texts.collect::<Vec<_>>().join(" AND "));
        step.rows[0] = self.known(statement.equalities());
        step.is_keyed = self.table.key.iter().all(|column| step.rows[0].contains_key(column));
        step.rows[1] = step.rows[0].clone();
        let assigned: Vec<_> = step.assigned().cloned().collect();
        step.rows[1]
            .retain(|column, _| !assigned.iter().any(|own| own == self.table.canonical(column)));
        step
    }

    /// Adds the assignments of an UPDATE or an upsert to `step`.
    fn assign(&self, step: &mut Step) {
        step.recomputes = self.is_in_trigger;
        for assignment in self.statement.assignments() {
            let column = self.table.canonical(&assignment.column).to_owned();
            let terms = assignment.added_terms(&step.table);
            let mut reads = Mentions::from_tokens(terms.unwrap_or(assignment.value)).names;
            let reads_itself = reads.remove(&column);
            step.recomputes &= !reads_itself;
            step.reads.extend(reads);
            step.tests.extend(Mentions::from_tokens(assignment.filter).names);
            if self.table.key.contains(&column) {
                // The row takes all its values to the other key.
                (step.removes, step.needs_row) = (true, true);
                step.reads.extend(self.table.types.keys().cloned());
            }
            match terms {
                Some(terms) if !reads_itself => step.adds.push((column, Amount::from_terms(terms))),
                _ => step.sets.extend([column]),
            }
        }
    }

    fn insert(&mut self) -> Vec<Step> {
        let statement = self.statement;
        let rows = statement.rows().and_then(|rows| {
            let fits = |layout: &&Vec<String>| layout.len() == rows[0].len();
            let columns =
                statement.columns().or_else(|| self.table.layouts.iter().find(fits).cloned())?;
            // SQLite uses only one of the values for a column that is named twice.
            let distinct = BTreeSet::from_iter(columns.iter().map(|own| self.table.canonical(own)));
            if distinct.len() < columns.len() {
                return None;
            }
            let named = |row: Vec<_>| Vec::from_iter(columns.iter().cloned().zip(row));
            Some(Vec::from_iter(rows.into_iter().map(named)))
        });
        let insertion =
            Step::new(&statement.target, Some(WriteVerb::Insert), Some(NO_ROW.to_owned()));
        let known = |row: &Vec<_>| Step {
            rows: [KnownRow::new(), self.known(row.clone())],
            ..insertion.clone()
        };
        let mut steps = match &rows {
            Some(rows) => rows.iter().map(known).collect(),
            None => vec![insertion],
        };
        if self.resolves_conflicts() || statement.has_word("CONFLICT") {
            let filter = rows.and_then(|rows| self.colliding_rows(&rows));
            let event = statement.has_word("UPDATE").then_some(WriteVerb::Update);
            let mut step = Step::new(&statement.target, event, filter);
            self.assign(&mut step);
            step.needs_row = true;
            step.removes |= statement.replaces || self.table.resolves_conflicts;
            step.tests
                .extend(self.table.types.keys().filter(|own| self.may_be_unique(own)).cloned());
            steps.push(step);
        }
        steps
    }

    /// Returns the filter for the rows that have the same unique values as one of `rows`.
    fn colliding_rows(&mut self, rows: &[Vec<(String, &[Token<'e>])>]) -> Option<String> {
        let (table, mut alternatives) = (self.table, vec![NO_ROW.to_owned()]);
        for row in rows {
            for (number, key) in table.unique.iter().enumerate() {
                let (mut tests, mut is_given) = (Vec::new(), false);
                for (column, value) in row {
                    let column = table.canonical(column);
                    let quoted = quote_name(column);
                    let Some(part) =
                        key.iter().find(|part| part.column.eq_ignore_ascii_case(&quoted))
                    else {
                        continue;
                    };
                    is_given = true;
                    // REPLACE stores the default of a NOT NULL column instead of NULL.
                    let may_be_default = (self.statement.replaces || table.resolves_conflicts)
                        && !(table.is_numbered && number == 0)
                        && matches!(value, [token] if token.is_word("NULL"));
                    if is_literal(value) && !may_be_default && self.is_stable_column(column) {
                        let name = if column == "rowid" { column } else { &quoted };
                        tests.push(format!("{name}={}{}", text_of(self.sql, value), part.collate));
                    }
                }
                let is_new_id = table.is_numbered && number == 0 && !is_given;
                if !is_new_id {
                    alternatives.push(Some(tests.join(" AND ")).filter(|test| !test.is_empty())?);
                }
            }
        }
        Some(alternatives.join(" OR "))
    }

    /// Returns those values that the columns store unchanged, and that compare like literals.
    fn known(&self, values: Vec<(String, &[Token<'e>])>) -> KnownRow {
        let mut known = KnownRow::new();
        for (column, value) in values {
            let column = self.table.canonical(&column);
            let Some(declared) = self.table.types.get(column) else { continue };
            let is_text = matches!(value, [token] if token.kind == Kind::Text);
            let is_real = ["REAL", "FLOAT", "DOUBLE"].contains(&declared.as_str());
            let fits = if declared.contains("INT") {
                is_integer(value)
            } else if is_real {
                Amount::from_terms(value) == Amount::Exact
            } else if self.table.has_collation {
                false
            } else if declared.contains("CHAR") || declared.contains("TEXT") {
                is_text
            } else {
                declared.is_empty() && (is_text || is_integer(value))
            };
            if fits {
                let fraction = if is_real && is_integer(value) { ".0" } else { "" };
                known.insert(column.to_owned(), format!("{}{fraction}", text_of(self.sql, value)));
            }
        }
        if let Some(id) = self.table.key.first().and_then(|key| known.get(key))
            && self.table.canonical("rowid") != "rowid"
        {
            known.insert("rowid".to_owned(), id.clone());
        }
        known
    }

    /// Whether a condition has the same result for a row at all times since the mistake.
    fn is_stable(&mut self, condition: &[Token<'_>]) -> bool {
        if self.is_in_trigger && self.compares_number_with_text(condition) {
            return false;
        }
        condition.iter().enumerate().all(|(at, token)| match token.kind {
            Kind::Value => !is_variable(*token),
            Kind::Blank | Kind::Sign | Kind::Text => true,
            Kind::Word | Kind::Quoted => {
                let (name, next) = (name_of(token).unwrap_or_default(), condition.get(at + 1));
                let (column, is_call) =
                    (self.table.canonical(&name), next.is_some_and(|next| next.is_sign("(")));
                if next.is_some_and(|next| next.is_sign(".")) {
                    name == self.statement.target || name == "main"
                } else if self.table.types.contains_key(column) && !is_call {
                    self.is_stable_column(column)
                } else {
                    is_any(token, &FILTER_WORDS)
                        || is_call && is_any(token, &["lower", "upper"])
                        || condition.get(at..at + 2).is_some_and(is_literal)
                }
            }
        })
    }

    /// In a trigger, a number may stand for `new.id`. Unlike a literal, that converts the text with
    /// which it is compared, so it equals '01' (SQLite: datatype3.html, section 4.2).
    fn compares_number_with_text(&self, condition: &[Token<'_>]) -> bool {
        let may_be_text = |token: &Token<'_>| {
            let declared = name_of(token).and_then(|name| self.table.types.get(&name));
            token.kind == Kind::Text
                || token.text.starts_with('|')
                || is_any(token, &["lower", "upper"])
                || declared.is_some_and(|declared| !has_numeric_affinity(declared))
        };
        condition.iter().any(|token| token.kind == Kind::Value) && condition.iter().any(may_be_text)
    }

    fn is_stable_column(&mut self, column: &str) -> bool {
        let is_key = self.table.key.iter().any(|part| part == column) && column != "rowid";
        // In a state without the column, SQLite would read its quoted name as a string.
        let is_everywhere =
            self.table.layouts.iter().all(|layout| layout.iter().any(|own| own == column));
        is_key
            || (is_everywhere || column == "rowid")
                && self.written.is_stable(&self.statement.target, column)
    }
}

/// Whether a column with this upper-case type stores numeric text as a number (SQLite:
/// datatype3.html, section 3.1).
fn has_numeric_affinity(declared: &str) -> bool {
    let others = ["CHAR", "CLOB", "TEXT", "BLOB", "ANY"];
    declared.contains("INT")
        || !declared.is_empty() && !others.iter().any(|word| declared.contains(word))
}
