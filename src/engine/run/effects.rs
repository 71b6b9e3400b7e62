//! Tracks the outcome of each statement of a write request while it runs: committed, rolled back,
//! failed or without effect.
//!
//! The result has two uses. It becomes the request's record in the log entry (`command::record`),
//! and `write::redact` uses it to omit from that entry the values of statements that had no lasting
//! effect. Transactions and savepoints are tracked, because a later rollback changes the outcome of
//! earlier statements.
//!
//! A *text* is one SQL string of a request, and may hold several statements. Every write passes
//! through here, so the path for a statement that changes rows neither allocates nor reads the SQL.

use std::collections::BTreeSet;

use crate::engine::sql::class::{self, StatementClass};
use crate::replication::command::indirect_writes::IndirectWrites;
use crate::replication::command::record::{RequestRecord, StatementOutcome, StatementRecord};
use crate::replication::command::{RecordedRequest, Statement};

/// The pragmas that set a value in the database file.
const STORED_PRAGMAS: [&str; 2] = ["user_version", "application_id"];

/// The outcomes of the texts of one request.
#[derive(Clone, Debug, Default)]
pub(crate) struct RequestEffects {
    /// One element for each statement that has run.
    effects: Vec<StatementEffect>,
    texts: Vec<TextEnd>,
    /// The number of parameter values that the statements of the running text have consumed.
    taken: usize,
    /// The outcome of a failed statement of the running text, if it may have kept rows.
    noted_failure: Option<StatementOutcome>,
    /// The statements before this position are committed.
    committed: usize,
    /// The open savepoints, each with its position among the statements.
    savepoints: Vec<(String, usize)>,
    /// Whether some value of the request was not used by a committed write.
    has_no_op: bool,
    /// Whether some text must be listed in the record, because it is not `is_ordinary` or has
    /// written indirectly.
    has_unusual_text: bool,
    /// The total length of the SQL of `texts`.
    sql_bytes: usize,
    indirect_writes: IndirectWrites,
}

#[derive(Clone, Copy, Debug)]
struct StatementEffect {
    record: StatementRecord,
    is_control: bool,
    /// Whether the statement had a lasting effect, so that the entry may keep its values.
    has_effect: bool,
}

#[derive(Clone, Copy, Debug)]
struct TextEnd {
    /// The position in `effects` after the text's last statement.
    end: usize,
    /// The number of parameter values that the text's statements have consumed.
    taken: usize,
    sql_bytes: usize,
    has_succeeded: bool,
}

/// A statement that has succeeded.
#[derive(Clone, Copy)]
pub(super) struct FinishedStatement<'s> {
    pub(super) sql: &'s str,
    pub(super) class: StatementClass,
    /// Whether the statement, or one of its triggers, has written to the database.
    pub(super) has_written: bool,
    /// The rows that SQLite counts for an INSERT, UPDATE or DELETE.
    pub(super) rows: u64,
    /// The number of parameter values that the statement has consumed.
    pub(super) taken: usize,
}

/// The outcome of one text. The default represents a text that never ran.
#[derive(Clone, Copy, Default)]
pub(in crate::engine) struct TextEffects<'t> {
    effects: &'t [StatementEffect],
    has_succeeded: bool,
    /// The number of parameter values that the text's statements have consumed.
    pub(in crate::engine) taken: usize,
}

impl TextEffects<'_> {
    /// A text in which every statement had an effect.
    pub(in crate::engine) const WRITTEN: Self =
        Self { effects: &[], has_succeeded: true, taken: usize::MAX };

    /// Whether the statement at this position of the text had no lasting effect on the database.
    pub(in crate::engine) fn is_no_op(self, position: usize) -> bool {
        !self.effects.get(position).map_or(self.has_succeeded, |effect| effect.has_effect)
    }
}

/// The outcome of a committed statement by its class, assuming that a write has matched rows.
pub(in crate::engine) fn outcome_of_write(sql: &str, class: StatementClass) -> StatementOutcome {
    let sets_stored_pragma = || {
        let mut tokens = class::statement(sql);
        tokens.any(|token| STORED_PRAGMAS.iter().any(|name| token.is_word(name)))
            && tokens.next().is_some()
    };
    match class {
        StatementClass::Analyze | StatementClass::Reindex | StatementClass::Vacuum => {
            StatementOutcome::Maintenance
        }
        StatementClass::Pragma if sets_stored_pragma() => StatementOutcome::Changed,
        _ if class.is_write() => StatementOutcome::Changed,
        _ => StatementOutcome::Read,
    }
}

