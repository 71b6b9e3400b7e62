//! What a node is started with.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::cluster::identity::IdentityFile;
use super::cluster::membership::Member;
use crate::tls::Caller;
use crate::transport::Secret;

/// What a node is started with.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Where everything is kept.
    pub directory: PathBuf,
    /// The name given by the user; else the one in the directory, else the Raft address.
    pub id: Option<String>,
    /// Advertised Raft address, host:port.
    pub raft_address: String,
    /// Advertised HTTP address, host:port.
    pub http_address: String,
    /// Whether a new database enforces foreign keys; an old one keeps its own setting unless
    /// this asks for it.
    pub foreign_keys: bool,
    /// Read connections at the most; 0 means no limit.
    pub readers_max: usize,
    /// Entries since the last checkpoint that make one due.
    pub checkpoint_entries: u64,
    /// WAL bytes that make one due; 0 means that they do not count.
    pub checkpoint_wal_bytes: u64,
    /// Time between looking at these two.
    pub checkpoint_interval: Duration,
    /// Time without a leader after which a voter campaigns.
    pub election_timeout: Duration,
    /// Time between two VACUUMs; zero means never.
    pub vacuum_interval: Duration,
    /// Time between two runs of PRAGMA optimize; zero means never.
    pub optimize_interval: Duration,
    /// Backups sent at a time; more are refused.
    pub backups_max: usize,
    /// Whether nothing may be written before [`super::Handle::end_restoring`] is called.
    pub restores: bool,
    /// What ends the oldest backup.
    pub backup_limits: crate::db::snapshot::Limits,
    /// Looking for what has rotted.
    pub scrub: ScrubSettings,
    /// What must stay free on the disk.
    pub disk: DiskLimits,
    /// Other nodes.
    pub cluster: ClusterSettings,
}

/// How a node comes to other nodes, and how it leaves them. The default joins nobody, as a
/// replica.
#[derive(Clone, Debug, Default)]
pub struct ClusterSettings {
    /// Raft addresses of nodes to join.
    pub join: Vec<String>,
    /// Attempts to join, for each address.
    pub join_attempts: u32,
    /// Time between them.
    pub join_interval: Duration,
    /// Nodes that make the first members; 0 when they are not waited for.
    pub bootstrap_expect: usize,
    /// Time to wait for them; `None` is no limit.
    pub bootstrap_expect_timeout: Option<Duration>,
    /// Whether this node is to count towards a quorum.
    pub is_voter: bool,
    /// Hand over leadership before stopping.
    pub steps_down_on_stop: bool,
    /// Stop when removed from the cluster.
    pub stops_when_removed: bool,
    /// Leave the cluster when stopping.
    pub leaves_on_stop: bool,
    /// Silence after which a voter is removed; `None` is never.
    pub reap_voters_after: Option<Duration>,
    /// The same for a read replica.
    pub reap_replicas_after: Option<Duration>,
    /// Longest silence of another node that was asked something.
    pub connect_timeout: Duration,
    /// What all nodes of the cluster know.
    pub secret: Option<Secret>,
    /// How other nodes are called; `None`: in clear.
    pub tls: Option<Arc<Caller>>,
    /// The user this node joins as.
    pub join_as: Option<JoinAs>,
}

/// Gives the header by which a node says as whom it joins, or a sentence: each time anew, for its
/// file of users may change.
#[derive(Clone)]
pub struct JoinAs(pub Arc<dyn Fn() -> Result<String, String> + Send + Sync>);

impl std::fmt::Debug for JoinAs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("JoinAs(..)")
    }
}

impl Settings {
    /// This node, as it is started now.
    pub(super) fn own_member(&self, identity: &IdentityFile) -> Member {
        Member {
            id: identity.id.clone(),
            incarnation: identity.incarnation.clone(),
            raft_address: self.raft_address.clone(),
            http_address: self.http_address.clone(),
            is_voter: self.cluster.is_voter,
            is_joining: false,
            writes_pages: true,
        }
    }
}

/// Ticks in an election timeout: the core's unit of time is a twentieth of it.
pub(super) const TICKS_PER_ELECTION: u32 = 20;

/// Ticks between two heartbeats.
pub(super) const TICKS_PER_HEARTBEAT: u32 = 2;

/// What must stay free. The default asks for nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskLimits {
    /// Free bytes below which writes are refused; 0 means never before the disk is full.
    pub free_bytes_min: u64,
    /// Bytes kept back to make room with; 0 means none.
    pub reserve_bytes: u64,
}

/// When, and how fast.
#[derive(Clone, Copy, Debug, Default)]
pub struct ScrubSettings {
    /// Time between two; `None` is never.
    pub interval: Option<Duration>,
    /// Bytes read a second; `None` is no limit.
    pub rate: Option<u64>,
}
