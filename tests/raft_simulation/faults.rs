//! Injects faults into the Raft simulation: crashes, pauses, clock jumps, and disks that stall,
//! fill up, lose synced entries or are wiped. Each kind of fault in the run's `Plan` schedules its
//! own next occurrence until healing begins.

use std::collections::BTreeSet;

use super::super::injected_bugs::{RaftBug, planted};
use super::super::types::{EntryId, HardState, NodeId};
use super::disk::Disk;
use super::node::Node;
use super::plan::TICK;
use super::world::{Event, World};

impl World {
    pub(super) fn plan_faults(&mut self) {
        let plan = self.plan.clone();
        for (kind, interval) in [
            ("partition", plan.partitions),
            ("crash", plan.crashes),
            ("pause", plan.pauses),
            ("stall", plan.stalls),
            ("full disk", plan.full_disks),
            ("clock jump", plan.jumps),
            ("wipe", plan.wipes),
            ("image", plan.images),
        ] {
            self.plan_next(interval, Event::Fault(kind));
        }
        self.plan_next(plan.changes, Event::Operator);
        self.plan_next(plan.transfers, Event::ChangeLeader);
        if plan.is_uneven {
            self.count("uneven clocks");
        }
        if plan.slow_disks {
            self.count("slow disks");
        }
    }

    pub(super) fn plan_next(&mut self, interval: u64, event: Event) {
        if interval > 0 {
            let delay = self.random.between(1, 2 * interval);
            self.schedule(delay, event);
        }
    }

    pub(super) fn fault(&mut self, kind: &'static str) {
        if self.is_healing {
            return;
        }
        let machine = self.any_machine();
        let id = self.machines[machine].clone();
        let length = self.random.below(3 * self.plan.timeout());
        let until = self.now + length;
        self.note(|| format!("{kind} of {id} until {until}"));
        let plan = self.plan.clone();
        let interval = match kind {
            "partition" => {
                self.partition();
                plan.partitions
            }
            "crash" => {
                self.crash_some(machine);
                plan.crashes
            }
            "pause" => {
                // Long enough for others to lead and to be paused in turn.
                self.node(&id).paused_until = until + length;
                plan.pauses
            }
            "stall" => {
                self.node(&id).stalled_until = until;
                plan.stalls
            }
            "full disk" => {
                self.node(&id).full_until = until;
                plan.full_disks
            }
            "clock jump" => {
                self.jump(&id);
                plan.jumps
            }
            "image" => {
                self.take_or_restore_images(machine);
                plan.images
            }
            _ => {
                self.wipe(machine);
                plan.wipes
            }
        };
        if kind != "wipe" {
            self.count(kind);
        }
        self.plan_next(interval, Event::Fault(kind));
    }

    /// Crashes one, several or all nodes.
    fn crash_some(&mut self, machine: usize) {
        let share = [0, 0, 0, 500, 1000][super::random::to_usize(self.random.below(5))];
        for other in 0..self.machines.len() {
            if other == machine || self.random.chance(share) {
                self.crash(other);
            }
        }
    }

    fn crash(&mut self, machine: usize) {
        let id = self.machines[machine].clone();
        if !self.nodes[&id].is_up() {
            return;
        }
        let node = &self.nodes[&id];
        let under_way: usize =
            node.queue.iter().take(node.writing).map(|pending| pending.writes.len()).sum();
        let kept = match self.plan.is_torn {
            true => super::random::to_usize(self.random.below(under_way as u64 + 1)),
            false => 0,
        };
        if kept > 0 {
            self.count("torn writes");
        }
        self.note(|| format!("{id} crashes; {kept} of {under_way} writes are left"));
        self.node(&id).crash(kept);
        self.check_disk(&id);
        if self.plan.has_losses()
            && self.nodes[&id].disk.last().index > 0
            && self.random.chance(500)
        {
            self.count("lost entries");
            self.lose_entries(&id);
            let disk = &mut self.node(&id).disk;
            disk.hard_state = HardState::after_loss(disk.hard_state.term);
            self.invariants.forget_vote(&id);
        }
        let delay = self.random.below(4 * self.plan.timeout());
        self.schedule(delay, Event::Restart { machine });
    }

    /// Drops up to 30 entries from the end of a stopped node's log, but only entries that another
    /// disk still has.
    pub(super) fn lose_entries(&mut self, id: &NodeId) {
        for _ in 0..self.random.between(1, 30) {
            let disk = &self.nodes[id].disk;
            let last: EntryId = disk.last();
            let is_held_elsewhere =
                self.nodes.values().any(|node| node.id != *id && node.disk.keeps(last));
            if !is_held_elsewhere || last.index <= disk.checkpoint.applied.index {
                break;
            }
            self.note(|| format!("{id} loses {last:?}"));
            self.node(id).disk.log.remove(&last.index);
            self.node(id).lost.insert(last);
        }
        self.drop_packets_of(id);
    }

    pub(super) fn restart(&mut self, machine: usize) {
        let id = self.machines[machine].clone();
        if !self.nodes[&id].is_up() {
            self.check_restart(&id);
            self.boot(&id);
        }
    }

    /// Delivers many ticks at once, as after a machine wakes from sleep.
    fn jump(&mut self, id: &NodeId) {
        let ticks = self.random.between(1, 3 * self.plan.timeout() / TICK);
        for _ in 0..ticks {
            if !self.nodes[id].is_up() {
                return;
            }
            let node = self.node(id);
            node.ticks += 1;
            node.core().tick();
            self.settle(id);
            self.check_contact(id);
        }
    }

    /// Wipes a machine's disk and restarts it under a new id. Only one voter may be lost at a time,
    /// or the guarantees would not hold.
    fn wipe(&mut self, machine: usize) {
        let id = self.machines[machine].clone();
        let others = self.nodes.values().filter(|node| !node.is_dead);
        let configurations: Vec<_> = others
            .flat_map(|node| {
                let now = node.core.as_ref().map(|core| core.configuration().clone());
                let durable = node.disk.configurations().pop().map(|(_, last)| last);
                now.into_iter().chain(durable)
            })
            .collect();
        let dead: BTreeSet<&NodeId> =
            self.nodes.values().filter(|node| node.is_dead).map(|node| &node.id).collect();
        let is_safe = configurations.iter().all(|configuration| {
            let is_small = configuration.is_voter(&id) && configuration.voters().len() < 3;
            !is_small && configuration.voters().iter().all(|voter| !dead.contains(voter))
        });
        if !is_safe {
            return;
        }
        self.count("wipe");
        if self.nodes[&id].is_up() {
            self.node(&id).crash(0);
        }
        if planted(RaftBug::OldIdentity) {
            self.node(&id).disk = Disk::default();
            self.restart(machine);
            return;
        }
        self.replace_node(machine);
    }

    /// Starts a node with a new id and an empty disk in place of one that is down.
    pub(super) fn replace_node(&mut self, machine: usize) {
        let id = self.machines[machine].clone();
        let node = self.node(&id);
        node.is_dead = true;
        let interval = node.interval;
        let incarnation = id.split_once('.').map_or("0", |(_, text)| text);
        let incarnation = incarnation.parse::<u64>().expect("a number") + 1;
        let node = Node::new(machine, incarnation, interval, Disk::default());
        let new = node.id.clone();
        self.note(|| format!("{id} has lost its disk; {new} takes its machine"));
        self.machines[machine].clone_from(&new);
        self.nodes.insert(new.clone(), node);
        self.boot(&new);
    }
}
