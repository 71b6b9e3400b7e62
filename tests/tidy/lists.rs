//! What the rules allow: layers, restricted words, unsafe code and dependencies.

/// The modules that each top-level module of `src/` may use through `crate::`.
pub(super) const LAYERS: &[(&str, &[&str])] = &[
    ("raft", &[]),
    ("disk", &["os", "stats"]),
    ("storage", &["disk", "memory", "raft", "os", "stats"]),
    ("command", &[]),
    (
        "cdc",
        &[
            "auth", "command", "engine", "fields", "memory", "node", "os", "outbound", "backends",
            "proxy", "stats", "storage", "disk", "text", "tls",
        ],
    ),
    ("extensions", &["engine", "os", "storage", "disk"]),
    ("config", &["duration", "fields", "manual", "os", "size", "text"]),
    ("discovery", &["auth", "config", "fields", "node", "os", "outbound", "proxy", "text", "tls"]),
    ("duration", &[]),
    ("fields", &["duration", "size"]),
    ("findings", &["os"]),
    ("outbound", &["auth", "os", "proxy", "tls"]),
    ("engine", &["command", "encrypt", "memory", "raft", "stats", "storage", "disk", "text", "os"]),
    (
        "revert",
        &[
            "command", "engine", "memory", "node", "os", "raft", "restore", "storage", "disk",
            "text",
        ],
    ),
    ("encrypt", &["text"]),
    (
        "backends",
        &[
            "duration", "fields", "memory", "os", "outbound", "proxy", "stats", "storage", "disk",
            "text", "tls",
        ],
    ),
    (
        "archive",
        &[
            "command", "engine", "duration", "encrypt", "fields", "memory", "os", "restore",
            "backends", "storage", "disk", "core", "driver", "source",
        ],
    ),
    (
        "restore",
        &[
            "auth", "command", "engine", "encrypt", "fields", "os", "backends", "raft", "stats",
            "storage", "disk", "text",
        ],
    ),
    (
        "backup",
        &[
            "archive", "auth", "command", "raft", "config", "engine", "duration", "encrypt",
            "fields", "memory", "os", "outbound", "restore", "backends", "proxy", "tls", "stats",
            "storage", "disk", "text", "core", "driver", "source",
        ],
    ),
    ("core", &["backends", "duration", "engine", "fields", "os", "raft", "restore"]),
    ("driver", &["core", "os", "restore"]),
    ("source", &["backends", "engine", "restore", "storage", "disk", "os"]),
    (
        "cluster",
        &[
            "archive", "auth", "backends", "backup", "command", "config", "duration", "encrypt",
            "engine", "fields", "memory", "node", "os", "raft", "restore", "source", "stats",
            "core", "driver", "storage", "disk", "text", "tls",
        ],
    ),
    ("http", &["memory", "os", "tls"]),
    (
        "transport",
        &["command", "http", "memory", "os", "outbound", "raft", "stats", "storage", "disk", "tls"],
    ),
    (
        "node",
        &[
            "command",
            "engine",
            "duration",
            "memory",
            "raft",
            "stats",
            "storage",
            "disk",
            "text",
            "tls",
            "transport",
            "os",
        ],
    ),
    (
        "api",
        &[
            "auth", "backup", "cdc", "cluster", "command", "engine", "duration", "encrypt", "http",
            "memory", "restore", "revert", "node", "stats", "os", "outbound", "storage", "text",
            "tls",
        ],
    ),
    ("auth", &["memory", "os", "text"]),
    (
        "client",
        &[
            "api",
            "auth",
            "backends",
            "backup",
            "cdc",
            "cluster",
            "command",
            "config",
            "engine",
            "duration",
            "encrypt",
            "extensions",
            "fields",
            "http",
            "manual",
            "memory",
            "os",
            "outbound",
            "restore",
            "revert",
            "proxy",
            "size",
            "storage",
            "disk",
            "text",
            "tls",
        ],
    ),
    ("memory", &["os"]),
    ("os", &[]),
    ("otlp", &["duration", "os", "outbound", "proxy", "stats", "tls"]),
    ("proxy", &[]),
    ("manual", &[]),
    ("migrate", &["auth", "engine", "os", "restore"]),
    ("inspect", &["command", "raft", "storage", "disk"]),
    ("settings", &["duration", "os", "size"]),
    ("size", &[]),
    ("stats", &[]),
    ("text", &[]),
    ("tls", &["os"]),
    ("util", &[]),
];

