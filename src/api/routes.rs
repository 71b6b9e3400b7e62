//! The routing table of the HTTP API.
//!
//! `ROUTES` is the only definition of each endpoint. Besides its path, method, permission and
//! handler, a row declares everything by which `dispatch` chooses the common checks: the kind of
//! work, its memory, whether it is audited, and whether another node may forward it.

use Audit::{Logged, Quiet};
use Method::{Delete, Get, Head, Post};
use PathPattern::{Exact, Prefix};
use RouteMemory::{ByHandler, Files, Upload};
use RouteWork::{Listed, Management, Monitoring, Sql, Unlisted};

use super::archive::{diff, history, keys, revert, states};
use super::backups::{backup, delta, fetch, inspect, load, scheduled, undo};
use super::call::{RouteCall, RouteResult};
use super::cluster::{members, scrub};
use super::console;
use super::encode::reply::{self, JSON, PLAIN};
use super::hrana::parse::HranaEndpoint;
use super::hrana::routes as hrana;
use super::monitoring::{health, metrics, overview, recent, status};
use super::running::routes as running;
use super::settings::users::{self, UserRoute};
use super::settings::{accepted, forget, import, restore, targets, values};
use super::sql::{analyze, execute, optimize, watch};
use crate::common::auth::Needed::{self, All};
use crate::common::auth::Permission::{
    Backup, Execute, LeaderOps, Load, Optimize, Query, Ready, Remove, Snapshot, Status, Ui,
};
use crate::common::auth::{DEMOTE, OWN_WORK, PROMOTE, SETTINGS, SETTINGS_OR_BACKUP};
use crate::common::http::{Content, Method, Reply};
use crate::common::stats::Stat;
use crate::common::stats::latency::RequestClass as Class;
use crate::engine::running::WorkKind as Kind;
use crate::node::RecoveryCommand;

/// The permission of the Hrana routes, which check for each statement whether it needs `query` or
/// `execute`.
const BY_STATEMENT: Needed<'static> = Needed::OneOf(&[Query, Execute]);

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

/// The kind of work that a route does.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RouteWork {
    /// Reports on the node, even before the node has received the cluster's users and settings.
    Monitoring,
    /// Shows or changes the cluster's members, settings or backup targets.
    Management,
    /// Runs statements, whose latency is recorded under this class. The handler reserves their
    /// memory and adds them to the list of running work (`/ps`).
    Sql(Class),
    /// Uses the database, and is in the list of running work until its response has been sent.
    Listed(Kind, RouteMemory),
    /// Uses the database, but is not in the list of running work.
    Unlisted,
}

/// The memory that `dispatch` reserves for a route.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RouteMemory {
    /// None, because the handler reserves what it needs.
    ByHandler,
    /// A memory job, for work on whole files.
    Files,
    /// Like `Files`, plus the share for loading or checking a database file or an SQL script.
    Upload,
}

/// Whether a route's requests are written to the audit log.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Audit {
    Logged,
    /// Only for a route that runs SQL or changes nothing.
    Quiet,
}

/// One endpoint and method.
pub(super) struct Route {
    pub(super) method: Method,
    pub(super) path: PathPattern,
    /// Shown in `/status`, and enforced if the node has users.
    pub(super) permission: Needed<'static>,
    pub(super) work: RouteWork,
    pub(super) audit: Audit,
    /// Whether the route may need the leader, so that another node may forward it.
    is_forwarded: bool,
    /// Whether the route supports the parameters `at` and `before`.
    pub(super) accepts_moment: bool,
    /// Whether the undo log must not be trimmed to make space for the route's writes.
    pub(super) keeps_undo_log: bool,
    /// Whether an `Idempotency-Key` is refused, because the route writes and cannot honour one.
    pub(super) refuses_keys: bool,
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
            All(_) => names,
            Needed::OneOf(_) => vec![names.join(" or ")],
        }
    }

    pub(super) fn uses_database(&self) -> bool {
        matches!(self.work, Sql(_) | Listed(..) | Unlisted)
    }

    pub(super) fn is_hrana(&self) -> bool {
        self.work == Sql(Class::Hrana)
    }

    const fn forwarded(mut self) -> Self {
        self.is_forwarded = true;
        self
    }

    const fn with_moment(mut self) -> Self {
        self.accepts_moment = true;
        self
    }

    const fn keeping_undo_log(mut self) -> Self {
        self.keeps_undo_log = true;
        self
    }

    const fn refusing_keys(mut self) -> Self {
        self.refuses_keys = true;
        self
    }
}

