//! Runs independent jobs on several threads, and hands their results over in order.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread::{self, Builder};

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
