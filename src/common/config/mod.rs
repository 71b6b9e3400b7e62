//! Turns the server's command line into a validated [`Config`].
//!
//! `flags` has the table of all flags, `arguments` parses the command line against that table, and
//! `rules` validates the values.
//!
//! Other modules never see flags. In a `Config`, addresses are parsed but not resolved, "0 means
//! off" is an `Option`, and every value is in range. The only I/O in parsing is checking paths, and
//! reading the cluster secret and the file of `-query-log`.

mod address;
mod arguments;
mod commands;
mod discovery;
mod flags;
mod help;
mod limits;
mod log_queue;
pub mod logging;
mod named;
mod query_log;
pub(crate) mod remembered;
mod rules;
mod security;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::time::Duration;

use log::LevelFilter;

use self::arguments::fatal;
use self::query_log::QueryLogConfig;
use crate::common::settings::NamedValues;

pub use address::{Address, InvalidAddress};
pub use arguments::Failure;
pub(crate) use arguments::FlagValues;
pub use commands::Parsed;
pub(crate) use commands::{is_help, is_path, parse};
pub use discovery::{DiscoveryConfig, DiscoveryMode};
pub use limits::{ClientLimits, DiskLimits, Scrub};
pub use security::{Also, Identity, Secret, Tls, Users};

/// A node's validated configuration.
#[derive(Clone, Debug)]
pub struct Config {
    /// The data directory, absolute; it may not exist yet.
    pub folder: PathBuf,
    /// This node's name, if one was given.
    pub node_id: Option<String>,
    /// Where the HTTP API listens.
    pub http_address: Address,
    /// The HTTP address advertised to clients.
    pub http_advertised: Address,
    /// The value of `Access-Control-Allow-Origin`.
    pub allow_origin: Option<String>,
    /// Extra names allowed in the `Host` header; `*` allows any.
    pub allowed_hosts: Vec<String>,
    /// The address that the Raft listener binds to.
    pub raft_address: Address,
    /// The Raft address advertised to other nodes.
    pub raft_advertised: Address,
    /// Whether foreign keys are enforced.
    pub foreign_keys: bool,
    /// Files, directories and archives with SQLite extensions.
    pub extensions: Vec<PathBuf>,
    /// The endpoint or the configuration file of change data capture.
    pub cdc: Option<String>,
    /// Limit on concurrent read connections; `None` is no limit.
    pub readers_max: Option<usize>,
    /// Time between automatic VACUUMs; `None` is never.
    pub auto_vacuum_interval: Option<Duration>,
    /// Time between runs of `PRAGMA optimize`; `None` is never.
    pub auto_optimize_interval: Option<Duration>,
    /// The level of Raft's own log lines.
    pub raft_log_level: LevelFilter,
    /// When to checkpoint the database and compact the log.
    pub checkpoint: CheckpointPolicy,
    /// Raft timeouts.
    pub raft: RaftTimes,
    /// Settings for joining and leaving a cluster.
    pub cluster: ClusterConfig,
    /// Queued writes.
    pub queue: Queue,
    /// Limits that abort a running backup.
    pub backup: BackupLimits,
    /// Resource limits for clients.
    pub limits: ClientLimits,
    /// Periodic checks for corruption.
    pub scrub: Scrub,
    /// Where to push metrics, if anywhere.
    pub otlp: Option<Otlp>,
    /// Disk space thresholds.
    pub disk: DiskLimits,
    /// Authentication settings.
    pub users: Users,
    /// TLS of the API.
    pub http_tls: Tls,
    /// TLS between nodes.
    pub node_tls: Tls,
    /// The configuration of automatic backups.
    pub auto_backup: Option<PathBuf>,
    /// The configuration of the restore at first start.
    pub auto_restore: Option<PathBuf>,
    /// Warnings to log at startup, about ignored flags and gaps in the security settings.
    pub notices: Vec<String>,
    /// The Unix socket of the HTTP API, if any.
    pub(crate) socket: Option<SocketFlags>,
    /// The values of the given flags that also exist as named cluster settings.
    pub(crate) named: NamedValues,
    /// The memory budget; `None` derives it from the machine.
    pub(crate) memory_bytes_max: Option<u64>,
    /// Whether `-http-max-conns` was given. Otherwise that limit is derived from the memory budget.
    pub(crate) has_connection_limit: bool,
    /// How much this node is preferred as the leader.
    pub(crate) priority: u32,
    pub(crate) query_log: Option<QueryLogConfig>,
    /// How many times a queued batch is retried; `None` is no limit.
    pub(crate) queue_retries: Option<u64>,
    /// The user in the `-auth` file as whom this node makes the calls of change data capture to
    /// other nodes.
    pub(crate) cdc_as: Option<String>,
}

