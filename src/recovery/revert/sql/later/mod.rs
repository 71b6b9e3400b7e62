//! Decides whether the statements since a mistake would have done the same without it.
//!
//! Comparing states shows which values have changed again, but not why. Nor does it show a
//! statement that found no row because the mistake had deleted it, or that copied a wrong value to
//! another table. This module therefore reads every later statement from the history. It executes
//! none, and every doubt counts against the revert.
//!
//! The result has two parts. *Marks* say what may have been done to each row that the mistake
//! changed, and `verdict` turns them into values or conflicts. The *unproved* statements are those
//! that may have had a different effect anywhere else.
//!
//! A query that the application ran before it wrote is not considered, because the log shows only
//! the constants that resulted from it.
//!
//! | file | purpose |
//! |---|---|
//! | `catalog` | the views, triggers, foreign keys and unique indexes involved |
//! | `values` | puts parameters and the rows of triggers into a statement |
//! | `mentions` | what a statement may read |
//! | `step` | which rows and columns a statement may write |
//! | `written` | which columns any later statement has set |
//! | `trace` | follows a statement through triggers and foreign keys |
//! | `marks` | the result for each row |

mod catalog;
mod marks;
mod mentions;
mod step;
mod trace;
mod values;
mod written;

use std::collections::{BTreeSet, HashSet};
use std::hash::{BuildHasher as _, RandomState};

use self::catalog::Catalog;
use self::marks::MarkedRows;
use self::mentions::Mentions;
use self::trace::{Proof, Tracer};
use self::written::{ANY, ROWID, WrittenColumns};
use super::table::ChangedTable;
use super::target::{RevertTarget, UNMERGED_COMMENT, listed_tables};
use crate::engine::compare::schema::FileSchema;
use crate::engine::compare::{Change, Comparison, DiffError};
use crate::engine::history::LoggedStatement;
use crate::engine::sql::class::StatementClass;
use crate::engine::sql::lexer::{Token, non_blank};
use crate::engine::sql::tokens::{is_any, name_of};
use crate::engine::write::redact::is_variable;
use crate::replication::command::record::StatementOutcome;

pub(super) use self::marks::{Marks, TableMarks};

/// The number of unproved statements that are kept, and of the statements that are remembered so
/// that a repetition can be skipped.
const STATEMENTS_MAX: usize = 10_000;

/// The length to which a kept statement is cut.
const CHARACTERS_MAX: usize = 1000;

/// A later statement that may have depended on the mistake.
pub(super) struct UnprovedStatement {
    pub(super) entry: u64,
    pub(super) sql: String,
    /// As JSON, or empty.
    pub(super) parameters: String,
    proof: Proof,
}

/// What is known about the statements since the mistake.
#[derive(Default)]
pub(super) struct LaterWrites {
    /// The newest entry that has been read.
    pub(super) newest: u64,
    pub(super) written: WrittenColumns,
    marked: MarkedRows,
    /// Newest first.
    unproved: Vec<UnprovedStatement>,
    /// The changed tables in which a name may have passed to another table or column.
    pub(super) altered: BTreeSet<String>,
    /// The later writes that were themselves reverted, so that they do not count.
    cancelled: Vec<RevertTarget>,
    /// The entry that has already reverted the mistake, and whether it wrote a conflicts file.
    pub(super) reverted_by: Option<(u64, bool)>,
    /// Whether there is no record of the statements, as in an application's file.
    pub(super) is_unknown: bool,
}

/// One pass over the statements, newest first.
struct Reader<'r, 'p> {
    later: &'r mut LaterWrites,
    target: RevertTarget,
    preview: &'p Comparison,
    catalog: &'r Catalog<'p>,
    tables: &'r [ChangedTable<'p>],
    seen: HashSet<u64>,
    hasher: RandomState,
    /// The entry in which a statement has asked how many rows the previous ones changed.
    counting_entry: Option<u64>,
    /// Whether a statement changes the meaning of older ones, as DDL and reverts do.
    has_new_meaning: bool,
    error: Option<DiffError>,
}

/// Passes the statements after an entry to a callback, newest first.
pub(crate) type VisitLater<'v, E> =
    &'v mut dyn FnMut(u64, &mut dyn FnMut(&LoggedStatement)) -> Result<(), E>;

impl LaterWrites {
    /// Reads the statements that are new since the last call.
    pub(super) fn read<E>(
        &mut self,
        target: RevertTarget,
        (preview, live): (&Comparison, &FileSchema),
        visit: VisitLater<'_, E>,
    ) -> Result<Result<(), DiffError>, E> {
        let (catalog, tables) =
            match (Catalog::new(preview, live), ChangedTable::all(preview, live)) {
                (Ok(catalog), Ok(tables)) => (catalog, tables),
                (Err(error), _) | (_, Err(error)) => return Ok(Err(error)),
            };
        loop {
            let known = self.newest;
            let mut reader = Reader {
                later: self,
                target,
                preview,
                catalog: &catalog,
                tables: &tables,
                seen: HashSet::new(),
                hasher: RandomState::new(),
                counting_entry: None,
                has_new_meaning: false,
                error: None,
            };
            visit(known, &mut |change| reader.text(change))?;
            let Reader { has_new_meaning, error: None, .. } = reader else {
                return Ok(reader.error.map_or(Ok(()), Err));
            };
            if !self.written.take_contradiction() && (known == 0 || !has_new_meaning) {
                return Ok(Ok(()));
            }
            *self = Self { written: std::mem::take(&mut self.written), ..Self::default() };
        }
    }

