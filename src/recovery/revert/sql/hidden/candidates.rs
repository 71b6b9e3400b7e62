//! Selects the later statements that write to the tables of a reverted entry, and decides which of
//! them can be replayed.
//!
//! A later statement may have had no visible effect because the entry had already made the same
//! change (a *hidden write*). `replay` detects that by running the statement again on a table that
//! has only the entry's rows. This is possible if the log has the statement's values, and if the
//! statement either reads only the row that it writes or the undo log shows which rows it matched.
//! A statement that may be hidden but cannot be replayed is reported as *uncertain*.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::super::later_rows::has_changed;
use super::super::later_writes::LaterWrites;
use super::StatementList;
use super::matched_rows::{FilteredWrite, MatchedRows};
use super::renames::Renames;
use super::table_changes::{ColumnSet, RowsMatched, TableChanges, has_query, names};
use crate::common::memory;
use crate::engine::compare::schema::{Formula, Trigger, WriteStatement, WriteVerb, name_of};
use crate::engine::compare::{Change, Comparison};
use crate::engine::db::class::StatementClass;
use crate::engine::db::dump::literal::quote_name;
use crate::engine::db::history::{ExecutedStatement, LEFT_OUT, LoggedStatement};
use crate::engine::db::lexer::{self, Token};
use crate::engine::db::part;
use crate::engine::db::redact;
use crate::replication::command::record::StatementOutcome;

/// The memory limit for statements, enough for about 100,000. Older statements lose their values.
const BYTES_MAX: usize = 24 << 20;

/// Functions and modifiers that may give another value in a replay. The clock is not among them,
/// because a replay sets it.
const VOLATILE: [&str; 7] = [
    "random",
    "randomblob",
    "changes",
    "total_changes",
    "last_insert_rowid",
    "'localtime'",
    "'utc'",
];

/// Collects the later statements, which must be added newest first.
pub(in crate::recovery::revert::sql) struct ReplayCandidates<'p> {
    /// The difference that the revert applies. Its `old` side is the state after the entry.
    preview: &'p Comparison,
    /// Rewrites statements with a subquery to select their rows by key.
    matched: &'p mut MatchedRows,
    triggers: Vec<Trigger<'p>>,
    /// The indexes in `triggers` of the triggers that a statement may have fired.
    fired: BTreeSet<usize>,
    /// Whether a later revert or restore has written rows. The history does not show which rows.
    has_own_script: bool,
    /// Whether the user has confirmed with `--new-ids` that rows with the ids of deleted rows are
    /// different rows.
    gives_new_ids: bool,
    tables: Vec<TableCandidates<'p>>,
    uncertain: StatementList,
    renames: Renames,
    /// The statements seen since the memory limit was reached, without their values. A polling
    /// client repeats the same statement many times.
    redacted: BTreeSet<String>,
    /// The entry and number of the last request seen that failed without recorded outcomes. The
    /// failure may have rolled back the whole request.
    failed: Option<(u64, Option<usize>)>,
    /// The estimated memory use of the collected statements.
    bytes: usize,
}

/// A table that the entry changed, with the later statements that write to it.
pub(super) struct TableCandidates<'p> {
    pub(super) changes: &'p TableChanges,
    pub(super) writes: Vec<ReplayCandidate>,
    /// Whether a later statement has inserted rows.
    pub(super) has_grown: bool,
    /// Whether the entry's rows have kept their keys, and have not been matched by a later INSERT
    /// in place of a new row.
    pub(super) is_traced: bool,
    /// The columns written by statements that matched no row, but might have without the entry.
    missed: ColumnSet,
    /// The changed columns that `writes` may have set again.
    pub(super) set_again: ColumnSet,
    /// The columns that may have been set in other rows than a replay of `writes` shows.
    pub(super) untraced: ColumnSet,
    /// The columns that were written while they or their table had another name.
    written_renamed: ColumnSet,
}

/// One later statement.
#[derive(Clone)]
pub(super) struct ReplayCandidate {
    pub(super) entry: u64,
    pub(super) unix_ms: i64,
    pub(super) sql: String,
    /// The original statement, if `sql` has a list of keys in place of its WHERE clause.
    sent: Option<String>,
    pub(super) parameters: Vec<Value>,
    /// See [`TableChanges::may_hide`]. Other statements are replayed only to prepare the rows for
    /// these.
    pub(super) may_hide: bool,
    /// Whether the statement may have matched any row.
    matched: RowsMatched,
    /// The number of rows that the statement reported, if known.
    rows: Option<u64>,
    /// Whether the statement is known to have been committed, and its values are known.
    is_exact: bool,
}

