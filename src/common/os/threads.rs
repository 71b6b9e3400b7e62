//! Helpers for threads: spawning them with names, lowering their priority, sampling their
//! scheduling state, and locking mutexes without poisoning.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::{Builder, JoinHandle};

use super::process::die;

/// The highest nice value.
const LOWEST_PRIORITY: i32 = 19;

/// The nice increment at which a thread gets a third of the CPU time of a competing thread.
const YIELDING: i32 = 5;

/// The stack of a thread that runs no SQL. The same size serves the threads that call other nodes.
const SMALL_STACK_BYTES: usize = 512 << 10;

/// Spawns a thread with a name, which debuggers and `top -H` show.
pub fn spawn<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    spawn_boxed(Builder::new(), name, Box::new(work))
}

/// Spawns a named thread that runs no SQL. Its stack is small, because a whole stack counts towards
/// `ulimit -v`, whether it is used or not.
pub(crate) fn spawn_small<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    spawn_with_stack(name, SMALL_STACK_BYTES, work)
}

/// Spawns a named thread with the given stack size, for threads that exist in large numbers.
pub fn spawn_with_stack<T: Send + 'static>(
    name: &str,
    stack_bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    spawn_boxed(Builder::new().stack_size(stack_bytes), name, Box::new(work))
}

/// Boxing the closure means that the code to start a thread is compiled once per result type and
/// not once per closure.
fn spawn_boxed<T: Send + 'static>(
    builder: Builder,
    name: &str,
    work: Box<dyn FnOnce() -> T + Send>,
) -> io::Result<JoinHandle<T>> {
    builder.name(name.to_owned()).spawn(work)
}

/// Spawns a thread that owns state which other threads rely on. A panic in it ends the process,
/// because that state can no longer be trusted.
pub fn spawn_owner(
    name: &'static str,
    stack_bytes: usize,
    work: impl FnOnce() + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    spawn_with_stack(name, stack_bytes, move || {
        if catch_unwind(AssertUnwindSafe(work)).is_err() {
            die(&format!("thread {name} panicked"));
        }
    })
}

/// Locks a mutex, ignoring poisoning. No code panics with a locked value half updated, and a panic
/// in a thread that owns state ends the process (see [`spawn_owner`]).
pub fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Gives the calling thread the lowest CPU priority. Its I/O priority follows (ioprio_set(2)).
pub fn lower_priority() {
    if let Err(error) = rustix::process::setpriority_process(None, LOWEST_PRIORITY) {
        log::warn!("cannot lower the priority of a background thread: {error}");
    }
}

/// Lowers the calling thread's priority moderately, so that it is never starved. This is meant for
/// work that holds a database snapshot.
pub fn yield_priority() {
    // An error is ignored, because the work is correct at any priority.
    rustix::process::nice(YIELDING).ok();
}

/// Makes the calling thread wait for a free core when it wakes, instead of interrupting another
/// thread. Its share of the CPU stays the same. A policy that the operator has chosen is kept.
#[expect(unsafe_code, reason = "rustix has no wrapper (sched(7), SCHED_BATCH)")]
pub(crate) fn wake_without_preempting() {
    // SAFETY: the parameter is a plain struct, for which zeros are valid, and outlives the call. An
    // error is ignored, because the thread works under any policy.
    unsafe {
        if libc::sched_getscheduler(0) == libc::SCHED_OTHER {
            libc::sched_setscheduler(0, libc::SCHED_BATCH, &std::mem::zeroed());
        }
    }
}

/// Makes the calling thread interrupt another one when it wakes, by asking for the shortest time
/// slice. Its share of the CPU stays the same. This needs no privilege, and works since Linux 6.12.
#[expect(unsafe_code, reason = "rustix has no wrapper (sched_setattr(2))")]
pub(crate) fn wake_promptly() {
    const SLICE_NANOSECONDS: u64 = 100_000;
    // SAFETY: the attributes are a plain struct, for which zeros are valid, and outlive the calls.
    // Errors are ignored, because the thread works with any slice.
    unsafe {
        let mut attributes: libc::sched_attr = std::mem::zeroed();
        let bytes = size_of_val(&attributes);
        if libc::syscall(libc::SYS_sched_getattr, 0, &raw mut attributes, bytes, 0) == 0 {
            attributes.sched_runtime = SLICE_NANOSECONDS;
            libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0);
        }
    }
}

/// The kernel's ID of the calling thread; 0 if unavailable.
pub fn thread_id() -> u64 {
    let link = std::fs::read_link("/proc/thread-self").ok();
    let name = link.as_ref().and_then(|path| path.file_name()?.to_str());
    name.and_then(|name| name.parse().ok()).unwrap_or(0)
}

/// A sample of a thread's scheduling state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Activity {
    /// Total CPU time in nanoseconds.
    pub ran: u64,
    /// Whether it is blocked on a lock, channel or join. Disk I/O and sleeping do not count.
    pub waits_for_thread: bool,
}

impl Activity {
    /// Samples the thread with this ID; `None` if `/proc` does not provide the data.
    pub fn of(thread: u64) -> Option<Self> {
        let read =
            |what: &str| std::fs::read_to_string(format!("/proc/self/task/{thread}/{what}")).ok();
        let ran = read("schedstat")?.split_whitespace().next()?.parse().ok()?;
        // This file starts with the number of the current system call, or with "running".
        let call = read("syscall")?;
        let number = call.split_whitespace().next()?.parse::<libc::c_long>();
        Some(Self { ran, waits_for_thread: number == Ok(libc::SYS_futex) })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_the_calling_thread_stops_preempting() {
        let policy = || {
            let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
            stat.rsplit(") ").next().unwrap().split(' ').nth(38).unwrap().parse::<i32>().unwrap()
        };
        let before = policy();
        let changed = spawn("batch", move || (wake_without_preempting(), policy()).1);
        let expected = if before == libc::SCHED_OTHER { libc::SCHED_BATCH } else { before };
        assert_eq!((changed.unwrap().join().unwrap(), policy()), (expected, before));
    }

    #[test]
    fn activity_distinguishes_blocked_and_running_threads() {
        let (id_sender, id_receiver) = mpsc::channel();
        let (release, wait) = mpsc::channel::<()>();
        let thread = spawn("waiting", move || {
            id_sender.send(thread_id()).unwrap();
            wait.recv().ok();
        });
        let id = id_receiver.recv().unwrap();
        assert!(id > 0 && id != thread_id());
        while !Activity::of(id).unwrap().waits_for_thread {
            std::thread::sleep(Duration::from_millis(1));
        }
        assert_eq!(Activity::of(id), Activity::of(id), "it does not run");
        // The current thread is running.
        let before = Activity::of(thread_id()).unwrap();
        assert!(!before.waits_for_thread);
        while Activity::of(thread_id()).unwrap().ran == before.ran {}
        drop(release);
        thread.unwrap().join().unwrap();
    }
}
