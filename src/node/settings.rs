//! The configuration that the server passes to a node when it starts it, mostly from command-line
//! flags. The settings that are replicated in the log are in the crate's `settings` module instead.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::cluster::identity_file::IdentityFile;
use super::cluster::membership::Member;
use super::joining::discovery::Discovery;
use crate::common::os::network::is_loopback;
use crate::common::tls::Caller;
use crate::engine::capture::Wanted;
use crate::replication::transport::{self, CallError, KeyHeaders, NodeKeys, Secret, Way};

/// The settings that a node starts with.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The data directory.
    pub directory: PathBuf,
    /// The node id. Defaults to the id stored in the directory, then to the Raft address.
    pub id: Option<String>,
    /// Advertised Raft address, host:port.
    pub raft_address: String,
    /// Advertised HTTP address, host:port.
    pub http_address: String,
    /// Turns the cluster's setting `fk` on when this node leads, unless a command has set it.
    pub foreign_keys: bool,
    /// Maximum number of read connections; 0 means no limit.
    pub readers_max: usize,
    /// Number of new entries that triggers a checkpoint.
    pub checkpoint_entries: u64,
    /// WAL size that triggers a checkpoint; 0 disables this threshold.
    pub checkpoint_wal_bytes: u64,
    /// How often the checkpoint thresholds are checked.
    pub checkpoint_interval: Duration,
    /// Time without a leader after which a voter campaigns.
    pub election_timeout: Duration,
    /// Time between two VACUUMs; zero means never.
    pub vacuum_interval: Duration,
    /// Time between two runs of PRAGMA optimize; zero means never.
    pub optimize_interval: Duration,
    /// Maximum number of concurrent backups.
    pub backups_max: usize,
    /// Refuses writes until [`super::Health::end_restoring`] is called.
    pub restores: bool,
    /// Limits at which the oldest running backup is cancelled.
    pub backup_limits: crate::engine::export::snapshot::Limits,
    /// Settings for background corruption checks.
    pub scrub: ScrubSettings,
    /// Disk space limits.
    pub disk: DiskLimits,
    /// Settings for joining and leaving a cluster.
    pub cluster: ClusterSettings,
}

/// Settings for joining and leaving a cluster. The default is a replica with no join addresses.
#[derive(Clone, Debug, Default)]
pub struct ClusterSettings {
    /// Raft addresses of nodes to join.
    pub join: Vec<String>,
    /// The service that finds the other nodes, in place of `join`.
    pub discovery: Option<Discovery>,
    /// The id to use instead of the Raft address for a new node that has no configured id.
    pub new_id: Option<String>,
    /// Number of join attempts for each address.
    pub join_attempts: u32,
    /// Whether join attempts begin only once one of the host names resolves.
    pub waits_for_names: bool,
    /// Time between join attempts.
    pub join_interval: Duration,
    /// Number of nodes that bootstrap the cluster together; 0 disables this.
    pub bootstrap_expect: usize,
    /// Time to wait for the expected nodes; `None` means no limit.
    pub bootstrap_expect_timeout: Option<Duration>,
    /// Whether this node joins as a voter.
    pub is_voter: bool,
    /// Transfer leadership before stopping.
    pub steps_down_on_stop: bool,
    /// Stop when removed from the cluster.
    pub stops_when_removed: bool,
    /// Leave the cluster when stopping.
    pub leaves_on_stop: bool,
    /// Time until an unreachable voter is removed; `None` is never.
    pub reap_voters_after: Option<Duration>,
    /// Time until an unreachable read replica is removed; `None` is never.
    pub reap_replicas_after: Option<Duration>,
    /// Idle timeout for calls to other nodes.
    pub connect_timeout: Duration,
    /// The secret shared by all nodes of the cluster.
    pub secret: Option<Secret>,
    /// The keys by which the members recognise each other.
    pub keys: NodeKeys,
    /// Whether secrets may be sent to other hosts without TLS.
    pub allows_cleartext: bool,
    /// TLS for connections to other nodes; `None` means unencrypted.
    pub tls: Option<Arc<Caller>>,
    /// The user this node joins as.
    pub join_as: Option<JoinAs>,
}

