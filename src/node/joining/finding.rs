//! Finds the cluster through a discovery service, in place of `-join`.
//!
//! A service only suggests addresses. The node asks each for its cluster before it joins there,
//! because addresses get reused and two clusters may share a name.
//!
//! A store such as etcd holds one key, through which the cluster is founded and found:
//!
//! ```text
//! {"id":"1","api_addr":"a:4001","addr":"a:4002","cluster":"9a3e...","nodes":{"1":"a:4002"}}
//! ```
//!
//! The first three fields describe the leader, as in rqlite.
//!
//! # Why two clusters do not form
//!
//! * A new voter creates the key by compare-and-set, with its incarnation as `cluster`. It founds
//!   the cluster when it *reads* that name, so a lost response or a crash changes nothing.
//! * No node takes over the key of another cluster. That cluster may only be switched off.
//! * A running cluster writes a deleted key again, and a new voter leaves it time for that.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError};
use serde::Serialize;
use serde_json::{Value, json};

use super::calls::Door;
use super::error::{Fatal, Setback};
use super::founding::{self, Round};
use super::info::Info;
use super::{Complaints, Joining, ROUND_EVERY};
use crate::node::cluster::membership::{Member, Membership, is_address};

/// Interval between the leader's checks of the key. Each costs one read.
const TEND_EVERY: Duration = Duration::from_secs(2);

/// How long the key must be missing before a new voter creates it. This covers two checks.
const VACANT_MIN: Duration = Duration::from_millis(4500);

/// A discovery service.
#[derive(Clone)]
pub enum Discovery {
    /// The service lists the nodes, and they found the cluster together.
    List(Arc<dyn List>),
    /// The service holds a key, and the node that creates it founds the cluster.
    Register(Arc<dyn Register>),
}

/// A service that lists nodes.
pub trait List: Send + Sync {
    /// Looks up the Raft addresses anew. They may include this node's.
    fn addresses(&self) -> Result<Vec<String>, String>;
}

/// One key in a linearizable store.
pub trait Register: Send + Sync {
    /// Describes the key for the log.
    fn name(&self) -> String;

    /// Returns the revision and the value, or `None` if the store says that there is no such key.
    fn read(&self) -> Result<Option<(u64, Vec<u8>)>, String>;

    /// Writes the value if the key still has this revision; 0 stands for no key. Only the next
    /// read tells whether it did.
    fn swap(&self, revision: u64, value: &[u8]) -> Result<(), String>;
}

impl fmt::Debug for Discovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Discovery(..)")
    }
}

