//! `/console/`: the page for browsers. Its files are beside this one, and are served as they are.
//!
//! The page uses the public API, so it can do nothing that its user may not. `main.js` starts it,
//! and each file in `views` is one view. `scripts/check-console` checks their format and types.

use serde_json::json;

use super::cluster::members;
use super::copies::conditions;
use super::encode::reply;
use super::params::Params;
use super::{Api, dispatch};
use crate::auth::{Credentials, Needed, Permission, Verdict};
use crate::backup::Board;
use crate::http::{Reply, Request};

/// Only our own files run, no text can become markup, and no page can frame this one.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

const HEADERS: [(&str, &str); 6] = [
    ("Content-Security-Policy", POLICY),
    ("Cross-Origin-Resource-Policy", "same-origin"),
    ("Referrer-Policy", "same-origin"),
    ("X-Content-Type-Options", "nosniff"),
    ("X-Frame-Options", "DENY"),
    // The browser asks each time, so that it never mixes the files of two versions.
    ("Cache-Control", "private, no-cache"),
];

macro_rules! files {
    ($($name:literal,)*) => { &[$(($name, include_str!($name))),*] };
}

static FILES: &[(&str, &str)] = files![
    "index.html",
    "icon.svg",
    "page.css",
    "controls.css",
    "data.css",
    "answer.js",
    "api.js",
    "browse.js",
    "catalog.js",
    "charts.js",
    "comparison.js",
    "dom.js",
    "download.js",
    "editor.js",
    "format.js",
    "health.js",
    "main.js",
    "restorable.js",
    "results.js",
    "revert.js",
    "scheduled.js",
    "sql.js",
    "stored.js",
    "transaction.js",
    "undo.js",
    "views/backup.js",
    "views/query.js",
    "views/restore.js",
    "views/schema.js",
    "views/status.js",
    "views/timeline.js",
];

/// Serves every path that starts with `/console`.
pub(super) fn console(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    if request.path == "/console" {
        // A relative address keeps the path prefix of a proxy.
        return reply::redirect(301, "console/".to_owned());
    }
    let found = request.path.strip_prefix("/console/").and_then(|name| match name {
        "" => file("index.html", request),
        "session" => Some(session(api, request, params)),
        "sign-in" => Some(sign_in(api, request)),
        name => file(name, request),
    });
    let Some(mut reply) = found else { return reply::text(404, "404 page not found") };
    reply.headers.extend(HEADERS.map(|(name, value)| (name, value.into())));
    reply
}

fn file(name: &str, request: &Request<'_>) -> Option<Reply> {
    let (_, text) = FILES.iter().find(|(known, _)| *known == name)?;
    let content_type = match name.rsplit_once('.')?.1 {
        "html" => "text/html; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "svg" => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    let tag = format!("\"{:x}-{:x}\"", text.len(), crc32c::crc32c(text.as_bytes()));
    let is_known = conditions::is_known(request, &tag);
    let mut reply = if is_known { reply::empty(304) } else { reply::bytes(text.as_bytes().into()) };
    reply.headers.push(("Content-Type", content_type.into()));
    reply.headers.push(("ETag", tag.into()));
    Some(reply)
}

/// Says what the caller may do. The page cannot try it out, because a 401 opens a password prompt.
fn session(api: &Api, request: &Request<'_>, params: &Params) -> Reply {
    let (users, address) = (api.settings.users.as_ref(), request.peer.ip());
    let mut caller = Credentials::read(request.headers_named("Authorization"));
    // If everybody may use the console, nobody has verified the password yet.
    if !users.is_some_and(|users| matches!(users.identify(&caller, address), Verdict::Allowed)) {
        caller = Credentials::None;
    }
    let granted = Permission::ALL.into_iter().filter(|&one| {
        let verdict = users.map(|users| users.check(&caller, address, Needed::All(&[one])));
        matches!(verdict, None | Some(Verdict::Allowed))
    });
    let user = match &caller {
        Credentials::Basic { name, .. } => Some(String::from_utf8_lossy(name)),
        Credentials::None | Credentials::Malformed => None,
    };
    let nodes = api.node.cluster();
    let session = json!({
        "user": user,
        "has_users": users.is_some(),
        "permissions": granted.map(Permission::name).collect::<Vec<_>>(),
        "has_archive": api.settings.backups.as_ref().is_some_and(Board::has_archive),
        "is_alone": nodes.members.len() == 1,
        "has_leader": nodes.leader.is_some(),
    });
    members::json_reply(&session, params)
}

/// Makes the browser ask for a password, even if everybody may use the console.
fn sign_in(api: &Api, request: &Request<'_>) -> Reply {
    let caller = Credentials::read(request.headers_named("Authorization"));
    let verdict = api.settings.users.as_ref().map(|it| it.identify(&caller, request.peer.ip()));
    verdict.as_ref().and_then(dispatch::refusal_of).unwrap_or_else(|| reply::empty(204))
}

/// The page must load quickly over a slow link.
const BYTES_MAX: usize = 150_000;

const _: () = {
    let (mut bytes, mut rest) = (0, FILES);
    while let [(_, text), others @ ..] = rest {
        (bytes, rest) = (bytes + text.len(), others);
    }
    assert!(bytes < BYTES_MAX, "the console has grown too large");
};
