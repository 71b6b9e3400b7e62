//! Holds the data of a leader's message while the Raft core decides on it.
//!
//! The core sees only the index, term and kind of an entry, and the last entry of a snapshot. What
//! it accepts is listed in its next `Ready`, and is then fetched from here.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::node::messages::LeaderSnapshot;
use crate::replication::raft::EntryId;
use crate::replication::storage::Entry;

/// The entry bodies and the snapshot that were received since the last `Ready`.
#[derive(Default)]
pub(super) struct Arrivals {
    bodies: BTreeMap<EntryId, Arc<[u8]>>,
    snapshot: Option<LeaderSnapshot>,
}

impl Arrivals {
    pub(super) fn add_entries(&mut self, entries: Vec<Entry>) {
        self.bodies.extend(entries.into_iter().map(|entry| (entry.id, entry.body)));
    }

    pub(super) fn add_snapshot(&mut self, snapshot: LeaderSnapshot) {
        self.snapshot = Some(snapshot);
    }

    pub(super) fn take_body(&mut self, id: EntryId) -> Option<Arc<[u8]>> {
        self.bodies.remove(&id)
    }

    /// Returns the snapshot that the core has accepted, marked as the new start of the log.
    pub(super) fn take_snapshot(&mut self, last: EntryId) -> LeaderSnapshot {
        let mut snapshot = self.snapshot.take().expect("the core takes what has just arrived");
        assert_eq!(snapshot.applied_state.applied, last, "one copy arrives at a time");
        snapshot.applied_state.begins_log = true;
        snapshot
    }

    /// Drops the entries that the core did not accept, and returns the snapshot if the core did not
    /// use it.
    pub(super) fn clear(&mut self) -> Option<LeaderSnapshot> {
        self.bodies.clear();
        self.snapshot.take()
    }
}
