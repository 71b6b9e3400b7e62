//! Forwards requests from a follower to the leader, and relays the leader's responses.
//!
//! A request goes to the leader's Raft address under [`PREFIX`] with its own path, query, headers
//! and body. The response is relayed with that address in `X-RQLITE-SERVED-BY`. There is only one
//! hop: a receiver that is not the leader rejects the request. `Forwarder` also sends the JSON
//! calls between nodes, under `/node/`.
//!
//! * **Invariant:** a request that may have been fully sent is never retried, unless the receiver
//!   rejected it. The client is informed that the outcome is unknown.
//! * **Invariant:** streaming a body takes constant memory, in either direction.
//!
//! | file | purpose |
//! |---|---|
//! | `attempt` | a single attempt |
//! | `retry` | classifies failures and decides on retries |
//! | `connection`, `pool` | socket I/O, TLS, idle connections |
//! | `headers` | relayed headers and the target URI |
//! | `counts` | the maps `cluster` and `proxy` of `/debug/vars` |
//! | `gate` | the receiving side, on the Raft listener |

mod attempt;
mod connection;
mod counts;
mod gate;
mod headers;
mod pool;
mod retry;

use std::io::Read;
use std::sync::{Arc, Mutex};
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::common::http::{Client, Method, Reply};
use crate::common::os;
use crate::common::tls::Caller;
use crate::common::util::streams;
use crate::node::{ClusterSettings, Handle, RequestContext, UNKNOWN_HEADER};
use attempt::{AttemptError, ForwardAttempt};
use pool::LeaderPool;
use retry::RetryBudget;

pub use connection::Watch;
pub use gate::Gate;
pub use retry::Fate;

pub(super) use headers::{NOT_LEADER, NOT_LEADER_STATUS};

/// Path prefix of forwarded requests on the Raft listener.
pub const PREFIX: &str = "/forward";

/// How long to wait for a new leader before retrying the same one: about one election.
const NEW_LEADER_WAIT: Duration = Duration::from_secs(1);
/// Polling interval while waiting for a new leader.
const POLL_EVERY: Duration = Duration::from_millis(20);

/// Size limit for `/node/` responses, enough for the largest change event as a JSON string.
const RESPONSE_BYTES_MAX: u64 = 20 << 20;

/// The leader's addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    /// Address for other nodes, host:port.
    pub raft_address: String,
    /// Address for clients, host:port.
    pub http_address: String,
}

/// The result of looking up the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// This node is the leader.
    Here,
    /// Another node is the leader.
    There(Leader),
    /// No leader is known.
    Nobody,
}

/// A request to forward, without its body.
#[derive(Clone, Copy)]
pub struct Outgoing<'r> {
    /// The request method.
    pub method: &'r Method,
    /// The path, not decoded.
    pub path: &'r str,
    /// The query string, not decoded.
    pub query: &'r str,
    /// The client's headers. Hop-by-hop headers are dropped when sending.
    pub headers: &'r [(String, String)],
}

/// The body of a request to forward.
pub enum Upload<'u> {
    /// A body in memory, with its content type if that differs from the client's.
    Bytes(&'u [u8], Option<&'static str>),
    /// An unread body, streamed from the client after the leader's `100 Continue`.
    Stream(&'u mut dyn Read),
}

/// Timeout and retry settings for forwarding.
#[derive(Clone)]
pub struct ForwardOptions {
    /// Time allowed until the response starts, or for a transfer until the transfer starts.
    pub timeout: Duration,
    /// Attempts in addition to the default two. [`Fate`] decides whether a retry is safe.
    pub retries: u32,
    /// Marks a bulk transfer, which has no time limit while it makes progress.
    pub is_transfer: bool,
    /// Called periodically while waiting; can cancel the request.
    pub watch: Option<Watch>,
}

/// The result of forwarding.
pub enum Passed {
    /// This node is now the leader. The body has not been consumed.
    Here,
    /// The leader's response.
    Answer(Reply),
    /// There is no leader; nothing was done.
    NoLeader,
    /// No response arrived.
    Failed {
        /// Whether the request may have been executed.
        fate: Fate,
        /// A description of the node and the error, for use inside a longer message.
        why: String,
    },
}

