//! Runs a *series*: consecutive writes of a session that each get an entry, but share one sync.
//!
//! The history and `revert` treat an entry as one change, so each statement of a migration needs
//! its own. Waiting for the sync of each would take most of the time. The caller's request covers
//! only the first write. Once that has succeeded in the draft, the writer makes a *follow-up*, a
//! request for the next write, and runs it like any other.
//!
//! # Invariants
//!
//! * A series is killed, refused or run again as a whole, because Raft gets all its entries at
//!   once. A follow-up therefore never enters the queue.
//! * The caller waits for the last entry.

use std::time::{Duration, Instant};

use super::Leader;
use crate::common::{memory, os};
use crate::engine::write::drafting::Drafted;
use crate::node::write_request::WriteRequest;
use crate::node::writer::drafting::{Draft, DraftError};
use crate::node::writer::space::DiskSpace;
use crate::node::writer::store::Store;

/// No follow-up begins after this time, because other writes and the client's timeout wait for the
/// whole series.
const SERIES_TIME_MAX: Duration = Duration::from_millis(20);

/// No follow-up begins once the changes exceed this size. Only the last entry may need a detached
/// body, and the check of the disk space does not see the earlier ones.
const SERIES_BYTES_MAX: usize = 256 << 10;

impl Leader {
    /// Adds follow-ups to the `draft` of `request`, if that is a series. It `began` to run then.
    pub(super) fn continue_series(
        &mut self,
        store: &mut Store,
        space: &mut DiskSpace,
        (request, began): (&WriteRequest, Instant),
        mut draft: Draft,
    ) -> Result<Draft, DraftError> {
        let mut bytes_left = memory::scaled(SERIES_BYTES_MAX) as u64;
        while let Some(next) = draft.follow_ups.last().unwrap_or(request).follow_up()
            && let Some(Ok(bytes)) = draft.parts.last().map(Drafted::bytes)
            && bytes < bytes_left
            && os::since(began) < SERIES_TIME_MAX
            && store.drafter().can_draft_ahead()
        {
            bytes_left -= bytes;
            let mut next = [next];
            match self.draft(store, space, &mut next) {
                Ok(more) if more.logged() == 1 => {
                    draft.parts.extend(more.parts);
                    draft.follow_ups.extend(next);
                }
                Err(DraftError::Cancelled) => return Err(DraftError::Cancelled),
                // The client sends this write again, and then gets an error for it alone.
                Ok(_) | Err(DraftError::Fault(_)) => store.discard_draft(),
            }
        }
        Ok(draft)
    }
}