/// The three `-http-socket` flags.
#[derive(Clone, Debug)]
pub(crate) struct SocketFlags {
    pub(crate) path: PathBuf,
    /// The permission bits of the socket file.
    pub(crate) mode: u32,
    /// The user that the socket's clients act as, unless they log in.
    pub(crate) user: Option<String>,
}

impl SocketFlags {
    fn new(values: &FlagValues) -> Result<Option<Self>, Failure> {
        let (path, user) = (values.optional("http-socket"), values.optional("http-socket-user"));
        let mode = u32::from_str_radix(values.text("http-socket-mode"), 8).ok();
        let mode = mode.filter(|mode| *mode <= 0o777);
        let mode =
            mode.ok_or_else(|| fatal("-http-socket-mode must be three octal digits, such as 660"))?;
        if path.is_none() && (user.is_some() || values.is_given("http-socket-mode")) {
            return Err(fatal("-http-socket-mode and -http-socket-user need -http-socket"));
        }
        Ok(path.map(|path| Self { path, mode, user }))
    }
}

/// When a checkpoint is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckpointPolicy {
    /// Log entries since the last checkpoint; at least 1.
    pub entries_max: u64,
    /// Bytes in SQLite's WAL; `None` is no limit.
    pub wal_bytes_max: Option<u64>,
    /// How often the thresholds are checked.
    pub interval: Duration,
}

/// Raft timeouts. `heartbeat` and `election` are at least 5 ms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftTimes {
    /// How long a follower tolerates hearing nothing from the leader.
    pub heartbeat: Duration,
    /// Time after which an election without a winner is held again.
    pub election: Duration,
    /// How long a write waits while the node cannot apply entries; `None` is no limit.
    pub apply: Option<Duration>,
}

/// Settings for joining and leaving a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterConfig {
    /// Raft addresses of nodes to join, as given.
    pub join: Vec<Address>,
    /// Items of `-join` such as `http://host`. They identify no node, but are accepted because
    /// rqlite starts with them.
    pub join_urls: Vec<String>,
    /// The service that finds the other nodes, if any.
    pub discovery: Option<DiscoveryConfig>,
    /// Attempts to join, for each address; at least 1.
    pub join_attempts: u32,
    /// Whether join attempts begin only once one of the host names resolves.
    pub waits_for_names: bool,
    /// Time between join attempts.
    pub join_interval: Duration,
    /// Number of nodes to wait for before bootstrapping; 0 means no waiting.
    pub bootstrap_expect: usize,
    /// Timeout for bootstrapping; `None` is no limit.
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
    /// Longest wait for a connection to another node.
    pub connect_timeout: Duration,
    /// The secret shared by all nodes, if any.
    pub secret: Option<Secret>,
    /// Whether secrets may be sent to other nodes without TLS.
    pub allows_cleartext: bool,
}

/// Settings of the write queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Queue {
    /// Queue capacity in requests; at least 1. Callers block when the queue is full.
    pub capacity: usize,
    /// Number of statements that fills a batch; at least 1.
    pub batch_size: usize,
    /// Longest time a statement waits for its batch to fill.
    pub timeout: Duration,
    /// Whether a batch is one transaction.
    pub transaction: bool,
}

/// Limits for running backups. Exceeding one aborts the oldest backup, never a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackupLimits {
    /// Maximum WAL size in bytes while a backup pins the WAL.
    pub wal_bytes_max: u64,
    /// Maximum duration of a backup; `None` is no limit.
    pub age_max: Option<Duration>,
    /// Minimum free bytes on the data directory's file system.
    pub free_bytes_min: u64,
}

