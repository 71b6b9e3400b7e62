//! Applies the page changes of committed log entries to the database. The writer thread does this
//! on every node, including the leader. The pages go to the write-back cache if they fit, and
//! otherwise to the WAL.
//!
//! Each entry carries the chain checksum (the running checksum over all page changes) before and
//! after its changes. If the first does not match the current chain, the entry is skipped as void.
//! Only leaders up to release 0.6.0 logged such entries, from outdated drafts. If a node's pages do
//! not yield the second checksum, that node is damaged and commits nothing.

use std::io::BufRead;

use super::StateMachine;
use crate::engine::run::fault::Fault;
use crate::engine::write::base::{PageWriteError, StepChanges};
use crate::engine::write::changes::ChainChecksum;
use crate::engine::write::draft::ChainStep;
use crate::engine::write::drafting::Drafter;
use crate::replication::command::{Pages, Stamp};
use crate::replication::raft::EntryId;

/// A log entry with page changes to apply.
pub struct PagesTask<'a> {
    /// The entry's term and index.
    pub id: EntryId,
    /// The entry's time and seed.
    pub stamp: Stamp,
    /// The entry's checksums and settings.
    pub pages: &'a Pages,
    /// The encoded page changes.
    pub changes: &'a mut dyn BufRead,
}

/// The result of applying an entry with page changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Written {
    /// The entry was applied.
    Done,
    /// The entry was built on a different database state. Every node skips it.
    Void,
    /// This node's database has diverged from the leader's.
    Differs,
}

impl StateMachine {
    /// Applies as many entries as fit in one transaction and returns a result for each. On error,
    /// nothing has changed. The draft of `drafter` is discarded unless it has produced the entries.
    ///
    /// # Panics
    /// As for [`Self::skip`].
    pub fn write_pages(
        &mut self,
        entries: &mut [PagesTask<'_>],
        drafter: &mut Drafter,
    ) -> Result<Vec<Written>, Fault> {
        self.write_entries(entries, &vec![&[][..]; entries.len()], None, drafter)
    }

    /// Like `write_pages`, but with the body of each log entry, so that the undo log can keep the
    /// requests. Given a `second_reader` of its changes, a single large entry can also go to the
    /// cache.
    pub(crate) fn write_entries(
        &mut self,
        entries: &mut [PagesTask<'_>],
        bodies: &[&[u8]],
        second_reader: Option<&mut dyn BufRead>,
        drafter: &mut Drafter,
    ) -> Result<Vec<Written>, Fault> {
        if let Some(first) = entries.first() {
            self.undo.begin_entries(first.stamp.unix_milliseconds);
        }
        let written = self.write_some(entries, bodies, second_reader, drafter);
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
        drafter: &mut Drafter,
    ) -> Result<Vec<Written>, Fault> {
        for (entry, position) in entries.iter().zip(1..) {
            self.assert_follows(entry.id, position);
        }
        let mut chain = self.state.chain;
        if let Some(first) = entries.first_mut()
            && chain == Some(first.pages.from)
            && self.sizes.is_resized_by(first.changes)
        {
            return self.resize(first, bodies[0], drafter).map(|written| vec![written]);
        }
        let mut written = Vec::with_capacity(entries.len());
        let mut steps = Vec::with_capacity(entries.len());
        for PagesTask { id, pages, changes, .. } in &mut *entries {
            let step = ChainStep { from: ChainChecksum(pages.from), to: ChainChecksum(pages.to) };
            if chain == Some(pages.from) {
                if self.sizes.is_resized_by(*changes) {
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
            let cached = self.cache_steps(&mut steps, second_reader, drafter);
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
            self.note_written(entry, *written, drafter);
            self.state.record_if_sql_restore(body);
            let body = entry.pages.without_changes(body);
            self.undo.note_entry(&self.state, (*written == Written::Done).then_some(&body));
        }
        if is_in_wal {
            self.stored.note_commit(&self.state);
        }
        Ok(written)
    }

    /// Applies as many leading `steps` (the page changes of one entry each) as possible to the
    /// cache, and returns their number. It does not consume their readers, so a step that exceeds
    /// its reader's buffer needs a `second_reader`.
    fn cache_steps(
        &mut self,
        steps: &mut [StepChanges<'_>],
        mut second_reader: Option<&mut dyn BufRead>,
        drafter: &mut Drafter,
    ) -> usize {
        let Some(space) = self.stored.cache_space() else { return 0 };
        let hold = |StepChanges { changes, step, change }: &mut StepChanges<'_>| {
            let (stored, undo) = (&mut self.stored, &mut self.undo);
            let prepared = drafter.take_prepared(*step).unwrap_or_default();
            let held = if let Some(changes) = second_reader.take() {
                stored.cache_step((changes, *step, prepared), *change, space, undo)
            } else {
                stored.cache_step((changes.fill_buf().ok()?, *step, prepared), *change, space, undo)
            }?;
            if held.has_new_schema {
                self.readers.renew();
            }
            Some(())
        };
        steps.iter_mut().map_while(hold).count()
    }

    /// Writes steps to the WAL and returns how many.
    pub(in crate::engine) fn write_steps(
        &mut self,
        steps: &mut [StepChanges<'_>],
    ) -> Result<usize, PageWriteError> {
        let check_size = self.sizes.growth_check();
        let written = self.stored.write_to_wal(steps, &self.state, &check_size, &mut self.undo)?;
        if written.has_new_schema {
            self.readers.renew();
        }
        Ok(written.count)
    }

    /// Advances the applied state past an entry, and discards the draft unless the draft produced
    /// that entry.
    fn note_written(&mut self, entry: &PagesTask<'_>, written: Written, drafter: &mut Drafter) {
        let PagesTask { id, stamp, pages, .. } = entry;
        if written == Written::Void {
            drafter.discard();
            return self.state.advance(*id, Some(*stamp), false);
        }
        let step = ChainStep { from: ChainChecksum(pages.from), to: ChainChecksum(pages.to) };
        drafter.note_applied(step);
        self.state.chain = Some(pages.to);
        self.state.settings.foreign_keys = pages.foreign_keys;
        self.readers.set_foreign_keys(pages.foreign_keys);
        self.state.advance(*id, Some(*stamp), pages.has_changes);
    }

    /// Computes the checksum of all pages, which nodes compare before page replication starts.
    pub fn sum_pages(&mut self) -> Result<u64, Fault> {
        self.stored.flush(&self.state)?;
        self.stored.base().sum().map(|chain| chain.0).map_err(|error| Fault::from_sqlite(&error))
    }

    /// Starts page replication if the database matches the leader's. `changed` is the index of the
    /// last entry that changed the leader's database, and `sum` is the leader's result of
    /// `sum_pages`. An error changes nothing.
    ///
    /// # Panics
    /// As for [`Self::skip`].
    pub fn begin_pages(
        &mut self,
        id: EntryId,
        stamp: Stamp,
        (changed, sum): (u64, u64),
    ) -> Result<Written, Fault> {
        self.assert_follows(id, 1);
        let written = if self.state.changed.index != changed || self.state.has_chain() {
            Written::Void
        } else if self.sum_pages()? == sum {
            self.state.chain = Some(ChainChecksum::begun_by(id).0);
            Written::Done
        } else {
            return Ok(Written::Differs);
        };
        self.advance(id, Some(stamp), false);
        Ok(written)
    }
}
