//! Evaluates `If-Match` and `If-None-Match` (RFC 9110, section 13.1).
//!
//! In this module, a tag is a complete `ETag` value, including its quotes and, if it is weak, the
//! `W/` prefix.

use crate::common::http::Request;

/// The prefix of a weak tag, which identifies the content but not its exact bytes.
pub(in crate::api) const WEAK: &str = "W/";

/// Whether `If-Match` is absent or matches `tag`. A weak tag matches only `*`.
pub(in crate::api) fn passes_if_match(request: &Request<'_>, tag: &str) -> bool {
    passes_if_match_with(request, |listed| listed == tag && !tag.starts_with(WEAK))
}

/// Like `passes_if_match`, for a route that compares each listed tag itself.
pub(in crate::api) fn passes_if_match_with(
    request: &Request<'_>,
    is_current: impl Fn(&str) -> bool,
) -> bool {
    request.header("If-Match").is_none()
        || lists_current_tag(request.headers_named("If-Match"), is_current)
}

/// Whether `If-None-Match` shows that the client already has this content. Uses weak comparison.
pub(in crate::api) fn is_cached_by_client(request: &Request<'_>, tag: &str) -> bool {
    let is_current = |known: &str| known.trim_start_matches(WEAK) == tag.trim_start_matches(WEAK);
    lists_current_tag(request.headers_named("If-None-Match"), is_current)
}

/// Whether a header is `*` or lists the current tag. Splitting at commas is safe because no tag
/// from this server contains one.
fn lists_current_tag<'h>(
    mut lines: impl Iterator<Item = &'h str>,
    is_current: impl Fn(&str) -> bool,
) -> bool {
    lines.any(|line| line == "*" || line.split(',').map(str::trim).any(&is_current))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_are_found_in_a_list() {
        let has_a = |header: &str| lists_current_tag(header.lines(), |tag| tag == "\"a\"");
        for header in ["\"a\"", "\"b\",\t\"a\" ,", "\"b\"\n\"a\"", "\"b,\", \"a\"", "*"] {
            assert!(has_a(header), "{header}");
        }
        for header in ["", "a", "\"ab\"", "\"b\"", "\"b,*,c\"", "\"*\""] {
            assert!(!has_a(header), "{header}");
        }
    }
}
