//! Carries requests to a task, and its replies back.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, unbounded};

use super::Driver;
use super::pool::{Task, TaskHandle, TaskId};

/// How often a thread that waits for a reply checks whether it should keep waiting.
pub(crate) const POLL_EVERY: Duration = Duration::from_millis(50);

pub(crate) type Envelope<R, A> = (R, oneshot::Sender<A>);

/// The requests for one task. They wait here until it runs, and clones share them.
pub(crate) struct Mailbox<R, A> {
    sender: Sender<Envelope<R, A>>,
    receiver: Receiver<Envelope<R, A>>,
    nudge: Nudge,
}

/// Tells a task to look at its facts again. Nudges that it has not taken yet count as one.
#[derive(Clone)]
pub(crate) struct Nudge {
    driver: Driver,
    task: TaskId,
    is_pending: Arc<AtomicBool>,
}

/// A reply that is yet to come. Dropping it withdraws the request.
pub(crate) struct PendingReply<A>(oneshot::Receiver<A>);

impl<R, A> Clone for Mailbox<R, A> {
    fn clone(&self) -> Self {
        let Self { sender, receiver, nudge } = self;
        Self { sender: sender.clone(), receiver: receiver.clone(), nudge: nudge.clone() }
    }
}

impl Nudge {
    pub(crate) fn send(&self) {
        if !self.is_pending.swap(true, Ordering::AcqRel) {
            self.driver.wake(self.task);
        }
    }

    /// Returns whether one has been sent since the last call.
    pub(crate) fn take(&self) -> bool {
        self.is_pending.swap(false, Ordering::AcqRel)
    }
}

impl<R, A> Mailbox<R, A> {
    pub(crate) fn new(driver: &Driver) -> Self {
        let (sender, receiver) = unbounded();
        let (driver, task, is_pending) = (driver.clone(), TaskId::unused(), Arc::default());
        Self { sender, receiver, nudge: Nudge { driver, task, is_pending } }
    }

    pub(crate) fn nudge(&self) -> &Nudge {
        &self.nudge
    }

    /// Starts the task that reads this mailbox. `prepare` runs on a worker, so it may wait for a
    /// target. A stop waits up to `wait_max` for the task to end, and then abandons it.
    pub(crate) fn start_task<T: Task + Send + 'static>(
        &self,
        wait_max: Duration,
        prepare: impl FnOnce() -> T + Send + 'static,
    ) -> TaskHandle {
        let Nudge { driver, task, .. } = &self.nudge;
        TaskHandle::start(driver, *task, wait_max, Box::new(|| Box::new(prepare())))
    }

    pub(crate) fn send(&self, request: R) -> PendingReply<A> {
        let (reply, pending) = oneshot::channel();
        // This cannot fail, because the mailbox holds the other end too.
        self.sender.send((request, reply)).ok();
        self.nudge.driver.wake(self.nudge.task);
        PendingReply(pending)
    }

    /// Takes the oldest request.
    pub(crate) fn next(&self) -> Option<Envelope<R, A>> {
        self.receiver.try_recv().ok()
    }

    /// Whether requests are waiting for a job to end, which may hang.
    pub(crate) fn is_backed_up(&self) -> bool {
        !self.sender.is_empty()
    }
}

impl<A> PendingReply<A> {
    /// Returns `None` once `keep_waiting` returns false. The end of the task does not end the wait,
    /// because only the caller can learn whether a reload or a shutdown was the cause.
    pub(crate) fn wait(&self, keep_waiting: &dyn Fn() -> bool) -> Option<A> {
        loop {
            match self.0.recv_timeout(POLL_EVERY) {
                Ok(answer) => return Some(answer),
                Err(oneshot::RecvTimeoutError::Timeout) => {}
                Err(oneshot::RecvTimeoutError::Disconnected) => std::thread::sleep(POLL_EVERY),
            }
            if !keep_waiting() {
                return None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn only_the_caller_ends_the_wait_for_a_dropped_reply() {
        let (pending, polls) = (PendingReply::<()>(oneshot::channel().1), Cell::new(0));
        assert_eq!(pending.wait(&|| polls.replace(polls.get() + 1) < 2), None);
        assert_eq!(polls.get(), 3);
    }
}
