//! Tests the pool with real threads, and tasks that the test holds up.

use std::collections::HashSet;
use std::thread::{self, ThreadId};

use crossbeam_channel::bounded;

use super::*;
use crate::recovery::core::state::AttemptEvent;

/// A request is a channel on which the task waits before it replies with its thread.
type Requests = Mailbox<Receiver<()>, ThreadId>;

struct Echo {
    requests: Requests,
    finished: Sender<()>,
}

impl Task for Echo {
    fn turn(&mut self, _: &dyn Fn() -> bool) -> Duration {
        while let Some((hold, reply)) = self.requests.next() {
            assert!(hold.recv().is_err(), "the test wants a panic");
            reply.send(thread::current().id()).ok();
        }
        Duration::MAX
    }

    fn finish(&mut self) {
        self.finished.send(()).ok();
    }
}

fn start(driver: &Driver, wait_max: Duration) -> (Requests, TaskHandle, Receiver<()>) {
    let (requests, (finished, has_finished)) = (Mailbox::new(driver), bounded(1));
    let echo = Echo { requests: requests.clone(), finished };
    let handle = requests.start_task(wait_max, || echo);
    (requests, handle, has_finished)
}

fn ask(requests: &Requests) -> ThreadId {
    let (_, released) = bounded(0);
    requests.send(released).wait(&|| true).unwrap()
}

#[test]
fn many_tasks_share_a_few_threads() {
    let driver = Driver::start().unwrap();
    let tasks = Vec::from_iter((0..200).map(|_| start(&driver, Duration::MAX)));
    tasks.iter().for_each(|(requests, ..)| _ = ask(requests));
    // A stand-in starts if the machine stalls, so only one of the rounds has to be free of them.
    let threads = || tasks.iter().map(|(requests, ..)| ask(requests)).collect::<HashSet<_>>();
    assert!((0..1000).any(|_| threads().len() <= pool::WORKERS));
}

#[test]
fn hanging_tasks_hold_up_neither_another_task_nor_an_event() {
    let (driver, (release, hold)) = (Driver::start().unwrap(), bounded(0));
    let hanging = Vec::from_iter((0..10).map(|_| start(&driver, Duration::MAX)));
    let replies = Vec::from_iter(hanging.iter().map(|(requests, ..)| requests.send(hold.clone())));
    let (healthy, _handle, _) = start(&driver, Duration::MAX);
    ask(&healthy);
    let state = StateHandle::new(&driver, TargetState::default());
    assert_eq!(state.report(AttemptEvent::Failed(String::new())).attempts.failures(), 1);
    assert_eq!(state.get().attempts.failures(), 1);
    drop(release);
    assert!(replies.iter().all(|reply| reply.wait(&|| true).is_some()));
}

#[test]
fn a_stop_waits_for_the_last_step_unless_its_time_is_up() {
    let driver = Driver::start().unwrap();
    let (_, handle, has_finished) = start(&driver, Duration::MAX);
    drop(handle);
    assert_eq!(has_finished.try_recv(), Ok(()));

    let ((requests, handle, has_finished), (release, hold)) =
        (start(&driver, Duration::ZERO), bounded(0));
    let _reply = requests.send(hold);
    while requests.is_backed_up() {
        thread::yield_now();
    }
    drop(handle);
    assert!(has_finished.is_empty());
    drop(release);
    assert_eq!(has_finished.recv(), Ok(()));
}

#[test]
fn a_panic_ends_only_its_own_task() {
    let (driver, (panic, hold)) = (Driver::start().unwrap(), bounded(0));
    let (requests, handle, has_finished) = start(&driver, Duration::MAX);
    let _reply = requests.send(hold);
    panic.send(()).unwrap();
    drop(handle);
    assert!(has_finished.recv().is_err());
    let (healthy, _handle, _) = start(&driver, Duration::MAX);
    ask(&healthy);
}
