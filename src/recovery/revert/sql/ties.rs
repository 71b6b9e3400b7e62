//! Finds the rows that must stay unchanged because another row does.
//!
//! If a deleted parent cannot come back, its children must not be attached to the row that now has
//! its key. If one line of an order conflicts, the total that a trigger keeps must stay too, and
//! then so must the order's other lines. If a row stays under the key that the mistake gave it, it
//! must not come back under its old key as well.
//!
//! A tie remembers the linking values of the conflicting rows as hashes, and ignores differences of
//! type and case. It can therefore only tie too many rows. A tie without columns joins all rows.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use rusqlite::types::ValueRef;

use super::table::{ChangedTable, Slot, Values};
use super::verdict::Reason;
use crate::engine::compare::schema::FileSchema;
use crate::engine::sql::schema_sql::quote_name;
use crate::engine::sql::statement::{WriteStatement, WriteVerb};

/// A lower-case table name, and quoted columns.
pub(super) type End = (String, Vec<String>);

#[derive(Clone)]
pub(super) struct Tie {
    /// `None` if the values are known in advance.
    from: Option<End>,
    to: End,
    /// Whether `to` is a foreign key, which matters only for a row whose reference is written.
    is_reference: bool,
    /// Whether the tie joins only the rows that the mistake deleted or inserted.
    is_between_keys: bool,
    reason: Reason,
    pub(super) values: HashSet<u64>,
    /// The table whose ids are the `values`, if they are known in advance.
    pub(super) parent: Option<String>,
}

#[derive(Clone, Default)]
pub(super) struct Ties(pub(super) Vec<Tie>);

impl Tie {
    /// Returns a tie that blocks the rows of `to` that have one of its `values`.
    pub(super) fn fixed(to: End, is_reference: bool, reason: Reason) -> Self {
        Self {
            from: None,
            to,
            is_reference,
            is_between_keys: false,
            reason,
            values: HashSet::new(),
            parent: None,
        }
    }

    fn applies_to(&self, slot: &Slot<'_>) -> bool {
        !self.is_between_keys || slot.old.is_some() != slot.wrong.is_some()
    }
}