#[expect(clippy::too_many_arguments, reason = "they are the columns of the table")]
const fn route(
    method: Method,
    path: PathPattern,
    permission: Needed<'static>,
    work: RouteWork,
    audit: Audit,
    handler: RouteHandler,
    stat: Option<Stat>,
    content_type: Option<&'static str>,
) -> Route {
    Route {
        method,
        path,
        permission,
        work,
        audit,
        is_forwarded: false,
        accepts_moment: false,
        keeps_undo_log: false,
        refuses_keys: false,
        stat,
        content_type,
        handler,
    }
}

/// All routes, busiest first. As in rqlite, `/db/load` returns JSON labelled as plain text.
#[rustfmt::skip]
pub(super) static ROUTES: &[Route] = &[
    route(Post, Prefix("/db/execute"), All(&[Execute]), Sql(Class::Execute), Quiet, execute::execute, None, Some(JSON)).forwarded(),
    route(Get, Prefix("/db/query"), All(&[Query]), Sql(Class::Query), Quiet, watch::query, Some(Stat::Queries), Some(JSON)).forwarded().with_moment(),
    route(Post, Prefix("/db/query"), All(&[Query]), Sql(Class::Query), Quiet, watch::query, Some(Stat::Queries), Some(JSON)).forwarded().with_moment(),
    route(Post, Prefix("/db/request"), All(&[Query, Execute]), Sql(Class::Request), Quiet, execute::request, Some(Stat::Requests), Some(JSON)).forwarded(),
    route(Post, Exact("/db/once/execute"), All(&[Execute]), Sql(Class::Execute), Quiet, execute::execute, None, Some(JSON)).forwarded(),
    route(Post, Exact("/db/once/request"), All(&[Query, Execute]), Sql(Class::Request), Quiet, execute::request, Some(Stat::Requests), Some(JSON)).forwarded(),
    route(Post, Exact("/v2/pipeline"), BY_STATEMENT, Sql(Class::Hrana), Quiet, |call| hrana::serve(call, HranaEndpoint::Pipeline), None, None).forwarded().refusing_keys(),
    route(Post, Exact("/v3/pipeline"), BY_STATEMENT, Sql(Class::Hrana), Quiet, |call| hrana::serve(call, HranaEndpoint::Pipeline), None, None).forwarded().refusing_keys(),
    route(Post, Exact("/v3/cursor"), BY_STATEMENT, Sql(Class::Hrana), Quiet, |call| hrana::serve(call, HranaEndpoint::Cursor), None, None).forwarded().refusing_keys(),
    route(Post, Exact("/v1/execute"), BY_STATEMENT, Sql(Class::Hrana), Quiet, |call| hrana::serve(call, HranaEndpoint::Execute), None, None).forwarded().refusing_keys(),
    route(Post, Exact("/v1/batch"), BY_STATEMENT, Sql(Class::Hrana), Quiet, |call| hrana::serve(call, HranaEndpoint::Batch), None, None).forwarded().refusing_keys(),
    route(Get, Prefix("/db/sql"), All(&[Query]), Sql(Class::Other), Quiet, analyze::sql, Some(Stat::Analyses), Some(JSON)),
    route(Post, Prefix("/db/sql"), All(&[Query]), Sql(Class::Other), Quiet, analyze::sql, Some(Stat::Analyses), Some(JSON)),
    route(Get, Prefix("/db/backup"), All(&[Backup]), Listed(Kind::Backup, ByHandler), Quiet, backup::backup, Some(Stat::Backups), None).forwarded().with_moment(),
    route(Head, Prefix("/db/backup"), All(&[Backup]), Listed(Kind::Backup, ByHandler), Quiet, backup::backup, None, None).forwarded().with_moment(),
    route(Post, Exact("/db/delta"), All(&[Backup]), Listed(Kind::Backup, Files), Quiet, delta::delta, Some(Stat::Backups), None).forwarded(),
    route(Get, Exact("/db/checksums"), All(&[Backup]), Listed(Kind::Backup, ByHandler), Quiet, delta::checksums, None, None).forwarded(),
    route(Get, Exact("/db/mirror"), All(&[Backup]), Unlisted, Quiet, delta::follow, None, None).forwarded(),
    route(Post, Exact("/db/mirror"), All(&[Backup]), Listed(Kind::Backup, Files), Quiet, delta::compare, None, None).forwarded(),
    route(Post, Exact("/db/patch"), All(&[Load]), Listed(Kind::Restore, Upload), Logged, delta::patch, Some(Stat::Loads), Some(JSON)).forwarded().refusing_keys(),
    route(Get, Prefix("/db/digest"), All(&[Backup]), Listed(Kind::Backup, ByHandler), Quiet, scrub::digest, Some(Stat::Digests), Some(JSON)),
    route(Post, Prefix("/db/load"), All(&[Load]), Listed(Kind::Restore, Upload), Logged, load::load, Some(Stat::Loads), Some(PLAIN)).forwarded().refusing_keys(),
    route(Get, Exact("/db/undo"), All(&[Load]), Listed(Kind::Restore, Upload), Quiet, undo::undo, None, Some(JSON)).forwarded().refusing_keys(),
    route(Post, Exact("/db/undo"), All(&[Load]), Listed(Kind::Restore, Upload), Logged, undo::undo, None, Some(JSON)).forwarded().refusing_keys(),
    route(Post, Exact("/db/optimize"), All(&[Optimize]), Sql(Class::Other), Logged, optimize::optimize, Some(Stat::Optimizes), Some(JSON)).forwarded().keeping_undo_log().refusing_keys(),
    route(Post, Exact("/boot"), All(&[Load]), Listed(Kind::Restore, Upload), Logged, load::boot, Some(Stat::Boots), None).refusing_keys(),
    route(Post, Exact("/snapshot"), All(&[Snapshot]), Management, Logged, members::snapshot, Some(Stat::UserSnapshots), None),
    route(Post, Exact("/scrub"), All(&[Snapshot]), Management, Logged, scrub::scrub, None, Some(JSON)),
    route(Post, Exact("/repair"), All(&[Snapshot]), Management, Logged, scrub::repair, None, Some(JSON)),
    route(Post, Exact("/repair/page"), All(&[Snapshot]), Management, Logged, scrub::offer_page, None, Some(JSON)),
    route(Get, Exact("/backups"), All(&[Backup]), Management, Quiet, scheduled::backups, None, Some(JSON)).forwarded(),
    route(Post, Exact("/backups"), All(&[Backup]), Management, Logged, scheduled::backups, None, Some(JSON)).forwarded(),
    route(Post, Exact("/backups/claim"), All(&[Backup, Load]), Management, Logged, scheduled::claim, None, Some(JSON)).forwarded().refusing_keys(),
    route(Post, Exact("/backups/fetch"), All(&[Backup]), Listed(Kind::Backup, Upload), Logged, fetch::fetch, None, Some(JSON)).forwarded(),
    route(Post, Exact("/backups/pins"), All(&[Backup]), Management, Logged, scheduled::pins, None, Some(JSON)).forwarded(),
    route(Delete, Exact("/backups/pins"), SETTINGS, Management, Logged, scheduled::pins, None, Some(JSON)).forwarded(),
    route(Get, Exact("/backups/sync"), SETTINGS_OR_BACKUP, Management, Quiet, scheduled::transfers, None, Some(JSON)).forwarded(),
    route(Post, Exact("/backups/sync"), SETTINGS_OR_BACKUP, Management, Quiet, scheduled::sync, None, Some(JSON)).forwarded(),
    route(Get, Exact("/backups/targets"), Needed::OneOf(&[Backup, Status]), Management, Quiet, targets::list, None, Some(JSON)).forwarded(),
    route(Post, Exact("/backups/targets"), SETTINGS, Management, Logged, targets::add, None, Some(JSON)).forwarded(),
    route(Delete, Exact("/backups/targets"), SETTINGS, Management, Logged, targets::remove, None, Some(JSON)).forwarded(),
    route(Get, Exact("/settings"), All(&[Status]), Monitoring, Quiet, values::list, None, Some(JSON)).forwarded(),
    route(Post, Exact("/settings"), SETTINGS, Management, Logged, values::set, None, Some(JSON)).forwarded(),
    route(Delete, Exact("/settings"), SETTINGS, Management, Logged, values::unset, None, Some(JSON)).forwarded(),
    route(Post, Exact("/settings/import"), SETTINGS, Management, Logged, import::import, None, Some(JSON)).forwarded(),
    route(Post, Exact("/settings/restore"), SETTINGS, Management, Logged, restore::restore, None, Some(JSON)).forwarded(),
    route(Get, Exact("/users"), SETTINGS, Management, Quiet, users::list, None, Some(JSON)).forwarded(),
    route(Post, Exact("/users"), SETTINGS, Management, Logged, |call| users::change(call, UserRoute::Add), None, Some(JSON)).forwarded(),
    route(Delete, Exact("/users"), SETTINGS, Management, Logged, |call| users::change(call, UserRoute::Remove), None, Some(JSON)).forwarded(),
    route(Post, Exact("/users/password"), SETTINGS, Management, Logged, |call| users::change(call, UserRoute::Password), None, Some(JSON)).forwarded(),
    route(Post, Exact("/users/perms"), SETTINGS, Management, Logged, |call| users::change(call, UserRoute::Perms), None, Some(JSON)).forwarded(),
    route(Post, Exact("/users/token"), SETTINGS, Management, Logged, |call| users::change(call, UserRoute::Token), None, Some(JSON)).forwarded(),
    route(Delete, Exact("/users/token"), SETTINGS, Management, Logged, |call| users::change(call, UserRoute::Revoke), None, Some(JSON)).forwarded(),
    route(Get, Exact("/db/history"), All(&[Backup]), Listed(Kind::Query, ByHandler), Quiet, history::history, None, Some(JSON)).forwarded(),
    route(Get, Exact("/db/archive"), All(&[Backup]), Listed(Kind::Query, Files), Quiet, history::changes, None, Some(JSON)).forwarded(),
    route(Post, Exact("/db/archive/state"), All(&[Backup]), Listed(Kind::Query, Files), Quiet, states::state, None, Some(JSON)).forwarded().with_moment(),
    route(Post, Exact("/db/archive/query"), All(&[Backup, Query]), Listed(Kind::Query, ByHandler), Quiet, states::query, None, Some(JSON)).forwarded().with_moment(),
    route(Post, Exact("/db/archive/restore"), All(&[Backup, Load]), Listed(Kind::Restore, Upload), Logged, states::restore, Some(Stat::Loads), Some(JSON)).forwarded().with_moment().keeping_undo_log().refusing_keys(),
    route(Post, Exact("/db/archive/preview"), All(&[Backup]), Listed(Kind::Revert, Files), Quiet, revert::preview, None, Some(JSON)).forwarded(),
    route(Post, Exact("/db/archive/revert"), All(&[Backup, Load]), Listed(Kind::Revert, Upload), Logged, revert::revert, Some(Stat::Loads), Some(JSON)).forwarded().keeping_undo_log().refusing_keys(),
    route(Post, Exact("/db/archive/diff"), All(&[Backup]), Listed(Kind::Query, ByHandler), Quiet, diff::diff, None, Some(JSON)).forwarded(),
    route(Post, Exact("/db/archive/keys"), All(&[Backup]), Listed(Kind::Query, ByHandler), Quiet, keys::same_rows, None, Some(JSON)).forwarded(),
    route(Post, Exact("/db/archive/forget"), SETTINGS, Unlisted, Logged, forget::forget, None, Some(JSON)).forwarded().keeping_undo_log(),
    route(Post, Exact("/db/inspect"), All(&[Load]), Listed(Kind::Restore, Upload), Quiet, inspect::inspect, None, Some(JSON)).refusing_keys(),
    route(Post, Exact("/reap"), All(&[Snapshot]), Management, Logged, members::reap, Some(Stat::UserReaps), Some(JSON)),
    route(Delete, Prefix("/remove"), All(&[Remove]), Management, Logged, members::remove, None, None).forwarded(),
    route(Post, Exact("/promote"), PROMOTE, Management, Logged, |call| members::assign(call, true), None, None).forwarded(),
    route(Post, Exact("/demote"), DEMOTE, Management, Logged, |call| members::assign(call, false), None, None).forwarded(),
    route(Get, Exact("/takeover"), All(&[Remove]), Management, Quiet, |call| members::recover(call, RecoveryCommand::Takeover), None, Some(JSON)),
    route(Post, Exact("/takeover"), All(&[Remove]), Management, Logged, |call| members::recover(call, RecoveryCommand::Takeover), None, Some(JSON)),
    route(Get, Exact("/rejoin"), All(&[Remove]), Management, Quiet, |call| members::recover(call, RecoveryCommand::Rejoin), None, Some(JSON)),
    route(Post, Exact("/rejoin"), All(&[Remove]), Management, Logged, |call| members::recover(call, RecoveryCommand::Rejoin), None, Some(JSON)),
    route(Get, Prefix("/readyz"), All(&[Ready]), Monitoring, Quiet, health::readyz, Some(Stat::Readyz), Some(PLAIN)),
    route(Head, Prefix("/readyz"), All(&[Ready]), Monitoring, Quiet, health::readyz, Some(Stat::Readyz), Some(PLAIN)),
    route(Get, Prefix("/status"), All(&[Status]), Monitoring, Quiet, status::status, Some(Stat::StatusRequests), Some(JSON)),
    route(Get, Prefix("/nodes"), All(&[Status]), Monitoring, Quiet, members::nodes, None, Some(JSON)),
    route(Get, Exact("/leader"), All(&[LeaderOps]), Management, Quiet, members::leader, None, Some(JSON)).forwarded(),
    route(Post, Exact("/leader"), All(&[LeaderOps]), Management, Logged, members::step_down, None, Some(JSON)).forwarded(),
    route(Post, Exact("/clock"), All(&[LeaderOps]), Management, Logged, members::clock, None, None).forwarded(),
    route(Get, Exact("/overview"), All(&[Status]), Monitoring, Quiet, overview::overview, None, Some(JSON)),
    route(Get, Exact("/doctor"), All(&[Status]), Monitoring, Quiet, overview::doctor, None, Some(JSON)),
    route(Get, Exact("/ps"), OWN_WORK, Management, Quiet, running::list, None, Some(JSON)),
    route(Post, Exact("/kill"), OWN_WORK, Management, Logged, running::kill, None, Some(JSON)),
    route(Post, Exact("/accepted"), SETTINGS, Management, Logged, accepted::accept, None, Some(JSON)).forwarded(),
    route(Delete, Exact("/accepted"), SETTINGS, Management, Logged, accepted::withdraw, None, Some(JSON)).forwarded(),
    route(Get, Exact("/licenses"), All(&[Status]), Monitoring, Quiet, metrics::licenses, None, Some(PLAIN)),
    route(Get, Exact("/debug/vars"), All(&[Status]), Monitoring, Quiet, metrics::vars, None, Some(JSON)),
    route(Get, Exact("/metrics"), All(&[Status]), Monitoring, Quiet, metrics::metrics, None, Some(super::prometheus::CONTENT_TYPE)),
    route(Get, Exact("/metrics/samples"), All(&[Status]), Monitoring, Quiet, recent::samples, None, Some(JSON)),
    route(Get, Exact("/metrics/metadata"), All(&[Status]), Monitoring, Quiet, recent::metadata, None, Some(JSON)),
    route(Get, Prefix("/debug/pprof"), All(&[Status]), Monitoring, Quiet, no_profiles, None, None),
    route(Get, Prefix("/console"), All(&[Ui]), Management, Quiet, console::console, Some(Stat::Ui), Some(JSON)),
    route(Head, Prefix("/console"), All(&[Ui]), Management, Quiet, console::console, Some(Stat::Ui), Some(JSON)),
    route(Post, Exact("/console/plan"), All(&[Ui]), Management, Quiet, console::plan::plan, None, Some(JSON)),
    route(Post, Exact("/console/csv"), All(&[Ui]), Management, Quiet, console::csv::csv, None, Some("application/octet-stream")),
    route(Get, Exact("/dump"), All(&[Backup]), Listed(Kind::Backup, ByHandler), Quiet, hrana::dump, Some(Stat::Backups), None),
    route(Get, Exact("/health"), All(&[Ready]), Monitoring, Quiet, hrana::health, None, None),
    route(Get, Exact("/version"), All(&[Status]), Monitoring, Quiet, hrana::version, None, None),
    route(Get, Exact("/v2"), All(&[]), Monitoring, Quiet, hrana::probe, None, None),
    route(Get, Exact("/v3"), All(&[]), Monitoring, Quiet, hrana::probe, None, None),
    route(Get, Exact("/"), All(&[]), Monitoring, Quiet, to_console, None, Some("text/html; charset=utf-8")),
];

