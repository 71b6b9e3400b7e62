//! The HTTP client for requests to another node: one connection to one address, and one request at
//! a time.
//!
//! It uses ureq without environment proxies, redirects or a DNS lookup per request. It never
//! reuses a connection after a failure, and repeats a request only if the receiver has refused an
//! outdated proof of membership (see `keys`).
//!
//! A large message needs a long timeout on a slow link, so request timeouts would detect a dead
//! peer too late. The socket therefore has TCP keepalive and a user timeout, with which the kernel
//! closes a connection that gets no ACKs.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Weak};
use std::time::Duration;

use serde_json::json;
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{ConnectionDetails, Connector, ShutdownHandle};
use ureq::{Agent, Error, Timeout};

use super::call::MARK;
use super::keys::{HELLO_PATH, Hello, KeyHeaders, NodeKeys, UNKNOWN_HEADER};
use super::limits::{
    CALL_BYTES_MAX, CONNECT_ENCRYPTED_MAX, CONNECT_MAX, KEEPALIVE_EVERY, PROBE_MAX, RATE_MIN,
    UNACKNOWLEDGED_MAX,
};
use super::local_node::{HISTORY_HEADER, RECOVERY_HEADER, SECRET_HEADER, Secret};
use super::quiescence::QUIESCE_HEADER;
use crate::common::http;
use crate::common::outbound::{self, CoalescingSocket};
use crate::common::tls::{self, Caller, Layer};
use crate::replication::raft::{ProvenanceTag, Term};

/// An HTTP response.
#[derive(Debug)]
pub(super) struct PeerResponse {
    pub(super) status: u16,
    pub(super) body: Vec<u8>,
    /// Whether the response has the `MARK` header of a Raft listener.
    pub(super) is_from_raft: bool,
    /// Whether the response has `QUIESCE_HEADER`, with which a follower agrees to fewer heartbeats.
    pub(super) agrees_to_quiesce: bool,
    /// The summary of the peer's log history, with which Raft detects forked logs.
    pub(super) tag: Option<ProvenanceTag>,
    /// Whether the response has `UNKNOWN_HEADER`.
    is_unrecognised: bool,
}

/// Why a request got no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum PostError {
    /// The host refused the connection.
    #[error("connection refused")]
    Refused,
    /// Connecting failed, so nothing was sent.
    #[error("cannot connect: {0}")]
    Unreachable(String),
    /// The server does not speak HTTP.
    #[error("the server is not a Quorlite node")]
    Foreign,
    /// The connection broke or timed out. The request may have been received.
    #[error("{0}")]
    Broken(String),
}

/// An HTTP client for one address.
pub(super) struct PeerHttpClient {
    pub(super) address: Arc<str>,
    agent: Agent,
    scheme: &'static str,
    /// The resolved address and its URL, cached until a request fails.
    base: Option<(SocketAddr, String)>,
}

/// The headers and limits of one request.
pub(super) struct PostOptions<'a> {
    pub(super) secret: Option<&'a Secret>,
    pub(super) keys: Option<&'a NodeKeys>,
    /// The value of `RECOVERY_HEADER`.
    pub(super) recovery: Option<Term>,
    pub(super) tag: Option<ProvenanceTag>,
    /// The value of the `Authorization` header, which is never logged.
    pub(super) authorization: Option<&'a str>,
    /// Whether to send `QUIESCE_HEADER`, with which a leader offers fewer heartbeats.
    pub(super) offers_quiesce: bool,
    /// The timeout for each read and write. A large request adds its transfer time at `RATE_MIN`.
    pub(super) silence_max: Duration,
    pub(super) response_max: u64,
}

impl<'a> PostOptions<'a> {
    /// The options of a small call without further credentials.
    pub(super) fn plain(secret: Option<&'a Secret>, silence_max: Duration) -> Self {
        let (keys, recovery, tag, authorization, offers_quiesce) = Default::default();
        let response_max = CALL_BYTES_MAX;
        Self {
            secret,
            keys,
            recovery,
            tag,
            authorization,
            offers_quiesce,
            silence_max,
            response_max,
        }
    }
}

