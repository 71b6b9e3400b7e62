//! Runs of the node simulation that restore disk images from a time when the membership was
//! different.
//!
//! A cluster grows from one node, with joins, replicas, changes of role, removals and takeovers.
//! Some nodes are then restored, and may accept writes while the others are stopped or cut off.
//! The invariants are:
//!
//! * Once the nodes have been able to reach each other for a while, none serves without the latest
//!   write, unless no other node has that write either.
//! * Without an operator, a node gives up that write only if a majority has forgotten it.
//! * A node that has stopped stays stopped if it restarts alone.
//! * All nodes that ask the operator to choose offer the same two commands, unless the history
//!   has forked into three.
//! * The commands that the nodes advise lead to one cluster again.
//! * Every acknowledged write that a disk still held is in that cluster or in a saved copy.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use rusqlite::Connection;
use serde_json::json;

use super::background::CREATE_TABLE;
use super::calls::NonBlockingHost;
use super::clients::propose;
use super::node::{ELECTION, Node, copy_dir};
use super::random::to_usize;
use super::world::World;
use crate::node::cluster::changes::ChangeRequest;
use crate::node::joining::calls::JoinHost as _;
use crate::node::{Handle, RecoveryCommand};

const NODES: usize = 4;

/// The last row that is acknowledged before the restore. No image has it.
const LATEST: i64 = 100;

/// Milliseconds within which the nodes must have noticed each other, or acted on a command.
const NOTICE_MAX: u64 = 12 * ELECTION;

/// How often a step is attempted, or the advice is followed, before the run fails.
const ATTEMPTS_MAX: usize = 60;
const ROUNDS_MAX: usize = 10;

type Rows = BTreeSet<i64>;

/// One run, with the facts by which the nodes are judged.
pub(super) struct ImageRun<'a> {
    world: &'a mut World,
    /// Whether each member votes, as of the last change before the restore.
    members: BTreeMap<usize, bool>,
    removed: BTreeSet<usize>,
    images: BTreeMap<usize, Vec<PathBuf>>,
    /// The members that hold `LATEST` after the restore.
    holders: BTreeSet<usize>,
    /// The acknowledged rows that some disk holds after the restore.
    must_survive: Rows,
    steps: Vec<String>,
}

impl<'a> ImageRun<'a> {
    pub(super) fn new(world: &'a mut World) -> Self {
        world.finds_peers = true;
        (world.plan.length, world.plan.statements) = (0, 0);
        world.plan.drops = world.plan.drops.min(30);
        world.nodes = (0..NODES).map(|at| Node::new(at, 0, &world.call_network)).collect();
        let all: Vec<String> = world.nodes.iter().map(|node| node.address.clone()).collect();
        for node in &mut world.nodes[1..] {
            node.flags.join = all.iter().filter(|other| **other != node.address).cloned().collect();
        }
        world.starts = [(0, 0)].into();
        let (removed, images, holders, must_survive, steps) = Default::default();
        Self { world, members: [(0, true)].into(), removed, images, holders, must_survive, steps }
    }

    pub(super) fn run(&mut self) {
        self.write(1);
        self.take_image(0);
        for row in (2..).take(to_usize(self.world.random.between(1, 6))) {
            self.change_membership();
            self.write(row);
            for at in self.member_list() {
                if self.world.random.chance(500) || self.removed.contains(&0) {
                    self.take_image(at);
                }
            }
        }
        self.restore();
        self.world.cut.clear();
        self.member_list().into_iter().for_each(|at| self.start(at));
        self.pass(NOTICE_MAX);
        self.check_without_operator();
        self.restart_stopped_node_alone();
        self.follow_advice();
        self.check_saved_copies();
    }

    fn describe(&self) -> String {
        let node = |at| format!("{at}: {:?} {:?}", self.rows(at), self.complaint(at));
        let nodes: Vec<String> = (0..NODES).map(node).collect();
        format!("\n{}\n{}\n{}", self.steps.join("\n"), nodes.join("\n"), self.world.describe())
    }

    fn pass(&mut self, time: u64) {
        let until = self.world.now + time;
        while self.world.now < until {
            self.world.step_nodes();
            (0..NODES).for_each(|at| self.world.run_background(at));
        }
    }

