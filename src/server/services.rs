//! Starts the background threads that run alongside the node, such as change data capture (CDC) and
//! the metrics push, and adds their sections to `/status`.
//!
//! One more thread runs all `PollTask`s once a second, mostly to detect changed files. It polls
//! files with `stat` only, so an idle server writes nothing. Each task handles invalid files
//! itself.

use std::io;
use std::sync::{Arc, Once};
use std::time::Duration;

use serde_json::{Value, json};

use super::components::Components;
use crate::api::forward::NodeCallError;
use crate::api::{self, Api};
use crate::common::config::Config;
use crate::common::os::{self, Worker};
use crate::engine;
use crate::integrations::cdc::CdcService;
use crate::integrations::extensions;
use crate::integrations::otlp::{Collector, MetricsPusher};
use crate::node::Handle;

/// The polling interval.
const POLL_EVERY: Duration = Duration::from_secs(1);

/// Dropping this stops the threads.
pub(super) struct BackgroundServices {
    /// The thread that samples the node's activity.
    _activity: Worker,
    /// The thread that watches for differences between the members' configurations.
    _differences: Worker,
    cdc: Arc<CdcService>,
    /// Declared last, so that it stops last and its final push includes the work of the other
    /// threads.
    _metrics: Option<MetricsPusher>,
}

impl BackgroundServices {
    pub(super) fn start(
        config: &Config,
        components: &mut Components,
        node: &Handle,
        api: &Arc<Api>,
    ) -> io::Result<Self> {
        if let Some(service) = &components.discovery {
            let status = Arc::clone(&service.status);
            api.process.show("disco", move || os::lock(&status).clone());
        }
        let pushed =
            components.collector.take().zip(config.otlp.as_ref().map(|otlp| otlp.interval));
        if !config.extensions.is_empty() {
            let dir = config.folder.join(extensions::EXTENSIONS_DIR).display().to_string();
            let names = engine::run::extensions::names();
            api.process.show("extensions", move || json!({ "dir": dir, "names": names }));
        }
        Ok(Self {
            _activity: api::record_activity(api, api::sample_metrics)?,
            _differences: api.differences.start_watching()?,
            cdc: deliver_changes(components, node, api),
            _metrics: pushed.map(|(to, every)| push_metrics(to, every, node, api)).transpose()?,
        })
    }

    pub(super) fn poll_task(&self) -> PollTask {
        let cdc = Arc::clone(&self.cdc);
        Box::new(move || cdc.apply_setting())
    }
}

fn deliver_changes(components: &mut Components, node: &Handle, api: &Arc<Api>) -> Arc<CdcService> {
    let (caller, user, warning) = (Arc::clone(&api.peers), components.cdc_as.clone(), Once::new());
    let ask = move |address: &str, question: &Value, timeout| {
        let credentials = user.as_ref().and_then(|user| (user.0)().ok());
        let answer = caller.ask_cdc(address, question, timeout, credentials.as_deref());
        if matches!(answer, Err(NodeCallError::Status(401))) {
            warning.call_once(|| {
                log::warn!(
                    "{address} refuses to say which change events are delivered, so they pile up \
                     here: give -cdc-as a user who has the permission cdc-hwm-update there"
                );
            });
        }
        answer.ok()
    };
    let service = CdcService::start(components.cdc.take(), node.clone(), Arc::new(ask));
    let shown = Arc::downgrade(&service);
    api.process.show("cdc", move || shown.upgrade().map_or_default(|cdc| cdc.status()));
    service
}

fn push_metrics(
    to: Collector,
    every: Duration,
    node: &Handle,
    api: &Arc<Api>,
) -> io::Result<MetricsPusher> {
    let (id, source) = (node.raft().cluster().id, Arc::clone(api));
    let pusher = MetricsPusher::start(to, every, id, move || api::samples(&source))?;
    api.process.show("otlp_metrics", pusher.status());
    Ok(pusher)
}

/// Checks whether something has changed, and acts on it.
pub(super) type PollTask = Box<dyn Fn() + Send>;

/// Starts the thread that runs all tasks every `POLL_EVERY`.
pub(super) fn poll(all: Vec<PollTask>) -> io::Result<Worker> {
    Worker::spawn("files", Duration::MAX, move |sleeper| {
        while sleeper.sleep(POLL_EVERY) {
            all.iter().for_each(|task| task());
        }
    })
}

pub(super) fn end_polling(mut worker: Worker) {
    if let Some(Err(_)) = worker.stop() {
        log::error!("the file watcher thread has panicked");
    }
}
