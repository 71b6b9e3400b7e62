//! Detects that this node's database has diverged from the leader's, and requests a repair.
//!
//! Each page entry records the chain checksum (an identifier of the database state) that it starts
//! from, and a checksum of the pages that it overwrites. If either differs from the local data, the
//! entry was computed from another database and must not be applied. The node then stops serving
//! reads. The scrub thread, which finds and repairs corruption, decides whether to replace the
//! database.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::Sender;

use crate::engine::files::mark::AppliedState;
use crate::engine::run::fault::Fault;
use crate::node::clocks::is_due;
use crate::node::cluster::membership::Membership;
use crate::node::messages::ScrubTask;
use crate::node::shared::SharedState;
use crate::replication::command::Pages;
use crate::replication::raft::{Index, NO_ID};

/// Interval between attempts to repair a diverged database.
const REPAIR_EVERY: Duration = Duration::from_mins(1);

/// The way in which an entry was found not to match the local data.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Difference {
    /// The chain checksum differs: the entry continues another series of writes, so this node may
    /// have writes that the leader does not have.
    Chain,
    /// The pages that the entry overwrites differ.
    Pages,
    /// A majority is already known to hold the other data.
    Outvoted,
}

/// Reports a diverged database, and asks the scrub thread to repair it.
pub(super) struct DivergenceAlarm {
    /// When a repair was last requested.
    requested_at: Option<Instant>,
    tasks: Sender<ScrubTask>,
    shared: Arc<SharedState>,
}

impl DivergenceAlarm {
    pub(super) fn new(tasks: Sender<ScrubTask>, shared: Arc<SharedState>) -> Self {
        Self { requested_at: None, tasks, shared }
    }

    /// Marks the database as damaged, which stops reads, and returns the fault of entry `next`. A
    /// difference does not show which node is wrong, so the database is kept until a majority is
    /// known to have the other pages.
    pub(super) fn raise(&mut self, next: Index, difference: Difference) -> Fault {
        let mut message = format!("its pages are not those that entry {next} was made from");
        if difference != Difference::Outvoted {
            message += ", though they pass their checksums; it keeps them until a majority of the \
                     voters has applied that entry, because the leader's may be the wrong ones; \
                     `quorlited rescue` copies them out of the stopped node";
        }
        if self.shared.damage().is_none() {
            self.shared.set_damage(Some(message.clone()));
        }
        // `Repair(None)` replaces the database without asking the voters, and has no reply channel.
        // `Differs` first checks whether a majority has applied the entry.
        let task = match difference {
            Difference::Outvoted => ScrubTask::Repair(None),
            Difference::Pages => ScrubTask::Differs { index: next, is_forked: false },
            Difference::Chain => ScrubTask::Differs { index: next, is_forked: true },
        };
        if is_due(&mut self.requested_at, REPAIR_EVERY) {
            // If the queue is full, a later call tries again.
            self.tasks.try_send(task).ok();
        }
        Fault::damaged(&message)
    }
}

/// Returns how many of these entries to pass to the database. That is the number of leading entries
/// that continue the chain of checksums from `state`, with one exception.
///
/// An entry that does not continue the chain means damage, unless its leader had no leadership id
/// (a random id for one leader's time in office). Such a leader runs an older release, which logs
/// entries that were computed from an outdated database. Every node skips those, so in that case
/// all entries are passed on.
pub(super) fn count_fitting<'a>(
    state: &AppliedState,
    entries: impl ExactSizeIterator<Item = &'a Pages>,
) -> usize {
    let (mut chain, all) = (state.chain, entries.len());
    let fitting = entries.take_while(|pages| chain.replace(pages.to) == Some(pages.from)).count();
    let may_skip = || {
        let point = state.history().point_at(state.applied.index);
        match point.and_then(|point| point.leadership) {
            Some(id) => id == NO_ID,
            // The id is stored in the leader's first entry, a no-op. It is unknown if this node
            // still ran an older release when it applied that entry. The leader may then run an
            // older release too, unless the membership records that all voters run one with
            // leadership ids.
            None => !Membership::decode(state.membership.as_bytes())
                .is_some_and(|members| members.are_all_voters_tagging()),
        }
    };
    if fitting < all && may_skip() { all } else { fitting }
}
