//! A fault of the Raft simulation: takes images of the nodes' disks, and later restores any subset
//! of the disks from them.
//!
//! Restoring an image can lose acknowledged writes, so Raft's usual invariants are not checked
//! after the first restore. Those of `ancestry` still are. When all faults have stopped, each
//! member must have its leader's state or report a fork (conflicting committed entries). If there
//! is no leader, `Elector::can_win` must have predicted that.

use super::super::core::Core;
use super::super::stalemate::Elector;
use super::super::types::NodeId;
use super::world::{Event, World};

/// Per thousand ticks: how often a node that has reported a fork rejoins with an empty disk.
const REJOINS: u64 = 20;

impl World {
    pub(super) fn take_or_restore_images(&mut self, machine: usize) {
        let (restores, others_stop) = (self.random.chance(500), self.random.chance(500));
        let share = [0, 300, 600, 1000][super::random::to_usize(self.random.below(4))];
        for other in 0..self.machines.len() {
            let id = self.machines[other].clone();
            let is_chosen = other == machine || self.random.chance(share);
            if is_chosen && restores {
                self.restore_image(&id);
            } else if is_chosen {
                let node = self.node(&id);
                node.images.push(node.disk.clone());
            } else if restores && others_stop && self.random.chance(600) {
                // The restored nodes can then elect a leader without the members that have newer
                // logs.
                self.stop_for(&id, 8);
            }
        }
    }

    fn restore_image(&mut self, id: &NodeId) {
        let Some(image) = self.random.pick(&self.nodes[id].images).cloned() else { return };
        self.note(|| format!("{id} is restored to {:?}, {:?}", image.last(), image.hard_state));
        self.count("images restored");
        self.has_restored_image = true;
        self.stop_for(id, 1);
        self.node(id).disk = image;
    }

    /// Stops a node for up to this many election timeouts.
    fn stop_for(&mut self, id: &NodeId, timeouts: u64) {
        self.node(id).crash(0);
        let delay = self.random.below(timeouts * self.plan.timeout());
        self.schedule(delay, Event::Restart { machine: self.nodes[id].machine });
    }

    pub(super) fn rejoin_if_forked(&mut self, id: &NodeId) {
        let Some(fork) = self.nodes[id].core.as_ref().and_then(Core::fork) else { return };
        if self.nodes[&fork.leader].leads() && !self.is_healing && self.random.chance(REJOINS) {
            self.count("rejoins");
            self.node(id).crash(0);
            self.replace_node(self.nodes[id].machine);
        }
    }

    pub(super) fn check_agreement_or_report(&mut self) {
        let leaders = self.leaders();
        for id in &leaders {
            let leader = &self.nodes[id];
            let members = leader.core.as_ref().expect("it leads").configuration().members();
            for member in members.map(|member| &self.nodes[member]) {
                let Some(core) = &member.core else { continue };
                let agrees = member.state.serial == leader.state.serial;
                assert!(
                    agrees || core.fork().is_some(),
                    "{} differs silently from {id}",
                    member.id
                );
            }
        }
        if leaders.is_empty() {
            self.count("stalemates");
            for id in &self.machines {
                assert!(!self.seems_electable(id), "{id} seems electable, and nobody leads");
            }
        }
    }

    fn seems_electable(&self, id: &NodeId) -> bool {
        let voters = self.nodes[id].core.as_ref().expect("all run").configuration().voters();
        let elector = |voter: &NodeId| {
            let core = self.nodes[voter].core.as_ref().filter(|core| !core.is_removed)?;
            // A node that may have lost entries or its vote only votes after all voters have asked
            // it.
            let is_up = |other: &NodeId| self.nodes[other].is_up();
            let (log, distrusts_log) = (core.log_summary(), core.distrusts_log());
            (!distrusts_log || voters.iter().all(is_up)).then_some(Elector { log, distrusts_log })
        };
        let electors: Vec<Elector> = voters.iter().filter_map(elector).collect();
        voters.contains(id)
            && elector(id).is_some_and(|candidate| candidate.can_win(&electors, voters.len()))
    }
}
