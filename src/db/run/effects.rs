//! Tracks which statements of a request have had a lasting effect. `write/redact` keeps the values
//! of the others out of the log.
//!
//! A text is one element of a request, and may hold several statements. Every write passes through
//! here, so a statement that changes rows is only counted.

use crate::command::{Asked, Statement};
use crate::db::sql::class::{self, StatementClass};

/// What became of the texts of one request.
#[derive(Clone, Debug, Default)]
pub(crate) struct RequestEffects {
    /// For each statement that has succeeded, whether it has had an effect that lasts.
    effects: Vec<bool>,
    texts: Vec<TextEnd>,
    /// The parameters that the statements of the running text have taken.
    taken: usize,
    /// The statements before this position are committed.
    committed: usize,
    /// The open savepoints, each with its position among the statements.
    savepoints: Vec<(String, usize)>,
    has_no_op: bool,
}

#[derive(Clone, Copy, Debug)]
struct TextEnd {
    /// The position behind its last statement.
    end: usize,
    taken: usize,
    has_succeeded: bool,
}

/// What became of one text. The default stands for a text that never ran.
#[derive(Clone, Copy, Default)]
pub(in crate::db) struct TextEffects<'t> {
    effects: &'t [bool],
    has_succeeded: bool,
    /// How many values its statements have taken.
    pub(in crate::db) taken: usize,
}

impl TextEffects<'_> {
    /// Every statement has had an effect.
    pub(in crate::db) const WRITTEN: Self =
        Self { effects: &[], has_succeeded: true, taken: usize::MAX };

    /// Whether the statement at this position of the text has left nothing in the database.
    pub(in crate::db) fn is_no_op(self, position: usize) -> bool {
        !self.effects.get(position).unwrap_or(&self.has_succeeded)
    }
}

impl RequestEffects {
    /// Begins a request, and keeps the memory.
    pub(in crate::db) fn start(&mut self) {
        self.effects.clear();
        self.texts.clear();
        self.savepoints.clear();
        (self.taken, self.committed, self.has_no_op) = (0, 0, false);
    }

    /// Notes a statement that has succeeded, and has taken this many values.
    pub(super) fn note(&mut self, sql: &str, has_written: bool, taken: usize) {
        let has_effect = has_written || self.follow_control(sql);
        if self.texts.len() < Asked::OUTCOMES_MAX {
            self.effects.push(has_effect);
        }
        self.taken += taken;
    }

    /// Tracks a transaction control statement. Returns false for any other.
    fn follow_control(&mut self, sql: &str) -> bool {
        let class = StatementClass::of(sql);
        let name = if class.names_savepoint() { class::savepoint(sql) } else { String::new() };
        let found = self.savepoints.iter().rposition(|(own, _)| *own == name);
        match (class, found) {
            (StatementClass::Savepoint, _) => self.savepoints.push((name, self.effects.len())),
            (StatementClass::Release, _) => self.savepoints.truncate(found.unwrap_or(0)),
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

    /// Notes that no transaction is open after a statement that has succeeded.
    pub(super) fn note_commit(&mut self) {
        self.committed = self.effects.len();
        self.savepoints.clear();
    }

    /// Notes that whatever was not committed is gone.
    pub(in crate::db) fn roll_back(&mut self) {
        self.undo_from(self.committed);
        self.note_commit();
    }

    fn undo_from(&mut self, position: usize) {
        let undone = self.effects.get_mut(position..).unwrap_or_default();
        self.has_no_op |= !undone.is_empty();
        undone.fill(false);
    }

    /// Ends a text that the request's entry records.
    pub(in crate::db) fn end_text(&mut self, statement: &Statement, has_succeeded: bool) {
        let taken = std::mem::take(&mut self.taken);
        if self.texts.len() == Asked::OUTCOMES_MAX {
            return;
        }
        let (names, values) = statement.parameters.parts();
        let given = names.len() + values.len();
        let effects = &self.effects[self.start_of(self.texts.len())..];
        self.has_no_op |= !has_succeeded || given > taken || effects.contains(&false);
        self.texts.push(TextEnd { end: self.effects.len(), taken, has_succeeded });
    }

    /// Ends a text that the entry does not record.
    pub(in crate::db) fn skip_text(&mut self) {
        self.effects.truncate(self.start_of(self.texts.len()));
        (self.taken, self.committed) = (0, self.committed.min(self.effects.len()));
    }

    /// Ends a request. Returns `None` if every value of it has gone into a lasting write.
    pub(in crate::db) fn finish(&mut self) -> Option<Box<Self>> {
        self.has_no_op.then(|| Box::new(std::mem::take(self)))
    }

    pub(in crate::db) fn of_text(&self, position: usize) -> TextEffects<'_> {
        self.texts.get(position).map_or_else(
            TextEffects::default,
            |&TextEnd { end, taken, has_succeeded }| TextEffects {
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
