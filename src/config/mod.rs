//! Turns the server's command line into a validated [`Config`].
//!
//! Other modules never see flags. In a `Config`, addresses are parsed but not resolved, "0 means
//! off" is an `Option`, and every value is in range. The only I/O in parsing is checking paths and
//! reading the cluster secret.

mod address;
mod arguments;
mod discovery;
mod disk;
pub(crate) mod extras;
mod flags;
mod help;
mod limits;
pub mod logging;
mod otlp;
pub(crate) mod remembered;
mod rules;
mod scrub;
mod secret;
mod security;
#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use log::LevelFilter;

pub use address::{Address, InvalidAddress};
use arguments::{Arguments, Values};
pub use discovery::{DiscoveryConfig, DiscoveryMode};
pub use disk::DiskLimits;
pub use limits::ClientLimits;
pub use otlp::Otlp;
pub use scrub::Scrub;
pub use secret::{Also, Secret};
pub use security::{Identity, Tls, Users};

use crate::duration::Span;
use crate::manual;

/// Raft log level used when `-raft-log-level` is not recognized.
const LOG_LEVEL: LevelFilter = LevelFilter::Warn;

/// Heartbeat or election timeout used when its flag is 0.
const PROTOCOL_TIMEOUT: Duration = Duration::from_secs(1);

/// Used when `-cluster-connect-timeout` is 0.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// Used when `-raft-snap` is 0.
const CHECKPOINT_ENTRIES: u64 = 8192;

/// Used when `-raft-snap-int` is 0.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(10);

/// The action that the command line requests.
#[derive(Debug)]
pub enum Parsed {
    /// Run a node.
    Start(Box<Config>),
    /// Print the Raft log of a stopped node: `quorlited log DIR [--json]`.
    Log {
        /// The node's data directory.
        folder: PathBuf,
        /// Print one JSON object per line.
        json: bool,
    },
    /// Set a stopped node's data aside: `quorlited forget DIR`.
    Forget {
        /// The node's data directory.
        folder: PathBuf,
    },
    /// Export a stopped node's data to a new SQLite file: `quorlited rescue DIR FILE`.
    Rescue {
        /// The node's data directory.
        folder: PathBuf,
        /// The new file.
        file: PathBuf,
    },
    /// Print this text on stderr and exit with 0.
    Help(String),
    /// Print this text on standard output and exit with 0: `quorlited help [TOPIC]`.
    Manual(String),
    /// Print the version on stderr and exit with 0.
    Version,
}

/// A command-line error.
#[derive(Debug)]
pub struct Failure {
    /// The process's exit code.
    pub code: u8,
    /// The message for stderr, sometimes followed by the usage text.
    pub text: String,
}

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
    /// Files, folders and archives with SQLite extensions.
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
    /// Items of `-join` such as `http://host`. They name no node, but rqlite starts with them.
    pub join_urls: Vec<String>,
    /// The service that finds the other nodes, if any.
    pub discovery: Option<DiscoveryConfig>,
    /// Attempts to join, for each address; at least 1.
    pub join_attempts: u32,
    /// The attempts to join begin only when one of the names resolves.
    pub waits_for_names: bool,
    /// Time between join attempts.
    pub join_interval: Duration,
    /// Number of nodes to wait for before bootstrapping; 0 means no waiting.
    pub bootstrap_expect: usize,
    /// Timeout for bootstrapping; `None` is no limit.
    pub bootstrap_expect_timeout: Option<Duration>,
    /// Whether this node joins as a voter.
    pub is_voter: bool,
    /// Hand over leadership before stopping.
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

impl Config {
    /// Parses the arguments, excluding the program name.
    pub fn from_arguments(
        arguments: impl IntoIterator<Item = OsString>,
    ) -> Result<Parsed, Failure> {
        let given: Vec<OsString> = arguments.into_iter().collect();
        // A lone "log" is a data directory of that name.
        if given.len() > 1 && given[0] == "log" {
            return read_log_command(&given[1..]);
        }
        if let [word, folder] = given.as_slice()
            && word == "forget"
            && !folder.as_encoded_bytes().starts_with(b"-")
        {
            return Ok(Parsed::Forget { folder: absolute(folder)? });
        }
        if given.len() > 1 && given[0] == "rescue" {
            return read_rescue_command(&given[1..]);
        }
        // An existing data directory may be named "help".
        let is_data = given.len() == 1 && Path::new("help/identity").exists();
        if given.first().is_some_and(|word| word == "help") && !is_data {
            return read_help_command(&given[1..]);
        }
        let arguments = Arguments::read(given.into_iter())?;
        if arguments.wants_help {
            return Ok(Parsed::Help(help::usage()));
        }
        if arguments.values.switch("version") {
            return Ok(Parsed::Version);
        }
        let folder = data_directory(&arguments.rest)?;
        let values = &arguments.values;
        let addresses = rules::check(values).map_err(|text| fatal(&text))?;
        let secret = match values.text("cluster-secret") {
            "" => None,
            path => {
                let secret = Secret::read(Path::new(path), values.text("cluster-secret-also"));
                Some(secret.map_err(|text| fatal(&text))?)
            }
        };
        let cluster = cluster(values, secret);
        Ok(Parsed::Start(Box::new(Config::new(folder, addresses, cluster, values))))
    }

