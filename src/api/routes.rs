//! The routing table of the HTTP API.
//!
//! `ROUTES` is the only definition of each endpoint's path, method, permission, handler, counter
//! and content type. `dispatch` looks a request up here, and uses the methods of `Route` to decide
//! which common checks apply.

use Method::{Delete, Get, Head, Post};
use PathPattern::{Exact, Prefix};

use super::archive::{diff, history, keys, revert, states};
use super::backups::{backup, delta, inspect, load, scheduled, undo};
use super::call::{RouteCall, RouteResult};
use super::cluster::{members, scrub};
use super::console;
use super::encode::reply::{self, JSON, PLAIN};
use super::hrana::parse::HranaEndpoint;
use super::hrana::routes as hrana;
use super::monitoring::{health, metrics, overview, status};
use super::running::routes as running;
use super::settings::users::{self, UserRoute};
use super::settings::{accepted, forget, import, restore, targets, values};
use super::sql::{analyze, statements, watch};
use crate::common::auth::Needed::{self, All};
use crate::common::auth::Permission::{
    Backup, Execute, LeaderOps, Load, Query, Ready, Remove, Snapshot, Status, Ui,
};
use crate::common::auth::{DEMOTE, OWN_WORK, PROMOTE, SETTINGS, SETTINGS_NAME, SETTINGS_OR_BACKUP};
use crate::common::http::{Content, Method, Reply};
use crate::common::stats::Stat;
use crate::common::stats::latency::RequestClass;
use crate::engine::running::WorkKind;
use crate::node::RecoveryCommand;

/// The permission of the Hrana routes, which check for each statement whether it needs `query` or
/// `execute`.
pub(super) const BY_STATEMENT: Needed<'static> = Needed::OneOf(&[Query, Execute]);

/// A path pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PathPattern {
    /// Matches only this path.
    Exact(&'static str),
    /// Matches any path that starts with this text.
    Prefix(&'static str),
}

impl PathPattern {
    pub(super) const fn text(self) -> &'static str {
        match self {
            Self::Exact(text) | Self::Prefix(text) => text,
        }
    }

    fn matches(self, path: &str) -> bool {
        match self {
            Self::Exact(text) => path == text,
            Self::Prefix(text) => path.starts_with(text),
        }
    }
}

type RouteHandler = fn(&mut RouteCall<'_, '_>) -> RouteResult;

/// One endpoint and method.
pub(super) struct Route {
    pub(super) method: Method,
    pub(super) path: PathPattern,
    /// Shown in `/status`, and enforced if the node has users.
    pub(super) permission: Needed<'static>,
    /// The request counter; `None` if there is none or the handler does the counting.
    pub(super) stat: Option<Stat>,
    /// Default for responses that set no content type.
    pub(super) content_type: Option<&'static str>,
    pub(super) handler: RouteHandler,
}

impl Route {
    pub(super) fn permission_names(&self) -> Vec<String> {
        let (All(needed) | Needed::OneOf(needed)) = self.permission;
        let names: Vec<_> = needed.iter().map(|permission| permission.name().to_owned()).collect();
        match self.permission {
            SETTINGS => vec![SETTINGS_NAME.to_owned()],
            SETTINGS_OR_BACKUP => vec![format!("{} or {SETTINGS_NAME}", Backup.name())],
            PROMOTE => vec!["join or promote".to_owned()],
            DEMOTE => vec!["remove or demote".to_owned()],
            OWN_WORK => vec!["query or execute or backup or load or kill".to_owned()],
            All(_) => names,
            Needed::OneOf(_) => vec![names.join(" or ")],
        }
    }

    /// Whether the route reads or writes the database. The other routes are for monitoring and
    /// administration.
    pub(super) fn uses_database(&self) -> bool {
        self.path.text().starts_with("/db/")
            || matches!(self.path, Exact("/boot" | "/dump"))
            || self.permission == BY_STATEMENT
    }

    /// Whether the route only reports on the node's status.
    pub(super) fn is_monitoring(&self) -> bool {
        matches!(self.permission, All([] | [Ready | Status])) && !self.uses_database()
    }

