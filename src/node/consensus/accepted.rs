//! Holds a proposal between the two steps in which the Raft core handles it.
//!
//! The core first assigns an index, and later lists the entry in a `Ready` (its batch of pending
//! work). It keeps neither the entry's body nor its caller, so both wait here. The body counts as
//! in flight from then on.

use std::collections::VecDeque;

use crate::node::proposals::{NewEntry, PendingReply};
use crate::node::requests::ProposeError;
use crate::node::shared::SharedState;
use crate::replication::raft::{EntryId, EntryKind, Index};
use crate::replication::storage::Entry;

/// The entries that the core has accepted and will list in its next `Ready`, in order.
#[derive(Default)]
pub(super) struct AcceptedEntries(VecDeque<AcceptedEntry>);

struct AcceptedEntry {
    id: EntryId,
    body: Vec<u8>,
    /// The local caller that waits for the entry's outcome, if any.
    waiting: Option<PendingReply>,
}

impl AcceptedEntries {
    pub(super) fn push(
        &mut self,
        id: EntryId,
        body: Vec<u8>,
        waiting: Option<PendingReply>,
        shared: &SharedState,
    ) {
        shared.add_in_flight(body.len() as u64);
        self.0.push_back(AcceptedEntry { id, body, waiting });
    }

    /// Returns an entry that a `Ready` lists, if it was proposed here.
    pub(super) fn take(&mut self, id: EntryId, kind: EntryKind) -> Option<NewEntry> {
        // A `Ready` lists entries in the order in which they were proposed.
        let AcceptedEntry { body, waiting, .. } = self.0.pop_front_if(|first| first.id == id)?;
        Some(NewEntry { entry: Entry { id, kind, body: body.into() }, is_local: true, waiting })
    }

    /// Refuses the entries after `last`. This is a definite failure, because no peer has seen them.
    pub(super) fn refuse_after(&mut self, last: Index, error: &ProposeError, shared: &SharedState) {
        for accepted in std::mem::take(&mut self.0) {
            if accepted.id.index <= last {
                self.0.push_back(accepted);
                continue;
            }
            shared.remove_in_flight(accepted.body.len() as u64);
            if let Some(waiting) = accepted.waiting {
                waiting.answer(Err(error.clone()));
            }
        }
    }
}
