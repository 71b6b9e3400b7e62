//! Starts the threads beside the node, and adds their sections to `/status`.

use std::io;
use std::sync::Arc;

use serde_json::{Value, json};

use super::parts::Parts;
use crate::api::Api;
use crate::config::Config;
use crate::node::Handle;
use crate::otlp::{Collector, Pusher};
use crate::{cdc, db, extensions, os};

/// Dropping this stops the threads.
pub(super) struct Services {
    _activity: os::Worker,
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
            _activity: api.record_activity()?,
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
    let info = move |address: &str| caller.ask_node(address, "info", &json!({})).ok();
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
    let pusher = Pusher::start(collector, otlp.interval, id, move || source.samples())?;
    api.show("otlp_metrics", pusher.status());
    Ok(Some(pusher))
}
