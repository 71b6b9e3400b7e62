//! Collects the conflicting rows of a plan.
//!
//! Conflicts come from three places: the verdict for a row, its ties to other conflicting rows, and
//! a dry run that has found a broken constraint. Each can cause more of the others, so the script
//! is written again until nothing is added. A slot is identified by its position in the visit of
//! its table, which costs a few bytes for each.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use super::error::{LISTED_MAX, RevertConflict};
use super::later::{LaterWrites, Marks};
use super::new_ids::NewIds;
use super::options::{Resolution, RevertOptions};
use super::restore_tables::RestoreFacts;
use super::table::{ChangedTable, Slot, Values, hash};
use super::ties::Ties;
use super::verdict::{Judge, Reason, Verdict};
use crate::engine::compare::DiffError;

#[derive(Default)]
pub(super) struct Reasons {
    /// For each table, the reason why each slot conflicts.
    slots: Vec<Vec<Option<Reason>>>,
    /// The other ends of the foreign keys that would break, by table and reason.
    pub(super) partners: BTreeMap<(usize, Reason), BTreeSet<String>>,
    /// The lower-case names of the tables that must not be written, each with the reason.
    pub(super) unwritable: BTreeMap<String, String>,
}

/// What one pass over all slots has found.
#[derive(Default)]
pub(super) struct Summary {
    pub(super) rows: u64,
    pub(super) first: Vec<RevertConflict>,
    /// The options that the conflicts call for.
    pub(super) resolutions: Vec<Resolution>,
    /// Whether a conflicting row cannot be left as it is, because its table or column would go.
    pub(super) is_blocked: bool,
    /// Whether a row could not be reverted because it has been deleted.
    pub(super) has_gone_rows: bool,
    /// Whether a tie has grown, so that slots visited earlier may conflict too.
    pub(super) has_new_ties: bool,
}

pub(super) struct Findings<'p> {
    pub(super) later: &'p LaterWrites,
    pub(super) restore: &'p RestoreFacts,
    pub(super) options: &'p RevertOptions,
    pub(super) new_ids: &'p NewIds,
    /// Whether the script runs in an application's file.
    pub(super) is_for_file: bool,
    pub(super) reasons: Reasons,
    pub(super) ties: Ties,
    /// See `References::check`.
    pub(super) orphans: BTreeSet<(usize, String)>,
    pub(super) summary: Summary,
}

impl Reasons {
    pub(super) fn new(unwritable: BTreeMap<String, String>) -> Self {
        Self { unwritable, ..Self::default() }
    }

    pub(super) fn get(&self, table: usize, slot: usize) -> Option<Reason> {
        *self.slots.get(table)?.get(slot)?
    }

    pub(super) fn describe(
        &self,
        (number, table): (usize, &ChangedTable<'_>),
        reason: Reason,
    ) -> String {
        if let Some(why) =
            self.unwritable.get(&table.lower).filter(|_| reason == Reason::Unwritable)
        {
            return why.clone();
        }
        let partners = self.partners.get(&(number, reason));
        let names = partners.map(|names| {
            format!(" (table {})", Vec::from_iter(names.iter().cloned()).join(" or "))
        });
        reason.describe(table) + &names.unwrap_or_default()
    }

    /// Returns false if the slot already has a reason, which it keeps.
    pub(super) fn set(&mut self, table: usize, slot: usize, reason: Reason) -> bool {
        self.slots.resize_with(self.slots.len().max(table + 1), Vec::new);
        let slots = &mut self.slots[table];
        slots.resize(slots.len().max(slot + 1), None);
        let is_new = slots[slot].is_none();
        slots[slot].get_or_insert(reason);
        is_new
    }
}

impl Findings<'_> {
    /// Whether a row is reverted only if none of its columns has changed since.
    pub(super) fn needs_same_rows(&self) -> bool {
        self.later.is_unknown && !self.options.merges_rows()
    }

