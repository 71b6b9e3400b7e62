//! Connects a pure core (see `recovery::core`) with the clock, with other threads and with I/O.
//!
//! Other threads reach a core only through its [`Mailbox`]. The driver passes their requests on as
//! events, lets a [`Performer`] run the jobs that the core asks for, and delivers the replies.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, TryRecvError, never, select, unbounded};

use super::core::timetable::ClockTimes;
use super::core::{Action, Core, Event, RequestId};
use crate::common::os::{self, Sleeper};

/// How often a thread that waits for a reply checks whether it should keep waiting.
pub(crate) const POLL_EVERY: Duration = Duration::from_millis(50);

/// Does the I/O for a core.
pub(crate) trait Performer {
    type Core: Core;

    /// Gathers the facts for the core's next decision. This never waits for the target.
    fn facts(&self, now: ClockTimes) -> <Self::Core as Core>::Facts;

    fn perform(&mut self, job: <Self::Core as Core>::Job) -> <Self::Core as Core>::Outcome;
}

type Envelope<C> = (<C as Core>::Request, oneshot::Sender<<C as Core>::Answer>);

/// The requests for one core. They wait here until its driver runs, and clones share them.
pub(crate) struct Mailbox<C: Core> {
    sender: Sender<Envelope<C>>,
    receiver: Receiver<Envelope<C>>,
}

/// A reply that is yet to come. Dropping it withdraws the request.
pub(crate) struct PendingReply<A>(oneshot::Receiver<A>);

pub(crate) struct Driver<P: Performer> {
    core: P::Core,
    pub(crate) performer: P,
    began: Instant,
    requests: Receiver<Envelope<P::Core>>,
    replies: BTreeMap<RequestId, oneshot::Sender<<P::Core as Core>::Answer>>,
    last_id: RequestId,
}

impl<C: Core> Default for Mailbox<C> {
    fn default() -> Self {
        let (sender, receiver) = unbounded();
        Self { sender, receiver }
    }
}

impl<C: Core> Clone for Mailbox<C> {
    fn clone(&self) -> Self {
        Self { sender: self.sender.clone(), receiver: self.receiver.clone() }
    }
}

impl<C: Core> Mailbox<C> {
    pub(crate) fn send(&self, request: C::Request) -> PendingReply<C::Answer> {
        let (reply, pending) = oneshot::channel();
        // This cannot fail, because the mailbox holds the other end too.
        self.sender.send((request, reply)).ok();
        PendingReply(pending)
    }

    /// Whether requests are waiting for a job to end, which may hang.
    pub(crate) fn is_backed_up(&self) -> bool {
        !self.sender.is_empty()
    }
}

impl<A> PendingReply<A> {
    /// Returns `None` once `keep_waiting` returns false. The end of the driver does not end the wait,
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

impl<P: Performer> Driver<P> {
    /// `new_core` receives the time of the start.
    pub(crate) fn new(
        performer: P,
        mailbox: &Mailbox<P::Core>,
        new_core: impl FnOnce(&P, ClockTimes) -> P::Core,
    ) -> Self {
        let began = os::now();
        let (core, requests) = (new_core(&performer, now(began)), mailbox.receiver.clone());
        Self { core, performer, began, requests, replies: BTreeMap::new(), last_id: 0 }
    }

    /// Drives the core until `sleeper` is told to stop, which it notices between two jobs.
    pub(crate) fn run(&mut self, sleeper: &Sleeper) {
        let is_stopped = || sleeper.0.try_recv() == Err(TryRecvError::Disconnected);
        let (mut event, mut wake_at) = (Event::Timer, None::<Instant>);
        while let Some(pause) = self.advance(event, &is_stopped) {
            // A stream of requests must not postpone the timer.
            let deadline = wake_at.into_iter().fold(Instant::now() + pause, Instant::min);
            let left = deadline.saturating_duration_since(Instant::now());
            let requests = if left.is_zero() { never() } else { self.requests.clone() };
            (event, wake_at) = select! {
                recv(requests) -> request => match request {
                    Ok(request) => (self.register(request), Some(deadline)),
                    Err(_) => return,
                },
                recv(sleeper.0) -> _ => return,
                default(left) => (Event::Timer, None),
            };
        }
    }

    /// Runs a round, and serves the waiting requests. For simulations, which have no threads.
    #[cfg(test)]
    pub(crate) fn tick(&mut self) {
        self.advance(Event::Timer, &|| false);
        while let Ok(request) = self.requests.try_recv() {
            let event = self.register(request);
            self.advance(event, &|| false);
        }
    }

    /// Handles an event and all that follows from it. Returns the pause that the core then asks
    /// for, or `None` if the driver was stopped.
    fn advance(
        &mut self,
        event: Event<P::Core>,
        is_stopped: &dyn Fn() -> bool,
    ) -> Option<Duration> {
        let (mut events, mut pause) = (self.withdrawals(), Duration::ZERO);
        // The event may be a request that is withdrawn already.
        events.push_front(event);
        let mut job = None;
        loop {
            while let Some(event) = events.pop_front() {
                let now = now(self.began);
                for action in self.core.step(event, &self.performer.facts(now), now) {
                    match action {
                        Action::Run(next) => job = Some(next),
                        Action::Sleep(time) => pause = time,
                        Action::Reply(id, answer) => {
                            drop(self.replies.remove(&id).map(|reply| reply.send(answer)));
                        }
                    }
                }
            }
            let Some(job) = job.take() else { return Some(pause) };
            if is_stopped() {
                return None;
            }
            let outcome = self.performer.perform(job);
            // The core learns of these first, so that it can serve alike requests together.
            while let Ok(request) = self.requests.try_recv() {
                events.push_back(self.register(request));
            }
            events.append(&mut self.withdrawals());
            events.push_back(Event::Finished(outcome));
        }
    }

    fn register(&mut self, (request, reply): Envelope<P::Core>) -> Event<P::Core> {
        self.last_id += 1;
        self.replies.insert(self.last_id, reply);
        Event::Request(self.last_id, request)
    }

    fn withdrawals(&mut self) -> VecDeque<Event<P::Core>> {
        let closed = self.replies.extract_if(.., |_, reply| reply.is_closed());
        closed.map(|(id, _)| Event::Withdrawn(id)).collect()
    }
}

fn now(began: Instant) -> ClockTimes {
    ClockTimes { monotonic: os::since(began), wall: os::unix_milliseconds() }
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