impl PeerHttpClient {
    /// Creates a client that connects on first use.
    pub(super) fn new(address: Arc<str>, tls: Option<&Arc<Caller>>) -> Self {
        let connect_max = if tls.is_some() { CONNECT_ENCRYPTED_MAX } else { CONNECT_MAX };
        let config = outbound::node_config()
            .max_idle_age(Duration::from_secs(50))
            .timeout_connect(Some(connect_max))
            .build();
        let (scheme, agent) = match tls {
            None => ("http", Agent::with_parts(config, PeerConnector, DefaultResolver::default())),
            Some(caller) => {
                // The URL has an IP address, but the certificate must match the host name.
                let host = address.rsplit_once(':').map_or(&*address, |(host, _)| host);
                let layer = Layer::to(Arc::clone(caller), host);
                (
                    "https",
                    Agent::with_parts(
                        config,
                        PeerConnector.chain(layer),
                        DefaultResolver::default(),
                    ),
                )
            }
        };
        Self { address, agent, scheme, base: None }
    }

    /// Returns a handle whose `shutdown` aborts the client's request from another thread.
    pub(super) fn abort_handle(&self) -> Agent {
        self.agent.clone()
    }

    /// Sends `body` and waits for the response.
    pub(super) fn post(
        &mut self,
        path: &str,
        body: &[u8],
        options: &PostOptions<'_>,
    ) -> Result<PeerResponse, PostError> {
        let Some(keys) = options.keys else { return self.send(path, body, &[None, None], options) };
        let mut may_be_outdated = keys.has_proof_for(&self.address);
        loop {
            let headers = self.key_headers(keys, options)?;
            let response = self.send(path, body, &headers, options)?;
            if response.is_unrecognised {
                keys.forget_proof(&self.address);
            }
            if !(response.is_unrecognised && std::mem::take(&mut may_be_outdated)) {
                return Ok(response);
            }
        }
    }

    /// Calls `hello` if this node has no proof for the address yet.
    pub(super) fn key_headers(
        &mut self,
        keys: &NodeKeys,
        options: &PostOptions<'_>,
    ) -> Result<KeyHeaders, PostError> {
        if let Some(headers) = keys.headers_for(&self.address) {
            return Ok(headers);
        }
        let question = json!(keys.hello()).to_string();
        let options = PostOptions::plain(options.secret, options.silence_max);
        let response = self.send(HELLO_PATH, question.as_bytes(), &[None, None], &options);
        // The request itself has not been sent, so its outcome is known.
        let response = response.map_err(|error| match error {
            PostError::Broken(reason) => PostError::Unreachable(reason),
            error => error,
        })?;
        // Release 0.8.0 responds with an error text.
        let answer = serde_json::from_slice::<Hello>(&response.body).ok();
        let (socket, _) = self.base.as_ref().expect("a request has just succeeded");
        Ok(keys.prove(&self.address, *socket, answer.as_ref()))
    }

    fn send(
        &mut self,
        path: &str,
        body: &[u8],
        key_headers: &KeyHeaders,
        options: &PostOptions<'_>,
    ) -> Result<PeerResponse, PostError> {
        // Take the cached URL and restore it only on success, because after a failure the name may
        // resolve to another address.
        let base = self.base.take().map_or_else(|| self.find_base(), Ok)?;
        let request = self.agent.post([&base.1, path].concat());
        // Heartbeats are the only traffic of an idle cluster, so they omit the content type to save
        // bytes.
        let mut request = if options.offers_quiesce {
            request.header(QUIESCE_HEADER, "1")
        } else {
            request.header("content-type", "application/octet-stream")
        };
        if let Some(secret) = options.secret {
            request = request.header(SECRET_HEADER, secret.header());
        }
        for (name, value) in key_headers.iter().flatten() {
            request = request.header(*name, &**value);
        }
        if let Some(since) = options.recovery {
            request = request.header(RECOVERY_HEADER, since.to_string());
        }
        if let Some(tag) = options.tag {
            request = request.header(HISTORY_HEADER, tag.to_string());
        }
        if let Some(authorization) = options.authorization {
            request = request.header("authorization", authorization);
        }
        let silence_max = options.silence_max + Duration::from_secs(body.len() as u64 / RATE_MIN);
        let request = request
            .config()
            .timeout_per_read(Some(silence_max))
            .timeout_per_write(Some(silence_max))
            .build();
        let mut response = request.send(body).map_err(|error| classify_error(&error))?;
        let status = response.status().as_u16();
        let is_from_raft = response.headers().contains_key(MARK);
        let agrees_to_quiesce = response.headers().contains_key(QUIESCE_HEADER);
        let is_unrecognised = response.headers().contains_key(UNKNOWN_HEADER);
        let tag = response.headers().get(HISTORY_HEADER);
        let tag = tag.and_then(|value| ProvenanceTag::parse(value.to_str().ok()?));
        let body = response.body_mut().with_config().limit(options.response_max).read_to_vec();
        let body = body.map_err(|error| classify_error(&error))?;
        if !is_from_raft && http::is_refusal_of_clear(status, &body) {
            let reason = "it speaks TLS, and this node does not (-node-cert, -node-key)";
            return Err(PostError::Unreachable(reason.to_owned()));
        }
        self.base = Some(base);
        Ok(PeerResponse { status, body, is_from_raft, agrees_to_quiesce, tag, is_unrecognised })
    }

