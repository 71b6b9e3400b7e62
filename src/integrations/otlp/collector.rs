//! Sends metrics to an OpenTelemetry collector, in whichever protocol its endpoint supports.
//!
//! `-otlp-endpoint` has no scheme and no path, so a push tries each protocol, beginning with the
//! one that worked last. It never tries another port, and never falls back from TLS to an
//! unencrypted connection.

use std::io::{self, ErrorKind};
use std::time::Duration;

use serde_json::{Value, json};
use ureq::Agent;
use ureq::http::Uri;

use super::grpc::{self, DeadlineSocket};
use super::message;
use crate::common::tls::{self, Caller, Trust};
use crate::common::util::streams;
use crate::common::{outbound, proxy};

/// Timeout for one request: the default of OpenTelemetry's exporters.
const REQUEST_MAX: Duration = Duration::from_secs(10);

/// How much of a response is read. It holds at most a count and a reason.
const RESPONSE_BYTES_MAX: u64 = 64 << 10;

/// How many characters of the collector's response are quoted in a log line.
const QUOTE_LETTERS_MAX: usize = 200;

/// The name and HTTP path of each protocol. gRPC has no path.
const PROTOCOLS: [(&str, Option<&str>); 3] = [
    ("http", Some("/v1/metrics")),
    ("grpc", None),
    ("prometheus", Some("/api/v1/otlp/v1/metrics")),
];

const REFUSED_CALL: &str = "it refuses the gRPC call: give it a pipeline for metrics, or set \
    -otlp-endpoint to its HTTP port (usually 4318) to see its reason";

/// The receiver of the metrics.
pub(crate) struct Collector {
    /// host:port.
    pub(super) endpoint: String,
    origin: Uri,
    agent: Agent,
    /// The TLS client for gRPC. `None` sends unencrypted.
    caller: Option<Caller>,
    /// Whether the collector's certificate is accepted without verification.
    trusts_any: bool,
    /// The index in [`PROTOCOLS`] of the protocol that worked last.
    first: usize,
}

enum ProtocolFailure {
    /// The endpoint understood the request and refused it, so another protocol would not help.
    Refused(String),
    /// Another protocol may work.
    NotDelivered(String),
}

/// An error in the collector's settings, which keeps the node from starting.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BadCollector {
    #[error("-otlp-endpoint {0} is not host:port")]
    Endpoint(String),
    #[error(transparent)]
    Tls(#[from] tls::Unusable),
    /// The error message of `proxy::find`.
    #[error("{0}")]
    Proxy(String),
}

/// The reason why a push failed. It is not retried, because the next push supersedes it.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum PushError {
    #[error("it rejects {count} of the values: {reason}")]
    Rejected { count: usize, reason: String },
    #[error("{0}")]
    Refused(String),
    /// No protocol has worked.
    #[error(
        "{}. Check that a collector listens at -otlp-endpoint, and that {advice}",
        .reasons.join("; ")
    )]
    NotDelivered { reasons: Vec<String>, advice: &'static str },
}

impl Collector {
    /// Fails if the endpoint, the proxy or a file of `trust` is unusable. Does not connect.
    pub(crate) fn new(endpoint: &str, trust: Option<Trust>) -> Result<Self, BadCollector> {
        let scheme = if trust.is_some() { "https" } else { "http" };
        let origin = Uri::builder().scheme(scheme).authority(endpoint).path_and_query("/").build();
        let origin = origin.map_err(|_| BadCollector::Endpoint(endpoint.to_owned()))?;
        // An idle connection would hold its buffers between pushes.
        let config = outbound::config().max_idle_connections(0).timeout_global(Some(REQUEST_MAX));
        let config = config.proxy(proxy::find(&origin).map_err(BadCollector::Proxy)?).build();
        Ok(Self {
            endpoint: endpoint.to_owned(),
            origin,
            agent: outbound::agent(config, &trust.clone().unwrap_or_default())?,
            trusts_any: trust.as_ref().is_some_and(|trust| trust.trusts_any),
            caller: trust.map(Caller::new).transpose()?,
            first: 0,
        })
    }

