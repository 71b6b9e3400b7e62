//! Applies the page changes of committed log entries to the database. The writer thread does this
//! on every node, including the leader. The pages go to the write-back cache if they fit, and
//! otherwise to the WAL.
//!
//! Each entry carries the chain checksum (the running checksum over all page changes) before and
//! after its changes. If the first does not match the current chain, the entry is skipped as void.
//! Only leaders up to release 0.6.0 logged such entries, from outdated drafts. If a node's pages do
//! not yield the second checksum, that node is damaged and commits nothing.

use std::io::BufRead;

use super::base::{PageWriteError, StepChanges};
use super::changes::ChainChecksum;
use super::draft::ChainStep;
use super::drafting::{OpenDraft, PagesTask, Written};
use crate::common::os;
use crate::engine::run::fault::Fault;
use crate::engine::state_machine::StateMachine;

impl StateMachine {
    /// Applies as many entries as fit in one transaction and returns a result for each. On error,
    /// nothing has changed.
    ///
    /// # Panics
    /// As for [`Self::apply`].
    pub fn write_pages(&mut self, entries: &mut [PagesTask<'_>]) -> Result<Vec<Written>, Fault> {
        self.write_entries(entries, &vec![&[][..]; entries.len()], None)
    }

    /// Like `write_pages`, but with the body of each log entry, so that the undo log can keep the
    /// requests. Given a `second_reader` of its changes, a single large entry can also go to the
    /// cache.
    pub(crate) fn write_entries(
        &mut self,
        entries: &mut [PagesTask<'_>],
        bodies: &[&[u8]],
        second_reader: Option<&mut dyn BufRead>,
    ) -> Result<Vec<Written>, Fault> {
        if let Some(first) = entries.first() {
            self.undo.begin_entries(first.stamp.unix_milliseconds);
        }
        let written = self.write_some(entries, bodies, second_reader);
        // If the undo log was discarded to free space, leave it off for the retry as well.
        if written.is_ok() || self.undo.is_on() {
            self.align_undo_log();
        }
        written
    }

    fn write_some(
        &mut self,
        entries: &mut [PagesTask<'_>],
        bodies: &[&[u8]],
        second_reader: Option<&mut dyn BufRead>,
    ) -> Result<Vec<Written>, Fault> {
        for (entry, position) in entries.iter().zip(1..) {
            self.assert_follows(entry.id, position);
        }
        let mut chain = self.state.chain;
        if let Some(first) = entries.first_mut()
            && chain == Some(first.pages.from)
            && self.is_resized_by(first.changes)
        {
            return self.resize(first, bodies[0]).map(|written| vec![written]);
        }
        let mut written = Vec::with_capacity(entries.len());
        let mut steps = Vec::with_capacity(entries.len());
        for PagesTask { id, pages, changes, .. } in &mut *entries {
            let step = ChainStep { from: ChainChecksum(pages.from), to: ChainChecksum(pages.to) };
            if chain == Some(pages.from) {
                if self.is_resized_by(*changes) {
                    break;
                }
                chain = Some(pages.to);
                written.push(Written::Done);
                let change = pages.has_changes.then_some(id.index);
                steps.push(StepChanges { changes: &mut **changes, step, change });
            } else {
                written.push(Written::Void);
            }
        }
        let mut is_in_wal = false;
        if !steps.is_empty() {
            let cached = self.cache_steps(&mut steps, second_reader);
            is_in_wal = cached == 0;
            let applied = if is_in_wal { self.write_steps(&mut steps) } else { Ok(cached) };
            let count = match applied {
                Ok(count) => count,
                Err(PageWriteError::Differs) if entries.len() == 1 => {
                    return Ok(vec![Written::Differs]);
                }
                // Retrying the entries one by one will show which one differs.
                Err(PageWriteError::Differs) => return Err(Fault::damaged("pages differ")),
                Err(PageWriteError::Fault(fault)) => return Err(fault),
            };
            // The entries after the last applied step are left for the next call.
            let mut done = 0;
            written.retain(|result| {
                let is_reached = done < count;
                done += usize::from(*result == Written::Done);
                is_reached
            });
        }
        for ((entry, written), body) in entries.iter().zip(&written).zip(bodies) {
            self.note_written(entry, *written);
            self.state.record_if_sql_restore(body);
            let body = entry.pages.without_changes(body);
            self.undo.note_entry(&self.state, (*written == Written::Done).then_some(&body));
        }
        if is_in_wal {
            self.note_commit(&self.state);
        }
        Ok(written)
    }

    /// Writes steps to the WAL and returns how many.
    pub(in crate::engine) fn write_steps(
        &mut self,
        steps: &mut [StepChanges<'_>],
    ) -> Result<usize, PageWriteError> {
        self.await_write_back();
        self.flush().map_err(PageWriteError::Fault)?;
        let check_size = self.growth_check();
        let written = self.base.write(steps, &check_size, &mut self.undo)?;
        if written.has_new_schema {
            self.renew_readers();
        }
        Ok(written.count)
    }

    /// Makes reads use new connections, because SQLite does not always notice another connection's
    /// change of the schema.
    pub(in crate::engine) fn renew_readers(&self) {
        self.readers.switch(&self.marked.database());
    }

    /// Advances the applied state past an entry, and discards the draft unless the draft produced
    /// that entry.
    fn note_written(&mut self, entry: &PagesTask<'_>, written: Written) {
        let PagesTask { id, stamp, pages, .. } = entry;
        if written == Written::Void {
            self.drafting = None;
            return self.state.advance(*id, Some(*stamp), false);
        }
        let step = ChainStep { from: ChainChecksum(pages.from), to: ChainChecksum(pages.to) };
        let is_other = |drafting: &mut OpenDraft| !os::lock(&drafting.draft).note_applied(step);
        self.drafting.take_if(is_other);
        self.state.chain = Some(pages.to);
        self.state.settings.foreign_keys = pages.foreign_keys;
        self.readers.set_foreign_keys(pages.foreign_keys);
        self.state.advance(*id, Some(*stamp), pages.has_changes);
    }
}
