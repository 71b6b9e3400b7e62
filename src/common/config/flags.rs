//! The table of `quorlited` flags, with their types, defaults and help texts.
//!
//! The parser, the help text and the manual's page of flags are all driven by this table. 72 of the
//! flags are rqlite's, so that its command lines work unchanged. Of those, only
//! `-write-queue-retry` has a different default.

use FlagKind::{Bytes, Count, File, Int, Span, Switch, Text};

/// A flag's type and default.
#[derive(Clone, Copy, Debug)]
pub(super) enum FlagKind {
    /// A boolean. The bare flag means true.
    Switch(bool),
    /// A signed integer.
    Int(i64),
    /// An unsigned integer.
    Count(u64),
    /// A number of bytes; may end in K, M, G or T (powers of 1024).
    Bytes(u64),
    /// A Go duration.
    Span(&'static str),
    /// Any text.
    Text(&'static str),
    /// The path of a file that must exist.
    File,
}

/// A flag's name without the dash, its type and its help text.
pub(super) struct Flag(pub(super) &'static str, pub(super) FlagKind, pub(super) &'static str);

impl Flag {
    /// If the flag is accepted but has no effect, returns the reason, which is logged at startup.
    pub(super) fn ignored_reason(&self) -> Option<&'static str> {
        match self.0 {
            "raft-leader-lease-timeout" => {
                Some("a quorum confirms reads, and a leader without a quorum steps down")
            }
            "raft-commit-timeout" => Some("commits are announced at once"),
            "compress-snap-transport" => Some("snapshots are sent uncompressed"),
            "cpu-profile" | "mem-profile" | "trace-profile" | "http-pprof" => {
                Some("quorlited writes no profiles; use perf record -g -p PID")
            }
            _ => None,
        }
    }
}

/// Flags that the help and the manual show under one heading.
pub(super) struct FlagGroup {
    pub(super) title: &'static str,
    /// The page of the manual that explains them.
    pub(super) page: Option<&'static str>,
    pub(super) flags: &'static [Flag],
}

/// Returns all flags in table order.
pub(super) fn all() -> impl Iterator<Item = &'static Flag> {
    FLAG_GROUPS.iter().flat_map(|topic| topic.flags)
}