    fn find_base(&self) -> Result<(SocketAddr, String), PostError> {
        let address = match &self.resolve()?[..] {
            [only] => *only,
            several => first_listening(several, CONNECT_MAX)?,
        };
        Ok((address, format!("{}://{address}", self.scheme)))
    }

    /// Checks whether the address accepts a TCP connection. Sends no data.
    pub(super) fn probe(&self) -> Result<(), PostError> {
        first_listening(&self.resolve()?, PROBE_MAX).map(drop)
    }

    fn resolve(&self) -> Result<Vec<SocketAddr>, PostError> {
        outbound::resolve(&self.address, CONNECT_MAX).map_err(|error| {
            PostError::Unreachable(format!("the name {} has no address: {error}", self.address))
        })
    }
}

/// Returns the first address that accepts a connection. A name often has both an IPv4 and an IPv6
/// address, while the node listens on only one of them. `Refused` means that all addresses refused.
fn first_listening(addresses: &[SocketAddr], wait_max: Duration) -> Result<SocketAddr, PostError> {
    let mut failure = PostError::Refused;
    for address in addresses {
        match TcpStream::connect_timeout(address, wait_max) {
            Ok(_) => return Ok(*address),
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => {}
            Err(error) => failure = PostError::Unreachable(error.to_string()),
        }
    }
    Err(failure)
}

fn classify_error(error: &Error) -> PostError {
    match error {
        Error::Io(error) => classify_io_error(error),
        Error::Timeout(Timeout::Connect | Timeout::Resolve) => {
            PostError::Unreachable("no answer".to_owned())
        }
        Error::Timeout(_) => PostError::Broken("no answer in time".to_owned()),
        Error::HostNotFound | Error::ConnectionFailed | Error::BadUri(_) | Error::Http(_) => {
            PostError::Unreachable(error.to_string())
        }
        Error::Protocol(_) => PostError::Foreign,
        error => PostError::Broken(error.to_string()),
    }
}

fn classify_io_error(error: &io::Error) -> PostError {
    if let Some(reason) = tls::is_not_begun(error) {
        return PostError::Unreachable(format!("TLS handshake failed: {reason}"));
    }
    match error.kind() {
        ErrorKind::ConnectionRefused => PostError::Refused,
        ErrorKind::HostUnreachable
        | ErrorKind::NetworkUnreachable
        | ErrorKind::NetworkDown
        | ErrorKind::AddrNotAvailable => PostError::Unreachable(error.to_string()),
        _ => PostError::Broken(error.to_string()),
    }
}

/// Opens TCP connections with keepalive and a user timeout.
#[derive(Debug)]
pub(super) struct PeerConnector;

impl Connector for PeerConnector {
    type Out = CoalescingSocket;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        _: Option<()>,
    ) -> Result<Option<CoalescingSocket>, Error> {
        // The URL holds an IP address, so there is only one address to try.
        let address = details.addrs.first().ok_or(Error::HostNotFound)?;
        let time = details.timeout.not_zero().map_or(CONNECT_MAX, |time| *time);
        let stream = outbound::dial(address, time, KEEPALIVE_EVERY)?;
        #[cfg(target_os = "linux")]
        socket2::SockRef::from(&stream).set_tcp_user_timeout(Some(UNACKNOWLEDGED_MAX))?;
        let socket = CoalescingSocket::new(stream, details.config);
        let stream = Arc::downgrade(&socket.stream);
        (details.register_shutdown)(stream as Weak<dyn ShutdownHandle>)?;
        Ok(Some(socket))
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_node_is_found_at_any_address_of_its_name() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let open = listener.local_addr().unwrap();
        // The local port of an outgoing connection cannot be reused by others, and refuses
        // connections.
        let outgoing = TcpStream::connect(open).unwrap();
        let closed = outgoing.local_addr().unwrap();
        let find = |addresses: &[SocketAddr]| first_listening(addresses, Duration::from_mins(1));
        assert_eq!(find(&[closed, open]), Ok(open));
        assert_eq!(find(&[open, closed]), Ok(open));
        assert_eq!(find(&[closed, closed]), Err(PostError::Refused));
    }
}