/// Whether the record can omit a text with these statements.
fn is_ordinary(effects: &[StatementEffect]) -> bool {
    matches!(effects, [only] if only.record.outcome == StatementOutcome::Changed
        || only.is_control && only.record.outcome == StatementOutcome::Read)
}

impl RequestEffects {
    /// Resets the state for a new request, keeping the allocations.
    pub(in crate::engine) fn start(&mut self) {
        self.effects.clear();
        self.texts.clear();
        self.savepoints.clear();
        (self.taken, self.committed, self.sql_bytes) = (0, 0, 0);
        if !self.indirect_writes.is_empty() {
            self.indirect_writes = IndirectWrites::default();
        }
        (self.noted_failure, self.has_no_op, self.has_unusual_text) = (None, false, false);
    }

    pub(super) fn note(&mut self, statement: FinishedStatement<'_>) {
        let FinishedStatement { sql, class, has_written, rows, taken } = statement;
        let outcome = match outcome_of_write(sql, class) {
            StatementOutcome::Changed if !has_written && class.changes_rows() => {
                StatementOutcome::Unmatched
            }
            // For example `PRAGMA incremental_vacuum`.
            StatementOutcome::Read if has_written && class.is_pragma() => {
                StatementOutcome::Maintenance
            }
            StatementOutcome::Read if has_written && !class.is_control() => {
                StatementOutcome::Changed
            }
            outcome => outcome,
        };
        let rows = class.changes_rows().then(|| u32::try_from(rows).ok()).flatten();
        let has_effect = has_written || self.follow_control(sql, class);
        let record = StatementRecord { outcome, rows };
        self.push(StatementEffect { record, is_control: class.is_control(), has_effect });
        self.taken += taken;
    }

    /// Records the tables that the running text has written without naming them, unless the entry
    /// will omit that text.
    pub(in crate::engine) fn note_indirect_writes(&mut self, tables: BTreeSet<String>) {
        let position = self.texts.len();
        if position < RecordedRequest::OUTCOMES_MAX
            && self.sql_bytes <= RecordedRequest::JSON_BYTES_MAX
        {
            self.indirect_writes.add(position, tables);
            self.has_unusual_text = true;
        }
    }

    pub(crate) fn indirect_writes(&self) -> &IndirectWrites {
        &self.indirect_writes
    }

    /// Records a failed statement that has kept, or may have kept, some of its changes.
    pub(super) fn note_failure(&mut self, outcome: StatementOutcome) {
        self.push_failure(outcome);
        self.noted_failure = Some(outcome);
    }

    pub(in crate::engine) fn noted_failure(&self) -> Option<StatementOutcome> {
        self.noted_failure
    }

    fn push_failure(&mut self, outcome: StatementOutcome) {
        let record = StatementRecord { outcome, rows: None };
        self.push(StatementEffect { record, is_control: false, has_effect: false });
    }

    fn push(&mut self, effect: StatementEffect) {
        if self.texts.len() < RecordedRequest::OUTCOMES_MAX {
            self.effects.push(effect);
        }
    }

    /// Tracks savepoints and rollbacks. Returns true for transaction control, blank statements and
    /// `PRAGMA foreign_keys`, and false for all others.
    fn follow_control(&mut self, sql: &str, class: StatementClass) -> bool {
        let name = if class.names_savepoint() { class::savepoint(sql) } else { String::new() };
        let savepoint = self.savepoints.iter().rposition(|(open_name, _)| *open_name == name);
        match (class, savepoint) {
            (StatementClass::Savepoint, _) => self.savepoints.push((name, self.effects.len())),
            (StatementClass::Release, _) => self.savepoints.truncate(savepoint.unwrap_or(0)),
            (StatementClass::RollbackTo, Some(at)) => {
                self.undo_from(self.savepoints[at].1);
                self.savepoints.truncate(at + 1);
            }
            (StatementClass::Rollback | StatementClass::RollbackTo, _) => self.roll_back(),
            _ => {
                return class.is_control()
                    || matches!(class, StatementClass::Blank | StatementClass::ForeignKeys(_));
            }
        }
        true
    }