impl ReplayCandidate {
    /// Returns the statement and its parameters as JSON, or an empty string if it has none.
    pub(super) fn parts(&self) -> [String; 2] {
        let values = (!self.parameters.is_empty()).then(|| json!(self.parameters).to_string());
        [self.sent.as_ref().unwrap_or(&self.sql).clone(), values.unwrap_or_default()]
    }
}

impl<'p> ReplayCandidates<'p> {
    pub(in crate::recovery::revert::sql) fn new(
        preview: &'p Comparison,
        table_changes: &'p [TableChanges],
        matched: &'p mut MatchedRows,
        gives_new_ids: bool,
    ) -> Self {
        let table = |changes| TableCandidates {
            changes,
            writes: Vec::new(),
            has_grown: false,
            is_traced: true,
            missed: ColumnSet::new(),
            set_again: ColumnSet::new(),
            untraced: ColumnSet::new(),
            written_renamed: ColumnSet::new(),
        };
        Self {
            preview,
            matched,
            triggers: preview.old.triggers().collect(),
            fired: BTreeSet::new(),
            has_own_script: false,
            gives_new_ids,
            tables: table_changes.iter().map(table).collect(),
            uncertain: StatementList::default(),
            renames: Renames::default(),
            redacted: BTreeSet::new(),
            failed: None,
            bytes: 0,
        }
    }

    /// Adds an SQL text as listed in the history. `later` must already have all newer texts.
    pub(in crate::recovery::revert::sql) fn record(
        &mut self,
        change: &LoggedStatement,
        later: &LaterWrites,
    ) {
        let (entry, statements) = (change.entry, change.statements());
        let request = Some((entry, change.request));
        if change.has_failed && !change.is_recorded() {
            self.failed = request;
        }
        // A rename that was reverted counts too, because writes may have used the new name in
        // between.
        for ExecutedStatement { sql, outcome, .. } in &statements {
            if !outcome.is_undone() && StatementClass::from_sql(sql) == StatementClass::Alter {
                self.renames.record_rename(&tokens_of(sql));
            }
        }
        // The scripts of reverts and restores write only what differs, so none of their writes is
        // hidden.
        if let Some(comment) = change.script_comment() {
            self.has_own_script = true;
            if comment == part::RESTORE_COMMENT && !change.has_failed && !later.is_undone(change) {
                self.record_restore(entry, later);
            }
            return;
        }
        if later.is_undone(change) || !change.has_outcome(|outcome| !outcome.is_undone()) {
            return;
        }
        if change.is_partial() {
            return self.uncertain.add(entry, &format!("(the log lacks a part) {}", change.sql));
        }
        let mut parameters = change.parameters.clone();
        // It is unknown which of several statements used which parameter.
        parameters.retain(|value| statements.len() == 1 && *value != json!([LEFT_OUT]));
        for ExecutedStatement { sql, outcome, rows } in statements.into_iter().rev() {
            if outcome.is_undone() {
                continue;
            }
            let is_certain =
                !matches!(outcome, StatementOutcome::Unknown | StatementOutcome::PartlyFailed);
            let has_values =
                !parameters.is_empty() || !lexer::non_blank(sql).any(redact::is_variable);
            self.record_statement(ReplayCandidate {
                entry,
                unix_ms: change.unix_ms,
                sql: sql.to_owned(),
                sent: None,
                parameters: parameters.clone(),
                may_hide: false,
                rows,
                matched: if rows == Some(0) { RowsMatched::None } else { RowsMatched::Perhaps },
                is_exact: is_certain
                    && self.failed != request
                    && has_values
                    && !change.is_summarized,
            });
        }
    }

    /// Reports a later restore as uncertain, because newer writes can make the restored rows look
    /// as the entry left them. `later` has only those newer writes.
    fn record_restore(&mut self, entry: u64, later: &LaterWrites) {
        for TableChanges { table, .. } in self.tables.iter().map(|table| table.changes) {
            let is_untouched = |undo_log| has_changed(undo_log, entry, table) == Some(false);
            if later.has_written(table) && !self.matched.undo_log.as_ref().is_some_and(is_untouched)
            {
                let text = format!("a restore, which may have taken it back in {table} already");
                self.uncertain.add(entry, &text);
            }
        }
    }

