//! Data for the permission matrix: each route's required permissions, and the test callers.

use serde_json::Value;

use super::user;
use crate::support::server::basic;

/// Every permission of rqlite's, and our own.
pub(super) const PERMISSIONS: [&str; 20] = [
    "all",
    "execute",
    "query",
    "backup",
    "load",
    "snapshot",
    "remove",
    "leader-ops",
    "status",
    "ready",
    "ui",
    "join",
    "join-read-only",
    "join-read-replica",
    "settings",
    "promote",
    "demote",
    "cdc-hwm-update",
    "kill",
    "optimize",
];

/// The requirement of the Hrana (libSQL protocol) routes. Either permission opens a session, and
/// each statement is then checked separately.
const BY_STATEMENT: &str = "query or execute";
const OWN_WORK: &str = "query or execute or backup or load or kill";

/// Every route with all the permissions it requires. An unlisted route fails the test.
pub(super) const NEEDS: [(&str, &str, &[&str]); 101] = [
    ("POST", "/db/execute", &["execute"]),
    ("GET", "/db/query", &["query"]),
    ("POST", "/db/query", &["query"]),
    ("POST", "/db/request", &["query", "execute"]),
    ("POST", "/db/once/execute", &["execute"]),
    ("POST", "/db/once/request", &["query", "execute"]),
    ("GET", "/db/sql", &["query"]),
    ("POST", "/db/sql", &["query"]),
    ("GET", "/db/backup", &["backup"]),
    ("HEAD", "/db/backup", &["backup"]),
    ("POST", "/db/delta", &["backup"]),
    ("GET", "/db/checksums", &["backup"]),
    ("GET", "/db/mirror", &["backup"]),
    ("POST", "/db/mirror", &["backup"]),
    ("POST", "/db/patch", &["load"]),
    ("GET", "/db/digest", &["backup"]),
    ("GET", "/db/history", &["backup"]),
    ("GET", "/db/archive", &["backup"]),
    ("POST", "/db/archive/state", &["backup"]),
    ("POST", "/db/archive/query", &["backup", "query"]),
    ("POST", "/db/archive/restore", &["backup", "load"]),
    ("POST", "/db/archive/preview", &["backup"]),
    ("POST", "/db/archive/revert", &["backup", "load"]),
    ("POST", "/db/archive/diff", &["backup"]),
    ("POST", "/db/archive/keys", &["backup"]),
    ("POST", "/db/archive/forget", &["settings"]),
    ("GET", "/backups", &["backup"]),
    ("POST", "/backups", &["backup"]),
    ("POST", "/backups/claim", &["backup", "load"]),
    ("POST", "/backups/fetch", &["backup"]),
    ("POST", "/backups/pins", &["backup"]),
    ("DELETE", "/backups/pins", &["settings"]),
    ("GET", "/backups/sync", &["backup or settings"]),
    ("POST", "/backups/sync", &["backup or settings"]),
    ("GET", "/backups/targets", &["backup or status"]),
    ("POST", "/backups/targets", &["settings"]),
    ("DELETE", "/backups/targets", &["settings"]),
    ("GET", "/settings", &["status"]),
    ("POST", "/settings", &["settings"]),
    ("DELETE", "/settings", &["settings"]),
    ("POST", "/settings/import", &["settings"]),
    ("POST", "/settings/restore", &["settings"]),
    ("GET", "/users", &["settings"]),
    ("POST", "/users", &["settings"]),
    ("DELETE", "/users", &["settings"]),
    ("POST", "/users/password", &["settings"]),
    ("POST", "/users/perms", &["settings"]),
    ("POST", "/users/token", &["settings"]),
    ("DELETE", "/users/token", &["settings"]),
    ("POST", "/accepted", &["settings"]),
    ("DELETE", "/accepted", &["settings"]),
    ("GET", "/doctor", &["status"]),
    ("GET", "/ps", &[OWN_WORK]),
    ("POST", "/kill", &[OWN_WORK]),
    ("POST", "/db/inspect", &["load"]),
    ("POST", "/db/load", &["load"]),
    ("GET", "/db/undo", &["load"]),
    ("POST", "/db/undo", &["load"]),
    ("POST", "/db/optimize", &["optimize"]),
    ("POST", "/boot", &["load"]),
    ("POST", "/snapshot", &["snapshot"]),
    ("POST", "/scrub", &["snapshot"]),
    ("POST", "/repair", &["snapshot"]),
    ("POST", "/repair/page", &["snapshot"]),
    ("POST", "/reap", &["snapshot"]),
    ("DELETE", "/remove", &["remove"]),
    ("POST", "/promote", &["join or promote"]),
    ("POST", "/demote", &["remove or demote"]),
    ("GET", "/takeover", &["remove"]),
    ("POST", "/takeover", &["remove"]),
    ("GET", "/rejoin", &["remove"]),
    ("POST", "/rejoin", &["remove"]),
    ("GET", "/readyz", &["ready"]),
    ("HEAD", "/readyz", &["ready"]),
    ("GET", "/status", &["status"]),
    ("GET", "/nodes", &["status"]),
    ("GET", "/leader", &["leader-ops"]),
    ("POST", "/leader", &["leader-ops"]),
    ("POST", "/clock", &["leader-ops"]),
    ("GET", "/overview", &["status"]),
    ("GET", "/licenses", &["status"]),
    ("GET", "/debug/vars", &["status"]),
    ("GET", "/metrics", &["status"]),
    ("GET", "/metrics/samples", &["status"]),
    ("GET", "/metrics/metadata", &["status"]),
    ("GET", "/debug/pprof", &["status"]),
    ("GET", "/console", &["ui"]),
    ("HEAD", "/console", &["ui"]),
    ("POST", "/console/plan", &["ui"]),
    ("POST", "/console/csv", &["ui"]),
    ("POST", "/v2/pipeline", &[BY_STATEMENT]),
    ("POST", "/v3/pipeline", &[BY_STATEMENT]),
    ("POST", "/v3/cursor", &[BY_STATEMENT]),
    ("POST", "/v1/execute", &[BY_STATEMENT]),
    ("POST", "/v1/batch", &[BY_STATEMENT]),
    ("GET", "/dump", &["backup"]),
    ("GET", "/health", &["ready"]),
    ("GET", "/version", &["status"]),
    ("GET", "/v2", &[]),
    ("GET", "/v3", &[]),
    ("GET", "/", &[]),
];

