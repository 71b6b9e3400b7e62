//! An HTTP client with one connection to one address and one request at a time.
//!
//! It uses ureq without environment proxies, redirects or a DNS lookup per request. It never
//! retries a request or reuses a connection after a failure.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::Connector as _;
use ureq::{Agent, Error, Timeout};

use super::call::MARK;
use super::dial::Dial;
use super::limits::{CONNECT_ENCRYPTED_MAX, CONNECT_MAX, PROBE_MAX, RATE_MIN};
use super::own::{RECOVERY_HEADER, SECRET_HEADER};
use super::rest::REST_HEADER;
use crate::http;
use crate::outbound;
use crate::raft::Term;
use crate::tls::{self, Caller, Layer};

/// An HTTP response.
#[derive(Debug)]
pub(super) struct Answer {
    pub(super) status: u16,
    pub(super) body: Vec<u8>,
    /// Whether the response has the `MARK` header of a Raft listener.
    pub(super) is_marked: bool,
    /// Whether the response has `REST_HEADER`.
    pub(super) agrees_to_rest: bool,
}

/// Why a request got no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Failure {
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

/// Aborts a client's request from another thread.
#[derive(Clone, Debug)]
pub(super) struct Cutter(Agent);

impl Cutter {
    pub(super) fn cut(self) {
        self.0.shutdown();
    }
}

/// A client of one address.
pub(super) struct Client {
    address: Arc<str>,
    secret: Option<String>,
    /// The value of `RECOVERY_HEADER`.
    recovery: Option<Term>,
    /// The value of the `Authorization` header.
    authorization: Option<String>,
    /// Whether to send `REST_HEADER`.
    offers_rest: bool,
    agent: Agent,
    scheme: &'static str,
    silence_max: Duration,
    /// The base URL with the resolved IP address, cached until a request fails.
    base: Option<String>,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("address", &self.address).finish_non_exhaustive()
    }
}

impl Client {
    /// Creates a client that connects on first use. `silence_max` is the timeout for each read and
    /// write. A large request extends it by its transfer time at `RATE_MIN`.
    pub(super) fn new(
        address: Arc<str>,
        secret: Option<&str>,
        tls: Option<&Arc<Caller>>,
        silence_max: Duration,
    ) -> Self {
        let connect_max = if tls.is_some() { CONNECT_ENCRYPTED_MAX } else { CONNECT_MAX };
        let config = outbound::node_config()
            .max_idle_age(Duration::from_secs(50))
            .max_response_header_size(16 << 10)
            .timeout_connect(Some(connect_max))
            .build();
        let secret = secret.map(str::to_owned);
        let (scheme, agent) = match tls {
            None => ("http", Agent::with_parts(config, Dial, DefaultResolver::default())),
            Some(caller) => {
                // The URL has an IP address, but the certificate must match the host name.
                let host = address.rsplit_once(':').map_or(&*address, |(host, _)| host);
                let layer = Layer::to(Arc::clone(caller), host);
                ("https", Agent::with_parts(config, Dial.chain(layer), DefaultResolver::default()))
            }
        };
        Self {
            address,
            secret,
            recovery: None,
            authorization: None,
            offers_rest: false,
            agent,
            scheme,
            silence_max,
            base: None,
        }
    }

    /// Sets the read and write timeout for later requests.
    pub(super) fn set_silence_max(&mut self, silence_max: Duration) {
        self.silence_max = silence_max;
    }

    /// Sets the `Authorization` header, which is never logged.
    pub(super) fn authorize(&mut self, authorization: &str) {
        self.authorization = Some(authorization.to_owned());
    }

    /// Sets `RECOVERY_HEADER` for later requests.
    pub(super) fn say_recovery(&mut self, since: Term) {
        self.recovery = Some(since);
    }

    /// Sets whether later requests carry `REST_HEADER`.
    pub(super) fn offer_rest(&mut self, offers_rest: bool) {
        self.offers_rest = offers_rest;
    }

    pub(super) fn cutter(&self) -> Cutter {
        Cutter(self.agent.clone())
    }

    /// Sends `body` and waits for an answer of `answer_max` bytes at most.
    pub(super) fn post(
        &mut self,
        path: &str,
        body: &[u8],
        answer_max: u64,
    ) -> Result<Answer, Failure> {
        let answered = self.try_post(path, body, answer_max);
        if answered.is_err() {
            // The name may resolve to another address by now.
            self.base = None;
        }
        answered
    }