    /// Passes the final verdict for each slot of a table to `stage`. See `unwritable` for `folded`.
    pub(super) fn judge(
        &mut self,
        (number, table): (usize, &ChangedTable<'_>),
        folded: &[usize],
        stage: &mut dyn FnMut(&Slot<'_>, &Verdict<'_>) -> Result<(), DiffError>,
    ) -> Result<(), DiffError> {
        let Self { later, restore, options, new_ids, .. } = *self;
        let (marks, assumes) =
            (later.marks(&table.lower), options.has(Resolution::AssumeUnaffected));
        let judge = Judge {
            table,
            options,
            any: marks.map_or_default(|marks| marks.any),
            has_new_rows: later.written.has_new_rows(&table.lower),
            is_renumbered: table.is_keyless && later.written.is_vacuumed(),
            is_blind: later.is_unknown,
            needs_same_rows: self.needs_same_rows(),
        };
        let is_unwritable = self.reasons.unwritable.contains_key(&table.lower);
        // Without a key, only the values show that someone has put a deleted row back.
        let hash_values = |row: Values<'_>| {
            let columns = table.columns.iter().zip(row);
            hash(columns.filter(|(column, _)| column.is_in[0]).map(|(_, value)| *value))
        };
        let mut later_rows = HashSet::new();
        if table.is_keyless && table.has_deleted && judge.has_new_rows && !assumes {
            table.visit_later_rows(&mut |slot| {
                later_rows.insert(hash_values(slot.any()));
                Ok(())
            })?;
        }
        let mut position = 0;
        table.visit(&mut |slot| {
            let slot =
                &Slot { present: slot.present.filter(|_| !new_ids.moves(table, slot)), ..*slot };
            let mut verdict = if let Some(verdict) = restore.verdict(table, slot, assumes) {
                verdict
            } else if slot.wrong.is_none()
                && !later_rows.is_empty()
                && slot.old.is_some_and(|old| later_rows.contains(&hash_values(old)))
            {
                judge.resolve(Reason::Back, Verdict::Keep)
            } else {
                judge.judge(slot, marks.map_or(Marks::default(), |marks| marks.of_row(table, slot)))
            };
            let reason = match verdict {
                Verdict::Keep | Verdict::Gone => self.reasons.get(number, position),
                _ if is_unwritable => Some(Reason::Unwritable),
                Verdict::Conflict(reason) => Some(reason),
                _ if !assumes && verdict.writes_beyond_ascii(slot, folded) => Some(Reason::Folded),
                _ => self.reasons.get(number, position).or_else(|| self.ties.blocks(table, slot)),
            };
            if let Some(reason) = reason {
                self.record((number, position), table, slot, reason);
                verdict = Verdict::Conflict(reason);
            }
            self.summary.has_gone_rows |= matches!(verdict, Verdict::Gone);
            position += 1;
            stage(slot, &verdict)
        })
    }

    fn record(
        &mut self,
        (number, position): (usize, usize),
        table: &ChangedTable<'_>,
        slot: &Slot<'_>,
        reason: Reason,
    ) {
        let summary = &mut self.summary;
        self.reasons.set(number, position, reason);
        for parent in self.ties.suspect_parents(table).filter(|_| reason == Reason::ParentReplaced)
        {
            self.reasons.partners.entry((number, reason)).or_default().insert(parent);
        }
        summary.rows += 1;
        summary.has_new_ties |= self.ties.add(table, slot, reason);
        summary
            .resolutions
            .extend(reason.resolution(table).filter(|own| !summary.resolutions.contains(own)));
        let loses_column = table.columns.iter().any(|column| !column.is_in[0]);
        summary.is_blocked |= table.carries_rows() && slot.present.is_some() && loses_column;
        // Only a few conflicts are listed, so those with a direct cause replace the dependent ones.
        let tied = Reason::Tied.describe(table);
        if summary.first.len() == LISTED_MAX && reason != Reason::Tied {
            summary.first.pop_if(|last| last.why == tied);
        }
        if summary.first.len() < LISTED_MAX {
            let (name, row) = (table.name.clone(), Some(table.label(slot)));
            let why = self.reasons.describe((number, table), reason);
            summary.first.push(RevertConflict { name, row, why });
            summary.first.sort_by_key(|conflict| conflict.why == tied);
        }
    }
}