    /// Declares that any statement may have run, including VACUUM.
    pub(super) fn assume_anything(&mut self) {
        self.is_unknown = true;
        self.written.record(ANY, ANY);
        self.written.record(ANY, ROWID);
    }

    pub(super) fn marks(&self, table: &str) -> Option<&TableMarks> {
        self.marked.tables.get(table)
    }

    /// Whether a later statement may have added to a changed value, or recomputed it.
    pub(super) fn may_merge(&self) -> bool {
        let mut marks =
            self.marked.tables.values().flat_map(|table| table.rows.values().chain([&table.any]));
        marks.any(|marks| marks.added | marks.recomputed != 0)
    }

    /// The unproved statements, oldest first.
    pub(super) fn unproved(&self, has_new_ids: bool) -> impl Iterator<Item = &UnprovedStatement> {
        let all = self.unproved.iter().rev();
        all.filter(move |statement| statement.proof == Proof::Missing || !has_new_ids)
    }

    /// A number that grows whenever a statement invalidates a script in a way that the script's own
    /// guards would not notice.
    pub(super) fn weight(&self) -> u64 {
        let others = self.unproved.len() + usize::from(self.reverted_by.is_some());
        self.marked.weight + others as u64 + u64::from(self.written.is_vacuumed())
    }
}

impl Reader<'_, '_> {
    /// Reads one SQL text of a request.
    fn text(&mut self, change: &LoggedStatement) {
        self.later.newest = self.later.newest.max(change.entry);
        let own = RevertTarget::entry(change.entry, change.request);
        if change.is_rolled_back
            || change.is_bookkeeping()
            || self.later.cancelled.iter().any(|reverted| reverted.overlaps(own))
        {
            return;
        }
        if change.script_comment().is_some() {
            self.script(change);
        } else if let Some(summary) = &change.rest {
            summary.iter().for_each(|sql| self.statement(change, sql, StatementOutcome::Unknown));
        } else if change.is_partial() {
            let proof = if change.has_outcome(StatementOutcome::is_write) {
                Proof::Missing
            } else {
                Proof::Complete
            };
            self.list(change, &change.sql, proof);
        } else {
            for statement in change.statements().iter().rev() {
                self.statement(change, statement.sql, statement.outcome);
            }
        }
    }

    /// Reads the script of another revert, or of a restore of tables.
    fn script(&mut self, change: &LoggedStatement) {
        if !change.may_have_changed() {
            return;
        }
        self.has_new_meaning = true;
        let (target, tables) = (self.target, listed_tables(change));
        let is_unrelated = match RevertTarget::reverted_by(change) {
            Some((other, _)) if other.overlaps(target) => {
                let has_file = other == target && change.sql.contains(RevertTarget::WITH_FILE);
                self.later.reverted_by = Some((change.entry, has_file));
                return;
            }
            Some((other, false))
                if (other.first, other.request) > (target.last, target.request) =>
            {
                return self.later.cancelled.push(other);
            }
            // That revert has proved that the mistake, a later write, did not depend on its target.
            // If it merged their values, those from before the mistake are wrong too.
            Some((_, is_partial)) => !is_partial && change.sql.contains(UNMERGED_COMMENT),
            None => false,
        };
        let all = tables.is_none().then_some(ANY);
        for table in tables.iter().flatten().map(String::as_str).chain(all) {
            self.later.written.record(table, ANY);
        }
        let is_changed = |name: &String| self.preview.find("table", name).is_some();
        if !is_unrelated && tables.is_none_or(|tables| tables.iter().any(is_changed)) {
            self.list(change, change.script_comment().unwrap_or_default(), Proof::Missing);
        }
    }

