//! Applies log entries that hold SQL, as release 0.1.0 wrote them.
//!
//! The SQL runs in a draft (a copy-on-write overlay of the database), whose changes are then
//! written directly to the database. Nodes that ran the same SQL have equal rows but may have
//! different pages. Each such entry therefore ends the checksum chain, with which nodes verify that
//! their pages are identical. A later entry begins a new chain (`StateMachine::begin_pages`).

use std::path::Path;

use crate::common::disk::durable;
use crate::common::os::fs::File;
use crate::engine::run::fault::{Fault, FaultKind};
use crate::engine::run::outcome::{Outcome, StatementResult};
use crate::engine::state_machine::StateMachine;
use crate::engine::write::apply::{Applied, Applier, Task};
use crate::engine::write::base::{PageWriteError, StepChanges};
use crate::engine::write::destination::WriteDestination;
use crate::engine::write::draft::{SpillCounter, unless_files_fail};
use crate::engine::write::drafting::{DraftPart, OpenDraft};
use crate::replication::command::Stamp;
use crate::replication::raft::EntryId;

/// Runs the SQL of log entries under the rules of release 0.1.0, on a connection of its own.
///
/// The entries change the database under the leader's draft, so the caller must discard that.
#[derive(Default)]
pub(crate) struct SqlReplayer {
    /// The draft of the last entry that was replayed. It stays valid until another entry changes
    /// the database.
    last: Option<(OpenDraft, EntryId)>,
}

impl SqlReplayer {
    /// Runs and commits SQL entries in order, up to the first one that hits a fault.
    ///
    /// # Errors
    /// A local fault before any entry was committed. Nothing has changed.
    ///
    /// # Panics
    /// If the entries do not directly follow the last applied one, because a gap would lose data.
    pub(crate) fn apply(
        &mut self,
        machine: &mut StateMachine,
        tasks: &[Task<'_>],
    ) -> Result<Vec<Applied>, Fault> {
        for (task, offset) in tasks.iter().zip(1..) {
            machine.assert_follows(task.id, offset);
        }
        let (draft, applied) = self.run(machine, |applier| applier.apply(tasks))?;
        if applied.len() < tasks.len() {
            // The draft may hold a part of the entry that failed, so rerun the others without it.
            drop(draft);
            return self.apply(machine, &tasks[..applied.len()]);
        }
        if let (Some(task), Some(last)) = (tasks.last(), applied.last()) {
            self.write(machine, draft, task.id)?;
            // Update the applied state now, because a checkpoint or backup may come next.
            machine.advance_without_chain(task.id, task.stamp, last.foreign_keys);
        }
        Ok(applied)
    }

    /// Runs the SQL script in a file atomically.
    ///
    /// # Panics
    /// As for [`Self::apply`].
    pub(crate) fn run_script(
        &mut self,
        machine: &mut StateMachine,
        id: EntryId,
        stamp: Stamp,
        path: &Path,
    ) -> Result<Outcome, Fault> {
        machine.assert_follows(id, 1);
        let unreadable =
            |error| Fault::new(FaultKind::InputOutput, durable::at(path, &error).to_string());
        let mut file = File::open(path).map_err(unreadable)?;
        let (draft, outcome) =
            self.run(machine, |applier| applier.apply_script(stamp, &mut file))?;
        self.write(machine, draft, id)?;
        let foreign_keys = machine.applied_state().settings.foreign_keys;
        machine.advance_without_chain(id, stamp, foreign_keys);
        if !matches!(outcome.result, StatementResult::Failed(_)) {
            machine.applied_state_mut().restores.sql = id.index;
        }
        Ok(outcome)
    }

    /// Runs `work` in a draft of the current database, and returns that draft. A fault drops it,
    /// which discards a partly executed request.
    fn run<T>(
        &mut self,
        machine: &mut StateMachine,
        work: impl FnOnce(&mut Applier) -> Result<T, Fault>,
    ) -> Result<(OpenDraft, T), Fault> {
        let state = machine.applied_state();
        let last = self.last.take().filter(|(_, id)| *id == state.changed && !state.has_chain());
        unless_files_fail(|| {
            let mut draft = match last {
                Some((draft, _)) => draft,
                None => OpenDraft::new(
                    machine.draft_base(),
                    SpillCounter::default(),
                    WriteDestination::Legacy,
                )?,
            };
            work(draft.applier()).map(|done| (draft, done))
        })
    }

    /// Writes the draft's changes directly to the database. `id` is the last entry whose SQL has
    /// run in the draft.
    fn write(
        &mut self,
        machine: &mut StateMachine,
        draft: OpenDraft,
        id: EntryId,
    ) -> Result<(), Fault> {
        let (changes, step, _) = draft.take_changes(machine.draft_base(), DraftPart::All)?;
        let changed = StepChanges { changes: &mut changes.reader(), step, change: Some(id.index) };
        machine.write_steps(&mut [changed]).map_err(|error| match error {
            PageWriteError::Fault(fault) => fault,
            PageWriteError::Differs => Fault::damaged("a page changed unexpectedly during a write"),
        })?;
        self.last = draft.note_applied(step).then_some((draft, id));
        Ok(())
    }
}
