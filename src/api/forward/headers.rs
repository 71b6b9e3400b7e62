//! Selects the headers relayed between the client and the leader.
//!
//! The leader gets all headers that are not specific to the connection. The client gets only those
//! that describe the response; this node then adds its usual ones.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use ureq::http::HeaderMap;

use crate::common::http::Header;
use crate::common::util::error_code;
use crate::recovery::restore::{MOMENT_HEADER, OLDEST_HEADER};

/// Header set by a node that gets a forwarded request but is not the leader.
pub(in crate::api) const NOT_LEADER: &str = "X-QUORLITE-NOT-LEADER";
/// Status sent with `NOT_LEADER` (RFC 9110, section 15.5.20: Misdirected Request).
pub(in crate::api) const NOT_LEADER_STATUS: u16 = 421;

/// Request headers that are not forwarded: hop-by-hop headers, headers that the forwarder sets
/// itself, and browser headers that this node has already checked.
const NOT_FORWARDED: [&str; 16] = [
    "connection",
    "content-length",
    "expect",
    "host",
    "keep-alive",
    "origin",
    "proxy-authenticate",
    "proxy-authorization",
    "sec-fetch-site",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
    "x-quorlite-key",
    "x-quorlite-proof",
    "x-quorlite-secret",
];

/// Response headers relayed to the client, in the spelling that this node sends.
const RELAYED: [&str; 27] = [
    "Accept-Ranges",
    "Allow",
    "Cache-Control",
    "Content-Disposition",
    "Content-Encoding",
    "Content-Range",
    "Content-Type",
    "Digest",
    "ETag",
    "Idempotent-Replayed",
    "Last-Modified",
    "Retry-After",
    "WWW-Authenticate",
    "X-Content-Type-Options",
    error_code::HEADER,
    crate::engine::files::lineage::HEADER,
    error_code::UNDO_BYTES_HEADER,
    error_code::UNDO_LOST_HEADER,
    error_code::WARNING_HEADER,
    MOMENT_HEADER,
    OLDEST_HEADER,
    "X-QUORLITE-OUTCOME",
    "X-QUORLITE-RAFT-INDEX",
    "X-QUORLITE-RAFT-TERM",
    "X-QUORLITE-REPLACED",
    "X-QUORLITE-SHA256",
    "X-QUORLITE-UNAPPLIED",
];

/// Characters accepted in a client's query but invalid in a URI (RFC 3986, section 3.4). Our query
/// parser treats the raw and the escaped form alike.
const NOT_IN_URI: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'#')
    .add(b'<')
    .add(b'>')
    .add(b'\\')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');

/// Whether a request header is forwarded.
pub(super) fn is_forwarded(name: &str) -> bool {
    !NOT_FORWARDED.iter().any(|excluded| name.eq_ignore_ascii_case(excluded))
}

/// Returns the response headers to relay.
pub(super) fn returned(headers: &HeaderMap) -> Vec<Header> {
    let mut relayed = Vec::with_capacity(12);
    for name in RELAYED {
        for value in headers.get_all(name) {
            if let Ok(value) = value.to_str() {
                relayed.push((name, value.to_owned().into()));
            }
        }
    }
    relayed
}

/// Builds the URI of the forwarded request.
pub(super) fn uri(raft_address: &str, path: &str, query: &str) -> String {
    let path = utf8_percent_encode(path, NOT_IN_URI);
    let separator = if query.is_empty() { "" } else { "?" };
    let query = utf8_percent_encode(query, NOT_IN_URI);
    let prefix = super::PREFIX;
    format!("http://{raft_address}{prefix}{path}{separator}{query}")
}

/// Returns a header value as ASCII, or `None` if the header must be dropped. A conditional (`If-*`)
/// header is escaped instead of dropped, because the leader would otherwise execute the request
/// unconditionally.
pub(super) fn ascii_value<'v>(name: &str, value: &'v str) -> Option<Cow<'v, str>> {
    let is_condition = name.get(..3).is_some_and(|start| start.eq_ignore_ascii_case("If-"));
    (is_condition || value.is_ascii()).then(|| utf8_percent_encode(value, &AsciiSet::EMPTY).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_uri_characters_in_a_query_are_escaped() {
        let uri = uri("[::1]:4002", "/db/query", "q=SELECT+'<\"{|}#'%20&pretty");
        let wanted = "http://[::1]:4002/forward/db/query?q=SELECT+'%3C%22%7B%7C%7D%23'%20&pretty";
        assert_eq!(uri, wanted);
        assert!(uri.parse::<ureq::http::Uri>().is_ok(), "{uri}");
    }

    #[test]
    fn credentials_are_forwarded_but_hop_by_hop_headers_are_not() {
        for name in ["Authorization", "content-type", "If-None-Match", "X-Request-Id"] {
            assert!(is_forwarded(name), "{name}");
        }
        for name in ["Host", "Content-Length", "EXPECT", "X-Quorlite-Secret", "Connection"] {
            assert!(!is_forwarded(name), "{name}");
        }
    }
}