/// Where and how often to push metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Otlp {
    /// The collector.
    pub endpoint: Address,
    /// Time between pushes; more than zero.
    pub interval: Duration,
    /// The TLS settings for connecting to the collector; `None` sends unencrypted.
    pub tls: Option<Tls>,
}

impl Otlp {
    pub(super) fn new(values: &FlagValues) -> Option<Self> {
        let mut endpoint: Address = values.text("otlp-endpoint").parse().ok()?;
        // gRPC also reads ":4317" as localhost.
        if endpoint.host.is_empty() {
            "localhost".clone_into(&mut endpoint.host);
        }
        let tls = (!values.switch("otlp-insecure")).then(|| Tls {
            trusts_any_server: values.switch("otlp-no-verify"),
            ..Tls::from_file_flags("otlp", values)
        });
        Some(Self { endpoint, interval: values.span("otlp-interval").or_zero(), tls })
    }
}

impl Config {
    /// Returns a copy that advertises `host` in place of a wildcard address.
    pub(crate) fn advertising(&self, host: &str) -> Self {
        let mut resolved = self.clone();
        for address in [&mut resolved.raft_advertised, &mut resolved.http_advertised] {
            if address.is_wildcard() {
                host.clone_into(&mut address.host);
            }
        }
        resolved
    }

    fn new(data_dir: PathBuf, values: &FlagValues) -> Result<Self, Failure> {
        let addresses = rules::check(values)?;
        let read = |path: PathBuf| Secret::read(&path, values.text("cluster-secret-also"));
        let cluster = cluster(values, values.optional("cluster-secret").map(read).transpose()?);
        let notices = notices(values, &addresses);
        let query_log: Option<String> = values.optional("query-log");
        let allowed_hosts = rules::join_list(values.text("http-allow-host"));
        Ok(Self {
            folder: data_dir,
            node_id: values.optional("node-id"),
            http_address: addresses.http,
            http_advertised: addresses.http_advertised,
            allow_origin: values.optional("http-allow-origin"),
            allowed_hosts: allowed_hosts.map(str::to_owned).collect(),
            raft_address: addresses.raft,
            raft_advertised: addresses.raft_advertised,
            foreign_keys: values.switch("fk"),
            extensions: rules::extensions(values).map(PathBuf::from).collect(),
            cdc: values.optional("cdc-config"),
            readers_max: Some(size(values.int("db-max-ro-conns"))).filter(|max| *max > 0),
            auto_vacuum_interval: values.span("auto-vacuum-int").if_positive(),
            auto_optimize_interval: values.span("auto-optimize-int").if_positive(),
            raft_log_level: level(values.text("raft-log-level")),
            checkpoint: checkpoint_policy(values),
            raft: RaftTimes {
                heartbeat: nonzero_time(values, "raft-heartbeat-timeout"),
                election: nonzero_time(values, "raft-election-timeout"),
                apply: values.span("raft-apply-timeout").if_positive(),
            },
            cluster,
            queue: queue(values),
            backup: BackupLimits {
                wal_bytes_max: values.count("backup-wal-max"),
                age_max: values.span("backup-age-max").if_positive(),
                free_bytes_min: values.count("backup-free-min"),
            },
            limits: ClientLimits::new(values),
            scrub: Scrub {
                interval: values.span("scrub-interval").if_positive(),
                rate: values.limit("scrub-rate"),
            },
            otlp: Otlp::new(values),
            disk: DiskLimits {
                free_bytes_min: values.count("disk-free-min"),
                reserve_bytes: values.count("disk-reserve"),
            },
            users: Users {
                file: values.optional("auth"),
                join_as: values.optional("join-as"),
                join_password: values.optional("join-password-file"),
            },
            http_tls: Tls::for_listener("http", values),
            node_tls: Tls {
                trusts_any_server: values.switch("node-no-verify"),
                server_name: values.optional("node-verify-server-name"),
                ..Tls::for_listener("node", values)
            },
            auto_backup: values.optional("auto-backup"),
            auto_restore: values.optional("auto-restore"),
            notices,
            socket: SocketFlags::new(values)?,
            named: named::named_values(values),
            memory_bytes_max: values.limit("memory-max"),
            has_connection_limit: values.is_given("http-max-conns"),
            priority: u32::try_from(values.int("raft-priority")).unwrap_or(u32::MAX),
            query_log: query_log.as_deref().map(QueryLogConfig::read).transpose()?,
            queue_retries: u64::try_from(values.int("write-queue-retry")).ok(),
            cdc_as: values.optional("cdc-as"),
        })
    }
}

