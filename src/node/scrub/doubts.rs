//! What a scrub without findings must also show before a damaged database counts as sound again.
//!
//! Such a scrub alone proves too little. It may have skipped the malformed table or reached no other
//! node. Up to 0.3.0, a write to a changed page gave the wrong bytes a valid checksum.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, from_value, json};

use super::compare::Comparison;

/// Changed pages that are remembered, so that the record stays small. A scrub finds the others again.
pub(super) const PAGES_MAX: usize = 100;

/// Stands for the checksum that the node itself has for a page. No page has this one.
pub(super) const ANY_SUM: u32 = 0;

/// The checks that have failed since the database was last sound.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Doubts {
    /// Changed pages, each with the checksum that it must have again.
    pub(super) pages: BTreeMap<u32, u32>,
    /// Malformed tables.
    pub(super) tables: BTreeSet<String>,
    /// The majority held other data.
    pub(super) differs: bool,
    /// No scrub can disprove the damage.
    pub(super) is_final: bool,
}

impl Doubts {
    pub(super) fn from_json(value: &Value) -> Option<Self> {
        Some(Self {
            pages: from_value(value["pages"].clone()).ok()?,
            tables: from_value(value["tables"].clone()).ok()?,
            differs: value["differs"].as_bool()?,
            is_final: value["final"].as_bool()?,
        })
    }

    pub(super) fn to_json(&self) -> Value {
        let Self { pages, tables, differs, is_final } = self;
        json!({"pages": pages, "tables": tables, "differs": differs, "final": is_final})
    }

    /// Keeps the checksum that an older release has recorded.
    pub(super) fn add_page(&mut self, page: u32) {
        if self.pages.len() < PAGES_MAX {
            self.pages.entry(page).or_insert(ANY_SUM);
        }
    }

    pub(super) fn add(&mut self, later: Self) {
        later.pages.into_keys().for_each(|page| self.add_page(page));
        self.tables.extend(later.tables);
        self.differs |= later.differs;
        self.is_final |= later.is_final;
    }

    /// Whether a scrub without findings has repeated the failed checks. The caller checks `pages`.
    pub(super) fn are_covered(
        &self,
        skipped: &[(String, String)],
        comparison: &Comparison,
        members: usize,
    ) -> bool {
        let agrees = match comparison {
            Comparison::Same { with, .. } => !self.differs || with.len() + 1 > members / 2,
            // Without a finding, this node is one of the majority.
            Comparison::Differ { .. } => true,
            Comparison::Alone | Comparison::Unknown(_) => !self.differs,
            Comparison::Split { .. } => false,
        };
        agrees && !self.is_final && !skipped.iter().any(|(table, _)| self.tables.contains(table))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_check_that_failed_settles_a_doubt() {
        let same = Comparison::Same { with: vec!["b".to_owned()], index: 1 };
        let skipped = |table: &str| [(table.to_owned(), String::new())];
        let mut doubts = Doubts { tables: ["t".to_owned()].into(), ..Doubts::default() };
        assert!(doubts.are_covered(&skipped("u"), &Comparison::Alone, 1));
        doubts.add(Doubts { differs: true, ..Doubts::default() });
        assert!(doubts.are_covered(&[], &same, 3));
        assert!(!doubts.are_covered(&skipped("t"), &same, 3));
        assert!(!doubts.are_covered(&[], &same, 5), "two of five");
        assert!(!doubts.are_covered(&[], &Comparison::Alone, 1));
        assert!(!doubts.are_covered(&[], &Comparison::Unknown(String::new()), 3));
        for page in (1..).take(PAGES_MAX + 1) {
            doubts.add_page(page);
        }
        assert_eq!(doubts.pages.len(), PAGES_MAX);
        assert_eq!(Doubts::from_json(&doubts.to_json()), Some(doubts));
    }
}
