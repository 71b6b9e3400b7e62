//! Synchronous calls between simulated nodes, such as a request to join. Unlike Raft messages,
//! calls take no simulated time: the caller runs the handler of the other node directly. A call
//! fails if the link is cut in either direction.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};

use crate::common::os::lock;
use crate::common::util::injected_bug::{InjectedBug, plant};
use crate::node::cluster::changes::ChangeRequest;
use crate::node::cluster::membership::{Member, Membership};
use crate::node::identity::facts::LocalData;
use crate::node::joining::calls::{self, JoinHost, PeerCaller};
use crate::node::joining::error::JoinError;
use crate::node::joining::info::{LastEntry, NodeInfo};
use crate::node::messages::ConsensusEvent;
use crate::node::{Handle, MemberError, Neighbours};
use crate::replication::raft::Index;
use crate::replication::transport::CallError;

/// The state that the callers of all nodes share.
#[derive(Default)]
pub(super) struct CallNetwork {
    /// The index and the handle of each running node, by address.
    pub(super) nodes: Mutex<BTreeMap<String, (usize, Handle)>>,
    /// The links that are cut, as pairs of node indexes.
    pub(super) cut: Mutex<BTreeSet<(usize, usize)>>,
    /// Every refusal that a node has sent.
    pub(super) refusals: Mutex<Vec<String>>,
    /// The bug that is planted, because a node makes its `info` calls on other threads.
    pub(super) bug: Mutex<Option<InjectedBug>>,
}

impl CallNetwork {
    /// Whether a majority follows `leader` and can reach it. This stands in for a round of
    /// heartbeats, which cannot happen while the only thread waits for a call.
    fn has_majority(&self, leader: &Handle) -> bool {
        let (id, raft) =
            (leader.network().local_node().id(), leader.channels().shared.consensus.raft());
        let (nodes, cut) = (lock(&self.nodes), lock(&self.cut));
        let own = nodes.values().find(|(_, node)| node.network().local_node().id() == id);
        let followers = nodes.values().filter(|(at, node)| {
            let view = node.channels().shared.consensus.raft();
            raft.membership.configuration().is_voter(node.network().local_node().id())
                && (view.term, &view.leader) == (raft.term, &raft.leader)
                && own.is_some_and(|(own, _)| own == at || !cut.contains(&(*at, *own)))
        });
        leader.raft().is_leader() && 2 * followers.count() > raft.membership.voters()
    }
}

/// Makes the calls of the node with this index.
pub(super) struct SimulatedCaller(pub(super) Arc<CallNetwork>, pub(super) usize);

impl PeerCaller for SimulatedCaller {
    fn call(&self, address: &str, name: &str, request: &Value) -> Result<Value, JoinError> {
        let is_reachable = |(to, _): &(usize, Handle)| {
            let cut = lock(&self.0.cut);
            !cut.contains(&(self.1, *to)) && !cut.contains(&(*to, self.1))
        };
        let peer = lock(&self.0.nodes).get(address).cloned().filter(is_reachable);
        let (_, handle) =
            peer.ok_or_else(|| CallError::ConnectionRefused { address: address.to_owned() })?;
        if let Some(bug) = *lock(&self.0.bug) {
            plant(Some(bug));
        }
        if request["confirm_lead"] == true {
            return match self.0.has_majority(&handle) {
                true => self.call(address, name, &json!({})),
                false => Err(CallError::Refused { status: 503, text: "no leader".into() }.into()),
            };
        }
        let host = NonBlockingHost::new(&handle);
        let answer = if name == "join" {
            let join_state = &handle.monitor().join_state;
            calls::answer(name, request, join_state, &host).map_err(Into::into)
        } else {
            host.0.dispatch(name, request)
        };
        answer.map_err(|error| {
            let (status, text) = (Neighbours::error_status(&*error), error.to_string());
            lock(&self.0.refusals).push(text.clone());
            CallError::Refused { status, text }.into()
        })
    }
}

/// Wraps a real node so that a membership change returns without waiting for its commit. The
/// simulation has no other thread that could commit it.
pub(super) struct NonBlockingHost(Neighbours, Handle);

impl NonBlockingHost {
    pub(super) fn new(handle: &Handle) -> Self {
        Self(Neighbours::new(handle.clone()), handle.clone())
    }
}

impl JoinHost for NonBlockingHost {
    fn change(&self, request: ChangeRequest) -> Result<(), MemberError> {
        let handle = &self.1;
        if !handle.channels().shared.consensus.is_leading() {
            return Err(MemberError::NotLeader);
        }
        let raft = handle.channels().shared.consensus.raft();
        if let ChangeRequest::Join { member, cluster, .. } = &request
            && let Some(listed) = raft.membership.members.get(&member.id)
            && (listed.node_id(), &listed.raft_address) == (member.node_id(), &member.raft_address)
            && cluster.as_ref().is_none_or(|cluster| *cluster == raft.membership.cluster)
            && raft.commit >= raft.membership_index
        {
            return Ok(());
        }
        handle
            .channels()
            .events
            .send(ConsensusEvent::Change { request, reply: oneshot::channel().0 })
            .expect("it runs");
        Err(MemberError::Unknown("it is not committed yet".to_owned()))
    }

    fn found(&self, _: Membership) -> Result<(), JoinError> {
        unreachable!("`joining` has a simulation of -bootstrap-expect")
    }

    fn membership(&self) -> Membership {
        self.0.membership()
    }

    fn leader(&self) -> Option<String> {
        self.0.leader()
    }

    fn record_address(&self, member: &Member) {
        self.0.record_address(member);
    }

    fn set_cluster(&self, cluster: &str) {
        self.0.set_cluster(cluster);
    }

    fn info_at(&self, address: &str) -> Option<NodeInfo> {
        self.0.info_at(address)
    }

    fn last(&self) -> Option<LastEntry> {
        self.0.last()
    }

    fn confirmed(&self, id: &str) -> Index {
        self.0.confirmed(id)
    }

    fn local_data(&self) -> LocalData {
        self.0.local_data()
    }

    fn wiped_member_error(&self) -> Option<String> {
        self.0.wiped_member_error()
    }
}
