//! Opens the outbox of change data capture.

use std::sync::Arc;

use super::{Directory, SCAN_BYTES, StartError, sentence};
use crate::command::{Command, Pages, Work};
use crate::node::settings::{Capture, Settings};
use crate::raft::EntryKind;
use crate::storage::Entry;
use crate::storage::outbox::{Opening, Outbox};

impl Directory {
    /// Turns on change data capture.
    pub(in crate::node) fn capture(
        &mut self,
        settings: &Settings,
        capture: &Capture,
    ) -> Result<(), StartError> {
        let folder = settings.directory.join("cdc");
        let opening = Opening {
            applied: self.machine.applied().index,
            last: self.log.last().index,
            had_events: folder.exists() || self.has_applied_events()?,
            bytes_max: capture.wanted.bytes_max,
            // Writes stop at the limit itself, and resume only well above it.
            free_bytes_min: settings.disk.free_bytes_min.saturating_mul(2),
        };
        self.outbox = Some(Arc::new(Outbox::open(&folder, opening).map_err(sentence)?));
        self.announces_loads = capture.announces_loads;
        self.machine.capture(capture.wanted.clone());
        Ok(())
    }

    /// Whether a leader captured changes before this node did.
    fn has_applied_events(&self) -> Result<bool, StartError> {
        let (mut next, applied) = (self.log.start().index + 1, self.machine.applied().index);
        while next <= applied {
            let entries = self.log.reader().entries(next, SCAN_BYTES).map_err(sentence)?;
            if entries.iter().any(|entry| entry.id.index <= applied && has_events(entry)) {
                return Ok(true);
            }
            next = entries.last().map_or(applied, |entry| entry.id.index) + 1;
        }
        Ok(false)
    }
}

fn has_events(entry: &Entry) -> bool {
    let work = Command::decode(&entry.body).map(|command| command.work);
    entry.kind == EntryKind::Command
        && matches!(work, Ok(Work::Pages(Pages { event_bytes: Some(1..), .. })))
}
