//! The HTTP client that the S3 and GCS backends share.
//!
//! A backup must neither hang on a dead connection nor delay shutdown, so every phase of a request
//! has a timeout, and shutdown cancels the request. The client also applies the upload rate limit
//! and the `Retry-After` pauses of the target's `Link`.
//!
//! Error messages never include a URL, because it may contain a signature or the secret ID of a
//! resumable upload.

use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ureq::{Agent, SendBody, http};

use super::failure::BucketError;
use super::retry::{self, LARGE_BYTES, RequestProgress, STOP_POLL_EVERY};
use crate::common::fields::ConfigError;
use crate::common::os::Worker;
use crate::common::util::compact_bytes::CompactBytes;
use crate::common::util::stop::Stop;
use crate::common::util::streams;
use crate::common::{outbound, proxy, tls};
use crate::recovery::backends::{BackendPurpose, Link};

/// Timeout for resolving a host, and for connecting to it.
const CONNECT_MAX: Duration = Duration::from_secs(10);

/// The number of idle connections kept open, enough for a restore that prefetches files.
const IDLE_CONNECTIONS_MAX: usize = 10;

/// Idle timeout of a connection.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Timeout for the service to assemble the parts of a large object.
pub(in crate::recovery::backends) const COMPLETE_TIMEOUT: Duration = Duration::from_secs(600);

/// The slowest upload rate that is tolerated, in bytes per second. A request may show no progress
/// for as long as its body takes at this rate, because network buffers hide its progress and a new
/// connection would have to send the whole body again.
const RATE_MIN: u64 = 2 << 10;

/// The upper bound of the time allowed by `RATE_MIN`. Linux itself abandons a connection after
/// about 15 minutes.
const BODY_STALL_MAX: Duration = Duration::from_mins(10);

/// Size limit of a buffered response. A list of 1,000 uploads needs half of it.
pub(in crate::recovery::backends) const RESPONSE_BYTES_MAX: u64 = 2 << 20;

/// An HTTP client that is independent of any service's protocol.
#[derive(Clone)]
pub(in crate::recovery::backends) struct BucketHttpClient {
    agent: Agent,
    /// How long a request without a body may make no progress.
    stall_timeout: Duration,
    /// Whether a truncated download of a small file, such as the catalogue, is retried. A restore
    /// fails instead.
    pub(super) retries_truncated: bool,
    pub(in crate::recovery::backends) stop: Stop,
    pub(in crate::recovery::backends) link: Link,
    progress: Arc<RequestProgress>,
}

/// A request that is ready to be sent.
#[derive(Clone, Copy)]
pub(in crate::recovery::backends) struct BucketRequest<'a> {
    /// Prefix of error messages, such as "cannot store s3://bucket/key".
    pub(in crate::recovery::backends) context: &'a str,
    pub(in crate::recovery::backends) method: &'a str,
    pub(in crate::recovery::backends) url: &'a str,
    pub(in crate::recovery::backends) headers: &'a [(&'a str, &'a str)],
    pub(in crate::recovery::backends) body: &'a [u8],
    /// Idle timeout of this request, if longer than the client's.
    pub(in crate::recovery::backends) idle_timeout: Duration,
}

impl<'a> BucketRequest<'a> {
    /// A request without headers or body.
    pub(in crate::recovery::backends) fn new(
        context: &'a str,
        method: &'a str,
        url: &'a str,
    ) -> Self {
        Self { context, method, url, headers: &[], body: &[], idle_timeout: Duration::ZERO }
    }
}

