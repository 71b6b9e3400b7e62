//! Describes one HTTP request: its body, its timeout, and whether it may be sent twice.

use std::io::{self, Read};
use std::time::Duration;

use crate::client::temporary::spool::Spool;

/// Whether a request changes the server's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::client) enum SideEffect {
    /// Read-only and safe to retry.
    None,
    /// Sent once. A lost response means an unknown outcome.
    Some,
}

/// The timeout policy of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::client) enum TimeoutPolicy {
    /// The whole exchange must finish within `--http-timeout`.
    Configured,
    /// The server may be silent for `--http-timeout` at a time. Time that the client spends
    /// printing does not count.
    Idle,
    /// The whole exchange must finish within this time.
    Within(Duration),
    /// Like `Within`, but fails over early if the node is frozen and there is another node to try.
    WhileAlive(Duration),
    /// No limit while bytes flow. The server has this long to start its response.
    Transfer(Duration),
}

/// A newly opened body and its length in bytes, if known.
pub(in crate::client) type OpenedBody = (Box<dyn Read>, Option<u64>);

/// A request body.
pub(in crate::client) enum CallBody<'a> {
    Empty,
    Json(&'a [u8]),
    SpooledJson(&'a Spool),
    /// A function that opens the body for each attempt. If it fails, the request fails with its
    /// error.
    Stream(&'a mut dyn FnMut() -> io::Result<OpenedBody>),
}

/// An HTTP request, independent of the node that it is sent to.
pub(in crate::client) struct ClientCall<'a> {
    pub(in crate::client) method: &'static str,
    /// The path and query, without the configured path prefix and without a leading slash.
    pub(in crate::client) target: &'a str,
    pub(in crate::client) headers: &'a [(&'static str, String)],
    pub(in crate::client) body: CallBody<'a>,
    pub(in crate::client) effect: SideEffect,
    pub(in crate::client) timeout_policy: TimeoutPolicy,
}

impl<'a> ClientCall<'a> {
    pub(in crate::client) fn get(target: &'a str) -> Self {
        Self { method: "GET", ..Self::post(target, CallBody::Empty, SideEffect::None) }
    }

    pub(in crate::client) fn post(target: &'a str, body: CallBody<'a>, effect: SideEffect) -> Self {
        Self {
            method: "POST",
            target,
            headers: &[],
            body,
            effect,
            timeout_policy: TimeoutPolicy::Configured,
        }
    }

    pub(super) fn uses_database(&self) -> bool {
        ["db/", "v3/", "boot"].iter().any(|start| self.target.starts_with(start))
    }

    pub(in crate::client) fn with_headers(self, headers: &'a [(&'static str, String)]) -> Self {
        Self { headers, ..self }
    }

    pub(in crate::client) fn with_timeout(self, timeout_policy: TimeoutPolicy) -> Self {
        Self { timeout_policy, ..self }
    }
}
