//! The entry point for every API request: runs the checks that all routes share, calls the route's
//! handler, and adds the common response headers.
//!
//! Requests come from clients through the HTTP listener, or from other nodes that forward them. The
//! steps are, in order:
//!
//! 1. Find the route, and reject browser attacks (cross-site and `Host` header checks).
//! 2. Authorise the user. This happens before the body is read.
//! 3. Parse the query string.
//! 4. For a database route, apply the limits on concurrency and memory.
//! 5. Call the handler, and write the audit log line if the route is administrative.

use super::audit::AuditRecord;
use super::call::RouteCall;
use super::encode::reply;
use super::guards::limits::TOO_LARGE_FOR_NODES;
use super::guards::memory::{FILE_BYTES, refusal};
use super::guards::{browsers, sign_in};
use super::params::{Params, QueryFlag, RequestOrigin};
use super::routes::{self, Audit, Route, RouteMatch, RouteMemory, RouteWork};
use super::sql::keys;
use super::{Api, RQLITE_VERSION, VERSION, cleartext, hrana, remote};
use crate::common::auth::{Credentials, Denial, Needed, Permission, Users, Verdict};
use crate::common::http::{Handler, Method, Reply, Request};
use crate::common::memory;
use crate::common::stats::latency::{RequestClass, RequestTimer};
use crate::common::stats::{self, Stat};
use crate::common::util::error_code::{UNDO_BYTES_HEADER, UNDO_LOST_HEADER};
use crate::engine::running::WorkKind;

/// The authentication challenge, with rqlite's realm.
const CHALLENGE: (&str, &str) = ("WWW-Authenticate", "Basic realm=\"rqlite\"");

/// Header on the refusals of a node that has to rejoin the cluster. The request was not executed,
/// so a client may try another node.
const OUT_HEADER: &str = "X-QUORLITE-OUT";

const TOO_MANY: &str =
    "too many requests are running or waiting: try again, or raise -memory-max or -http-max-conns";

const AWAITS_SETTINGS: &str = "this node has not received the cluster's users and settings yet: \
    ask another node, or try again when /readyz says that it is ready";

const MOMENT_UNSUPPORTED: &str = "nothing was done: this route does not accept at or before. For \
    time travel, use /db/query or /db/backup";

const UNDO_LOST_WARNING: &str = "this write succeeded, but the leader could not save the data that \
    it replaced, so the leader's undo log now begins after it. To revert it or go further back, \
    you need another member's undo log or a backup";

/// A route's response, or the refusal to call it.
type DispatchResult = Result<Reply, Reply>;

impl Handler for Api {
    fn answer(&self, request: &mut Request<'_>) -> Reply {
        request.headers.retain(|(name, value)| {
            !(name.eq_ignore_ascii_case("Authorization") && Credentials::is_voucher(value))
        });
        self.answer_local(request)
    }
}

impl Api {
    /// Handles a client's request and accepts a voucher in it: an `Authorization` value with which
    /// this node vouches for a user. Requests from the network have any voucher removed first,
    /// because only a node may create one.
    pub(crate) fn answer_local(&self, request: &mut Request<'_>) -> Reply {
        cleartext::mark_transport(request, self.settings.tls.is_some());
        self.answer_from(request, RequestOrigin::Client)
    }

    /// Handles a forwarded request whose path prefix has been stripped.
    pub(super) fn answer_node(&self, request: &mut Request<'_>) -> Reply {
        if !routes::needs_leader(&request.method, &request.path) {
            return reply::text(404, "this endpoint is not forwarded: use the HTTP address");
        }
        let is_foreign = |name: &str| !name.is_empty() && name != self.node.raft().cluster_name();
        if request.header(remote::CLUSTER_HEADER).is_some_and(is_foreign) {
            return remote::misdirected();
        }
        self.answer_from(request, RequestOrigin::Node)
    }

    fn answer_from(&self, request: &mut Request<'_>, origin: RequestOrigin) -> Reply {
        stats::add(Stat::AllRequests, 1);
        let must_rejoin = self
            .node
            .health()
            .stop_reason()
            .or_else(|| self.node.monitor().wiped_member_error())
            .is_some();
        let mut reply = self.route(request, origin);
        if must_rejoin && reply.status == 503 {
            reply.headers.push((OUT_HEADER, "1".into()));
        }
        if reply.status >= 400 {
            stats::add(Stat::Refusals, 1);
        }
        self.push_common_headers(&mut reply);
        reply
    }

