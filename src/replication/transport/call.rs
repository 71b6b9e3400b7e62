//! The client side of small JSON calls between nodes outside of Raft, such as join, notify and
//! identity queries.
//!
//! Each `call` opens its own connection, and `CallConnection` reuses one for a series of calls. The
//! caller handles retries and redirection.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;

use super::client::{PeerHttpClient, PostError, PostOptions};
use super::keys::{KeyHeaders, NodeKeys};
use super::local_node::Secret;
use crate::common::http::{Header, Reply};
use crate::common::tls::Caller;

/// The header that identifies a response from a node's Raft listener.
pub const MARK: &str = "x-quorlite-raft";

/// Adds the [`MARK`] header to a reply. Every reply of the node-to-node listener needs it, so that
/// callers can distinguish the listener from other HTTP servers.
pub fn marked(mut reply: Reply) -> Reply {
    let header: Header = (MARK, "1".into());
    if !reply.headers.contains(&header) {
        reply.headers.push(header);
    }
    reply
}

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The connection was refused. The request was not sent.
    #[error("{address} refuses the connection")]
    ConnectionRefused {
        /// The remote address.
        address: String,
    },
    /// The connection failed. The request was not sent.
    #[error("cannot reach {address}: {why}")]
    Unreachable {
        /// The remote address.
        address: String,
        /// The cause.
        why: String,
    },
    /// No complete response arrived. The request may or may not have been processed.
    #[error("no answer from {address}: {why}")]
    NoAnswer {
        /// The remote address.
        address: String,
        /// The cause.
        why: String,
    },
    /// The address belongs to an HTTP server that is not a Raft listener.
    #[error(
        "join address {address} appears to be serving HTTP when it should be Raft: give \
              that node's -raft-addr, whose port is 4002 by default"
    )]
    ServesHttp {
        /// The remote address.
        address: String,
    },
    /// The server at the address does not speak HTTP.
    #[error("the server at {address} is not a Quorlite node")]
    Foreign {
        /// The remote address.
        address: String,
    },
    /// The node responded with an error.
    #[error("{text}")]
    Refused {
        /// The HTTP status.
        status: u16,
        /// The error message.
        text: String,
    },
}

impl CallError {
    fn new(address: String, failure: PostError) -> Self {
        match failure {
            PostError::Refused => Self::ConnectionRefused { address },
            PostError::Unreachable(why) => Self::Unreachable { address, why },
            PostError::Broken(why) => Self::NoAnswer { address, why },
            PostError::Foreign => Self::Foreign { address },
        }
    }

    /// The message without the address.
    pub(crate) fn reason(self) -> String {
        match self {
            Self::ConnectionRefused { .. } => "connection refused".to_owned(),
            Self::Unreachable { why, .. } | Self::NoAnswer { why, .. } => why,
            other => other.to_string(),
        }
    }
}

/// The credentials and TLS settings for a call.
#[derive(Clone, Copy, Default)]
pub struct Way<'w> {
    /// The cluster secret.
    pub secret: Option<&'w Secret>,
    /// The keys with which this node proves that it is a member.
    pub keys: Option<&'w NodeKeys>,
    /// The TLS client settings; `None` for plaintext.
    pub tls: Option<&'w Arc<Caller>>,
    /// The value of the `Authorization` header.
    pub user: Option<&'w str>,
}

/// Sends `POST /node/<name>` to the node at `address`. `timeout` applies to each read and write.
pub fn call(
    address: &str,
    name: &str,
    request: &Value,
    credentials: Way<'_>,
    timeout: Duration,
) -> Result<Value, CallError> {
    CallConnection::new(address, credentials, timeout).call(name, request)
}

/// Returns the headers that prove this node's membership at `address`, for a request that another
/// HTTP client sends. The first use of an address costs a call.
pub(crate) fn key_headers(
    address: &str,
    Way { secret, keys, tls, .. }: Way<'_>,
    timeout: Duration,
) -> Result<KeyHeaders, CallError> {
    let Some(keys) = keys else { return Ok(KeyHeaders::default()) };
    if let Some(headers) = keys.headers_for(address) {
        return Ok(headers);
    }
    let mut client = PeerHttpClient::new(Arc::from(address), tls);
    let headers = client.key_headers(keys, &PostOptions::plain(secret, timeout));
    headers.map_err(|failure| CallError::new(address.to_owned(), failure))
}

/// A connection for many calls to one node, which avoids a handshake per call.
pub(crate) struct CallConnection<'a> {
    client: PeerHttpClient,
    address: &'a str,
    credentials: Way<'a>,
    timeout: Duration,
}

impl<'a> CallConnection<'a> {
    pub(crate) fn new(address: &'a str, credentials: Way<'a>, timeout: Duration) -> Self {
        Self {
            client: PeerHttpClient::new(Arc::from(address), credentials.tls),
            address,
            credentials,
            timeout,
        }
    }

    pub(crate) fn call(&mut self, name: &str, request: &Value) -> Result<Value, CallError> {
        let Self { ref mut client, address, credentials, timeout } = *self;
        let options = PostOptions {
            keys: credentials.keys,
            authorization: credentials.user,
            ..PostOptions::plain(credentials.secret, timeout)
        };
        let body = request.to_string();
        let result = client.post(&format!("/node/{name}"), body.as_bytes(), &options);
        let peer = || address.to_owned();
        let response = result.map_err(|failure| CallError::new(peer(), failure))?;
        if !response.is_from_raft {
            return Err(CallError::ServesHttp { address: peer() });
        }
        if response.status != 200 {
            let text = String::from_utf8_lossy(&response.body).trim_end().to_owned();
            return Err(CallError::Refused { status: response.status, text });
        }
        serde_json::from_slice(&response.body)
            .map_err(|error| CallError::NoAnswer { address: peer(), why: error.to_string() })
    }
}
