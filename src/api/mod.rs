//! The rqlite-compatible HTTP API.
//!
//! The HTTP listener passes each request to `Api`. `routes` matches the request, `params` validates
//! its query string, and one handler function serves it. This module reaches the node only through
//! [`Handle`], never through SQLite, its files or its sockets. Responses match rqlite's byte for
//! byte wherever clients could notice. They differ where rqlite loses data or is inconsistent, and
//! each file documents those cases.
//!
//! | module | purpose |
//! |---|---|
//! | `dispatch`, `routes` | checks and headers common to all routes; the routing table |
//! | `call` | the context that a handler receives: memory, body and error responses |
//! | `audit` | the log line of each administrative request |
//! | `params`, `body` | request parsing |
//! | `guards` | limits, the memory budget, CSRF and DNS rebinding |
//! | `sql`, `queue` | `/db/execute`, `/db/query`, `/db/request`, `/db/sql` |
//! | `hrana` | libSQL's protocol, with sessions: `/v2/pipeline` and related routes |
//! | `backups` | `/db/backup`, `/db/load`, `/boot`, deltas, `/db/inspect`, `/db/undo`, `/backups` |
//! | `archive` | `/db/history`, `/db/archive` and the routes below it; `at` and `before` |
//! | `cluster` | `/nodes`, `/leader`, `/remove`, `/snapshot`, `/reap`, `/scrub`, `/repair` |
//! | `settings` | `/users`, `/settings`, `/backups/targets` |
//! | `monitoring` | `/readyz`, `/status`, `/overview`, `/doctor`, `/debug/vars`, `/metrics` |
//! | `running` | `/ps`, `/kill` |
//! | `console` | `/console/` |
//! | `encode` | encodes results and errors as responses |
//! | `remote`, `forward`, `cleartext` | forwarding to the leader, unless that would drop TLS |
//! | `temp_db` | the temporary database for `/db/inspect` and for historical states |
//! | `offline` | `/db/query` on a local file, for the client |
//!
//! The API has three permanent threads. `queue` owns the batch of queued writes, `activity` samples
//! the statistics of the last hour, and `differences` compares the members' settings.

mod archive;
mod audit;
mod backups;
mod body;
mod call;
mod cleartext;
pub(crate) mod cluster;
mod console;
mod dispatch;
mod encode;
pub mod forward;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod guards;
mod hrana;
mod monitoring;
mod offline;
mod params;
mod queue;
mod remote;
mod routes;
pub(crate) mod running;
mod settings;
mod sql;
mod temp_db;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use serde_json::Value;

use self::cluster::peers::SchemeCache;
use self::forward::{Forwarder, LeaderClient, SecretHeader};
use self::guards::connections::DatabaseRequests;
pub(crate) use self::guards::connections::RequestLimits;
use self::guards::limits::ConcurrencyLimit;
use self::guards::once;
use self::monitoring::differences::cache::SettingsCache;
use self::monitoring::{activity, health, readings};
use self::queue::WriteQueue;
use crate::common::auth::Users;
use crate::common::findings::Finding;
use crate::common::http::Tally;
use crate::common::memory::MemoryPool;
use crate::common::os;
use crate::common::tls::Caller;
use crate::node::Handle;
use crate::recovery::backup::BackupHandle;
use crate::replication::command::sender::CallerId;

pub use guards::browsers::{Hosts, REFUSAL as REFUSAL_OF_HOST};
pub use guards::limits::Limits;
pub(crate) use hrana::parse::HranaResult;
pub(crate) use monitoring::activity::record_activity;
pub(crate) use monitoring::differences::watch_differences;
pub(crate) use monitoring::health::LEADER_LINE;
pub(crate) use monitoring::metrics::samples;
pub(crate) use monitoring::own_report::answer_overview;
pub(crate) use monitoring::prometheus;
pub(crate) use monitoring::recent::sample_metrics;
pub(crate) use offline::query_file;
pub(crate) use queue::UnwrittenBatch;
pub use queue::{QueueSettings, QueueThread};
pub(crate) use sql::request_state::{BEFORE_COMMAND, describe as describe_lost_state};

