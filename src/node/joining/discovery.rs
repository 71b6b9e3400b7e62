//! Finds the cluster through a discovery service, instead of `-join`.
//!
//! A service only suggests addresses. The node asks each address for its cluster before it joins
//! there, because addresses get reused and two clusters may share a name.
//!
//! A service either lists nodes (`List`), or is a store such as etcd (`Register`). A store holds
//! one key, through which the first node founds the cluster and later nodes find it:
//!
//! ```text
//! {"id":"1","api_addr":"a:4001","addr":"a:4002","cluster":"9a3e...","nodes":{"1":"a:4002"}}
//! ```
//!
//! The first three fields describe the leader, as in rqlite.
//!
//! # Why two clusters do not form
//!
//! * A new voter creates the key by compare-and-set, with its incarnation (the random name of its
//!   data directory) as `cluster`. It founds the cluster only when it *reads* that name back, so a
//!   lost response or a crash does no harm.
//! * No node takes over the key of another cluster, because that cluster may merely be switched
//!   off.
//! * A running cluster recreates a deleted key, and a new voter waits long enough for that to
//!   happen.
//!
//! A second cluster can still form if the key is lost while the cluster cannot reach the store and
//! a new voter starts, or if enough new voters find each other in a list but none of the existing
//! ones.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError};
use serde::Serialize;
use serde_json::{Value, json};

use super::bootstrap::{self, RoundOutcome};
use super::calls::JoinHost;
use super::error::{FatalJoinError, JoinError};
use super::info::NodeInfo;
use super::{Joiner, ROUND_EVERY, WarnOnce};
use crate::node::cluster::membership::{Member, Membership, is_address};

/// Interval between the leader's checks of the key. Each costs one read.
const REFRESH_EVERY: Duration = Duration::from_secs(2);

/// How long the key must be missing before a new voter creates it. This covers two checks.
const KEY_MISSING_MIN: Duration = Duration::from_millis(4500);

/// A discovery service.
#[derive(Clone)]
pub enum Discovery {
    /// The service lists the nodes, and they found the cluster together.
    List(Arc<dyn List>),
    /// The service holds a key, and the node that creates it founds the cluster.
    Register(Arc<dyn Register>),
}

impl Discovery {
    /// Returns the Raft addresses that the service currently suggests.
    pub(in crate::node) fn addresses(&self) -> Result<Vec<String>, JoinError> {
        match self {
            Self::List(list) => list.addresses().map_err(JoinError::Service),
            Self::Register(register) => {
                let record = DiscoveryRecord::read(register.as_ref())?;
                Ok(record.iter().flat_map(DiscoveryRecord::addresses).collect())
            }
        }
    }
}

/// A service that lists nodes.
pub trait List: Send + Sync {
    /// Looks up the current Raft addresses. They may include this node's.
    fn addresses(&self) -> Result<Vec<String>, String>;
}

/// One key in a linearizable store.
pub trait Register: Send + Sync {
    /// Returns a description of the key for log messages.
    fn name(&self) -> String;

    /// Returns the revision and the value, or `None` if the store reports that there is no such
    /// key.
    fn read(&self) -> Result<Option<(u64, Vec<u8>)>, String>;

    /// Writes the value if the key still has this revision, where 0 means that the key does not
    /// exist. `Ok` does not imply that the value was written; only the next read shows that.
    fn swap(&self, revision: u64, value: &[u8]) -> Result<(), String>;
}

impl fmt::Debug for Discovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Discovery(..)")
    }
}