    /// Calls `attempt` twice per election timeout until it returns true.
    fn repeat(&mut self, what: &str, mut attempt: impl FnMut(&mut Self) -> bool) {
        for _ in 0..ATTEMPTS_MAX {
            if attempt(self) {
                return;
            }
            self.pass(ELECTION / 2);
        }
        panic!("the cluster fails to {what}: {}", self.describe());
    }

    fn start(&mut self, at: usize) {
        if self.world.nodes[at].running.is_none() {
            self.world.starts.insert(at, 0);
        }
    }

    fn stop(&mut self, at: usize) {
        if self.world.nodes[at].running.is_some() {
            self.world.enter(at);
            self.world.kill(at);
        }
        self.world.starts.remove(&at);
    }

    fn member_list(&self) -> Vec<usize> {
        self.members.keys().copied().collect()
    }

    fn pick(&mut self, nodes: &[usize]) -> usize {
        *self.world.random.pick(nodes).expect("there is a node")
    }

    fn leader(&self) -> Option<Handle> {
        let leads = |at: &usize| self.world.handle(*at).is_some_and(|node| node.raft().is_leader());
        let at = self.members.keys().copied().find(leads)?;
        self.world.enter(at);
        self.world.handle(at)
    }

    fn rows(&self, at: usize) -> Rows {
        let read = |node: Handle| read_rows(&node.readers().connect());
        self.world.handle(at).map_or_default(read)
    }

    /// What `/readyz` would report about a takeover or a fork.
    fn complaint(&self, at: usize) -> Option<String> {
        let node = self.world.handle(at)?;
        node.health().stop_reason().or_else(|| node.monitor().stalemate())
    }

    fn serves(&self, at: usize) -> bool {
        let Some(node) = self.world.handle(at) else { return false };
        // A replica remembers its last leader, but `/readyz` also contacts that leader.
        let leader = node.channels().shared.consensus.raft().leader;
        let leader = leader.and_then(|id| self.world.handle(id.parse().ok()?));
        leader.is_some_and(|leader| leader.raft().is_leader())
            && node.raft().is_caught_up()
            && self.complaint(at).is_none()
    }

    /// Proposes a row at `leader`, and returns whether it was acknowledged in time.
    fn insert(&mut self, leader: &Handle, row: i64) -> bool {
        let insert = format!("INSERT OR IGNORE INTO rows VALUES({row}, 1, '')");
        let reply = propose(leader, &json!([CREATE_TABLE, insert]).to_string());
        self.pass(ELECTION / 2);
        matches!(reply.try_recv(), Ok(Ok(_)))
    }

    /// Inserts a row, and waits until all running members have it and know their roles.
    fn write(&mut self, row: i64) {
        self.repeat("write", |run| run.leader().is_some_and(|leader| run.insert(&leader, row)));
        self.repeat("replicate", |run| {
            let is_on = |at: &usize| {
                run.world.nodes[*at].running.is_some() || run.world.starts.contains_key(at)
            };
            run.members.keys().copied().filter(is_on).all(|at| {
                run.rows(at).contains(&row) && run.roles_at(at).as_ref() == Some(&run.members)
            })
        });
    }

    /// Whether each member votes according to node `at`, unless a change is under way.
    fn roles_at(&self, at: usize) -> Option<BTreeMap<usize, bool>> {
        let raft = self.world.handle(at)?.channels().shared.consensus.raft();
        let members = raft.membership.members.values();
        let is_settled =
            raft.commit >= raft.membership_index && members.clone().all(|one| !one.is_joining);
        let roles = members.map(|one| (one.id.parse().expect("it is an index"), one.is_voter));
        is_settled.then(|| roles.collect())
    }

