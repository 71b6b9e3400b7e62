//! Prevents a leader from proposing page changes that were computed from an outdated database.
//!
//! The writer thread runs requests ahead of the log in the draft, a copy-on-write overlay of the
//! database, and proposes the changed pages. The draft becomes outdated if a load (a replacement of
//! the database) or another leader's write enters the log first, or if an earlier entry from the
//! draft is refused.
//!
//! Each page entry records the chain checksum, which identifies a state of the database, from
//! before and after the change. This module tracks the checksum at the end of the leader's log, so
//! that the leader can check that a new entry starts from it. As a result, followers never have to
//! discard an entry, and a mismatch on a follower always means corruption.

use std::collections::VecDeque;

use crate::node::shared::SharedState;
use crate::replication::command::Work;
use crate::replication::raft::{EntryId, Index, Term};

/// The entries of one term that change pages and are not known to be applied.
#[derive(Default)]
pub(super) struct PendingPages {
    term: Term,
    /// Each entry's index and the chain checksum after it. The checksum is `None` for an entry
    /// other than a page change, because its result is unknown until it is applied.
    entries: VecDeque<(Index, Option<u64>)>,
}

impl PendingPages {
    /// Whether `work` contains page changes that do not start from the state at the end of the log
    /// of the leader of `term`.
    pub(super) fn is_outdated(&mut self, work: &Work, term: Term, shared: &SharedState) -> bool {
        let Work::Pages(pages) = work else { return false };
        let disk = shared.writer.disk();
        self.chain_at_end(term, (disk.applied, disk.chain)) != Some(pages.from)
    }

    /// Returns the chain checksum at the end of the log of the leader of `term`, or `None` if it is
    /// not known yet. `chain` is the database's checksum after the entry `applied`.
    fn chain_at_end(
        &mut self,
        term: Term,
        (applied, chain): (EntryId, Option<u64>),
    ) -> Option<u64> {
        if applied.term != term {
            // Entries of earlier leaders have yet to be applied.
            return None;
        }
        self.enter_term(term);
        while self.entries.pop_front_if(|(index, _)| *index <= applied.index).is_some() {}
        self.entries.back().map_or(chain, |(_, after)| *after)
    }

    /// Records a proposed command. Must be called for every command that this node proposes.
    pub(super) fn record(&mut self, id: EntryId, work: &Work) {
        self.enter_term(id.term);
        let after = match work {
            Work::Read | Work::State(_) => return,
            Work::Pages(pages) => Some(pages.to),
            Work::Batch(_) | Work::Script { .. } | Work::Load { .. } | Work::Begin { .. } => None,
        };
        // Consecutive unknown checksums need only one element. Entries before an unknown checksum
        // matter only if that entry is dropped again, which `drop_after` handles.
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

    /// Forgets the entries of any other term.
    fn enter_term(&mut self, term: Term) {
        if self.term != term {
            *self = Self { term, entries: VecDeque::new() };
        }
    }
}
