//! Detects a deadlock of the consensus thread or the writer thread, by pinging both.
//!
//! The consensus thread never blocks, so it must respond in time. The writer may spend minutes in a
//! statement or in disk I/O, so a missing response is not enough, and the thread's state in the OS
//! decides. The writer counts as dead only if it is blocked on a lock or channel and has not run
//! between two checks. The disk must also have been idle, because the writer may be waiting for a
//! thread that uses the disk, and a restart would not help with a slow or hanging disk.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};

use crate::common::os::{Activity, fs};
use crate::node::messages::{ConsensusEvent, NodeChannels, WriterMessage};
use crate::node::shared::SharedState;

/// The thread that failed a liveness check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dead {
    /// The consensus thread has not answered in time.
    Consensus,
    /// The writer thread is blocked and does not respond.
    Writer,
}

/// Runs repeated liveness checks.
pub struct Pulse {
    events: Sender<ConsensusEvent>,
    /// The queue of the writer thread.
    orders: Sender<WriterMessage>,
    shared: Arc<SharedState>,
    /// The reply channel of the writer's unanswered ping.
    pending_ping: Option<Receiver<()>>,
    /// When the writer last failed to respond, and its activity at that time.
    last_activity: Option<(Instant, Activity)>,
    /// Returns how long the disk has been idle.
    disk_idle_for: fn() -> Duration,
}

impl Pulse {
    pub(super) fn new(channels: &NodeChannels) -> Self {
        let NodeChannels { events, writer_queue: orders, shared, .. } = channels;
        let (events, orders, shared) = (events.clone(), orders.clone(), Arc::clone(shared));
        Self {
            events,
            orders,
            shared,
            pending_ping: None,
            last_activity: None,
            disk_idle_for: fs::idle_for,
        }
    }

    /// Checks both threads, waiting up to `wait_max` for each. A stopping node counts as alive.
    pub fn feel(&mut self, wait_max: Duration) -> Result<(), Dead> {
        let (reply, answer) = bounded(1);
        let sent = self.events.send_timeout(ConsensusEvent::Ping { reply }, wait_max);
        if matches!(sent, Err(error) if error.is_timeout())
            || answer.recv_timeout(wait_max) == Err(RecvTimeoutError::Timeout)
        {
            // A hanging disk excuses the consensus thread, which may be waiting for the program's
            // own code to be paged in.
            return self.shared.writer.disk_hang().map(drop).ok_or(Dead::Consensus);
        }
        if self.writer_answers(wait_max) || !self.is_writer_stuck() {
            return Ok(());
        }
        Err(Dead::Writer)
    }

    /// Pings the writer and returns whether it responds in time. Only one ping is outstanding, so
    /// that pings do not pile up while the writer is busy.
    fn writer_answers(&mut self, wait_max: Duration) -> bool {
        let answer = self.pending_ping.take().unwrap_or_else(|| {
            let (reply, answer) = bounded(1);
            // If the writer has exited, `reply` is dropped, which counts as a response.
            drop(self.orders.send(WriterMessage::Ping { reply }));
            answer
        });
        if answer.recv_timeout(wait_max) == Err(RecvTimeoutError::Timeout) {
            self.pending_ping = Some(answer);
            return false;
        }
        self.last_activity = None;
        true
    }

    /// Whether the writer is blocked on another thread and has not run since the last check. False
    /// if the OS gives no information.
    fn is_writer_stuck(&mut self) -> bool {
        let now = Activity::of(self.shared.writer.thread.get());
        let before =
            std::mem::replace(&mut self.last_activity, now.map(|now| (Instant::now(), now)));
        before.is_some_and(|(then, before)| {
            before.waits_for_thread
                && now == Some(before)
                && (self.disk_idle_for)() > then.elapsed()
        })
    }
}

#[cfg(test)]
mod tests {
    use crossbeam_channel::unbounded;

    use super::*;
    use crate::common::os;

    #[test]
    fn a_blocked_writer_is_reported_dead_at_the_second_check() {
        let ((events, event_queue), (orders, writer_queue)) = (unbounded(), unbounded());
        let shared = Arc::new(SharedState::default());
        let mut pulse = Pulse {
            events,
            orders,
            shared,
            pending_ping: None,
            last_activity: None,
            disk_idle_for: || Duration::MAX,
        };
        let wait = Duration::from_secs(1);
        assert_eq!(pulse.feel(wait), Err(Dead::Consensus), "nobody answers");
        let consensus = os::spawn("consensus", move || event_queue.iter().for_each(drop)).unwrap();
        assert_eq!(pulse.feel(wait), Ok(()), "who the writer is is not known");
        let (unblock, blocked) = bounded::<()>(0);
        let shared = Arc::clone(&pulse.shared);
        let writer = os::spawn("writer", move || {
            shared.writer.thread.set(os::thread_id());
            blocked.recv().ok();
            writer_queue.iter().for_each(drop);
        });
        while pulse.feel(wait) == Ok(()) {}
        assert_eq!(pulse.feel(wait), Err(Dead::Writer));
        pulse.disk_idle_for = || Duration::ZERO;
        assert_eq!(pulse.feel(wait), Ok(()), "it may wait for the thread that uses the disk");
        pulse.disk_idle_for = || Duration::MAX;
        drop(unblock);
        while pulse.feel(wait) == Err(Dead::Writer) {}
        drop(pulse);
        consensus.join().unwrap();
        writer.unwrap().join().unwrap();
    }
}
