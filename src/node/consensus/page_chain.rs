//! Keeps a leader from proposing changed pages that do not fit the end of its log.
//!
//! The writer runs requests in a draft of the database, ahead of the log. A draft is outdated if a
//! load or another leader's write gets into the log first, or if an earlier entry of the draft is
//! refused. Each page entry names the chain checksum that it starts from, so the leader can compare
//! that with the checksum at the end of its log. Followers then never have to discard an entry, and
//! one that does not fit always means damage.

use std::collections::VecDeque;

use crate::command::Work;
use crate::raft::{EntryId, Index, Term};

/// The entries of one term that change pages and are not known to be applied.
#[derive(Default)]
pub(super) struct PendingPages {
    term: Term,
    /// Each entry's index and the checksum after it. That is known beforehand only for pages.
    entries: VecDeque<(Index, Option<u64>)>,
}

impl PendingPages {
    /// The checksum at the end of the log of the leader of `term`, if it is known yet. The database
    /// has the checksum `chain` after the entry `applied`.
    pub(super) fn chain_at_end(
        &mut self,
        term: Term,
        (applied, chain): (EntryId, Option<u64>),
    ) -> Option<u64> {
        if applied.term != term {
            // Entries of earlier leaders have yet to be applied.
            return None;
        }
        self.enter(term);
        while self.entries.pop_front_if(|(index, _)| *index <= applied.index).is_some() {}
        self.entries.back().map_or(chain, |(_, after)| *after)
    }

    /// Must see every command that this node proposes.
    pub(super) fn note(&mut self, id: EntryId, work: &Work) {
        self.enter(id.term);
        let after = match work {
            Work::Read => return,
            Work::Pages(pages) => Some(pages.to),
            Work::Batch(_) | Work::Script { .. } | Work::Load { .. } | Work::Begin { .. } => None,
        };
        // Nothing before an unknown checksum matters, unless that entry is dropped again.
        if after.is_none() && self.entries.back().is_some_and(|(_, last)| last.is_none()) {
            self.entries.pop_back();
        }
        self.entries.push_back((id.index, after));
    }

    /// Forgets the entries after `last`, which did not fit on the disk.
    pub(super) fn drop_after(&mut self, last: Index) {
        if self.entries.back().is_some_and(|(index, _)| *index > last) {
            // The checksum is known again once the remaining entries are applied.
            self.entries = [(last, None)].into();
        }
    }

    fn enter(&mut self, term: Term) {
        if self.term != term {
            *self = Self { term, entries: VecDeque::new() };
        }
    }
}