    /// Whether the route's requests are written to the audit log. That holds for every route unless
    /// it is known to run only SQL or to change nothing, so a new route is logged by default.
    pub(super) fn is_administrative(&self) -> bool {
        let only_runs_sql = self.permission == BY_STATEMENT
            || matches!(self.permission, All([Query | Execute] | [Query, Execute]));
        let only_reads = matches!(self.method, Get | Head)
            || self.uses_database() && matches!(self.permission, All([Backup] | [Backup, Query]))
            || matches!(self.path, Exact("/db/inspect" | "/backups/sync"));
        !only_runs_sql && !only_reads
    }

    /// Whether the route loads or checks a database file or an SQL script.
    pub(super) fn is_load(&self) -> bool {
        matches!(self.permission, All(needed) if needed.contains(&Load))
    }

    /// Whether the route works on uploaded or archived files.
    pub(super) fn works_on_files(&self) -> bool {
        self.is_load()
            || self.method == Post && matches!(self.path, Exact("/db/delta" | "/db/mirror"))
            || matches!(self.path, Exact("/db/archive" | "/db/archive/state"))
            || self.path == Exact("/db/archive/preview")
    }

    /// Returns the kind under which a whole database request appears in the list of running work
    /// (`/ps`), or `None` if it is not listed as a whole. The SQL routes list their statements
    /// themselves.
    pub(super) fn work_kind(&self, has_moment: bool) -> Option<WorkKind> {
        let reads_all = matches!(self.permission, All([Backup, ..]));
        if !reads_all && !self.is_load() {
            return has_moment.then_some(WorkKind::Query);
        }
        match self.path.text() {
            // This request only waits for a change.
            "/db/mirror" if self.method == Get => None,
            "/db/archive/preview" | "/db/archive/revert" => Some(WorkKind::Revert),
            _ if self.is_load() => Some(WorkKind::Restore),
            path if path.starts_with("/db/archive") || path == "/db/history" => {
                Some(WorkKind::Query)
            }
            _ => Some(WorkKind::Backup),
        }
    }

    pub(super) fn request_class(&self) -> RequestClass {
        match self.path.text() {
            "/db/execute" | "/db/once/execute" => RequestClass::Execute,
            "/db/query" => RequestClass::Query,
            "/db/request" | "/db/once/request" => RequestClass::Request,
            _ if self.permission == BY_STATEMENT => RequestClass::Hrana,
            _ => RequestClass::Other,
        }
    }

    /// Whether the route supports the parameters `at` and `before`.
    pub(super) fn accepts_moment(&self) -> bool {
        matches!(
            self.path,
            Prefix("/db/query" | "/db/backup")
                | Exact("/db/archive/state" | "/db/archive/query" | "/db/archive/restore")
        )
    }
}

const fn route(
    method: Method,
    path: PathPattern,
    permission: Needed<'static>,
    handler: RouteHandler,
    stat: Option<Stat>,
    content_type: Option<&'static str>,
) -> Route {
    Route { method, path, permission, stat, content_type, handler }
}

