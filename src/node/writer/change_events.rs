//! Copies the change events of committed entries into the outbox, for change data capture (CDC).
//!
//! The leader records the changed rows as events in each entry. The outbox is the durable queue in
//! which a node keeps those events until they are delivered. Events are added before their entry is
//! applied, because an applied entry cannot be retried. The outbox ignores duplicates.

use std::io::{Seek as _, SeekFrom};
use std::sync::Arc;

use serde_json::Value;

use super::Writer;
use crate::engine::run::fault::Fault;
use crate::engine::run::meanwhile;
use crate::replication::command::{Command, Pages, Work, events};
use crate::replication::storage::Entry;
use crate::replication::storage::outbox::Position;

const NOT_CAPTURED: &str = "changes from this entry on have no events, until the next event: every \
                            voting node needs this version and -cdc-config";

const LOADED: &str = "the database was restored from a file: read the tables again";

impl Writer {
    /// Applies a new value of the `cdc-config` setting. Undelivered events are kept for the next
    /// endpoint. `is_at_entry` means that the last applied entry changed the setting.
    pub(super) fn change_capture(&mut self, value: &Value, is_at_entry: bool) {
        let Some(capture) = self.host_settings.parse_capture.and_then(|read| read(value)) else {
            return self.end_capture();
        };
        let bytes_max = capture.wanted.bytes_max;
        self.drafter.capture(Some(capture.wanted.spilling_to(&self.shared.space)));
        if let Some(outbox) = &self.outbox {
            return outbox.set_bytes_max(bytes_max);
        }
        self.outbox_opener.request(self.machine.applied().index, !is_at_entry, bytes_max);
        if let Err(fault) = self.open_outbox() {
            log::error!("writes wait until this node can keep change events: {fault}");
        }
    }

    fn open_outbox(&mut self) -> Result<(), Fault> {
        if self.outbox_opener.is_due() {
            let (applied, last) = (self.machine.applied().index, self.saver().log.last().index);
            self.outbox = self.outbox_opener.open(applied, last, &self.shared.space)?.map(Arc::new);
            self.shared.writer.outbox.set(self.outbox.clone());
        }
        Ok(())
    }

    fn end_capture(&mut self) {
        self.drafter.capture(None);
        (self.outbox, self.lacks_events) = (None, false);
        self.shared.writer.outbox.set(None);
        self.outbox_opener.remove();
    }

    /// Adds to the outbox the events of the entries that are about to be applied.
    pub(super) fn publish_events<'e>(
        &mut self,
        entries: impl IntoIterator<Item = (&'e Entry, &'e Command)>,
    ) -> Result<(), Fault> {
        let mut entries = entries.into_iter().peekable();
        // Do not open the outbox for an entry without a write, because a full disk must not block
        // the entry that turns the capture off.
        if entries
            .peek()
            .is_some_and(|(_, first)| !matches!(first.work, Work::Read | Work::State(_)))
        {
            self.open_outbox()?;
        }
        let Some(outbox) = self.outbox.clone() else { return Ok(()) };
        let mut chain = self.machine.applied_state().chain;
        for (entry, command) in entries {
            let index = entry.id.index;
            let origin = (index, command.stamp.unix_milliseconds);
            let push = |part, group| {
                meanwhile::run();
                outbox.push(Position { index, part }, group)
            };
            if let Work::Pages(pages) = &command.work {
                if chain != Some(pages.from) {
                    // This entry will not be applied.
                    continue;
                }
                chain = Some(pages.to);
            }
            match &command.work {
                Work::Pages(pages @ Pages { event_bytes: Some(bytes), .. }) => {
                    // The events are stored at the end of the changes.
                    let mut lines = self.changes_of(entry, pages)?;
                    let start = SeekFrom::End(bytes.cast_signed().saturating_neg());
                    lines.seek(start).map_err(|error| Fault::unreadable(&error))?;
                    events::split(origin, &mut lines, push)
                        .map_err(|error| Fault::unwritable(&error))?;
                    self.lacks_events = false;
                }
                Work::Pages(Pages { has_changes: true, .. })
                | Work::Batch(_)
                | Work::Script { .. }
                    if !self.lacks_events =>
                {
                    log::warn!("entry {index}: {NOT_CAPTURED}");
                    let notice = events::notice(origin, NOT_CAPTURED);
                    push(0, notice).map_err(|error| Fault::unwritable(&error))?;
                    self.lacks_events = true;
                }
                Work::Load { .. } => {
                    push(0, events::notice(origin, LOADED))
                        .map_err(|error| Fault::unwritable(&error))?;
                }
                _ => {}
            }
            outbox.pass(index);
        }
        Ok(())
    }

    /// Makes the outbox durable. Call this before the checkpoint record (`Mark`) advances, because
    /// a restart applies only the entries after that record.
    pub(super) fn save_outbox(&self) -> Result<(), Fault> {
        let saved = self.outbox.as_ref().map_or(Ok(()), |outbox| outbox.save());
        saved.map_err(|error| Fault::unwritable(&error))
    }
}