    /// The settings, under rqlite's keys for `/status`.
    pub(super) fn settings(&self) -> Value {
        let insecure = self.caller.is_none();
        json!({ "endpoint": self.endpoint, "insecure": insecure, "no_verify": self.trusts_any })
    }

    /// Delivers a request, and returns the name of the protocol that worked.
    pub(super) fn send(&mut self, request: &[u8]) -> Result<&'static str, PushError> {
        let mut reasons = Vec::new();
        for index in (0..PROTOCOLS.len()).cycle().skip(self.first).take(PROTOCOLS.len()) {
            let (name, path) = PROTOCOLS[index];
            match path.map_or_else(|| self.call(request), |path| self.post(path, request)) {
                Ok(response) => {
                    self.first = index;
                    let Some((count, reason)) = message::rejected(&response) else {
                        return Ok(name);
                    };
                    return Err(PushError::Rejected { count, reason: quote(reason) });
                }
                Err(ProtocolFailure::Refused(reason)) => return Err(PushError::Refused(reason)),
                Err(ProtocolFailure::NotDelivered(reason)) if reasons.contains(&reason) => {}
                Err(ProtocolFailure::NotDelivered(reason)) => reasons.push(reason),
            }
        }
        let advice = match self.caller {
            Some(_) => "-otlp-ca-cert and -otlp-cert fit it; if it has no TLS, set -otlp-insecure",
            None => "it has no TLS; if it has, remove -otlp-insecure",
        };
        Err(PushError::NotDelivered { reasons, advice })
    }

    fn post(&self, path: &str, request: &[u8]) -> Result<Vec<u8>, ProtocolFailure> {
        let post = self.agent.post(format!("{}{}", self.origin, path.trim_start_matches('/')));
        let sent = post.content_type("application/x-protobuf").send(request);
        let mut response = sent.map_err(|error| match error {
            ureq::Error::Timeout(_) => io::Error::from(ErrorKind::TimedOut),
            ureq::Error::Protocol(_) => io::Error::other("its response is not HTTP/1"),
            other => other.into_io(),
        })?;
        let body = streams::read_prefix(response.body_mut().as_reader(), RESPONSE_BYTES_MAX)?;
        let status = response.status().as_u16();
        let reason = format!("{path} answers {status} \"{}\"", quote(&body));
        match status {
            // Some web applications respond to every path with their home page.
            200..300 if response.body().mime_type() != Some("text/html") => Ok(body),
            401 | 429 => Err(ProtocolFailure::Refused(reason)),
            // A gateway in front of a gRPC port may answer with any other status.
            _ => Err(ProtocolFailure::NotDelivered(reason)),
        }
    }

    /// Sends the request over gRPC, and returns the response message.
    fn call(&self, request: &[u8]) -> Result<Vec<u8>, ProtocolFailure> {
        let socket = DeadlineSocket::connect(&self.endpoint, REQUEST_MAX)?;
        let response = match &self.caller {
            None => grpc::call(socket, "http", &self.endpoint, request),
            Some(caller) => {
                let stream = caller.http2(self.origin.host().unwrap_or_default(), socket)?;
                grpc::call(stream, "https", &self.endpoint, request)
            }
        };
        response?.ok_or_else(|| ProtocolFailure::Refused(REFUSED_CALL.to_owned()))
    }
}

impl From<io::Error> for ProtocolFailure {
    fn from(error: io::Error) -> Self {
        Self::NotDelivered(match error.kind() {
            ErrorKind::TimedOut | ErrorKind::WouldBlock => "it does not answer in time".to_owned(),
            ErrorKind::ConnectionRefused => "it refuses the connection".to_owned(),
            ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => {
                "it closes the connection".to_owned()
            }
            _ => tls::describe(&error),
        })
    }
}

/// The printable start of a response.
fn quote(bytes: &[u8]) -> String {
    let printable = bytes.iter().filter(|byte| matches!(byte, b' '..=b'~'));
    printable.take(QUOTE_LETTERS_MAX).map(|byte| char::from(*byte)).collect()
}
