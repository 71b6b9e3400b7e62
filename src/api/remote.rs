//! Decides whether a request is served locally, forwarded to the leader or redirected, and builds
//! the error response if forwarding fails.
//!
//! Every endpoint that needs the leader first calls `forward_unless_leader`. The transport is in
//! `forward`.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::time::Duration;

use super::call::RouteCall;
use super::cleartext;
use super::encode::errors::ApiError;
use super::encode::reply;
use super::encode::results::{ResultOptions, SqlEndpoint};
use super::forward::{
    Fate, ForwardOptions, Lookup, NOT_LEADER, NOT_LEADER_STATUS, Outgoing, Passed, Upload,
};
use super::guards::memory::FORWARD_BYTES;
use super::guards::once;
use super::params::{Params, QueryFlag, RequestOrigin, RequestedLevel};
use super::running::routes::with_blocker;
use crate::common::http::{Method, Reply, Request};
use crate::common::stats::{self, Stat};
use crate::engine::running::{self, RunningWork};
use crate::node::Level;

/// How long the leader may take for a request of a Hrana session, such as a migration. The wait
/// also ends when the client disconnects or the leader changes.
const SESSION_WAIT_MAX: Duration = Duration::from_hours(1);

/// The minimum timeout for a change of settings, because the members may have to test a backup
/// target.
const SETTINGS_WAIT_MIN: Duration = Duration::from_secs(100);

const NO_LEADER_FOR_SETTINGS: &str = "leader not found, so nothing was changed: start a majority \
    of the voters, and try again";

/// Header with the cluster name of the forwarding node. The receiver checks it, because a different
/// cluster may now be running at the leader's address.
pub(super) const CLUSTER_HEADER: &str = "X-QUORLITE-CLUSTER";

/// The kind of request being forwarded.
#[derive(Clone, Copy)]
pub(super) enum ForwardKind {
    /// SQL statements. Errors go in the response's top-level `error`.
    Data(ResultOptions),
    /// The statements of a Hrana session, whose clients cannot specify a timeout.
    Session,
    /// A cluster management request.
    Small,
    /// A change of the cluster's settings.
    Settings,
    /// A database upload.
    Transfer,
    /// A download of the database or of a part of it. It changes nothing, whatever its method.
    Backup,
}