impl Joiner<'_> {
    /// Joins or founds a cluster, unless the node stops first.
    pub(super) fn discover(&self, discovery: &Discovery) -> Result<(), FatalJoinError> {
        match discovery {
            Discovery::List(list) if self.settings.is_voter => {
                return self.run_bootstrap(&|node| match list.addresses() {
                    Ok(listed) => {
                        bootstrap::discovery_round(self.settings.bootstrap_expect, &listed, node)
                    }
                    Err(error) => RoundOutcome::Waits(JoinError::Service(error)),
                });
            }
            Discovery::List(list) => self.retry_until_member(&mut || {
                self.join_state.give_up_bootstrap(self.host)?;
                self.join_among(
                    &list.addresses().map_err(JoinError::Service)?,
                    self.join_state.cluster().as_deref(),
                )
            }),
            Discovery::Register(register) => {
                let mut delay = KeyCreationDelay::default();
                self.retry_until_member(&mut || self.join_by_key(register.as_ref(), &mut delay));
            }
        }
        Ok(())
    }

    fn retry_until_member(&self, attempt: &mut dyn FnMut() -> Result<(), JoinError>) {
        let mut warnings = WarnOnce::default();
        while !self.has_members() {
            let Err(error) = attempt() else { return };
            warnings.log(format!("waiting for a cluster: {error}"));
            if self.wait_or_stop(ROUND_EVERY) {
                return;
            }
        }
    }

    /// Joins `cluster`, or else the only cluster at these addresses.
    pub(super) fn join_among(
        &self,
        addresses: &[String],
        cluster: Option<&str>,
    ) -> Result<(), JoinError> {
        let mut failure = JoinError::NoNode;
        let (mut clusters, mut members) = (BTreeSet::new(), Vec::new());
        for address in addresses {
            match self.cluster_at(address, cluster) {
                Ok(name) => {
                    self.join_state.identity().record_seen(address)?;
                    clusters.insert(name);
                    members.push(address);
                }
                Err(error) => failure = error,
            }
        }
        if clusters.len() > 1 {
            return Err(JoinError::SeveralClusters);
        }
        for address in members {
            match self.join_via(address, &self.join_state.introduction()) {
                Ok(leader) => {
                    log::info!("this node belongs to the cluster of {leader}");
                    return Ok(());
                }
                Err(error) => {
                    failure = JoinError::Via { address: address.clone(), reason: Box::new(error) }
                }
            }
        }
        Err(failure)
    }

    /// Returns the addresses at which the service finds other members of this node's cluster.
    pub(super) fn discover_members(&self) -> Result<Vec<String>, JoinError> {
        let mut addresses = match &self.settings.discovery {
            None => Vec::new(),
            Some(discovery) => discovery.addresses()?,
        };
        let cluster = self.join_state.cluster();
        addresses.retain(|address| self.cluster_at(address, cluster.as_deref()).is_ok());
        Ok(addresses)
    }

    /// Returns the cluster of the node at `address`. Fails if the node has no cluster, or is not in
    /// the `wanted` cluster.
    fn cluster_at(&self, address: &str, wanted: Option<&str>) -> Result<String, JoinError> {
        let answer = self.caller.call(address, "info", &Value::Null)?;
        let info = NodeInfo::from_json(&answer).filter(|info| {
            info.members > 0 && info.member.incarnation != self.join_state.own().incarnation
        });
        match info.and_then(|info| info.cluster) {
            Some(cluster) if wanted.is_none_or(|wanted| wanted == cluster) => Ok(cluster),
            Some(_) => Err(JoinError::OtherClusterAt(address.to_owned())),
            None => Err(JoinError::NoClusterAt(address.to_owned())),
        }
    }

    /// Makes one attempt to join or found the cluster. An error describes what the node is waiting
    /// for.
    pub(super) fn join_by_key(
        &self,
        register: &dyn Register,
        delay: &mut KeyCreationDelay,
    ) -> Result<(), JoinError> {
        let (own, key) = (self.join_state.own(), register.name());
        let alone = Membership::alone(own.incarnation.clone(), own.clone());
        let admitted_to = self.join_state.cluster().filter(|cluster| *cluster != alone.cluster);
        let may_found = own.is_voter && admitted_to.is_none();
        let due = delay.0.take();
        let mut record = DiscoveryRecord::read(register)?;
        if record.is_none() && may_found {
            self.join_state.check_no_cluster_seen()?;
            if due.is_none_or(|due| Instant::now() < due) {
                delay.0 = due.or_else(|| Some(Instant::now() + KEY_MISSING_MIN));
                return Err(JoinError::NoKeyYet(key, KEY_MISSING_MIN));
            }
            DiscoveryRecord::new(own, &alone).write(register)?;
            record = DiscoveryRecord::read(register)?;
        }
        let record = record.ok_or_else(|| JoinError::NoKey(key.clone()))?;
        if may_found && record.cluster.as_ref() == Some(&alone.cluster) {
            self.join_state.bind(&alone.cluster, self.host)?;
            log::info!("founding cluster {}, because this node created {key}", alone.cluster);
            return self.host.found(alone);
        }
        self.join_state.give_up_bootstrap(self.host)?;
        let cluster = admitted_to.as_deref().or(record.cluster.as_deref());
        self.join_among(&record.addresses(), cluster).map_err(|error| JoinError::ViaKey {
            key,
            id: record.id.clone(),
            reason: Box::new(error),
        })
    }
}

