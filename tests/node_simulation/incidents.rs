//! Runs of the node simulation that test which cluster a node belongs to. The nodes find their
//! cluster by themselves, while an operator replaces and copies disks and orders takeovers (manual
//! failovers in which one node becomes a new cluster).
//!
//! One incident follows another, with kills, cut links and lost messages in between. To recover,
//! the simulated operator does only what the nodes' messages advise. The invariants are:
//!
//! * A node without its data answers no read.
//! * Two clusters do not both serve once their nodes have been able to reach each other for a
//!   while.
//! * By then an empty node serves nothing either, because a former peer has claimed it as a member.
//! * No error advises removing data, and no node discards what a client has written.
//! * Afterwards there is one cluster again, and each node has every row and every user.

use std::collections::BTreeSet;

use serde_json::json;

use super::background::CREATE_TABLE;
use super::clients::propose;
use super::cluster_state::add_user;
use super::node::{ELECTION, Node, copy_dir};
use super::random::to_usize;
use super::world::World;
use crate::common::os::{self, lock};
use crate::node::cluster::changes::ChangeRequest;
use crate::node::identity::facts::LocalData;
use crate::node::identity::files::RecoveryOrder;
use crate::node::joining::calls::JoinHost as _;
use crate::node::{Handle, RecoveryCommand, forget};

/// Milliseconds without cut links after which the nodes must have noticed each other.
const NOTICE_MAX: u64 = 12 * ELECTION;

/// How often the operator follows the advice before the run fails.
const ROUNDS_MAX: usize = 12;

/// Kills or partitions in a million steps, while an incident lasts.
const FAULT_RATE: u64 = 700;

impl World {
    /// Runs `count` random incidents, and writes one row before each. The last node is a spare
    /// machine, which is off unless an incident needs it.
    pub(super) fn run_incidents(&mut self, count: usize) {
        self.set_up_machines();
        let mut rows = 0;
        for _ in 0..count {
            self.follow_advice(rows);
            rows += 1;
            self.write_row(rows);
            self.follow_advice(rows);
            let at = to_usize(self.random.below(self.machines() as u64));
            match self.random.below(8) {
                0 | 1 => self.replace_disk(0),
                2 => self.replace_disk(at),
                3 => self.flash_image(at),
                4 => self.copy_disk(at),
                5 => self.take_over_in_partition(at),
                6 => self.change_role(at),
                _ => self.add_machine_with_data(),
            }
            let time = self.random.between(0, 8 * ELECTION);
            self.run_for(time, true);
            self.cut.clear();
            self.run_for(NOTICE_MAX, false);
            self.check_one_cluster();
        }
        self.follow_advice(rows);
    }

    /// Returns the number of machines without the spare, which is also the spare's index.
    fn machines(&self) -> usize {
        self.nodes.len() - 1
    }

    fn handles(&self) -> Vec<(usize, Handle)> {
        (0..self.machines()).filter_map(|at| Some((at, self.handle(at)?))).collect()
    }

    fn set_up_machines(&mut self) {
        let machines = to_usize(self.random.between(2, 4));
        self.finds_peers = true;
        (self.plan.length, self.plan.statements) = (0, 0);
        self.plan.drops = self.plan.drops.min(30);
        self.nodes = (0..=machines).map(|at| Node::new(at, 0, &self.call_network)).collect();
        let all: Vec<String> =
            self.nodes[..machines].iter().map(|node| node.address.clone()).collect();
        let has_one_voter = self.random.chance(300);
        for node in &mut self.nodes[1..] {
            node.flags.join =
                all.iter().filter(|address| **address != node.address).cloned().collect();
            node.flags.is_voter = self.random.chance(600) && !has_one_voter;
            node.priority = self.random.chance(300).then_some(90);
        }
        self.nodes[0].has_backup = self.random.chance(500);
        self.nodes[0].is_restoring = self.nodes[0].has_backup;
        self.starts = [(0, 0)].into();
        self.run_for(3 * ELECTION, false);
        propose(&self.handle(0).expect("it runs"), &json!([CREATE_TABLE]).to_string());
        self.run_for(ELECTION, false);
        self.starts.extend((1..machines).map(|at| (at, 0)));
    }

    fn run_for(&mut self, time: u64, has_faults: bool) {
        let until = self.now + time;
        while self.now < until {
            self.step_nodes();
            (0..self.nodes.len()).for_each(|at| self.run_background(at));
            self.check_reads();
            let at = to_usize(self.random.below(self.machines() as u64));
            if has_faults && self.happens(FAULT_RATE) && self.nodes[at].running.is_some() {
                self.count("kills");
                self.kill(at);
            }
            if has_faults && self.happens(FAULT_RATE) {
                self.count("partitions");
                self.cut_off(at);
            }
        }
    }