    fn route(&self, request: &mut Request<'_>, origin: RequestOrigin) -> Reply {
        if request.method == Method::Options {
            return reply::empty(200);
        }
        let allowed_origin = self.settings.allow_origin.as_deref();
        if browsers::is_cross_site_write(request, self.settings.scheme(), allowed_origin) {
            return reply::text(403, browsers::CROSS_SITE_REFUSAL);
        }
        keys::move_to_once_path(request);
        hrana::routes::move_setting_to_header(request);
        let found = routes::find(&request.method, &request.path);
        // A forwarding node has already checked the Host header.
        if origin == RequestOrigin::Client
            && self.is_open_to_rebinding(request, &found)
            && !self.settings.hosts.admit(request)
        {
            return reply::text(403, browsers::REFUSAL);
        }
        let (mut reply, content_type) = match found {
            RouteMatch::Route(route) => {
                let reply = self.answer_timed(route, request, origin);
                let reply =
                    if route.is_hrana() { hrana::routes::with_json_error(reply) } else { reply };
                (reply, route.content_type)
            }
            RouteMatch::WrongMethod(other) => {
                let refusal = self.authorize(request, other.permission).err();
                (refusal.unwrap_or_else(|| wrong_method(request, other)), other.content_type)
            }
            RouteMatch::Unknown => (reply::empty(404), None),
        };
        let has_type = reply.headers.iter().any(|(name, _)| *name == "Content-Type");
        if let Some(content_type) = content_type
            && !has_type
        {
            reply.headers.push(("Content-Type", content_type.into()));
        }
        reply
    }

    /// Whether a web site that points its name at this node could gain anything by this request.
    /// Such a site has no login, and the metrics contain neither data nor secrets.
    fn is_open_to_rebinding(&self, request: &Request<'_>, found: &RouteMatch) -> bool {
        let needs_no_login = |users: &Users| match found {
            RouteMatch::Route(route) if route.permission != Needed::All(&[]) => {
                Credentials::read(request.headers_named("Authorization")) == Credentials::None
                    && users.allows_anonymous(route.permission)
            }
            RouteMatch::Route(_) | RouteMatch::WrongMethod(_) | RouteMatch::Unknown => false,
        };
        request.path != "/metrics" && self.users().is_none_or(needs_no_login)
    }

    /// Runs a route and records its latency, which includes sending a streamed body. A forwarded
    /// request is measured only on the node that the client has called.
    fn answer_timed(
        &self,
        route: &Route,
        request: &mut Request<'_>,
        origin: RequestOrigin,
    ) -> Reply {
        if origin == RequestOrigin::Node {
            return self.answer_route(route, request, origin);
        }
        let class =
            if let RouteWork::Sql(class) = route.work { class } else { RequestClass::Other };
        let timer = RequestTimer::start(class);
        reply::holding(self.answer_route(route, request, origin), timer)
    }

    /// Runs a route, and logs it if it is administrative. Authorization comes before reading the
    /// body and before the route's counter.
    fn answer_route(
        &self,
        route: &Route,
        request: &mut Request<'_>,
        origin: RequestOrigin,
    ) -> Reply {
        let admitted =
            if self.node.health().awaits_settings() && route.work != RouteWork::Monitoring {
                Err(reply::text(503, AWAITS_SETTINGS))
            } else {
                self.authorize(request, route.permission)
            };
        let audit = (route.audit == Audit::Logged).then(|| {
            let is_verified = admitted.as_ref().err().is_none_or(only_lacks_permission);
            let user = self.verified_user(request).filter(|_| is_verified);
            AuditRecord::new(user, request, origin)
        });
        let (Ok(reply) | Err(reply)) =
            admitted.and_then(|()| self.run_admitted(route, request, origin, audit.as_ref()));
        if let Some(audit) = audit {
            audit.log(&route.method, route.path.text(), &reply);
        }
        reply
    }