/// The state of the body to forward.
#[derive(Clone, Copy)]
pub(super) enum ForwardBody<'b> {
    /// Already read, and unchanged.
    AsSent(&'b [u8]),
    /// Already read, and converted to JSON.
    AsJson(&'b [u8]),
    /// Not yet read from the client.
    Unread,
}

impl RouteCall<'_, '_> {
    /// Returns `Ok` if this node is the leader, and otherwise forwards or redirects the request.
    /// `Err` holds the final response, which may be the leader's successful response.
    pub(super) fn forward_unless_leader(
        &mut self,
        body: ForwardBody<'_>,
        kind: ForwardKind,
    ) -> Result<(), Reply> {
        self.route(body, kind)?;
        once::check_term(self.request, self.node.raft())
    }

    /// Returns `Ok` if the request stays on this node.
    fn route(&mut self, body: ForwardBody<'_>, kind: ForwardKind) -> Result<(), Reply> {
        let Self { api, params, .. } = *self;
        if self.node.health().stop_reason().is_some() {
            return Err(self.not_leader());
        }
        let admission = self.node.admin().admit(self.node.request());
        if self.node.raft().is_leader() {
            // Holding the admission makes a leadership transfer wait for this request. Statements
            // do not need that, because they can be forwarded at any time, and a management request
            // may itself be the transfer.
            if matches!(kind, ForwardKind::Settings | ForwardKind::Transfer | ForwardKind::Backup) {
                self.admission = Some(admission);
            }
            return Ok(());
        }
        drop(admission);
        if params.origin == RequestOrigin::Node || params.has(QueryFlag::Redirect) {
            return match api.remote.find(self.node.request()) {
                Lookup::Here => Ok(()),
                Lookup::There(_) | Lookup::Nobody => Err(self.not_leader()),
            };
        }
        // From here on, the leader lists the request as running work.
        if let Some(Err(reason)) = running::with_current(RunningWork::finish) {
            return Err(reply::killed(&reason));
        }
        self.forward_to_leader(body, kind)
    }

    /// Returns `Ok` if this node has become the leader before the request could be sent.
    fn forward_to_leader(&mut self, body: ForwardBody<'_>, kind: ForwardKind) -> Result<(), Reply> {
        let Self { api, params, .. } = *self;
        let is_over_tls = cleartext::is_over_tls(self.request);
        let Request { method, path, query, headers, body: stream, client, .. } = &mut *self.request;
        headers.retain(|(name, _)| !name.eq_ignore_ascii_case(CLUSTER_HEADER));
        headers.push((CLUSTER_HEADER.to_owned(), self.node.raft().cluster_name()));
        let upload = match body {
            ForwardBody::AsSent(bytes) => Upload::Bytes(bytes, None),
            ForwardBody::AsJson(bytes) => Upload::Bytes(bytes, Some("application/json")),
            ForwardBody::Unread => Upload::Stream(stream),
        };
        let options = ForwardOptions {
            timeout: match kind {
                ForwardKind::Session => SESSION_WAIT_MAX,
                ForwardKind::Settings => params.timeout().max(SETTINGS_WAIT_MIN),
                _ => params.timeout(),
            },
            retries: params.retries,
            is_transfer: matches!(kind, ForwardKind::Transfer | ForwardKind::Backup),
            watch: Some(api.remote.watch(client.clone())),
        };
        let began = std::time::Instant::now();
        let query = &with_level(query, params, kind);
        let outgoing = Outgoing { method, path, query, headers };
        // Every lookup is checked, because a retry may go to another leader.
        let unsafe_leader = OnceCell::new();
        let find = || match api.remote.find(self.node.request()) {
            Lookup::There(leader)
                if is_over_tls
                    && api.node.cluster_settings().would_expose(&leader.raft_address) =>
            {
                unsafe_leader.get_or_init(|| leader);
                Lookup::Nobody
            }
            lookup @ (Lookup::Here | Lookup::There(_) | Lookup::Nobody) => lookup,
        };
        let passed = api.remote.forwarder.pass_on(outgoing, upload, &options, &find);
        self.audit.inspect(|audit| audit.record_forwarding(&passed));
        match passed {
            Passed::Here => {
                running::with_current(RunningWork::resume);
                Ok(())
            }
            Passed::Answer(reply) => {
                stats::add(Stat::Forwarded, 1);
                // A 401 means that the leader has different users, or that this node has none.
                if reply.status == 401 {
                    return Err(unauthorised(self.request, kind));
                }
                Err(reply)
            }
            Passed::NoLeader if let Some(leader) = unsafe_leader.get() => {
                Err(cleartext::refer_to(self.request, &api.peers, leader))
            }
            Passed::NoLeader if matches!(kind, ForwardKind::Settings) => {
                Err(reply::text(503, NO_LEADER_FOR_SETTINGS))
            }
            Passed::NoLeader => Err(self.not_leader()),
            Passed::Failed { fate, why: reason } => {
                stats::add(Stat::ForwardedFailed, 1);
                let is_late = fate == Fate::Unknown && began.elapsed() >= options.timeout;
                let reason =
                    if is_late { with_blocker(reason, self.request, &api.remote) } else { reason };
                Err(self.unanswered(fate, &reason, kind))
            }
        }
    }

    /// Like [`Self::forward_unless_leader`], for statements. Reserves the memory for forwarding
    /// from the budget.
    pub(super) fn forward_within_budget(
        &mut self,
        body: &[u8],
        kind: ForwardKind,
    ) -> Result<(), Reply> {
        // `job` reserves memory for forwarding, and a streamed response holds it until sent.
        let job = self.job(FORWARD_BYTES)?;
        self.forward_unless_leader(ForwardBody::AsSent(body), kind)
            .map_err(|response| reply::holding(response, job))
    }

    /// Forwards a request that was not executed here because this node is not the leader.
    pub(super) fn retry_elsewhere(
        &mut self,
        payload: &[u8],
        result_options: ResultOptions,
    ) -> Reply {
        let response = self
            .forward_unless_leader(ForwardBody::AsJson(payload), ForwardKind::Data(result_options))
            .err();
        response.unwrap_or_else(|| self.not_leader())
    }

    /// Builds the error for a forwarded request that got no response.
    fn unanswered(&self, fate: Fate, reason: &str, kind: ForwardKind) -> Reply {
        match fate {
            // `Undone` means never executed, not rolled back.
            Fate::Unsent | Fate::Undone => {
                reply::text(503, &format!("leader not reachable, nothing was done: {reason}"))
            }
            Fate::CutByClient => {
                reply::text(400, &format!("cannot read the request body: {reason}"))
            }
            Fate::Unknown => {
                let lost = if changes_nothing(&self.request.method, kind) {
                    ApiError::NotDone(format!("the answer was lost, ask again: {reason}"))
                } else {
                    ApiError::Unknown(format!(
                        "the answer was lost, and the outcome is unknown; check whether the \
                         request was applied before you repeat it: {reason}"
                    ))
                };
                match kind {
                    ForwardKind::Data(result_options) => self.fail_results(lost, result_options),
                    _ => self.fail(lost),
                }
            }
        }
    }

    /// Builds a non-leader's response to a request that needs the leader.
    pub(super) fn not_leader(&self) -> Reply {
        let Self { api, request, params, .. } = self;
        if params.origin == RequestOrigin::Node {
            return misdirected();
        }
        if let Some(reason) = self.node.health().stop_reason() {
            return reply::text(503, &reason);
        }
        if params.has(QueryFlag::Redirect)
            && let Lookup::There(leader) = api.remote.find(self.node.request())
            && !leader.http_address.is_empty()
        {
            let scheme = api.peers.leader_scheme();
            let location =
                reply::location(scheme, &leader.http_address, &request.path, &request.query);
            return reply::redirect(301, location);
        }
        stats::add(Stat::LeaderNotFound, 1);
        reply::text(503, "leader not found")
    }
}

/// States the level of a linearizable read in its query string. The leader may have another default
/// during a rolling upgrade: that of release 0.7.0 is weak.
fn with_level<'q>(query: &'q str, params: &Params, kind: ForwardKind) -> Cow<'q, str> {
    let may_read = matches!(kind, ForwardKind::Data(result_options) if result_options.endpoint != SqlEndpoint::Execute);
    if may_read && params.level == RequestedLevel::Fixed(Level::Linearizable) {
        // The first value of a parameter wins, so this one also replaces an unknown name.
        return format!("level=linearizable&{query}").into();
    }
    query.into()
}