    fn cut_off(&mut self, at: usize) {
        self.cut = (0..self.nodes.len()).flat_map(|other| [(at, other), (other, at)]).collect();
    }

    fn stop(&mut self, at: usize) {
        if self.nodes[at].running.is_some() {
            self.enter(at);
            self.kill(at);
        }
    }

    fn replace_disk(&mut self, at: usize) {
        self.count("new disks");
        self.stop(at);
        self.nodes[at].empty_disk();
    }

    /// Simulates a machine that boots from a fresh disk image without flags, and gets its proper
    /// flags later.
    fn flash_image(&mut self, at: usize) {
        self.count("images");
        self.stop(at);
        self.nodes[at].empty_disk();
        let flags = self.nodes[at].flags.clone();
        (self.nodes[at].flags.join, self.nodes[at].flags.is_voter) = (Vec::new(), true);
        let time = self.random.between(0, 7 * ELECTION);
        self.run_for(time, false);
        self.nodes[at].flags = flags;
        self.stop(at);
    }

    fn copy_disk(&mut self, at: usize) {
        self.count("copied disks");
        let spare = self.machines();
        copy_dir(&self.nodes[at].dir, &self.nodes[spare].dir);
        self.nodes[spare].id = self.nodes[at].id.clone();
        self.expect_refusal("copies of one data directory", "a copy of a running member starts");
        let packet = forget(&self.nodes[spare].dir).expect("the advice works");
        assert!(packet.contains("nothing was deleted"));
        self.nodes[spare].id = spare.to_string();
        self.nodes[spare].empty_disk();
    }

    fn add_machine_with_data(&mut self) {
        self.count("boxes with data of their own");
        let spare = self.machines();
        let flags = self.nodes[spare].flags.clone();
        (self.nodes[spare].flags.join, self.nodes[spare].flags.is_voter) = (Vec::new(), true);
        self.starts.insert(spare, 0);
        self.run_for(3 * ELECTION, false);
        propose(&self.handle(spare).expect("it runs"), &json!([CREATE_TABLE]).to_string());
        self.run_for(ELECTION, false);
        self.stop(spare);
        self.starts.remove(&spare);
        self.nodes[spare].flags = flags;
        self.expect_refusal("has data", "a node has given up what a client has written");
        self.nodes[spare].empty_disk();
    }

    /// Starts the spare machine, and asserts that it fails with an error that contains `words`.
    /// Panics with `otherwise` if it starts.
    fn expect_refusal(&mut self, words: &str, otherwise: &str) {
        let spare = self.machines();
        self.enter(spare);
        let message =
            self.nodes[spare].start(self.now, &self.spares).expect_err(otherwise).to_string();
        assert!(message.contains(words), "{message}");
        lock(&self.call_network.refusals).push(message);
    }

    /// Cuts off node `at` and orders a takeover there, as an operator would who believes that the
    /// other nodes are dead. Those nodes continue if they are a majority.
    fn take_over_in_partition(&mut self, at: usize) {
        self.cut_off(at);
        self.run_for(2 * ELECTION, false);
        self.order_takeover(at);
        self.run_for(6 * ELECTION, false);
    }

    /// Stops the node and writes a takeover request to its directory. The next start checks the
    /// request, and drops it if it is not allowed.
    fn order_takeover(&mut self, at: usize) {
        self.count("takeovers ordered");
        self.stop(at);
        let order = RecoveryOrder::Takeover { history: os::random_name(), ends_fork: false };
        order.write(&self.nodes[at].dir).expect("it can be written");
    }

    fn change_role(&mut self, at: usize) {
        self.count("changes of role");
        for (_, handle) in self.handles() {
            let is_voter = !handle.raft().cluster().members[&at.to_string()].is_voter;
            let request = ChangeRequest::Assign { id: at.to_string(), is_voter };
            super::calls::NonBlockingHost::new(&handle).change(request).ok();
        }
    }

    fn write_row(&mut self, id: i64) {
        let sql = json!([format!("INSERT OR IGNORE INTO rows VALUES({id}, 1, '')")]).to_string();
        for _ in 0..ROUNDS_MAX {
            for (at, handle) in
                self.handles().into_iter().filter(|(_, handle)| handle.raft().is_leader())
            {
                self.enter(at);
                propose(&handle, &sql);
                if !self.has_users(&handle, id) {
                    add_user(&handle, id);
                }
            }
            self.run_for(ELECTION, false);
            if self
                .handles()
                .iter()
                .any(|(_, handle)| row_count(handle) == Some(id) && self.has_users(handle, id))
            {
                return;
            }
        }
        panic!("no write: {}", self.describe());
    }

