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

use super::EntryApplier;
use crate::common::os;
use crate::common::stats::{self, Stat};
use crate::engine::files::mark::AppliedState;
use crate::engine::run::fault::{Fault, FaultKind};
use crate::node::bodies::discard;
use crate::node::messages::{ApplyHold, LeaderSnapshot};
use crate::node::scrub::error::RepairError;
use crate::node::writer::saving::or_die;
use crate::node::writer::space::DiskSpace;
use crate::node::writer::store::Store;
use crate::replication::command::{Command, Stamp, Work};
use crate::replication::raft::{EntryId, EntryKind, Index, leadership_in};
use crate::replication::storage::{Entry, LogError};

/// The pause between attempts to restart the log on a full disk.
const RETRY_EVERY: Duration = Duration::from_millis(200);

impl EntryApplier {
    /// Installs the leader's snapshot and restarts the log after it. The checkpoint record (`Mark`)
    /// is written first and includes the log's new start, in case of a crash between the two steps.
    ///
    /// If the disk is too full for the first step, the snapshot is refused, and the leader sends it
    /// again. The second step cannot be refused any more, so it waits for space.
    pub(in crate::node::writer) fn install(
        &mut self,
        store: &mut Store,
        space: &mut DiskSpace,
        LeaderSnapshot { file, applied_state }: LeaderSnapshot,
    ) {
        let last = applied_state.applied;
        let installed = store.install_before_log(&file, applied_state);
        discard(&file);
        match installed {
            Ok(()) => {}
            Err(fault) if fault.kind == FaultKind::DiskFull && !fault.needs_restart => {
                store.saver_mut().refuse_install();
                self.shared.snapshot_transfers.end_incoming();
                self.shared.snapshot_transfers.set_refusal(&fault.to_string());
                space.handle_full_disk(store);
                return;
            }
            Err(fault) => os::die_of_disk(&format!(
                "the leader's copy of the database cannot take the place of this one: {fault}; \
                 the next start asks for it again"
            )),
        }
        while let Err(error) = store.saver_mut().restart_after(last) {
            store.inbox_mut().receive();
            if !matches!(error, LogError::Full { .. }) || store.inbox().is_closed() {
                os::die_of_disk(&format!("{error}; the next start has the leader's database"));
            }
            self.shared.snapshot_transfers.set_refusal(&error.to_string());
            if !space.release_reserve() {
                std::thread::sleep(RETRY_EVERY);
            }
        }
        store.change(|machine, _| machine.applied_state_mut().begins_log = false);
        log::info!("took over the leader's database as of entry {}", last.index);
        self.after_snapshot(store, true);
    }

    /// Stops applying until the leader's snapshot has arrived, or `resume` is called.
    pub(in crate::node::writer) fn pause(&mut self, hold: ApplyHold) {
        self.hold = Some(hold);
    }

    /// Installs the repair's snapshot if its last entry is committed. Returns whether applying is
    /// still paused.
    pub(super) fn is_paused(&mut self, store: &mut Store) -> bool {
        let commit = store.saver().commit();
        let is_committed =
            |snapshot: &mut LeaderSnapshot| snapshot.applied_state.applied.index <= commit;
        if let Some(snapshot) =
            self.hold.as_mut().and_then(|pause| pause.snapshot.take_if(is_committed))
        {
            self.install_for_repair(store, snapshot);
        }
        self.hold.is_some()
    }

    /// Keeps a received snapshot if a repair is waiting for one, and otherwise deletes it.
    pub(in crate::node::writer) fn receive_snapshot(&mut self, snapshot: LeaderSnapshot) {
        match &mut self.hold {
            Some(pause) if pause.snapshot.is_none() => pause.snapshot = Some(snapshot),
            Some(_) | None => discard(&snapshot.file),
        }
    }

    /// Resumes applying and deletes any unused snapshot.
    pub(in crate::node::writer) fn resume(&mut self) {
        if let Some(snapshot) = self.hold.take().and_then(|pause| pause.snapshot) {
            discard(&snapshot.file);
        }
    }

    /// Ends the pause, if any, and reports the result.
    fn end_pause(&mut self, result: Result<EntryId, RepairError>) {
        if let Some(pause) = self.hold.take() {
            // The caller may have stopped waiting.
            pause.done.try_send(result).ok();
        }
    }