/// Restricted words, each with the path prefixes in `src/` where it is allowed.
pub(super) const FENCES: [(&str, &[&str]); 18] = [
    // Everything else can get only a shared reference to the state of a backup target.
    ("ArcSwap", &["recovery/driver/mod.rs"]),
    (
        "migrate::",
        &[
            // These open a data directory at startup.
            "engine/files/recovery.rs",
            "engine/files/verify.rs",
            "engine/files/wal_state.rs",
            // These read a backup or a target.
            "client/input/mod.rs",
            "recovery/restore/",
        ],
    ),
    ("rusqlite", &["engine/", "recovery/revert/sql/"]),
    ("libsqlite3_sys", &["engine/"]),
    ("tiny_http", &["common/http/"]),
    (
        "ureq",
        &[
            "api/forward/",
            "recovery/backup/heartbeat.rs",
            "integrations/cdc/",
            "client/connection/",
            "integrations/otlp/",
            "integrations/discovery/web.rs",
            "common/outbound.rs",
            "recovery/backends/",
            "common/proxy.rs",
            "common/tls/",
            "server/setup/",
            "replication/transport/",
        ],
    ),
    ("rustls", &["client/connection/send_failure.rs", "common/tls/"]),
    ("rcgen", &["common/tls/"]),
    ("rustls_native_certs", &["common/tls/"]),
    ("rustls_platform_verifier", &["common/tls/"]),
    ("x509_cert", &["common/tls/"]),
    ("httparse", &["client/bench/", "common/http/"]),
    ("simplelog", &["common/config/logging.rs"]),
    ("sync_all", &["common/disk/", "common/os/fs/", "replication/storage/"]),
    ("sync_data", &["common/disk/", "common/os/fs/", "replication/storage/"]),
    ("println!", &["bin/"]),
    ("eprintln!", &["bin/"]),
    ("SystemTime::now", &["common/os/"]),
];

/// Words banned from a folder. The cores of Raft and of the backups use no clock, threads, files or
/// randomness.
pub(super) const NEVER: [(&str, &[&str]); 2] = [
    (
        "replication/raft/",
        &[
            "Instant",
            "SystemTime",
            "thread::",
            "File",
            "HashMap",
            "HashSet",
            "TcpStream",
            "std::fs",
        ],
    ),
    (
        "recovery/core/",
        &[
            "Instant",
            "SystemTime",
            "thread::",
            "File",
            "fs",
            "now()",
            "since(",
            "unix_milliseconds()",
            "Mutex",
            "RwLock",
            "atomic",
            "mpsc",
            "Cell",
            "RefCell",
            "ArcSwap",
            "crossbeam_channel",
            "oneshot",
            "random_u64",
        ],
    ),
];

/// The files with thread-locals for SQLite, each with the callback that gets no argument from us.
pub(super) const SQLITE_CALLBACKS: &[(&str, &str)] = &[
    ("common/memory/job.rs", "the allocator"),
    ("engine/cache/file.rs", "xOpen"),
    ("engine/query/clock.rs", "xCurrentTimeInt64"),
    ("engine/run/checksum_vfs.rs", "xRead"),
    ("engine/run/fault.rs", "xRead and xWrite"),
    ("engine/run/heap.rs", "the allocator"),
    ("engine/run/mapped_files.rs", "mmap, from xShmMap"),
    ("engine/run/meanwhile.rs", "the progress handler and xWrite"),
    ("engine/run/sliced_checkpoint.rs", "xFileControl, xRead and xWrite"),
    ("engine/running/current.rs", "the progress handler and the allocator"),
    ("engine/write/draft/file.rs", "the methods of temporary files"),
];

