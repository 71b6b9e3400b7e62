//! A single attempt to forward a request to one node.
//!
//! Bodies stream both ways through fixed-size buffers. A long response is relayed as soon as its
//! head arrives. If its body is truncated, our own response fails too, so that the client notices.

use std::io::{self, ErrorKind, Read};
use std::sync::Arc;
use std::time::Duration;

use ureq::http::Response;
use ureq::{Body, BodyReader, Error, RequestBuilder, SendBody};

use super::connection::SendSignals;
use super::pool::{LeaderPool, PooledAgent};
use super::retry::{AttemptFacts, Fate};
use super::{ForwardOptions, Outgoing, SecretHeader, Upload, headers};
use crate::common::http::{Content, Method, Reply};
use crate::common::tls;
use crate::node::{CallError, ClusterSettings, KeyHeaders, UNKNOWN_HEADER};

/// Connect timeout. A running machine responds within one round trip.
const CONNECT_MAX: Duration = Duration::from_secs(3);
/// Timeout for sending the request head, and for the leader's `100 Continue`.
const CONTINUE_MAX: Duration = Duration::from_secs(20);
/// Timeout of the call that precedes the first request to a node.
const HELLO_MAX: Duration = Duration::from_secs(5);
/// A timeout that is long enough to mean no limit.
const UNLIMITED: Duration = Duration::from_secs(u32::MAX as u64);
/// Responses up to this size are buffered before relaying. That frees the connection early, and a
/// truncation can still be reported with a status code.
const SHORT_BYTES_MAX: u64 = 64 * 1024;

/// The reason why an attempt got no response.
pub(super) struct AttemptError {
    pub(super) fate: Fate,
    pub(super) message: String,
}

pub(super) struct ForwardAttempt<'r> {
    pub(super) pool: &'r Arc<LeaderPool>,
    /// The leader's Raft address.
    pub(super) address: &'r str,
    pub(super) secret: Option<&'r SecretHeader>,
    /// The keys with which this node proves that it is a member.
    pub(super) member: Option<&'r ClusterSettings>,
    pub(super) outgoing: Outgoing<'r>,
    pub(super) options: &'r ForwardOptions,
}

/// Returns the headers that prove this node's membership at `address`.
pub(super) fn key_headers(
    member: Option<&ClusterSettings>,
    address: &str,
    timeout: Duration,
) -> Result<KeyHeaders, CallError> {
    let Some(member) = member else { return Ok(KeyHeaders::default()) };
    member.key_headers(address, timeout.min(HELLO_MAX))
}

