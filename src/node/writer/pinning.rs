//! Pins snapshots. A snapshot reads the files, so the cache must be flushed first.
//!
//! A pin waits while that happens in slices. Otherwise every backup would hold up writes.

use std::time::Duration;

use crossbeam_channel::Sender;

use super::Writer;
use crate::db::fault::Fault;
use crate::db::snapshot::Unpinned;
use crate::node::messages::{Order, Pinned};
use crate::os;

/// A cache up to this size is flushed at once. That takes about two milliseconds.
const FLUSHED_AT_ONCE_BYTES: u64 = 1 << 20;

/// After this long a pin goes ahead of the writes. Its caller waits for much longer.
const WAIT_MAX: Duration = Duration::from_secs(2);

impl Writer {
    /// Queues an order for a pin, and carries it out if that is quick.
    pub(super) fn pin_soon(&mut self, order: Order) {
        self.waiting_pins.push((os::now(), order));
        self.pin_waiting();
    }

    pub(super) fn pin_waiting(&mut self) {
        let Some((since, _)) = self.waiting_pins.first() else { return };
        if os::since(*since) < WAIT_MAX
            && (self.machine.is_writing_back()
                || (self.machine.cached_bytes() > FLUSHED_AT_ONCE_BYTES && self.begin_flush()))
        {
            return;
        }
        for (_, order) in std::mem::take(&mut self.waiting_pins) {
            match order {
                Order::Pin { connection, reply } => self.pin(connection, &reply),
                Order::PinSlice { connection, reply } => {
                    drop(reply.try_send(self.machine.pin_slice(connection)));
                }
                _ => unreachable!("only pins wait here"),
            }
        }
    }

    pub(super) fn pin(&mut self, connection: Unpinned, reply: &Sender<Result<Pinned, Fault>>) {
        let standing = self.machine.standing().clone();
        let pinned = self.machine.pin(connection);
        drop(reply.try_send(pinned.map(|snapshot| Pinned { snapshot, standing })));
    }
}