impl ClusterSettings {
    /// The credentials and TLS settings for a call that needs no login.
    pub(crate) fn way(&self) -> Way<'_> {
        let (secret, tls) = (self.secret.as_ref(), self.tls.as_ref());
        Way { secret, keys: Some(&self.keys), tls, user: None }
    }

    /// Returns the headers that prove this node's membership to the node at `address`.
    pub(crate) fn key_headers(
        &self,
        address: &str,
        timeout: Duration,
    ) -> Result<KeyHeaders, CallError> {
        transport::key_headers(address, self.way(), timeout)
    }

    /// Whether a secret must not be sent to this Raft address, because it would cross the network
    /// unencrypted and the operator has not allowed that.
    pub(crate) fn would_expose(&self, address: &str) -> bool {
        self.tls.is_none() && !self.allows_cleartext && !is_loopback(address)
    }
}

/// Returns the credentials header for joining. Called each time, because the users file may change.
#[derive(Clone)]
pub struct JoinAs(pub Arc<dyn Fn() -> Result<String, String> + Send + Sync>);

impl std::fmt::Debug for JoinAs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("JoinAs(..)")
    }
}

impl Settings {
    /// Returns the directory of the outbox, which holds undelivered change data capture events.
    pub(super) fn outbox_dir(&self) -> PathBuf {
        self.directory.join("cdc")
    }

    /// Returns the free disk space that the outbox must leave. It is twice the limit for writes,
    /// because writes stop at that limit and resume only well above it.
    pub(super) fn outbox_free_bytes_min(&self) -> u64 {
        self.disk.free_bytes_min.saturating_mul(2)
    }

    pub(super) fn tick(&self) -> Duration {
        self.election_timeout / TICKS_PER_ELECTION
    }

    /// Describes this node as a member, using the current settings.
    pub(super) fn local_member(&self, identity: &IdentityFile) -> Member {
        Member {
            id: identity.id.clone(),
            incarnation: identity.incarnation.clone(),
            raft_address: self.raft_address.clone(),
            http_address: self.http_address.clone(),
            is_voter: self.cluster.is_voter,
            is_joining: false,
            writes_pages: true,
            key: self.cluster.keys.assign_to(&identity.node_id()),
        }
    }
}

/// Ticks per election timeout. A tick is the Raft core's unit of time.
pub(super) const TICKS_PER_ELECTION: u32 = 20;

/// Ticks between two heartbeats.
pub(super) const TICKS_PER_HEARTBEAT: u32 = 2;

/// Ticks between two heartbeats in an idle cluster. Two such pauses fit into an election timeout.
pub(super) const TICKS_PER_IDLE_HEARTBEAT: u32 = 9;

/// Ticks of silence after which a heartbeat or its reply is missing, even in an idle cluster.
pub(super) const TICKS_TO_MISS_HEARTBEAT: u32 = TICKS_PER_IDLE_HEARTBEAT + TICKS_PER_HEARTBEAT;

/// Settings for change data capture.
pub struct Capture {
    /// The changes to record while this node leads.
    pub wanted: Wanted,
}

/// Host-specific input from the server, which the writer needs to apply the cluster's named
/// settings.
#[derive(Default)]
pub(crate) struct HostSettings {
    /// The values of named settings that were given as flags on this host.
    pub(crate) flags: crate::common::settings::NamedValues,
    /// Whether this is the host on which `init` created the cluster.
    pub(crate) is_founder: bool,
    /// Parses a value of the setting `cdc-config`.
    pub(crate) parse_capture: Option<fn(&serde_json::Value) -> Option<Capture>>,
}

/// Disk space limits. The default sets none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskLimits {
    /// Free bytes below which writes are refused; 0 means never before the disk is full.
    pub free_bytes_min: u64,
    /// Bytes reserved for recovering from a full disk; 0 means no reserve.
    pub reserve_bytes: u64,
}

/// The schedule and rate limit of scrubs, the background checks of the whole database for
/// corruption.
#[derive(Clone, Copy, Debug, Default)]
pub struct ScrubSettings {
    /// Time between scrubs; `None` is never.
    pub interval: Option<Duration>,
    /// Bytes read per second; `None` is no limit.
    pub rate: Option<u64>,
}