impl ForwardAttempt<'_> {
    /// Sends the request and waits for the response to start.
    pub(super) fn run(&self, upload: &mut Upload<'_>) -> Result<Reply, AttemptError> {
        let keys = key_headers(self.member, self.address, self.options.timeout)
            .map_err(|error| AttemptError { fate: Fate::Unsent, message: error.reason() })?;
        let link = if self.options.is_transfer {
            self.pool.new_agent(true)
        } else {
            self.pool.take(self.address)
        };
        let is_upload = matches!(upload, Upload::Stream(_));
        let watch = self.options.watch.clone();
        link.signals.begin(is_upload, watch.map(|watch| (watch, self.address.to_owned())));
        let mut sent = SendProgress::default();
        let response = match self.send(&link, &keys, upload, &mut sent) {
            Ok(response) => response,
            Err(error) => {
                super::counts::count_timeout(&error);
                let is_refused =
                    matches!(&error, Error::Io(error) if tls::is_not_begun(error).is_some());
                return Err(sent.failed(&link, is_refused, describe(&error)));
            }
        };
        let status = response.status().as_u16();
        let is_refused = status == headers::NOT_LEADER_STATUS
            && response.headers().contains_key(headers::NOT_LEADER);
        if is_refused {
            return Err(sent.failed(&link, true, "it does not lead".to_owned()));
        }
        if let Some(member) = self.member
            && response.headers().contains_key(UNKNOWN_HEADER)
        {
            member.keys.forget_proof(self.address);
            return Err(sent.failed(
                &link,
                true,
                "it does not know this node as a member".to_owned(),
            ));
        }
        let relayed = self.relay(response, link);
        relayed.map_err(|error| AttemptError { fate: Fate::Unknown, message: error.to_string() })
    }

    fn send(
        &self,
        link: &PooledAgent,
        keys: &KeyHeaders,
        upload: &mut Upload<'_>,
        sent: &mut SendProgress,
    ) -> Result<Response<Body>, Error> {
        let Outgoing { method, path, query, .. } = self.outgoing;
        let uri = headers::uri(self.address, path, query);
        let agent = &link.agent;
        if matches!(method, Method::Get | Method::Head) {
            sent.is_whole = true;
            let is_head = *method == Method::Head;
            let builder = if is_head { agent.head(uri) } else { agent.get(uri) };
            return self.prepare(builder, keys, None).call();
        }
        let builder = match method {
            Method::Delete => agent.delete(uri).force_send_body(),
            _ => agent.post(uri),
        };
        match upload {
            Upload::Bytes(bytes, content_type) => {
                sent.is_whole = bytes.is_empty();
                let builder = self.prepare(builder, keys, *content_type);
                let builder = builder.header("Content-Length", bytes.len().to_string());
                let mut source = BytesUpload { rest: bytes, sent };
                builder.send(SendBody::from_reader(&mut source))
            }
            Upload::Stream(body) => {
                let builder = self.prepare(builder, keys, None).header("Expect", "100-continue");
                let mut source = StreamUpload { body: *body, sent, signals: &link.signals };
                builder.send(SendBody::from_reader(&mut source))
            }
        }
    }

    /// Adds the forwarded headers and a timeout for each phase.
    fn prepare<B>(
        &self,
        mut builder: RequestBuilder<B>,
        keys: &KeyHeaders,
        content_type: Option<&'static str>,
    ) -> RequestBuilder<B> {
        for (name, value) in self.outgoing.headers {
            let is_replaced = content_type.is_some() && name.eq_ignore_ascii_case("Content-Type");
            if headers::is_forwarded(name)
                && !is_replaced
                && let Some(value) = headers::ascii_value(name, value)
            {
                builder = builder.header(name, &*value);
            }
        }
        if let Some(kind) = content_type {
            builder = builder.header("Content-Type", kind);
        }
        if let Some(secret) = self.secret {
            builder = builder.header(secret.name, secret.value.as_str());
        }
        for (name, value) in keys.iter().flatten() {
            builder = builder.header(*name, &**value);
        }
        let remaining = self.options.timeout;
        let total = (!self.options.is_transfer).then_some(remaining);
        builder
            .config()
            .timeout_connect(Some(CONNECT_MAX.min(remaining)))
            .timeout_send_request(Some(CONTINUE_MAX.min(remaining)))
            .timeout_await_100(Some(CONTINUE_MAX))
            .timeout_send_body(total)
            .timeout_recv_response(Some(total.unwrap_or(UNLIMITED)))
            .build()
    }

    /// Turns the leader's response into the response to the client.
    fn relay(&self, response: Response<Body>, link: PooledAgent) -> io::Result<Reply> {
        let (head, body) = response.into_parts();
        let status = head.status.as_u16();
        let mut headers = headers::returned(&head.headers);
        headers.push(("X-RQLITE-SERVED-BY", self.address.to_owned().into()));
        let length = head.headers.get("content-length");
        let length: Option<u64> = length.and_then(|value| value.to_str().ok()?.parse().ok());
        let is_head = *self.outgoing.method == Method::Head;
        let mut source = RelayedBody {
            body: body.into_reader(),
            remaining: length,
            link: Some(link),
            address: self.address.to_owned(),
            pool: Arc::clone(self.pool),
        };
        let content = if is_head || matches!(status, 204 | 304) {
            source.release_connection();
            match length {
                // A HEAD response declares the length that the body would have.
                Some(_) if is_head => Content::Stream { length, source: Box::new(io::empty()) },
                Some(_) | None => Content::Empty,
            }
        } else if length.is_some_and(|length| length <= SHORT_BYTES_MAX) {
            let mut bytes = Vec::new();
            source.read_to_end(&mut bytes)?;
            Content::Bytes(bytes)
        } else if length.is_some() || head.headers.contains_key("transfer-encoding") {
            Content::Stream { length, source: Box::new(source) }
        } else {
            // The body would end with the connection, so truncation could not be detected.
            return Err(io::Error::other("its response is neither sized nor chunked"));
        };
        Ok(Reply { status, headers, content })
    }
}

