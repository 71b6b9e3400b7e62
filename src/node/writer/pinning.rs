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
use crate::db::state_machine::StateMachine;
use crate::node::messages::{PinAt, WriterOrder};
use crate::os;
use crate::raft::Index;

/// How often a running statement checks for pin requests. Ordinary writes finish sooner.
const LOOK_EVERY: Duration = Duration::from_millis(100);

impl Writer {
    pub(super) fn pin(&mut self, order: WriterOrder) {
        carry_out(&mut self.machine, order);
    }

    /// Serves the pin requests whose index or deadline has been reached.
    pub(super) fn pin_due(&mut self) {
        if self.pins_at.is_empty() {
            return;
        }
        let (applied, now) = (self.machine.applied().index, os::now());
        let is_due = |pin: &mut PinAt| pin.index <= applied || pin.until <= now;
        for PinAt { connection, reply, .. } in self.pins_at.extract_if(.., is_due) {
            carry_out(&mut self.machine, WriterOrder::Pin { connection, reply });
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
pub(super) fn meanwhile(
    saver: &Mutex<LogSaver>,
    mut check: impl FnMut(),
) -> impl FnMut(&mut StateMachine) {
    let mut looked_at = os::now();
    move |machine| {
        if os::since(looked_at) < LOOK_EVERY {
            return;
        }
        check();
        let is_pin = |order: &WriterOrder| {
            matches!(order, WriterOrder::Pin { .. } | WriterOrder::PinSlice { .. })
        };
        let pins = {
            let mut saver = os::lock(saver);
            saver.take_orders();
            let (pins, others) = saver.database_orders.drain(..).partition(is_pin);
            saver.database_orders = others;
            pins
        };
        for order in pins {
            carry_out(machine, order);
        }
        looked_at = os::now();
    }
}

fn carry_out(machine: &mut StateMachine, order: WriterOrder) {
    match order {
        WriterOrder::Pin { connection, reply } => drop(reply.send(machine.pin(connection))),
        WriterOrder::PinSlice { connection, reply } => {
            drop(reply.send(machine.pin_slice(connection)));
        }
        _ => unreachable!("only pins come here"),
    }
}
