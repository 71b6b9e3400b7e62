//! Simulated clients that change the cluster state (the replicated map of users, settings and
//! locks). Only some runs of the node simulation have them. They check these invariants:
//!
//! * All nodes have the same cluster state after the same entry, regardless of restores.
//! * An acknowledged setting is on every node that has applied its entry.
//! * Of two concurrent changes, neither overwrites the other.
//! * No restart reverts a node's settings, and no entry that goes to the archive contains them.

use std::collections::BTreeMap;
use std::sync::Arc;

use oneshot::TryRecvError;
use serde::{Deserialize, Serialize};

use super::world::World;
use crate::common::settings::{ClusterState, LOCK_KINDS, Record};
use crate::node::messages::WriterMessage;
use crate::node::requests::AnswerReceiver;
use crate::node::write_request::WriteRequest;
use crate::node::{Handle, WriteKind};
use crate::replication::command::Command;
use crate::replication::raft::{Index, NodeId};

/// The chance per step, in thousandths, that the leader is asked for changes.
const RATE: u64 = 25;

/// A user record that holds the number of users that existed before it. Two users with the same
/// number reveal a change that was based on a stale state.
#[derive(Serialize, Deserialize)]
struct User(usize);

impl Record for User {
    const KIND: &'static str = "simulated";
}

/// A lock record that holds the time of its last renewal.
#[derive(Serialize, Deserialize)]
struct Renewal(u64);

impl Record for Renewal {
    const KIND: &'static str = LOCK_KINDS[0];
}

#[derive(Default)]
pub(super) struct StateClients {
    next: i64,
    waiting: Vec<(i64, AnswerReceiver)>,
    acknowledged: Vec<(i64, Index)>,
    states: BTreeMap<Index, Arc<ClusterState>>,
    /// The applied index and the settings version last observed on each node.
    observed: BTreeMap<NodeId, (Index, u64)>,
}

impl StateClients {
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty()
    }
}

fn propose(handle: &Handle, edit: impl FnOnce(&mut ClusterState)) -> AnswerReceiver {
    let before = handle.cluster_state().get();
    let mut after = ClusterState::clone(&before);
    edit(&mut after);
    let (kind, shared) = (WriteKind::State(before.change_to(&after)), &handle.channels().shared);
    let (request, answer) =
        WriteRequest::admit(kind, crate::node::Allowance::Reserve, shared).expect("it always is");
    handle.channels().writer_queue.send(WriterMessage::Run(request)).expect("it runs");
    answer
}

pub(super) fn add_user(handle: &Handle, id: i64) -> AnswerReceiver {
    propose(handle, |state| {
        if state.get::<User>(&id.to_string()).is_none() {
            state.put(&id.to_string(), &User(state.all::<User>().len()));
        }
    })
}

impl World {
    /// Whether a node has the users from 1 to `last`. Always true in a run without these clients.
    pub(super) fn has_users(&self, handle: &Handle, last: i64) -> bool {
        let state = handle.cluster_state().get();
        self.state_clients.is_none()
            || (1..=last).all(|id| state.get::<User>(&id.to_string()).is_some())
    }

    pub(super) fn change_state(&mut self, at: usize) {
        let leader = self.handle(at).filter(|node| node.raft().is_leader());
        let Some(clients) = &mut self.state_clients else { return };
        clients.waiting.retain(|(id, answer)| match answer.try_recv() {
            Ok(Ok(answer)) if answer.index > 0 => {
                clients.acknowledged.push((*id, answer.index));
                *self.counts.entry("settings acknowledged").or_default() += 1;
                false
            }
            other => matches!(other, Err(TryRecvError::Empty)),
        });
        let Some(leader) = leader else { return };
        if self.now < self.plan.length && self.random.chance(RATE) {
            propose(&leader, |state| state.put("job", &Renewal(self.now)));
            for _ in 0..self.random.below(3) {
                clients.next += 1;
                clients.waiting.push((clients.next, add_user(&leader, clients.next)));
            }
        }
    }

    pub(super) fn check_state(&mut self, at: usize) {
        let (Some(handle), Some(clients)) = (self.handle(at), &mut self.state_clients) else {
            return;
        };
        let (state, applied) = (handle.cluster_state().get(), handle.raft().progress().1);
        let now = (applied, state.settings_version());
        let before = clients
            .observed
            .insert(handle.network().local_node().id().clone(), now)
            .unwrap_or_default();
        assert!(before.1 <= now.1, "node {at} has set its settings back: {before:?} to {now:?}");
        // States cannot be compared by index after a takeover (a manual failover), because an index
        // then no longer identifies one entry.
        if before == now || self.finds_peers {
            return;
        }
        let known = clients.states.entry(applied).or_insert_with(|| Arc::clone(&state));
        assert_eq!(*known, state, "the states differ after entry {applied}");
        let users = state.all::<User>();
        let expected_users = users.values().map(|user| user.0 + 1).max().unwrap_or(0);
        assert_eq!(expected_users, users.len(), "a change has missed another");
        for (id, _) in clients.acknowledged.iter().filter(|(_, index)| *index <= applied) {
            assert!(users.contains_key(&id.to_string()), "node {at} lacks user {id}");
        }
        for entry in handle.entries().read(applied, 0).unwrap_or_default() {
            assert!(!Command::is_state_change(&entry.body), "the archive would get a secret");
        }
    }
}
