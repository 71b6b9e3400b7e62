//! The threads beside the node.
//!
//! Starts the threads beside the node, and adds their sections to `/status`.
//!
//! Reloads files while the server runs: when they change, and on SIGHUP.
//!
//! One thread polls them with `stat` only, so an idle server writes nothing. The callbacks handle
//! invalid files themselves.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use super::parts::Parts;
use crate::api::{self, Api};
use crate::config::Config;
use crate::node::Handle;
use crate::os::{self, Worker};
use crate::otlp::{Collector, Pusher};
use crate::{cdc, db, extensions};

/// The polling interval.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Dropping this stops the threads.
pub(super) struct Services {
    _activity: Worker,
    _cdc: Option<cdc::Thread>,
    _extensions: Option<extensions::Members>,
    /// It stops last, so that its last push counts the work of the others.
    _metrics: Option<Pusher>,
}

impl Services {
    pub(super) fn start(
        config: &Config,
        parts: &mut Parts,
        node: &Handle,
        api: &Arc<Api>,
    ) -> io::Result<Self> {
        if let Some(service) = &parts.discovery {
            let status = Arc::clone(&service.status);
            api.show("disco", move || os::lock(&status).clone());
        }
        let has_extensions = !config.extensions.is_empty();
        Ok(Self {
            _activity: api::record_activity(api)?,
            _cdc: parts.cdc.take().map(|cdc| deliver_changes(cdc, node, api)).transpose()?,
            _extensions: has_extensions.then(|| watch_extensions(config, node, api)).transpose()?,
            _metrics: push_metrics(parts.collector.take(), config, node, api)?,
        })
    }
}

fn deliver_changes(config: cdc::Config, node: &Handle, api: &Arc<Api>) -> io::Result<cdc::Thread> {
    let caller = Arc::clone(api);
    let ask = move |address: &str, question: &Value, timeout| {
        caller.ask_within(address, "cdc", question, timeout).ok()
    };
    let thread = cdc::Thread::start(config, node.clone(), Box::new(ask))?;
    api.show("cdc", thread.status());
    Ok(thread)
}

fn watch_extensions(
    config: &Config,
    node: &Handle,
    api: &Arc<Api>,
) -> io::Result<extensions::Members> {
    let caller = Arc::clone(api);
    let info = move |address: &str| caller.ask(address, "info", &json!({})).ok();
    let members = extensions::Members::watch(node.clone(), info)?;
    let differing = Arc::clone(&members.differing);
    let folder = config.folder.join(extensions::FOLDER).display().to_string();
    api.show("extensions", move || {
        json!({ "dir": folder, "names": db::extensions::names(), "differing": *os::lock(&differing) })
    });
    Ok(members)
}

fn push_metrics(
    collector: Option<Collector>,
    config: &Config,
    node: &Handle,
    api: &Arc<Api>,
) -> io::Result<Option<Pusher>> {
    let (Some(collector), Some(otlp)) = (collector, &config.otlp) else { return Ok(None) };
    let (id, source) = (node.cluster().id, Arc::clone(api));
    let pusher = Pusher::start(collector, otlp.interval, id, move || api::samples(&source))?;
    api.show("otlp_metrics", pusher.status());
    Ok(Some(pusher))
}

type Act = Box<dyn Fn() + Send + Sync>;

/// The reload callbacks of one file.
pub(super) struct Watched {
    /// Reloads the file if it has changed.
    pub(super) look: Act,
    /// Reloads the file unconditionally.
    pub(super) read_again: Act,
}

/// The watched files and the polling thread.
pub(super) struct Files {
    all: Arc<Vec<Watched>>,
    running: Option<Worker>,
}

impl Files {
    /// Starts the polling thread, unless `all` is empty.
    pub(super) fn watch(all: Vec<Watched>) -> io::Result<Self> {
        let all = Arc::new(all);
        let running = if all.is_empty() { None } else { Some(start(Arc::clone(&all))?) };
        Ok(Self { all, running })
    }

    pub(super) fn read_again(&self) {
        for one in self.all.iter() {
            (one.read_again)();
        }
    }

    /// Ends the thread.
    pub(super) fn stop(self) {
        if let Some(Err(_)) = self.running.and_then(|mut worker| worker.stop()) {
            log::error!("the file watcher thread has panicked");
        }
    }
}

fn start(all: Arc<Vec<Watched>>) -> io::Result<Worker> {
    Worker::spawn("files", Duration::MAX, move |sleeper| {
        while sleeper.sleep(LOOK_EVERY) {
            for one in all.iter() {
                (one.look)();
            }
        }
    })
}
