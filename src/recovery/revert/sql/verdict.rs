//! Decides what happens to one row. These are the rules of a revert:
//!
//! * A row that the mistake deleted is inserted again, and one that it inserted is deleted.
//! * A cell that it changed gets its old value.
//! * If later statements have only added to such a cell, it gets the old value plus the additions,
//!   provided that this arithmetic is exact.
//! * If only triggers have given it another value, as for `updated_at`, it keeps that value.
//! * Anything else that a later statement did, or may have done, to such a row is a conflict.
//!   Where the statements are not known, that is any change of the row.

use rusqlite::types::ValueRef;

use super::later::Marks;
use super::options::{Resolution, RevertOptions};
use super::sums::sum;
use super::table::{ChangedTable, Slot, Values};
use crate::engine::compare::rows::is_identical;

pub(super) enum Verdict<'r> {
    /// The row stays as it is.
    Keep,
    /// The row has been deleted since, so there is nothing to revert.
    Gone,
    Insert(Values<'r>),
    Delete,
    Update(Vec<ValueRef<'r>>),
    Conflict(Reason),
}

/// Why a row conflicts. The numbers are positions in `ChangedTable::columns`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reason {
    SetAgain(u16),
    Inexact(u16),
    Read(u16),
    Edited,
    EditedElsewhere,
    Deleted,
    Needed,
    Back,
    KeyTaken,
    Replaced,
    ParentReplaced,
    Renumbered,
    LosesValues,
    Unwritable,
    Folded,
    Tied,
    // A script finds the remaining ones.
    Changed,
    Refused,
    NoParent,
    HasChildren,
}

/// Judges the slots of one table.
pub(super) struct Judge<'j> {
    pub(super) table: &'j ChangedTable<'j>,
    pub(super) options: &'j RevertOptions,
    /// The marks of the later statements whose rows are not known.
    pub(super) any: Marks,
    /// Whether a row that was removed may have been inserted again.
    pub(super) has_new_rows: bool,
    /// Whether the row ids of the wrong state may belong to other rows now.
    pub(super) is_renumbered: bool,
    /// Whether there is no record of the later statements.
    pub(super) is_blind: bool,
    /// Whether a row is reverted only if it has not changed at all since.
    pub(super) needs_same_rows: bool,
}

impl Verdict<'_> {
    /// Whether this adds or removes text that is not ASCII in one of the `columns`.
    pub(super) fn writes_beyond_ascii(&self, slot: &Slot<'_>, columns: &[usize]) -> bool {
        let (old, new): (_, Option<Values<'_>>) = match self {
            Self::Insert(row) => (None, Some(row)),
            Self::Update(row) => (slot.present, Some(row)),
            Self::Delete => (slot.present, None),
            Self::Keep | Self::Gone | Self::Conflict(_) => return false,
        };
        columns.iter().any(|at| {
            let values = [old.map(|row| row[*at]), new.map(|row| row[*at])];
            values[0] != values[1]
                && values
                    .iter()
                    .any(|value| matches!(value, Some(ValueRef::Text(text)) if !text.is_ascii()))
        })
    }
}

impl Reason {
    /// The reasons that a script reports, by their position in this list.
    pub(super) const OF_SCRIPT: [Self; 4] =
        [Self::Changed, Self::Refused, Self::NoParent, Self::HasChildren];

    pub(super) fn code(self) -> usize {
        Self::OF_SCRIPT.iter().position(|reason| *reason == self).unwrap_or(0)
    }

    pub(super) fn describe(self, table: &ChangedTable<'_>) -> String {
        let name = |at: u16| &table.columns[usize::from(at)].name;
        match self {
            Self::SetAgain(at) => return format!("a later write has set {} again", name(at)),
            Self::Inexact(at) => {
                return format!(
                    "later additions to {} cannot be repeated exactly on its old value",
                    name(at)
                );
            }
            Self::Read(at) => {
                return format!("a later statement has read the wrong value of {}", name(at));
            }
            Self::Edited => "it has been edited since it was inserted",
            Self::EditedElsewhere => "a later write has changed its other columns",
            Self::Deleted => "it has been deleted since",
            Self::Folded => {
                "an index ignores the case of its text, which is not ASCII; that is safe only if the \
                 application has SQLite's own NOCASE, LIKE, lower() and upper()"
            }
            Self::Unwritable => "its table cannot be written",
            Self::Needed => "a later statement has saved a row under its key or its unique value",
            Self::Back => "an equal row has been inserted since",
            Self::KeyTaken => "another row has taken its key",
            Self::Replaced => "it may be another row that has taken the same key",
            Self::ParentReplaced => "its parent may be another row that has taken the same key",
            Self::Renumbered => "it has no primary key, and VACUUM may have changed the row ids",
            Self::LosesValues => "it has later values that would go with their column or table",
            Self::Tied => "a foreign key or a trigger ties it to a conflicting row",
            Self::Changed => "it has been changed since the preview",
            Self::Refused => "another row has taken a unique value, or a constraint refuses it",
            Self::NoParent => "it would have no parent",
            Self::HasChildren => "other rows refer to it",
        }
        .to_owned()
    }

