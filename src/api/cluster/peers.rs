//! Calls the other members, and probes them for their version, progress and URL scheme.
//!
//! A probe is the call `info` on a member's Raft address. `/nodes`, the health checks and redirects
//! to the leader use the results. Probes run in parallel, and a node that does not respond within
//! [`ASK_MAX`] counts as unreachable.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::api::forward::{LeaderClient, NodeCallError, NodeCallResult};
use crate::api::version::{RQLITE_VERSION, VERSION};
use crate::common::os;
use crate::common::stats::{self, Stat};
use crate::engine;
use crate::node::{Cluster, Handle, Member};
use crate::recovery::backup::BackupsReport;

/// Timeout for a probe.
pub(super) const ASK_MAX: Duration = Duration::from_secs(1);

/// The call with which members ask each other about settings and tickets.
pub(in crate::api) const SETTINGS_CALL: &str = "settings";

/// The timeout for that call. Applying a change of the settings needs a checkpoint, which takes
/// time on a slow SD card, but an unreachable host delays every change by this long.
pub(in crate::api) const SETTINGS_ANSWER_MAX: Duration = Duration::from_secs(3);

/// How long a cached scheme is trusted. A restart can change it, which would break redirects.
const SCHEME_AGE_MAX: Duration = Duration::from_secs(5);

/// Capacity of the scheme cache, far above any cluster's size.
const SCHEMES_MAX: usize = 1000;

/// The probe's error for a node that has the member's id and address, but not its cluster.
pub(in crate::api) const OTHER_CLUSTER: &str = "a node of another cluster answers there";

/// The reason why a member does not count as reachable.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::api) enum ProbeError {
    #[error("not asked")]
    NotAsked,
    #[error(transparent)]
    NoAnswer(NodeCallError),
    #[error("node {0} answers there")]
    OtherNode(String),
    #[error("{OTHER_CLUSTER}")]
    OtherCluster,
    #[error("it refuses SQL: {0}")]
    RolledBack(String),
}

/// The fields that the API layer adds to a node's response to the call `info`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ProbeResponse {
    priority: Option<u64>,
    pages_healed: u64,
    lost_writes: Option<String>,
    /// Set on a leader whose archive has writes that it has lost.
    #[serde(skip_serializing_if = "Option::is_none")]
    rollback: Option<String>,
    /// Whether the node has change data capture enabled.
    pub(super) cdc: Option<bool>,
    /// The reason why the node cannot write at present.
    pub(super) trouble: Option<String>,
    /// The node's commit index.
    commit: Option<u64>,
    applied: Option<u64>,
    /// The names of the node's SQLite extensions, which a member of release 0.7.0 compares.
    extensions: Vec<String>,
    /// The version of rqlite's API that the node implements.
    version: String,
    quorlite_version: Option<String>,
    /// The address that the node advertises to clients.
    http: String,
    https: bool,
    /// This and the following fields are only read here, because the `node` layer writes them into
    /// the response.
    #[serde(skip_serializing)]
    member: Option<RespondingMember>,
    #[serde(skip_serializing)]
    cluster: Option<String>,
    /// Whether the node distrusts its log, because it may have lost entries or its vote.
    #[serde(skip_serializing)]
    in_doubt: bool,
}

#[derive(Deserialize)]
struct RespondingMember {
    id: String,
}

/// The result of probing a member.
pub(in crate::api) struct MemberProbe {
    /// The member's version, or the reason it was unreachable.
    pub(in crate::api) version: Result<String, ProbeError>,
    /// The member's Quorlite release, if it reported one.
    pub(in crate::api) release: Option<String>,
    /// Duration of the probe.
    pub(in crate::api) time: Duration,
    /// The member's commit and applied indexes.
    pub(in crate::api) progress: Option<(u64, u64)>,
    /// The member's `-raft-priority`, if it reported one.
    pub(in crate::api) priority: Option<u64>,
    /// The number of damaged pages that the member has repaired since it started.
    pub(in crate::api) pages_healed: u64,
    /// The member's warning, while it holds writes that the rest of the cluster has lost.
    pub(in crate::api) lost_writes: Option<String>,
    /// Why the member refuses SQL, if its archive has writes that it has lost.
    rollback: Option<String>,
    /// Whether the member may have lost log entries, and therefore does not vote normally yet.
    pub(in crate::api) distrusts_log: bool,
}

