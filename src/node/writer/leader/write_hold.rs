//! Enforces a write hold, with which a revert keeps other writes waiting. The database then does
//! not change between the revert's analysis and its SQL script. `WriteHolds::begin` requests the
//! hold.

use crate::node::messages::WriteHoldRequest;
use crate::node::write_request::{WriteKind, WriteRequest};
use crate::node::writer::queue::RequestQueue;

/// Keeps the queued writes from running while a hold is set.
#[derive(Default)]
pub(super) struct WriteHold(Option<WriteHoldRequest>);

impl From<WriteHoldRequest> for WriteHold {
    fn from(request: WriteHoldRequest) -> Self {
        Self(Some(request))
    }
}

impl WriteHold {
    pub(super) fn is_set(&self) -> bool {
        self.0.is_some()
    }

    /// Ends a hold whose requester has finished or was killed.
    pub(super) fn expire(&mut self) {
        self.0.take_if(|hold| hold.is_over());
    }

    /// Moves a request that is exempt from the hold to the front of the queue, and returns whether
    /// there is one. `is_quiet` means that all earlier writes are applied, which the requester is
    /// then told. No transaction may be open.
    pub(super) fn lets_one_pass(&self, queue: &mut RequestQueue, is_quiet: bool) -> bool {
        if is_quiet && let Some(hold) = &self.0 {
            hold.begun.try_send(()).ok();
        }
        queue.drop_old_barriers();
        queue.promote(is_exempt)
    }
}

/// Whether a request is exempt from the hold. Besides the revert's own script, that applies to
/// locks and settings, because they are not rows and a lock could expire while it waited. Each such
/// request runs alone.
fn is_exempt(request: &WriteRequest) -> bool {
    match &request.kind {
        WriteKind::Locks(..) | WriteKind::State(_) => true,
        WriteKind::Script(_, options, _) => options.passes_hold,
        _ => false,
    }
}
