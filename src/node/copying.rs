//! Copies of the whole database on their way: those that this node sends to members, with the log
//! that each of them needs next, and the one that it is sent.
//!
//! A copy stands for one entry and may take hours to send. What was written meanwhile must still be
//! in the log when it has arrived, else the member would be sent another copy, and so for ever. So
//! the log stays from that entry on until the member has caught up, however long it gets. It goes
//! all the same when the disk is nearly full: the writer sees to that.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use super::cluster::membership::id_of;
use crate::os::{self, lock};
use crate::raft::{Index, NodeId};

/// Silence after which the log is not kept any longer for a member: a few minutes, as the transport
/// waits for one that takes no more of its copy. Twice as long would only keep more log for a
/// member that is mostly gone for good.
const SILENCE_MAX: Duration = Duration::from_mins(5);

/// A member that holds all that was in the log so long ago has caught up. On a long way the newest
/// entries are never there yet.
const BEHIND_MAX: Duration = Duration::from_secs(2);

/// Silence after which a copy that this node is sent is not shown any longer. Whoever sends it gives
/// it up after the same time.
const INCOMING_SHOWN: Duration = SILENCE_MAX;

/// All of them. The links' threads begin a copy, the consensus thread ends its record, and the
/// writer asks what the log must keep.
#[derive(Debug, Default)]
pub(super) struct Copying {
    needs: Mutex<BTreeMap<NodeId, Need>>,
    incoming: Mutex<Option<(Instant, IncomingCopy)>>,
}

/// The database of another node, as far as it has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IncomingCopy {
    /// The id of the node that sends it.
    pub from: String,
    /// Bytes that have come,
    pub received: u64,
    /// of so many.
    pub bytes: u64,
}

impl fmt::Display for IncomingCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { from, received, bytes } = self;
        write!(f, "{received} of {bytes} bytes of the database have come from node {from}")
    }
}

#[derive(Clone, Copy, Debug)]
struct Need {
    /// It has, or will have with its copy, all up to here.
    from: Index,
    heard_at: Instant,
    /// Where the log ended at some time, and when that was.
    goal: Option<(Index, Instant)>,
}

/// What is known of such a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Seen {
    /// It was heard a moment ago, and holds all up to here.
    Holding(Index),
    /// Nothing new.
    Silent,
    /// It is no member.
    Gone,
}

impl Copying {
    /// A copy for this member is about to be pinned, at `from` or later.
    pub(super) fn begin(&self, to: &NodeId, from: Index) {
        let need = Need { from, heard_at: os::now(), goal: None };
        lock(&self.needs).insert(to.clone(), need);
    }

    /// Forgets those that need nothing any more. `last` is where the log ends now.
    pub(super) fn review(&self, last: Index, look: impl Fn(&NodeId) -> Seen) {
        lock(&self.needs).retain(|id, need| {
            match look(id) {
                Seen::Gone => return false,
                Seen::Holding(held) => {
                    if need.goal.is_some_and(|(goal, _)| held >= goal) {
                        return false;
                    }
                    need.from = need.from.max(held);
                    need.heard_at = os::now();
                }
                Seen::Silent => {}
            }
            if need.goal.is_none_or(|(_, since)| os::since(since) >= BEHIND_MAX) {
                need.goal = Some((last, os::now()));
            }
            os::since(need.heard_at) < SILENCE_MAX
        });
    }

    /// So much has come of the copy that this node is sent.
    pub(super) fn post_incoming(&self, from: &NodeId, received: u64, bytes: u64) {
        let copy = IncomingCopy { from: id_of(from).to_owned(), received, bytes };
        *lock(&self.incoming) = Some((os::now(), copy));
    }

    /// The copy that this node is sent is in its place, or will never be.
    pub(super) fn end_incoming(&self) {
        *lock(&self.incoming) = None;
    }

    /// The copy that this node is sent.
    pub(super) fn incoming(&self) -> Option<IncomingCopy> {
        let mut incoming = lock(&self.incoming);
        incoming.take_if(|(at, _)| os::since(*at) >= INCOMING_SHOWN);
        incoming.as_ref().map(|(_, copy)| copy.clone())
    }

    /// Whether this member is one of them.
    pub(super) fn has(&self, id: &NodeId) -> bool {
        lock(&self.needs).contains_key(id)
    }

    /// The entry behind which the log must stay; `None` when there is no such member.
    pub(super) fn kept_from(&self) -> Option<Index> {
        lock(&self.needs).values().map(|need| need.from).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_stays_from_the_copy_on_until_the_member_has_caught_up() {
        let copying = Copying::default();
        let (slow, quick) = (NodeId::from("slow/1"), NodeId::from("quick/1"));
        assert_eq!(copying.kept_from(), None);
        copying.begin(&slow, 10);
        copying.begin(&quick, 20);
        assert_eq!(copying.kept_from(), Some(10));

        // Both hold nothing yet, then one has its copy and follows.
        copying.review(100, |_| Seen::Holding(0));
        copying.review(110, |id| Seen::Holding(if *id == quick { 100 } else { 0 }));
        assert!(copying.has(&slow) && !copying.has(&quick));
        copying.review(120, |_| Seen::Holding(99));
        assert_eq!(copying.kept_from(), Some(99), "it lacks an entry of a moment ago");
        copying.review(130, |_| Seen::Silent);
        assert_eq!(copying.kept_from(), Some(99), "it may be back soon");
        copying.review(130, |_| Seen::Holding(100));
        assert_eq!(copying.kept_from(), None);
    }

    #[test]
    fn a_copy_that_begins_anew_needs_less_of_the_log() {
        let copying = Copying::default();
        let member = NodeId::from("slow/1");
        copying.begin(&member, 10);
        copying.begin(&member, 50);
        assert_eq!(copying.kept_from(), Some(50));
        copying.review(60, |_| Seen::Gone);
        assert_eq!(copying.kept_from(), None);
    }
}
