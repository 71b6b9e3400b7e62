//! Calls the `heartbeat` URL of a backup target after each successful backup, so that an external
//! monitoring service can raise an alarm when the calls stop.
//!
//! The calls are a task of their own, so that a slow service delays no backup.

use std::io::Read as _;
use std::time::Duration;

use serde_json::Value;
use ureq::Agent;
use ureq::http::Uri;

use crate::common::fields::ConfigError;
use crate::common::{outbound, proxy, tls};
use crate::recovery::driver::{Driver, Mailbox, Task, TaskHandle};

/// The timeout of a call. Monitoring services respond quickly. A shutdown waits no longer than
/// [`STOP_MAX`] for a call.
const CALL_MAX: Duration = Duration::from_secs(10);
const STOP_MAX: Duration = Duration::from_secs(1);

/// How much of the response is read. A refusal is only a few words long.
const ANSWER_BYTES_MAX: u64 = 4096;

/// A lost call would raise a false alarm, so it is repeated after these pauses.
const PAUSES: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(20)];

#[derive(Clone)]
pub(super) struct MonitorHeartbeat {
    agent: Agent,
    /// The URL is a secret, because anyone who knows it can suppress the alarm.
    url: Uri,
}

/// Dropping this ends the calls.
pub(super) struct HeartbeatHandle {
    requests: Mailbox<(), ()>,
    _task: TaskHandle,
}

struct HeartbeatTask {
    heartbeat: MonitorHeartbeat,
    requests: Mailbox<(), ()>,
    is_good: Box<dyn FnMut() -> bool + Send>,
    report: Box<dyn Fn(Option<String>) + Send>,
    /// While a call is being repeated: its last error, and the number of its attempts.
    failure: Option<(HeartbeatError, usize)>,
}

#[derive(Debug, thiserror::Error)]
enum HeartbeatError {
    #[error(transparent)]
    Request(#[from] ureq::Error),
    #[error("it answers with status {0}")]
    Status(u16),
    #[error("it answers that it has {0}")]
    Ignored(&'static str),
}

impl MonitorHeartbeat {
    pub(super) fn new(url: &str) -> Result<Self, ConfigError> {
        let url = outbound::web_url(url.trim())
            .ok_or_else(|| ConfigError::rule("heartbeat must be a URL with http:// or https://"))?;
        let proxy = proxy::find(&url).map_err(ConfigError::rule)?;
        let config = outbound::config().proxy(proxy).timeout_global(Some(CALL_MAX));
        let agent = outbound::agent(config.max_idle_connections(0).build(), &tls::Trust::default());
        Ok(Self { agent: agent.map_err(ConfigError::rule)?, url })
    }

    /// Starts the task that makes the calls. It skips a call unless `is_good` returns true. After
    /// each call, `report` receives the error message, or `None` on success.
    pub(super) fn start(
        self,
        driver: &Driver,
        is_good: impl FnMut() -> bool + Send + 'static,
        report: impl Fn(Option<String>) + Send + 'static,
    ) -> HeartbeatHandle {
        let requests = Mailbox::new(driver);
        let task = HeartbeatTask {
            heartbeat: self,
            requests: requests.clone(),
            is_good: Box::new(is_good),
            report: Box::new(report),
            failure: None,
        };
        HeartbeatHandle { _task: requests.start_task(STOP_MAX, || task), requests }
    }

    /// Calls the URL on this thread, for a process that is about to end. A failure is logged.
    pub(super) fn call_now(&self) {
        if let Err(error) = self.call().or_else(|_| self.call()) {
            self.warn(&error);
        }
    }

    /// Logs a failed call, and returns the message.
    fn warn(&self, error: &HeartbeatError) -> String {
        let host = self.url.host().unwrap_or_default();
        let text = format!("the backup is good, but its heartbeat did not reach {host}: {error}");
        log::warn!("{text}");
        text
    }

    fn call(&self) -> Result<(), HeartbeatError> {
        let response = outbound::log_in(self.agent.get(&self.url), &self.url).call()?;
        if !response.status().is_success() {
            return Err(HeartbeatError::Status(response.status().as_u16()));
        }
        let mut start = Vec::new();
        // The successful status counts even if the body cannot be read.
        response.into_body().into_reader().take(ANSWER_BYTES_MAX).read_to_end(&mut start).ok();
        refusal(&start).map_or(Ok(()), |reason| Err(HeartbeatError::Ignored(reason)))
    }
}

impl HeartbeatHandle {
    pub(super) fn call_soon(&self) {
        drop(self.requests.send(()));
    }
}

impl Task for HeartbeatTask {
    fn turn(&mut self, _: &dyn Fn() -> bool) -> Duration {
        let is_requested = std::iter::from_fn(|| self.requests.next()).count() > 0;
        let attempts = self.failure.take().map_or(0, |(_, attempts)| attempts);
        if attempts == 0 && !(is_requested && (self.is_good)()) {
            return Duration::MAX;
        }
        match (self.heartbeat.call(), PAUSES.get(attempts)) {
            (Err(error), Some(pause)) => {
                self.failure = Some((error, attempts + 1));
                return *pause;
            }
            (called, _) => (self.report)(called.err().map(|error| self.heartbeat.warn(&error))),
        }
        Duration::MAX
    }

    /// The last backup before a stop still gets its call.
    fn finish(&mut self) {
        if self.requests.is_backed_up() {
            self.turn(&|| true);
        }
        if let Some((error, _)) = &self.failure {
            self.heartbeat.warn(error);
        }
    }
}

/// Returns the reason if the response body is a refusal. Healthchecks.io and older versions of
/// Uptime Kuma refuse a call with status 200.
fn refusal(response: &[u8]) -> Option<&'static str> {
    let is_refused =
        serde_json::from_slice::<Value>(response).is_ok_and(|json| json["ok"] == false);
    match response.trim_ascii() {
        b"OK (not found)" => Some("no check with this URL"),
        b"OK (rate limited)" => Some("ignored the call, because it gets too many"),
        _ => is_refused.then_some("no active monitor with this URL"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_known_refusals_count() {
        let refused = r#"{"ok":false,"msg":"Monitor not found or not active."}"#;
        for response in ["OK (not found)\n", "OK (rate limited)", refused] {
            assert!(refusal(response.as_bytes()).is_some(), "{response}");
        }
        for response in ["", "OK", "Created", "Got it, thanks!", r#"{"ok":true}"#, "[]", "{}"] {
            assert_eq!(refusal(response.as_bytes()), None, "{response}");
        }
    }
}