/// The files with thread-locals that exist only in tests, apart from modules called `tests`.
pub(super) const TEST_HOOKS: &[&str] =
    &["common/disk/pacing.rs", "common/util/injected_bug.rs", "replication/raft/injected_bugs.rs"];

/// The path prefixes in `src/` of the code that runs a statement.
pub(super) const STATEMENT_CODE: &[&str] = &[
    "engine/keys/",
    "engine/run/",
    "engine/sql/",
    "engine/write/apply",
    "engine/write/calls",
    "engine/write/cleanup",
    "engine/write/draft",
    "engine/write/group_commit",
    "engine/write/idempotency",
    "engine/write/inserts",
    "engine/write/many",
    "engine/write/runner",
    "engine/write/script",
    "node/writer/drafting",
];

/// The modules of locks, reverts and backups, which that code must not import.
pub(super) const FEATURES: [&str; 6] =
    ["compare", "export", "history", "locks", "recovery", "undo_log"];

/// The places that may use `std::fs`. They read no data of a node, only its configuration.
pub(super) const UNWATCHED: &[&str] = &[
    "common/auth/",
    "client/bench/",
    "common/config/",
    "integrations/discovery/",
    "common/encrypt/",
    "common/http/",
    "common/os/",
    "common/text.rs",
    "common/tls/",
];

/// The folders that own the data directory. Even a question about a path goes through `os::fs`.
pub(super) const DATA_OWNERS: &[&str] = &[
    "common/disk/",
    "recovery/archive/",
    "engine/",
    "node/",
    "recovery/revert/sql/",
    "replication/storage/",
];

/// The only files that may hold `unsafe` code.
pub(super) const UNSAFE: &[&str] = &[
    "engine/cache/file.rs",
    "engine/cache/slots.rs",
    "engine/capture/hooks.rs",
    "engine/files/mapping.rs",
    "engine/files/resident.rs",
    "engine/locks/virtual_table.rs",
    "engine/run/data_version.rs",
    "engine/vfs_adapter.rs",
    "engine/run/heap.rs",
    "engine/run/mapped_files.rs",
    "engine/run/statement_cache.rs",
    "engine/run/raw.rs",
    "engine/run/series.rs",
    "engine/export/snapshot.rs",
    "common/os/process_tree.rs",
    "common/os/files.rs",
    "common/os/memory.rs",
    "common/os/process.rs",
    "common/os/send_window.rs",
    "common/os/threads.rs",
];

/// The allowed dependencies. Listing them here makes each addition a deliberate decision.
pub(super) const DEPENDENCIES: &[&str] = &[
    "age",
    "arc-swap",
    "argon2",
    "base64",
    "bcrypt",
    "clap",
    "clap_complete",
    "clap_mangen",
    "configparser",
    "crc32c",
    "croner",
    "crossbeam-channel",
    "csv-core",
    "derive_more",
    "encoding_rs",
    "flate2",
    "foldhash",
    "glob",
    "httparse",
    "idna_adapter",
    "if-addrs",
    "indicatif",
    "ipnet",
    "jiff",
    "libc",
    "libsqlite3-sys",
    "log",
    "md-5",
    "memchr",
    "oneshot",
    "percent-encoding",
    "quick-xml",
    "rawzip",
    "rcgen",
    "regex-lite",
    "resolv-conf",
    "ring",
    "rpassword",
    "rusqlite",
    "rustix",
    "rustls",
    "rustls-native-certs",
    "rustls-platform-verifier",
    "rusty-s3",
    "rustyline",
    "scoped-tls-hkt",
    "sd-notify",
    "serde",
    "serde_json",
    "sha2",
    "signal-hook",
    "simple-dns",
    "simplelog",
    "socket2",
    "strsim",
    "subtle",
    "tar",
    "tempfile",
    "thiserror",
    "tiny_http",
    "unicode-width",
    "ureq",
    "x509-cert",
    "zstd",
];