impl Ties {
    /// Adds the foreign keys and triggers between `tables`.
    pub(super) fn connect(
        &mut self,
        tables: &[ChangedTable<'_>],
        schemas: [&FileSchema; 2],
    ) -> rusqlite::Result<()> {
        let find = |name: &str| tables.iter().find(|table| table.name.eq_ignore_ascii_case(name));
        for table in tables.iter().filter(|table| table.may_move_keys()) {
            let all = (table.lower.clone(), Vec::new());
            let tie = Tie::fixed(all.clone(), false, Reason::Tied);
            self.0.push(Tie { from: Some(all), is_between_keys: true, ..tie });
        }
        let mut add = |from: End, to: End, is_reference| {
            let is_stored = |(name, columns): &End| {
                find(name).and_then(|table| table.positions(columns)).is_some()
            };
            let [from, to] = if is_stored(&from) && is_stored(&to) {
                [from, to]
            } else {
                [(from.0, Vec::new()), (to.0, Vec::new())]
            };
            self.0.push(Tie { from: Some(from), ..Tie::fixed(to, is_reference, Reason::Tied) });
        };
        for schema in schemas {
            for child in tables {
                for link in schema.foreign_keys(&child.name)? {
                    if let Some((parent, to)) = find(&link.parent).zip(schema.key_of(&link)?) {
                        add((parent.lower.clone(), to), (child.lower.clone(), link.from), true);
                    }
                }
            }
            let triggers: Vec<_> =
                schema.triggers().filter(|trigger| find(&trigger.object.owner).is_some()).collect();
            for source in tables {
                let steps = || {
                    triggers
                        .iter()
                        .filter(|trigger| trigger.object.owner == source.lower)
                        .flat_map(|trigger| &trigger.steps)
                };
                for step in steps() {
                    // The link of a DELETE also holds for the INSERT that it mirrors.
                    if is_plain_insert(step)
                        && !steps().filter(|other| other.target == step.target).all(is_plain_insert)
                    {
                        continue;
                    }
                    let links = step
                        .links()
                        .into_iter()
                        .map(|(own, other)| (quote_name(&own), quote_name(&other)));
                    let (own, other): (Vec<_>, Vec<_>) = links.unzip();
                    let (target, source) =
                        ((step.target.clone(), own), (source.lower.clone(), other));
                    if find(&step.target).is_none() {
                        // The changes of several rows may have cancelled each other in a total.
                        let is_table = schema
                            .find("table", &step.target)
                            .is_some_and(|table| table.module.is_none());
                        if is_table && !is_plain_insert(step) {
                            add(source.clone(), source, false);
                        }
                        continue;
                    }
                    if !is_plain_insert(step) {
                        add(target.clone(), source.clone(), false);
                    }
                    add(source, target, false);
                }
            }
        }
        Ok(())
    }

    /// Makes each tie that has a conflicting row join all rows, which ends the search.
    pub(super) fn widen(&mut self) {
        for tie in self.0.iter_mut().filter(|tie| tie.from.is_some() && !tie.values.is_empty()) {
            tie.to.1.clear();
            tie.values.insert(linking_hash(&[], &[]));
        }
    }

    /// Returns why a row that would be written must stay unchanged.
    pub(super) fn blocks(&self, table: &ChangedTable<'_>, slot: &Slot<'_>) -> Option<Reason> {
        let mut ties = self.0.iter().filter(|tie| {
            !tie.values.is_empty() && tie.to.0 == table.lower && tie.applies_to(slot)
        });
        let blocks = |tie: &&Tie| {
            let columns = table.positions(&tie.to.1).unwrap_or_default();
            let [old, wrong] =
                [slot.old, slot.wrong].map(|row| row.map(|row| linking_hash(row, &columns)));
            let is_tied = |hash: Option<u64>| hash.is_some_and(|hash| tie.values.contains(&hash));
            if tie.is_reference {
                is_tied(old) && (old != wrong || columns.is_empty())
            } else {
                is_tied(old) || is_tied(wrong)
            }
        };
        ties.find(blocks).map(|tie| tie.reason)
    }

    /// Returns the tables in which the parent of a row of `table` may have been replaced.
    pub(super) fn suspect_parents(&self, table: &ChangedTable<'_>) -> impl Iterator<Item = String> {
        let ties = self.0.iter().filter(|tie| !tie.values.is_empty() && tie.to.0 == table.lower);
        ties.filter_map(|tie| tie.parent.clone())
    }

    /// Records a row that stays unchanged. Returns whether that ties further values.
    pub(super) fn add(
        &mut self,
        table: &ChangedTable<'_>,
        slot: &Slot<'_>,
        reason: Reason,
    ) -> bool {
        let mut has_grown = false;
        let ties = self.0.iter_mut().filter(|tie| tie.applies_to(slot));
        for Tie { from, is_reference, values, .. } in ties {
            let Some((_, columns)) = from.as_ref().filter(|from| from.0 == table.lower) else {
                continue;
            };
            let columns = table.positions(columns).unwrap_or_default();
            // A parent that only has other values can still get its children back.
            let rows = match is_reference {
                false => [slot.old, slot.wrong, slot.present],
                true if slot.wrong.is_none() || reason == Reason::Replaced => {
                    [slot.old, None, None]
                }
                true => continue,
            };
            rows.into_iter()
                .flatten()
                .for_each(|row| has_grown |= values.insert(linking_hash(row, &columns)));
        }
        has_grown
    }
}

/// Whether a step of a trigger only appends a row, as to an audit table.
pub(super) fn is_plain_insert(step: &WriteStatement<'_>) -> bool {
    step.verb == WriteVerb::Insert && !step.replaces && !step.has_word("UPDATE")
}

pub(super) fn linking_hash(row: Values<'_>, columns: &[usize]) -> u64 {
    let mut hasher = DefaultHasher::new();
    for at in columns {
        match row[*at] {
            ValueRef::Null => {}
            ValueRef::Integer(number) => number.to_string().as_bytes().hash(&mut hasher),
            ValueRef::Real(number) => number.to_string().as_bytes().hash(&mut hasher),
            ValueRef::Text(bytes) | ValueRef::Blob(bytes) => {
                bytes.trim_ascii().to_ascii_lowercase().hash(&mut hasher);
            }
        }
    }
    hasher.finish()
}