    /// Parses the query string of an authorised request, runs the remaining checks and calls the
    /// handler.
    fn run_admitted(
        &self,
        route: &Route,
        request: &mut Request<'_>,
        origin: RequestOrigin,
        audit: Option<&AuditRecord>,
    ) -> DispatchResult {
        // Forwarded requests are checked too, as a load balancer may send a repeat to another node.
        self.repeat_guard.check(request)?;
        if origin == RequestOrigin::Client && self.users().is_some() {
            sign_in::check_shown_user(request, || self.verified_user(request))?;
        }
        if let Some(stat) = route.stat {
            origin.count(stat, 1);
        }
        let parsed = Params::parse(&request.query);
        let mut params = parsed.map_err(|bad| reply::text(400, &bad.to_string()))?;
        params.origin = origin;
        audit.inspect(|audit| audit.record_params(&params));
        if origin == RequestOrigin::Node
            && !request.body.limit(self.settings.limits.forwarded_bytes_max, TOO_LARGE_FOR_NODES)
        {
            return Err(reply::text(413, TOO_LARGE_FOR_NODES));
        }
        if params.has_moment() && route.uses_database() && !route.accepts_moment {
            return Err(reply::text(400, MOMENT_UNSUPPORTED));
        }
        let downloads = &std::sync::OnceLock::new();
        let call = &mut RouteCall {
            api: self,
            node: &self.node.for_request(),
            request,
            params: &params,
            downloads,
            admission: None,
            audit,
        };
        keys::check(call, route.refuses_keys)?;
        let kind = match route.work {
            RouteWork::Monitoring | RouteWork::Management => return Ok(call.run(route.handler)),
            RouteWork::Listed(kind, _) => kind,
            // Opening the historical state can take long, and happens before any statement runs.
            RouteWork::Sql(_) if params.has_moment() => WorkKind::Query,
            RouteWork::Sql(_) | RouteWork::Unlisted => return run_with_undo_warnings(call, route),
        };
        Ok(call.run_listed(kind, &|call| {
            run_with_undo_warnings(call, route).unwrap_or_else(|refusal| refusal)
        }))
    }

    /// Fails unless the request's user has the permissions.
    pub(super) fn authorize(&self, request: &Request<'_>, needed: Needed<'_>) -> Result<(), Reply> {
        if needed == Needed::All(&[]) {
            return Ok(());
        }
        let Some(users) = self.users() else { return Ok(()) };
        let caller = Credentials::read(request.headers_named("Authorization"));
        let (verdict, denial) = users.check_with_reason(&caller, request.peer.ip(), needed);
        enforce_with(&verdict, &denial).map_err(|refusal| {
            let is_console = needed == Needed::All(&[Permission::Ui]) && refusal.status == 401;
            is_console.then(|| sign_in::explain(request, &denial)).flatten().unwrap_or(refusal)
        })
    }

    /// Returns the user of an authorised request, whose login has therefore been checked.
    pub(super) fn verified_user(&self, request: &Request<'_>) -> Option<String> {
        self.all_users.name_of(&Credentials::read(request.headers_named("Authorization")))
    }

    fn push_common_headers(&self, reply: &mut Reply) {
        reply.headers.push(("X-RQLITE-VERSION", RQLITE_VERSION.into()));
        reply.headers.push(("X-QUORLITE-VERSION", VERSION.into()));
        reply.headers.push(("Access-Control-Allow-Methods", "OPTIONS, GET, POST, DELETE".into()));
        let has_users = self.users().is_some();
        // Browsers use this list only if an origin is allowed, so otherwise it stays the same as
        // rqlite's.
        let allowed = match (has_users, &self.settings.allow_origin) {
            (false, None) => "Content-Type",
            (true, None) => "Content-Type, Authorization",
            (_, Some(_)) => "Content-Type, Authorization, Idempotency-Key, If-None-Match",
        };
        reply.headers.push(("Access-Control-Allow-Headers", allowed.into()));
        if has_users {
            // These make browsers ask for a password. As in rqlite, every response has them.
            reply.headers.push(("Access-Control-Allow-Credentials", "true".into()));
            // A response relayed from the leader already has this header.
            reply.headers.retain(|(name, _)| *name != CHALLENGE.0);
            reply.headers.push((CHALLENGE.0, CHALLENGE.1.into()));
        }
        if let Some(origin) = &self.settings.allow_origin {
            reply.headers.push(("Access-Control-Allow-Origin", origin.clone().into()));
            let exposed = "ETag, Idempotent-Replayed";
            reply.headers.push(("Access-Control-Expose-Headers", exposed.into()));
        }
    }
}