/// All routes, busiest first. As in rqlite, `/db/load` returns JSON labelled as plain text.
#[rustfmt::skip]
pub(super) static ROUTES: &[Route] = &[
    route(Post, Prefix("/db/execute"), All(&[Execute]), statements::execute, None, Some(JSON)),
    route(Get, Prefix("/db/query"), All(&[Query]), watch::query, Some(Stat::Queries), Some(JSON)),
    route(Post, Prefix("/db/query"), All(&[Query]), watch::query, Some(Stat::Queries), Some(JSON)),
    route(Post, Prefix("/db/request"), All(&[Query, Execute]), statements::request, Some(Stat::Requests), Some(JSON)),
    route(Post, Exact("/db/once/execute"), All(&[Execute]), statements::execute, None, Some(JSON)),
    route(Post, Exact("/db/once/request"), All(&[Query, Execute]), statements::request, Some(Stat::Requests), Some(JSON)),
    route(Post, Exact("/v2/pipeline"), BY_STATEMENT, |call| hrana::serve(call, HranaEndpoint::Pipeline), None, None),
    route(Post, Exact("/v3/pipeline"), BY_STATEMENT, |call| hrana::serve(call, HranaEndpoint::Pipeline), None, None),
    route(Post, Exact("/v3/cursor"), BY_STATEMENT, |call| hrana::serve(call, HranaEndpoint::Cursor), None, None),
    route(Post, Exact("/v1/execute"), BY_STATEMENT, |call| hrana::serve(call, HranaEndpoint::Execute), None, None),
    route(Post, Exact("/v1/batch"), BY_STATEMENT, |call| hrana::serve(call, HranaEndpoint::Batch), None, None),
    route(Get, Prefix("/db/sql"), All(&[Query]), analyze::sql, Some(Stat::Analyses), Some(JSON)),
    route(Post, Prefix("/db/sql"), All(&[Query]), analyze::sql, Some(Stat::Analyses), Some(JSON)),
    route(Get, Prefix("/db/backup"), All(&[Backup]), backup::backup, Some(Stat::Backups), None),
    route(Head, Prefix("/db/backup"), All(&[Backup]), backup::backup, None, None),
    route(Post, Exact("/db/delta"), All(&[Backup]), delta::delta, Some(Stat::Backups), None),
    route(Get, Exact("/db/checksums"), All(&[Backup]), delta::checksums, None, None),
    route(Get, Exact("/db/mirror"), All(&[Backup]), delta::follow, None, None),
    route(Post, Exact("/db/mirror"), All(&[Backup]), delta::compare, None, None),
    route(Post, Exact("/db/patch"), All(&[Load]), delta::patch, Some(Stat::Loads), Some(JSON)),
    route(Get, Prefix("/db/digest"), All(&[Backup]), scrub::digest, Some(Stat::Digests), Some(JSON)),
    route(Post, Prefix("/db/load"), All(&[Load]), load::load, Some(Stat::Loads), Some(PLAIN)),
    route(Get, Exact("/db/undo"), All(&[Load]), undo::undo, None, Some(JSON)),
    route(Post, Exact("/db/undo"), All(&[Load]), undo::undo, None, Some(JSON)),
    route(Post, Exact("/boot"), All(&[Load]), load::boot, Some(Stat::Boots), None),
    route(Post, Exact("/snapshot"), All(&[Snapshot]), members::snapshot, Some(Stat::UserSnapshots), None),
    route(Post, Exact("/scrub"), All(&[Snapshot]), scrub::scrub, None, Some(JSON)),
    route(Post, Exact("/repair"), All(&[Snapshot]), scrub::repair, None, Some(JSON)),
    route(Post, Exact("/repair/page"), All(&[Snapshot]), scrub::offer_page, None, Some(JSON)),
    route(Get, Exact("/backups"), All(&[Backup]), scheduled::backups, None, Some(JSON)),
    route(Post, Exact("/backups"), All(&[Backup]), scheduled::backups, None, Some(JSON)),
    route(Post, Exact("/backups/claim"), All(&[Backup, Load]), scheduled::claim, None, Some(JSON)),
    route(Post, Exact("/backups/pins"), All(&[Backup]), scheduled::pins, None, Some(JSON)),
    route(Delete, Exact("/backups/pins"), SETTINGS, scheduled::pins, None, Some(JSON)),
    route(Get, Exact("/backups/sync"), SETTINGS_OR_BACKUP, scheduled::transfers, None, Some(JSON)),
    route(Post, Exact("/backups/sync"), SETTINGS_OR_BACKUP, scheduled::sync, None, Some(JSON)),
    route(Get, Exact("/backups/targets"), Needed::OneOf(&[Backup, Status]), targets::list, None, Some(JSON)),
    route(Post, Exact("/backups/targets"), SETTINGS, targets::add, None, Some(JSON)),
    route(Delete, Exact("/backups/targets"), SETTINGS, targets::remove, None, Some(JSON)),
    route(Get, Exact("/settings"), All(&[Status]), values::list, None, Some(JSON)),
    route(Post, Exact("/settings"), SETTINGS, values::set, None, Some(JSON)),
    route(Delete, Exact("/settings"), SETTINGS, values::unset, None, Some(JSON)),
    route(Post, Exact("/settings/import"), SETTINGS, import::import, None, Some(JSON)),
    route(Post, Exact("/settings/restore"), SETTINGS, restore::restore, None, Some(JSON)),
    route(Get, Exact("/users"), SETTINGS, users::list, None, Some(JSON)),
    route(Post, Exact("/users"), SETTINGS, |call| users::change(call, UserRoute::Add), None, Some(JSON)),
    route(Delete, Exact("/users"), SETTINGS, |call| users::change(call, UserRoute::Remove), None, Some(JSON)),
    route(Post, Exact("/users/password"), SETTINGS, |call| users::change(call, UserRoute::Password), None, Some(JSON)),
    route(Post, Exact("/users/perms"), SETTINGS, |call| users::change(call, UserRoute::Perms), None, Some(JSON)),
    route(Post, Exact("/users/token"), SETTINGS, |call| users::change(call, UserRoute::Token), None, Some(JSON)),
    route(Delete, Exact("/users/token"), SETTINGS, |call| users::change(call, UserRoute::Revoke), None, Some(JSON)),
    route(Get, Exact("/db/history"), All(&[Backup]), history::history, None, Some(JSON)),
    route(Get, Exact("/db/archive"), All(&[Backup]), history::changes, None, Some(JSON)),
    route(Post, Exact("/db/archive/state"), All(&[Backup]), states::state, None, Some(JSON)),
    route(Post, Exact("/db/archive/query"), All(&[Backup, Query]), states::query, None, Some(JSON)),
    route(Post, Exact("/db/archive/restore"), All(&[Backup, Load]), states::restore, Some(Stat::Loads), Some(JSON)),
    route(Post, Exact("/db/archive/preview"), All(&[Backup]), revert::preview, None, Some(JSON)),
    route(Post, Exact("/db/archive/revert"), All(&[Backup, Load]), revert::revert, Some(Stat::Loads), Some(JSON)),
    route(Post, Exact("/db/archive/diff"), All(&[Backup]), diff::diff, None, Some(JSON)),
    route(Post, Exact("/db/archive/keys"), All(&[Backup]), keys::same_rows, None, Some(JSON)),
    route(Post, Exact("/db/archive/forget"), SETTINGS, forget::forget, None, Some(JSON)),
    route(Post, Exact("/db/inspect"), All(&[Load]), inspect::inspect, None, Some(JSON)),
    route(Post, Exact("/reap"), All(&[Snapshot]), members::reap, Some(Stat::UserReaps), Some(JSON)),
    route(Delete, Prefix("/remove"), All(&[Remove]), members::remove, None, None),
    route(Post, Exact("/promote"), PROMOTE, |call| members::assign(call, true), None, None),
    route(Post, Exact("/demote"), DEMOTE, |call| members::assign(call, false), None, None),
    route(Get, Exact("/takeover"), All(&[Remove]), |call| members::recover(call, RecoveryCommand::Takeover), None, Some(JSON)),
    route(Post, Exact("/takeover"), All(&[Remove]), |call| members::recover(call, RecoveryCommand::Takeover), None, Some(JSON)),
    route(Get, Exact("/rejoin"), All(&[Remove]), |call| members::recover(call, RecoveryCommand::Rejoin), None, Some(JSON)),
    route(Post, Exact("/rejoin"), All(&[Remove]), |call| members::recover(call, RecoveryCommand::Rejoin), None, Some(JSON)),
    route(Get, Prefix("/readyz"), All(&[Ready]), health::readyz, Some(Stat::Readyz), Some(PLAIN)),
    route(Head, Prefix("/readyz"), All(&[Ready]), health::readyz, Some(Stat::Readyz), Some(PLAIN)),
    route(Get, Prefix("/status"), All(&[Status]), status::status, Some(Stat::StatusRequests), Some(JSON)),
    route(Get, Prefix("/nodes"), All(&[Status]), members::nodes, None, Some(JSON)),
    route(Get, Exact("/leader"), All(&[LeaderOps]), members::leader, None, Some(JSON)),
    route(Post, Exact("/leader"), All(&[LeaderOps]), members::step_down, None, Some(JSON)),
    route(Post, Exact("/clock"), All(&[LeaderOps]), members::clock, None, None),
    route(Get, Exact("/overview"), All(&[Status]), overview::overview, None, Some(JSON)),
    route(Get, Exact("/doctor"), All(&[Status]), overview::doctor, None, Some(JSON)),
    route(Get, Exact("/ps"), OWN_WORK, running::list, None, Some(JSON)),
    route(Post, Exact("/kill"), OWN_WORK, running::kill, None, Some(JSON)),
    route(Post, Exact("/accepted"), SETTINGS, accepted::accept, None, Some(JSON)),
    route(Delete, Exact("/accepted"), SETTINGS, accepted::withdraw, None, Some(JSON)),
    route(Get, Exact("/licenses"), All(&[Status]), metrics::licenses, None, Some(PLAIN)),
    route(Get, Exact("/debug/vars"), All(&[Status]), metrics::vars, None, Some(JSON)),
    route(Get, Exact("/metrics"), All(&[Status]), metrics::metrics, None, Some(metrics::PROMETHEUS)),
    route(Get, Prefix("/debug/pprof"), All(&[Status]), no_profiles, None, None),
    route(Get, Prefix("/console"), All(&[Ui]), console::console, Some(Stat::Ui), Some(JSON)),
    route(Head, Prefix("/console"), All(&[Ui]), console::console, Some(Stat::Ui), Some(JSON)),
    route(Get, Exact("/dump"), All(&[Backup]), hrana::dump, Some(Stat::Backups), None),
    route(Get, Exact("/health"), All(&[Ready]), hrana::health, None, None),
    route(Get, Exact("/version"), All(&[Status]), hrana::version, None, None),
    route(Get, Exact("/v2"), All(&[]), hrana::probe, None, None),
    route(Get, Exact("/v3"), All(&[]), hrana::probe, None, None),
    route(Get, Exact("/"), All(&[]), to_console, None, Some("text/html; charset=utf-8")),
];