impl BucketHttpClient {
    /// `authorities` holds CA certificates in PEM, or the path of such a file. `None` uses the
    /// system's certificates.
    pub(in crate::recovery::backends) fn new(
        authorities: Option<String>,
        purpose: &BackendPurpose,
        stop: &Stop,
    ) -> Result<Self, ConfigError> {
        let (stall_timeout, retries_truncated) = match purpose {
            BackendPurpose::Restore(timeout) => (*timeout, false),
            BackendPurpose::Backup(_) | BackendPurpose::Archive => (IDLE_TIMEOUT, true),
        };
        let layer = match authorities {
            Some(text) if tls::is_pem(&text) => tls::Layer::trusting(&text),
            path => {
                let authorities = path.map(PathBuf::from);
                tls::Layer::new(&tls::Trust { authorities, ..Default::default() })
            }
        };
        let config = outbound::config()
            .max_idle_connections_per_host(IDLE_CONNECTIONS_MAX)
            .timeout_resolve(Some(CONNECT_MAX))
            .timeout_connect(Some(CONNECT_MAX))
            .timeout_send_request(Some(stall_timeout))
            .timeout_per_read(Some(stall_timeout))
            .timeout_per_write(Some(stall_timeout))
            .build();
        let agent = outbound::agent_with(config, layer.map_err(ConfigError::rule)?);
        Ok(Self {
            agent,
            stall_timeout,
            retries_truncated,
            stop: stop.clone(),
            link: Link::default(),
            progress: Arc::default(),
        })
    }

    pub(in crate::recovery::backends) fn set_link(&mut self, link: Link) {
        // An agent has its timeouts built in.
        if let Some(shared) =
            link.shared_agent.as_ref().filter(|_| self.stall_timeout == IDLE_TIMEOUT)
        {
            self.agent = shared.get_or_init(|| self.agent.clone()).clone();
        }
        self.link = link;
    }

    /// Runs `attempt`, retrying transient failures with backoff. Returns the last result.
    pub(in crate::recovery::backends) fn retry<T>(
        &self,
        mut attempt: impl FnMut() -> Result<T, BucketError>,
    ) -> Result<T, BucketError> {
        let mut done = None;
        self.progress
            .retry(&self.link, &self.stop, &mut || attempt().map(|value| done = Some(value)))?;
        Ok(done.expect("an attempt has succeeded"))
    }

    /// Sleeps for the backoff delay after `earlier_retries` retries. Fails early on shutdown.
    pub(in crate::recovery::backends) fn pause(
        &self,
        earlier_retries: u32,
    ) -> Result<(), BucketError> {
        retry::pause(retry::backoff(earlier_retries), &self.stop, &|| true).map(drop)
    }

    /// Sends a request once, and returns the response whatever its status.
    pub(in crate::recovery::backends) fn send(
        &self,
        call: &BucketRequest<'_>,
    ) -> Result<BucketResponse, BucketError> {
        retry::pause(self.link.service.pause_left(), &self.stop, &|| true)?;
        let invalid =
            |_| BucketError::permanent(call.context, "endpoint and key do not form a valid URL");
        let url: http::Uri = call.url.parse().map_err(invalid)?;
        let mut request = http::Request::builder().method(call.method).uri(&url);
        for (name, value) in call.headers {
            request = request.header(*name, *value);
        }
        if !matches!(call.method, "PUT" | "POST") {
            return self.run(call, &url, request.body(SendBody::none()));
        }
        let mut body =
            self.link.pace(StoppableBody { remaining: call.body, client: self }, &self.stop);
        let request = request.header("content-length", call.body.len());
        self.run(call, &url, request.body(SendBody::from_reader(&mut body)))
    }

    fn run(
        &self,
        call: &BucketRequest<'_>,
        url: &http::Uri,
        request: http::Result<http::Request<SendBody<'_>>>,
    ) -> Result<BucketResponse, BucketError> {
        let bytes = u64::try_from(call.body.len()).unwrap_or(u64::MAX);
        let for_body = Duration::from_secs(bytes / RATE_MIN).min(BODY_STALL_MAX);
        let stall_timeout = call.idle_timeout.max(self.stall_timeout + for_body);
        let request = request.map_err(|error| BucketError::permanent(call.context, error))?;
        let request = self
            .agent
            .configure_request(request)
            .proxy(proxy::find(url).map_err(BucketError::local)?)
            .timeout_per_write(Some(stall_timeout))
            // This timeout also applies while waiting for the response headers.
            .timeout_per_read(Some(stall_timeout))
            .timeout_recv_response(Some(stall_timeout))
            // Only a download may take unlimited time.
            .timeout_recv_body((call.method != "GET").then_some(COMPLETE_TIMEOUT))
            .build();
        let is_long = bytes >= LARGE_BYTES || self.link.has_waiter() || self.stop.is_set();
        let watch = is_long.then(|| self.watch(call.context));
        let response = self.agent.run(request);
        drop(watch);
        self.stop.check().map_err(BucketError::local)?;
        let host = url.authority().map_or_default(ToString::to_string);
        let response = response
            .map_err(|error| BucketError::from_connection_error(call.context, &host, &error))?;
        let (head, body) = response.into_parts();
        self.progress.has_answered.fetch_or(head.status.is_success(), Ordering::Relaxed);
        let response = BucketResponse { status: head.status.as_u16(), headers: head.headers, body };
        if !head.status.is_success() {
            self.link.service.record_retry_after(&response);
        }
        Ok(response)
    }

