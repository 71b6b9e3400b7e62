//! The task that runs a pure core (see `recovery::core`).
//!
//! It passes the requests in the core's [`Mailbox`] on as events, lets a [`Performer`] run the jobs
//! that the core asks for, and delivers the replies.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use super::clock_times;
use super::mailbox::{Envelope, Mailbox};
use super::pool::Task;
use crate::common::os;
use crate::recovery::core::timetable::ClockTimes;
use crate::recovery::core::{Action, Core, Event, RequestId};

/// A nudge begins a round after this pause, so that a series of events causes only one.
const NUDGE_PAUSE: Duration = Duration::from_millis(10);

/// Does the I/O for a core.
pub(crate) trait Performer {
    type Core: Core;

    /// Gathers the facts for the core's next decision. This never waits for the target.
    fn facts(&self, now: ClockTimes) -> <Self::Core as Core>::Facts;

    fn perform(&mut self, job: <Self::Core as Core>::Job) -> <Self::Core as Core>::Outcome;

    /// Runs after the last job.
    fn finish(&mut self) {}
}

type Request<P> = <<P as Performer>::Core as Core>::Request;
type Answer<P> = <<P as Performer>::Core as Core>::Answer;

pub(crate) struct CoreRunner<P: Performer> {
    core: P::Core,
    pub(crate) performer: P,
    began: Instant,
    /// When the core's `Sleep` ends.
    wake_at: Instant,
    requests: Mailbox<Request<P>, Answer<P>>,
    replies: BTreeMap<RequestId, oneshot::Sender<Answer<P>>>,
    last_id: RequestId,
}

impl<P: Performer> Task for CoreRunner<P> {
    fn turn(&mut self, is_stopped: &dyn Fn() -> bool) -> Duration {
        // A stream of requests must not postpone the timer.
        if Instant::now() >= self.wake_at {
            self.requests.nudge().take();
            let pause = self.advance(Event::Timer, is_stopped).unwrap_or_default();
            self.wake_at = Instant::now() + pause;
        } else if let Some(request) = self.requests.next() {
            let event = self.register(request);
            let pause = self.advance(event, is_stopped).unwrap_or_default();
            self.wake_at = self.wake_at.min(Instant::now() + pause);
        }
        if self.requests.nudge().take() {
            self.wake_at = self.wake_at.min(Instant::now() + NUDGE_PAUSE);
        }
        if self.requests.is_backed_up() {
            return Duration::ZERO;
        }
        self.wake_at.saturating_duration_since(Instant::now())
    }

    fn finish(&mut self) {
        self.performer.finish();
    }
}

impl<P: Performer> CoreRunner<P> {
    /// `new_core` receives the time of the start.
    pub(crate) fn new(
        performer: P,
        requests: Mailbox<Request<P>, Answer<P>>,
        new_core: impl FnOnce(&P, ClockTimes) -> P::Core,
    ) -> Self {
        let (began, wake_at) = (os::now(), Instant::now());
        let core = new_core(&performer, clock_times(began));
        Self { core, performer, began, wake_at, requests, replies: BTreeMap::new(), last_id: 0 }
    }

    /// Runs a round, and serves the waiting requests. For simulations, which use no workers.
    #[cfg(test)]
    pub(crate) fn tick(&mut self) {
        self.advance(Event::Timer, &|| false);
        while let Some(request) = self.requests.next() {
            let event = self.register(request);
            self.advance(event, &|| false);
        }
    }

    /// Handles an event and all that follows from it. Returns the pause that the core then asks
    /// for, or `None` if the task was stopped.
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
                let now = clock_times(self.began);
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
            while let Some(request) = self.requests.next() {
                events.push_back(self.register(request));
            }
            events.append(&mut self.withdrawals());
            events.push_back(Event::Finished(outcome));
        }
    }

    fn register(&mut self, (request, reply): Envelope<Request<P>, Answer<P>>) -> Event<P::Core> {
        self.last_id += 1;
        self.replies.insert(self.last_id, reply);
        Event::Request(self.last_id, request)
    }

    fn withdrawals(&mut self) -> VecDeque<Event<P::Core>> {
        let closed = self.replies.extract_if(.., |_, reply| reply.is_closed());
        closed.map(|(id, _)| Event::Withdrawn(id)).collect()
    }
}