/// How much of the request body has been sent.
#[derive(Default)]
struct SendProgress {
    /// The body was read to its end.
    is_whole: bool,
    /// Part of the client's stream has been consumed.
    is_stream_begun: bool,
    /// The error from reading the client's stream.
    client_error: Option<String>,
}

impl SendProgress {
    /// Classifies a failed attempt. `is_refused` means that the receiver certainly did not execute
    /// the request, because it is not the leader or the TLS handshake failed.
    fn failed(self, link: &PooledAgent, is_refused: bool, message: String) -> AttemptError {
        let signals = &link.signals;
        let evidence = AttemptFacts {
            has_client_failed: self.client_error.is_some(),
            is_fully_sent: self.is_whole && signals.has_sent() && !signals.has_failed_to_send(),
            is_refused,
            can_resend_body: !self.is_stream_begun,
        };
        AttemptError { fate: evidence.fate(), message: self.client_error.unwrap_or(message) }
    }
}

/// A request body in memory.
struct BytesUpload<'s> {
    rest: &'s [u8],
    sent: &'s mut SendProgress,
}

impl Read for BytesUpload<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.rest.read(buffer)?;
        self.sent.is_whole = self.rest.is_empty();
        Ok(count)
    }
}

/// A request body streamed from the client. Ends early if the leader has already responded.
struct StreamUpload<'s> {
    body: &'s mut dyn Read,
    sent: &'s mut SendProgress,
    signals: &'s SendSignals,
}

impl Read for StreamUpload<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.signals.has_stopped_sending() {
            return Ok(0);
        }
        self.sent.is_stream_begun = true;
        let read = self.body.read(buffer);
        match &read {
            Ok(count) => self.sent.is_whole |= *count == 0,
            Err(error) => self.sent.client_error = Some(error.to_string()),
        }
        read
    }
}

/// A response body. Releases its connection once it is fully read.
struct RelayedBody {
    body: BodyReader<'static>,
    /// Bytes remaining, if known.
    remaining: Option<u64>,
    /// The connection, until it is released or has failed.
    link: Option<PooledAgent>,
    address: String,
    pool: Arc<LeaderPool>,
}

impl RelayedBody {
    fn release_connection(&mut self) {
        if let Some(link) = self.link.take()
            && !link.is_large
        {
            self.pool.keep(&self.address, link);
        }
    }
}

impl Read for RelayedBody {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.body.read(buffer) {
            Ok(0) if !buffer.is_empty() => {
                self.release_connection();
                Ok(0)
            }
            Ok(count) => {
                self.remaining =
                    self.remaining.map(|remaining| remaining.saturating_sub(count as u64));
                // The caller stops at the last byte, but ureq must see the end of the body.
                if self.remaining == Some(0) && self.body.read(&mut [0]).is_ok_and(|more| more == 0)
                {
                    self.release_connection();
                }
                Ok(count)
            }
            Err(error) => {
                self.link = None;
                let address = &self.address;
                Err(io::Error::new(error.kind(), format!("the leader at {address}: {error}")))
            }
        }
    }
}

pub(super) fn describe(error: &Error) -> String {
    match error {
        Error::Io(error) if let Some(error) = tls::is_not_begun(error) => {
            format!("TLS handshake failed: {error}")
        }
        Error::Timeout(ureq::Timeout::Connect | ureq::Timeout::Resolve) => {
            "it could not be reached in time".to_owned()
        }
        Error::Timeout(_) => "it did not answer in time".to_owned(),
        Error::Io(error) if error.kind() == ErrorKind::TimedOut => {
            "it did not answer in time".to_owned()
        }
        Error::Io(error) if error.kind() == ErrorKind::UnexpectedEof => {
            "the connection was closed before an answer".to_owned()
        }
        Error::Io(error) => error.to_string(),
        Error::HostNotFound => "its host name resolves to no address".to_owned(),
        other => other.to_string(),
    }
}
