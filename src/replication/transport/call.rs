//! The client side of small JSON calls between nodes outside of Raft, such as join, notify and
//! identity queries.
//!
//! Each `call` opens its own connection, and `CallConnection` reuses one for a series of calls. The
//! caller handles retries and redirection.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;

use super::client::{PeerHttpClient, PostError, PostOptions};
use super::cluster_key::ClusterKey;
use super::limits::CALL_BYTES_MAX;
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

/// The credentials and TLS settings for a call.
#[derive(Clone, Copy, Default)]
pub struct Way<'w> {
    /// The cluster secret.
    pub secret: Option<&'w Secret>,
    /// The cluster key.
    pub key: Option<&'w ClusterKey>,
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
            secret: credentials.secret,
            key: credentials.key,
            recovery: None,
            tag: None,
            authorization: credentials.user,
            offers_quiesce: false,
            silence_max: timeout,
            response_max: CALL_BYTES_MAX,
        };
        let body = request.to_string();
        let result = client.post(&format!("/node/{name}"), body.as_bytes(), &options);
        let peer = || address.to_owned();
        let response = result.map_err(|failure| match failure {
            PostError::Refused => CallError::ConnectionRefused { address: peer() },
            PostError::Unreachable(reason) => {
                CallError::Unreachable { address: peer(), why: reason }
            }
            PostError::Broken(reason) => CallError::NoAnswer { address: peer(), why: reason },
            PostError::Foreign => CallError::Foreign { address: peer() },
        })?;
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
