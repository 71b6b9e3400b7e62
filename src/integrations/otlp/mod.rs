//! Periodically pushes the node's metrics to an OpenTelemetry collector (`-otlp-endpoint`).
//!
//! Only the `otlp` thread waits for the collector. Counters are totals since the start, so a failed
//! push is neither kept nor retried: the next push supersedes it.
//!
//! | file | purpose |
//! |---|---|
//! | `message` | the request and the response, in Protocol Buffers |
//! | `collector` | detects the protocol of the endpoint, and sends over HTTP |
//! | `grpc` | one gRPC call over HTTP/2 |
//!
//! The metrics have rqlite's names, such as `rqlite.store.num_joins`. `OTEL_*` variables are
//! ignored, and failures are reported under `otlp_metrics` in `/status`.

mod collector;
mod grpc;
mod message;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};

use crate::common::duration;
use crate::common::os::{self, Worker};
use crate::common::stats::Sample;
use collector::PushError;

pub(crate) use collector::Collector;

/// How long a shutdown waits for the last push. A working collector needs a few round trips.
const LAST_PUSH_MAX: Duration = Duration::from_secs(1);

/// The running thread. Dropping this makes a last push.
pub(crate) struct MetricsPusher {
    _worker: Worker,
    state: Arc<Mutex<PushStatus>>,
}

impl MetricsPusher {
    /// Starts the thread. It pushes immediately, so that a wrong setting is reported at startup.
    pub(crate) fn start(
        mut collector: Collector,
        interval: Duration,
        node_id: String,
        samples: impl Fn() -> Vec<Sample> + Send + 'static,
    ) -> io::Result<Self> {
        let mut settings = collector.settings();
        settings["interval"] = json!(duration::print(interval));
        let state = Arc::new(Mutex::new(PushStatus { settings, ..PushStatus::default() }));
        let (shared, started) = (Arc::clone(&state), os::wall_clock());
        let mut push = move || {
            let request = message::request(&node_id, started..os::wall_clock(), &samples());
            let result = collector.send(&request);
            let has_changed = os::lock(&shared).record(result.clone());
            if !has_changed {
                return;
            }
            let endpoint = &collector.endpoint;
            match result {
                Ok(protocol) => log::info!("metrics reach {endpoint} ({protocol})"),
                Err(error) => log::warn!("cannot push metrics to {endpoint}: {error}"),
            }
        };
        let worker = Worker::spawn("otlp", LAST_PUSH_MAX, move |sleeper| {
            push();
            while sleeper.sleep(interval) {
                push();
            }
            push();
        })?;
        Ok(Self { _worker: worker, state })
    }

    /// Returns a function that builds the `otlp_metrics` section of `/status`.
    pub(crate) fn status(&self) -> impl Fn() -> Value + Send + use<> {
        let state = Arc::clone(&self.state);
        move || os::lock(&state).to_json()
    }
}

#[derive(Default)]
struct PushStatus {
    settings: Value,
    pushes: u64,
    failures: u64,
    /// The protocol of the last push, or why it failed.
    last: Option<Result<&'static str, PushError>>,
}

impl PushStatus {
    /// Records a push. Returns whether it is the first, or begins or ends an outage.
    fn record(&mut self, result: Result<&'static str, PushError>) -> bool {
        let is_ok = result.is_ok();
        self.pushes += u64::from(is_ok);
        self.failures += u64::from(!is_ok);
        self.last.replace(result).is_none_or(|last| last.is_ok() != is_ok)
    }

    fn to_json(&self) -> Value {
        let mut status = self.settings.clone();
        status["running"] = json!(true);
        status["pushes"] = json!(self.pushes);
        status["failures"] = json!(self.failures);
        match &self.last {
            Some(Ok(protocol)) => status["protocol"] = json!(protocol),
            Some(Err(error)) => status["error"] = json!(error.to_string()),
            None => {}
        }
        status
    }
}