fn queue(values: &FlagValues) -> Queue {
    Queue {
        capacity: size(values.int("write-queue-capacity")),
        batch_size: size(values.int("write-queue-batch-size")),
        timeout: values.span("write-queue-timeout").or_zero(),
        transaction: values.switch("write-queue-tx"),
    }
}

fn checkpoint_policy(values: &FlagValues) -> CheckpointPolicy {
    let usual_entries = || FlagValues::default().count("raft-snap");
    CheckpointPolicy {
        entries_max: values.limit("raft-snap").unwrap_or_else(usual_entries),
        wal_bytes_max: values.limit("raft-snap-wal-size"),
        interval: nonzero_time(values, "raft-snap-int"),
    }
}

fn cluster(values: &FlagValues, secret: Option<Secret>) -> ClusterConfig {
    let join = rules::join_list(values.text("join"));
    ClusterConfig {
        join: join.filter_map(|text| text.parse().ok()).collect(),
        discovery: DiscoveryConfig::new(values),
        join_urls: rules::join_urls(values).map(str::to_owned).collect(),
        waits_for_names: values.changed().all(|flag| flag.0 != "join-attempts"),
        join_attempts: u32::try_from(values.int("join-attempts")).unwrap_or(u32::MAX),
        join_interval: values.span("join-interval").or_zero(),
        bootstrap_expect: size(discovery::bootstrap_expect(values)),
        bootstrap_expect_timeout: values.span("bootstrap-expect-timeout").if_positive(),
        is_voter: !values.switch("raft-non-voter"),
        steps_down_on_stop: values.switch("raft-shutdown-stepdown"),
        stops_when_removed: values.switch("raft-remove-shutdown"),
        leaves_on_stop: values.switch("raft-cluster-remove-shutdown"),
        reap_voters_after: values.span("raft-reap-node-timeout").if_positive(),
        reap_replicas_after: values.span("raft-reap-read-only-node-timeout").if_positive(),
        connect_timeout: nonzero_time(values, "cluster-connect-timeout"),
        secret,
        allows_cleartext: values.switch("allow-cleartext"),
    }
}

/// The value of a flag for which 0 means its default.
fn nonzero_time(values: &FlagValues, name: &str) -> Duration {
    values.span(name).if_positive().unwrap_or_else(|| FlagValues::default().span(name).or_zero())
}

/// Converts a validated number. Negative values mean "none" and become 0.
fn size(number: i64) -> usize {
    usize::try_from(number).unwrap_or(0)
}

/// Parses a log level. As in rqlite, unknown names mean the default.
fn level(name: &str) -> LevelFilter {
    match name {
        "ERROR" => LevelFilter::Error,
        "INFO" => LevelFilter::Info,
        "DEBUG" => LevelFilter::Debug,
        _ => LevelFilter::Warn,
    }
}

fn notices(values: &FlagValues, addresses: &rules::Addresses) -> Vec<String> {
    unused_flags(values).into_iter().chain(security::exposure_warnings(values, addresses)).collect()
}

/// Returns a warning for each given value that has no effect.
pub(crate) fn unused_flags(values: &FlagValues) -> Vec<String> {
    let without_effect = values
        .changed()
        .filter_map(|flag| Some(format!("-{} has no effect: {}", flag.0, flag.ignored_reason()?)));
    let urls = rules::join_urls(values)
        .map(|url| format!("-join {url} names no node: give a Raft address, such as host:4002"));
    without_effect.chain(urls).chain(discovery::notices(values)).collect()
}
