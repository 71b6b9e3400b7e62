//! Pauses applying, either to pin a snapshot at an exact entry or to repair the database.
//!
//! A repair applies nothing until the leader's copy arrives, so the copy never moves the database
//! backwards. The log and the vote are kept, and entries after the copy are applied from the log.
//! The log must hold the copy's last entry, and that entry must be committed.

use super::Writer;
use crate::node::bodies::discard;
use crate::node::messages::Copy;
use crate::node::scrub::error::RepairError;
use crate::os;
use crate::raft::{EntryId, Index};
use crate::stats::{self, Stat};

impl Writer {
    /// Installs the copy if its entry is committed, and returns whether applying is still paused.
    pub(super) fn is_held(&mut self) -> bool {
        let commit = self.saver().commit;
        let copy = self
            .hold
            .as_mut()
            .and_then(|hold| hold.copy.take_if(|copy| copy.standing.applied.index <= commit));
        if let Some(copy) = copy {
            self.exchange(copy);
        }
        self.hold.is_some()
    }

    /// Keeps a received copy if a repair is waiting for one, and otherwise deletes it.
    pub(super) fn take_copy(&mut self, copy: Copy) {
        let file = copy.file.clone();
        match &mut self.hold {
            Some(hold) if hold.copy.is_none() => hold.copy = Some(copy),
            Some(_) | None => discard(&file),
        }
    }

    /// Cancels the hold and deletes any unused copy.
    pub(super) fn go_on(&mut self) {
        if let Some(copy) = self.hold.take().and_then(|hold| hold.copy) {
            discard(&copy.file);
        }
    }

    /// Ends the hold, if any, and reports the result.
    pub(super) fn end_hold(&mut self, result: Result<EntryId, RepairError>) {
        if let Some(hold) = self.hold.take() {
            // The caller may have stopped waiting.
            hold.done.try_send(result).ok();
        }
    }

    fn exchange(&mut self, copy: Copy) {
        let Copy { file, mut standing } = copy;
        let last = standing.applied;
        let applied = self.machine.applied();
        let term = self.saver().log.term_at(last.index);
        if last.index < applied.index || term != Some(last.term) {
            discard(&file);
            let outdated = RepairError::Outdated { copy: last.index, own: applied.index };
            return self.end_hold(Err(outdated));
        }
        standing.begins_log = false;
        if let Err(fault) = self.save_outbox().and_then(|()| self.machine.install(&file, standing))
        {
            stats::add(Stat::NumRestoresFailed, 1);
            if fault.needs_restart {
                os::die(&format!("{fault}; the next start goes on with one of the two databases"));
            }
            discard(&file);
            return self.end_hold(Err(RepairError::NotInstalled(fault)));
        }
        discard(&file);
        let mut saver = self.saver();
        while let Some(new) = saver.pending.pop_up_to(last.index) {
            new.give_up(&self.board, "the database was exchanged for the leader's meanwhile");
        }
        drop(saver);
        self.retry_at = None;
        self.board.writer.set_fault(None);
        stats::add(Stat::NumRestores, 1);
        log::info!("the database was exchanged for the leader's as of entry {}", last.index);
        self.after_exchange(last);
        self.end_hold(Ok(last));
    }

    /// Serves the pin requests whose index or deadline has been reached.
    pub(super) fn pin_due(&mut self) {
        if self.pins_at.is_empty() {
            return;
        }
        let (applied, now) = (self.machine.applied().index, os::now());
        let is_due =
            |pin: &mut crate::node::messages::PinAt| pin.index <= applied || pin.until <= now;
        let due: Vec<_> = self.pins_at.extract_if(.., is_due).collect();
        for pin in due {
            self.pin(pin.connection, &pin.reply);
        }
    }

    /// Returns how many entries may be applied before the next requested pin.
    pub(super) fn entries_before_pin(&self) -> usize {
        let applied = self.machine.applied().index;
        let left = |index: Index| usize::try_from(index.saturating_sub(applied)).unwrap_or(1);
        self.pins_at.iter().map(|pin| left(pin.index).max(1)).min().unwrap_or(usize::MAX)
    }
}
