//! The routing table.
//!
//! It alone defines each endpoint's path, method, permission, handler, counter and content type.

use Method::{Delete, Get, Head, Post};
use Path::{Exact, Prefix};

use super::archive::{changes, past, revert};
use super::cluster::{members, roles, scrub, takeover};
use super::copies::{backup, delta, digest, inspect, load, mirror, scheduled, undo};
use super::encode::reply::{self, JSON, PLAIN};
use super::hrana::routes as hrana;
use super::monitoring::{leading, metrics, overview, status};
use super::params::Params;
use super::sql::{analyze, history, query, statements};
use super::{Api, console};
use crate::auth;
use crate::http::{Content, Method, Reply, Request};
use crate::stats::Stat;

/// The permission that a route requires. Shown in `/status`, and enforced only with `-auth`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Permission {
    None,
    Execute,
    Query,
    QueryAndExecute,
    /// `query` or `execute`. The route checks which one each statement needs.
    ByStatement,
    Backup,
    BackupAndQuery,
    BackupAndLoad,
    Load,
    Snapshot,
    Join,
    Remove,
    Status,
    LeaderOps,
    Ready,
    Ui,
}

impl Permission {
    /// Returns the user permissions. All are required, except for `ByStatement`.
    pub(super) const fn needed(self) -> &'static [auth::Permission] {
        match self {
            Self::None => &[],
            Self::Execute => &[auth::Permission::Execute],
            Self::Query => &[auth::Permission::Query],
            Self::QueryAndExecute | Self::ByStatement => {
                &[auth::Permission::Query, auth::Permission::Execute]
            }
            Self::Backup => &[auth::Permission::Backup],
            Self::BackupAndQuery => &[auth::Permission::Backup, auth::Permission::Query],
            Self::BackupAndLoad => &[auth::Permission::Backup, auth::Permission::Load],
            Self::Load => &[auth::Permission::Load],
            Self::Snapshot => &[auth::Permission::Snapshot],
            Self::Join => &[auth::Permission::Join],
            Self::Remove => &[auth::Permission::Remove],
            Self::Status => &[auth::Permission::Status],
            Self::LeaderOps => &[auth::Permission::LeaderOps],
            Self::Ready => &[auth::Permission::Ready],
            Self::Ui => &[auth::Permission::Ui],
        }
    }

    pub(super) fn names(self) -> Vec<&'static str> {
        if self == Self::ByStatement {
            return vec!["query or execute"];
        }
        self.needed().iter().map(|one| one.name()).collect()
    }
}

