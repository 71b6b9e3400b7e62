//! Runs backup targets with one driver thread and a small pool of workers.
//!
//! The *driver* owns the state of each target, and the *tasks* that work on it: one for the full
//! backups, and up to three more for the log, the cluster's settings and the heartbeat. It never
//! waits for a target. When a task is due or has a request, the driver lends it to a *worker*, which
//! does the I/O.
//!
//! Other threads send requests to a task's [`Mailbox`], and report events through a
//! [`StateHandle`], from which they also read the last published state.
//!
//! | file | purpose |
//! |---|---|
//! | `pool` | the timers of the tasks, and the workers |
//! | `runner` | the task that connects a pure core with its jobs |
//! | `mailbox` | requests and replies |

mod mailbox;
mod pool;
mod runner;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, unbounded};

pub(crate) use self::mailbox::{Mailbox, Nudge, POLL_EVERY, PendingReply};
use self::pool::{Pool, PoolMessage, TaskId};
pub(crate) use self::pool::{Task, TaskHandle};
pub(crate) use self::runner::{CoreRunner, Performer};
use super::core::state::{TargetEvent, TargetState};
use super::core::timetable::ClockTimes;
use crate::common::os;

/// The driver runs no SQL, and a whole stack counts towards `ulimit -v`.
const STACK_BYTES: usize = 512 << 10;

/// The way to the driver thread, which ends with the last clone.
#[derive(Clone)]
pub(crate) struct Driver(Sender<Message>);

enum Message {
    Event {
        state: Arc<ArcSwap<TargetState>>,
        event: TargetEvent,
        at: Duration,
        reply: oneshot::Sender<Arc<TargetState>>,
    },
    Pool(PoolMessage),
}

/// Reads the state of one target, and reports the events that change it. Clones are cheap.
#[derive(Clone)]
pub(crate) struct StateHandle {
    /// Only the driver stores into this.
    published: Arc<ArcSwap<TargetState>>,
    driver: Driver,
    began: Instant,
    listeners: Arc<OnceLock<Vec<Nudge>>>,
}

impl Driver {
    pub(crate) fn start() -> io::Result<Self> {
        Self::with_workers(pool::WORKERS_MAX)
    }

    /// Starts a driver that runs at most this many tasks at a time.
    pub(crate) fn with_workers(max: usize) -> io::Result<Self> {
        let (sender, messages) = unbounded();
        os::spawn_owner("backup-driver", STACK_BYTES, move || drive(&messages, Pool::new(max)))?;
        Ok(Self(sender))
    }

    /// This cannot fail, because the thread outlives its senders.
    fn send(&self, message: Message) {
        self.0.send(message).ok();
    }

    /// Gives a task a turn, after its present one if it is running.
    fn wake(&self, task: TaskId) {
        self.send(Message::Pool(PoolMessage::Wake(task)));
    }
}

fn drive(messages: &Receiver<Message>, mut pool: Pool) {
    loop {
        let message = match pool.dispatch() {
            Some(deadline) => messages.recv_deadline(deadline),
            None => messages.recv().map_err(Into::into),
        };
        match message {
            Ok(Message::Event { state, event, at, reply }) => {
                let mut next = TargetState::clone(&state.load());
                next.apply(event, at);
                let next = Arc::new(next);
                state.store(Arc::clone(&next));
                reply.send(next).ok();
            }
            Ok(Message::Pool(message)) => pool.handle(message),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

impl StateHandle {
    pub(crate) fn new(driver: &Driver, state: TargetState) -> Self {
        let published = Arc::new(ArcSwap::from_pointee(state));
        Self { published, driver: driver.clone(), began: os::now(), listeners: Arc::default() }
    }

    /// Makes each event nudge these tasks, so that they need not poll the state.
    pub(crate) fn notify(&self, listeners: Vec<Nudge>) {
        self.listeners.get_or_init(|| listeners);
    }

    /// Tells those tasks that the state or its source has changed.
    pub(crate) fn nudge_listeners(&self) {
        self.listeners.get().into_iter().flatten().for_each(Nudge::send);
    }

    pub(crate) fn driver(&self) -> &Driver {
        &self.driver
    }

    /// The last published state. Do not hold it during I/O: a node resumes after a rollback only
    /// once all states with that rollback have been dropped.
    pub(crate) fn get(&self) -> Arc<TargetState> {
        self.published.load_full()
    }

    /// The present time, on the clocks of the state.
    pub(crate) fn now(&self) -> ClockTimes {
        clock_times(self.began)
    }

    /// Waits until the event has been applied, and returns the state right after it.
    pub(crate) fn report(&self, event: impl Into<TargetEvent>) -> Arc<TargetState> {
        let (state, (reply, applied)) = (Arc::clone(&self.published), oneshot::channel());
        let at = self.now().monotonic;
        self.driver.send(Message::Event { state, event: event.into(), at, reply });
        let state = applied.recv().expect("a panic of the driver ends the process");
        self.nudge_listeners();
        state
    }
}

fn clock_times(began: Instant) -> ClockTimes {
    ClockTimes { monotonic: os::since(began), wall: os::unix_milliseconds() }
}