    fn new(
        folder: PathBuf,
        addresses: rules::Addresses,
        cluster: ClusterConfig,
        values: &Values,
    ) -> Config {
        let text = |name| Some(values.text(name)).filter(|text| !text.is_empty());
        let notices = notices(values, &addresses);
        Config {
            folder,
            node_id: text("node-id").map(str::to_owned),
            http_address: addresses.http,
            http_advertised: addresses.http_advertised,
            allow_origin: text("http-allow-origin").map(str::to_owned),
            allowed_hosts: rules::join_list(values.text("http-allow-host"))
                .map(str::to_owned)
                .collect(),
            raft_address: addresses.raft,
            raft_advertised: addresses.raft_advertised,
            foreign_keys: values.switch("fk"),
            extensions: rules::extensions(values).map(PathBuf::from).collect(),
            cdc: text("cdc-config").map(str::to_owned),
            readers_max: Some(size(values.whole("db-max-ro-conns"))).filter(|max| *max > 0),
            auto_vacuum_interval: values.span("auto-vacuum-int").if_positive(),
            auto_optimize_interval: values.span("auto-optimize-int").if_positive(),
            raft_log_level: level(values.text("raft-log-level")),
            checkpoint: CheckpointPolicy {
                entries_max: Some(values.count("raft-snap"))
                    .filter(|count| *count > 0)
                    .unwrap_or(CHECKPOINT_ENTRIES),
                wal_bytes_max: Some(values.count("raft-snap-wal-size")).filter(|max| *max > 0),
                interval: values.span("raft-snap-int").if_positive().unwrap_or(CHECKPOINT_INTERVAL),
            },
            raft: RaftTimes {
                heartbeat: protocol_timeout(values.span("raft-heartbeat-timeout")),
                election: protocol_timeout(values.span("raft-election-timeout")),
                apply: values.span("raft-apply-timeout").if_positive(),
            },
            cluster,
            queue: Queue {
                capacity: size(values.whole("write-queue-capacity")),
                batch_size: size(values.whole("write-queue-batch-size")),
                timeout: values.span("write-queue-timeout").or_zero(),
                transaction: values.switch("write-queue-tx"),
            },
            backup: BackupLimits {
                wal_bytes_max: values.count("backup-wal-max"),
                age_max: values.span("backup-age-max").if_positive(),
                free_bytes_min: values.count("backup-free-min"),
            },
            limits: ClientLimits::new(values),
            scrub: Scrub::new(values),
            otlp: Otlp::new(values),
            disk: DiskLimits::new(values),
            users: Users::new(values),
            http_tls: Tls::of_clients(values),
            node_tls: Tls::of_nodes(values),
            auto_backup: security::path(values, "auto-backup"),
            auto_restore: security::path(values, "auto-restore"),
            notices,
        }
    }
}

fn cluster(values: &Values, secret: Option<Secret>) -> ClusterConfig {
    let join = rules::join_list(values.text("join"));
    ClusterConfig {
        join: join.filter_map(|text| text.parse().ok()).collect(),
        discovery: DiscoveryConfig::new(values),
        join_urls: rules::join_urls(values).map(str::to_owned).collect(),
        waits_for_names: values.changed().all(|flag| flag.0 != "join-attempts"),
        join_attempts: u32::try_from(values.whole("join-attempts")).unwrap_or(u32::MAX),
        join_interval: values.span("join-interval").or_zero(),
        bootstrap_expect: size(discovery::bootstrap_expect(values)),
        bootstrap_expect_timeout: values.span("bootstrap-expect-timeout").if_positive(),
        is_voter: !values.switch("raft-non-voter"),
        steps_down_on_stop: values.switch("raft-shutdown-stepdown"),
        stops_when_removed: values.switch("raft-remove-shutdown"),
        leaves_on_stop: values.switch("raft-cluster-remove-shutdown"),
        reap_voters_after: values.span("raft-reap-node-timeout").if_positive(),
        reap_replicas_after: values.span("raft-reap-read-only-node-timeout").if_positive(),
        connect_timeout: values
            .span("cluster-connect-timeout")
            .if_positive()
            .unwrap_or(CONNECT_TIMEOUT),
        secret,
    }
}

