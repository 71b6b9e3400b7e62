//! Checks the origin and the user of a request, calls its route, and adds the common headers.

use super::encode::reply;
use super::guards::{foreign, hosts};
use super::params::{Origin, Params};
use super::routes::{Match, Permission, Route};
use super::sql::keys;
use super::{Api, RQLITE_VERSION, VERSION, hrana, remote, routes};
use crate::auth::{Credentials, Needed, Verdict};
use crate::http::{Handler, Method, Reply, Request};
use crate::memory;
use crate::stats::{self, Stat};

/// The authentication challenge, with rqlite's realm.
const CHALLENGE: (&str, &str) = ("WWW-Authenticate", "Basic realm=\"rqlite\"");

/// Marks the refusals of a node that has to rejoin. It has done nothing, so a client may try another.
const OUT: &str = "X-QUORLITE-OUT";

const NEEDS_UI: &str = "The console needs the password of a user with the permission ui. Check \
    the users file, and reload this page to sign in again.";

impl Handler for Api {
    fn answer(&self, request: &mut Request<'_>) -> Reply {
        request.headers.retain(|(name, value)| {
            !(name.eq_ignore_ascii_case("Authorization") && Credentials::is_voucher(value))
        });
        self.answer_local(request)
    }
}

impl Api {
    /// Handles a client's request that may have this node's voucher.
    pub(crate) fn answer_local(&self, request: &mut Request<'_>) -> Reply {
        self.answer_from(request, Origin::Client)
    }

    /// Handles a forwarded request whose path prefix has been stripped.
    pub(super) fn answer_node(&self, request: &mut Request<'_>) -> Reply {
        if !routes::needs_leader(&request.method, &request.path) {
            return reply::text(404, "this endpoint is not forwarded: use the HTTP address");
        }
        let is_foreign = |name: &str| !name.is_empty() && name != self.node.cluster_name();
        if request.header(remote::CLUSTER).is_some_and(is_foreign) {
            return remote::misdirected();
        }
        self.answer_from(request, Origin::Node)
    }

    fn answer_from(&self, request: &mut Request<'_>, origin: Origin) -> Reply {
        stats::add(Stat::AllRequests, 1);
        let is_out = self.node.superseded().or_else(|| self.node.astray()).is_some();
        let mut reply = self.route(request, origin);
        if is_out && reply.status == 503 {
            reply.headers.push((OUT, "1".into()));
        }
        if reply.status >= 400 {
            stats::add(Stat::Refusals, 1);
        }
        self.push_common_headers(&mut reply);
        reply
    }

    fn route(&self, request: &mut Request<'_>, origin: Origin) -> Reply {
        if request.method == Method::Options {
            return reply::empty(200);
        }
        // A forwarding node has already checked the Host header.
        if origin == Origin::Client && !self.settings.hosts.admit(request) {
            return reply::text(403, hosts::REFUSAL);
        }
        if foreign::is_foreign(request, self.settings.allow_origin.as_deref()) {
            return reply::text(403, foreign::REFUSAL);
        }
        keys::move_to_own_path(request);
        let (mut reply, content_type) = match routes::find(&request.method, &request.path) {
            Match::Route(route) if route.permission == Permission::ByStatement => {
                (hrana::routes::in_json(self.answer_route(route, request, origin)), None)
            }
            Match::Route(route) => (self.answer_route(route, request, origin), route.content_type),
            Match::WrongMethod(other) => {
                let refusal = self.refusal(request, other.permission);
                (refusal.unwrap_or_else(|| reply::empty(405)), other.content_type)
            }
            Match::Unknown => (reply::empty(404), None),
        };
        let has_type = reply.headers.iter().any(|(name, _)| *name == "Content-Type");
        if let Some(content_type) = content_type
            && !has_type
        {
            reply.headers.push(("Content-Type", content_type.into()));
        }
        reply
    }