/// Sends JSON calls to the other members, and remembers the URL scheme of each.
pub(crate) struct Peers {
    node: Handle,
    remote: Arc<LeaderClient>,
    /// The address that this node advertises to clients.
    http_address: String,
    own_scheme: &'static str,
    /// Each node's URL scheme and when it was learnt, by Raft address. The scheme is not part of
    /// the membership, so that mixing versions or restarting a node with a certificate needs no
    /// membership change.
    schemes: Mutex<BTreeMap<String, (&'static str, Instant)>>,
}

impl Peers {
    pub(in crate::api) fn new(
        node: Handle,
        remote: Arc<LeaderClient>,
        http_address: String,
        own_scheme: &'static str,
    ) -> Self {
        Self { node, remote, http_address, own_scheme, schemes: Mutex::default() }
    }

    /// Builds this node's response to a probe.
    pub(crate) fn node_info(&self) -> Value {
        let (commit, applied) = self.node.raft().progress();
        let no_space = || self.node.disk().status().is_short.then(|| "its disk is full".to_owned());
        json!(ProbeResponse {
            priority: Some(self.node.admin().priority().into()),
            pages_healed: self.node.repairs().pages_healed(),
            lost_writes: self.node.monitor().lost_writes(),
            rollback: self.node.health().rollback(),
            cdc: Some(self.node.entries().outbox().is_some()),
            trouble: self
                .node
                .health()
                .fault()
                .or_else(|| self.node.health().damage())
                .or_else(no_space),
            commit: Some(commit),
            applied: Some(applied),
            extensions: engine::run::extensions::names(),
            version: RQLITE_VERSION.to_owned(),
            quorlite_version: Some(VERSION.to_owned()),
            http: self.http_address.clone(),
            https: self.own_scheme == "https",
            ..ProbeResponse::default()
        })
    }

    /// Sends `POST /node/<name>` to another node and returns its JSON response.
    pub(crate) fn ask_within(
        &self,
        address: &str,
        name: &str,
        request: &Value,
        timeout: Duration,
    ) -> NodeCallResult {
        self.remote.forwarder.ask(address, name, request, timeout, None)
    }

    /// Asks another node for its change events or its position in them.
    pub(crate) fn ask_cdc(
        &self,
        address: &str,
        request: &Value,
        timeout: Duration,
        credentials: Option<&str>,
    ) -> NodeCallResult {
        self.remote.forwarder.ask(address, "cdc", request, timeout, credentials)
    }

    /// Like [`Self::ask_within`], with a short timeout for a call that a node answers immediately.
    pub(crate) fn ask(&self, address: &str, name: &str, request: &Value) -> NodeCallResult {
        self.ask_within(address, name, request, ASK_MAX)
    }

    /// Sends a call to all members in parallel, using `local_response` for this node. Returns each
    /// member with its response, or with `null` if the call failed.
    pub(in crate::api) fn ask_all(
        &self,
        call: &str,
        request: &Value,
        timeout: Duration,
        local_response: &(dyn Fn() -> Value + Sync),
    ) -> Vec<(Member, Value)> {
        let cluster = self.node.raft().cluster();
        let ask = |member: &Member| {
            if member.id == cluster.id {
                return local_response();
            }
            self.ask_within(&member.raft_address, call, request, timeout).unwrap_or_default()
        };
        thread::scope(|scope| {
            let all = cluster.members.values();
            let threads: Vec<_> =
                all.map(|member| (member.clone(), scope.spawn(move || ask(member)))).collect();
            threads
                .into_iter()
                .map(|(member, handle)| (member, handle.join().unwrap_or_default()))
                .collect()
        })
    }

    /// Calls `backups` on another node.
    pub(in crate::api) fn ask_for_backups(
        &self,
        address: &str,
        request: &Value,
    ) -> Result<BackupsReport, NodeCallError> {
        let response = self.ask(address, "backups", request)?;
        BackupsReport::deserialize(response).map_err(|_| NodeCallError::Foreign)
    }

    /// Calls `info` on another node.
    pub(super) fn ask_info(
        &self,
        address: &str,
        timeout: Duration,
    ) -> Result<ProbeResponse, NodeCallError> {
        let response = self.ask_within(address, "info", &json!({}), timeout)?;
        ProbeResponse::deserialize(response).map_err(|_| NodeCallError::Foreign)
    }

    /// Probes `members` within `timeout` and returns the results by id.
    pub(in crate::api) fn ask_members<'m>(
        &self,
        members: &[&'m Member],
        cluster: &Cluster,
        timeout: Duration,
    ) -> BTreeMap<&'m str, MemberProbe> {
        let timeout = timeout.min(ASK_MAX);
        let ask =
            |member: &'m Member| (member.id.as_str(), self.ask_member(member, cluster, timeout));
        if let [member] = members {
            return BTreeMap::from([ask(member)]);
        }
        thread::scope(|scope| {
            let probes: Vec<_> =
                members.iter().map(|member| scope.spawn(move || ask(member))).collect();
            probes.into_iter().filter_map(|probe| probe.join().ok()).collect()
        })
    }