fn protocol_timeout(span: Span) -> Duration {
    span.if_positive().unwrap_or(PROTOCOL_TIMEOUT)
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
        _ => LOG_LEVEL,
    }
}

fn notices(values: &Values, addresses: &rules::Addresses) -> Vec<String> {
    let without_effect = values
        .changed()
        .filter_map(|flag| Some(format!("-{} has no effect: {}", flag.0, flag.why_ignored()?)));
    let urls = rules::join_urls(values)
        .map(|url| format!("-join {url} names no node: give a Raft address, such as host:4002"));
    let unused = without_effect.chain(urls).chain(discovery::notices(values));
    unused.chain(security::gaps(values, addresses)).collect()
}

fn data_directory(rest: &[OsString]) -> Result<PathBuf, Failure> {
    let [folder, more @ ..] = rest else {
        return Err(Failure {
            code: 1,
            text: "failed to parse command-line flags: missing required argument: DataPath \
                   (the data directory; -h shows the usage)\n"
                .to_owned(),
        });
    };
    if !more.is_empty() {
        let more: Vec<_> = more.iter().map(|word| word.to_string_lossy()).collect();
        let hint = if more.iter().any(|word| word.starts_with('-')) {
            ": flags must come before it"
        } else {
            ""
        };
        return Err(fatal(&format!(
            "arguments after data directory ({}) are not accepted ([{}]){hint}",
            folder.display(),
            more.join(" ")
        )));
    }
    if folder.is_empty() {
        return Err(fatal("data directory path is required"));
    }
    let folder = absolute(folder)?;
    if folder.exists() && !folder.is_dir() {
        return Err(fatal(&format!("{} is not a directory", folder.display())));
    }
    Ok(folder)
}

fn read_log_command(given: &[OsString]) -> Result<Parsed, Failure> {
    let (flags, folders): (Vec<_>, Vec<_>) =
        given.iter().partition(|word| word.as_encoded_bytes().starts_with(b"-"));
    let mut json = false;
    for flag in flags {
        match flag.to_str() {
            Some("--json" | "-json") => json = true,
            Some("-h" | "-help" | "--help") => return Ok(Parsed::Help(help::usage())),
            _ => return Err(log_misuse(&format!("unknown option {}", flag.display()))),
        }
    }
    match folders.as_slice() {
        [folder] => Ok(Parsed::Log { folder: absolute(folder)?, json }),
        _ => Err(log_misuse("exactly one data directory is expected")),
    }
}

fn read_rescue_command(given: &[OsString]) -> Result<Parsed, Failure> {
    let is_path = |word: &OsString| !word.is_empty() && !word.as_encoded_bytes().starts_with(b"-");
    match given {
        [word] if matches!(word.to_str(), Some("-h" | "-help" | "--help")) => {
            Ok(Parsed::Help(help::usage()))
        }
        [folder, file] if is_path(folder) && is_path(file) => {
            Ok(Parsed::Rescue { folder: absolute(folder)?, file: absolute(file)? })
        }
        _ => {
            let text = "a data directory and the name of a new file are expected\n\
                        Usage: quorlited rescue DIR FILE\n";
            Err(Failure { code: 2, text: text.to_owned() })
        }
    }
}

fn read_help_command(topics: &[OsString]) -> Result<Parsed, Failure> {
    match topics {
        [] => Ok(Parsed::Manual(help::usage_and_topics())),
        [topic] => match topic.to_str().and_then(manual::find) {
            Some(page) => Ok(Parsed::Manual(page.text.to_owned())),
            None => Err(Failure { code: 2, text: help::no_such_page(&topic.to_string_lossy()) }),
        },
        _ => Err(Failure { code: 2, text: "Usage: quorlited help [TOPIC]\n".to_owned() }),
    }
}

fn log_misuse(what: &str) -> Failure {
    Failure { code: 2, text: format!("{what}\nUsage: quorlited log DIR [--json]\n") }
}

fn absolute(folder: &OsString) -> Result<PathBuf, Failure> {
    std::path::absolute(Path::new(folder))
        .map_err(|error| fatal(&format!("cannot make {} absolute: {error}", folder.display())))
}

fn fatal(text: &str) -> Failure {
    Failure { code: 1, text: format!("fatal: {text}\n") }
}