    /// Runs a route. Authorization comes before reading the body and before the route's counter.
    fn answer_route(&self, route: &Route, request: &mut Request<'_>, origin: Origin) -> Reply {
        if let Some(refusal) = self.refusal(request, route.permission) {
            return refusal;
        }
        // A forwarding node repeats only what was not done.
        if origin == Origin::Client
            && let Some(refusal) = self.once.refusal(request)
        {
            return refusal;
        }
        if let Some(stat) = route.stat {
            origin.count(stat, 1);
        }
        let writes = route.is_load() || route.permission == Permission::ByStatement;
        match Params::parse(&request.query) {
            Ok(params) => keys::refusal(request, &params, writes)
                .unwrap_or_else(|| self.within_budget(route, request, &params.asked_by(origin))),
            Err(bad) => reply::text(400, &bad.to_string()),
        }
    }

    /// Calls a route. Those of SQL and backups draw their memory themselves.
    fn within_budget(&self, route: &Route, request: &mut Request<'_>, params: &Params) -> Reply {
        let answer = |request: &mut Request<'_>| (route.answer)(self, request, params);
        // With plenty of memory, the Raft listener's own limit is enough for forwarded requests.
        let is_counted = params.origin == Origin::Client || memory::shares().is_small();
        if !route.uses_database() {
            return answer(request);
        }
        let place = match is_counted.then(|| self.memory.enter()).transpose() {
            Ok(place) => place,
            Err(refusal) => return refusal,
        };
        let is_on_files = route.works_on_files();
        let reply = if is_on_files {
            self.on_files(request, params, route.is_load(), answer)
        } else {
            answer(request)
        };
        reply::holding(reply, place)
    }

    /// Checks the authorization of a query again, because the users may have changed.
    pub(super) fn refusal_of_query(&self, request: &Request<'_>) -> Option<Reply> {
        self.refusal(request, Permission::Query)
    }

    /// Checks authorization. Returns the error response, or `None` if the request is allowed.
    fn refusal(&self, request: &Request<'_>, permission: Permission) -> Option<Reply> {
        let needed = permission.needed();
        let users = self.settings.users.as_ref().filter(|_| !needed.is_empty())?;
        let caller = Credentials::read(request.headers_named("Authorization"));
        let takes_one = permission == Permission::ByStatement;
        let needed = if takes_one { Needed::OneOf(needed) } else { Needed::All(needed) };
        let refusal = refusal_of(&users.check(&caller, request.peer.ip(), needed))?;
        // For an empty response, a browser shows an error page that explains nothing.
        let is_page = matches!(permission, Permission::Ui)
            && request.header("Accept").is_some_and(|types| types.contains("text/html"));
        Some(if is_page && refusal.status == 401 { reply::text(401, NEEDS_UI) } else { refusal })
    }

    fn push_common_headers(&self, reply: &mut Reply) {
        reply.headers.push(("X-RQLITE-VERSION", RQLITE_VERSION.into()));
        reply.headers.push(("X-QUORLITE-VERSION", VERSION.into()));
        reply.headers.push(("Access-Control-Allow-Methods", "OPTIONS, GET, POST".into()));
        if self.settings.users.is_none() {
            reply.headers.push(("Access-Control-Allow-Headers", "Content-Type".into()));
        } else {
            self.push_headers_about_users(reply);
        }
        if let Some(origin) = &self.settings.allow_origin {
            reply.headers.push(("Access-Control-Allow-Origin", origin.clone().into()));
        }
    }

    /// Adds the headers that make browsers ask for a password. As in rqlite, every response has
    /// them.
    fn push_headers_about_users(&self, reply: &mut Reply) {
        let allowed = "Content-Type, Authorization";
        reply.headers.push(("Access-Control-Allow-Headers", allowed.into()));
        reply.headers.push(("Access-Control-Allow-Credentials", "true".into()));
        // A response relayed from the leader already has this header.
        reply.headers.retain(|(name, _)| *name != CHALLENGE.0);
        reply.headers.push((CHALLENGE.0, CHALLENGE.1.into()));
    }
}

/// Counts a verdict, and returns its error response if it has one.
pub(super) fn refusal_of(verdict: &Verdict) -> Option<Reply> {
    match *verdict {
        Verdict::Allowed => {
            stats::add(Stat::AuthSuccesses, 1);
            None
        }
        Verdict::Refused => {
            stats::add(Stat::AuthFailures, 1);
            Some(reply::empty(401))
        }
        Verdict::Busy(why) => Some(reply::text(503, why)),
        Verdict::Closed(rest) => {
            stats::add(Stat::AuthFailures, 1);
            Some(reply::closed(rest))
        }
    }
}
