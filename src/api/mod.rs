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
//! | `node_calls` | dispatches the JSON calls of other nodes |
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
//! | `version` | the versions that a node reports |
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
mod node_calls;
mod offline;
mod params;
mod queue;
mod remote;
mod routes;
pub(crate) mod running;
mod settings;
mod sql;
mod temp_db;
mod version;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::Value;

use self::cluster::peers::Peers;
use self::cluster::tickets::MemberTickets;
use self::forward::{Forwarder, LeaderClient, SecretHeader};
use self::guards::connections::DatabaseRequests;
pub(crate) use self::guards::connections::RequestLimits;
use self::guards::limits::ConcurrencyLimit;
use self::guards::once;
use self::monitoring::differences::SettingsComparison;
use self::monitoring::process::ProcessStatus;
use self::queue::WriteQueue;
use self::settings::members::SettingsQueries;
use self::settings::rollout::TargetRollout;
use crate::common::auth::Users;
use crate::common::http::Tally;
use crate::common::memory::MemoryPool;
use crate::common::settings::Setting;
use crate::common::tls::Caller;
use crate::node::Handle;
use crate::recovery::backup::{BackupHandle, TargetSummary};
use crate::replication::command::sender::CallerId;

pub use guards::browsers::{Hosts, REFUSAL as REFUSAL_OF_HOST};
pub use guards::limits::Limits;
pub(crate) use hrana::parse::HranaResult;
pub(crate) use monitoring::activity::record_activity;
pub(crate) use monitoring::health::LEADER_LINE;
pub(crate) use monitoring::metrics::samples;
pub(crate) use monitoring::process::FindingSource;
pub(crate) use monitoring::prometheus;
pub(crate) use monitoring::recent::sample_metrics;
pub(crate) use offline::query_file;
pub(crate) use queue::UnwrittenBatch;
pub use queue::{QueueSettings, QueueThread};
pub(crate) use running::stopping::kill_blockers_during;
pub(crate) use sql::request_state::{BEFORE_COMMAND, describe as describe_lost_state};
pub use version::{RQLITE_VERSION, VERSION};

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

impl Settings {
    fn scheme(&self) -> &'static str {
        if self.tls.is_some() { "https" } else { "http" }
    }
}

/// The handler for client requests, and the owner of the parts that the routes use.
pub struct Api {
    node: Handle,
    settings: Settings,
    /// The users from `settings`, if any, combined with those stored in the cluster.
    pub(crate) all_users: Arc<Users>,

    // SQL requests.
    /// The memory pool for request bodies and parsed statements.
    requests: Arc<MemoryPool>,
    /// Requests for the database that are running or waiting.
    database_requests: DatabaseRequests,
    /// Requests that wait for a change.
    waiters: ConcurrencyLimit,
    /// Detects requests that a browser has sent twice.
    repeat_guard: once::RepeatGuard,
    pub(crate) queue: WriteQueue,
    session_tokens: hrana::SessionTokens,
    pub(crate) forwarded_sessions: hrana::ForwardedSessions,

    // The other members.
    /// Forwards requests to the leader.
    remote: Arc<LeaderClient>,
    pub(crate) peers: Arc<Peers>,
    tickets: Arc<MemberTickets>,

    // Users, backup targets and named settings.
    pub(crate) settings_queries: Arc<SettingsQueries>,
    rollout: TargetRollout,
    pub(crate) founder: settings::founder::FounderCopies,
    pub(crate) differences: Arc<SettingsComparison>,

    // Restores and reverts.
    temp_db: Arc<temp_db::TempWorkspace>,
    pending_restore: settings::restore::PendingRestore,
    /// The current step of the running revert, or an empty string if there is none.
    revert_step: Mutex<String>,
    hold_lease: archive::write_hold::LeaseSlot,
    /// The last command of each recent caller with a name, newest first. They are kept here because
    /// a write that failed on its own leaves no entry in the log.
    recent_senders: Mutex<VecDeque<CallerId>>,

