//! Reports the state of the disk, and asks the writer thread to free space on it.
//!
//! The writer thread owns the files that can shrink: the Raft log and the reserved space.

use std::sync::Arc;

use crossbeam_channel::Sender;

use crate::common::os::SpaceSource;
use crate::node::messages::{NodeChannels, WriterMessage, ask};
use crate::node::requests::ProposeError;
use crate::node::shared::{DiskHang, SharedState};
use crate::node::status::DiskStatus;

/// Reports the state of the data directory's disk, and asks the writer thread to free space on it.
pub struct Disk {
    shared: Arc<SharedState>,
    /// The queue of the writer thread.
    writer: Sender<WriterMessage>,
}

impl Disk {
    pub(super) fn new(channels: &NodeChannels) -> Self {
        Self { shared: Arc::clone(&channels.shared), writer: channels.writer_queue.clone() }
    }

    /// Returns the disk space status.
    pub fn status(&self) -> DiskStatus {
        self.shared.writer.disk_space()
    }

    pub(crate) fn hang(&self) -> Option<DiskHang> {
        self.shared.writer.disk_hang()
    }

    /// Makes a checkpoint and compacts the log, keeping `trailing` entries. Returns false if
    /// nothing was applied since the last checkpoint.
    pub fn checkpoint(&self, trailing: u64) -> Result<bool, String> {
        let result = ask(&self.writer, |reply| WriterMessage::Checkpoint { trailing, reply });
        result.ok_or("the node is stopping")?.map_err(|fault| fault.to_string())
    }

    /// On a leader that is low on disk space, has the writer thread release the reserved space if
    /// the next write may need it.
    pub(super) fn open_reserve_if_short(&self) -> Result<(), ProposeError> {
        if self.shared.consensus.is_leading() && self.status().is_short {
            ask(&self.writer, |reply| WriterMessage::OpenReserve { reply })
                .ok_or(ProposeError::Stopped)?;
        }
        Ok(())
    }

    /// The source of free space for files in the data directory.
    pub(crate) fn space(&self) -> &SpaceSource {
        &self.shared.space
    }
}
