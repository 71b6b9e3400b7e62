//! Protects against cross-site request forgery (CSRF).
//!
//! A browser sends forms and plain text to another site without a preflight, and adds the user's
//! credentials. It hides the response from the page, but the write still happens. So cross-site
//! requests that can change state are rejected unless `-http-allow-origin` names their origin.
//! Other clients send neither of the headers checked here.

use super::hosts::without_port;
use crate::http::{Method, Request};

/// Error returned for a rejected cross-site request.
pub(in crate::api) const REFUSAL: &str = "a browser has sent this for another web site: -http-allow-origin \
                                  names the one whose pages may write here";

/// Whether a request can change state and comes from a web site that is not allowed.
pub(in crate::api) fn is_foreign(request: &Request<'_>, allowed: Option<&str>) -> bool {
    let is_harmless = matches!(request.method, Method::Get | Method::Head | Method::Options);
    let origin = request.header("Origin");
    if is_harmless || allowed.is_some_and(|one| one == "*" || origin == Some(one)) {
        return false;
    }
    match (request.header("Sec-Fetch-Site"), origin) {
        (Some("same-origin" | "none"), _) | (None, None) => false,
        // "same-site" includes other ports and other hosts of the domain, whose pages may have a
        // different owner. Over plain HTTP, browsers send the header only to localhost (Fetch
        // Metadata, section 2).
        (Some("same-site") | None, Some(origin)) => {
            let (_, authority) = origin.split_once("://").unwrap_or_default();
            let asked = request.header("Host").map_or("", without_port);
            !without_port(authority).eq_ignore_ascii_case(asked)
        }
        (Some(_), _) => true,
    }
}
