//! The rqlite-compatible HTTP API.
//!
//! `routes` matches a request, `params` validates its query string, and one function handles it.
//! This module reaches the node only through [`Handle`], never through SQLite, its files or its
//! sockets. Responses match rqlite's byte for byte wherever clients could notice. They differ where
//! rqlite loses data or is inconsistent, and each file documents those cases.
//!
//! | file or folder | purpose |
//! |---|---|
//! | `dispatch`, `routes` | checks and headers common to all routes; the routing table |
//! | `params`, `body` | request parsing |
//! | `guards/` | limits, the memory budget, CSRF and DNS rebinding |
//! | `sql/`, `queue/` | `/db/execute`, `/db/query`, `/db/request`, `/db/sql`, `/db/history` |
//! | `hrana/` | libSQL's protocol, with sessions: `/v2/pipeline` and the routes beside it |
//! | `copies/` | `/db/backup`, `/db/load`, `/boot`, deltas, `/db/inspect`, `/db/undo` |
//! | `archive/` | `/db/archive` and the routes below it |
//! | `cluster/` | `/nodes`, `/leader`, `/remove`, `/snapshot`, `/reap`, `/scrub`, `/repair` |
//! | `monitoring/` | `/readyz`, `/status`, `/overview`, `/debug/vars`, `/metrics`, `/licenses` |
//! | `console/` | `/console/` |
//! | `encode/` | results and errors as responses |
//! | `remote`, `forward/` | forwarding to the leader |
//! | `scratch` | the temporary database for `/db/inspect` and for a past state |
//! | `offline` | `/db/query` on a file, for the client |
//!
//! The thread `queue` owns the batch of queued writes. The thread `activity` samples the last hour.

mod archive;
mod body;
mod cluster;
mod console;
mod copies;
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
mod scratch;
mod sql;

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use self::cluster::peers::Schemes;
use self::encode::errors::Failure;
use self::encode::reply::NOT_DONE;
use self::encode::results::Envelope;
use self::encode::{reply, results};
use self::forward::remote::Remote;
use self::forward::{Forwarder, SecretHeader};
use self::guards::memory::Memory;
use self::guards::once;
use self::monitoring::{activity, backup_age};
use self::params::Params;
use self::queue::Queue;
use crate::auth::Users;
use crate::backup::Board;
use crate::http::{Reply, Request, Tally};
use crate::node::Handle;
use crate::os;
use crate::tls::Caller;

pub use guards::hosts::{Hosts, REFUSAL as REFUSAL_OF_HOST};
pub use guards::limits::Limits;
pub(crate) use hrana::result::HranaResult;
pub(crate) use monitoring::leading::LEADS;
pub(crate) use offline::query_file;
pub(crate) use queue::Waiting;
pub use queue::{QueueSettings, QueueThread};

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
/// Status of a request rejected for lack of disk space (RFC 4918, section 11.5).
const NO_ROOM: u16 = 507;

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
    /// Users and their permissions; `None` disables authentication.
    pub users: Option<Arc<Users>>,
    /// Extra settings that `/status` shows under `store`, with rqlite's key names.
    pub store: BTreeMap<&'static str, serde_json::Value>,
    /// Status of automatic backups, if configured.
    pub backups: Option<Board>,
}

/// Produces one section of `/status`. It must not block.
type Section = Box<dyn Fn() -> serde_json::Value + Send>;