/// The header that carries the cluster secret.
#[derive(Clone, derive_more::Debug)]
#[debug("{name}")]
pub struct SecretHeader {
    /// The header name.
    pub name: &'static str,
    /// The secret, as it is sent.
    pub value: String,
}

/// The JSON response to a node-to-node call, or the reason why the call failed.
pub(crate) type NodeCallResult = Result<Value, NodeCallError>;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NodeCallError {
    #[error("{0}")]
    Connection(String),
    #[error("it answers with status {0}")]
    Status(u16),
    /// The response could not be parsed.
    #[error("the response is not from a Quorlite node")]
    Foreign,
}

/// Sends requests to the leader.
#[derive(Default)]
pub struct Forwarder {
    pool: Arc<LeaderPool>,
    secret: Option<SecretHeader>,
    member: Option<ClusterSettings>,
}

impl Forwarder {
    /// Creates a forwarder that adds `secret`, if any, to each request.
    pub fn new(secret: Option<SecretHeader>) -> Self {
        Self { secret, ..Self::default() }
    }

    /// Enables TLS for all connections if `caller` is set.
    #[must_use]
    pub fn encrypted(self, caller: Option<Arc<Caller>>) -> Self {
        Self { pool: Arc::new(LeaderPool::new(caller)), ..self }
    }

    /// Adds the proof of this node's membership to each request.
    #[must_use]
    pub(crate) fn for_member(self, settings: ClusterSettings) -> Self {
        Self { member: Some(settings), ..self }
    }

    /// Forwards a request to the leader that `find` returns, retrying when that is safe.
    pub fn pass_on(
        &self,
        outgoing: Outgoing<'_>,
        mut upload: Upload<'_>,
        options: &ForwardOptions,
        find: &dyn Fn() -> Lookup,
    ) -> Passed {
        let deadline = Instant::now() + options.timeout;
        let mut budget = RetryBudget::new(options.retries);
        let mut lookup = find();
        loop {
            let leader = match lookup {
                Lookup::Here => return Passed::Here,
                Lookup::Nobody => return Passed::NoLeader,
                Lookup::There(leader) => leader,
            };
            let remaining = deadline.saturating_duration_since(Instant::now());
            let attempt = ForwardAttempt {
                pool: &self.pool,
                address: &leader.raft_address,
                secret: self.secret.as_ref(),
                member: self.member.as_ref(),
                outgoing,
                options: &ForwardOptions { timeout: remaining, ..options.clone() },
            };
            let AttemptError { fate, message } = match attempt.run(&mut upload) {
                Ok(reply) => {
                    counts::ended(outgoing.method, outgoing.path, Some(reply.status));
                    return Passed::Answer(reply);
                }
                Err(failed) => failed,
            };
            let message = format!("the leader at {}: {message}", leader.raft_address);
            log::debug!("{} was not answered by {message} ({fate:?})", outgoing.path);
            if !budget.allows_another(fate) || Instant::now() >= deadline {
                counts::ended(outgoing.method, outgoing.path, None);
                return Passed::Failed { fate, why: message };
            }
            counts::retried(outgoing.method, outgoing.path);
            lookup =
                await_new_leader(&leader, deadline.min(Instant::now() + NEW_LEADER_WAIT), find);
        }
    }

    /// Sends `POST /node/<name>` on a new connection. `wait` is the timeout for the whole exchange.
    pub(super) fn ask(
        &self,
        address: &str,
        name: &str,
        request: &Value,
        wait: Duration,
        credentials: Option<&str>,
    ) -> NodeCallResult {
        let send = || {
            let keys = attempt::key_headers(self.member.as_ref(), address, wait)
                .map_err(|error| NodeCallError::Connection(error.reason()))?;
            // `false`: small buffers, since this is not a database transfer.
            let mut builder =
                self.pool.new_agent(false).agent.post(format!("http://{address}/node/{name}"));
            if let Some(secret) = &self.secret {
                builder = builder.header(secret.name, secret.value.as_str());
            }
            for (name, value) in keys.iter().flatten() {
                builder = builder.header(*name, &**value);
            }
            if let Some(credentials) = credentials {
                builder = builder.header("Authorization", credentials);
            }
            let builder = builder.header("Content-Type", "application/json");
            let builder = builder.config().timeout_connect(Some(wait)).timeout_global(Some(wait));
            let response = builder.build().send(request.to_string().as_bytes());
            response.map_err(|error| NodeCallError::Connection(attempt::describe(&error)))
        };
        let mut response = send()?;
        // Another node may have taken the address since this node made its proof.
        if let Some(member) = &self.member
            && response.headers().contains_key(UNKNOWN_HEADER)
        {
            member.keys.forget_proof(address);
            response = send()?;
        }
        if response.status() != 200 {
            return Err(NodeCallError::Status(response.status().as_u16()));
        }
        let text = streams::read_prefix(response.into_body().into_reader(), RESPONSE_BYTES_MAX);
        let text = text.map_err(|error| NodeCallError::Connection(error.to_string()))?;
        serde_json::from_slice(&text).map_err(|_| NodeCallError::Foreign)
    }
}