    fn record_statement(&mut self, mut write: ReplayCandidate) {
        let tokens = tokens_of(&write.sql);
        let Some(step) = WriteStatement::parse(&tokens) else {
            if self.repeats_definition(&tokens) {
                self.uncertain.add_write(&write);
            }
            return;
        };
        self.renames.record_write(write.clone());
        self.record_triggers(&step, &write);
        let by_keys = self.by_keys(&step, &write);
        let mut tables = self.tables.iter_mut();
        let Some(table) = tables.find(|table| table.changes.table == step.target) else { return };
        table.has_grown |= step.verb == WriteVerb::Insert;
        let is_for_newer_rows = self.gives_new_ids
            && table.changes.changed.is_empty()
            && write.rows.is_some_and(|rows| table.changes.keys_named_by(&step) == Some(rows));
        write.may_hide = !is_for_newer_rows && table.changes.may_hide(&step, write.matched);
        if step.verb == WriteVerb::Insert && table.changes.has_inserted {
            table.is_traced &= table.changes.only_adds(&step);
        }
        if write.matched == RowsMatched::None {
            table.missed.extend(table.changes.written(&step));
        }
        if table.changes.only_adds(&step) || write.matched == RowsMatched::None && !write.may_hide {
            return;
        }
        let is_full = self.bytes > memory::scaled(BYTES_MAX);
        if is_full {
            write.sql = redact::no_op_sql(&write.sql);
            (write.parameters, write.is_exact) = (Vec::new(), false);
        } else if let Some(sql) = by_keys {
            write.sent = Some(std::mem::replace(&mut write.sql, sql));
        }
        if write.matched == RowsMatched::None && !write.is_exact {
            self.uncertain.add_write(&write);
        } else if !is_full || self.redacted.insert(write.sql.clone()) {
            let value_bytes = |value: &Value| size_of::<Value>() + value.to_string().len();
            self.bytes += size_of::<ReplayCandidate>() + write.sql.len();
            self.bytes += write.parameters.iter().map(value_bytes).sum::<usize>();
            table.writes.push(write);
        }
    }

    /// Rewrites a statement with a subquery to select its rows by key. Returns `None` if that is
    /// unnecessary or impossible.
    fn by_keys(&mut self, step: &WriteStatement<'_>, write: &ReplayCandidate) -> Option<String> {
        if !write.is_exact || step.verb == WriteVerb::Insert || !has_query(&step.rest) {
            return None;
        }
        let tables: Vec<_> = self.tables.iter().map(|table| table.changes).collect();
        let is_target = |changes: &&TableChanges| {
            changes.table == step.target && changes.may_hide(step, write.matched)
        };
        let target = tables.iter().copied().find(is_target)?;
        self.matched.by_keys(&FilteredWrite { write, target, tables, preview: self.preview })
    }

    /// Records the triggers that a statement may have fired, and reports it as uncertain if the
    /// entry may hide what one of them writes.
    fn record_triggers(&mut self, step: &WriteStatement<'_>, write: &ReplayCandidate) {
        // SQLite reports no row count for a view.
        let is_view = self.preview.old.find("view", &step.target).is_some();
        if is_view || write.matched == RowsMatched::Perhaps {
            let fired = self.fired_by(step);
            if fired.iter().any(|index| self.has_hidden_write(&self.triggers[*index])) {
                self.uncertain.add_write(write);
            }
            self.fired.extend(fired);
        }
    }

    /// Reports a write as uncertain if it may be hidden and used another name for a table or
    /// column, because it cannot be replayed.
    fn record_renamed(&mut self, write: &ReplayCandidate, renames: &Renames) {
        let tokens = tokens_of(&write.sql);
        let Some(mut step) = WriteStatement::parse(&tokens) else { return };
        let target = step.target.clone();
        for name in renames.table_names(&target) {
            let is_table_renamed = name != target;
            step.target = name;
            if is_table_renamed {
                self.record_triggers(&step, write);
            }
            let mut tables = self.tables.iter_mut();
            let Some(table) = tables.find(|table| table.changes.table == step.target) else {
                continue;
            };
            let changes = table.changes;
            table.has_grown |= step.verb == WriteVerb::Insert;
            let written = changes.written(&step);
            let used = names(&tokens).chain(written.iter().cloned()).collect();
            let renamed = renames.renamed_columns(changes, &used);
            if changes.only_adds(&step) || !is_table_renamed && renamed.is_empty() {
                continue;
            }
            table.written_renamed.extend(renames.renamed_columns(changes, &written));
            table.written_renamed.extend(written);
            let uses_changed = !renamed.is_disjoint(&(&changes.changed | &changes.generated));
            if uses_changed || changes.may_hide(&step, write.matched) {
                self.uncertain.add_write(write);
            }
        }
    }

