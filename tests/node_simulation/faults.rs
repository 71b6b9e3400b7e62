//! Injects random faults and operator actions into the node simulation, at the rates of the run's
//! `FaultPlan`.

use super::node::{ELECTION, Node};
use super::random::to_usize;
use super::world::World;
use crate::node::cluster::changes::ChangeRequest;
use crate::node::messages::{ConsensusEvent, WriterMessage};

/// The chance that a leader stops receiving during a COMMIT, as a multiple of the chance of a
/// partition at any step.
const COMMIT_FAULT_FACTOR: u64 = 100;

impl World {
    pub(super) fn happens(&mut self, in_a_million: u64) -> bool {
        self.random.below(1_000_000) < in_a_million
    }

    /// Sometimes delays all messages to a leader that is about to run a COMMIT. The leader still
    /// sends the entry, but cannot learn the outcome. A cut link never has that effect, because it
    /// lets responses through.
    pub(super) fn disturb_commit(&mut self, at: usize) {
        if self.now < self.plan.length && self.happens(self.plan.partitions * COMMIT_FAULT_FACTOR) {
            self.nodes[at].deaf_until = self.now + self.random.between(1, 5 * ELECTION);
            self.count("leaders deaf amid a COMMIT");
        }
    }

    /// Whether the cluster can survive the loss of one disk. That needs at least three nodes, all
    /// running, and a committed membership in which each votes with its present disk.
    pub(super) fn can_lose_disk(&self) -> bool {
        let ids: Vec<_> =
            self.nodes.iter().filter_map(Node::endpoint).map(|endpoint| endpoint.id).collect();
        let mut running = self.nodes.iter().filter_map(|node| node.running.as_ref());
        let all_are_voters = running.any(|running| {
            let raft = running.parts.handle.channels().shared.consensus.raft();
            let voters = raft.membership.configuration();
            raft.commit >= raft.membership_index && ids.iter().all(|id| voters.is_voter(id))
        });
        all_are_voters && ids.len() == self.nodes.len() && ids.len() >= 3
    }

    /// Injects faults and operator actions at the rates of the plan.
    pub(super) fn inject_faults(&mut self) {
        let at = to_usize(self.random.below(self.nodes.len() as u64));
        if self.happens(self.plan.kills) && self.nodes[at].running.is_some() {
            self.count("kills");
            self.kill(at);
        }
        if self.plan.lost_disks > 0 && self.happens(self.plan.lost_disks) && self.can_lose_disk() {
            self.count("lost disks");
            self.kill(at);
            self.nodes[at].wipe();
        }
        if self.plan.corruption > 0 && self.happens(self.plan.corruption) {
            self.corrupt(at);
        }
        if self.happens(self.plan.pauses) {
            self.nodes[at].paused_until = self.now + self.random.between(1, 5 * ELECTION);
            self.count("pauses");
        }
        if self.now >= self.heals_at {
            self.cut.clear();
        }
        if self.happens(self.plan.partitions) {
            self.heals_at = self.now + self.random.between(1, 10 * ELECTION);
            let count = self.nodes.len();
            for from in 0..count {
                for to in 0..count {
                    if from != to && self.random.chance(400) {
                        self.cut.insert((from, to));
                    }
                }
            }
            self.count("partitions");
        }
        if self.happens(self.plan.slow_disks) {
            self.nodes[at].sync_time =
                self.random.below(3).pow(2) * self.random.below(2 * ELECTION);
            self.count("slow disks");
        }
        if self.happens(self.plan.full_disks) {
            let is_full = self.random.chance(500);
            self.nodes[at].free_bytes = if is_full { self.random.below(1 << 20) } else { u64::MAX };
            self.count("full disks");
        }
        let happens = [self.plan.checkpoints, self.plan.transfers, self.plan.removals]
            .map(|rate| self.happens(rate));
        let trailing = self.random.below(5);
        let removed = self.random.below(self.nodes.len() as u64).to_string();
        let Some(running) = &self.nodes[at].running else { return };
        let channels = running.parts.handle.channels();
        let (events, writer) = (&channels.events, &channels.writer_queue);
        let mut done = Vec::new();
        if happens[0] {
            let (reply, _) = oneshot::channel();
            writer.send(WriterMessage::Checkpoint { trailing, reply }).expect("it runs");
            done.push("checkpoints");
        }
        if happens[1] && channels.shared.consensus.is_leading() {
            let (reply, _) = oneshot::channel();
            events.send(ConsensusEvent::StepDown { to: None, reply }).expect("it runs");
            done.push("transfers");
        }
        if happens[2] && channels.shared.consensus.is_leading() {
            let (reply, _) = oneshot::channel();
            let request = ChangeRequest::Remove { id: removed, is_forced: false };
            events.send(ConsensusEvent::Change { request, reply }).expect("it runs");
            done.push("removals");
        }
        done.into_iter().for_each(|event| self.count(event));
    }
}
