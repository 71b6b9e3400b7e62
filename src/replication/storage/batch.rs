//! Buffers the log records that are waiting for the next sync.
//!
//! `Log` adds records to a `RecordBatch`, and later writes the batch at an offset in the active
//! segment. Headers and small bodies are copied into one reused buffer, so that a typical batch
//! needs a single write. Large bodies are held by reference and written without a copy.

use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use super::record::{self, Header, Kind, RecordContext};
use crate::common::memory;
use crate::common::os::fs::File;
use crate::replication::raft::EntryId;

/// Bodies of at least this size are not copied. Below it, a copy is cheaper than an extra write.
const SHARED_BYTES_MIN: usize = 256 << 10;

/// How many bytes of a large batch are written between two syncs. The slowest disks need about a
/// second for this, so the caller can distinguish a slow disk from a stalled one.
const STEP_BYTES: usize = 16 << 20;

/// The buffer capacity that is kept between batches, enough for a typical batch of a busy node.
const BUFFER_BYTES_KEPT: usize = 1 << 20;

/// Why a batch was not written.
#[derive(Debug)]
pub(super) enum BatchError {
    /// A write failed.
    Write(io::Error),
    /// An intermediate sync failed.
    Sync(io::Error),
}

/// Writes to a file and syncs after every `STEP_BYTES`.
struct SyncingWriter<'a> {
    file: &'a File,
    at: u64,
    /// Bytes written since the last sync.
    unsynced: usize,
    on_step: &'a mut dyn FnMut(),
}

impl SyncingWriter<'_> {
    fn write(&mut self, mut bytes: &[u8]) -> Result<(), BatchError> {
        while !bytes.is_empty() {
            if self.unsynced == memory::scaled(STEP_BYTES) {
                self.file.sync_data().map_err(BatchError::Sync)?;
                self.unsynced = 0;
                (self.on_step)();
            }
            let count = bytes.len().min(memory::scaled(STEP_BYTES) - self.unsynced);
            let (step, rest) = bytes.split_at(count);
            self.file.write_all_at(step, self.at).map_err(BatchError::Write)?;
            self.at += count as u64;
            self.unsynced += count;
            bytes = rest;
        }
        Ok(())
    }
}

#[derive(Debug, Default)]
pub(super) struct RecordBatch {
    /// The records, without the shared bodies.
    buffer: Vec<u8>,
    /// The large bodies, each with its position in `buffer`.
    shared: Vec<(usize, Arc<[u8]>)>,
    shared_bytes: u64,
    /// Checksum of the last record.
    chain: u32,
}

impl RecordBatch {
    /// Adds a record, copying its body.
    pub(super) fn push(&mut self, kind: Kind, id: EntryId, body: &[u8], context: RecordContext) {
        let header = Header::new(kind, id, body, context);
        record::push(&mut self.buffer, &header, body);
        self.chain = header.checksum;
    }

    /// Adds a record. A large body is held by reference instead of being copied.
    pub(super) fn push_shared(
        &mut self,
        kind: Kind,
        id: EntryId,
        body: &Arc<[u8]>,
        context: RecordContext,
    ) {
        if body.len() < SHARED_BYTES_MIN {
            self.push(kind, id, body, context);
            return;
        }
        let header = Header::new(kind, id, body, context);
        self.buffer.extend_from_slice(&header.encode());
        self.shared.push((self.buffer.len(), Arc::clone(body)));
        self.shared_bytes += body.len() as u64;
        self.buffer.resize(self.buffer.len() + record::padding(body.len()), 0);
        self.chain = header.checksum;
    }

    /// Writes the batch at `offset`, in one write if it is small and shares no body. A large batch
    /// is synced in steps, each followed by a call to `on_step`. The caller does the final sync.
    pub(super) fn write(
        &self,
        file: &File,
        offset: u64,
        on_step: &mut dyn FnMut(),
    ) -> Result<(), BatchError> {
        let mut writer = SyncingWriter { file, at: offset, unsynced: 0, on_step };
        let mut from = 0;
        for (to, body) in &self.shared {
            writer.write(&self.buffer[from..*to])?;
            writer.write(body)?;
            from = *to;
        }
        writer.write(&self.buffer[from..])
    }

    /// Drops the records and frees excess buffer capacity.
    pub(super) fn clear(&mut self) {
        self.buffer.clear();
        self.buffer.shrink_to(memory::scaled(BUFFER_BYTES_KEPT));
        self.shared.clear();
        self.shared_bytes = 0;
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.buffer.len() as u64 + self.shared_bytes
    }

    /// Returns the checksum of the last record, or `before` if the batch is empty.
    pub(super) const fn chain(&self, before: u32) -> u32 {
        if self.is_empty() { before } else { self.chain }
    }
}
