//! The operation (`RunningWork`) that the current thread is performing.
//!
//! It is a thread-local because SQLite's progress handler and its allocator (`xMalloc`, while it
//! waits for memory) must notice a kill, and neither receives an argument from the request.

use std::cell::RefCell;
use std::io::{self, Read};
use std::sync::Arc;

use super::work::{RunningWork, WorkPhase};
use crate::common::util::streams;

/// `None` represents the node's own SQL, which cannot be killed.
pub(crate) type CurrentWork = Option<Arc<RunningWork>>;

thread_local! {
    static CURRENT: RefCell<CurrentWork> = const { RefCell::new(None) };
}

pub(crate) fn current() -> CurrentWork {
    CURRENT.with_borrow(Clone::clone)
}

pub(crate) fn set_current(work: CurrentWork) {
    CURRENT.set(work);
}

pub(crate) fn with_current<T>(read: impl FnOnce(&RunningWork) -> T) -> Option<T> {
    CURRENT.with_borrow(|work| work.as_deref().map(read))
}

/// Switches the writer thread to another request, and updates the phases of the old and new work.
pub(crate) fn write_for(work: CurrentWork) {
    let change = |from, to| {
        with_current(|work| {
            let mut facts = work.facts();
            if facts.phase == from {
                facts.phase = to;
            }
        });
    };
    change(WorkPhase::Writing, WorkPhase::Waiting);
    set_current(work);
    change(WorkPhase::Waiting, WorkPhase::Writing);
}

pub(crate) fn is_killed() -> bool {
    with_current(RunningWork::is_killed) == Some(true)
}

/// Whether this thread's work is killed or interrupted.
pub(crate) fn must_stop() -> bool {
    with_current(RunningWork::must_stop) == Some(true)
}

/// The error for the client, if this thread's work is killed.
pub(crate) fn refusal() -> Option<String> {
    with_current(RunningWork::refusal).flatten()
}

/// Returns a check, callable from any thread, that is true until this thread's work is killed.
pub(crate) fn not_killed_check() -> impl Fn() -> bool + Send + Sync {
    let work = current();
    move || !work.as_ref().is_some_and(|work| work.is_killed())
}

/// Wraps an upload so that reading it fails once this thread's work is killed.
pub(crate) fn receiving(upload: &mut dyn Read) -> impl Read {
    streams::from_fn(move |buffer| {
        with_current(|work| work.facts().phase = WorkPhase::Receiving);
        let read =
            refusal().map_or_else(|| upload.read(buffer), |text| Err(io::Error::other(text)));
        with_current(|work| work.facts().phase = WorkPhase::Running);
        read
    })
}
