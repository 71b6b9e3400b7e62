//! Describes one HTTP request: its body, its timeout, and whether it may be sent twice.

use std::io::{self, Read};
use std::time::Duration;

/// Whether a request changes the server's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::client) enum Effect {
    /// Read-only and safe to retry.
    None,
    /// Sent once. A lost response means an unknown outcome.
    Some,
}

/// The timeout policy of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::client) enum Patience {
    /// The whole exchange must finish within `--http-timeout`.
    Whole,
    /// The server may be silent for `--http-timeout`. The time spent on printing does not count.
    Printing,
    /// The whole exchange must finish within this time.
    Within(Duration),
    /// No limit while bytes flow. The server has this long to start its response.
    Moving(Duration),
}

/// A newly opened body and its length in bytes, if known.
pub(in crate::client) type Opened = (Box<dyn Read>, Option<u64>);

/// A request body.
pub(in crate::client) enum Body<'a> {
    Empty,
    Json(&'a [u8]),
    /// Opened for every attempt; an error ends the request with it.
    Stream(&'a mut dyn FnMut() -> io::Result<Opened>),
}

/// A request.
pub(in crate::client) struct Call<'a> {
    pub(in crate::client) method: &'static str,
    /// Path and query, without the prefix and without a slash in front.
    pub(in crate::client) target: &'a str,
    pub(in crate::client) headers: &'a [(&'static str, String)],
    pub(in crate::client) body: Body<'a>,
    pub(in crate::client) effect: Effect,
    pub(in crate::client) patience: Patience,
}

impl<'a> Call<'a> {
    pub(in crate::client) fn get(target: &'a str) -> Self {
        Self { method: "GET", ..Self::post(target, Body::Empty, Effect::None) }
    }

    pub(in crate::client) fn post(target: &'a str, body: Body<'a>, effect: Effect) -> Self {
        Self { method: "POST", target, headers: &[], body, effect, patience: Patience::Whole }
    }

    pub(in crate::client) fn with(self, headers: &'a [(&'static str, String)]) -> Self {
        Self { headers, ..self }
    }

    pub(in crate::client) fn waiting(self, patience: Patience) -> Self {
        Self { patience, ..self }
    }
}
