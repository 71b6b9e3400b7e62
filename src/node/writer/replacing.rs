//! Replaces the whole database outside the normal order of applying entries. There are three cases:
//!
//! * A follower that is too far behind installs the leader's snapshot, and restarts its log after
//!   it.
//! * A repair replaces a damaged database with the leader's snapshot, but keeps the log and the
//!   vote. Nothing is applied until the snapshot arrives, so the database never moves backwards.
//!   The snapshot's last entry must be in the local log and committed, and later entries are
//!   applied from the log.
//! * A node that cannot apply the next entry, because of corruption or lack of space, skips ahead
//!   to a later committed load (such as a restore). A load replaces all data, so the entries before
//!   it need not be applied. They are skipped in the same step that installs the file, so that the
//!   node stays where it was if that step fails.

use std::time::Duration;

use super::Writer;
use super::saving::or_die;
use crate::common::os;
use crate::common::stats::{self, Stat};
use crate::engine::files::mark::AppliedState;
use crate::engine::run::fault::{Fault, FaultKind};
use crate::node::bodies::discard;
use crate::node::messages::LeaderSnapshot;
use crate::node::scrub::error::RepairError;
use crate::replication::command::{Command, Stamp, Work};
use crate::replication::raft::{EntryId, EntryKind, Index, leadership_in};
use crate::replication::storage::{Entry, LogError};

/// The pause between attempts to restart the log on a full disk.
const RETRY_EVERY: Duration = Duration::from_millis(200);

impl Writer {
    /// Installs the leader's snapshot and restarts the log after it. The checkpoint record (`Mark`)
    /// is written first and includes the log's new start, in case of a crash between the two steps.
    ///
    /// If the disk is too full for the first step, the snapshot is refused, and the leader sends it
    /// again. The second step cannot be refused any more, so it waits for space.
    pub(super) fn install(&mut self, LeaderSnapshot { file, applied_state }: LeaderSnapshot) {
        let last = applied_state.applied;
        // Hold the lock, because later appends must not reach the log before it is reset.
        let mut saver = os::lock(&self.saver);
        let installed = self
            .save_outbox()
            .and_then(|()| self.machine.install(&file, applied_state, &mut self.drafter));
        discard(&file);
        match installed {
            Ok(()) => {}
            Err(fault) if fault.kind == FaultKind::DiskFull && !fault.needs_restart => {
                saver.refuse_install();
                drop(saver);
                self.shared.snapshot_transfers.end_incoming();
                self.shared.snapshot_transfers.set_refusal(&fault.to_string());
                self.handle_full_disk();
                return;
            }
            Err(fault) => os::die_of_disk(&format!(
                "the leader's copy of the database cannot take the place of this one: {fault}; \
                 the next start asks for it again"
            )),
        }
        while let Err(error) = saver.restart_after(last) {
            saver.take_messages();
            if !matches!(error, LogError::Full { .. }) || saver.is_stopping() {
                os::die_of_disk(&format!("{error}; the next start has the leader's database"));
            }
            self.shared.snapshot_transfers.set_refusal(&error.to_string());
            if !self.space.release_reserve() {
                std::thread::sleep(RETRY_EVERY);
            }
        }
        drop(saver);
        self.machine.applied_state_mut().begins_log = false;
        log::info!("took over the leader's database as of entry {}", last.index);
        self.after_snapshot(last, Self::record_log_size);
    }

    /// Installs the repair's snapshot if its last entry is committed. Returns whether applying is
    /// still paused.
    pub(super) fn is_paused(&mut self) -> bool {
        let commit = self.saver().commit;
        let is_committed =
            |snapshot: &mut LeaderSnapshot| snapshot.applied_state.applied.index <= commit;
        if let Some(snapshot) =
            self.apply_pause.as_mut().and_then(|pause| pause.snapshot.take_if(is_committed))
        {
            self.install_for_repair(snapshot);
        }
        self.apply_pause.is_some()
    }

    /// Keeps a received snapshot if a repair is waiting for one, and otherwise deletes it.
    pub(super) fn receive_snapshot(&mut self, snapshot: LeaderSnapshot) {
        match &mut self.apply_pause {
            Some(pause) if pause.snapshot.is_none() => pause.snapshot = Some(snapshot),
            Some(_) | None => discard(&snapshot.file),
        }
    }

    /// Resumes applying and deletes any unused snapshot.
    pub(super) fn resume(&mut self) {
        if let Some(snapshot) = self.apply_pause.take().and_then(|pause| pause.snapshot) {
            discard(&snapshot.file);
        }
    }

    /// Ends the pause, if any, and reports the result.
    fn end_pause(&mut self, result: Result<EntryId, RepairError>) {
        if let Some(pause) = self.apply_pause.take() {
            // The caller may have stopped waiting.
            pause.done.try_send(result).ok();
        }
    }