    /// Whether the statement creates, drops or sets the same thing as the entry, and so may have
    /// had nothing to do.
    fn repeats_definition(&self, tokens: &[Token<'_>]) -> bool {
        let Some(first) = tokens.first() else { return false };
        if first.is_word("PRAGMA") {
            let is_set = |name| tokens[..tokens.len() - 1].iter().any(|token| token.is_word(name));
            return self.preview.pragmas.iter().any(|(name, _)| is_set(name));
        }
        // `preview` is the difference from the state after the entry to the state before it, so a
        // DROP appears as an addition.
        let undone = if first.is_word("DROP") { Change::Added } else { Change::Removed };
        let name = match tokens.splitn(2, |token| token.is_word("EXISTS")).nth(1) {
            Some([_, dot, name, ..]) if dot.is_sign(".") => name_of(name),
            Some([name, ..]) => name_of(name),
            Some([]) | None => None,
        };
        let mut differences =
            self.preview.differences.iter().filter(|diff| diff.change() == undone);
        name.is_some_and(|name| differences.any(|diff| diff.name.eq_ignore_ascii_case(&name)))
    }

    /// Whether the entry may hide what a trigger writes. The module `derived` handles sums,
    /// timestamps, and data that triggers derive from the rows that the entry changed.
    fn has_hidden_write(&self, trigger: &Trigger<'_>) -> bool {
        let changes = |name: &str| {
            self.tables.iter().map(|table| table.changes).find(|table| table.table == name)
        };
        trigger.steps.iter().any(|step| {
            let Some(target) = changes(&step.target) else { return false };
            let set = step.assignments();
            let is_derived = |formula| matches!(formula, Formula::Sum | Formula::Clock);
            if !set.is_empty() && set.iter().all(|assignment| is_derived(assignment.formula())) {
                return false;
            }
            match changes(&trigger.object.owner) {
                None => target.may_hide(step, RowsMatched::Perhaps),
                Some(source) => {
                    source.table == target.table
                        && trigger.event == WriteVerb::Update
                        && !target.set_again(step).is_empty()
                        && !set
                            .iter()
                            .any(|assignment| source.reads(assignment.value, &source.changed))
                }
            }
        })
    }

    /// Returns the indexes of the triggers that a statement may fire, directly or through other
    /// triggers.
    fn fired_by(&self, first: &WriteStatement<'_>) -> BTreeSet<usize> {
        let (mut open, mut fired) = (vec![first], BTreeSet::new());
        while let Some(step) = open.pop() {
            for (index, trigger) in self.triggers.iter().enumerate() {
                let updates = trigger.event == WriteVerb::Update && step.has_word("SET");
                let is_event = trigger.event == step.verb || updates;
                if is_event && trigger.object.owner == step.target && fired.insert(index) {
                    open.extend(&trigger.steps);
                }
            }
        }
        fired
    }

    /// Returns each table with its statements to replay, oldest first, and the statements that
    /// should be replayed but cannot be.
    pub(super) fn finish(
        mut self,
        later: &LaterWrites,
    ) -> (Vec<TableCandidates<'p>>, StatementList) {
        let renames = std::mem::take(&mut self.renames);
        for write in renames.writes() {
            self.record_renamed(write, &renames);
        }
        let mut tables = std::mem::take(&mut self.tables);
        for table in &mut tables {
            let unknown = &self.written_otherwise(table.changes, later) | &table.written_renamed;
            table.untraced.clone_from(&unknown);
            table.is_traced &= !self.has_own_script
                && table.changes.can_replay
                && !table.changes.resolves_conflicts
                && !later.may_move_rows(&self.preview.old, &table.changes.table).unwrap_or(true);
            table.writes.reverse();
            table.choose(unknown, &mut self.uncertain);
        }
        (tables, self.uncertain)
    }

    /// Returns the columns that triggers, foreign key actions, reverts or restores may have written
    /// since.
    fn written_otherwise(&self, changes: &TableChanges, later: &LaterWrites) -> ColumnSet {
        let has = |table: &str, words: [&str; 2]| {
            let table = self.preview.old.find("table", table);
            table.is_some_and(|table| words.iter().any(|word| table.has_word(word)))
        };
        let mut columns = ColumnSet::new();
        if self.has_own_script {
            columns.extend(changes.shape.columns.iter().map(|column| column.to_ascii_lowercase()));
        } else {
            let set = later.set_by_foreign_keys(&self.preview.old, &changes.table);
            columns = set.unwrap_or_else(|_| changes.keys.clone());
        }
        for part in &changes.shape.key {
            columns.remove(&part.column.to_ascii_lowercase());
        }
        for (index, trigger) in self.triggers.iter().enumerate() {
            if self.fired.contains(&index) || has(&trigger.object.owner, ["cascade", "set"]) {
                let steps = trigger.steps_to(&changes.table);
                columns.extend(steps.flat_map(|step| changes.written(step)));
            }
        }
        columns
    }
}

impl TableCandidates<'_> {
    /// Whether a row that disappears in a replay of `writes` has certainly been deleted.
    pub(super) fn shows_deletions(&self) -> bool {
        let may_err =
            |write: &ReplayCandidate| self.changes.reads(&tokens_of(&write.sql), &self.missed);
        self.is_traced && !self.writes.iter().any(may_err)
    }