    /// The option that may resolve the conflict. `KeepLater` also stands for `Overwrite`.
    pub(super) fn resolution(self, table: &ChangedTable<'_>) -> Option<Resolution> {
        match self {
            Self::KeyTaken if table.is_numbered => Some(Resolution::NewIds),
            Self::Back if table.is_keyless => Some(Resolution::AssumeUnaffected),
            Self::SetAgain(_)
            | Self::Inexact(_)
            | Self::Edited
            | Self::EditedElsewhere
            | Self::Deleted
            | Self::Needed
            | Self::Back
            | Self::KeyTaken => Some(Resolution::KeepLater),
            Self::Read(_) | Self::Replaced | Self::ParentReplaced | Self::Folded => {
                Some(Resolution::AssumeUnaffected)
            }
            _ => None,
        }
    }
}

impl Judge<'_> {
    /// `marks` are those of the later statements that are known to concern this row.
    pub(super) fn judge<'r>(&self, slot: &Slot<'r>, marks: Marks) -> Verdict<'r> {
        let table = self.table;
        let is_unchanged = slot
            .wrong
            .zip(slot.present)
            .is_some_and(|(wrong, present)| table.is_same(wrong, present));
        let marks = self.all_marks(slot, marks, is_unchanged);
        if self.is_renumbered
            && slot.wrong.is_some()
            && !(is_unchanged && marks == Marks::default())
        {
            return Verdict::Conflict(Reason::Renumbered);
        }
        let is_replaced = marks.is_removed && self.has_new_rows;
        match (slot.old, slot.wrong, slot.present) {
            (Some(_), None, _) if marks.is_orphaned => Verdict::Conflict(Reason::ParentReplaced),
            (Some(old), None, None) if marks.is_needed => {
                self.resolve(Reason::Needed, Verdict::Insert(old))
            }
            (Some(old), None, None) => Verdict::Insert(old),
            (Some(old), None, Some(present))
                if table.is_same(old, present) && !table.is_rebuilt =>
            {
                self.resolve(Reason::Back, Verdict::Keep)
            }
            // Under an id that SQLite chose, the newer row has nothing to do with the old one.
            (Some(_), None, Some(_)) if table.is_numbered && !marks.is_needed => {
                Verdict::Conflict(Reason::KeyTaken)
            }
            (Some(old), None, Some(_)) => {
                let reason = if marks.is_needed { Reason::Needed } else { Reason::KeyTaken };
                self.resolve(reason, Verdict::Update(old.to_vec()))
            }
            (None, Some(_), None) if marks.is_needed => self.resolve(Reason::Needed, Verdict::Gone),
            (None, Some(_), None) => self.gone(Verdict::Gone),
            (None, Some(_), Some(_)) if marks.is_needed => self.resolve_inserted(Reason::Needed),
            (None, Some(_), Some(_)) if is_replaced => Verdict::Conflict(Reason::Replaced),
            (None, Some(_), Some(present))
                if !is_unchanged || !table.is_rebuilt && self.has_new_values(present) =>
            {
                self.resolve_inserted(Reason::Edited)
            }
            (None, Some(_), Some(_)) => Verdict::Delete,
            (None, None, Some(present)) if !table.remains() || self.has_new_values(present) => {
                Verdict::Conflict(Reason::LosesValues)
            }
            (None, None, _) => Verdict::Keep,
            (Some(old), Some(wrong), present) => {
                let changed = table.changed(slot);
                match (self.first_column(changed & marks.read, [old, wrong]), present) {
                    (Some(at), _) => Verdict::Conflict(Reason::Read(at)),
                    (None, None) if changed == 0 => Verdict::Keep,
                    (None, None) => self.gone(Verdict::Insert(old)),
                    _ if marks.is_orphaned && changed & marks.orphaned != 0 => {
                        Verdict::Conflict(Reason::ParentReplaced)
                    }
                    // A REPLACE has set every column.
                    (None, Some(present)) if is_replaced && marks.is_needed => {
                        self.merge([old, wrong, present], Marks { set: u64::MAX, ..marks })
                    }
                    _ if is_replaced && changed != 0 => Verdict::Conflict(Reason::Replaced),
                    (None, Some(present)) => match self.merge([old, wrong, present], marks) {
                        Verdict::Update(_) if self.needs_same_rows && !is_unchanged => {
                            Verdict::Conflict(Reason::EditedElsewhere)
                        }
                        verdict => verdict,
                    },
                }
            }
        }
    }

    /// The verdict for a row that has been deleted since. Without the statements, nothing shows that
    /// the mistake has not caused that, as when it marks rows as expired.
    fn gone<'r>(&self, overwritten: Verdict<'r>) -> Verdict<'r> {
        if self.needs_same_rows {
            Verdict::Conflict(Reason::Deleted)
        } else if self.is_blind && self.options.has(Resolution::Overwrite) {
            overwritten
        } else {
            Verdict::Gone
        }
    }

    /// Adds the marks of the statements whose rows are not known, and applies the options.
    fn all_marks(&self, slot: &Slot<'_>, mut marks: Marks, is_unchanged: bool) -> Marks {
        // A statement whose rows are not known is reported itself, so it need not block a value that
        // shows no trace of it.
        let edited = slot.wrong.zip(slot.present).map_or(u64::MAX, |(wrong, present)| {
            self.table.changed(&Slot { old: Some(wrong), wrong: Some(present), present: None })
        });
        marks |= Marks {
            read: if is_unchanged { 0 } else { self.any.read },
            set: self.any.set & edited,
            recomputed: self.any.recomputed & edited,
            ..self.any
        };
        marks.is_needed &= !self.any.is_needed || !is_unchanged && slot.present.is_some();
        if self.options.has(Resolution::AssumeUnaffected) {
            (marks.read, marks.is_removed, marks.is_orphaned) = (0, false, false);
        }
        marks
    }

    /// Like [`Self::resolve`], for a row that the mistake inserted. If that was a change of its
    /// key, keeping the row would duplicate it.
    fn resolve_inserted<'r>(&self, reason: Reason) -> Verdict<'r> {
        match self.resolve(reason, Verdict::Delete) {
            Verdict::Keep if self.table.may_move_keys() => Verdict::Conflict(reason),
            verdict => verdict,
        }
    }

    /// Returns what the options make of a conflict between the old and the later state of a row.
    pub(super) fn resolve<'r>(&self, reason: Reason, overwritten: Verdict<'r>) -> Verdict<'r> {
        if self.options.has(Resolution::Overwrite) {
            overwritten
        } else if self.options.has(Resolution::KeepLater) {
            Verdict::Keep
        } else {
            Verdict::Conflict(reason)
        }
    }

    /// Whether a live row has values in columns that the old state lacks.
    fn has_new_values(&self, present: Values<'_>) -> bool {
        present.last() == Some(&ValueRef::Integer(1))
    }

    /// Returns the first column in the set `mask` in which two rows differ.
    fn first_column(&self, mask: u64, [old, wrong]: [Values<'_>; 2]) -> Option<u16> {
        let mut columns = (0..).zip(&self.table.columns).zip(old.iter().zip(wrong));
        let found = columns.find(|((_, column), (old, wrong))| {
            column.bit & mask != 0 && !is_identical(**old, **wrong)
        });
        found.map(|((at, _), _)| at)
    }

    /// Reverts the changed cells of a row that exists in all three states.
    fn merge<'r>(&self, [old, wrong, present]: [Values<'r>; 3], marks: Marks) -> Verdict<'r> {
        let mut merged = present.to_vec();
        for (number, column) in (0_u16..).zip(&self.table.columns) {
            let at = usize::from(number);
            let (old, wrong, present) = (old[at], wrong[at], present[at]);
            let is_intact = is_identical(wrong, present);
            if self.table.is_rebuilt
                && !column.is_in[0]
                && (!is_intact || marks.set != 0 && marks.is_needed)
            {
                return Verdict::Conflict(Reason::LosesValues);
            }
            if column.bit == 0 || is_identical(old, wrong) {
                continue;
            }
            let value = if !column.is_in[1] {
                Ok(old)
            } else if column.bit & marks.set != 0 {
                Err(Reason::SetAgain(number))
            } else if column.bit & marks.recomputed != 0 {
                // Only a changed value shows that the trigger has really written this row.
                let is_proved = !is_intact && column.bit & marks.added == 0;
                is_proved.then_some(present).ok_or(Reason::SetAgain(number))
            } else if column.bit & marks.added != 0 {
                // An R-tree rounds each sum to 32 bits.
                let is_inexact = self.table.is_virtual || column.bit & marks.added_inexact != 0;
                let has_unknown = column.bit & marks.added_unknown != 0;
                let merged =
                    if is_inexact { None } else { sum([old, wrong, present], has_unknown) };
                merged.ok_or(Reason::Inexact(number))
            } else {
                is_intact.then_some(old).ok_or(Reason::SetAgain(number))
            };
            merged[at] = match value.map_err(|reason| self.resolve(reason, Verdict::Gone)) {
                Ok(value) => value,
                Err(Verdict::Gone) => old,
                Err(Verdict::Keep) => present,
                Err(conflict) => return conflict,
            };
        }
        let is_same =
            merged.iter().zip(present).all(|(merged, present)| is_identical(*merged, *present));
        if is_same { Verdict::Keep } else { Verdict::Update(merged) }
    }
}