    fn change_membership(&mut self) {
        let members = self.member_list();
        let chosen = self.pick(&members);
        let has_other_voter = members.iter().any(|other| *other != chosen && self.members[other]);
        let (id, newcomer) = (chosen.to_string(), members.len() + self.removed.len());
        match self.world.random.below(8) {
            0..=2 if has_other_voter => {
                let is_voter = !self.members[&chosen];
                self.members.insert(chosen, is_voter);
                self.world.count("changes of role");
                self.request(&ChangeRequest::Assign { id, is_voter });
            }
            3 if has_other_voter => {
                self.members.remove(&chosen);
                self.removed.insert(chosen);
                self.world.count("removals");
                self.request(&ChangeRequest::Remove { id, is_forced: false });
                self.stop(chosen);
            }
            4 | 5 if has_other_voter => self.take_over(chosen),
            _ if newcomer < NODES => {
                let is_voter = self.world.random.chance(600);
                self.steps.push(format!("{newcomer} joins, and votes: {is_voter}"));
                self.world.count(if is_voter { "voters added" } else { "replicas added" });
                self.world.nodes[newcomer].flags.is_voter = is_voter;
                self.members.insert(newcomer, is_voter);
                self.start(newcomer);
            }
            _ => {}
        }
    }

    /// Repeats a request at the leader until `members` describes the cluster.
    fn request(&mut self, request: &ChangeRequest) {
        self.steps.push(format!("{request:?}"));
        self.repeat("change its members", |run| {
            for at in 0..NODES {
                if let Some(leader) = run.world.handle(at).filter(|node| node.raft().is_leader()) {
                    run.world.enter(at);
                    NonBlockingHost::new(&leader).change(request.clone()).ok();
                }
            }
            run.members.keys().all(|at| run.roles_at(*at).as_ref() == Some(&run.members))
        });
    }

    /// Stops all other members, takes over on `survivor`, and brings the others back.
    fn take_over(&mut self, survivor: usize) {
        self.steps.push(format!("{survivor} takes over"));
        let mut others = self.member_list();
        others.retain(|other| *other != survivor);
        others.iter().for_each(|other| self.stop(*other));
        self.pass(3 * ELECTION);
        self.repeat("take over", |run| run.command(survivor, RecoveryCommand::Takeover));
        self.pass(ELECTION);
        self.members = [(survivor, true)].into();
        self.repeat("lead after a takeover", |run| run.leader().is_some());
        for other in others {
            self.start(other);
            self.repeat("rejoin", |run| run.command(other, RecoveryCommand::Rejoin));
            self.members.insert(other, self.world.nodes[other].flags.is_voter);
            self.repeat("admit", |run| run.roles_at(survivor).as_ref() == Some(&run.members));
        }
    }

    /// Runs a command as the operator would, and returns whether the node has accepted it.
    fn command(&mut self, at: usize, command: RecoveryCommand) -> bool {
        // A leader would wait for its majority, which cannot answer while this thread waits.
        let Some(node) = self.world.handle(at).filter(|node| !node.raft().is_leader()) else {
            return false;
        };
        self.world.enter(at);
        let result = node.monitor().plan(&node, command);
        let result = result.and_then(|plan| node.monitor().submit(&plan));
        self.steps.push(format!("{command:?} at {at}: {result:?}"));
        if result.is_ok() {
            let is_takeover = command == RecoveryCommand::Takeover;
            self.world.count(if is_takeover { "takeovers ordered" } else { "rejoins" });
        }
        // This refusal advises a takeover on the same node.
        let is_lost =
            |refusal: &dyn ToString| refusal.to_string().contains("only the removed node");
        match result {
            Err(refusal) => is_lost(&refusal) && self.command(at, RecoveryCommand::Takeover),
            Ok(()) => true,
        }
    }

    fn take_image(&mut self, at: usize) {
        let (node, name) = (&self.world.nodes[at], format!("image-{}", self.steps.len()));
        let image = node.home.path().join(&name);
        copy_dir(&node.dir, &image);
        self.images.entry(at).or_default().push(image);
        self.steps.push(format!("{at} is copied to {name}"));
    }

    /// Writes `LATEST`, sometimes without one member that the majority can do without.
    fn write_latest(&mut self) {
        let members = self.member_list();
        let absent = self.pick(&members);
        let voters = self.members.values().filter(|votes| **votes).count();
        self.holders = members.into_iter().collect();
        if self.world.random.chance(300) && (voters > 2 || !self.members[&absent]) {
            self.steps.push(format!("{absent} stops, and misses the latest write"));
            self.stop(absent);
            self.holders.remove(&absent);
        }
        self.write(LATEST);
    }

