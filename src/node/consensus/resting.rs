//! Lets an idle node rest: a leader sends fewer heartbeats, and the thread sleeps through ticks.
//!
//! No tick is lost. Those that were slept through run before the next event or tick, so every
//! timeout keeps its length. The thread wakes for each tick at which a timeout can end.

use std::time::Instant;

use super::Consensus;
use crate::node::messages::Event;
use crate::node::settings::{TICKS_PER_ELECTION, TICKS_PER_REST, TICKS_TO_MISS_REST};
use crate::os;
use crate::raft::{NodeId, Payload};

/// Ticks without work after which a node rests. A node with a request each second never does.
const QUIET_TICKS: u32 = TICKS_PER_ELECTION;

impl Consensus {
    /// Runs the ticks that are due.
    pub(super) fn keep_time(&mut self) {
        if self.peers.own.rest().alarm().try_recv().is_ok() {
            self.catch_up();
            self.stop_resting();
        }
        self.catch_up();
        if self.state.ticks.next.is_none_or(|next| os::now() >= next) {
            self.state.ticks.quiet = self.state.ticks.quiet.saturating_add(1);
            self.core.set_rest_ticks(if self.may_rest() { TICKS_PER_REST } else { 0 });
            self.on_tick();
            self.state.ticks.next = Some(os::now() + self.tick);
        }
    }

    /// Returns when the thread must take its next turn.
    pub(super) fn plan_sleep(&mut self) -> Instant {
        let ticks = if !self.may_rest() {
            1
        } else if self.core.is_leader() {
            self.core.ticks_to_heartbeat()
        } else {
            TICKS_TO_MISS_REST.saturating_sub(self.core.ticks_without_leader())
        };
        self.state.ticks.slept = ticks.saturating_sub(1);
        self.state.ticks.next.unwrap_or_else(os::now) + self.tick * self.state.ticks.slept
    }

    /// Brings the time up to date for `event`, and ends the rest if the event brings work.
    pub(super) fn stir(&mut self, event: &Event) {
        self.catch_up();
        if !self.is_routine(event) {
            if self.state.ticks.slept > 0 {
                self.peers.own.rest().sound_alarm();
            }
            self.stop_resting();
        }
    }

    fn stop_resting(&mut self) {
        (self.state.ticks.slept, self.state.ticks.quiet) = (0, 0);
    }

    /// Runs the ticks that the thread has slept through so far.
    fn catch_up(&mut self) {
        while self.state.ticks.slept > 0
            && let Some(due) = self.state.ticks.next.filter(|due| os::now() >= *due)
        {
            self.state.ticks.slept -= 1;
            self.state.ticks.next = Some(due + self.tick);
            self.on_tick();
        }
    }

    /// Whether an idle cluster has this event too, even with a member down.
    fn is_routine(&self, event: &Event) -> bool {
        if let Event::Message(arrival) = event {
            let payload = &arrival.message.payload;
            let is_reply = matches!(payload, Payload::HeartbeatReply { .. });
            return arrival.message.term == self.core.term()
                && (matches!(payload, Payload::Heartbeat { .. })
                    || (is_reply && !self.peers.own.rest().take_objection()));
        }
        if let Event::Unreachable { from: id, .. } | Event::AppendEnded { to: id } = event {
            return self.core.silent_ticks(id).is_some_and(|ticks| ticks >= TICKS_PER_ELECTION);
        }
        matches!(
            event,
            Event::Pulse { .. }
                | Event::Peers { .. }
                | Event::Report { .. }
                | Event::Reported { .. }
        )
    }

    fn may_rest(&self) -> bool {
        if self.state.ticks.quiet < QUIET_TICKS || self.core.commit() < self.core.last().index {
            return false;
        }
        if !self.core.is_leader() {
            return self.core.leader().is_some() && self.peers.own.rest().has_line();
        }
        // A leader must notice on the very tick that it has lost its majority.
        let is_late = |id: &NodeId| {
            let late = TICKS_TO_MISS_REST..TICKS_PER_ELECTION;
            self.core.silent_ticks(id).is_some_and(|ticks| late.contains(&ticks))
        };
        !self.core.is_transferring() && !self.core.configuration().members().any(is_late)
    }
}