/// Value of `X-RQLITE-VERSION`: the major rqlite version whose API is implemented.
pub const RQLITE_VERSION: &str = "10";
/// This program's own version.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The listener's TLS settings as shown by `/status`.
#[derive(Clone, Debug)]
pub struct TlsShown {
    /// Path of the certificate file.
    pub certificate: String,
    /// Path of the private key file.
    pub key: String,
    /// Path of the CA file; empty if the system's CAs are used.
    pub authorities: String,
    /// Whether clients need a certificate.
    pub verifies_clients: bool,
    /// Common name required in client certificates; empty to accept any.
    pub common_name: String,
}

/// Configuration of the API.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The address advertised to clients, host:port.
    pub http_address: String,
    /// The address listened on, host:port.
    pub http_bind_address: String,
    /// TLS settings; `None` for plain HTTP.
    pub tls: Option<TlsShown>,
    /// Value of `Access-Control-Allow-Origin`; `None` omits the header.
    pub allow_origin: Option<String>,
    /// How long a write or strong read waits while the node cannot apply entries.
    pub apply_timeout: Duration,
    /// Names allowed in the `Host` header.
    pub hosts: Hosts,
    /// Queued writes.
    pub queue: QueueSettings,
    /// The cluster secret sent to other nodes.
    pub secret: Option<SecretHeader>,
    /// Size and time limits for requests.
    pub limits: Limits,
    /// TLS configuration for calling other nodes; `None` for plain TCP.
    pub caller: Option<Arc<Caller>>,
    /// The users from this host's users file. With `None`, the node requires no authentication
    /// until the cluster's own users enable it.
    pub users: Option<Arc<Users>>,
    /// Extra settings that `/status` shows under `store`, with rqlite's key names.
    pub store: BTreeMap<&'static str, Value>,
    /// Status of automatic backups, if configured.
    pub backups: Option<BackupHandle>,
}

/// Produces one section of `/status`. It must not block.
type StatusSection = Box<dyn Fn() -> Value + Send>;

/// Lists the current problems with those files and flags that only the `server` module knows about.
pub(crate) type FindingSource = Box<dyn Fn() -> Vec<Finding> + Send + Sync>;