/// The content of the key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct DiscoveryRecord {
    /// The key's revision when it was read, for compare-and-set. It is 0 for a key that does not
    /// exist yet.
    #[serde(skip)]
    revision: u64,
    /// The leader's id. The next two fields are its addresses.
    id: String,
    #[serde(rename = "api_addr")]
    http_address: String,
    #[serde(rename = "addr")]
    raft_address: String,
    /// The cluster id. rqlite omits it.
    cluster: Option<String>,
    /// The Raft addresses of the voters, by id.
    nodes: BTreeMap<String, String>,
}

impl DiscoveryRecord {
    fn new(own: &Member, membership: &Membership) -> Self {
        let voters = membership.members.values().filter(|member| member.is_voter).chain([own]);
        Self {
            revision: 0,
            id: own.id.clone(),
            http_address: own.http_address.clone(),
            raft_address: own.raft_address.clone(),
            cluster: Some(membership.cluster.clone()),
            nodes: voters.map(|member| (member.id.clone(), member.raft_address.clone())).collect(),
        }
    }

    pub(super) fn read(register: &dyn Register) -> Result<Option<Self>, JoinError> {
        let Some((revision, bytes)) = register.read().map_err(JoinError::Service)? else {
            return Ok(None);
        };
        let value: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        let text = |key: &str| value[key].as_str().map(str::to_owned);
        let raft_address = text("addr")
            .filter(|address| is_address(address))
            .ok_or_else(|| JoinError::InvalidKey(register.name()))?;
        Ok(Some(Self {
            revision,
            id: text("id").unwrap_or_default(),
            http_address: text("api_addr").unwrap_or_default(),
            raft_address,
            cluster: text("cluster"),
            nodes: serde_json::from_value(value["nodes"].clone()).unwrap_or_default(),
        }))
    }

    fn write(&self, register: &dyn Register) -> Result<(), JoinError> {
        register.swap(self.revision, json!(self).to_string().as_bytes()).map_err(JoinError::Service)
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        let all: BTreeSet<_> = self.nodes.values().chain([&self.raft_address]).collect();
        all.into_iter().filter(|address| is_address(address)).cloned().collect()
    }

    fn belongs_to(&self, membership: &Membership) -> bool {
        match &self.cluster {
            Some(cluster) => *cluster == membership.cluster,
            None => {
                membership.members.values().any(|member| member.raft_address == self.raft_address)
            }
        }
    }
}

/// The time from which this node may create the key, provided that every read until then finds no
/// key.
#[derive(Default)]
pub(super) struct KeyCreationDelay(pub(super) Option<Instant>);

/// Keeps the key up to date until the node stops.
pub(super) fn keep_registered(
    register: &dyn Register,
    own: &Member,
    host: &dyn JoinHost,
    stop: &Receiver<()>,
) {
    let mut warnings = WarnOnce::default();
    loop {
        match refresh_key(register, own, host) {
            Ok(()) => warnings = WarnOnce::default(),
            Err(error) => warnings.log(format!("new nodes may not find this cluster: {error}")),
        }
        if stop.recv_timeout(REFRESH_EVERY) != Err(RecvTimeoutError::Timeout) {
            return;
        }
    }
}

/// Updates the key if it is missing or outdated. This is the leader's job. A member without a
/// leader corrects only its own address, so that the voters find each other after all of them have
/// moved.
pub(super) fn refresh_key(
    register: &dyn Register,
    own: &Member,
    host: &dyn JoinHost,
) -> Result<(), JoinError> {
    let (membership, leader) = (host.membership(), host.leader());
    let Some(listed) = membership.members.get(&own.id) else { return Ok(()) };
    if leader.as_ref().is_some_and(|id| *id != own.id) {
        return Ok(());
    }
    let fresh = DiscoveryRecord::new(own, &membership);
    let Some(stored) = DiscoveryRecord::read(register)? else { return fresh.write(register) };
    if !stored.belongs_to(&membership) {
        return Err(JoinError::ForeignKey { key: register.name(), address: stored.raft_address });
    }
    let mut wanted = stored.clone();
    if leader.is_some() {
        wanted = DiscoveryRecord { revision: stored.revision, ..fresh };
    } else if stored.nodes.contains_key(&own.id) || listed.raft_address != own.raft_address {
        wanted.nodes.insert(own.id.clone(), own.raft_address.clone());
    }
    if wanted == stored { Ok(()) } else { wanted.write(register) }
}
