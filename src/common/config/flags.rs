//! The table of `quorlited` flags, with their types, defaults and help texts.
//!
//! The parser, the help text and the manual's page of flags are all driven by this table. 73 of the
//! flags are rqlite's, so that its command lines work unchanged. Of those, only
//! `-write-queue-retry`, `-raft-snap-int` and `-node-max-request-size` have other defaults.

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
                Some("reads are confirmed by a quorum, and a leader without one steps down")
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
            Flag(
                "node-id",
                Text(""),
                "Unique ID of this node, which can never change; defaults to -raft-adv-addr",
            ),
            Flag("http-addr", Text("localhost:4001"), "Address on which the HTTP API listens"),
            Flag(
                "http-adv-addr",
                Text(""),
                "HTTP address advertised to clients and other nodes; defaults to -http-addr",
            ),
            Flag(
                "http-socket",
                Text(""),
                "Path of a Unix socket on which the HTTP API also listens",
            ),
            Flag("http-socket-mode", Text("660"), "File mode of the Unix socket, in octal"),
            Flag(
                "http-socket-user",
                Text(""),
                "User that clients of the Unix socket act as if they send no credentials",
            ),
            Flag(
                "raft-addr",
                Text("localhost:4002"),
                "Address on which this node listens for other nodes",
            ),
            Flag(
                "raft-adv-addr",
                Text(""),
                "Raft address advertised to other nodes; defaults to -raft-addr",
            ),
            Flag(
                "raft-log-level",
                Text("WARN"),
                "Minimum level of Raft log messages: ERROR, WARN, INFO or DEBUG",
            ),
            Flag("version", Switch(false), "Print version information and exit"),
        ],
    },
    FlagGroup {
        title: "SQL",
        page: Some("compatibility"),
        flags: &[
            Flag("fk", Switch(false), "Enforce foreign keys"),
            Flag(
                "recursive-triggers",
                Switch(false),
                "Enable PRAGMA recursive_triggers for all statements",
            ),
            Flag(
                "auto-vacuum-int",
                Span("0s"),
                "Interval between automatic VACUUMs; 0 disables them",
            ),
            Flag(
                "auto-optimize-int",
                Span("24h"),
                "Interval between automatic runs of PRAGMA optimize; 0 disables them",
            ),
        ],
    },
    FlagGroup {
        title: "Joining and leaving a cluster",
        page: Some("cluster"),
        flags: &[
            Flag("join", Text(""), "Comma-separated Raft addresses of nodes to join"),
            Flag("join-attempts", Int(5), "Number of join attempts per address"),
            Flag("join-interval", Span("3s"), "Delay between join attempts"),
            Flag(
                "bootstrap-expect",
                Int(0),
                "Number of nodes required to form a new cluster; with 1, this node forms it alone",
            ),
            Flag(
                "bootstrap-expect-timeout",
                Span("120s"),
                "Maximum time to wait for the -bootstrap-expect nodes; 0 means no limit",
            ),
            Flag("raft-non-voter", Switch(false), "Join as a non-voting read replica"),
            Flag(
                "raft-priority",
                Int(1),
                "Preference for this node as leader. The voter with the highest priority leads, \
                 and one with 0 leads only if no other can",
            ),
            Flag(
                "raft-shutdown-stepdown",
                Switch(true),
                "Transfer leadership before shutting down",
            ),
            Flag(
                "raft-remove-shutdown",
                Switch(false),
                "Shut down if this node is removed from the cluster",
            ),
            Flag(
                "raft-cluster-remove-shutdown",
                Switch(false),
                "Remove this node from the cluster when it shuts down",
            ),
            Flag(
                "raft-reap-node-timeout",
                Span("0h"),
                "Time after which an unreachable voter is removed from the cluster; 0 means never",
            ),
            Flag(
                "raft-reap-read-only-node-timeout",
                Span("0h"),
                "Time after which an unreachable read replica is removed from the cluster; 0 means \
                 never",
            ),
        ],
    },
    FlagGroup {
        title: "Discovery",
        page: Some("cluster"),
        flags: &[
            Flag(
                "disco-mode",
                Text(""),
                "Method of discovering other nodes: lan, dns, dns-srv, consul-kv or etcd-kv",
            ),
            Flag("disco-key", Text("rqlite"), "Key prefix in the discovery service"),
            Flag(
                "disco-config",
                Text(""),
                "Discovery configuration, as JSON or as the path of a JSON file",
            ),
        ],
    },
    FlagGroup {
        title: "Raft timeouts",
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
                "Maximum time that a write waits while the node cannot apply log entries; 0 means \
                 no limit",
            ),
            Flag(
                "cluster-connect-timeout",
                Span("30s"),
                "Maximum time to wait for another node to respond",
            ),
        ],
    },
    FlagGroup {
        title: "Backups",
        page: Some("backups"),
        flags: &[
            Flag(
                "auto-backup",
                File,
                "Target for scheduled backups, as a URL or a JSON configuration file",
            ),
            Flag(
                "auto-restore",
                File,
                "Backup to restore at the first start, as a URL or a JSON configuration file",
            ),
            Flag(
                "history-no-parameters",
                Switch(false),
                "Omit statement parameters from the Raft log and the archived log",
            ),
            Flag("backup-max", Count(16), "Maximum number of concurrent backup downloads"),
            Flag(
                "backup-wal-max",
                Bytes(1 << 30),
                "WAL size at which the oldest running backup is aborted",
            ),
            Flag(
                "backup-age-max",
                Span("1h"),
                "Time after which a running backup is aborted; 0 means no limit",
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
        page: Some("api"),
        flags: &[
            Flag(
                "cdc-config",
                Text(""),
                "Endpoint URL or JSON configuration file for change data capture (CDC)",
            ),
            Flag(
                "cdc-as",
                Text(""),
                "User in the -auth file to authenticate as for CDC requests to other nodes",
            ),
        ],
    },
    FlagGroup {
        title: "Extensions",
        page: Some("flags"),
        flags: &[Flag(
            "extensions-path",
            Text(""),
            "Comma-separated SQLite extensions to load: files, directories or archives",
        )],
    },
    FlagGroup {
        title: "Users and HTTPS",
        page: Some("users"),
        flags: &[
            Flag("auth", File, "JSON file of users, passwords and permissions"),
            Flag(
                "http-allow-origin",
                Text(""),
                "Value of the Access-Control-Allow-Origin header, for CORS",
            ),
            Flag(
                "http-allow-host",
                Text(""),
                "Comma-separated additional names to accept in the Host header, or * for any. The \
                 header is checked unless -auth or -http-cert is set. After init or join, these \
                 names are also added to the certificate",
            ),
            Flag("http-cert", File, "HTTPS certificate"),
            Flag("http-key", File, "HTTPS private key"),
            Flag("http-ca-cert", File, "CA certificate for verifying HTTPS clients"),
            Flag("http-verify-client", Switch(false), "Require certificates from HTTPS clients"),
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
            Flag("join-as", Text(""), "User to authenticate as when joining"),
            Flag("join-password-file", File, "File with the password of the -join-as user"),
            Flag("allow-cleartext", Switch(false), "Send secrets to other nodes without TLS"),
            Flag("node-cert", File, "Certificate for TLS between nodes"),
            Flag("node-key", File, "Private key for TLS between nodes"),
            Flag("node-ca-cert", File, "CA certificate for verifying other nodes"),
            Flag("node-no-verify", Switch(false), "Do not verify the certificates of other nodes"),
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
                "Limit on the resident memory of the process, which also caps the limits below; 0 \
                 means three quarters of the machine's memory, cgroup limit or ulimit",
            ),
            Flag("http-max-conns", Count(1024), "Maximum number of concurrent client connections"),
            Flag(
                "http-max-conns-per-addr",
                Count(768),
                "Maximum number of connections from one client address",
            ),
            Flag("http-max-body", Bytes(256 << 20), "Maximum size of an SQL request body"),
            Flag(
                "http-max-bodies",
                Bytes(0),
                "Maximum total size of concurrent SQL request bodies; 0 derives it from \
                 -memory-max",
            ),
            Flag(
                "http-max-statements",
                Count(1_000_000),
                "Maximum number of statements in a request",
            ),
            Flag(
                "node-max-request-size",
                Int(0),
                "Maximum bytes in the body of a request that another node forwards, or that is \
                 queued; 0 means no limit",
            ),
            Flag(
                "db-max-ro-conns",
                Int(256),
                "Maximum number of SQLite read connections; 0 means no limit",
            ),
            Flag(
                "db-query-timeout",
                Span("10m"),
                "Time limit for a read statement; 0 means no limit",
            ),
            Flag(
                "db-write-timeout",
                Span("0s"),
                "Approximate time limit for a write statement, counted in SQLite instructions; 0 \
                 selects the built-in limit of several minutes",
            ),
            Flag(
                "tx-idle-timeout",
                Span("10m"),
                "Idle time after which an open transaction is rolled back or a temporary table is \
                 dropped; 0 means no limit",
            ),
            Flag(
                "tx-blocking-idle-timeout",
                Span("5s"),
                "Maximum time that a transaction may be idle while it blocks another write; 0 \
                 means no limit",
            ),
            Flag(
                "tx-blocking-timeout",
                Span("20s"),
                "Maximum time that a transaction may block other writes, after which it can only \
                 commit or roll back; 0 means no limit",
            ),
            Flag(
                "db-max-result",
                Bytes(0),
                "Maximum result size of a read statement; 0 means no limit",
            ),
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
                "Disk space reserved for recovering from a full disk; 0 reserves none",
            ),
            Flag(
                "scrub-interval",
                Span("168h"),
                "Interval between scrubs, which check the database for corruption; 0 disables them",
            ),
            Flag(
                "scrub-rate",
                Bytes(8 << 20),
                "Maximum bytes per second that a scrub reads; 0 means no limit",
            ),
            Flag(
                "raft-snap",
                Count(8192),
                "Number of log entries that triggers a checkpoint; 0 selects the default",
            ),
            Flag(
                "raft-snap-wal-size",
                Bytes(4 << 20),
                "WAL size that triggers a checkpoint; 0 disables this trigger",
            ),
            Flag("raft-snap-int", Span("10s"), "How often to check whether a checkpoint is due"),
        ],
    },
    FlagGroup {
        title: "Queued writes",
        page: Some("api"),
        flags: &[
            Flag(
                "write-queue-capacity",
                Int(1024),
                "Number of requests that the write queue holds before clients must wait",
            ),
            Flag("write-queue-batch-size", Int(128), "Number of queued statements per batch"),
            Flag(
                "write-queue-timeout",
                Span("50ms"),
                "Maximum time to wait for a batch of queued writes to fill",
            ),
            Flag(
                "write-queue-tx",
                Switch(false),
                "Run each batch of queued writes in a transaction",
            ),
            Flag(
                "write-queue-retry",
                Int(-1),
                "Number of retries before a batch is dropped; -1 means no limit",
            ),
        ],
    },
    FlagGroup {
        title: "Slow statements",
        page: Some("operations"),
        flags: &[Flag(
            "query-log",
            Text(""),
            "Log slow statements. The value is a minimum duration such as 200ms, the word stderr \
             to log all statements, or a JSON configuration file",
        )],
    },
    FlagGroup {
        title: "OpenTelemetry",
        page: Some("monitoring"),
        flags: &[
            Flag(
                "otlp-endpoint",
                Text(""),
                "Address (host:port) of an OpenTelemetry collector, using gRPC or HTTP",
            ),
            Flag("otlp-interval", Span("30s"), "Interval between metric exports"),
            Flag("otlp-insecure", Switch(false), "Export metrics without TLS"),
            Flag("otlp-no-verify", Switch(false), "Do not verify the collector's certificate"),
            Flag("otlp-ca-cert", File, "CA certificate for verifying the collector"),
            Flag("otlp-cert", File, "Client certificate to present to the collector"),
            Flag("otlp-key", File, "Private key for -otlp-cert"),
        ],
    },
    FlagGroup {
        title: "Accepted for compatibility with rqlite",
        page: Some("compatibility"),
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
        assert_eq!(names.len(), 73 + 31, "flags");
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), 73 + 31, "no name twice");
    }
}