/// Endpoints that need a leader, and so are forwarded.
const FORWARDED: &[PathPattern] = &[
    Exact("/db/history"),
    Prefix("/db/execute"),
    Prefix("/db/query"),
    Prefix("/db/request"),
    Prefix("/db/once/"),
    Exact("/v2/pipeline"),
    Exact("/v3/pipeline"),
    Exact("/v3/cursor"),
    Exact("/v1/execute"),
    Exact("/v1/batch"),
    Prefix("/db/backup"),
    Exact("/db/delta"),
    Exact("/db/checksums"),
    Exact("/db/patch"),
    Exact("/db/mirror"),
    Prefix("/db/load"),
    Exact("/db/undo"),
    Prefix("/db/archive"),
    Exact("/backups"),
    Exact("/backups/claim"),
    Exact("/backups/pins"),
    Exact("/backups/sync"),
    Exact("/backups/targets"),
    Prefix("/settings"),
    Prefix("/users"),
    Exact("/accepted"),
    Prefix("/remove"),
    Exact("/promote"),
    Exact("/demote"),
    Exact("/leader"),
    Exact("/clock"),
];

/// Whether another node may forward this request.
pub(super) fn needs_leader(method: &Method, path: &str) -> bool {
    *method != Method::Options && FORWARDED.iter().any(|forwarded| forwarded.matches(path))
}

