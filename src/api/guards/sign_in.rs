//! Makes up for what a browser's own password prompt lacks.
//!
//! The prompt cannot show a reason, so a user with the right password but without the permission
//! `ui` gets a page instead. And all tabs share one password, which a page cannot see, so the
//! console names the user that it shows in each request.

use percent_encoding::percent_decode_str;

use crate::api::encode::reply;
use crate::common::auth::Denial;
use crate::common::http::{Reply, Request};
use crate::common::util::advice::advice;

/// The percent-encoded name of the user for whom the request is meant.
const SHOWN_USER: &str = "X-QUORLITE-USER";

/// The query string that opens the prompt again, although the browser has a valid password.
const OTHER_USER: &str = "other-user";

const NEEDS_UI: &str = "The console needs the password of a user with the permission ui. Check \
    quorlite users, and reload this page to sign in again.";

const USER_CHANGED: &str =
    "nothing was done, because another user has signed in with this browser. Reload the page";

/// Returns the response for a browser that may not open the console, or `None` if the request is
/// not for a page. For an empty response, a browser shows an error that explains nothing.
pub(in crate::api) fn explain(request: &Request<'_>, denial: &Denial) -> Option<Reply> {
    request.header("Accept").filter(|types| types.contains("text/html"))?;
    let has = match denial {
        Denial::Permission { has, .. } if request.query != OTHER_USER => has,
        _ => return Some(reply::text(401, NEEDS_UI)),
    };
    // Only names of permissions are inserted, so nothing needs escaping.
    let command =
        advice!("quorlite users perms NAME {}", format!("ui,{has}").trim_end_matches(','));
    let page = format!(
        "<!doctype html><html lang=en><meta name=viewport content='width=device-width'>\
         <title>Quorlite</title><h1>You may not open the console</h1>\
         <p>Your password is right, but your user lacks the permission ui. An administrator can \
         add it:<p><code>{command}</code><p><a href='?{OTHER_USER}'>Sign in as another user</a>"
    );
    let reply = Reply { status: 403, ..reply::bytes(page.into_bytes()) };
    Some(reply.with("Content-Type", "text/html; charset=utf-8").with("Cache-Control", "no-store"))
}

/// Refuses a request that would run as another user than the one that its page shows.
pub(in crate::api) fn check_shown_user(
    request: &Request<'_>,
    verified_user: impl FnOnce() -> Option<String>,
) -> Result<(), Reply> {
    let Some(shown) = request.header(SHOWN_USER) else { return Ok(()) };
    match verified_user() {
        Some(user) if percent_decode_str(shown).eq(user.bytes()) => Ok(()),
        Some(_) => Err(reply::text(409, USER_CHANGED).with(SHOWN_USER, "changed")),
        // Where anonymous callers are allowed, only this makes the browser send its password.
        None => Err(reply::empty(401)),
    }
}