    fn install_for_repair(&mut self, LeaderSnapshot { file, mut applied_state }: LeaderSnapshot) {
        let last = applied_state.applied;
        let applied = self.machine.applied();
        let term = self.saver().log.term_at(last.index);
        if last.index < applied.index || term != Some(last.term) {
            discard(&file);
            let outdated = RepairError::Outdated { copy: last.index, own: applied.index };
            return self.end_pause(Err(outdated));
        }
        applied_state.begins_log = false;
        if let Err(fault) = self
            .save_outbox()
            .and_then(|()| self.machine.install(&file, applied_state, &mut self.drafter))
        {
            stats::add(Stat::NumRestoresFailed, 1);
            if fault.needs_restart {
                os::die(&format!("{fault}; the next start goes on with one of the two databases"));
            }
            discard(&file);
            return self.end_pause(Err(RepairError::NotInstalled(fault)));
        }
        discard(&file);
        let mut saver = self.saver();
        while let Some(new) = saver.pending.pop_up_to(last.index) {
            new.give_up(&self.shared, "the database was replaced with the leader's meanwhile");
        }
        drop(saver);
        self.retry_at = None;
        self.shared.writer.fault.set(None);
        log::info!("the database was replaced with the leader's as of entry {}", last.index);
        self.after_snapshot(last, |writer| writer.publish_state());
    }

    /// Skips ahead to the first committed load and applies it. Returns false if there is no such
    /// load.
    pub(super) fn skip_to_load(&mut self) -> Result<bool, Fault> {
        let Some((entry, stamp, sha256)) = self.committed_load() else { return Ok(false) };
        let (id, applied) = (entry.id, self.machine.applied().index);
        let mut after = self.machine.applied_state().clone();
        for index in applied + 1..id.index {
            carry_over(&self.entry_at(index), &mut after);
        }
        let after = after.after_load(id, stamp, &Command::origin(&entry.body));
        self.save_outbox()?;
        let file = self.saver().bodies.consume(&sha256, id.index)?;
        let replaced = self.machine.replace_as(
            after,
            file.path(),
            &Command::load_sender(&entry.body),
            &mut self.drafter,
        );
        self.saver().bodies.end_use(&sha256, &file, matches!(replaced, Ok(Ok(()))));
        replaced?.map_err(|unusable| Fault::damaged(&unusable.to_string()))?;
        log::warn!("the load in entry {} has replaced the database that was stuck", id.index);
        self.after_skipped_entries();
        self.after_load(id);
        self.shared.set_damage(None);
        self.shared.writer.fault.set(None);
        self.shared.catch_up(id.index);
        loop {
            let Some(new) = self.saver().pending.pop_up_to(id.index) else { return Ok(true) };
            if new.entry.id == id {
                self.answer(new, Vec::new());
            } else {
                new.give_up(&self.shared, "a restore has replaced the damaged database meanwhile");
            }
        }
    }

    fn committed_load(&self) -> Option<(Entry, Stamp, String)> {
        let (commit, applied) = (self.saver().commit, self.machine.applied().index);
        let with_bodies = self.saver().bodies.entries_in(applied + 1..=commit);
        with_bodies.into_iter().map(|index| self.entry_at(index)).find_map(|entry| {
            match Command::decode(&entry.body).ok()? {
                Command { stamp, work: Work::Load { sha256, only_if_empty: false } } => {
                    Some((entry, stamp, sha256))
                }
                _ => None,
            }
        })
    }

    fn entry_at(&self, index: Index) -> Entry {
        or_die(self.saver().log.read(index))
    }

    /// Updates the writer's state after installing the leader's snapshot, which ends at `last`.
    /// `publish` must publish the new state to other threads.
    fn after_snapshot(&mut self, last: EntryId, publish: fn(&mut Self)) {
        stats::add(Stat::NumRestores, 1);
        self.after_skipped_entries();
        self.shared.snapshot_transfers.end_incoming();
        self.shared.snapshot_transfers.end_refusal();
        self.shared.set_damage(None);
        self.checkpoints.last = last;
        publish(self);
        self.shared.catch_up(last.index);
        self.end_pause(Ok(last));
    }

    /// Updates the settings and the outbox of change events after entries were skipped, because
    /// those entries may have changed the settings.
    fn after_skipped_entries(&mut self) {
        self.apply_settings(false);
        if let Some(outbox) = &self.outbox {
            outbox.jump_to(self.machine.applied().index);
        }
    }
}

/// Applies a skipped entry's effects other than on the data, such as membership and settings, to
/// the `AppliedState`, because a load preserves them.
fn carry_over(entry: &Entry, applied_state: &mut AppliedState) {
    if entry.kind == EntryKind::Membership {
        applied_state.set_membership(&String::from_utf8_lossy(&entry.body));
    } else if entry.kind == EntryKind::Noop {
        applied_state.begin_leadership(entry.id, leadership_in(&entry.body));
    } else if let Some(change) = Command::state_change(&entry.body) {
        applied_state.change_cluster_state(change);
    } else if let Ok(Command { work: Work::Pages(pages), stamp }) = Command::decode(&entry.body)
        && applied_state.chain == Some(pages.from)
    {
        applied_state.chain = Some(pages.to);
        applied_state.settings.foreign_keys = pages.foreign_keys;
        // The lineage (the record of which terms changed the data) must be the same as on the nodes
        // that apply the entry.
        if pages.has_changes {
            applied_state.record_change(entry.id, stamp.seed);
        }
    }
    applied_state.applied = entry.id;
}