    /// Marks all statements so far as committed. Called when no transaction is open after a
    /// statement whose work SQLite has kept.
    pub(super) fn note_commit(&mut self) {
        self.committed = self.effects.len();
        self.savepoints.clear();
    }

    /// Marks all uncommitted statements as rolled back.
    pub(in crate::engine) fn roll_back(&mut self) {
        self.undo_from(self.committed);
        self.note_commit();
    }

    fn undo_from(&mut self, position: usize) {
        for effect in self.effects.get_mut(position..).unwrap_or_default() {
            (self.has_no_op, effect.has_effect) = (true, false);
            if !effect.is_control {
                effect.record =
                    StatementRecord { outcome: StatementOutcome::RolledBack, rows: None };
            }
        }
    }

    /// Finishes a text that is stored in the log entry.
    pub(in crate::engine) fn end_text(&mut self, statement: &Statement, has_succeeded: bool) {
        if self.noted_failure.take().is_none() && !has_succeeded {
            // The statement must remain `Failed` even if a later transaction is rolled back.
            let is_committed = self.committed == self.effects.len();
            self.push_failure(StatementOutcome::Failed);
            self.committed = if is_committed { self.effects.len() } else { self.committed };
        }
        let taken = std::mem::take(&mut self.taken);
        if self.texts.len() == RecordedRequest::OUTCOMES_MAX {
            return;
        }
        let (names, values) = statement.parameters.parts();
        let given = names.len() + values.len();
        let effects = &self.effects[self.start_of(self.texts.len())..];
        self.has_no_op |= given > taken || effects.iter().any(|effect| !effect.has_effect);
        self.has_unusual_text |= !is_ordinary(effects);
        let (end, sql_bytes) = (self.effects.len(), statement.sql.len());
        self.sql_bytes += sql_bytes;
        self.texts.push(TextEnd { end, taken, sql_bytes, has_succeeded });
    }

    /// Finishes a text that is not stored in the log entry, and discards its outcomes.
    pub(in crate::engine) fn skip_text(&mut self) {
        self.effects.truncate(self.start_of(self.texts.len()));
        (self.taken, self.committed) = (0, self.committed.min(self.effects.len()));
        self.noted_failure = None;
    }

    /// Ends a request. Returns `None` if it needs neither redaction nor a list of outcomes.
    pub(in crate::engine) fn finish(&mut self) -> Option<Box<Self>> {
        (self.has_no_op || self.has_unusual_text).then(|| Box::new(std::mem::take(self)))
    }

    pub(in crate::engine) fn has_no_op(&self) -> bool {
        self.has_no_op
    }

    /// Builds the record for the log entry, limited to the texts that fit into the entry.
    pub(crate) fn to_record(&self) -> RequestRecord {
        let (mut record, mut sql_bytes, mut writes_end) = (RequestRecord::default(), 0, 0);
        for (position, text) in self.texts.iter().enumerate() {
            let effects = self.for_text(position).effects;
            sql_bytes += text.sql_bytes;
            if sql_bytes <= RecordedRequest::JSON_BYTES_MAX && !is_ordinary(effects) {
                let statement = |effect: &StatementEffect| StatementRecord {
                    rows: effect.record.rows.filter(|_| effects.len() > 1),
                    ..effect.record
                };
                record.texts.insert(position, effects.iter().map(statement).collect());
            }
            let may_have_written = |outcome: StatementOutcome| {
                outcome.is_write() || outcome == StatementOutcome::Aborted
            };
            if effects.iter().any(|effect| may_have_written(effect.record.outcome)) {
                writes_end = position + 1;
            }
        }
        let mut rest = self.effects[self.start_of(writes_end)..].iter();
        let is_known = self.texts.len() < RecordedRequest::OUTCOMES_MAX;
        record.undone_from = (is_known && rest.any(|effect| effect.record.outcome.is_undone()))
            .then_some(writes_end);
        record
    }

    pub(in crate::engine) fn for_text(&self, position: usize) -> TextEffects<'_> {
        self.texts.get(position).map_or_else(
            TextEffects::default,
            |&TextEnd { end, taken, has_succeeded, .. }| TextEffects {
                effects: &self.effects[self.start_of(position)..end],
                has_succeeded,
                taken,
            },
        )
    }

    fn start_of(&self, text: usize) -> usize {
        self.texts[..text].last().map_or(0, |before| before.end)
    }
}