/// The handler for client requests.
pub struct Api {
    node: Handle,
    /// The HTTP listener's counters.
    listener: Arc<Tally>,
    /// The Raft listener's counters.
    nodes_listener: OnceLock<Arc<Tally>>,
    settings: Settings,
    remote: Arc<Remote>,
    schemes: Schemes,
    queue: Queue,
    memory: Memory,
    waiters: sql::waiters::Waiters,
    once: once::Once,
    spent: hrana::Spent,
    scratch: Arc<scratch::Scratch>,
    started: Instant,
    started_wall: Duration,
    /// Milliseconds since 1970 of the last backup; 0 before the first.
    last_backup: AtomicU64,
    last_backup_answer: backup_age::LastAnswer,
    activity: activity::Activity,
    /// Sections of `/status` from optional parts, by key.
    sections: Mutex<Vec<(&'static str, Section)>>,
}

/// Creates the API and starts the queue thread. Stop that thread after the listener and before the
/// node, so that queued writes are flushed. Fails if the thread cannot be spawned.
pub fn start(
    node: Handle,
    listener: Arc<Tally>,
    settings: Settings,
) -> io::Result<(Api, QueueThread)> {
    let forwarder = Forwarder::new(settings.secret.clone()).encrypted(settings.caller.clone());
    let remote = Arc::new(Remote { node: node.clone(), forwarder });
    let Settings { queue, limits, apply_timeout, .. } = settings;
    let (queue, thread) = queue::start(Arc::clone(&remote), queue, limits, apply_timeout)?;
    let memory = Memory::new(&settings.limits);
    let handle = node.clone();
    let api = Api {
        waiters: sql::waiters::Waiters::default(),
        once: once::Once::default(),
        spent: hrana::Spent::default(),
        scratch: scratch::Scratch::new(node.folder(), move || handle.disk().free_bytes_min),
        node,
        listener,
        nodes_listener: OnceLock::new(),
        settings,
        remote,
        schemes: Schemes::default(),
        queue,
        memory,
        started: Instant::now(),
        started_wall: os::wall_clock(),
        last_backup: AtomicU64::new(0),
        last_backup_answer: backup_age::LastAnswer::default(),
        activity: activity::Activity::default(),
        sections: Mutex::default(),
    };
    Ok((api, thread))
}

impl Api {
    /// Adds a top-level section to `/status`. The function must not block.
    pub fn show(
        &self,
        key: &'static str,
        section: impl Fn() -> serde_json::Value + Send + 'static,
    ) {
        os::lock(&self.sections).push((key, Box::new(section)));
    }

    /// Keeps some of the listener's `connections_max` free of queries that wait for a change.
    pub(crate) fn limit_waiters_by(&self, connections_max: usize) {
        self.waiters.share_connections(connections_max);
    }

    /// Builds an error response. Endpoints with results use [`Self::fail_results`] instead.
    fn fail(&self, failure: Failure, request: &Request<'_>, params: &Params) -> Reply {
        match failure {
            Failure::NotLeader => self.not_leader(request, params),
            Failure::InResults(error) => reply::text(500, &error),
            Failure::Unknown(error) => reply::text(500, &error).of_unknown_outcome(),
            Failure::NotDone(why) => reply::text(NOT_DONE, &why),
            Failure::NoRoom(why) => reply::text(NO_ROOM, &why),
            Failure::Text(status, sentence) => reply::text(status, &sentence),
            Failure::Busy(sentence) => reply::busy(&sentence),
        }
    }

    /// Builds an error response for an endpoint that returns results.
    fn fail_results(
        &self,
        failure: Failure,
        request: &Request<'_>,
        params: &Params,
        form: results::Form,
    ) -> Reply {
        let with_error = |error: &str| {
            let envelope = Envelope { error: Some(error), ..Envelope::default() };
            self.served(reply::bytes(results::encode(&[], envelope, form)))
        };
        match failure {
            Failure::InResults(error) if form.fails => {
                Reply { status: NOT_DONE, ..with_error(&error) }
            }
            Failure::InResults(error) => with_error(&error),
            Failure::Unknown(error) => {
                let error = format!("{error}; a read at level strong shows the final outcome");
                form.failed(with_error(&error).of_unknown_outcome())
            }
            Failure::NotDone(why) => Reply { status: NOT_DONE, ..with_error(&why) },
            Failure::NoRoom(why) => Reply { status: NO_ROOM, ..with_error(&why) },
            Failure::NotLeader | Failure::Text(..) | Failure::Busy(..) => {
                self.fail(failure, request, params)
            }
        }
    }

    fn scheme(&self) -> &'static str {
        if self.settings.tls.is_some() { "https" } else { "http" }
    }

    /// Sets `X-RQLITE-SERVED-BY` to this node.
    fn served(&self, reply: Reply) -> Reply {
        reply::served_by(reply, &self.settings.http_address)
    }

    fn note_backup(&self) {
        let now = u64::try_from(os::wall_clock().as_millis()).unwrap_or(u64::MAX);
        self.last_backup.store(now, Ordering::Relaxed);
    }
}
