//! Stand-ins for a node's background threads (`joining`, `ranking` and `restore`) and for the
//! restart of its process.
//!
//! The simulation has only one thread, so the runs of `incidents` call `World::run_background` at
//! each step to do one round of that work. This file also imitates the checks with which a real
//! listener rejects requests from other clusters.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crossbeam_channel::bounded;
use serde_json::json;

use super::calls::{NonBlockingHost, SimulatedCaller};
use super::clients::propose;
use super::network::{InFlight, Packet};
use super::node::ELECTION;
use super::world::World;
use crate::common::os::lock;
use crate::node::identity::files;
use crate::node::identity::monitor::PollState;
use crate::node::joining::leave::LeaveMarker;
use crate::node::joining::{Joiner, MembershipWatch};
use crate::node::messages::ConsensusEvent;
use crate::node::{Handle, ProcessHooks};
use crate::replication::transport::{Inbox as _, Known};

/// The SQL that stands in for the backup of `-auto-restore`. In a cluster without that flag, it is
/// the first write.
pub(super) const CREATE_TABLE: &str =
    "CREATE TABLE IF NOT EXISTS rows(id INTEGER PRIMARY KEY, n, b)";

/// The state of a node's background threads.
#[derive(Default)]
pub(super) struct Background {
    next_run_at: u64,
    poll_state: PollState,
    watch: MembershipWatch,
    wants_restart: Arc<AtomicBool>,
}

impl Background {
    pub(super) fn process_hooks(&self) -> ProcessHooks {
        let wants_restart = Arc::clone(&self.wants_restart);
        let restart = Box::new(move || wants_restart.store(true, Ordering::Relaxed));
        let (lacking_flags, outcome) = (Box::new(Vec::new), None);
        ProcessHooks {
            restart,
            report: |_| (),
            restart_error: || None,
            missing_flags: lacking_flags,
            outcome,
        }
    }
}

impl World {
    pub(super) fn handle(&self, at: usize) -> Option<Handle> {
        Some(self.nodes[at].running.as_ref()?.parts.handle.clone())
    }

    /// Restarts node `at` if it has asked for that. Otherwise does one round of its background
    /// work, if one is due.
    pub(super) fn run_background(&mut self, at: usize) {
        let Some(handle) = self.handle(at) else { return };
        self.enter(at);
        lock(&self.call_network.cut).clone_from(&self.cut);
        let (node, now) = (&mut self.nodes[at], self.now);
        let background = &mut node.running.as_mut().expect("it runs").background;
        if background.wants_restart.load(Ordering::Relaxed) {
            self.count("restarts in place");
            return self.kill(at);
        }
        if now < background.next_run_at {
            return;
        }
        background.next_run_at = now + self.random.between(ELECTION / 2, ELECTION);
        let (join_state, host) = (&handle.monitor().join_state, &NonBlockingHost::new(&handle));
        let mut flags = node.flags.clone();
        if handle.raft().cluster().members.is_empty() {
            flags.join.extend(join_state.recalled());
        }
        flags.join.extend(files::pending_rejoin_address(&node.dir).expect("it can be read"));
        // Make only one attempt to join, because the rest of the simulation stands still during a
        // call.
        let (leave_marker, (_, stop)) = (&LeaveMarker::read(&node.dir), bounded(0));
        let stop = &stop;
        let caller = &SimulatedCaller(Arc::clone(&self.call_network), at);
        let joining = Joiner { leave_marker, settings: &flags, join_state, host, caller, stop };
        joining.join_or_bootstrap().ok();
        handle.monitor().poll(&mut background.poll_state);
        if handle.health().superseded().is_none() {
            joining.check_record(&mut background.watch);
        }
        if handle.raft().is_caught_up() && !background.wants_restart.load(Ordering::Relaxed) {
            files::remove_order(&node.dir).expect("it can be removed");
        }
        if handle.health().is_restoring() && !handle.monitor().is_database_empty() {
            handle.monitor().record_restored();
            node.is_restoring = false;
            handle.health().end_restoring();
        } else if handle.health().is_restoring() {
            propose(&handle, &json!([CREATE_TABLE]).to_string());
        }
        self.deliver_priority_request(at, &handle);
    }

    /// Delivers the node's next request for a peer's leadership priority, and hands it the reply.
    fn deliver_priority_request(&mut self, at: usize, handle: &Handle) {
        let Ok(inquiry) = handle.channels().shared.rank_queue.1.try_recv() else { return };
        let peer = self.nodes.iter().position(|node| node.address == inquiry.address);
        let peer = peer.filter(|to| !self.cut.contains(&(at, *to)));
        let report = peer.and_then(|to| {
            self.enter(to);
            let parts = &mut self.nodes[to].running.as_mut()?.parts;
            let (reply, report) = oneshot::channel();
            parts.handle.channels().events.send(ConsensusEvent::Report { reply }).expect("it runs");
            parts.consensus.turn(false);
            report.try_recv().ok()
        });
        self.count("priorities asked for");
        handle
            .channels()
            .events
            .send(ConsensusEvent::Reported { from: inquiry.id, report })
            .expect("it runs");
    }

    /// Whether the listener of `target` refuses a request, as `Inbound` does.
    pub(super) fn refuses(&self, target: usize, flight: &InFlight) -> bool {
        let (Some(from), Some(to)) = (self.handle(flight.from.index), &self.nodes[target].running)
        else {
            return true;
        };
        let (sender, receiver) =
            (from.network().local_node(), to.parts.handle.network().local_node());
        if sender.id() != &flight.from.id || receiver.cluster().is_empty() {
            return true;
        }
        if sender.cluster() != receiver.cluster() {
            receiver.warn_other_cluster(&flight.from.id, &flight.to);
            return true;
        }
        let (Packet::Message(_, index, _) | Packet::Append { membership_index: index, .. }) =
            &flight.packet
        else {
            return false;
        };
        match to.inbox.knows(&flight.from.id, *index) {
            Known::Stranger => true,
            Known::Removed { .. } => false,
            Known::Member => sender.recovery() < receiver.recovery(),
        }
    }
}
