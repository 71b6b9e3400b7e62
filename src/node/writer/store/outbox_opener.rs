//! Opens and removes the outbox while the node runs, when the `cdc-config` setting is set or unset.
//!
//! The outbox is the durable queue of undelivered events for change data capture. Opening it can
//! fail, for example on a full disk, so the request is remembered and retried before the next write
//! is applied.

use std::path::PathBuf;

use crate::common::disk::durable;
use crate::common::os::SpaceSource;
use crate::engine::run::fault::Fault;
use crate::node::settings::Settings;
use crate::replication::raft::Index;
use crate::replication::storage::outbox::{Opening, Outbox};

pub(super) struct OutboxOpener {
    dir: PathBuf,
    free_bytes_min: u64,
    /// The pending request, until the outbox is open. No write is applied in the meantime.
    due: Option<Opening>,
}

impl OutboxOpener {
    pub(super) fn new(settings: &Settings) -> Self {
        let (dir, free_bytes_min) = (settings.outbox_dir(), settings.outbox_free_bytes_min());
        Self { dir, free_bytes_min, due: None }
    }

    /// Requests an outbox that begins after `applied`. If a request is already pending, its start
    /// is kept.
    pub(super) fn request(&mut self, applied: Index, had_events: bool, bytes_max: u64) {
        let free_bytes_min = self.free_bytes_min;
        let first = Opening { applied, had_events, free_bytes_min, ..Opening::default() };
        self.due.get_or_insert(first).bytes_max = bytes_max;
    }

    pub(super) fn is_due(&self) -> bool {
        self.due.is_some()
    }

    /// Opens the requested outbox, or returns `None` if none was requested. `last` is the last
    /// index of the log.
    pub(super) fn open(
        &mut self,
        applied: Index,
        last: Index,
        space: &SpaceSource,
    ) -> Result<Option<Outbox>, Fault> {
        let Some(due) = self.due else { return Ok(None) };
        let opened = Outbox::open(&self.dir, Opening { last, ..due }, space.clone());
        let outbox = opened.map_err(|error| Fault::unwritable(&error))?;
        // A snapshot may have been installed since the first attempt.
        outbox.jump_to(applied);
        self.due = None;
        Ok(Some(outbox))
    }

    pub(super) fn remove(&mut self) {
        self.due = None;
        if let Err(error) = durable::remove_dir_tree(&self.dir) {
            log::warn!("old change events stay, and a later endpoint may get them: {error}");
        }
    }
}