impl Joining<'_> {
    /// Joins or founds a cluster, unless the node stops first.
    pub(super) fn discover(&self, discovery: &Discovery) -> Result<(), Fatal> {
        match discovery {
            Discovery::List(list) if self.settings.is_voter => {
                return self.gather(&|node| match list.addresses() {
                    Ok(listed) => {
                        founding::open_round(self.settings.bootstrap_expect, &listed, node)
                    }
                    Err(why) => Round::Waits(Setback::Service(why)),
                });
            }
            Discovery::List(list) => self.repeat(&mut || {
                self.doorstep.give_up_founding(self.door)?;
                self.join_among(
                    &list.addresses().map_err(Setback::Service)?,
                    self.doorstep.cluster().as_deref(),
                )
            }),
            Discovery::Register(register) => {
                let mut vacancy = Vacancy::default();
                self.repeat(&mut || self.enter(register.as_ref(), &mut vacancy));
            }
        }
        Ok(())
    }

    fn repeat(&self, attempt: &mut dyn FnMut() -> Result<(), Setback>) {
        let mut complaints = Complaints::default();
        while !self.has_members() {
            let Err(why) = attempt() else { return };
            complaints.log(format!("waiting for a cluster: {why}"));
            if self.is_stopped(ROUND_EVERY) {
                return;
            }
        }
    }

    /// Joins `cluster`, or else the only cluster at these addresses.
    pub(super) fn join_among(
        &self,
        addresses: &[String],
        cluster: Option<&str>,
    ) -> Result<(), Setback> {
        let mut failure = Setback::NoNode;
        let (mut clusters, mut members) = (BTreeSet::new(), Vec::new());
        for address in addresses {
            match self.cluster_at(address, cluster) {
                Ok(found) => {
                    self.doorstep.identity().see(address)?;
                    clusters.insert(found);
                    members.push(address);
                }
                Err(why) => failure = why,
            }
        }
        if clusters.len() > 1 {
            return Err(Setback::SeveralClusters);
        }
        for address in members {
            match self.join_by_way_of(address, &self.doorstep.introduction()) {
                Ok(leader) => {
                    log::info!("this node belongs to the cluster of {leader}");
                    return Ok(());
                }
                Err(why) => failure = Setback::Via { address: address.clone(), why: Box::new(why) },
            }
        }
        Err(failure)
    }

    /// Returns the addresses at which the service finds other members of this node's cluster.
    pub(super) fn discover_members(&self) -> Result<Vec<String>, Setback> {
        let mut addresses = match &self.settings.discovery {
            None => Vec::new(),
            Some(Discovery::List(list)) => list.addresses().map_err(Setback::Service)?,
            Some(Discovery::Register(register)) => {
                Record::read(register.as_ref())?.iter().flat_map(Record::addresses).collect()
            }
        };
        let cluster = self.doorstep.cluster();
        addresses.retain(|address| self.cluster_at(address, cluster.as_deref()).is_ok());
        Ok(addresses)
    }

    /// Returns the cluster of another node. Fails if it has none, or not the `wanted` one.
    fn cluster_at(&self, address: &str, wanted: Option<&str>) -> Result<String, Setback> {
        let answer = self.caller.call(address, "info", &Value::Null)?;
        let info = Info::from_json(&answer).filter(|info| {
            info.members > 0 && info.member.incarnation != self.doorstep.own().incarnation
        });
        match info.and_then(|info| info.cluster) {
            Some(cluster) if wanted.is_none_or(|wanted| wanted == cluster) => Ok(cluster),
            Some(_) => Err(Setback::OtherClusterAt(address.to_owned())),
            None => Err(Setback::NoClusterAt(address.to_owned())),
        }
    }

    /// Makes one attempt to join or found the cluster. An error says what the node waits for.
    pub(super) fn enter(
        &self,
        register: &dyn Register,
        vacancy: &mut Vacancy,
    ) -> Result<(), Setback> {
        let (own, key) = (self.doorstep.own(), register.name());
        let alone = Membership::alone(own.incarnation.clone(), own.clone());
        let admitted_to = self.doorstep.cluster().filter(|cluster| *cluster != alone.cluster);
        let may_found = own.is_voter && admitted_to.is_none();
        let due = vacancy.0.take();
        let mut record = Record::read(register)?;
        if record.is_none() && may_found {
            self.doorstep.check_unseen()?;
            if due.is_none_or(|due| Instant::now() < due) {
                vacancy.0 = due.or_else(|| Some(Instant::now() + VACANT_MIN));
                return Err(Setback::NoKeyYet(key, VACANT_MIN));
            }
            Record::new(own, &alone).write(register)?;
            record = Record::read(register)?;
        }
        let record = record.ok_or_else(|| Setback::NoKey(key.clone()))?;
        if may_found && record.cluster.as_ref() == Some(&alone.cluster) {
            self.doorstep.adopt(&alone.cluster, self.door)?;
            log::info!("founding cluster {}, because this node created {key}", alone.cluster);
            return self.door.found(alone);
        }
        self.doorstep.give_up_founding(self.door)?;
        let cluster = admitted_to.as_deref().or(record.cluster.as_deref());
        self.join_among(&record.addresses(), cluster).map_err(|why| Setback::ViaKey {
            key,
            id: record.id.clone(),
            why: Box::new(why),
        })
    }
}

