//! The pool of threads that serve HTTP connections, one connection at a time. Threads start on
//! demand and exit when they have been idle for a while.
//!
//! The accept thread passes each connection to an idle thread that no other connection has claimed,
//! or else to a new thread. A connection is queued behind others only when the pool has reached its
//! thread limit.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError};

use super::counters::{Count, Tally};
use super::limits::{STACK_BYTES, THREAD_IDLE, THREADS_GUARANTEED};
use super::registry::ClientSocket;
use super::reply::CachedHead;
use crate::common::{memory, os};

/// The number of threads in all pools of this process. `TOTAL_THREADS_MAX` limits it.
static TOTAL_THREADS: AtomicUsize = AtomicUsize::new(0);
static TOTAL_THREADS_MAX: OnceLock<usize> = OnceLock::new();

/// Limits the threads of all listeners together, because their stacks share the address space with
/// the heap. A connection without a thread only gets a 503, whereas a failed allocation would end
/// the process.
pub(crate) fn limit_threads(max: usize) {
    TOTAL_THREADS_MAX.get_or_init(|| max);
}

/// The function that serves a connection, with its thread's last response head. It must not panic.
pub(super) type ServeFn = Box<dyn Fn(Arc<ClientSocket>, &mut CachedHead) + Send + Sync>;

/// A bounded set of threads.
pub(super) struct ThreadPool {
    name: String,
    threads_max: usize,
    work: ServeFn,
    tally: Arc<Tally>,
    state: Mutex<ThreadPoolState>,
    wake: Condvar,
}

#[derive(Default)]
struct ThreadPoolState {
    /// Connections waiting for a thread, bounded by the connection limit.
    queue: VecDeque<Arc<ClientSocket>>,
    /// Threads that wait for a connection.
    waiting: usize,
    threads: usize,
    /// Threads spawned so far, used to name the next one.
    spawned: u64,
    is_closed: bool,
}

impl ThreadPool {
    /// Creates an empty pool whose threads will be named `name-0`, `name-1` and so on.
    pub(super) fn new(
        name: &str,
        threads_max: usize,
        tally: Arc<Tally>,
        work: ServeFn,
    ) -> Arc<Self> {
        let (state, wake) = (Mutex::default(), Condvar::new());
        Arc::new(Self { name: name.to_owned(), threads_max, work, tally, state, wake })
    }

    /// Passes a connection to a thread. Returns the connection as the error if no thread can be
    /// started.
    pub(super) fn serve(
        self: &Arc<Self>,
        socket: Arc<ClientSocket>,
    ) -> Result<(), Arc<ClientSocket>> {
        let mut state = os::lock(&self.state);
        if state.queue.len() < state.waiting || state.threads >= self.threads_max {
            state.queue.push_back(socket);
            self.wake.notify_one();
            return Ok(());
        }
        let total = TOTAL_THREADS.load(Ordering::Relaxed);
        if state.threads >= THREADS_GUARANTEED
            && TOTAL_THREADS_MAX.get().is_some_and(|max| total >= *max)
        {
            return Err(socket);
        }
        state.queue.push_back(Arc::clone(&socket));
        let pool = Arc::clone(self);
        let name = format!("{}-{}", self.name, state.spawned);
        if let Err(error) = os::spawn_with_stack(&name, STACK_BYTES, move || pool.run()) {
            log::warn!("cannot start thread {name}: {error}");
            state.queue.pop_back();
            return Err(socket);
        }
        state.spawned += 1;
        state.threads += 1;
        TOTAL_THREADS.fetch_add(1, Ordering::Relaxed);
        self.tally.increment(Count::Threads);
        Ok(())
    }

    /// Makes each thread exit as soon as it is idle.
    pub(super) fn close(&self) {
        os::lock(&self.state).is_closed = true;
        self.wake.notify_all();
    }

    fn run(&self) {
        let _memory = memory::claim_connection();
        // Otherwise each request and each result would interrupt the writer, or the thread that
        // wakes the other callers of the same entry.
        os::wake_without_preempting();
        let mut last_head = CachedHead::default();
        while let Some(socket) = self.next() {
            (self.work)(socket, &mut last_head);
        }
        TOTAL_THREADS.fetch_sub(1, Ordering::Relaxed);
        self.tally.decrement(Count::Threads);
    }

    /// The next connection to serve; `None` when the thread is no longer needed.
    fn next(&self) -> Option<Arc<ClientSocket>> {
        let mut state = os::lock(&self.state);
        state.waiting += 1;
        let is_idle = |state: &mut ThreadPoolState| state.queue.is_empty() && !state.is_closed;
        let woken = self.wake.wait_timeout_while(state, THREAD_IDLE, is_idle);
        let (mut state, _) = woken.unwrap_or_else(PoisonError::into_inner);
        state.waiting -= 1;
        state.threads -= usize::from(state.queue.is_empty());
        state.queue.pop_front()
    }
}
