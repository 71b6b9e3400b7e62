//! Applies log entries that hold SQL, as release 0.1.0 wrote them, and the entry that switches the
//! cluster to page replication.
//!
//! The SQL runs in a draft (a copy-on-write overlay of the database), whose changes are then
//! written directly to the database. Nodes that ran the same SQL have equal rows but may have
//! different pages. Each such entry therefore ends the checksum chain, with which nodes verify that
//! their pages are identical.

use std::path::Path;

use crate::common::disk::durable;
use crate::common::os;
use crate::common::os::fs::File;
use crate::engine::run::fault::{Fault, FaultKind};
use crate::engine::run::outcome::{Outcome, StatementResult};
use crate::engine::state_machine::StateMachine;
use crate::engine::write::apply::{Applied, Task};
use crate::engine::write::base::{PageWriteError, StepChanges};
use crate::engine::write::changes::ChainChecksum;
use crate::engine::write::destination::WriteDestination;
use crate::engine::write::draft::unless_files_fail;
use crate::engine::write::drafting::{DraftPart, OpenDraft, Written};
use crate::replication::command::Stamp;
use crate::replication::raft::EntryId;

impl StateMachine {
    /// Runs and commits SQL entries in order, up to the first one that hits a fault.
    ///
    /// # Errors
    /// A local fault before any entry was committed. Nothing has changed.
    ///
    /// # Panics
    /// If the entries do not directly follow the last applied one, because a gap would lose data.
    pub fn apply(&mut self, tasks: &[Task<'_>]) -> Result<Vec<Applied>, Fault> {
        for (task, offset) in tasks.iter().zip(1..) {
            self.assert_follows(task.id, offset);
        }
        let applied = unless_files_fail(|| self.drafting_for_replay()?.applier.apply(tasks));
        // Dropping the draft discards a partly executed request.
        let applied = applied.inspect_err(|_| self.drop_draft())?;
        if applied.len() < tasks.len() {
            // The draft may hold a part of the entry that failed, so rerun the others without it.
            self.drop_draft();
            return self.apply(&tasks[..applied.len()]);
        }
        self.write_draft(tasks.last().map(|task| task.id.index))?;
        // Update the applied state now, because a checkpoint or backup may come next.
        if let (Some(task), Some(last)) = (tasks.last(), applied.last()) {
            self.state.settings.foreign_keys = last.foreign_keys;
            self.state.chain = None;
            self.readers.set_foreign_keys(last.foreign_keys);
            self.advance(task.id, Some(task.stamp), true);
        }
        Ok(applied)
    }

    /// Runs the SQL script in a file atomically.
    ///
    /// # Panics
    /// As for [`Self::apply`].
    pub fn run_script(&mut self, id: EntryId, stamp: Stamp, path: &Path) -> Result<Outcome, Fault> {
        self.assert_follows(id, 1);
        let unreadable =
            |error| Fault::new(FaultKind::InputOutput, durable::at(path, &error).to_string());
        let mut file = File::open(path).map_err(unreadable)?;
        let outcome = unless_files_fail(|| {
            self.drafting_for_replay()?.applier.apply_script(stamp, &mut file)
        });
        let outcome = outcome.inspect_err(|_| self.drop_draft())?;
        self.write_draft(Some(id.index))?;
        self.state.chain = None;
        self.advance(id, Some(stamp), true);
        if !matches!(outcome.result, StatementResult::Failed(_)) {
            self.state.restores.sql = id.index;
        }
        Ok(outcome)
    }

    /// Computes the checksum of all pages, which nodes compare before page replication starts.
    pub fn sum_pages(&mut self) -> Result<u64, Fault> {
        self.flush()?;
        self.base.sum().map(|chain| chain.0).map_err(|error| Fault::from_sqlite(&error))
    }

    /// Starts page replication if the database matches the leader's. `changed` is the index of the
    /// last entry that changed the leader's database, and `sum` is the leader's result of
    /// `sum_pages`. An error changes nothing.
    ///
    /// # Panics
    /// As for [`Self::apply`].
    pub fn begin_pages(
        &mut self,
        id: EntryId,
        stamp: Stamp,
        (changed, sum): (u64, u64),
    ) -> Result<Written, Fault> {
        self.assert_follows(id, 1);
        let written = if self.state.changed.index != changed || !self.state.is_legacy() {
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

    /// Returns a draft with no pending batches, which runs SQL under the rules of release 0.1.0.
    fn drafting_for_replay(&mut self) -> Result<&mut OpenDraft, Fault> {
        self.drafting
            .take_if(|drafting| !drafting.is_legacy() || !os::lock(&drafting.draft).is_caught_up());
        self.drafting_at(|files, _| WriteDestination::Legacy(files))
    }

    /// Writes the draft's changes directly to the database. `change` is the index of the last entry
    /// whose SQL has run in the draft.
    pub(in crate::engine) fn write_draft(&mut self, change: Option<u64>) -> Result<(), Fault> {
        let (changes, step, _) = self.take_changes(DraftPart::All)?;
        let changed = StepChanges { changes: &mut changes.reader(), step, change };
        let written = self.write_steps(&mut [changed]);
        // If the write failed, the draft is dropped.
        let drafting = self.drafting.take();
        written.map_err(|error| match error {
            PageWriteError::Fault(fault) => fault,
            PageWriteError::Differs => Fault::damaged("a page changed unexpectedly during a write"),
        })?;
        self.drafting = drafting.filter(|drafting| os::lock(&drafting.draft).note_applied(step));
        Ok(())
    }
}
