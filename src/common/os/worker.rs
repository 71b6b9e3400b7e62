//! Background threads whose lifetime is tied to a handle.
//!
//! * `Worker` runs a loop that sleeps between rounds, and can be woken or stopped.
//! * `BackgroundQueue` runs slow tasks one after another on a single thread.
//! * `Gate` lets threads wait until another thread has finished a step.

use std::io;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Select, Sender, bounded, unbounded};

/// The handle of a background thread. Dropping it stops the thread.
#[derive(Debug)]
pub(crate) struct Worker<T = ()> {
    name: &'static str,
    /// How long stopping waits for the thread to finish.
    wait_max: Duration,
    wake: Option<Sender<()>>,
    /// Disconnects when the thread ends. Nothing is ever sent.
    ended: Receiver<()>,
    thread: Option<JoinHandle<T>>,
}

/// The worker thread's end of the control channel. A message wakes the thread, and closing the
/// channel stops it.
pub(crate) struct Sleeper(pub(crate) Receiver<()>);

impl Sleeper {
    /// Sleeps for at most `time`. Returns false immediately if the thread must stop.
    pub(crate) fn sleep(&self, time: Duration) -> bool {
        self.0.recv_timeout(time) != Err(RecvTimeoutError::Disconnected)
    }
}

impl<T: Send + 'static> Worker<T> {
    /// Starts the thread. Stopping waits up to `wait_max` for it to finish, and then abandons it.
    pub(crate) fn spawn(
        name: &'static str,
        wait_max: Duration,
        work: impl FnOnce(&Sleeper) -> T + Send + 'static,
    ) -> io::Result<Self> {
        let ((wake, woken), (running, ended)) = (bounded(1), bounded(0));
        let thread = super::spawn(name, move || {
            let _running = running;
            work(&Sleeper(woken))
        })?;
        Ok(Self { name, wait_max, wake: Some(wake), ended, thread: Some(thread) })
    }
}

impl<T> Worker<T> {
    /// Ends the current or the next sleep early.
    pub(crate) fn wake(&self) {
        if let Some(wake) = &self.wake {
            wake.try_send(()).ok();
        }
    }

    /// Asks the thread to stop, without waiting for it.
    pub(crate) fn begin_stop(&mut self) {
        self.wake = None;
    }

    /// Stops the thread and returns its result. Returns `None` if the thread does not finish in
    /// time, or if an earlier call has taken the result.
    pub(crate) fn stop(&mut self) -> Option<thread::Result<T>> {
        self.begin_stop();
        let has_ended = self.ended.recv_timeout(self.wait_max) != Err(RecvTimeoutError::Timeout);
        if has_ended { self.thread.take().map(JoinHandle::join) } else { None }
    }
}

impl<T> Drop for Worker<T> {
    fn drop(&mut self) {
        if let Some(Err(_)) = self.stop() {
            log::error!("the {} thread had panicked", self.name);
        }
    }
}

/// Lets threads wait until another one has finished a step.
#[derive(Clone)]
pub(crate) struct Gate(Receiver<()>);

/// Dropping this key opens its [`Gate`].
pub(crate) struct GateKey {
    _sender: Sender<()>,
}

impl Gate {
    pub(crate) fn closed() -> (GateKey, Self) {
        let (sender, receiver) = bounded(0);
        (GateKey { _sender: sender }, Self(receiver))
    }

    pub(crate) fn wait(&self) {
        self.0.recv().ok();
    }
}

type BoxedTask = Box<dyn FnOnce() + Send>;

/// A thread that runs slow tasks for its owner, one after another. The thread starts with the first
/// task, and ends after this handle is dropped.
#[derive(Debug, Default)]
pub(crate) struct BackgroundQueue(Option<Sender<BoxedTask>>);

/// The pending result of one task. Dropping it waits for the task to finish.
#[derive(Debug)]
pub(crate) struct BackgroundTask<T>(Receiver<T>);

impl BackgroundQueue {
    /// Queues a task. If no thread can be started, or in a single-threaded simulation, the task
    /// runs immediately on the calling thread.
    pub(crate) fn start<T: Send + 'static>(
        &mut self,
        name: &'static str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> BackgroundTask<T> {
        if self.0.is_none() && !super::patience(Duration::MAX).is_zero() {
            let (queue, queued) = unbounded::<BoxedTask>();
            let thread = super::spawn(name, move || queued.iter().for_each(|work| work()));
            self.0 = thread.is_ok().then_some(queue);
        }
        let (finish, result) = bounded(1);
        let work: BoxedTask = Box::new(move || drop(finish.send(work())));
        match &self.0 {
            Some(queue) => queue.send(work).unwrap_or_else(|unsent| unsent.0()),
            None => work(),
        }
        BackgroundTask(result)
    }
}

impl<T> BackgroundTask<T> {
    /// Waits up to `wait_max` for the task to finish, and returns whether it has finished.
    pub(crate) fn ends_within(&self, wait_max: Duration) -> bool {
        let mut waiting = Select::new();
        waiting.recv(&self.0);
        waiting.try_ready().is_ok()
            || (!wait_max.is_zero() && waiting.ready_timeout(wait_max).is_ok())
    }

    /// Waits for the task and returns its result.
    ///
    /// # Panics
    ///
    /// If the task has panicked.
    pub(crate) fn wait(self) -> T {
        self.0.recv().expect("the work beside this thread has no defect")
    }
}

impl<T> Drop for BackgroundTask<T> {
    fn drop(&mut self) {
        drop(self.0.recv());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wake_ends_one_sleep_and_a_stop_ends_all() {
        let work = |sleeper: &Sleeper| [(); 3].map(|()| sleeper.sleep(Duration::MAX));
        let mut worker = Worker::spawn("test", Duration::MAX, work).unwrap();
        worker.wake();
        assert_eq!(worker.stop().unwrap().unwrap(), [true, false, false]);
        assert!(worker.stop().is_none());
    }

    #[test]
    fn a_thread_that_hangs_is_left_behind() {
        let (_release, released) = bounded::<()>(0);
        let mut worker = Worker::spawn("test", Duration::ZERO, move |_| released.recv()).unwrap();
        assert!(worker.stop().is_none());
    }
}