    fn statement(&mut self, change: &LoggedStatement, sql: &str, outcome: StatementOutcome) {
        let class = StatementClass::from_sql(sql);
        if class == StatementClass::Vacuum && !outcome.is_undone() {
            self.later.written.record(ANY, ROWID);
        }
        if !outcome.is_write() || self.error.is_some() {
            return;
        }
        let tokens: Vec<_> = non_blank(sql).collect();
        let is_count = |call: &[Token<'_>]| {
            is_any(&call[0], &["changes", "total_changes"]) && call[1].is_sign("(")
        };
        let is_counted = self.counting_entry == Some(change.entry);
        if tokens.windows(2).any(is_count) {
            self.counting_entry = Some(change.entry);
        }
        // The log may have left out a name that was written as a string.
        let lacks_name = |pair: &[Token<'_>]| {
            is_variable(pair[1])
                && (pair[0].is_sign(".") || is_any(&pair[0], &["FROM", "UPDATE", "INTO", "JOIN"]))
        };
        if tokens.windows(2).any(lacks_name) {
            return self.list(change, sql, Proof::Missing);
        }
        if !tokens.iter().filter_map(name_of).any(|name| self.is_related(&name)) {
            return;
        }
        if self.seen.len() == STATEMENTS_MAX {
            self.seen.clear();
        }
        let is_alone = change.rest.is_none() && sql.trim() == change.sql.trim();
        let with_values = is_alone.then(|| values::with_parameters(change)).flatten();
        let text = with_values.as_deref().unwrap_or(sql);
        let is_unmatched = outcome == StatementOutcome::Unmatched;
        let is_matched = outcome == StatementOutcome::Changed;
        let fingerprint = self.hasher.hash_one((text, is_unmatched, is_matched, is_counted));
        if self.seen.contains(&fingerprint) {
            return;
        }
        let LaterWrites { written, marked, .. } = self.later;
        let (catalog, tables, proof) = (self.catalog, self.tables, Proof::Complete);
        let mut tracer = Tracer {
            catalog,
            tables,
            written,
            marked,
            is_unmatched,
            is_matched,
            recursed: BTreeSet::new(),
            proof,
            path: Vec::new(),
            steps: 0,
        };
        let proof = match class {
            StatementClass::Insert | StatementClass::Change => {
                self.error = tracer.trace(text).err();
                if is_counted { Proof::Missing } else { tracer.proof }
            }
            StatementClass::Create | StatementClass::Alter | StatementClass::Drop => {
                let is_query = tokens.iter().take(3).any(|token| token.is_word("TABLE"));
                tracer.read(&Mentions::from_tokens(if is_query { &tokens } else { &[] }));
                let proof = tracer.proof;
                proof.max(self.definition(sql, &tokens))
            }
            _ => Proof::Complete,
        };
        self.seen.extend((proof == Proof::Complete).then_some(fingerprint));
        self.list(change, sql, proof);
    }

    fn is_related(&self, name: &str) -> bool {
        self.catalog.related.contains(name)
            || ["index", "trigger"].iter().any(|kind| self.preview.find(kind, name).is_some())
    }

    /// Reads a CREATE, ALTER or DROP statement that mentions something related to the mistake.
    fn definition(&mut self, sql: &str, tokens: &[Token<'_>]) -> Proof {
        const KINDS: [&str; 4] = ["table", "index", "view", "trigger"];
        self.has_new_meaning = true;
        let Some(at) = tokens.iter().position(|token| is_any(token, &KINDS)) else {
            return Proof::Missing;
        };
        let kind = tokens[at].text.to_ascii_lowercase();
        let mut rest = &tokens[at + 1..];
        while rest.first().is_some_and(|token| is_any(token, &["IF", "NOT", "EXISTS"])) {
            rest = &rest[1..];
        }
        if rest.get(1).is_some_and(|dot| dot.is_sign(".")) {
            rest = &rest[2..];
        }
        let name = rest.first().and_then(name_of).unwrap_or_default();
        let difference = self.preview.find(&kind, &name);
        // With IF EXISTS or IF NOT EXISTS, the mistake may have done the statement's work.
        let is_replaced =
            difference.is_some_and(|difference| difference.change() != Change::Changed);
        let is_affected = if tokens[0].is_word("CREATE") {
            // The catalog lacks a trigger or view that has been dropped again.
            let body = values::text_of(sql, rest).trim_end_matches(';').trim_end();
            let live = self.catalog.live.find(&kind, &name);
            ["view", "trigger"].contains(&&*kind)
                && live.is_none_or(|object| !object.sql.ends_with(body))
        } else if kind == "table" && !rest.get(1).is_some_and(|verb| verb.is_word("ADD")) {
            let names = rest.iter().filter_map(name_of);
            let changed = names.filter(|name| self.preview.find("table", name).is_some());
            self.later.altered.extend(changed);
            tokens[0].is_word("ALTER") || difference.is_some()
        } else {
            false
        };
        if is_replaced || is_affected { Proof::Missing } else { Proof::Complete }
    }

    fn list(&mut self, change: &LoggedStatement, sql: &str, proof: Proof) {
        let unproved = &mut self.later.unproved;
        if proof == Proof::Complete {
            return;
        }
        let cut = |text: &str| text.trim().chars().take(CHARACTERS_MAX).collect();
        let has_values = !change.parameters.is_empty() && !change.lacks_values;
        let parameters = cut(&if has_values { change.parameters_text() } else { String::new() });
        let statement = UnprovedStatement { entry: change.entry, sql: cut(sql), parameters, proof };
        if unproved.len() < STATEMENTS_MAX {
            unproved.push(statement);
        } else if let Some(last) = unproved.last_mut() {
            let sql = "-- further statements from this entry on are not listed".to_owned();
            *last = UnprovedStatement {
                sql,
                parameters: String::new(),
                proof: proof.max(last.proof),
                ..statement
            };
        }
    }
}
