//! Records the true ancestry of every log entry in the Raft simulation, and checks the invariants
//! that hold even after a node is restored from a disk image.
//!
//! After such a restore, terms and indexes repeat, so they no longer identify an entry. The core
//! tells such entries apart by leadership ids, but those are what is being tested. The simulation
//! therefore gives each created entry a serial number and records its predecessor.

use super::super::message::{Message, Payload};
use super::super::types::{Index, NodeId};
use super::world::World;

/// The serial number of an entry. 0 stands for the empty log, or an entry without a number yet.
pub(super) type Serial = usize;

/// The index and the predecessor of each entry.
#[derive(Debug)]
pub(super) struct Ancestry(Vec<(Index, Serial)>);

/// The last entry in the log of a message's sender, and the last entry that the sender had applied.
#[derive(Clone, Copy, Debug)]
pub(super) struct SenderLog {
    pub(super) last: Serial,
    pub(super) applied: Serial,
}

impl Ancestry {
    pub(super) fn new() -> Self {
        Self(vec![(0, 0)])
    }

    pub(super) fn create_after(&mut self, parent: Serial) -> Serial {
        self.0.push((self.0[parent].0 + 1, parent));
        self.0.len() - 1
    }

    pub(super) fn parent(&self, entry: Serial) -> Serial {
        self.0[entry].1
    }

    /// The entry at `index` in the log that ends with `last`, or `last` if that log is shorter.
    pub(super) fn at(&self, mut last: Serial, index: Index) -> Serial {
        while self.0[last].0 > index {
            last = self.parent(last);
        }
        last
    }

    pub(super) fn contains(&self, last: Serial, entry: Serial) -> bool {
        self.at(last, self.0[entry].0) == entry
    }
}

impl World {
    /// Checks a vote or an acknowledgement that `id` is about to count.
    pub(super) fn check_reply(&self, id: &NodeId, message: &Message, sender: SenderLog) {
        let node = &self.nodes[id];
        let core = node.core.as_ref().expect("it is up");
        let matched = match message.payload {
            _ if message.term != core.term() => return,
            Payload::Appended { matched, .. } | Payload::HeartbeatReply { matched, .. }
                if core.is_leader() =>
            {
                matched
            }
            Payload::VoteReply { granted: true } if core.leader().is_none() => 0,
            _ => return,
        };
        assert!(
            self.ancestry.at(sender.last, matched) == self.ancestry.at(node.last, matched),
            "{id} counts an acknowledgement of {matched} from a member with another history"
        );
        assert!(
            self.ancestry.contains(node.last, sender.applied),
            "{id} counts a member whose applied entries it lacks"
        );
    }

    /// Checks that a fork (conflicting committed entries) that `id` has just reported is real.
    pub(super) fn check_fork(&mut self, id: &NodeId, leader: SenderLog) {
        assert!(self.has_restored_image, "{id} reports a fork, and no image was restored");
        let node = &self.nodes[id];
        let committed = node.core.as_ref().expect("it is up").committed_point().entry.index;
        let committed = self.ancestry.at(node.last, committed);
        assert!(!self.ancestry.contains(leader.last, committed), "{id} reports a false fork");
        self.count("forks");
    }
}