/// Whether another node may forward this request.
pub(super) fn needs_leader(method: &Method, path: &str) -> bool {
    match find(method, path) {
        RouteMatch::Route(route) | RouteMatch::WrongMethod(route) => {
            route.is_forwarded && *method != Method::Options
        }
        RouteMatch::Unknown => false,
    }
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
            (call.api.settings.scheme(), call.request.header("Host").unwrap_or("HOST:PORT"));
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
        let unlogged = ROUTES.iter().filter(|route| route.audit == Quiet);
        let unlogged = unlogged.filter(|route| !matches!(route.method, Get | Head));
        assert_eq!(
            unlogged.map(|route| route.path.text()).collect::<Vec<_>>().join(" "),
            "/db/execute /db/query /db/request /db/once/execute /db/once/request /v2/pipeline \
             /v3/pipeline /v3/cursor /v1/execute /v1/batch /db/sql /db/delta /db/mirror \
             /backups/sync /db/archive/state /db/archive/query /db/archive/preview \
             /db/archive/diff /db/archive/keys /db/inspect /console/plan /console/csv"
        );
    }

    #[test]
    fn statements_that_may_write_need_both_permissions() {
        let RouteMatch::Route(route) = find(&Post, "/db/request") else { panic!("no such route") };
        assert_eq!(route.permission_names(), ["query", "execute"]);
    }
}
