//! Keeps this node from following a leader that lacks entries which it knows to be committed.
//!
//! Such a leader is elected only if disks have lost synced data without a trace, as when one is put
//! back from an image. This node may then have the last copy of acknowledged writes. It ignores
//! that leader, and helps to elect another. If the leader keeps a majority all the same, `identity`
//! saves this node's data in a file and rejoins.
//!
//! A sole voter needs no answer to commit, so it would go on as a second leader. It stops leading
//! once the other leader has kept its majority. One stray message does not stop it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::db::lineage::{Lineage, TermRange};
use crate::db::mark::Standing;
use crate::db::verdict::CopyVerdict;
use crate::node::cluster::membership::id_of;
use crate::node::settings::TICKS_PER_ELECTION;
use crate::node::shared::{Divergence, SharedState};
use crate::os;
use crate::raft::{Core, EntryId, Message, NodeId, Term};

/// A leader without a majority steps down after one election timeout. The rest allows for delays.
const CONFIRMED_AFTER_TICKS: u32 = 3 * TICKS_PER_ELECTION;

/// Two starts from one image get the same term once in so many cases. A larger number would soon
/// use up the 2^20 terms between two recoveries.
const SKIPPED_TERMS_MAX: Term = 1024;

/// Gives the first election after a start a random term. If a disk was put back from an image, an
/// absent member may hold other entries of the next term, and could not tell them from the new ones.
pub(super) fn avoid_used_terms(core: &mut Core) {
    let has_had_election = core.term() > 1;
    if has_had_election && core.configuration().members().count() > 1 {
        core.skip_terms(1 + os::random_u64() % SKIPPED_TERMS_MAX);
    }
}

/// A leader whose messages are dropped.
struct IgnoredLeader {
    id: NodeId,
    term: Term,
    since: Instant,
}

pub(super) struct LeaderCheck {
    shared: Arc<SharedState>,
    tick: Duration,
    /// The last change that an earlier run has applied. The database may not have it yet.
    changed_before_start: EntryId,
    ignored: Option<IgnoredLeader>,
    /// This node is a sole voter, and a leader that lacks its entries has a majority.
    has_forked: bool,
}

impl LeaderCheck {
    pub(super) fn new(
        shared: Arc<SharedState>,
        tick: Duration,
        changed_before_start: EntryId,
    ) -> Self {
        Self { shared, tick, changed_before_start, ignored: None, has_forked: false }
    }

    /// Whether this node must neither lead nor follow until it starts again.
    pub(super) const fn has_forked(&self) -> bool {
        self.has_forked
    }

    /// Whether to drop `message`. `snapshot` is the state of the database that comes with it.
    pub(super) fn ignores(
        &mut self,
        core: &mut Core,
        from: &NodeId,
        message: &Message,
        snapshot: Option<&Standing>,
    ) -> bool {
        if !message.payload.is_from_leader() || message.term < core.term() {
            return false;
        }
        let leader = || id_of(from).to_owned();
        if let Some(ignored) = &self.ignored {
            if ignored.id == *from && ignored.term == message.term {
                let has_majority = os::since(ignored.since) >= self.tick * CONFIRMED_AFTER_TICKS;
                self.has_forked |= has_majority && core.is_only_voter();
                self.shared.divergence.set(Some(Divergence { leader: leader(), has_majority }));
                return true;
            }
            self.stop_ignoring();
        }
        let lacks_change =
            |snapshot| lacks_change(snapshot, &self.shared, self.changed_before_start);
        if !self.has_forked
            && !core.has_led_without(from)
            && !core.lacks_committed(message, self.changed_before_start)
            && !snapshot.is_some_and(lacks_change)
        {
            return false;
        }
        core.reject_leader(message.term);
        let divergence = Divergence { leader: leader(), has_majority: false };
        log::error!("{divergence}");
        self.shared.divergence.set(Some(divergence));
        self.ignored =
            Some(IgnoredLeader { id: from.clone(), term: message.term, since: os::now() });
        true
    }

    /// Forgets the ignored leader, because it has a successor.
    pub(super) fn stop_ignoring(&mut self) {
        self.ignored = None;
        self.shared.divergence.set(None);
    }
}

/// Whether a database lacks the last change that this node has applied, in this run or
/// before it. The leader's log no longer reaches back that far, so only the lineage tells.
fn lacks_change(snapshot: &Standing, shared: &SharedState, before_start: EntryId) -> bool {
    let disk = shared.writer.disk();
    let applied = Lineage::split(&disk.membership).0.up_to(disk.changed).term_ranges.pop();
    let earlier = TermRange { term: before_start.term, id: 0, last: before_start.index };
    let theirs = snapshot.lineage().term_ranges;
    applied.into_iter().chain([earlier]).any(|own| {
        (1..=snapshot.applied.index).contains(&own.last)
            && (snapshot.changed.index == 0
                || CopyVerdict::of(own, &theirs, true) == CopyVerdict::Ahead)
    })
}