pub(super) const FLAG_GROUPS: &[FlagGroup] = &[
    FlagGroup {
        title: "The node",
        page: None,
        flags: &[
            Flag("node-id", Text(""), "Permanent ID of this node; defaults to -raft-adv-addr"),
            Flag("http-addr", Text("localhost:4001"), "Address the HTTP API binds to"),
            Flag("http-adv-addr", Text(""), "Advertised HTTP address; defaults to -http-addr"),
            Flag("http-socket", Text(""), "Path of a Unix socket that serves the HTTP API too"),
            Flag("http-socket-mode", Text("660"), "File mode of that socket, in octal"),
            Flag("http-socket-user", Text(""), "User that its clients are, unless they log in"),
            Flag("raft-addr", Text("localhost:4002"), "Address the Raft listener binds to"),
            Flag("raft-adv-addr", Text(""), "Advertised Raft address; defaults to -raft-addr"),
            Flag(
                "raft-log-level",
                Text("WARN"),
                "Level of Raft log lines: ERROR, WARN, INFO, DEBUG",
            ),
            Flag("version", Switch(false), "Print version information and exit"),
        ],
    },
    FlagGroup {
        title: "SQL",
        page: Some("sqlite"),
        flags: &[
            Flag("fk", Switch(false), "Enforce foreign keys"),
            Flag(
                "recursive-triggers",
                Switch(false),
                "Turn PRAGMA recursive_triggers on for all SQL",
            ),
            Flag("auto-vacuum-int", Span("0s"), "Time between automatic VACUUMs; 0: never"),
            Flag("auto-optimize-int", Span("24h"), "Time between PRAGMA optimize runs; 0: never"),
        ],
    },
    FlagGroup {
        title: "Joining and leaving a cluster",
        page: Some("cluster"),
        flags: &[
            Flag("join", Text(""), "Comma-separated Raft addresses of nodes to join"),
            Flag("join-attempts", Int(5), "Number of join attempts per address"),
            Flag("join-interval", Span("3s"), "Time between attempts to join"),
            Flag(
                "bootstrap-expect",
                Int(0),
                "Nodes needed to form a new cluster; 1: this node alone",
            ),
            Flag(
                "bootstrap-expect-timeout",
                Span("120s"),
                "Maximum wait for the -bootstrap-expect nodes; 0: no limit",
            ),
            Flag("raft-non-voter", Switch(false), "Join as a non-voting read replica"),
            Flag(
                "raft-priority",
                Int(1),
                "The voter with the highest leads; 0: only if no other can",
            ),
            Flag("raft-shutdown-stepdown", Switch(true), "Hand over leadership before stopping"),
            Flag("raft-remove-shutdown", Switch(false), "Stop when removed from the cluster"),
            Flag("raft-cluster-remove-shutdown", Switch(false), "Leave the cluster when stopping"),
            Flag(
                "raft-reap-node-timeout",
                Span("0h"),
                "Time until an unreachable voter is removed; 0: never",
            ),
            Flag(
                "raft-reap-read-only-node-timeout",
                Span("0h"),
                "Time until an unreachable read replica is removed; 0: never",
            ),
        ],
    },
    FlagGroup {
        title: "Discovery",
        page: Some("discovery"),
        flags: &[
            Flag("disco-mode", Text(""), "Find nodes by lan, dns, dns-srv, consul-kv or etcd-kv"),
            Flag("disco-key", Text("rqlite"), "Prefix of keys in the discovery service"),
            Flag("disco-config", Text(""), "Settings of discovery: JSON, or a file with it"),
        ],
    },
    FlagGroup {
        title: "Timeouts of Raft",
        page: None,
        flags: &[
            Flag(
                "raft-heartbeat-timeout",
                Span("1s"),
                "Time without leader contact before a voter starts an election. The larger of \
                 this and -raft-election-timeout applies; heartbeats are sent ten times as often, \
                 and about twice as often in an idle cluster",
            ),
            Flag(
                "raft-election-timeout",
                Span("1s"),
                "Time before a failed election is retried. The larger of this and \
                 -raft-heartbeat-timeout applies",
            ),
            Flag(
                "raft-apply-timeout",
                Span("10s"),
                "Time a write waits while the node cannot apply entries; 0: no limit",
            ),
            Flag("cluster-connect-timeout", Span("30s"), "Timeout for another node to respond"),
        ],
    },
    FlagGroup {
        title: "Backups",
        page: Some("targets"),
        flags: &[
            Flag("auto-backup", File, "URL or JSON file for automatic backups"),
            Flag("auto-restore", File, "URL or JSON file for restoring a backup at first start"),
            Flag(
                "history-no-parameters",
                Switch(false),
                "Keep no parameters of statements in the log and the archive",
            ),
            Flag("backup-max", Count(16), "Maximum concurrent backup downloads"),
            Flag(
                "backup-wal-max",
                Bytes(1 << 30),
                "WAL size at which the oldest running backup is aborted",
            ),
            Flag(
                "backup-age-max",
                Span("1h"),
                "Time after which a running backup is aborted; 0: no limit",
            ),
            Flag(
                "backup-free-min",
                Bytes(64 << 20),
                "Free disk space below which the oldest running backup is aborted",
            ),
        ],
    },
    FlagGroup {
        title: "Change data capture",
        page: Some("cdc"),
        flags: &[
            Flag("cdc-config", Text(""), "Endpoint or file for change data capture"),
            Flag("cdc-as", Text(""), "User in the -auth file for the calls of CDC between nodes"),
        ],
    },
    FlagGroup {
        title: "Extensions",
        page: Some("extensions"),
        flags: &[Flag(
            "extensions-path",
            Text(""),
            "Comma-separated extensions: files, folders, archives",
        )],
    },
    FlagGroup {
        title: "Users and HTTPS",
        page: Some("users"),
        flags: &[
            Flag("auth", File, "File of users, passwords and permissions"),
            Flag("http-allow-origin", Text(""), "Value of Access-Control-Allow-Origin, if any"),
            Flag(
                "http-allow-host",
                Text(""),
                "Comma-separated extra names accepted in the Host header, which is checked \
                 unless -auth or -http-cert is set; *: any. After init or join, the certificate \
                 gets these names",
            ),
            Flag("http-cert", File, "HTTPS certificate"),
            Flag("http-key", File, "HTTPS private key"),
            Flag("http-ca-cert", File, "CA certificate for verifying HTTPS clients"),
            Flag("http-verify-client", Switch(false), "Require client certificates"),
            Flag(
                "http-verify-common-name",
                Text(""),
                "Common name required in client certificates",
            ),
        ],
    },
    FlagGroup {
        title: "Security between nodes",
        page: Some("users"),
        flags: &[
            Flag("cluster-secret", File, "File with the secret shared by all nodes of the cluster"),
            Flag(
                "cluster-secret-also",
                Text(""),
                "File with a second secret to accept during rotation, or the word none to accept \
                 nodes without a secret",
            ),
            Flag("join-as", Text(""), "User in the -auth file to authenticate as when joining"),
            Flag("node-cert", File, "Certificate for TLS between nodes"),
            Flag("node-key", File, "Private key for TLS between nodes"),
            Flag("node-ca-cert", File, "CA certificate for verifying other nodes"),
            Flag("node-no-verify", Switch(false), "Do not check certificates of other nodes"),
            Flag(
                "node-verify-client",
                Switch(false),
                "Require client certificates from other nodes",
            ),
            Flag(
                "node-verify-server-name",
                Text(""),
                "Host name required in other nodes' server certificates",
            ),
            Flag(
                "node-verify-common-name",
                Text(""),
                "Common name required in other nodes' client certificates",
            ),
        ],
    },
    FlagGroup {
        title: "Memory and limits",
        page: Some("operations"),
        flags: &[
            Flag(
                "memory-max",
                Bytes(0),
                "Peak resident memory of the process, which also bounds the limits below; \
                 0: three quarters of the machine's memory, cgroup limit or ulimit",
            ),
            Flag("http-max-conns", Count(1024), "Maximum concurrent client connections"),
            Flag("http-max-conns-per-addr", Count(768), "Maximum connections per client address"),
            Flag("http-max-body", Bytes(256 << 20), "Maximum size of an SQL request body"),
            Flag(
                "http-max-bodies",
                Bytes(0),
                "Maximum total size of concurrent SQL request bodies; 0: as -memory-max allows",
            ),
            Flag("http-max-statements", Count(1_000_000), "Maximum statements per request"),
            Flag("db-max-ro-conns", Int(256), "Maximum SQLite read connections; 0: no limit"),
            Flag("db-query-timeout", Span("10m"), "Time limit for a read statement; 0: no limit"),
            Flag(
                "db-write-timeout",
                Span("0s"),
                "Approximate time limit for a write statement, counted in SQLite instructions; \
                 0: the built-in limit of some minutes",
            ),
            Flag(
                "tx-idle-timeout",
                Span("10m"),
                "Time that an open transaction or a temporary table outlives its last request; \
                 0: no limit",
            ),
            Flag(
                "tx-blocking-idle-timeout",
                Span("5s"),
                "Time that a transaction may be idle while another write waits; 0: no limit",
            ),
            Flag(
                "tx-blocking-timeout",
                Span("20s"),
                "Time that other writes wait for one transaction, after which it may only end; \
                 0: no limit",
            ),
            Flag("db-max-result", Bytes(0), "Maximum result size of a read statement; 0: no limit"),
        ],
    },
    FlagGroup {
        title: "Disks and checkpoints",
        page: Some("operations"),
        flags: &[
            Flag(
                "disk-free-min",
                Bytes(super::limits::DEFAULT_BYTES),
                "Free disk space below which writes are rejected",
            ),
            Flag(
                "disk-reserve",
                Bytes(super::limits::DEFAULT_BYTES),
                "Disk space reserved for recovering from a full disk; 0: none",
            ),
            Flag(
                "scrub-interval",
                Span("168h"),
                "Time between scrubs, which check the database for corruption; 0: never",
            ),
            Flag("scrub-rate", Bytes(8 << 20), "Bytes per second that a scrub reads; 0: no limit"),
            Flag("raft-snap", Count(8192), "Log entries that trigger a checkpoint; 0: default"),
            Flag(
                "raft-snap-wal-size",
                Bytes(4 << 20),
                "WAL size that triggers a checkpoint; 0: off",
            ),
            Flag("raft-snap-int", Span("10s"), "Interval of the checks for a due snapshot"),
        ],
    },
    FlagGroup {
        title: "Queued writes",
        page: Some("api"),
        flags: &[
            Flag(
                "write-queue-capacity",
                Int(1024),
                "Requests the write queue holds before clients must wait",
            ),
            Flag("write-queue-batch-size", Int(128), "Queued statements per batch"),
            Flag("write-queue-timeout", Span("50ms"), "Maximum wait for a queued batch to fill"),
            Flag("write-queue-tx", Switch(false), "Write each batch of the queue in a transaction"),
            Flag("write-queue-retry", Int(-1), "Retries before a batch is dropped; -1: no limit"),
        ],
    },
    FlagGroup {
        title: "Slow statements",
        page: Some("operations"),
        flags: &[Flag(
            "query-log",
            Text(""),
            "Log statements: a least duration, stderr for all, or a JSON file",
        )],
    },
    FlagGroup {
        title: "OpenTelemetry",
        page: Some("operations"),
        flags: &[
            Flag("otlp-endpoint", Text(""), "OpenTelemetry collector (gRPC or HTTP), host:port"),
            Flag("otlp-interval", Span("30s"), "Time between exports"),
            Flag("otlp-insecure", Switch(false), "Export without TLS"),
            Flag("otlp-no-verify", Switch(false), "Do not check the collector's certificate"),
            Flag("otlp-ca-cert", File, "CA certificate of the collector"),
            Flag("otlp-cert", File, "Client certificate for the collector"),
            Flag("otlp-key", File, "Private key for the collector"),
        ],
    },
    FlagGroup {
        title: "Accepted for rqlite's command lines",
        page: Some("rqlite"),
        flags: &[
            Flag("raft-leader-lease-timeout", Span("0s"), "Duration of the leader's lease"),
            Flag("raft-commit-timeout", Span("50ms"), "Time before a commit is announced"),
            Flag(
                "compress-snap-transport",
                Switch(false),
                "Compress snapshots sent to other nodes",
            ),
            Flag("cpu-profile", Text(""), "File for a CPU profile"),
            Flag("mem-profile", Text(""), "File for a memory profile"),
            Flag("trace-profile", Text(""), "File for a trace"),
            Flag("http-pprof", Switch(false), "Serve profiles"),
        ],
    },
];

/// Whether the flag's value is the URL of a backup target instead of the path of a targets file.
pub(super) fn is_target_url(name: &str, value: &str) -> bool {
    ["auto-backup", "auto-restore"].contains(&name)
        && crate::common::util::target_url::is_url(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_lists_each_flag_once() {
        let mut names: Vec<_> = all().map(|flag| flag.0).collect();
        assert_eq!(names.len(), 72 + 29, "flags");
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), 72 + 29, "no name twice");
    }
}
