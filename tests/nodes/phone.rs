//! The calls between simulated nodes. They take no time, and a cut link fails them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use crossbeam_channel::bounded;
use serde_json::Value;

use crate::node::belonging::record::Stake;
use crate::node::cluster::changes::ChangeRequest;
use crate::node::cluster::membership::{Member, Membership};
use crate::node::joining::calls::{self, Caller, Door};
use crate::node::joining::error::Setback;
use crate::node::joining::info::{Info, Last};
use crate::node::messages::Event;
use crate::node::{Handle, MemberError, Neighbours};
use crate::os::lock;
use crate::raft::Index;
use crate::transport::CallError;

#[derive(Default)]
pub(super) struct Exchange {
    /// The index and the handle of each running node, by address.
    pub(super) nodes: Mutex<BTreeMap<String, (usize, Handle)>>,
    pub(super) cut: Mutex<BTreeSet<(usize, usize)>>,
    /// Every refusal that a node has sent.
    pub(super) refusals: Mutex<Vec<String>>,
}

/// Makes the calls of the node with this index.
pub(super) struct Phone(pub(super) Arc<Exchange>, pub(super) usize);

impl Caller for Phone {
    fn call(&self, address: &str, name: &str, question: &Value) -> Result<Value, Setback> {
        let is_whole = |(to, _): &(usize, Handle)| {
            let cut = lock(&self.0.cut);
            !cut.contains(&(self.1, *to)) && !cut.contains(&(*to, self.1))
        };
        let found = lock(&self.0.nodes).get(address).cloned().filter(is_whole);
        let (_, handle) =
            found.ok_or_else(|| CallError::ConnectionRefused { address: address.to_owned() })?;
        let door = Prompt::of(&handle);
        let answer = if name == "join" {
            let doorstep = &handle.inner.desk.doorstep;
            calls::answer(name, question, doorstep, &door).map_err(Into::into)
        } else {
            door.0.dispatch(name, question)
        };
        answer.map_err(|error| {
            let (status, text) = (Neighbours::error_status(&*error), error.to_string());
            lock(&self.0.refusals).push(text.clone());
            CallError::Refused { status, text }.into()
        })
    }
}

/// A real node whose changes of members do not wait, because no other thread would commit them.
pub(super) struct Prompt(Neighbours, Handle);

impl Prompt {
    pub(super) fn of(handle: &Handle) -> Self {
        Self(Neighbours::new(handle.clone()), handle.clone())
    }
}

impl Door for Prompt {
    fn change(&self, request: ChangeRequest) -> Result<(), MemberError> {
        let inner = &self.1.inner;
        if !inner.board.consensus.is_leading() {
            return Err(MemberError::NotLeader);
        }
        let raft = inner.board.consensus.raft();
        if let ChangeRequest::Join { member, cluster, .. } = &request
            && let Some(listed) = raft.membership.members.get(&member.id)
            && (listed.node_id(), &listed.raft_address) == (member.node_id(), &member.raft_address)
            && cluster.as_ref().is_none_or(|cluster| *cluster == raft.membership.cluster)
            && raft.commit >= raft.membership_index
        {
            return Ok(());
        }
        inner.events.send(Event::Change { request, reply: bounded(1).0 }).expect("it runs");
        Err(MemberError::Unknown("it is not committed yet".to_owned()))
    }

    fn found(&self, _: Membership) -> Result<(), Setback> {
        unreachable!("`joining` has a simulation of -bootstrap-expect")
    }

    fn membership(&self) -> Membership {
        self.0.membership()
    }

    fn leader(&self) -> Option<String> {
        self.0.leader()
    }

    fn met(&self, member: &Member) {
        self.0.met(member);
    }

    fn adopted(&self, cluster: &str) {
        self.0.adopted(cluster);
    }

    fn info_at(&self, address: &str) -> Option<Info> {
        self.0.info_at(address)
    }

    fn last(&self) -> Option<Last> {
        self.0.last()
    }

    fn confirmed(&self, id: &str) -> Index {
        self.0.confirmed(id)
    }

    fn stake(&self) -> Stake {
        self.0.stake()
    }

    fn astray(&self) -> Option<String> {
        self.0.astray()
    }
}
