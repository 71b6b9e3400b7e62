//! The schedule of the ticks, by which the Raft core measures all its timeouts.
//!
//! An idle node *rests*: a leader sends fewer heartbeats, and the thread sleeps through several
//! ticks at a time. The skipped ticks run before the next event or tick, so every timeout keeps its
//! length. The thread wakes for each tick at which a timeout can expire.

use std::time::{Duration, Instant};

use crate::common::os;
use crate::node::messages::ConsensusEvent;
use crate::node::settings::{
    TICKS_PER_ELECTION, TICKS_PER_IDLE_HEARTBEAT, TICKS_TO_MISS_HEARTBEAT,
};
use crate::replication::raft::{Core, NodeId, Payload};
use crate::replication::transport::LocalNode;

/// Ticks without work after which a node rests. A node that gets a request every second never
/// rests.
const QUIET_TICKS: u32 = TICKS_PER_ELECTION;

/// Decides when the next tick is due, and how long the consensus thread may sleep.
pub(super) struct Ticks {
    length: Duration,
    /// When the next tick is due. `None` before the first tick.
    next: Option<Instant>,
    /// The number of upcoming ticks that the thread will sleep through.
    to_skip: u32,
    /// The number of ticks since the last event that brought work.
    quiet: u32,
}

impl Ticks {
    pub(super) fn new(length: Duration) -> Self {
        Self { length, next: None, to_skip: 0, quiet: 0 }
    }

    pub(super) fn is_due(&self) -> bool {
        self.next.is_none_or(|next| os::now() >= next)
    }

    /// Counts the tick that is about to run, and tells the core whether the node rests.
    pub(super) fn begin(&mut self, core: &mut Core, transport: &LocalNode) {
        self.quiet = self.quiet.saturating_add(1);
        let rests = self.may_rest(core, transport);
        core.set_quiescent_ticks(if rests { TICKS_PER_IDLE_HEARTBEAT } else { 0 });
    }

    pub(super) fn schedule_next(&mut self) {
        self.next = Some(os::now() + self.length);
    }

    /// Whether a tick became due while the thread was asleep. If so, the caller must run it.
    pub(super) fn take_skipped(&mut self) -> bool {
        if self.to_skip > 0
            && let Some(due) = self.next.filter(|due| os::now() >= *due)
        {
            self.to_skip -= 1;
            self.next = Some(due + self.length);
            return true;
        }
        false
    }

    /// Returns when the thread must take its next turn.
    pub(super) fn plan_sleep(&mut self, core: &Core, transport: &LocalNode) -> Instant {
        let ticks = if !self.may_rest(core, transport) {
            1
        } else if core.is_leader() {
            core.ticks_to_heartbeat()
        } else {
            TICKS_TO_MISS_HEARTBEAT.saturating_sub(core.ticks_without_leader())
        };
        self.to_skip = ticks.saturating_sub(1);
        self.next.unwrap_or_else(os::now) + self.length * self.to_skip
    }

    /// Stops resting, and wakes the thread, if `event` brings work.
    pub(super) fn wake_for(&mut self, event: &ConsensusEvent, core: &Core, transport: &LocalNode) {
        if !is_routine(event, core, transport) {
            if self.to_skip > 0 {
                transport.quiescence().wake();
            }
            self.stop_resting();
        }
    }

    pub(super) fn stop_resting(&mut self) {
        (self.to_skip, self.quiet) = (0, 0);
    }

    fn may_rest(&self, core: &Core, transport: &LocalNode) -> bool {
        if self.quiet < QUIET_TICKS || core.commit() < core.last().index {
            return false;
        }
        if !core.is_leader() {
            return core.leader().is_some() && transport.quiescence().has_heartbeat_link();
        }
        // Stay awake while a member is late, because a leader must notice the loss of its majority
        // on the exact tick.
        let is_late = |id: &NodeId| {
            let late = TICKS_TO_MISS_HEARTBEAT..TICKS_PER_ELECTION;
            core.silent_ticks(id).is_some_and(|ticks| late.contains(&ticks))
        };
        !core.is_transferring() && !core.configuration().members().any(is_late)
    }
}

/// Whether `event` also occurs in an idle cluster, even one with a member down. Such an event
/// does not end the rest.
fn is_routine(event: &ConsensusEvent, core: &Core, transport: &LocalNode) -> bool {
    if let ConsensusEvent::Message(arrival) = event {
        let payload = &arrival.message.payload;
        let is_reply = matches!(payload, Payload::HeartbeatReply { .. });
        return arrival.message.term == core.term()
            && (matches!(payload, Payload::Heartbeat { .. })
                || (is_reply && !transport.quiescence().take_objection()));
    }
    if let ConsensusEvent::Unreachable { from: id, .. } | ConsensusEvent::AppendEnded { to: id } =
        event
    {
        return core.silent_ticks(id).is_some_and(|ticks| ticks >= TICKS_PER_ELECTION);
    }
    matches!(
        event,
        ConsensusEvent::Ping { .. }
            | ConsensusEvent::Peers { .. }
            | ConsensusEvent::Report { .. }
            | ConsensusEvent::Reported { .. }
    )
}
