//! `/console/`: serves the web console.
//!
//! The console's files are in this module's directory. They are embedded in the binary with gzip,
//! and a browser receives them in that form. The page uses only the public API, so it can do
//! nothing that its user is not permitted to do. `main.js` starts the page, and each file in
//! `views` is one view.
//! `scripts/testing/check-console` checks their format and types.

pub(super) mod csv;
pub(super) mod plan;

use serde_json::json;

use super::backups::conditions;
use super::call::{RouteCall, RouteResult};
use super::dispatch;
use super::encode::reply;
use crate::common::auth::{Credentials, Needed, Permission, Verdict};
use crate::common::http::{Reply, Request};
use crate::common::util::column_kind::ColumnKind;
use crate::common::util::packed::{PackedText, include_packed};
use crate::recovery::backup::BackupHandle;

/// The Content Security Policy: only the console's own files run, no string can be turned into
/// markup, and no other page can frame the console.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

const HEADERS: [(&str, &str); 6] = [
    ("Content-Security-Policy", POLICY),
    ("Cross-Origin-Resource-Policy", "same-origin"),
    ("Referrer-Policy", "same-origin"),
    ("X-Content-Type-Options", "nosniff"),
    ("X-Frame-Options", "DENY"),
    // The browser revalidates each file on every load, so that it never mixes files from two
    // versions.
    ("Cache-Control", "private, no-cache"),
];

macro_rules! files {
    ($($name:literal,)*) => { &[$(($name, include_packed!("api/console/", $name))),*] };
}

static FILES: &[(&str, PackedText)] = files![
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
    "csv.js",
    "dom.js",
    "download.js",
    "editor.js",
    "fetched.js",
    "filter.js",
    "format.js",
    "health.js",
    "main.js",
    "recovery.js",
    "restorable.js",
    "results.js",
    "revert.js",
    "scheduled.js",
    "sql.js",
    "stored.js",
    "undo.js",
    "views/backup.js",
    "views/query.js",
    "views/restore.js",
    "views/running.js",
    "views/schema.js",
    "views/status.js",
    "views/timeline.js",
    "views/users.js",
];

/// Serves every path that starts with `/console`.
pub(super) fn console(call: &mut RouteCall<'_, '_>) -> RouteResult {
    if call.request.path == "/console" {
        // A relative address keeps the path prefix of a proxy.
        return Ok(reply::redirect(301, "console/".to_owned()));
    }
    let response = call.request.path.strip_prefix("/console/").and_then(|name| match name {
        "" => file("index.html", call.request),
        "session" => Some(session(call)),
        "column-kind" => Some(column_kind(call)),
        "sign-in" => Some(sign_in(call)),
        name => file(name, call.request),
    });
    let mut reply = response.ok_or_else(|| reply::text(404, "404 page not found"))?;
    reply.headers.extend(HEADERS.map(|(name, value)| (name, value.into())));
    Ok(reply)
}

fn file(name: &str, request: &Request<'_>) -> Option<Reply> {
    let (_, packed) = FILES.iter().find(|(file_name, _)| *file_name == name)?;
    let content_type = match name.rsplit_once('.')?.1 {
        "html" => "text/html; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "svg" => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    let mut codings = request.headers_named("Accept-Encoding").flat_map(|list| list.split(','));
    let accepts_gzip = codings.any(|coding| coding.trim() == "gzip");
    let body = if accepts_gzip { packed.0.to_vec() } else { packed.unpack().into_bytes() };
    let tag = format!("\"{:x}-{:x}\"", body.len(), crc32c::crc32c(&body));
    let is_cached = conditions::is_cached_by_client(request, &tag);
    let reply = if is_cached { reply::empty(304) } else { reply::bytes(body) };
    let reply = if accepts_gzip { reply.with("Content-Encoding", "gzip") } else { reply };
    Some(reply.with("Content-Type", content_type).with("ETag", tag).with("Vary", "Accept-Encoding"))
}

/// Returns the caller's name and permissions. The page cannot discover them by trial, because a 401
/// response opens the browser's password prompt.
fn session(call: &RouteCall<'_, '_>) -> Reply {
    let (users, address) = (call.api.users(), call.request.peer.ip());
    let caller = Credentials::read(call.request.headers_named("Authorization"));
    let may = |needed: Needed<'_>| {
        users.is_none_or(|users| users.check(&caller, address, needed) == Verdict::Allowed)
    };
    let granted = Permission::ALL.into_iter().filter(|&permission| may(Needed::All(&[permission])));
    let user = call.api.verified_user(call.request);
    let nodes = call.node.raft().cluster();
    let session = json!({
        "user": user,
        "has_users": users.is_some(),
        "permissions": granted.map(Permission::name).collect::<Vec<_>>(),
        "has_archive": call.api.settings.backups.as_ref().is_some_and(BackupHandle::has_archive),
        "is_alone": nodes.members.len() == 1,
        "is_new": call.node.database().is_unwritten(),
        "has_leader": nodes.leader.is_some(),
        "term": call.node.raft().term(),
    });
    call.json(&session)
}

/// Returns what a column of the declared type `q` holds, so that a filter reads its value as
/// `import` would.
fn column_kind(call: &RouteCall<'_, '_>) -> Reply {
    call.json(&match ColumnKind::from_declared(call.params.sql.as_deref().unwrap_or_default()) {
        ColumnKind::Number | ColumnKind::Boolean => "number",
        ColumnKind::Text => "text",
        ColumnKind::Textual => "textual",
        ColumnKind::Date => "date",
        ColumnKind::Blob | ColumnKind::Untyped | ColumnKind::Unknown => "any",
    })
}

/// Makes the browser prompt for a password, even if anonymous users may use the console.
fn sign_in(call: &RouteCall<'_, '_>) -> Reply {
    let caller = Credentials::read(call.request.headers_named("Authorization"));
    let verdict = call.api.users().map(|users| users.identify(&caller, call.request.peer.ip()));
    verdict
        .and_then(|verdict| dispatch::enforce(&verdict).err())
        .unwrap_or_else(|| reply::empty(204))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The page must load quickly over a slow link. This limits the bytes that a browser receives.
    const BYTES_MAX: usize = 90_000;

    #[test]
    fn the_files_are_small() {
        let bytes: usize = FILES.iter().map(|(_, text)| text.0.len()).sum();
        assert!(bytes < BYTES_MAX, "the console has grown to {bytes} bytes");
        assert!(FILES.iter().all(|(_, text)| !text.unpack().is_empty()));
    }
}