/// The result of a route lookup.
pub(super) enum RouteMatch {
    Route(&'static Route),
    /// The path exists, but not with this method. Holds one of the path's routes.
    WrongMethod(&'static Route),
    Unknown,
}

pub(super) fn find(method: &Method, path: &str) -> RouteMatch {
    let mut on_path = ROUTES.iter().filter(|route| route.path.matches(path)).peekable();
    let Some(&first) = on_path.peek() else { return RouteMatch::Unknown };
    on_path
        .find(|route| route.method == *method)
        .map_or(RouteMatch::WrongMethod(first), RouteMatch::Route)
}

fn to_console(call: &mut RouteCall<'_, '_>) -> RouteResult {
    // libSQL's clients send their WebSocket handshake to this path.
    if call.request.header("Upgrade").is_some_and(|value| value.eq_ignore_ascii_case("websocket")) {
        let (scheme, host) =
            (call.api.scheme(), call.request.header("Host").unwrap_or("HOST:PORT"));
        let message =
            format!("this server has no WebSocket: give the client the URL {scheme}://{host}");
        // Log the reason too, because these clients show only the status.
        log::info!("a handshake was refused: {message}");
        return Ok(reply::text(400, &message));
    }
    let content = Content::Bytes(b"<a href=\"console/\">Found</a>.\n\n".to_vec());
    Ok(Reply { content, ..reply::redirect(302, "console/".to_owned()) })
}

/// Rejects pprof requests, which are specific to the Go runtime.
fn no_profiles(_: &mut RouteCall<'_, '_>) -> RouteResult {
    Ok(reply::text(501, "this is not a Go program and has no pprof profiles: use perf or gdb"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(method: &Method, path: &str) -> u16 {
        match find(method, path) {
            RouteMatch::Route(_) => 200,
            RouteMatch::WrongMethod(_) => 405,
            RouteMatch::Unknown => 404,
        }
    }

    #[test]
    fn prefixes_match_longer_paths_and_exact_paths_do_not() {
        for (method, path, expected) in [
            (Post, "/db/execute", 200),
            (Post, "/db/executeXYZ", 200),
            (Get, "/db/execute", 405),
            (Head, "/db/query", 405),
            (Post, "/db/query/", 200),
            (Get, "/db/backup", 200),
            (Head, "/db/backup", 200),
            (Post, "/db/backup", 405),
            (Get, "/db/digest", 200),
            (Post, "/db/digest", 405),
            (Get, "/db/load", 405),
            (Post, "/boot", 200),
            (Post, "/boot/", 404),
            (Get, "/boot", 405),
            (Get, "/debug/vars", 200),
            (Get, "/debug/vars/", 404),
            (Post, "/licenses", 405),
            (Get, "/snapshot", 405),
            (Post, "/scrub", 200),
            (Get, "/repair", 405),
            (Delete, "/remove", 200),
            (Get, "/remove", 405),
            (Post, "/leader", 200),
            (Delete, "/leader", 405),
            (Get, "/statusx", 200),
            (Get, "/", 200),
            (Get, "/join", 404),
            (Get, "/favicon.ico", 404),
            (Get, "/db/", 404),
        ] {
            assert_eq!(verdict(&method, path), expected, "{method} {path}");
        }
    }

    #[test]
    fn no_route_hides_another() {
        for (index, route) in ROUTES.iter().enumerate() {
            let RouteMatch::Route(matched) = find(&route.method, route.path.text()) else {
                panic!("{} is not found", route.path.text());
            };
            assert!(std::ptr::eq(matched, &raw const ROUTES[index]), "{}", route.path.text());
        }
    }

    #[test]
    fn one_path_needs_one_permission() {
        // Listing the settings may need a weaker permission than changing them.
        let compared =
            || ROUTES.iter().filter(|route| route.method == Get || route.permission != SETTINGS);
        for route in compared() {
            let same = compared().filter(|other| other.path == route.path);
            assert!(same.into_iter().all(|other| other.permission == route.permission));
        }
        let open = ROUTES.iter().filter(|route| route.permission == All(&[]));
        assert_eq!(open.map(|route| route.path.text()).collect::<Vec<_>>(), ["/v2", "/v3", "/"]);
    }

    #[test]
    fn only_sql_and_reads_are_not_logged() {
        let unlogged = ROUTES.iter().filter(|route| !route.is_administrative());
        let unlogged = unlogged.filter(|route| !matches!(route.method, Get | Head));
        assert_eq!(
            unlogged.map(|route| route.path.text()).collect::<Vec<_>>().join(" "),
            "/db/execute /db/query /db/request /db/once/execute /db/once/request /v2/pipeline \
             /v3/pipeline /v3/cursor /v1/execute /v1/batch /db/sql /db/delta /db/mirror \
             /backups/sync /db/archive/state /db/archive/query /db/archive/preview \
             /db/archive/diff /db/archive/keys /db/inspect"
        );
    }

    #[test]
    fn statements_that_may_write_need_both_permissions() {
        let RouteMatch::Route(route) = find(&Post, "/db/request") else { panic!("no such route") };
        assert_eq!(route.permission_names(), ["query", "execute"]);
    }
}
