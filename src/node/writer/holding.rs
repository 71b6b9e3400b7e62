//! The writer's pauses: a snapshot at exactly one entry, and a database that is exchanged for the
//! leader's while the log goes on.
//!
//! For the exchange nothing is applied from the moment it was asked for until the copy is there:
//! so the copy, which is of a later entry or the same, never takes the database back. The log and
//! what was promised stay as they are; entries behind the copy are applied from the log. It must
//! hold the very entry that the copy stands for, committed.

use super::Writer;
use crate::node::bodies::discard;
use crate::node::messages::Copy;
use crate::os;
use crate::raft::{EntryId, Index};

impl Writer {
    /// Whether nothing may be applied. Puts the copy in its place if it can be.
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

    /// A copy of the leader's database has come that the core has no need of.
    pub(super) fn take_copy(&mut self, copy: Copy) {
        let file = copy.file.clone();
        match &mut self.hold {
            Some(hold) if hold.copy.is_none() => hold.copy = Some(copy),
            Some(_) | None => discard(&file),
        }
    }

    /// Nobody waits for a copy any more.
    pub(super) fn go_on(&mut self) {
        if let Some(copy) = self.hold.take().and_then(|hold| hold.copy) {
            discard(&copy.file);
        }
    }

    /// Says how the exchange has ended, if one was asked for.
    pub(super) fn end_hold(&mut self, result: Result<EntryId, String>) {
        if let Some(hold) = self.hold.take() {
            // Whoever asked may have gone.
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
            return self.end_hold(Err(format!(
                "the leader's database stands at entry {}, this one at {}: ask again",
                last.index, applied.index
            )));
        }
        standing.begins_log = false;
        if let Err(fault) = self.machine.install(&file, standing) {
            if fault.needs_restart {
                os::die(&format!("{fault}; the next start goes on with one of the two databases"));
            }
            discard(&file);
            return self.end_hold(Err(fault.to_string()));
        }
        discard(&file);
        let mut saver = self.saver();
        while let Some(new) = saver.pending.pop_up_to(last.index) {
            new.give_up(&self.board, "the database was exchanged for the leader's meanwhile");
        }
        drop(saver);
        self.retry_at = None;
        self.board.post_fault(None);
        log::info!("the database was exchanged for the leader's as of entry {}", last.index);
        self.after_exchange(last);
        self.end_hold(Ok(last));
    }

    /// Pins for those whose entry is the one applied last, or who come too late for it, or have
    /// waited for long enough.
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

    /// How many entries may be applied at one go before somebody wants to look.
    pub(super) fn entries_before_pin(&self) -> usize {
        let applied = self.machine.applied().index;
        let left = |index: Index| usize::try_from(index.saturating_sub(applied)).unwrap_or(1);
        self.pins_at.iter().map(|pin| left(pin.index).max(1)).min().unwrap_or(usize::MAX)
    }
}
