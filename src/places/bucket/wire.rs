//! Sends and retries the HTTP requests of an object store.
//!
//! Every phase has a timeout, and shutdown cancels the request. Messages never show a URL, because
//! it may hold a signature or the secret name of an upload.

use std::io::{self, Read};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use ureq::{Agent, SendBody, http};

use super::failure::Failure;
use crate::fields::ConfigError;
use crate::os::{self, Worker};
use crate::places::Purpose;
use crate::stop::Stop;
use crate::{outbound, proxy, streams, tls};

/// Timeout for resolving a host, and for connecting to it.
const CONNECT_MAX: Duration = Duration::from_secs(10);

/// Idle timeout of a connection.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Timeout for the service to assemble the parts of a large object.
pub(in crate::places) const JOIN_MAX: Duration = Duration::from_secs(600);

/// Minimum upload rate in bytes per second. Slower requests time out.
const RATE_MIN: u64 = 16 << 10;

/// Maximum attempts per request.
pub(in crate::places) const ATTEMPTS_MAX: u32 = 5;

/// Delay before the first retry. It doubles for each further retry.
const PAUSE: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(15);

/// Interval between checks for shutdown.
const STOP_POLL_EVERY: Duration = Duration::from_millis(100);

/// Size limit of a buffered response. A list of 1,000 uploads needs half of it.
pub(in crate::places) const ANSWER_BYTES_MAX: u64 = 2 << 20;

/// An HTTP client that knows no service's protocol.
#[derive(Clone)]
pub(in crate::places) struct Wire {
    agent: Agent,
    silence_max: Duration,
    /// Whether a catalogue that was cut short is asked for again. A restore fails instead.
    pub(super) rereads: bool,
    pub(in crate::places) stop: Stop,
}

/// A request that is ready to be sent.
#[derive(Clone, Copy)]
pub(in crate::places) struct Request<'a> {
    /// Prefix of error messages, such as "cannot store s3://bucket/key".
    pub(in crate::places) asked: &'a str,
    pub(in crate::places) method: &'a str,
    pub(in crate::places) url: &'a str,
    pub(in crate::places) headers: &'a [(&'a str, &'a str)],
    pub(in crate::places) body: &'a [u8],
    /// Idle timeout of this request, if longer than the client's.
    pub(in crate::places) patience: Duration,
}

impl<'a> Request<'a> {
    /// A request without headers or body.
    pub(in crate::places) fn new(asked: &'a str, method: &'a str, url: &'a str) -> Self {
        Self { asked, method, url, headers: &[], body: &[], patience: Duration::ZERO }
    }
}

impl Wire {
    /// Fails if the CA certificates are unusable. `None` uses the system's.
    pub(in crate::places) fn new(
        authorities: Option<PathBuf>,
        purpose: &Purpose,
        stop: &Stop,
    ) -> Result<Self, ConfigError> {
        let (silence_max, rereads) = match purpose {
            Purpose::Restore(timeout) => (*timeout, false),
            Purpose::Backup(_) | Purpose::Archive => (SILENCE_MAX, true),
        };
        let trust = tls::Trust { authorities, ..Default::default() };
        let config = outbound::config()
            .timeout_resolve(Some(CONNECT_MAX))
            .timeout_connect(Some(CONNECT_MAX))
            .timeout_send_request(Some(silence_max))
            .timeout_per_read(Some(silence_max))
            .timeout_per_write(Some(silence_max))
            .build();
        let agent = outbound::agent(config, &trust).map_err(ConfigError::rule)?;
        Ok(Self { agent, silence_max, rereads, stop: stop.clone() })
    }

    /// Runs `attempt`, retrying transient failures with backoff. Returns the last result.
    pub(in crate::places) fn retry<T>(
        &self,
        mut attempt: impl FnMut() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let began = Instant::now();
        for count in 1..=ATTEMPTS_MAX {
            match attempt() {
                Err(failure) if failure.is_transient() && count < ATTEMPTS_MAX => {
                    log::debug!("{}; trying again", failure.text);
                    self.pause(count - 1)?;
                }
                Err(failure) => return Err(failure.after(count, began.elapsed())),
                Ok(done) => return Ok(done),
            }
        }
        unreachable!("the last attempt returns")
    }

    /// Sleeps before a retry that follows `earlier` ones, or fails early on shutdown.
    pub(in crate::places) fn pause(&self, earlier: u32) -> Result<(), Failure> {
        let until = Instant::now() + os::backoff(PAUSE, PAUSE_MAX, earlier);
        while Instant::now() < until {
            self.stop.check().map_err(Failure::of_ours)?;
            std::thread::sleep(STOP_POLL_EVERY);
        }
        Ok(())
    }