/// Calls a database route, and warns the client if its write could not be recorded in the undo log.
/// The warning is a header, because some rqlite clients reject a JSON field that rqlite lacks.
fn run_with_undo_warnings(call: &mut RouteCall<'_, '_>, route: &Route) -> DispatchResult {
    let context = call.node.request();
    if call.has(QueryFlag::KeepUndoLog) || route.keeps_undo_log {
        context.keep_undo_log();
    }
    let mut reply = run_within_limits(call, route)?;
    if context.has_shrunk() {
        reply =
            reply.with(UNDO_BYTES_HEADER, call.node.time_travel().undo_log().bytes().to_string());
    }
    Ok(if context.has_loss() { reply.with(UNDO_LOST_HEADER, UNDO_LOST_WARNING) } else { reply })
}

/// Calls a database route within the limit on concurrent requests. Routes that work on whole files
/// get their memory here, whereas the SQL and backup routes reserve their own.
fn run_within_limits(call: &mut RouteCall<'_, '_>, route: &Route) -> DispatchResult {
    let client = (call.params.origin == RequestOrigin::Client).then(|| call.request.peer.ip());
    let slot = call.api.database_requests.admit(client).map_err(|_| reply::busy(TOO_MANY))?;
    let reply = match route.work {
        RouteWork::Listed(_, RouteMemory::Files) => run_file_route(call, route, 0)?,
        RouteWork::Listed(_, RouteMemory::Upload) => {
            run_file_route(call, route, memory::shares().borrowed_by_load())?
        }
        _ => call.run(route.handler),
    };
    Ok(reply::holding(reply, slot))
}

/// Calls a route that works on whole files, within a memory job that borrows `bytes` from the pool
/// for requests. If the route fails after running out of memory, reports that instead, because the
/// route's own message may not show why SQLite failed.
fn run_file_route(call: &mut RouteCall<'_, '_>, route: &Route, bytes: u64) -> DispatchResult {
    let mut borrowed = call.api.requests.hold();
    borrowed.grow_to(bytes, &call.memory_timeout()).map_err(refusal)?;
    let mut job = call.job(FILE_BYTES)?;
    job.borrow(borrowed);
    let reply = job.run(|| call.run(route.handler));
    let has_failed = reply.status >= 400 && !reply.is_of_unknown_outcome();
    if has_failed && let Some(shortage) = job.shortage() {
        return Ok(refusal(shortage));
    }
    Ok(reply::holding(reply, job))
}

/// Counts the verdict on a login, and fails unless it allows the request.
pub(super) fn enforce(verdict: &Verdict) -> Result<(), Reply> {
    enforce_with(verdict, &Denial::Login)
}

/// Like `enforce`. A 401 response reports `denial` as its reason, in a header.
fn enforce_with(verdict: &Verdict, denial: &Denial) -> Result<(), Reply> {
    let (stat, outcome) = match *verdict {
        Verdict::Allowed => (Stat::AuthSuccesses, Ok(())),
        Verdict::Refused => {
            (Stat::AuthFailures, Err(reply::empty(401).with(Denial::HEADER, denial.to_header())))
        }
        Verdict::Closed(rest) => (Stat::AuthFailures, Err(reply::throttled(rest))),
        Verdict::Busy(message) => return Err(reply::text(503, message)),
    };
    stats::add(stat, 1);
    outcome
}

/// Whether a refused request had valid credentials, and only the permission was missing.
fn only_lacks_permission(refusal: &Reply) -> bool {
    let denial = refusal.headers.iter().find(|(name, _)| *name == Denial::HEADER);
    denial.is_some_and(|(_, reason)| *reason != Denial::Login.to_header())
}

/// Builds the 405 response. Its body is empty, as in rqlite, except for `curl -T` (which sends
/// PUT), whose user would mistake empty output for success.
fn wrong_method(request: &Request<'_>, route: &Route) -> Reply {
    let is_upload = request.method == Method::Put && route.method == Method::Post;
    if is_upload && request.header("User-Agent").is_some_and(|agent| agent.starts_with("curl/")) {
        reply::text(
            405,
            "this route does not accept PUT, so nothing was done. With curl -T, add -X POST",
        )
    } else {
        reply::empty(405)
    }
}
