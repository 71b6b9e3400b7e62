//! Lets a revert hold back other writes, so that the database does not change until the revert's
//! SQL script has run. A revert undoes earlier log entries and keeps the later writes. The writer
//! thread enforces the hold.

use std::sync::Arc;
use std::time::Duration;

use super::Handle;
use crate::common::os;
use crate::engine::running::{self, WorkPhase};
use crate::node::messages::{WriteHoldRequest, WriterMessage};
use crate::node::requests::ProposeError;

const BUSY: &str = "nothing was written: an earlier write has not ended in time; try again";

impl Handle {
    /// Returns once all earlier writes are applied. Later writes wait until the returned guard is
    /// dropped. Only one hold may exist at a time.
    pub(crate) fn hold_writes(&self, wait_max: Duration) -> Result<Arc<()>, ProposeError> {
        let (holder, (begun, has_begun)) = (Arc::new(()), crossbeam_channel::bounded(1));
        let hold =
            WriteHoldRequest { holder: Arc::downgrade(&holder), begun, work: running::current() };
        self.inner
            .writer
            .send(WriterMessage::HoldWrites(hold))
            .map_err(|_| ProposeError::Stopped)?;
        running::with_current(|work| work.facts().phase = WorkPhase::Waiting);
        let busy = |_| ProposeError::NotReady(self.running().with_blocker(BUSY));
        has_begun.recv_timeout(wait_max).map_err(busy)?;
        running::with_current(|work| {
            let mut facts = work.facts();
            (facts.phase, facts.holds_since) = (WorkPhase::Running, Some(os::now()));
        });
        Ok(holder)
    }
}