/// A path pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Path {
    /// Matches only this path.
    Exact(&'static str),
    /// Matches any path that starts with this text.
    Prefix(&'static str),
}

impl Path {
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

type Answer = fn(&Api, &mut Request<'_>, &Params) -> Reply;

/// One endpoint and method.
pub(super) struct Route {
    pub(super) method: Method,
    pub(super) path: Path,
    pub(super) permission: Permission,
    /// The request counter; `None` if there is none or the handler does the counting.
    pub(super) stat: Option<Stat>,
    /// Default for responses that set no content type.
    pub(super) content_type: Option<&'static str>,
    pub(super) answer: Answer,
}

impl Route {
    /// Whether it reads or writes the database. The others are for monitoring and administration.
    pub(super) fn uses_database(&self) -> bool {
        self.path.text().starts_with("/db/")
            || matches!(self.path, Exact("/boot" | "/dump"))
            || self.permission == Permission::ByStatement
    }

    /// Whether it checks a file or a script, or loads one.
    pub(super) const fn is_load(&self) -> bool {
        matches!(self.permission, Permission::Load | Permission::BackupAndLoad)
    }

    /// Whether it works on uploaded or archived files.
    pub(super) fn works_on_files(&self) -> bool {
        self.is_load()
            || self.method == Post && matches!(self.path, Exact("/db/delta" | "/db/mirror"))
            || self.permission == Permission::Backup && self.path.text().starts_with("/db/archive")
    }
}

const fn route(
    method: Method,
    path: Path,
    permission: Permission,
    answer: Answer,
    stat: Option<Stat>,
    content_type: Option<&'static str>,
) -> Route {
    Route { method, path, permission, stat, content_type, answer }
}

/// All routes, busiest first. As in rqlite, `/db/load` returns JSON labelled as plain text.
#[rustfmt::skip]
pub(super) static ROUTES: &[Route] = &[
    route(Post, Prefix("/db/execute"), Permission::Execute, statements::execute, None, Some(JSON)),
    route(Get, Prefix("/db/query"), Permission::Query, query::query, Some(Stat::Queries), Some(JSON)),
    route(Post, Prefix("/db/query"), Permission::Query, query::query, Some(Stat::Queries), Some(JSON)),
    route(Post, Prefix("/db/request"), Permission::QueryAndExecute, statements::request, Some(Stat::Requests), Some(JSON)),
    route(Post, Exact("/db/once/execute"), Permission::Execute, statements::execute, None, Some(JSON)),
    route(Post, Exact("/db/once/request"), Permission::QueryAndExecute, statements::request, Some(Stat::Requests), Some(JSON)),
    route(Post, Exact("/v2/pipeline"), Permission::ByStatement, hrana::pipeline, None, None),
    route(Post, Exact("/v3/pipeline"), Permission::ByStatement, hrana::pipeline, None, None),
    route(Post, Exact("/v3/cursor"), Permission::ByStatement, hrana::cursor, None, None),
    route(Post, Exact("/v1/execute"), Permission::ByStatement, hrana::execute, None, None),
    route(Post, Exact("/v1/batch"), Permission::ByStatement, hrana::batch, None, None),
    route(Get, Prefix("/db/sql"), Permission::Query, analyze::sql, Some(Stat::Analyses), Some(JSON)),
    route(Post, Prefix("/db/sql"), Permission::Query, analyze::sql, Some(Stat::Analyses), Some(JSON)),
    route(Get, Prefix("/db/backup"), Permission::Backup, backup::backup, Some(Stat::Backups), None),
    route(Head, Prefix("/db/backup"), Permission::Backup, backup::backup, None, None),
    route(Post, Exact("/db/delta"), Permission::Backup, delta::delta, Some(Stat::Backups), None),
    route(Get, Exact("/db/checksums"), Permission::Backup, delta::checksums, None, None),
    route(Get, Exact("/db/mirror"), Permission::Backup, mirror::follow, None, None),
    route(Post, Exact("/db/mirror"), Permission::Backup, mirror::compare, None, None),
    route(Post, Exact("/db/patch"), Permission::Load, delta::patch, Some(Stat::Loads), Some(JSON)),
    route(Get, Prefix("/db/digest"), Permission::Backup, digest::digest, Some(Stat::Digests), Some(JSON)),
    route(Post, Prefix("/db/load"), Permission::Load, load::load, Some(Stat::Loads), Some(PLAIN)),
    route(Get, Exact("/db/undo"), Permission::Load, undo::undo, None, Some(JSON)),
    route(Post, Exact("/db/undo"), Permission::Load, undo::undo, None, Some(JSON)),
    route(Post, Exact("/boot"), Permission::Load, load::boot, Some(Stat::Boots), None),
    route(Post, Exact("/snapshot"), Permission::Snapshot, members::snapshot, Some(Stat::UserSnapshots), None),
    route(Post, Exact("/scrub"), Permission::Snapshot, scrub::scrub, None, Some(JSON)),
    route(Post, Exact("/repair"), Permission::Snapshot, scrub::repair, None, Some(JSON)),
    route(Post, Exact("/repair/page"), Permission::Snapshot, scrub::offer_page, None, Some(JSON)),
    route(Get, Exact("/backups"), Permission::Backup, scheduled::backups, None, Some(JSON)),
    route(Post, Exact("/backups"), Permission::Backup, scheduled::backups, None, Some(JSON)),
    route(Get, Exact("/db/history"), Permission::Backup, history::history, None, Some(JSON)),
    route(Get, Exact("/db/archive"), Permission::Backup, changes::changes, None, Some(JSON)),
    route(Post, Exact("/db/archive/state"), Permission::Backup, past::state, None, Some(JSON)),
    route(Post, Exact("/db/archive/query"), Permission::BackupAndQuery, past::query, None, Some(JSON)),
    route(Post, Exact("/db/archive/restore"), Permission::BackupAndLoad, past::restore, Some(Stat::Loads), Some(JSON)),
    route(Post, Exact("/db/archive/preview"), Permission::Backup, revert::preview, None, Some(JSON)),
    route(Post, Exact("/db/archive/revert"), Permission::BackupAndLoad, revert::revert, Some(Stat::Loads), Some(JSON)),
    route(Post, Exact("/db/inspect"), Permission::Load, inspect::inspect, None, Some(JSON)),
    route(Post, Exact("/reap"), Permission::Snapshot, members::reap, Some(Stat::UserReaps), Some(JSON)),
    route(Delete, Prefix("/remove"), Permission::Remove, members::remove, None, None),
    route(Post, Exact("/promote"), Permission::Join, roles::promote, None, None),
    route(Post, Exact("/demote"), Permission::Remove, roles::demote, None, None),
    route(Get, Exact("/takeover"), Permission::Remove, takeover::takeover, None, Some(JSON)),
    route(Post, Exact("/takeover"), Permission::Remove, takeover::takeover, None, Some(JSON)),
    route(Get, Exact("/rejoin"), Permission::Remove, takeover::rejoin, None, Some(JSON)),
    route(Post, Exact("/rejoin"), Permission::Remove, takeover::rejoin, None, Some(JSON)),
    route(Get, Prefix("/readyz"), Permission::Ready, leading::readyz, Some(Stat::Readyz), Some(PLAIN)),
    route(Head, Prefix("/readyz"), Permission::Ready, leading::readyz, Some(Stat::Readyz), Some(PLAIN)),
    route(Get, Prefix("/status"), Permission::Status, status::status, Some(Stat::StatusRequests), Some(JSON)),
    route(Get, Prefix("/nodes"), Permission::Status, members::nodes, None, Some(JSON)),
    route(Get, Exact("/leader"), Permission::LeaderOps, members::leader, None, Some(JSON)),
    route(Post, Exact("/leader"), Permission::LeaderOps, members::step_down, None, Some(JSON)),
    route(Post, Exact("/clock"), Permission::LeaderOps, members::clock, None, None),
    route(Get, Exact("/overview"), Permission::Status, overview::overview, None, Some(JSON)),
    route(Get, Exact("/licenses"), Permission::Status, metrics::licenses, None, Some(PLAIN)),
    route(Get, Exact("/debug/vars"), Permission::Status, metrics::vars, None, Some(JSON)),
    route(Get, Exact("/metrics"), Permission::Status, metrics::metrics, None, Some(metrics::PROMETHEUS)),
    route(Get, Prefix("/debug/pprof"), Permission::Status, no_profiles, None, None),
    route(Get, Prefix("/console"), Permission::Ui, console::console, Some(Stat::Ui), Some(JSON)),
    route(Head, Prefix("/console"), Permission::Ui, console::console, Some(Stat::Ui), Some(JSON)),
    route(Get, Exact("/dump"), Permission::Backup, hrana::dump, Some(Stat::Backups), None),
    route(Get, Exact("/health"), Permission::Ready, hrana::health, None, None),
    route(Get, Exact("/version"), Permission::Status, hrana::version, None, None),
    route(Get, Exact("/v2"), Permission::None, hrana::probe, None, None),
    route(Get, Exact("/v3"), Permission::None, hrana::probe, None, None),
    route(Get, Exact("/"), Permission::None, to_console, None, Some("text/html; charset=utf-8")),
];

/// Endpoints that need a leader, and so are forwarded.
const FORWARDED: &[Path] = &[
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
pub(super) enum Match {
    Route(&'static Route),
    /// The path exists, but not with this method. Holds one of the path's routes.
    WrongMethod(&'static Route),
    Unknown,
}

pub(super) fn find(method: &Method, path: &str) -> Match {
    let mut on_path = ROUTES.iter().filter(|route| route.path.matches(path)).peekable();
    let Some(&first) = on_path.peek() else { return Match::Unknown };
    on_path.find(|route| route.method == *method).map_or(Match::WrongMethod(first), Match::Route)
}

fn to_console(api: &Api, request: &mut Request<'_>, _: &Params) -> Reply {
    // libSQL's clients send their handshake here.
    if request.header("Upgrade").is_some_and(|it| it.eq_ignore_ascii_case("websocket")) {
        let (scheme, host) = (api.scheme(), request.header("Host").unwrap_or("HOST:PORT"));
        let sentence =
            format!("this server has no WebSocket: give the client the URL {scheme}://{host}");
        // These clients show only the status.
        log::info!("a handshake was refused: {sentence}");
        return reply::text(400, &sentence);
    }
    let mut reply = reply::redirect(302, "console/".to_owned());
    reply.content = Content::Bytes(b"<a href=\"console/\">Found</a>.\n\n".to_vec());
    reply
}

/// Rejects pprof requests, which are specific to the Go runtime.
fn no_profiles(_: &Api, _: &mut Request<'_>, _: &Params) -> Reply {
    reply::text(501, "this is not a Go program and has no pprof profiles: use perf or gdb")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(method: &Method, path: &str) -> u16 {
        match find(method, path) {
            Match::Route(_) => 200,
            Match::WrongMethod(_) => 405,
            Match::Unknown => 404,
        }
    }

    #[test]
    fn prefixes_take_more_and_exact_paths_do_not() {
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
        for (place, route) in ROUTES.iter().enumerate() {
            let Match::Route(found) = find(&route.method, route.path.text()) else {
                panic!("{} is not found", route.path.text());
            };
            assert!(std::ptr::eq(found, &raw const ROUTES[place]), "{}", route.path.text());
        }
    }

    #[test]
    fn one_path_needs_one_permission() {
        for route in ROUTES {
            let same = ROUTES.iter().filter(|other| other.path == route.path);
            assert!(same.into_iter().all(|other| other.permission == route.permission));
        }
        let open = ROUTES.iter().filter(|route| route.permission == Permission::None);
        assert_eq!(open.map(|route| route.path.text()).collect::<Vec<_>>(), ["/v2", "/v3", "/"]);
    }

    #[test]
    fn statements_that_may_write_need_both_permissions() {
        let Match::Route(route) = find(&Post, "/db/request") else { panic!("no such route") };
        assert_eq!(route.permission.names(), ["query", "execute"]);
    }
}
