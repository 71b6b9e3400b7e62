//! Copies the change events of committed entries into the outbox, for change data capture (CDC).
//!
//! The leader records the changed rows as events in each entry. The outbox is the durable queue in
//! which a node keeps those events until they are delivered. Events are added before their entry is
//! applied, because an applied entry cannot be retried. The outbox ignores duplicates.

use std::io::{self, Seek as _, SeekFrom};
use std::sync::Arc;

use super::outbox_opener::OutboxOpener;
use crate::engine::files::mark::AppliedState;
use crate::engine::run::fault::Fault;
use crate::engine::run::meanwhile;
use crate::node::settings::Settings;
use crate::node::shared::SharedState;
use crate::node::writer::inbox::Inbox;
use crate::node::writer::saving::{ChangesReader, LogSaver};
use crate::replication::command::{Command, Pages, Work, events};
use crate::replication::raft::Index;
use crate::replication::storage::Entry;
use crate::replication::storage::outbox::{Outbox, Position};

const NOT_CAPTURED: &str = "changes from this entry on have no events, until the next event: every \
                            voting node needs this version and -cdc-config";

const LOADED: &str = "the database was restored from a file: read the tables again";

/// Fills the outbox while change data capture is on.
pub(in crate::node::writer) struct ChangeEvents {
    outbox: Option<Arc<Outbox>>,
    opener: OutboxOpener,
    /// Whether the outbox already has a notice that the latest changes came without events.
    lacks_events: bool,
    shared: Arc<SharedState>,
}

impl ChangeEvents {
    pub(in crate::node::writer) fn new(
        outbox: Option<Arc<Outbox>>,
        settings: &Settings,
        shared: Arc<SharedState>,
    ) -> Self {
        shared.writer.outbox.set(outbox.clone());
        Self { outbox, opener: OutboxOpener::new(settings), lacks_events: false, shared }
    }

    pub(in crate::node::writer) fn outbox(&self) -> Option<&Outbox> {
        self.outbox.as_deref()
    }

    /// Opens an outbox that begins after `applied`, unless there is one. Its undelivered events are
    /// kept for the next endpoint. `last` is the last index of the log.
    pub(super) fn begin(&mut self, applied: Index, last: Index, bytes_max: u64, is_at_entry: bool) {
        if let Some(outbox) = &self.outbox {
            return outbox.set_bytes_max(bytes_max);
        }
        self.opener.request(applied, !is_at_entry, bytes_max);
        if let Err(fault) = self.open_if_due(applied, last) {
            log::error!("writes wait until this node can keep change events: {fault}");
        }
    }

    fn open_if_due(&mut self, applied: Index, last: Index) -> Result<(), Fault> {
        if self.opener.is_due() {
            self.outbox = self.opener.open(applied, last, &self.shared.space)?.map(Arc::new);
            self.shared.writer.outbox.set(self.outbox.clone());
        }
        Ok(())
    }

    pub(super) fn end(&mut self) {
        (self.outbox, self.lacks_events) = (None, false);
        self.shared.writer.outbox.set(None);
        self.opener.remove();
    }

    /// Adds the events of the entries that are about to be applied to `state`, and keeps saving the
    /// log meanwhile.
    pub(super) fn publish<'e>(
        &mut self,
        entries: impl IntoIterator<Item = (&'e Entry, &'e Command)>,
        state: &AppliedState,
        saver: &mut LogSaver,
        inbox: &mut Inbox,
    ) -> Result<(), Fault> {
        let mut entries = entries.into_iter().peekable();
        // Do not open the outbox for an entry without a write, because a full disk must not block
        // the entry that turns the capture off.
        if entries
            .peek()
            .is_some_and(|(_, first)| !matches!(first.work, Work::Read | Work::State(_)))
        {
            self.open_if_due(state.applied.index, saver.log().last().index)?;
        }
        let Some(outbox) = self.outbox.clone() else { return Ok(()) };
        let mut chain = state.chain;
        for (entry, command) in entries {
            let mut lines = None;
            if let Work::Pages(pages) = &command.work {
                if chain != Some(pages.from) {
                    // This entry will not be applied.
                    continue;
                }
                chain = Some(pages.to);
                lines = event_lines(saver, entry, pages)?;
            }
            let push = || self.push(&outbox, entry.id.index, command, lines);
            meanwhile::during(&mut || saver.save_meanwhile(inbox), push)
                .map_err(|error| Fault::unwritable(&error))?;
            outbox.pass(entry.id.index);
        }
        Ok(())
    }

    /// Adds the events in `lines`, or else a notice if the entry changes data without events.
    fn push(
        &mut self,
        outbox: &Outbox,
        index: Index,
        command: &Command,
        lines: Option<Box<dyn ChangesReader + '_>>,
    ) -> io::Result<()> {
        let origin = (index, command.stamp.unix_milliseconds);
        let push = |part, group| {
            meanwhile::run();
            outbox.push(Position { index, part }, group)
        };
        match (lines, &command.work) {
            (Some(mut lines), _) => {
                events::split(origin, &mut lines, push)?;
                self.lacks_events = false;
            }
            (None, Work::Load { .. }) => push(0, events::notice(origin, LOADED))?,
            (
                None,
                Work::Read
                | Work::State(_)
                | Work::Begin { .. }
                | Work::Pages(Pages { has_changes: false, .. }),
            ) => {}
            (None, _) if self.lacks_events => {}
            (None, _) => {
                log::warn!("entry {index}: {NOT_CAPTURED}");
                push(0, events::notice(origin, NOT_CAPTURED))?;
                self.lacks_events = true;
            }
        }
        Ok(())
    }

    /// Makes the outbox durable. Call this before the checkpoint record (`Mark`) advances, because
    /// a restart applies only the entries after that record.
    pub(in crate::node::writer) fn save(&self) -> Result<(), Fault> {
        let saved = self.outbox.as_ref().map_or(Ok(()), |outbox| outbox.save());
        saved.map_err(|error| Fault::unwritable(&error))
    }
}

/// Opens an entry's events, if it has any. They are stored at the end of its changes.
fn event_lines<'e>(
    saver: &mut LogSaver,
    entry: &'e Entry,
    pages: &Pages,
) -> Result<Option<Box<dyn ChangesReader + 'e>>, Fault> {
    let Some(bytes) = pages.event_bytes else { return Ok(None) };
    let mut lines = saver.bodies_mut().changes_of(entry, pages)?;
    let start = SeekFrom::End(bytes.cast_signed().saturating_neg());
    lines.seek(start).map_err(|error| Fault::unreadable(&error))?;
    Ok(Some(lines))
}