/// The handler for client requests.
pub struct Api {
    node: Handle,
    /// The HTTP listener's counters.
    listener: Arc<Tally>,
    /// The Raft listener's counters.
    nodes_listener: OnceLock<Arc<Tally>>,
    settings: Settings,
    /// The users from `settings`, if any, combined with those stored in the cluster.
    pub(crate) all_users: Arc<Users>,
    /// Facts that only this node knows, and that other members may ask it about.
    local_facts: settings::members::LocalFacts,
    /// Forwards requests to the leader, and sends the calls to other nodes.
    remote: Arc<LeaderClient>,
    /// Whether each of the other nodes serves HTTP or HTTPS.
    schemes: SchemeCache,
    queue: WriteQueue,
    /// The memory pool for request bodies and parsed statements.
    requests: Arc<MemoryPool>,
    /// Requests for the database that are running or waiting.
    database_requests: DatabaseRequests,
    /// Requests that wait for a change.
    waiters: ConcurrencyLimit,
    /// Requests that other nodes have forwarded. [`forward::Gate`] sets the limit.
    forwarded: ConcurrencyLimit,
    /// Detects requests that a browser has sent twice.
    repeat_guard: once::RepeatGuard,
    /// The Hrana session tokens (batons) that were recently used, and so are refused.
    used_batons: hrana::UsedBatons,
    /// Issues the tokens with which a Hrana client asks what a batch has committed.
    tickets: hrana::Tickets,
    forwarded_sessions: hrana::ForwardedSessions,
    temp_db: Arc<temp_db::TempWorkspace>,
    /// The current step of the running revert, or an empty string if there is none.
    revert_step: Mutex<String>,
    hold_lease: archive::write_hold::LeaseSlot,
    /// The last command of each recent caller with a name, newest first. They are kept here because
    /// a write that failed on its own leaves no entry in the log.
    recent_senders: Mutex<VecDeque<CallerId>>,
    started: Instant,
    /// The start time, since the Unix epoch.
    started_wall: Duration,
    /// The time of the last backup in milliseconds since the Unix epoch, or 0 before the first.
    last_backup: AtomicU64,
    backup_age_cache: health::BackupAgeCache,
    activity: activity::ActivityLog,
    recent_metrics: readings::RecentMetrics,
    settings_cache: SettingsCache,
    /// The sections of `/status` that optional components have added, by key.
    sections: Mutex<Vec<(&'static str, StatusSection)>>,
    server_findings: OnceLock<FindingSource>,
}

/// Creates the API and starts the queue thread. Stop that thread after the listener and before the
/// node, so that queued writes are flushed. Fails if the thread cannot be spawned.
pub fn start(
    node: Handle,
    listener: Arc<Tally>,
    settings: Settings,
) -> io::Result<(Api, QueueThread)> {
    let forwarder = Forwarder::new(settings.secret.clone()).encrypted(settings.caller.clone());
    let forwarder = forwarder.for_member(node.cluster_settings().clone());
    let remote = Arc::new(LeaderClient { node: node.clone(), forwarder });
    let Settings { queue, limits, apply_timeout, .. } = settings;
    let handle = node.clone();
    let all_users = settings.users.clone().unwrap_or_else(|| Arc::new(Users::without_file()));
    all_users.follow(node.cluster_state());
    let users = Arc::clone(&all_users);
    node.monitor().set_login_check(Box::new(move || users.requires_login()));
    let (users, has_tls) = (Arc::clone(&all_users), settings.tls.is_some());
    let (queue, thread) =
        queue::start(Arc::clone(&remote), users, queue, limits, apply_timeout, has_tls)?;
    let api = Api {
        all_users,
        local_facts: settings::members::LocalFacts::default(),
        requests: guards::memory::pool(&limits),
        database_requests: DatabaseRequests::default(),
        forwarded: ConcurrencyLimit::new(0),
        waiters: ConcurrencyLimit::new(sql::watch::WAITERS_DEFAULT),
        repeat_guard: once::RepeatGuard::default(),
        used_batons: hrana::UsedBatons::default(),
        tickets: hrana::Tickets::new(),
        forwarded_sessions: hrana::ForwardedSessions::new(),
        revert_step: Mutex::default(),
        hold_lease: Arc::default(),
        recent_senders: Mutex::default(),
        temp_db: temp_db::TempWorkspace::new(node.folder(), node.space().clone(), move || {
            handle.disk().free_bytes_min
        }),
        node,
        listener,
        nodes_listener: OnceLock::new(),
        settings,
        remote,
        schemes: SchemeCache::default(),
        queue,
        started: Instant::now(),
        started_wall: os::wall_clock(),
        last_backup: AtomicU64::new(0),
        backup_age_cache: health::BackupAgeCache::default(),
        activity: activity::ActivityLog::default(),
        recent_metrics: readings::RecentMetrics::default(),
        settings_cache: SettingsCache::default(),
        sections: Mutex::default(),
        server_findings: OnceLock::new(),
    };
    Ok((api, thread))
}

impl Api {
    /// Adds a top-level section to `/status`. The function must not block.
    pub fn show(&self, key: &'static str, section: impl Fn() -> Value + Send + 'static) {
        os::lock(&self.sections).push((key, Box::new(section)));
    }

    /// Limits the database requests, and the queries among them that wait for a change.
    pub(crate) fn limit_requests(&self, limits: RequestLimits) {
        self.waiters.set_max(sql::watch::waiters_max(limits.connections));
        self.database_requests.set_limits(limits);
    }

    /// Registers a source of findings (diagnosed problems) for `doctor`.
    pub(crate) fn set_finding_source(&self, source: FindingSource) {
        self.server_findings.get_or_init(|| source);
    }

    /// Registers the counters of the listener on the Raft address.
    pub(crate) fn count_nodes(&self, listener: Arc<Tally>) {
        self.nodes_listener.get_or_init(|| listener);
    }

    fn scheme(&self) -> &'static str {
        if self.settings.tls.is_some() { "https" } else { "http" }
    }
}