    /// Sends a request once, and returns the response whatever its status.
    pub(in crate::places) fn send(&self, call: &Request<'_>) -> Result<Answer, Failure> {
        let invalid = |_| Failure::of(call.asked, "endpoint and key do not form a valid URL");
        let url: http::Uri = call.url.parse().map_err(invalid)?;
        let mut request = http::Request::builder().method(call.method).uri(&url);
        for (name, value) in call.headers {
            request = request.header(*name, *value);
        }
        if !matches!(call.method, "PUT" | "POST") {
            return self.run(call, &url, request.body(SendBody::none()));
        }
        let mut body = Stoppable { left: call.body, stop: &self.stop };
        let request = request.header("content-length", call.body.len());
        self.run(call, &url, request.body(SendBody::from_reader(&mut body)))
    }

    fn run(
        &self,
        call: &Request<'_>,
        url: &http::Uri,
        request: http::Result<http::Request<SendBody<'_>>>,
    ) -> Result<Answer, Failure> {
        let bytes = u64::try_from(call.body.len()).unwrap_or(u64::MAX);
        let silence_max = call.patience.max(self.silence_max);
        let request = request.map_err(|error| Failure::of(call.asked, error))?;
        let request = self
            .agent
            .configure_request(request)
            .proxy(proxy::find(url).map_err(Failure::of_ours)?)
            .timeout_send_body(Some(self.silence_max + Duration::from_secs(bytes / RATE_MIN)))
            // This timeout also applies while waiting for the response headers.
            .timeout_per_read(Some(silence_max))
            .timeout_recv_response(Some(silence_max))
            // Only a download may take unlimited time.
            .timeout_recv_body((call.method != "GET").then_some(JOIN_MAX))
            .build();
        let answer = self.agent.run(request);
        self.stop.check().map_err(Failure::of_ours)?;
        let host = url.authority().map(ToString::to_string).unwrap_or_default();
        let answer = answer.map_err(|error| Failure::of_connection(call.asked, &host, &error))?;
        let (head, body) = answer.into_parts();
        Ok(Answer { status: head.status.as_u16(), headers: head.headers, body })
    }

    /// Makes a shutdown abort this client's requests, until the returned worker is dropped.
    pub(in crate::places) fn end_with_node(&self) -> Option<Worker> {
        let (agent, stop) = (self.agent.clone(), self.stop.clone());
        let watch = Worker::spawn("backup end", Duration::ZERO, move |sleeper| {
            while sleeper.sleep(STOP_POLL_EVERY) {
                if stop.is_set() {
                    return agent.shutdown();
                }
            }
        });
        let tell = |error| log::debug!("shutdown will have to wait for the object store: {error}");
        watch.map_err(tell).ok()
    }
}

/// A response whose body is still unread.
pub(in crate::places) struct Answer {
    pub(in crate::places) status: u16,
    pub(in crate::places) headers: http::HeaderMap,
    body: ureq::Body,
}

impl Answer {
    pub(in crate::places) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    pub(in crate::places) fn length(&self) -> Option<u64> {
        self.header("content-length")?.parse().ok()
    }

    pub(in crate::places) fn into_reader(self) -> impl Read + Send + 'static {
        self.body.into_reader()
    }

    /// Reads the body, truncated to `bytes_max`.
    pub(in crate::places) fn bytes(self, bytes_max: u64) -> io::Result<Vec<u8>> {
        streams::start(self.body.into_reader(), bytes_max)
    }

    /// Reads the body as text, truncated to `ANSWER_BYTES_MAX`.
    pub(in crate::places) fn text(self) -> io::Result<String> {
        Ok(String::from_utf8_lossy(&self.bytes(ANSWER_BYTES_MAX)?).into_owned())
    }

    /// Like [`Self::text`], but a read error is a transient failure.
    pub(in crate::places) fn whole_text(self, asked: &str) -> Result<String, Failure> {
        let cut = |error| Failure::transient(format!("{asked}: its answer was cut short: {error}"));
        self.text().map_err(cut)
    }
}

/// A request body that fails on shutdown.
struct Stoppable<'a> {
    left: &'a [u8],
    stop: &'a Stop,
}

impl Read for Stoppable<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stop.check()?;
        self.left.read(buffer)
    }
}