    // Monitoring.
    pub(crate) process: ProcessStatus,
    measurements: monitoring::Measurements,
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
    let disk = Arc::clone(node.disk());
    let all_users = settings.users.clone().unwrap_or_else(|| Arc::new(Users::without_file()));
    all_users.follow(node.cluster_state().shared());
    let users = Arc::clone(&all_users);
    node.monitor().set_login_check(Box::new(move || users.requires_login()));
    let (users, has_tls) = (Arc::clone(&all_users), settings.tls.is_some());
    let requests = guards::memory::pool(&limits);
    let (client, pool) = (Arc::clone(&remote), Arc::clone(&requests));
    let (queue, thread) =
        queue::start(client, users, pool, queue, limits, (apply_timeout, has_tls))?;
    let Settings { http_address, backups, secret, .. } = &settings;
    let peers = Peers::new(node.clone(), remote.clone(), http_address.clone(), settings.scheme());
    let peers = Arc::new(peers);
    let tickets = Arc::new(MemberTickets::new(Arc::clone(node.raft()), peers.clone()));
    let (users, has_secret) = (Arc::clone(&all_users), secret.is_some());
    let queries = SettingsQueries::new(&node, peers.clone(), tickets.clone(), users, has_secret);
    let queries = Arc::new(queries);
    let differences =
        SettingsComparison::new(&node, peers.clone(), queries.clone(), backups.clone());
    let api = Api {
        all_users,
        requests,
        database_requests: DatabaseRequests::default(),
        waiters: ConcurrencyLimit::new(sql::watch::WAITERS_DEFAULT),
        repeat_guard: once::RepeatGuard::default(),
        queue,
        session_tokens: hrana::SessionTokens::new(),
        forwarded_sessions: hrana::ForwardedSessions::new(&node, peers.clone()),
        settings_queries: queries,
        rollout: TargetRollout::new(&node, peers.clone(), tickets.clone(), backups.clone()),
        founder: settings::founder::FounderCopies::new(
            &node,
            peers.clone(),
            tickets.clone(),
            backups.clone(),
        ),
        differences: Arc::new(differences),
        temp_db: temp_db::TempWorkspace::new(
            node.folder(),
            node.disk().space().clone(),
            move || disk.status().free_bytes_min,
        ),
        pending_restore: settings::restore::PendingRestore::default(),
        revert_step: Mutex::default(),
        hold_lease: Arc::default(),
        recent_senders: Mutex::default(),
        process: ProcessStatus::new(listener),
        measurements: monitoring::Measurements::default(),
        node,
        settings,
        remote,
        peers,
        tickets,
    };
    Ok((api, thread))
}

impl Api {
    /// Limits the database requests, and the queries among them that wait for a change.
    pub(crate) fn limit_requests(&self, limits: RequestLimits) {
        self.waiters.set_max(sql::watch::waiters_max(limits.connections));
        self.database_requests.set_limits(limits);
    }

    /// Returns this node's request limits, overridden by any values in the cluster state.
    fn limits(&self) -> Limits {
        let (values, local) = (self.node.cluster_state().setting_values(), self.settings.limits);
        let bytes = values.cluster_value(Setting::RESULT_BYTES).and_then(Value::as_u64);
        Limits {
            query_time_max: values.time_or(Setting::QUERY_TIMEOUT, local.query_time_max),
            write_time_max: values.time_or(Setting::WRITE_TIMEOUT, local.write_time_max),
            result_bytes_max: bytes.unwrap_or(local.result_bytes_max),
            ..local
        }
    }

    /// Returns the users, or `None` if this node has none and so checks no login.
    fn users(&self) -> Option<&Users> {
        self.all_users.are_enforced().then_some(&*self.all_users)
    }

    /// Returns the state of the scheduled backups, if this node has at least one target.
    fn backups(&self) -> Option<&BackupHandle> {
        self.settings.backups.as_ref().filter(|backups| backups.has_targets())
    }

    /// Returns the backup targets that are in effect on this node.
    fn target_summaries(&self) -> Vec<TargetSummary> {
        self.settings.backups.as_ref().map_or_default(BackupHandle::tested_summaries)
    }
}
