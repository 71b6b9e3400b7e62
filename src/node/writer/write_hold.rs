//! Enforces a write hold, with which a revert keeps other writes waiting. The database then does
//! not change between the revert's analysis and its SQL script. `WriteHolds::begin` requests the
//! hold.

use super::Writer;
use crate::node::proposals::{WriteJob, WriterRequest};

impl Writer {
    /// Whether a hold prevents all queued requests from running. A request that is exempt from the
    /// hold is moved to the front of the queue. No transaction may be open.
    pub(super) fn holds_writes(&mut self) -> bool {
        let is_quiet = self.write_hold.is_some() && self.is_idle() && self.is_ready_to_run();
        let Some(hold) = &self.write_hold else { return false };
        if is_quiet {
            hold.begun.try_send(()).ok();
        }
        let mut saver = self.saver();
        saver.drop_old_barriers();
        let position = saver.requests.iter().position(is_exempt);
        let Some(request) = position.and_then(|position| saver.requests.remove(position)) else {
            return true;
        };
        saver.requests.push_front(request);
        false
    }
}

/// Whether a request is exempt from the hold. Besides the revert's own script, that applies to
/// locks and settings, because they are not rows and a lock could expire while it waited. Each such
/// request runs alone.
fn is_exempt(WriterRequest { job, options, .. }: &WriterRequest) -> bool {
    match job {
        WriteJob::Batch(_) => options.is_lock_request,
        WriteJob::Script(_) => options.passes_hold,
        WriteJob::State(_) => true,
        WriteJob::Call(_) => false,
    }
}