    /// Follows the nodes' advice until they are one cluster with all `rows`.
    fn follow_advice(&mut self, rows: i64) {
        for round in 0..ROUNDS_MAX {
            for _ in 0..8 {
                if self.is_one_cluster(rows) {
                    return;
                }
                self.run_for(ELECTION, false);
            }
            let holders: Vec<_> = self
                .handles()
                .into_iter()
                .filter(|(_, handle)| handle.monitor().local_data() == LocalData::Written)
                .collect();
            for (_, handle) in
                holders.iter().filter(|(_, handle)| handle.health().superseded().is_some())
            {
                if let Ok(plan) = handle.monitor().plan(handle, RecoveryCommand::Rejoin) {
                    self.count("rejoins");
                    handle.monitor().submit(&plan).expect("it is allowed");
                }
            }
            let lacks_vote = |leader: &Handle| {
                let known = leader.channels().shared.consensus.raft().membership;
                let mut known = known.members.values().chain(known.left_out());
                leader.raft().is_leader()
                    && known.any(|member| member.id == "0" && !member.is_voter)
            };
            if self.handle(0).is_some_and(|handle| handle.monitor().wiped_member_error().is_some())
                && holders.iter().any(|(_, handle)| lacks_vote(handle))
            {
                self.restart_first_with_join();
            }
            let members =
                holders.iter().filter(|(_, handle)| !handle.raft().cluster().members.is_empty());
            let members: Vec<usize> = members.map(|(at, _)| *at).collect();
            if !holders.iter().any(|(_, handle)| handle.raft().is_leader()) && !members.is_empty() {
                self.order_takeover(members[round % members.len()]);
            }
        }
        panic!("not one cluster with {rows} rows: {}", self.describe());
    }

    /// Restarts node 0 with `-join`. This is needed if it was a read replica, because the cluster
    /// does not call a replica back: it would return as a voter.
    fn restart_first_with_join(&mut self) {
        self.count("replicas restarted with -join");
        self.stop(0);
        forget(&self.nodes[0].dir).expect("the advice works");
        let others =
            self.nodes[1..self.machines()].iter().map(|node| node.address.clone()).collect();
        let first = &mut self.nodes[0];
        (first.flags.join, first.has_backup, first.is_restoring) = (others, false, false);
    }

    fn is_one_cluster(&self, rows: i64) -> bool {
        let handles = self.handles();
        let ids: BTreeSet<_> =
            handles.iter().map(|(_, handle)| handle.network().local_node().id().clone()).collect();
        let is_healthy = |handle: &Handle| {
            let raft = handle.channels().shared.consensus.raft();
            let members = raft.membership.members.values().filter(|member| !member.is_joining);
            members.map(crate::node::Member::node_id).collect::<BTreeSet<_>>() == ids
                && raft.commit == raft.last.index
                && handle.raft().has_leader()
                && handle.health().superseded().is_none()
                && row_count(handle) == Some(rows)
                && self.has_users(handle, rows)
        };
        handles.len() == self.machines() && handles.iter().all(|(_, handle)| is_healthy(handle))
    }

    /// Asserts that no node answers reads without its data, and that no error advises removing
    /// data. A new single-node cluster is exempt from the first check, because it cannot know
    /// immediately that it was started by mistake.
    fn check_reads(&self) {
        for (at, handle) in self.handles() {
            let is_exempt = handle.raft().cluster().members.keys().eq([&at.to_string()])
                && !handle.health().is_restoring();
            let reads_nothing =
                handle.monitor().is_database_empty() && handle.health().absent_data().is_none();
            assert!(!reads_nothing || is_exempt, "node {at} answers reads without its data");
        }
        for text in lock(&self.call_network.refusals).drain(..) {
            assert!(!text.contains("empty data directory"), "it advises removing data: {text}");
        }
    }

    fn check_one_cluster(&self) {
        let serves =
            |handle: &Handle| handle.raft().is_leader() && handle.health().absent_data().is_none();
        let leaders: Vec<_> =
            self.handles().into_iter().filter(|(_, handle)| serves(handle)).collect();
        assert!(leaders.len() <= 1, "two clusters serve: {}", self.describe());
        for (at, handle) in leaders {
            let is_empty = handle.monitor().local_data() != LocalData::Written;
            assert!(!is_empty, "node {at} serves without its data: {}", self.describe());
        }
    }
}

fn row_count(handle: &Handle) -> Option<i64> {
    let connection = handle.readers().connect();
    connection.query_row("SELECT count(*) FROM rows", [], |row| row.get(0)).ok()
}