/// Routes that a node serves on its Raft port when another node forwards them.
pub(super) const FORWARDED: [&str; 46] = [
    "/db/history",
    "/db/execute",
    "/db/query",
    "/db/request",
    "/db/once/execute",
    "/db/once/request",
    "/db/mirror",
    "/db/backup",
    "/db/delta",
    "/db/checksums",
    "/db/patch",
    "/db/load",
    "/db/undo",
    "/db/optimize",
    "/db/archive",
    "/db/archive/state",
    "/db/archive/query",
    "/db/archive/restore",
    "/db/archive/preview",
    "/db/archive/revert",
    "/db/archive/diff",
    "/db/archive/keys",
    "/db/archive/forget",
    "/remove",
    "/promote",
    "/demote",
    "/leader",
    "/clock",
    "/backups/claim",
    "/backups/fetch",
    "/backups/pins",
    "/backups/sync",
    "/backups/targets",
    "/settings",
    "/settings/import",
    "/settings/restore",
    "/accepted",
    "/users",
    "/users/password",
    "/users/perms",
    "/users/token",
    "/v2/pipeline",
    "/v3/pipeline",
    "/v3/cursor",
    "/v1/execute",
    "/v1/batch",
];

/// A test user.
pub(super) struct Person {
    pub(super) name: String,
    pub(super) password: String,
    pub(super) permissions: Vec<&'static str>,
}

impl Person {
    fn new(name: &str, permissions: &[&'static str]) -> Self {
        let password = format!("password of {name}");
        Self { name: name.to_owned(), password, permissions: permissions.to_vec() }
    }

    pub(super) fn entry(&self) -> Value {
        user(&self.name, &self.password, &self.permissions)
    }

    pub(super) fn may(&self, needed: &[&str], everybody: &[&str]) -> bool {
        covers(&[&self.permissions, everybody].concat(), needed)
    }
}

/// Returns one user per permission, plus users with none, with the two that `/db/request` needs,
/// and with every permission except `all`.
pub(super) fn people() -> Vec<Person> {
    let mut people: Vec<Person> = PERMISSIONS
        .iter()
        .map(|permission| Person::new(&format!("only {permission}"), &[*permission]))
        .collect();
    people.push(Person::new("nothing", &[]));
    people.push(Person::new("both", &["query", "execute"]));
    people.push(Person::new("all but all", &PERMISSIONS[1..]));
    people
}

pub(super) fn covers(permissions: &[&str], needed: &[&str]) -> bool {
    let has =
        |permission: &&str| permission.split(" or ").any(|option| permissions.contains(&option));
    needed.iter().all(|permission| has(permission) || permissions.contains(&"all"))
}

/// The credentials that a caller presents.
pub(super) struct CredentialsCase {
    pub(super) what: &'static str,
    /// Values of the `Authorization` headers.
    pub(super) headers: Vec<String>,
    /// Whether the credentials are valid.
    pub(super) is_right: bool,
    /// Whether the server counts them as a failed login.
    pub(super) is_guess: bool,
}

/// Returns valid and invalid variants of a user's credentials.
pub(super) fn credential_cases(person: &Person) -> Vec<CredentialsCase> {
    let Person { name, password, .. } = person;
    let claim = |what, headers: &[String], is_right, is_guess| CredentialsCase {
        what,
        headers: headers.to_vec(),
        is_right,
        is_guess,
    };
    let right = basic(name, password);
    let lower = right.replace("Basic", "basic");
    vec![
        claim("right password", std::slice::from_ref(&right), true, false),
        claim("lower case scheme", &[lower], true, false),
        claim("wrong password", &[basic(name, "wrong")], false, true),
        claim("missing password", &[basic(name, "")], false, true),
        claim("unknown user", &[basic("nobody", password)], false, true),
        claim("no credentials", &[], false, false),
        claim("two headers", &[right.clone(), right], false, true),
    ]
}

/// Returns credentials that identify no user.
pub(super) fn invalid_credentials() -> Vec<CredentialsCase> {
    let claim = |what, header: &str| CredentialsCase {
        what,
        headers: vec![header.to_owned()],
        is_right: false,
        is_guess: true,
    };
    let (not_utf8, no_colon, empty) = ("Basic /zr+", "Basic cm9vdA==", basic("", "root of all"));
    vec![
        claim("bearer", "Bearer cm9vdDpyb290"),
        claim("no scheme", "cm9vdDpyb290"),
        claim("no token", "Basic"),
        claim("no base64", "Basic !!!"),
        claim("no colon", no_colon),
        claim("not UTF-8", not_utf8),
        claim("empty name", &empty),
        claim("everybody's name", &basic("*", "")),
        claim("everybody's password", &basic("*", "root of all")),
        claim("other case", &basic("ROOT", "root of all")),
    ]
}
