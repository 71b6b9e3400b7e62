//! Pins snapshots of the database for backups, digests and scrubs.
//!
//! A pin is a read transaction that the writer thread opens between two entries, so that it
//! corresponds to an exact log position. A pin does not wait for a flush or a checkpoint. It does
//! not wait for a long statement either, because the statement periodically calls back to serve pin
//! requests.

use std::sync::Mutex;
use std::time::Duration;

use super::Writer;
use super::saving::LogSaver;
use crate::common::os;
use crate::engine::state_machine::StateMachine;
use crate::node::messages::{PinAt, WriterMessage};
use crate::replication::raft::Index;

/// How often a running statement checks for pin requests. Ordinary writes finish sooner.
const CHECK_EVERY: Duration = Duration::from_millis(100);

impl Writer {
    pub(super) fn pin(&mut self, message: WriterMessage) {
        serve_pin(&mut self.machine, message);
    }

    /// Serves the pin requests whose index or deadline has been reached.
    pub(super) fn pin_due(&mut self) {
        if self.pins_at.is_empty() {
            return;
        }
        let (applied, now) = (self.machine.applied().index, os::now());
        let is_due = |pin: &mut PinAt| pin.index <= applied || pin.until <= now;
        for PinAt { connection, reply, .. } in self.pins_at.extract_if(.., is_due) {
            serve_pin(&mut self.machine, WriterMessage::Pin { connection, reply });
        }
    }

    /// Returns how many entries may be applied before the next requested pin.
    pub(super) fn entries_before_pin(&self) -> usize {
        let applied = self.machine.applied().index;
        let left = |index: Index| usize::try_from(index.saturating_sub(applied)).unwrap_or(1);
        self.pins_at.iter().map(|pin| left(pin.index).max(1)).min().unwrap_or(usize::MAX)
    }
}

/// Returns the callback that runs periodically during a statement. Once per `CHECK_EVERY`, it calls
/// `check` and serves the queued pin requests.
pub(super) fn statement_callback(
    saver: &Mutex<LogSaver>,
    mut check: impl FnMut(),
) -> impl FnMut(&mut StateMachine) {
    let mut checked_at = os::now();
    move |machine| {
        if os::since(checked_at) < CHECK_EVERY {
            return;
        }
        check();
        let is_pin = |message: &WriterMessage| {
            matches!(message, WriterMessage::Pin { .. } | WriterMessage::PinSlice { .. })
        };
        let pins = {
            let mut saver = os::lock(saver);
            saver.take_messages();
            let (pins, others) = saver.database_messages.drain(..).partition(is_pin);
            saver.database_messages = others;
            pins
        };
        for message in pins {
            serve_pin(machine, message);
        }
        checked_at = os::now();
    }
}

fn serve_pin(machine: &mut StateMachine, message: WriterMessage) {
    match message {
        WriterMessage::Pin { connection, reply } => drop(reply.send(machine.pin(connection))),
        WriterMessage::PinSlice { connection, reply } => {
            drop(reply.send(machine.pin_slice(connection)));
        }
        _ => unreachable!("only pins come here"),
    }
}