/// Tells a forwarding node that this node is not its leader.
pub(super) fn misdirected() -> Reply {
    reply::text(NOT_LEADER_STATUS, "not leader").with(NOT_LEADER, "1")
}

/// Builds the error for a request that this node authorized but the leader did not.
fn unauthorised(request: &Request<'_>, kind: ForwardKind) -> Reply {
    let what = match kind {
        ForwardKind::Data(ResultOptions { endpoint: SqlEndpoint::Execute, .. }) => "Execute",
        ForwardKind::Data(ResultOptions { endpoint: SqlEndpoint::Query, .. }) => "query",
        ForwardKind::Data(ResultOptions { endpoint: SqlEndpoint::Request, .. }) => "Request",
        ForwardKind::Session => "session",
        ForwardKind::Settings => "change of settings",
        ForwardKind::Transfer => "load",
        ForwardKind::Backup => "backup",
        ForwardKind::Small if request.method == Method::Delete => "remove",
        ForwardKind::Small if request.path == "/promote" => "promote",
        ForwardKind::Small if request.path == "/demote" => "demote",
        ForwardKind::Small if request.path == "/db/optimize" => "optimize",
        ForwardKind::Small => "stepdown",
    };
    reply::text(401, &format!("remote {what} not authorized"))
}

/// Whether a request is read-only, and so always safe to retry.
fn changes_nothing(method: &Method, kind: ForwardKind) -> bool {
    let is_query =
        matches!(kind, ForwardKind::Data(ResultOptions { endpoint: SqlEndpoint::Query, .. }));
    is_query || matches!(kind, ForwardKind::Backup) || matches!(method, Method::Get | Method::Head)
}
