//! Thread-local state that relates the current request to the undo log, the node's record of old
//! page versions for time travel and reverts.
//!
//! When disk space is low, a write may trim the undo log, and the undo log may be unable to keep
//! the write itself. The caller of `run` specifies whether trimming is allowed (`TRIMMING`), and
//! learns afterwards whether a write was not kept (`HAS_LOSS`).
//!
//! Thread-locals work because every write is submitted and awaited on its caller's thread. No route
//! can therefore miss the policy or the result.

use std::cell::Cell;
use std::sync::atomic::Ordering;

use super::requests::{Answer, ProposeError};
use super::shared::SharedState;
use crate::common::os::UndoTrimming;

thread_local! {
    static TRIMMING: Cell<UndoTrimming> = const { Cell::new(UndoTrimming::MayShorten) };
    static HAS_LOSS: Cell<bool> = const { Cell::new(false) };
    static HAS_SHRUNK: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work` under the given policy. Returns its result, and whether it made a write that the
/// undo log could not keep.
pub(crate) fn run<T>(policy: UndoTrimming, work: impl FnOnce() -> T) -> (T, bool) {
    let (outer_policy, outer_loss) = (TRIMMING.replace(policy), HAS_LOSS.replace(false));
    let result = work();
    TRIMMING.set(outer_policy);
    (result, HAS_LOSS.replace(outer_loss))
}

/// Returns the policy of the request that runs on this thread.
pub(super) fn undo_use() -> UndoTrimming {
    TRIMMING.get()
}

/// Records that the undo log could not keep a write of the current request.
pub(crate) fn record_loss() {
    HAS_LOSS.set(true);
}

/// Whether, since the last call, a write on this thread has shrunk the database and thereby moved a
/// large part of it into the undo log.
pub(crate) fn take_shrunk() -> bool {
    HAS_SHRUNK.take()
}

/// Returns the result of a write unchanged. Records for this thread whether the undo log could not
/// keep the write, and whether the write shrank the database substantially.
pub(super) fn record_result(
    shared: &SharedState,
    result: Result<Answer, ProposeError>,
) -> Result<Answer, ProposeError> {
    let unkept = 1..=shared.writer.last_unrecorded.load(Ordering::Acquire);
    if result.as_ref().is_ok_and(|answer| unkept.contains(&answer.index)) {
        record_loss();
    }
    let shrunk = shared.writer.last_shrunk.load(Ordering::Acquire);
    if shrunk > 0 && result.as_ref().is_ok_and(|answer| answer.index == shrunk) {
        HAS_SHRUNK.set(true);
    }
    result
}
