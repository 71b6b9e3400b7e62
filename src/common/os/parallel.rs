//! Runs independent jobs on several threads, and hands their results over in order.

use std::collections::BTreeMap;
use std::io;
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread::{self, Builder};
use std::time::Duration;

/// Runs `here` on this thread and `helper` on a thread called `name`, and returns both results. If
/// no thread can be started, or in a single-threaded simulation, `helper` runs after `here`.
pub(crate) fn join<A, B: Send>(
    name: &str,
    here: impl FnOnce() -> A,
    helper: impl Fn() -> B + Sync,
) -> (A, B) {
    thread::scope(|scope| {
        let spawn = || Builder::new().name(name.to_owned()).spawn_scoped(scope, &helper).ok();
        let running = if super::patience(Duration::MAX).is_zero() { None } else { spawn() };
        let first = here();
        match running {
            Some(running) => (first, running.join().unwrap_or_else(|panic| resume_unwind(panic))),
            None => (first, helper()),
        }
    })
}

/// Calls `work` for all `items` on up to `threads` threads. The calling thread passes each result to
/// `consume`, in the order of the items. An error of `consume` skips the items that have not begun.
pub(crate) fn for_each_parallel<I: Sync, R: Send, E: From<io::Error>>(
    items: &[I],
    threads: usize,
    work: impl Fn(&I) -> R + Sync,
    mut consume: impl FnMut(&I, R) -> Result<(), E>,
) -> Result<(), E> {
    let (next, work) = (&AtomicUsize::new(0), &work);
    thread::scope(|scope| {
        let (sender, results) = mpsc::sync_channel(threads);
        for _ in 0..threads.min(items.len()) {
            let sender = sender.clone();
            let run = move || -> Option<()> {
                loop {
                    let position = next.fetch_add(1, Ordering::Relaxed);
                    sender.send((position, work(items.get(position)?))).ok()?;
                }
            };
            Builder::new().name("parallel".to_owned()).spawn_scoped(scope, run)?;
        }
        drop(sender);
        let (mut waiting, mut consumed) = (BTreeMap::new(), 0);
        for (position, result) in results {
            waiting.insert(position, result);
            while let Some(result) = waiting.remove(&consumed) {
                consume(&items[consumed], result)?;
                consumed += 1;
            }
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joined_jobs_run_at_the_same_time() {
        let (sender, receiver) = crossbeam_channel::bounded(0);
        let here = || receiver.recv_timeout(Duration::from_mins(3));
        let helper = || sender.send_timeout(7, Duration::from_mins(3)).is_ok();
        assert_eq!(join("test", here, helper), (Ok(7), true));
    }
}