/// The content of the key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Record {
    #[serde(skip)]
    revision: u64,
    id: String,
    #[serde(rename = "api_addr")]
    http_address: String,
    #[serde(rename = "addr")]
    raft_address: String,
    /// rqlite omits it.
    cluster: Option<String>,
    /// The Raft addresses of the voters, by id.
    nodes: BTreeMap<String, String>,
}

impl Record {
    fn new(own: &Member, membership: &Membership) -> Self {
        let voters = membership.members.values().filter(|one| one.is_voter).chain([own]);
        Self {
            revision: 0,
            id: own.id.clone(),
            http_address: own.http_address.clone(),
            raft_address: own.raft_address.clone(),
            cluster: Some(membership.cluster.clone()),
            nodes: voters.map(|one| (one.id.clone(), one.raft_address.clone())).collect(),
        }
    }

    pub(super) fn read(register: &dyn Register) -> Result<Option<Self>, Setback> {
        let Some((revision, bytes)) = register.read().map_err(Setback::Service)? else {
            return Ok(None);
        };
        let value: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        let text = |key: &str| value[key].as_str().map(str::to_owned);
        let raft_address = text("addr")
            .filter(|address| is_address(address))
            .ok_or_else(|| Setback::InvalidKey(register.name()))?;
        Ok(Some(Self {
            revision,
            id: text("id").unwrap_or_default(),
            http_address: text("api_addr").unwrap_or_default(),
            raft_address,
            cluster: text("cluster"),
            nodes: serde_json::from_value(value["nodes"].clone()).unwrap_or_default(),
        }))
    }

    fn write(&self, register: &dyn Register) -> Result<(), Setback> {
        register.swap(self.revision, json!(self).to_string().as_bytes()).map_err(Setback::Service)
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        let all: BTreeSet<_> = self.nodes.values().chain([&self.raft_address]).collect();
        all.into_iter().filter(|address| is_address(address)).cloned().collect()
    }

    fn is_of(&self, membership: &Membership) -> bool {
        match &self.cluster {
            Some(cluster) => *cluster == membership.cluster,
            None => membership.members.values().any(|one| one.raft_address == self.raft_address),
        }
    }
}

/// The time from which this node may create the key, if every read until then finds none.
#[derive(Default)]
pub(super) struct Vacancy(pub(super) Option<Instant>);

/// Keeps the key up to date until the node stops.
pub(super) fn keep_registered(
    register: &dyn Register,
    own: &Member,
    door: &dyn Door,
    stop: &Receiver<()>,
) {
    let mut complaints = Complaints::default();
    loop {
        match tend(register, own, door) {
            Ok(()) => complaints = Complaints::default(),
            Err(why) => complaints.log(format!("new nodes may not find this cluster: {why}")),
        }
        if stop.recv_timeout(TEND_EVERY) != Err(RecvTimeoutError::Timeout) {
            return;
        }
    }
}

/// Corrects the key. A member without a leader corrects only its own address, so that the voters
/// find each other after all of them have moved.
pub(super) fn tend(register: &dyn Register, own: &Member, door: &dyn Door) -> Result<(), Setback> {
    let (membership, leader) = (door.membership(), door.leader());
    let Some(listed) = membership.members.get(&own.id) else { return Ok(()) };
    if leader.as_ref().is_some_and(|id| *id != own.id) {
        return Ok(());
    }
    let fresh = Record::new(own, &membership);
    let Some(found) = Record::read(register)? else { return fresh.write(register) };
    if !found.is_of(&membership) {
        return Err(Setback::ForeignKey { key: register.name(), address: found.raft_address });
    }
    let mut wanted = found.clone();
    if leader.is_some() {
        wanted = Record { revision: found.revision, ..fresh };
    } else if found.nodes.contains_key(&own.id) || listed.raft_address != own.raft_address {
        wanted.nodes.insert(own.id.clone(), own.raft_address.clone());
    }
    if wanted == found { Ok(()) } else { wanted.write(register) }
}