    fn restore(&mut self) {
        self.write_latest();
        // Node 0 has no `-join`, so after its removal no node would know the other's address.
        let mut candidates: Vec<usize> = self.images.keys().copied().collect();
        candidates.retain(|at| *at != 0 || !self.removed.contains(&0));
        let first = self.pick(&candidates);
        candidates.retain(|at| *at == first || self.world.random.chance(300));
        self.holders.retain(|at| !candidates.contains(at));
        self.must_survive = self.holders.iter().flat_map(|at| self.rows(*at)).collect();
        for &at in &candidates {
            self.stop(at);
            let image = self.world.random.pick(&self.images[&at]).expect("it has one");
            self.steps.push(format!("{at} starts from {:?}", image.file_name()));
            fs::remove_dir_all(&self.world.nodes[at].dir).expect("it can be removed");
            copy_dir(image, &self.world.nodes[at].dir);
            self.world.count("images restored");
            self.start(at);
        }
        let is_disturbed = self.world.random.chance(700);
        for at in (0..NODES).filter(|at| !candidates.contains(at)) {
            let draw = self.world.random.below(4);
            if self.removed.contains(&at) && draw < 2 {
                self.steps.push(format!("{at} comes back after its removal"));
                self.start(at);
            } else if is_disturbed && draw < 2 {
                self.steps.push(format!("{at} stops"));
                self.stop(at);
            } else if is_disturbed && draw == 2 {
                self.steps.push(format!("{at} is cut off"));
                self.cut_off(at);
            }
        }
        // Each start of a sole voter raises its term, which decides who ignores whom.
        for row in (LATEST + 1..).take(to_usize(self.world.random.between(1, 3))) {
            self.stop(first);
            self.start(first);
            self.pass(3 * ELECTION);
            self.offer_write(row);
        }
    }

    fn cut_off(&mut self, at: usize) {
        self.world.cut.extend((0..NODES).flat_map(|other| [(at, other), (other, at)]));
    }

    fn offer_write(&mut self, row: i64) {
        for at in 0..NODES {
            self.world.enter(at);
            if let Some(leader) = self.world.handle(at).filter(|node| node.raft().is_leader())
                && self.insert(&leader, row * 10 + i64::try_from(at).expect("it is small"))
            {
                self.steps.push(format!("{at} acknowledges a write"));
                self.must_survive.insert(row * 10 + i64::try_from(at).expect("it is small"));
            }
        }
    }

    fn check_without_operator(&mut self) {
        let has_latest = |at: usize| self.rows(at).contains(&LATEST);
        let old = (0..NODES).find(|at| self.serves(*at) && !has_latest(*at));
        let is_held = (0..NODES).any(has_latest);
        assert!(old.is_none() || !is_held, "a node serves old data: {}", self.describe());
        if !self.holders.iter().copied().all(has_latest) {
            let voters: Vec<_> = self.members.iter().filter(|(_, votes)| **votes).collect();
            let forgetful = voters.iter().filter(|(at, _)| !self.holders.contains(at));
            assert!(2 * forgetful.count() > voters.len(), "a minority wins: {}", self.describe());
            self.world.count("forks that a majority has won");
        }
    }

    fn restart_stopped_node_alone(&mut self) {
        let is_stopped = |world: &World, at| world.handle(at)?.health().stop_reason();
        let Some(at) = (0..NODES).find(|at| is_stopped(self.world, *at).is_some()) else { return };
        self.steps.push(format!("{at} restarts alone"));
        self.cut_off(at);
        self.pass(ELECTION);
        let was_stopped = is_stopped(self.world, at).is_some();
        self.stop(at);
        self.start(at);
        self.pass(2 * ELECTION);
        assert!(!was_stopped || !self.serves(at), "a restart ends a stop: {}", self.describe());
        self.world.cut.clear();
        self.pass(NOTICE_MAX / 2);
    }

    /// Whether all nodes serve the same rows under one leader. A removed node may stay out.
    fn is_one_cluster(&self) -> bool {
        let counted = (0..NODES).filter(|at| self.members.contains_key(at) || self.serves(*at));
        let state = |at| {
            let leader = self.world.handle(at)?.channels().shared.consensus.raft().leader;
            self.serves(at).then(|| (leader, self.rows(at)))
        };
        let states: BTreeSet<_> = counted.map(state).collect();
        states.len() == 1 && !states.contains(&None)
    }

