//! The channel from the consensus state to the writer thread.

use crossbeam_channel::Sender;

use crate::node::messages::{AppendBatch, WriterMessage};
use crate::replication::raft::Index;

/// Sends the writer thread its work, without waking it for a batch that has no news.
pub(super) struct WriterQueue {
    queue: Sender<WriterMessage>,
    /// The `commit`, `commit_once_durable` and `failures` of the last batch that was sent.
    sent: (Index, Index, u64),
}

impl WriterQueue {
    pub(super) fn new(queue: Sender<WriterMessage>) -> Self {
        Self { queue, sent: (0, 0, 0) }
    }

    /// The send cannot fail in practice, because the writer outlives the consensus thread unless it
    /// exits the process.
    pub(super) fn send(&self, message: WriterMessage) {
        drop(self.queue.send(message));
    }

    pub(super) fn send_batch(&mut self, batch: AppendBatch) {
        let news = (batch.commit, batch.commit_once_durable, batch.failures);
        if batch.number > 0 || news != self.sent {
            self.sent = news;
            self.send(WriterMessage::AppendBatch(batch));
        }
    }
}