    /// Probes one member, and caches its URL scheme. This node always counts as reachable.
    fn ask_member(&self, member: &Member, cluster: &Cluster, timeout: Duration) -> MemberProbe {
        let began = Instant::now();
        let (mut progress, mut priority, mut pages_healed) = (None, None, 0);
        let (mut release, mut lost_writes, mut distrusts_log) = (None, None, false);
        let mut rollback = None;
        let version = if member.id == cluster.id {
            release = Some(VERSION.to_owned());
            stats::add(Stat::InfoRequestsLocal, 1);
            progress = Some(self.node.raft().progress());
            priority = Some(self.node.admin().priority().into());
            pages_healed = self.node.repairs().pages_healed();
            lost_writes = self.node.monitor().lost_writes();
            distrusts_log = self.node.raft().distrusts_log();
            Ok(RQLITE_VERSION.to_owned())
        } else {
            let response = self.ask_info(&member.raft_address, timeout);
            response.map_err(ProbeError::NoAnswer).and_then(|info| {
                let version = version(&info, &member.id)?;
                if info.cluster.is_some_and(|id| self.node.monitor().is_other_cluster(&id)) {
                    return Err(ProbeError::OtherCluster);
                }
                progress = info.commit.zip(info.applied);
                (release, priority) = (info.quorlite_version, info.priority);
                (pages_healed, lost_writes) = (info.pages_healed, info.lost_writes);
                (distrusts_log, rollback) = (info.in_doubt, info.rollback);
                // A release that omits the `https` field has no TLS support.
                let scheme = if info.https { "https" } else { "http" };
                let mut cache = os::lock(&self.schemes);
                if cache.len() >= SCHEMES_MAX {
                    cache.clear();
                }
                cache.insert(member.raft_address.clone(), (scheme, Instant::now()));
                Ok(version)
            })
        };
        MemberProbe {
            version,
            release,
            time: began.elapsed(),
            progress,
            priority,
            pages_healed,
            lost_writes,
            rollback,
            distrusts_log,
        }
    }

    /// Returns a member's cached URL scheme, or this node's scheme if none is cached.
    pub(in crate::api) fn member_scheme(&self, member: &Member, cluster: &Cluster) -> &'static str {
        if member.id == cluster.id {
            return self.own_scheme;
        }
        let cached = os::lock(&self.schemes).get(&member.raft_address).copied();
        cached.map_or(self.own_scheme, |(scheme, _)| scheme)
    }

    /// Returns the leader's URL scheme, after a probe if the cached one is missing or expired.
    pub(in crate::api) fn leader_scheme(&self) -> &'static str {
        let cluster = self.node.raft().cluster();
        let Some(leader) = cluster.leader() else { return self.own_scheme };
        let cached = os::lock(&self.schemes).get(&leader.raft_address).copied();
        if leader.id != cluster.id && cached.is_none_or(|(_, at)| at.elapsed() >= SCHEME_AGE_MAX) {
            drop(self.ask_member(leader, &cluster, ASK_MAX));
        }
        self.member_scheme(leader, &cluster)
    }

    /// Checks that the leader is reachable and serves. Returns `None` if there is no leader.
    pub(in crate::api) fn reach_leader(&self, timeout: Duration) -> Option<Result<(), ProbeError>> {
        let cluster = self.node.raft().cluster();
        if cluster.leader.as_ref() == Some(&cluster.id) {
            return Some(Ok(()));
        }
        let leader = cluster.leader()?;
        let health = self.ask_member(leader, &cluster, timeout.min(ASK_MAX));
        Some(health.rollback.map(ProbeError::RolledBack).map_or(health.version.map(drop), Err))
    }
}

/// Returns the version in a probe response. Fails if a node other than `id` responded.
fn version(info: &ProbeResponse, id: &str) -> Result<String, ProbeError> {
    match &info.member {
        Some(other) if other.id != id => Err(ProbeError::OtherNode(other.id.clone())),
        Some(_) | None => Ok(info.version.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_fails_if_a_different_node_responds() {
        let read = |response: Value| ProbeResponse::deserialize(response).unwrap();
        let info = read(json!({ "member": { "id": "2" }, "version": "10" }));
        assert_eq!(version(&info, "2").as_deref(), Ok("10"));
        assert_eq!(version(&info, "3").unwrap_err().to_string(), "node 2 answers there");
        assert_eq!(version(&read(json!({ "version": "10" })), "3").as_deref(), Ok("10"));
    }
}