    fn follow_advice(&mut self) {
        for _ in 0..ROUNDS_MAX {
            if self.is_one_cluster() {
                return;
            }
            if !self.choose_side() {
                self.follow_other_advice();
            }
            for _ in 0..NOTICE_MAX / ELECTION {
                if !self.is_one_cluster() {
                    self.pass(ELECTION);
                }
            }
        }
        panic!("the advice does not help: {}", self.describe());
    }

    /// The commands that node `at` prints, each with the node on which it is to run.
    fn advice(&self, at: usize) -> Vec<(usize, RecoveryCommand)> {
        let parse = |words: &str| {
            let command = match words.split(' ').next()? {
                "takeover" => RecoveryCommand::Takeover,
                "rejoin" => RecoveryCommand::Rejoin,
                _ => return None,
            };
            let named = self.world.nodes.iter().position(|node| words.contains(&node.address));
            Some((named.unwrap_or(at), command))
        };
        let text = self.complaint(at).unwrap_or_default();
        text.split('`').filter_map(|part| parse(part.strip_prefix("quorlite ")?)).collect()
    }

    /// Runs either of the two commands, if the nodes offer a choice.
    fn choose_side(&mut self) -> bool {
        let offers = |at: &usize| self.complaint(*at).is_some_and(|text| text.contains("of two"));
        let choices: Vec<_> = (0..NODES).filter(offers).map(|at| self.advice(at)).collect();
        let Some(choice) = choices.first() else { return false };
        let is_common = choice.len() == 2 && choices.iter().all(|other| other == choice);
        assert!(is_common || self.has_three_sides(), "the offers differ: {}", self.describe());
        let (at, command) = choice[to_usize(self.world.random.below(2))];
        assert!(self.command(at, command), "a chosen command is refused: {}", self.describe());
        self.world.count("forks that the operator has ended");
        true
    }

    /// Whether three nodes have all forked from each other, which two commands cannot express.
    fn has_three_sides(&self) -> bool {
        let log = |at| Some(self.world.handle(at)?.channels().shared.consensus.raft().log);
        let logs: Vec<_> = (0..NODES).filter_map(log).collect();
        logs.iter().any(|first| {
            let others = || logs.iter().filter(|other| first.has_forked_from(other));
            others().any(|second| others().any(|third| second.has_forked_from(third)))
        })
    }

    /// Runs the first `rejoin` that a node advises and accepts, or else the first such `takeover`.
    /// A node that has neither a leader nor a complaint advises a takeover in `/readyz`.
    fn follow_other_advice(&mut self) {
        let mut advice: Vec<_> = (0..NODES).flat_map(|at| self.advice(at)).collect();
        let is_waiting = |at: &usize| !self.serves(*at) && self.complaint(*at).is_none();
        let waiting = (0..NODES).filter(is_waiting);
        advice.extend(waiting.map(|at| (at, RecoveryCommand::Takeover)));
        advice.sort_by_key(|(at, command)| {
            let is_takeover = *command == RecoveryCommand::Takeover;
            (is_takeover, self.removed.contains(at), !self.rows(*at).contains(&LATEST))
        });
        for (at, command) in advice {
            if self.command(at, command) {
                return;
            }
        }
    }

    fn check_saved_copies(&self) {
        let mut found: Rows = (0..NODES).flat_map(|at| self.rows(at)).collect();
        let files = self.world.nodes.iter().flat_map(|node| fs::read_dir(&node.dir)).flatten();
        for path in files.map(|file| file.expect("it can be listed").path()) {
            if path.extension().is_some_and(|extension| extension == "sqlite") {
                found.extend(read_rows(&Connection::open(path).expect("it is a database")));
            }
        }
        let gone: Vec<&i64> = self.must_survive.difference(&found).collect();
        assert!(gone.is_empty(), "rows {gone:?} are destroyed: {}", self.describe());
    }
}

/// The ids of all rows, or none if the table does not exist yet.
fn read_rows(connection: &Connection) -> Rows {
    let Ok(mut query) = connection.prepare("SELECT id FROM rows") else { return Rows::new() };
    let rows = query.query_map([], |row| row.get(0)).expect("it can be asked");
    rows.collect::<Result<_, _>>().expect("rows can be read")
}
