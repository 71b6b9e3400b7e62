//! One node of the Raft simulation: its core, the state of its driver, and its disk.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::super::configuration::Configuration;
use super::super::core::{Core, Start};
use super::super::injected_bugs::{RaftBug, planted};
use super::super::types::{EntryId, HardState, Index, NodeId, Term};
use super::ancestry::Serial;
use super::disk::{Disk, Write};
use super::machine::{Entry, Machine};
use super::plan::Plan;

/// A `Ready` that is waiting for the disk.
#[derive(Clone, Debug)]
pub(super) struct Pending {
    pub(super) number: u64,
    pub(super) writes: Vec<Write>,
    pub(super) commit: Index,
    pub(super) once_durable: Index,
    /// The configuration whose quorum justified the commit.
    pub(super) configuration: Configuration,
    pub(super) term: Term,
}

#[derive(Debug)]
pub(super) struct Node {
    pub(super) id: NodeId,
    pub(super) machine: usize,
    /// Incremented at each start, so that events from before a restart can be ignored.
    pub(super) boot_count: u64,
    /// `None` while the node is down.
    pub(super) core: Option<Core>,
    pub(super) disk: Disk,
    /// Whether the disk was wiped, which retires this node id.
    pub(super) is_dead: bool,
    /// The entries that the disk has lost after they were synced.
    pub(super) lost: BTreeSet<EntryId>,
    /// The core's view of the log, including entries that are not durable yet, with their commands.
    pub(super) log: BTreeMap<Index, Entry>,
    /// The serial number of the last entry of that log.
    pub(super) last: Serial,
    /// Earlier states of the disk.
    pub(super) images: Vec<Disk>,
    /// The entries of the last append message, kept until the core asks to save them.
    pub(super) stash: BTreeMap<EntryId, Entry>,
    /// Received snapshots, by their last entry.
    pub(super) received: BTreeMap<EntryId, Box<Machine>>,
    pub(super) queue: VecDeque<Pending>,
    /// Number of queue items in the current disk write.
    pub(super) writing: usize,
    /// The number of failed disk writes since the node started.
    pub(super) failures: u64,
    pub(super) state: Machine,
    /// The highest index that may be applied.
    pub(super) commit: Index,
    /// The term and call id of each proposed entry whose client waits for a response.
    pub(super) waiting: BTreeMap<Index, (Term, u64)>,
    /// The call ids of reads that have received their read index, with that index.
    pub(super) readable: Vec<(u64, Index)>,
    /// A compaction not yet reported to the core.
    pub(super) compacted: Option<EntryId>,
    /// Peers for which a delivery failure is about to be reported to the core.
    pub(super) reporting: BTreeSet<NodeId>,
    /// The last index declared committed once durable, with the configuration of its quorum.
    pub(super) promised: Option<(Index, Configuration)>,
    pub(super) paused_until: u64,
    pub(super) stalled_until: u64,
    pub(super) full_until: u64,
    /// Units of time between two ticks.
    pub(super) interval: u64,
    pub(super) ticks: u64,
    /// The tick at which this leader last heard from each follower.
    pub(super) heard: BTreeMap<NodeId, u64>,
    /// The last term in which the invariant checker saw this node become leader.
    pub(super) led: Term,
    pub(super) last_hard_state: HardState,
    /// The match indexes that the invariant checker has seen, by follower and term.
    pub(super) matched: BTreeMap<(NodeId, Term), Index>,
}

impl Node {
    pub(super) fn new(machine: usize, incarnation: u64, interval: u64, disk: Disk) -> Self {
        Self {
            id: format!("{machine}.{incarnation}"),
            machine,
            boot_count: 0,
            core: None,
            state: disk.checkpoint.clone(),
            disk,
            is_dead: false,
            lost: BTreeSet::new(),
            log: BTreeMap::new(),
            last: 0,
            images: Vec::new(),
            stash: BTreeMap::new(),
            received: BTreeMap::new(),
            queue: VecDeque::new(),
            writing: 0,
            failures: 0,
            commit: 0,
            waiting: BTreeMap::new(),
            readable: Vec::new(),
            compacted: None,
            reporting: BTreeSet::new(),
            promised: None,
            paused_until: 0,
            stalled_until: 0,
            full_until: 0,
            interval,
            ticks: 0,
            heard: BTreeMap::new(),
            led: 0,
            last_hard_state: HardState::default(),
            matched: BTreeMap::new(),
        }
    }

    /// Starts the node from its disk.
    pub(super) fn boot(&mut self, plan: &Plan, seed: u64) {
        self.boot_count += 1;
        if planted(RaftBug::ForgetsVote) {
            self.disk.hard_state.vote = None;
        }
        self.state = self.disk.checkpoint.clone();
        self.commit = self.state.applied.index;
        if planted(RaftBug::AppliesTwice)
            && let Some(term) = self.disk.term_at(self.commit.saturating_sub(1))
            && self.commit > self.disk.start.index
        {
            self.state.applied = EntryId { index: self.commit - 1, term };
        }
        self.log = self.disk.log.clone();
        self.last_hard_state = self.disk.hard_state.clone();
        self.core = Some(Core::new(Start {
            id: self.id.clone(),
            hard_state: self.disk.hard_state.clone(),
            log_start: self.disk.start,
            terms: self.disk.log.values().map(|entry| entry.term).collect(),
            commit: self.commit,
            configurations: self.disk.configurations(),
            election_ticks: plan.election_ticks,
            heartbeat_ticks: plan.heartbeat_ticks,
            seed,
        }));
        self.last = self.disk.last_serial();
        let entries = self.disk.log.values().map(|entry| (entry.term, entry.leadership));
        let history = self.disk.checkpoint.history.clone().continued_by(self.disk.start, entries);
        self.core().restore_history(history, 0);
    }

    /// Crashes the node. Only the first `kept` steps of the current write reach the disk.
    pub(super) fn crash(&mut self, kept: usize) {
        self.core = None;
        let under_way = self.queue.drain(..).take(self.writing).flat_map(|pending| pending.writes);
        for write in under_way.take(kept) {
            self.disk.write(write);
        }
        self.writing = 0;
        self.stash.clear();
        self.received.clear();
        self.waiting.clear();
        self.readable.clear();
        self.heard.clear();
        self.failures = 0;
        self.compacted = None;
        self.promised = None;
        self.reporting.clear();
        self.led = 0;
    }

    /// Whether the node may have acknowledged this entry.
    pub(super) fn has_synced(&self, id: EntryId) -> bool {
        self.disk.keeps(id) || self.lost.contains(&id)
    }

    pub(super) fn is_up(&self) -> bool {
        self.core.is_some()
    }

    pub(super) fn core(&mut self) -> &mut Core {
        self.core.as_mut().expect("it was asked whether it is up")
    }

    pub(super) fn leads(&self) -> bool {
        self.core.as_ref().is_some_and(Core::is_leader)
    }
}
