//! Lets a revert hold back other writes, so that the database does not change until the revert's
//! SQL script has run. A revert undoes earlier log entries and keeps the later writes. The writer
//! thread enforces the hold.

use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::Sender;

use crate::common::os;
use crate::engine::running::{self, WorkPhase};
use crate::node::messages::{NodeChannels, WriteHoldRequest, WriterMessage};
use crate::node::requests::ProposeError;
use crate::node::shared::SharedState;

const BUSY: &str = "nothing was written: an earlier write has not ended in time; try again";

/// Asks the writer thread to hold back other writes.
pub(crate) struct WriteHolds {
    shared: Arc<SharedState>,
    /// The queue of the writer thread.
    writer: Sender<WriterMessage>,
}

impl WriteHolds {
    pub(super) fn new(channels: &NodeChannels) -> Self {
        Self { shared: Arc::clone(&channels.shared), writer: channels.writer_queue.clone() }
    }

    /// Returns once all earlier writes are applied. Later writes wait until the returned guard is
    /// dropped. Only one hold may exist at a time.
    pub(crate) fn begin(&self, wait_max: Duration) -> Result<Arc<()>, ProposeError> {
        let (holder, (begun, has_begun)) = (Arc::new(()), crossbeam_channel::bounded(1));
        let hold =
            WriteHoldRequest { holder: Arc::downgrade(&holder), begun, work: running::current() };
        self.writer.send(WriterMessage::HoldWrites(hold)).map_err(|_| ProposeError::Stopped)?;
        running::with_current(|work| work.facts().phase = WorkPhase::Waiting);
        let busy = |_| ProposeError::NotReady(self.shared.running.with_blocker(BUSY));
        has_begun.recv_timeout(wait_max).map_err(busy)?;
        running::with_current(|work| {
            let mut facts = work.facts();
            (facts.phase, facts.holds_since) = (WorkPhase::Running, Some(os::now()));
        });
        Ok(holder)
    }
}