    fn install_for_repair(
        &mut self,
        store: &mut Store,
        LeaderSnapshot { file, mut applied_state }: LeaderSnapshot,
    ) {
        let last = applied_state.applied;
        let applied = store.machine().applied();
        let term = store.saver().log().term_at(last.index);
        if last.index < applied.index || term != Some(last.term) {
            discard(&file);
            let outdated = RepairError::Outdated { copy: last.index, own: applied.index };
            return self.end_pause(Err(outdated));
        }
        applied_state.begins_log = false;
        if let Err(fault) = store.install_keeping_log(&file, applied_state) {
            stats::add(Stat::NumRestoresFailed, 1);
            if fault.needs_restart {
                os::die(&format!("{fault}; the next start goes on with one of the two databases"));
            }
            discard(&file);
            return self.end_pause(Err(RepairError::NotInstalled(fault)));
        }
        discard(&file);
        while let Some(new) = store.saver_mut().take_skipped(last.index) {
            new.give_up(&self.shared, "the database was replaced with the leader's meanwhile");
        }
        self.retry_at = None;
        self.shared.writer.fault.set(None);
        log::info!("the database was replaced with the leader's as of entry {}", last.index);
        self.after_snapshot(store, false);
    }

    /// Skips ahead to the first committed load and applies it. Returns false if there is no such
    /// load.
    pub(super) fn skip_to_load(&mut self, store: &mut Store) -> Result<bool, Fault> {
        let Some((entry, stamp, sha256)) = committed_load(store) else { return Ok(false) };
        let (id, applied) = (entry.id, store.machine().applied().index);
        let mut after = store.machine().applied_state().clone();
        for index in applied + 1..id.index {
            carry_over(&entry_at(store, index), &mut after);
        }
        let after = after.after_load(id, stamp, &Command::origin(&entry.body));
        let sender = Command::load_sender(&entry.body);
        let replaced = store.load(id.index, &sha256, |machine, drafter, file| {
            machine.replace_as(after, file, &sender, drafter)
        });
        replaced?.map_err(|unusable| Fault::damaged(&unusable.to_string()))?;
        log::warn!("the load in entry {} has replaced the database that was stuck", id.index);
        self.after_skipped_entries(store);
        store.after_load(id);
        self.shared.writer.fault.set(None);
        self.shared.catch_up(id.index);
        while let Some(new) = store.saver_mut().take_skipped(id.index) {
            if new.entry.id == id {
                self.answer(new, Vec::new());
            } else {
                new.give_up(&self.shared, "a restore has replaced the damaged database meanwhile");
            }
        }
        Ok(true)
    }

    /// Publishes the leader's snapshot as the new database, and ends the repair, if any.
    fn after_snapshot(&mut self, store: &mut Store, has_new_log: bool) {
        let last = store.machine().applied();
        stats::add(Stat::NumRestores, 1);
        self.after_skipped_entries(store);
        self.shared.snapshot_transfers.end_incoming();
        self.shared.snapshot_transfers.end_refusal();
        self.shared.set_damage(None);
        store.after_install(has_new_log);
        self.shared.catch_up(last.index);
        self.end_pause(Ok(last));
    }

    /// Updates the settings and the outbox of change events after entries were skipped, because
    /// those entries may have changed the settings.
    fn after_skipped_entries(&self, store: &mut Store) {
        self.effects.settings().apply(store, false);
        if let Some(outbox) = store.events().outbox() {
            outbox.jump_to(store.machine().applied().index);
        }
    }
}

/// Finds the first committed, unapplied load that replaces any database.
fn committed_load(store: &Store) -> Option<(Entry, Stamp, String)> {
    let (saver, applied) = (store.saver(), store.machine().applied().index);
    let with_bodies = saver.bodies().entries_in(applied + 1..=saver.commit());
    with_bodies.into_iter().map(|index| entry_at(store, index)).find_map(|entry| {
        match Command::decode(&entry.body).ok()? {
            Command { stamp, work: Work::Load { sha256, only_if_empty: false } } => {
                Some((entry, stamp, sha256))
            }
            _ => None,
        }
    })
}

fn entry_at(store: &Store, index: Index) -> Entry {
    or_die(store.saver().log().read(index))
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