    fn try_post(&mut self, path: &str, body: &[u8], answer_max: u64) -> Result<Answer, Failure> {
        if self.base.is_none() {
            let address = match &self.resolve()?[..] {
                [only] => *only,
                several => first_listening(several, CONNECT_MAX)?,
            };
            self.base = Some(format!("{}://{address}", self.scheme));
        }
        let base = self.base.as_deref().unwrap_or_default();
        let request = self.agent.post([base, path].concat());
        // Heartbeats are all the traffic of an idle cluster, so they go without the type.
        let mut request = if self.offers_rest {
            request.header(REST_HEADER, "1")
        } else {
            request.header("content-type", "application/octet-stream")
        };
        if let Some(secret) = &self.secret {
            request = request.header(SECRET_HEADER, secret);
        }
        if let Some(since) = self.recovery {
            request = request.header(RECOVERY_HEADER, since.to_string());
        }
        if let Some(authorization) = &self.authorization {
            request = request.header("authorization", authorization);
        }
        let silence_max = self.silence_max + Duration::from_secs(body.len() as u64 / RATE_MIN);
        let request = request
            .config()
            .timeout_per_read(Some(silence_max))
            .timeout_per_write(Some(silence_max))
            .build();
        let mut response = request.send(body).map_err(|error| failure(&error))?;
        let status = response.status().as_u16();
        let is_marked = response.headers().contains_key(MARK);
        let agrees_to_rest = response.headers().contains_key(REST_HEADER);
        let body = response.body_mut().with_config().limit(answer_max).read_to_vec();
        let body = body.map_err(|error| failure(&error))?;
        if !is_marked && http::is_refusal_of_clear(status, &body) {
            let why = "it speaks TLS, and this node does not (-node-cert, -node-key)";
            return Err(Failure::Unreachable(why.to_owned()));
        }
        Ok(Answer { status, body, is_marked, agrees_to_rest })
    }

    /// Checks whether the address accepts a TCP connection. Sends no data.
    pub(super) fn probe(&self) -> Result<(), Failure> {
        first_listening(&self.resolve()?, PROBE_MAX).map(drop)
    }

    fn resolve(&self) -> Result<Vec<SocketAddr>, Failure> {
        outbound::resolve(&self.address, CONNECT_MAX).map_err(|error| {
            Failure::Unreachable(format!("the name {} has no address: {error}", self.address))
        })
    }
}

/// Returns the first address that accepts a connection. A name often has an IPv4 and an IPv6
/// address, and the node listens on one. `Refused` means that all addresses refused.
fn first_listening(addresses: &[SocketAddr], wait_max: Duration) -> Result<SocketAddr, Failure> {
    let mut failure = Failure::Refused;
    for address in addresses {
        match TcpStream::connect_timeout(address, wait_max) {
            Ok(_) => return Ok(*address),
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => {}
            Err(error) => failure = Failure::Unreachable(error.to_string()),
        }
    }
    Err(failure)
}

fn failure(error: &Error) -> Failure {
    match error {
        Error::Io(error) => of_io(error),
        Error::Timeout(Timeout::Connect | Timeout::Resolve) => {
            Failure::Unreachable("no answer".to_owned())
        }
        Error::Timeout(_) => Failure::Broken("no answer in time".to_owned()),
        Error::HostNotFound | Error::ConnectionFailed | Error::BadUri(_) | Error::Http(_) => {
            Failure::Unreachable(error.to_string())
        }
        Error::Protocol(_) => Failure::Foreign,
        error => Failure::Broken(error.to_string()),
    }
}

fn of_io(error: &io::Error) -> Failure {
    if let Some(why) = tls::is_not_begun(error) {
        return Failure::Unreachable(format!("TLS handshake failed: {why}"));
    }
    match error.kind() {
        ErrorKind::ConnectionRefused => Failure::Refused,
        ErrorKind::HostUnreachable
        | ErrorKind::NetworkUnreachable
        | ErrorKind::NetworkDown
        | ErrorKind::AddrNotAvailable => Failure::Unreachable(error.to_string()),
        _ => Failure::Broken(error.to_string()),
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
        // The port of an outgoing connection is taken, and refuses connections.
        let outgoing = TcpStream::connect(open).unwrap();
        let closed = outgoing.local_addr().unwrap();
        let find = |addresses: &[SocketAddr]| first_listening(addresses, Duration::from_mins(1));
        assert_eq!(find(&[closed, open]), Ok(open));
        assert_eq!(find(&[open, closed]), Ok(open));
        assert_eq!(find(&[closed, closed]), Err(Failure::Refused));
    }
}
