//! Resolves HTTP redirects.
//!
//! Every redirect keeps the method and body, as in rqlite's clients. A 301 from a follower means
//! that the same request must go to the leader.
//!
//! `url::Url::join` refuses a host whose last label is a number, such as `node.1`.

use ureq::http::Uri;

use super::response::ServerResponse;
use super::settings::Scheme;

/// The reason why a redirect is not followed. Each variant holds the redirect's URL.
#[derive(Debug, thiserror::Error)]
pub(super) enum RedirectError {
    #[error("it redirects to {0}, which is not a URL")]
    NoUrl(String),
    #[error("it redirects to {0}, but an https request is never repeated unencrypted")]
    Downgrade(String),
    #[error("it redirects to {0}, which is neither http nor https")]
    Scheme(String),
}

/// Returns the URL that a response redirects to, or `None` if the response is not a redirect.
pub(super) fn redirected(
    from: &Uri,
    response: &ServerResponse,
) -> Option<Result<Uri, RedirectError>> {
    if !matches!(response.status, 301 | 302 | 307 | 308) {
        return None;
    }
    response.header("location").map(|location| resolve(from, location))
}

/// Resolves a `Location` header, which may be relative (RFC 3986, section 4.2).
fn resolve(from: &Uri, location: &str) -> Result<Uri, RedirectError> {
    let scheme = from.scheme_str().unwrap_or(Scheme::Http.name());
    let authority = from.authority().map_or("", |authority| authority.as_str());
    let text = if location.starts_with("//") {
        format!("{scheme}:{location}")
    } else if location.starts_with('/') {
        format!("{scheme}://{authority}{location}")
    } else if location.contains("://") {
        location.to_owned()
    } else {
        let dir = from.path().rfind('/').map_or("/", |end| &from.path()[..=end]);
        format!("{scheme}://{authority}{dir}{location}")
    };
    let Ok(next) = text.parse::<Uri>() else { return Err(RedirectError::NoUrl(text)) };
    match next.scheme_str() {
        Some("https") => Ok(next),
        Some("http") if scheme == Scheme::Http.name() => Ok(next),
        Some("http") => Err(RedirectError::Downgrade(text)),
        _ => Err(RedirectError::Scheme(text)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locations_are_resolved() {
        for (from, location, expected) in [
            ("http://a:1/db/query?q", "http://b:2/x?y", Some("http://b:2/x?y")),
            ("http://a:1/db/query?q", "https://b:2/x", Some("https://b:2/x")),
            ("http://a:1/db/query?q", "/x", Some("http://a:1/x")),
            ("http://a:1/db/query?q", "x", Some("http://a:1/db/x")),
            ("https://a:1/db/query?q", "//b/x", Some("https://b/x")),
            ("https://a:1/db/query?q", "http://b/x", None),
            ("http://a:1/", "http://node.1:2/x", Some("http://node.1:2/x")),
            ("http://a:1/", "ftp://b/x", None),
            ("http://a:1/", "http://", None),
        ] {
            let resolved = resolve(&from.parse().unwrap(), location).ok();
            assert_eq!(resolved.map(|url| url.to_string()).as_deref(), expected, "{location}");
        }
    }
}
