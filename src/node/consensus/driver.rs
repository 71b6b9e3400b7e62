//! Runs the consensus state (`Consensus`): its thread, its ticks and its lock.
//!
//! A *turn* is one acquisition of that lock. Most of the time, the consensus thread takes the
//! turns. However, the writer thread proposes its entries directly, and the writer and the network
//! threads handle their own events if the lock is free. Otherwise each small write would wake the
//! consensus thread several times on every node. Events are dequeued only under the lock, so they
//! are handled in the order in which they were sent.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, Weak};
use std::time::Instant;

use crossbeam_channel::{Receiver, Select, Sender, TryRecvError};

use super::{Consensus, role};
use crate::common::os;
use crate::node::directory::DataDirectory;
use crate::node::messages::{ConsensusEvent, NodeChannels, WriterMessage};
use crate::node::proposals::Proposal;
use crate::node::settings::Settings;
use crate::replication::transport::{LocalNode, Outbound};

/// Limit on events per turn. Larger batches for one write and sync would not pay off.
const EVENTS_PER_TURN: usize = 1024;

/// Holds the consensus state, from [`ConsensusDriver::init`] until the consensus thread has ended.
#[derive(Clone, Default)]
pub(in crate::node) struct ConsensusDriver(Arc<Mutex<Option<Consensus>>>);

impl ConsensusDriver {
    /// Builds the consensus state from the contents of the data directory.
    pub(in crate::node) fn init(
        &self,
        directory: &mut DataDirectory,
        settings: &Settings,
        channels: &NodeChannels,
        events: Receiver<ConsensusEvent>,
        network: (Arc<LocalNode>, Box<dyn Outbound>),
    ) {
        let consensus = Consensus::new(directory, settings, channels, events, network);
        // Callers may ask for the members before the thread has started.
        role::publish(&consensus.core, &consensus.memberships, false, &consensus.shared);
        *os::lock(&self.0) = Some(consensus);
    }

    pub(in crate::node) fn sender(&self, queue: &Sender<ConsensusEvent>) -> EventSender {
        EventSender { state: Arc::downgrade(&self.0), queue: queue.clone() }
    }

    /// Runs `work` under the lock, or returns `None` after shutdown. `work` must not wait for the
    /// writer thread.
    fn with_state<T>(&self, work: impl FnOnce(&mut Consensus) -> T) -> Option<T> {
        os::lock(&self.0).as_mut().map(work)
    }

    /// Proposes consecutive entries from the writer thread. No event or tick comes between them, so
    /// they are accepted or refused together, and share one append. After shutdown, callers see
    /// their channel close.
    pub(in crate::node) fn propose(&self, proposals: Vec<Proposal>) {
        let mut proposals = proposals.into_iter();
        self.with_state(|consensus| {
            // If this dequeues a stop event, the consensus thread sees `is_stopped` in its next
            // turn.
            if consensus.take_events()
                && let Some(first) = proposals.next()
            {
                consensus.step(ConsensusEvent::Propose(first));
                proposals.for_each(|next| consensus.propose(next));
            }
            consensus.process_ready();
        });
    }

    /// The main loop of the consensus thread. Returns after `ConsensusEvent::Stop`.
    pub(in crate::node) fn run(&self) {
        let events = self.with_state(|consensus| {
            consensus.members_changed();
            consensus.is_running = true;
            (consensus.events.clone(), consensus.transport.quiescence().wakeup().clone())
        });
        let Some((events, alarm)) = events else { return };
        let mut waiting = Select::new();
        waiting.recv(&events);
        waiting.recv(&alarm);
        while let Some(Some(next_turn)) = self.with_state(Consensus::turn) {
            // The next turn handles the event or the tick.
            waiting.ready_timeout(next_turn.saturating_duration_since(os::now())).ok();
        }
        // Stop the links outside the lock, because that can be slow and may need the writer.
        let consensus = os::lock(&self.0).take();
        if let Some(mut consensus) = consensus {
            consensus.peers.stop();
            consensus.writer.send(WriterMessage::Stop);
        }
    }
}

/// Delivers events to the consensus state, on the caller's thread if possible.
pub(in crate::node) struct EventSender {
    /// Weak, because the state owns the links and the links own a sender.
    state: Weak<Mutex<Option<Consensus>>>,
    queue: Sender<ConsensusEvent>,
}

impl EventSender {
    pub(in crate::node) fn send(&self, event: ConsensusEvent) {
        self.deliver(event);
    }

    /// Handles `event` on this thread if the lock is free, and queues it otherwise. Returns false
    /// if the node is stopping.
    pub(in crate::node) fn deliver(&self, event: ConsensusEvent) -> bool {
        // An event must not overtake a queued one.
        if let Some(state) = self.state.upgrade()
            && let Ok(mut turn) = state.try_lock()
            && let Some(consensus) = turn.as_mut()
            && consensus.is_running
            && !consensus.is_stopped
            && self.queue.is_empty()
        {
            let work = AssertUnwindSafe(|| {
                consensus.step(event);
                consensus.process_ready();
            });
            // Exit on a panic, because a connection's thread would survive it and leave the
            // consensus state inconsistent.
            catch_unwind(work).unwrap_or_else(|_| os::die("the consensus code panicked"));
            return true;
        }
        self.queue.send(event).is_ok()
    }
}

impl Consensus {
    /// Handles due ticks and queued events. Returns the time of the next turn, or `None` to stop.
    fn turn(&mut self) -> Option<Instant> {
        self.run_due_ticks();
        let is_running = self.take_events();
        self.process_ready();
        is_running.then(|| self.ticks.plan_sleep(&self.core, &self.transport))
    }

    /// Handles queued events. Returns false once the node is stopping.
    fn take_events(&mut self) -> bool {
        for _ in 0..EVENTS_PER_TURN {
            if self.is_stopped {
                return false;
            }
            match self.events.try_recv() {
                Ok(ConsensusEvent::Stop) | Err(TryRecvError::Disconnected) => {
                    self.is_stopped = true;
                }
                Ok(event) => self.step(event),
                Err(TryRecvError::Empty) => return true,
            }
        }
        true
    }

    fn run_due_ticks(&mut self) {
        if self.transport.quiescence().wakeup().try_recv().is_ok() {
            self.run_skipped_ticks();
            self.ticks.stop_resting();
        }
        self.run_skipped_ticks();
        if self.ticks.is_due() {
            self.ticks.begin(&mut self.core, &self.transport);
            self.on_tick();
            self.ticks.schedule_next();
        }
    }

    /// Runs the ticks that became due while the thread was asleep.
    pub(super) fn run_skipped_ticks(&mut self) {
        while self.ticks.take_skipped() {
            self.on_tick();
        }
    }
}

/// Lets the simulation take the turns in place of the consensus thread.
#[cfg(test)]
mod simulated {
    use super::{Consensus, ConsensusDriver};

    impl ConsensusDriver {
        pub(in crate::node) fn begin(&self) {
            self.with_state(Consensus::members_changed);
        }

        /// Takes one turn, which begins with a tick if `ticks` is true.
        pub(in crate::node) fn turn(&self, ticks: bool) {
            self.with_state(|consensus| {
                if ticks {
                    consensus.on_tick();
                }
                consensus.take_events();
                consensus.process_ready();
            });
        }

        pub(in crate::node) fn last(&self) -> Option<crate::replication::raft::Index> {
            self.with_state(|consensus| consensus.core.last().index)
        }

        pub(in crate::node) fn own_member(&self) -> Option<crate::node::Member> {
            self.with_state(|consensus| consensus.own_member.clone())
        }
    }
}