    /// Removes the statements at `indexes` from the replay, along with those that read what they
    /// wrote.
    pub(super) fn leave_out(&mut self, indexes: &[usize], uncertain: &mut StatementList) {
        for index in indexes {
            self.writes[*index].is_exact = false;
        }
        self.choose(ColumnSet::new(), uncertain);
    }

    /// Keeps only the statements that must and can be replayed. `unknown` has the columns whose
    /// values the replay does not know, and grows with each statement that is removed.
    fn choose(&mut self, mut unknown: ColumnSet, uncertain: &mut StatementList) {
        let (changes, mut needed) = (self.changes, ColumnSet::new());
        for write in self.writes.iter().filter(|write| write.may_hide) {
            needed.extend(names(&tokens_of(&write.sql)));
        }
        for write in std::mem::take(&mut self.writes) {
            let tokens = tokens_of(&write.sql);
            let Some(step) = WriteStatement::parse(&tokens) else { continue };
            let (written, set_again) = (changes.written(&step), changes.set_again(&step));
            let is_needed = write.may_hide
                || !written.is_disjoint(&needed)
                || step.verb == WriteVerb::Delete && (self.has_grown || self.is_traced);
            let can_run = write.is_exact && changes.can_replay && !tokens[0].is_word("WITH");
            match unknown_after(&step, changes, &unknown) {
                Some(more) if is_needed && can_run && more.is_disjoint(&set_again) => {
                    // Which existing row an INSERT conflicts with may depend on values or rows that
                    // the replay does not have.
                    let may_miss = step.verb == WriteVerb::Insert && !unknown.is_subset(&written);
                    if may_miss || step.ignores || changes.resolves_conflicts {
                        self.untraced.extend(set_again.iter().cloned());
                    }
                    unknown.extend(more);
                    self.set_again.extend(set_again);
                    self.writes.push(write);
                }
                Some(_) | None => {
                    unknown.extend(written);
                    self.untraced.extend(set_again);
                    if write.may_hide {
                        uncertain.add_write(&write);
                    }
                }
            }
        }
    }
}

/// Returns the columns to which a replay may give different values, or `None` if it may match
/// different rows.
fn unknown_after(
    step: &WriteStatement<'_>,
    changes: &TableChanges,
    unknown: &ColumnSet,
) -> Option<ColumnSet> {
    let is_unknown =
        |part: &[Token<'_>]| part.iter().any(is_volatile) || changes.reads(part, unknown);
    let set = step.assignments();
    let finds_others = match step.verb {
        WriteVerb::Delete => is_unknown(&step.rest),
        WriteVerb::Insert if step.rest.iter().any(is_volatile) => true,
        _ => set.iter().any(|assignment| is_unknown(assignment.filter)),
    };
    if finds_others || has_query(&step.rest) {
        return None;
    }
    let unknown = set.iter().filter(|assignment| is_unknown(assignment.value));
    Some(unknown.map(|assignment| quote_name(&assignment.column)).collect())
}

pub(super) fn is_volatile(token: &Token<'_>) -> bool {
    VOLATILE.iter().any(|word| token.text.eq_ignore_ascii_case(word))
}

pub(super) fn tokens_of(sql: &str) -> Vec<Token<'_>> {
    lexer::non_blank(sql).filter(|token| !token.is_sign(";")).collect()
}
