//! Lets a node that is shutting down flush its queue of acknowledged writes, by killing any
//! long-running work that blocks them.
//!
//! The node must do this itself, because its listener is already closed and an operator can no
//! longer send `/kill`.

use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::RecvTimeoutError;

use crate::common::os;
use crate::engine::running::{KillCause, QUEUED};
use crate::node::WorkControl;

/// Work that blocks writes for this long is killed. No ordinary write takes as long, even on a slow
/// SD card.
const BLOCKING_MAX: Duration = Duration::from_secs(5);
const POLL_EVERY: Duration = Duration::from_millis(100);

/// Runs `flush`, and meanwhile kills any work that keeps the queued writes waiting. The queued
/// writes have been acknowledged, whereas the shutdown would end the other work anyway.
pub(crate) fn kill_blockers_during<T>(work: Arc<WorkControl>, flush: impl FnOnce() -> T) -> T {
    let (_flushing, ended) = crossbeam_channel::bounded::<()>(0);
    let watch = move || {
        while ended.recv_timeout(POLL_EVERY) == Err(RecvTimeoutError::Timeout) {
            let Some(blocker) = work.running().blocker() else { continue };
            let is_queued = blocker.work.facts().detail == QUEUED;
            if !is_queued && blocker.time >= BLOCKING_MAX && blocker.work.is_open() {
                log::warn!("{}, and is rolled back for the stop", blocker.text());
                work.kill(&blocker.work, KillCause::Shutdown);
            }
        }
    };
    if let Err(error) = os::spawn("stopping", watch) {
        log::warn!("a long write may delay the stop: {error}");
    }
    flush()
}
