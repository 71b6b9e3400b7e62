//! Starts, replaces and stops the `cdc` thread (change data capture) as the setting `cdc-config`
//! changes.
//!
//! The writer thread opens the outbox (the on-disk queue of events) when it applies the entry that
//! changes the setting. Events wait there until this service has started the thread that delivers
//! them.

use std::io;
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};

use super::config::{CdcConfig, describe};
use super::delivery::{AskPeer, CdcThread};
use crate::common::memory::{self, Reservation};
use crate::common::os::lock;
use crate::common::settings::Setting;
use crate::common::stats::{self, Stat};
use crate::node::Handle;

/// The memory for the outbox's recent events, and for one batch both as events and as a message.
pub(crate) const CDC_BYTES: usize = 2 << 20;

pub(crate) struct CdcService {
    node: Handle,
    flag_config: Option<Arc<CdcConfig>>,
    ask: AskPeer,
    running: Mutex<Option<(CdcThread, Reservation)>>,
    /// Why the thread could not start.
    failure: Mutex<Option<String>>,
}

impl CdcService {
    pub(crate) fn start(flag_config: Option<CdcConfig>, node: Handle, ask: AskPeer) -> Arc<Self> {
        let (running, failure) = Default::default();
        let service = Self { node, flag_config: flag_config.map(Arc::new), ask, running, failure };
        service.apply_setting();
        Arc::new(service)
    }

    /// Starts or replaces the thread to match the current setting. Only one thread may call this.
    pub(crate) fn apply_setting(&self) {
        let outdated = lock(&self.running).take_if(|(thread, _)| !thread.is_current());
        if let Some(outdated) = outdated {
            drop(outdated);
            stats::set(Stat::CdcQueueBytes, 0);
        }
        if lock(&self.running).is_some() {
            return;
        }
        let failure = self.start_thread().err().map(|error| error.to_string());
        let before = std::mem::replace(&mut *lock(&self.failure), failure.clone());
        if let (None, Some(error)) = (before, failure) {
            log::error!("this node cannot deliver change events: {error}");
        }
    }

    fn start_thread(&self) -> io::Result<()> {
        let Some(outbox) = self.node.entries().outbox() else { return Ok(()) };
        let config = match (
            self.node.cluster_state().setting_values().cluster_value(Setting::CDC),
            &self.flag_config,
        ) {
            (Some(value), _) if value.is_object() => {
                Arc::new(CdcConfig::from_setting(value).map_err(io::Error::other)?)
            }
            (None, Some(config)) => Arc::clone(config),
            _ => return Ok(()),
        };
        // With `-cdc-config`, the memory was already set aside at startup.
        let bytes = if self.flag_config.is_some() { 0 } else { memory::scaled(CDC_BYTES) };
        let thread = CdcThread::start(config, self.node.clone(), outbox, Arc::clone(&self.ask))?;
        *lock(&self.running) = Some((thread, memory::work().record(bytes as u64)));
        Ok(())
    }

    /// The `cdc` section of `/status`. It is null while there is no endpoint.
    pub(crate) fn status(&self) -> Value {
        if let Some((thread, _)) =
            lock(&self.running).as_ref().filter(|running| running.0.is_current())
        {
            return thread.status();
        }
        let Some(outbox) = self.node.entries().outbox() else { return Value::Null };
        json!({
            "endpoint": describe(&self.node.cluster_state().setting_values().get(Setting::CDC)),
            "queue_bytes": outbox.backlog().bytes,
            "error": *lock(&self.failure),
        })
    }
}
