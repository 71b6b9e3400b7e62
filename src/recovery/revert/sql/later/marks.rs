//! Records what later statements may have done to each row that the mistake changed.

use std::collections::{BTreeMap, HashMap};
use std::ops::BitOrAssign;

use super::super::table::{ChangedTable, Slot};
use crate::common::memory;
use crate::engine::compare::DiffError;

/// The memory for the marks of single rows. Further marks apply to their whole table.
const BYTES_MAX: usize = 16 << 20;

/// Each number is a set of columns, see `ChangedTable::mask`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in super::super) struct Marks {
    pub(in super::super) read: u64,
    pub(in super::super) set: u64,
    /// Set by a trigger, without reading the column itself.
    pub(in super::super) recomputed: u64,
    pub(in super::super) added: u64,
    /// The parts of `added` with an `Amount` that is not exact.
    pub(in super::super) added_inexact: u64,
    pub(in super::super) added_unknown: u64,
    /// The foreign key columns for which `is_orphaned` holds.
    pub(in super::super) orphaned: u64,
    /// Whether the row was deleted or moved to another key.
    pub(in super::super) is_removed: bool,
    /// See `Step::needs_row`.
    pub(in super::super) is_needed: bool,
    /// Whether the row's parent was deleted, and another row may have its key.
    pub(in super::super) is_orphaned: bool,
}

/// The marks of one table.
#[derive(Default)]
pub(in super::super) struct TableMarks {
    /// The marks of the statements whose rows are not known.
    pub(in super::super) any: Marks,
    /// By the hash of the key.
    pub(in super::super) rows: HashMap<u64, Marks>,
}

/// The marks by lower-case table name.
#[derive(Default)]
pub(in super::super) struct MarkedRows {
    pub(in super::super) tables: BTreeMap<String, TableMarks>,
    /// Grows with each mark that the guards of a script would not notice. They notice an addition,
    /// because it changes a value.
    pub(super) weight: u64,
}

impl BitOrAssign for Marks {
    fn bitor_assign(&mut self, other: Self) {
        self.read |= other.read;
        self.set |= other.set;
        self.recomputed |= other.recomputed;
        self.added |= other.added;
        self.added_inexact |= other.added_inexact;
        self.added_unknown |= other.added_unknown;
        self.orphaned |= other.orphaned;
        self.is_removed |= other.is_removed;
        self.is_needed |= other.is_needed;
        self.is_orphaned |= other.is_orphaned;
    }
}

impl Marks {
    fn weight(self) -> u64 {
        let flags = [self.is_removed, self.is_needed, self.is_orphaned].map(u32::from);
        let columns = [self.read, self.set, self.recomputed].map(u64::count_ones);
        columns.iter().chain(&flags).sum::<u32>().into()
    }
}

impl TableMarks {
    pub(in super::super) fn of_row(&self, table: &ChangedTable<'_>, slot: &Slot<'_>) -> Marks {
        if self.rows.is_empty() {
            return Marks::default();
        }
        self.rows.get(&table.hash_key(slot)).copied().unwrap_or_default()
    }
}

impl MarkedRows {
    /// Marks the changed rows that pass `filter` before or after the mistake. For each, `judge`
    /// gets whether it exists in those two states, and the columns in which they differ.
    /// Returns false if all rows had to be marked instead.
    pub(super) fn add(
        &mut self,
        table: &ChangedTable<'_>,
        filter: Option<&str>,
        marks: Marks,
        judge: &mut dyn FnMut((bool, bool), u64),
    ) -> Result<bool, DiffError> {
        let rows_max = memory::scaled(BYTES_MAX) / size_of::<(u64, Marks)>() / 2;
        let mut room =
            rows_max.saturating_sub(self.tables.values().map(|own| own.rows.len()).sum());
        let Self { tables, weight } = self;
        let TableMarks { any, rows } = tables.entry(table.lower.clone()).or_default();
        let mut add_to = |earlier: &mut Marks| {
            *weight -= earlier.weight();
            *earlier |= marks;
            *weight += earlier.weight();
        };
        let mut is_precise = true;
        let is_evaluated = filter.map(|filter| {
            table.visit_where(filter, &mut |slot| {
                judge((slot.old.is_some(), slot.wrong.is_some()), table.changed(slot));
                let key = table.hash_key(slot);
                if let Some(earlier) = rows.get_mut(&key) {
                    add_to(earlier);
                } else if room > 0 {
                    room -= 1;
                    add_to(rows.entry(key).or_default());
                } else {
                    is_precise = false;
                }
                Ok(())
            })
        });
        if is_evaluated.transpose()? == Some(true) && is_precise {
            return Ok(true);
        }
        add_to(any);
        for (kind, has_rows) in
            [((true, false), table.has_deleted), ((false, true), table.has_inserted)]
        {
            if has_rows {
                judge(kind, 0);
            }
        }
        judge((true, true), u64::MAX);
        Ok(false)
    }
}