/// Waits for a leader other than `failed`. On timeout, returns the latest lookup.
fn await_new_leader(failed: &Leader, until: Instant, find: &dyn Fn() -> Lookup) -> Lookup {
    loop {
        let lookup = find();
        let is_other = match &lookup {
            Lookup::Here => true,
            Lookup::There(leader) => leader.raft_address != failed.raft_address,
            Lookup::Nobody => false,
        };
        if is_other || Instant::now() >= until {
            return lookup;
        }
        sleep(POLL_EVERY);
    }
}

/// Finds the leader and forwards requests to it.
pub(crate) struct LeaderClient {
    pub(crate) node: Handle,
    pub(crate) forwarder: Forwarder,
}

impl LeaderClient {
    /// Looks up the leader. Waits briefly if a leadership transfer is in progress.
    pub(crate) fn find(&self, request: &RequestContext) -> Lookup {
        match self.look_up() {
            Lookup::Nobody => {
                self.node.admin().await_leader_transfer(request);
                self.look_up()
            }
            lookup @ (Lookup::Here | Lookup::There(_)) => lookup,
        }
    }

    /// Looks up the leader once. Waits briefly if this node has been elected but cannot serve yet.
    fn look_up(&self) -> Lookup {
        let began = Instant::now();
        loop {
            if self.node.raft().is_leader() {
                return Lookup::Here;
            }
            let cluster = self.node.raft().cluster();
            if cluster.leader.as_ref() != Some(&cluster.id) {
                let Some(leader) = cluster.leader() else { return Lookup::Nobody };
                return Lookup::There(Leader {
                    raft_address: leader.raft_address.clone(),
                    http_address: leader.http_address.clone(),
                });
            }
            if began.elapsed() >= LEADER_READY_MAX {
                return Lookup::Nobody;
            }
            sleep(READY_POLL_EVERY);
        }
    }

    /// Builds a check that cancels forwarding if the client disconnects, or if the target has lost
    /// its leadership and no longer responds.
    pub(crate) fn watch(self: &Arc<Self>, client: Client) -> Watch {
        let remote = Arc::clone(self);
        let lost_since = Mutex::new(None);
        Arc::new(move |raft_address| {
            let Self { node, forwarder } = &*remote;
            if client.is_gone() {
                return Err("the client has gone".to_owned());
            }
            let leads = node
                .raft()
                .cluster()
                .leader()
                .is_some_and(|leader| leader.raft_address == raft_address);
            let mut since = os::lock(&lost_since);
            if leads {
                *since = None;
                return Ok(());
            }
            if since.get_or_insert_with(Instant::now).elapsed() < LOST_LEADER_MAX {
                return Ok(());
            }
            // After a leadership transfer, the former leader still completes the long reads that it
            // has begun, so keep waiting while it is alive.
            *since = None;
            let info = forwarder.ask(raft_address, "info", &json!({}), FORMER_LEADER_WAIT, None);
            info.map(drop).map_err(|_| "it lost leadership and has not responded".to_owned())
        })
    }
}

/// Polling interval while waiting for this node to start serving.
const READY_POLL_EVERY: Duration = Duration::from_millis(5);

/// The timeout for checking that a former leader is alive, which allows for several round trips on
/// a busy link.
const FORMER_LEADER_WAIT: Duration = Duration::from_secs(2);

/// How long to wait for a response from a former leader before asking whether it is alive.
const LOST_LEADER_MAX: Duration = Duration::from_secs(3);

/// How long to wait for this node to start serving after it wins an election.
const LEADER_READY_MAX: Duration = Duration::from_secs(1);