    /// Starts a thread that reports the progress of the current request and aborts it if it stalls
    /// during shutdown. The thread runs until the returned worker is dropped.
    fn watch(&self, context: &str) -> io::Result<Worker> {
        let (client, context) = (self.clone(), context.to_owned());
        Worker::spawn("transfer", Duration::MAX, move |sleeper| {
            if client.progress.watch(&client.link, &client.stop, &context, sleeper) {
                client.agent.shutdown();
            }
        })
    }

    /// Makes a shutdown abort this client's requests, until the returned worker is dropped.
    pub(in crate::recovery::backends) fn abort_on_shutdown(&self) -> Option<Worker> {
        let (agent, stop) = (self.agent.clone(), self.stop.clone());
        let watch = Worker::spawn("backup end", Duration::ZERO, move |sleeper| {
            while sleeper.sleep(STOP_POLL_EVERY) {
                if stop.is_set() {
                    return agent.shutdown();
                }
            }
        });
        let log_failure =
            |error| log::debug!("shutdown will have to wait for the object store: {error}");
        watch.map_err(log_failure).ok()
    }
}

/// A response whose body is still unread.
pub(in crate::recovery::backends) struct BucketResponse {
    pub(in crate::recovery::backends) status: u16,
    pub(in crate::recovery::backends) headers: http::HeaderMap,
    body: ureq::Body,
}

impl BucketResponse {
    pub(in crate::recovery::backends) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    pub(in crate::recovery::backends) fn length(&self) -> Option<u64> {
        self.header("content-length")?.parse().ok()
    }

    pub(in crate::recovery::backends) fn into_reader(self) -> impl Read + Send + 'static {
        self.body.into_reader()
    }

    /// Reads the body, truncated to `bytes_max`.
    pub(in crate::recovery::backends) fn bytes(self, bytes_max: u64) -> io::Result<Vec<u8>> {
        streams::read_prefix(self.body.into_reader(), bytes_max)
    }

    /// Like [`Self::bytes`], for a body that may be large.
    pub(super) fn compact(self, bytes_max: u64) -> io::Result<CompactBytes> {
        CompactBytes::read(self.body.into_reader(), bytes_max)
    }

    /// Reads the body as text, truncated to `RESPONSE_BYTES_MAX`.
    pub(in crate::recovery::backends) fn text(self) -> io::Result<String> {
        Ok(String::from_utf8_lossy(&self.bytes(RESPONSE_BYTES_MAX)?).into_owned())
    }

    /// Like [`Self::text`], but a read error is a transient failure.
    pub(in crate::recovery::backends) fn whole_text(
        self,
        context: &str,
    ) -> Result<String, BucketError> {
        let truncated =
            |error| BucketError::transient(format!("{context}: its answer was cut short: {error}"));
        self.text().map_err(truncated)
    }
}

/// A request body that counts the bytes sent and fails on shutdown.
struct StoppableBody<'a> {
    remaining: &'a [u8],
    client: &'a BucketHttpClient,
}

impl Read for StoppableBody<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.client.stop.check()?;
        let count = self.remaining.by_ref().take(LARGE_BYTES).read(buffer)?;
        self.client.progress.sent.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }
}
