//! Computes a digest of the database, with which nodes compare their data.
//!
//! The digest is the SHA-256 of an SQL dump of a pinned snapshot (a read transaction at a known log
//! entry), and needs as much memory as a dump. It covers every row, name and setting. It does not
//! depend on page layout, free pages or checkpoints, which may differ between nodes, but it does
//! depend on [`dump::TEXT_VERSION`].

use std::io::{self, Read as _};
use std::sync::Arc;
use std::time::{Duration, Instant};

use sha2::{Digest as _, Sha256};

use super::backups::{Backups, SnapshotError};
use crate::common::util::hex;
use crate::engine::export::dump::{self, Selection};
use crate::engine::export::snapshot::Snapshot;
use crate::node::messages::{NodeChannels, SnapshotAt, WriterMessage};
use crate::node::requests::DigestError;
use crate::node::shared::{NotApplied, SharedState};
use crate::replication::raft::{EntryId, Index};

const CHUNK_BYTES: usize = 64 << 10;

/// A digest of the database as of one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Digest {
    /// The last applied entry.
    pub id: EntryId,
    /// The last entry up to `id` that changed data. Equal values mean equal content.
    pub changed: EntryId,
    /// SHA-256 of the database as SQL text, in hexadecimal digits.
    pub sha256: String,
    /// Size of the SQL text.
    pub bytes: u64,
}

/// Computes digests of the database.
pub struct Digests {
    shared: Arc<SharedState>,
    backups: Arc<Backups>,
}

impl Digests {
    pub(super) fn new(channels: &NodeChannels, backups: &Arc<Backups>) -> Self {
        Self { shared: Arc::clone(&channels.shared), backups: Arc::clone(backups) }
    }

    /// Waits up to `wait_max` for `index` to be applied, then digests the current database.
    pub fn current(&self, index: Index, wait_max: Duration) -> Result<Digest, DigestError> {
        let shared = &self.shared;
        shared.wait_applied(index, wait_max).map_err(|error| match error {
            NotApplied::TimedOut => DigestError::TooEarly { applied: shared.writer.applied() },
            NotApplied::Stopping => DigestError::Stopped,
        })?;
        self.compute(&|| self.backups.pin())
    }

    /// Digests the database at exactly `index`, even if it is known to be damaged. Uses the current
    /// state if `index` has already passed or is not reached in time.
    pub(in crate::node) fn at(
        &self,
        index: Index,
        wait_max: Duration,
    ) -> Result<Digest, DigestError> {
        let until = Instant::now() + wait_max;
        let message = |connection, reply| {
            WriterMessage::SnapshotAt(SnapshotAt { index, until, connection, reply })
        };
        self.compute(&|| self.backups.pin_by(message))
    }

    fn compute(
        &self,
        take_snapshot: &dyn Fn() -> Result<Snapshot, SnapshotError>,
    ) -> Result<Digest, DigestError> {
        // The permit reserves 0 bytes, because a dump reserves its own memory.
        let _slot = self.backups.slot(0).map_err(DigestError::Backup)?;
        let pinned = take_snapshot().map_err(|error| DigestError::Backup(error.into()))?;
        let failed = |error: io::Error| DigestError::Backup(error.into());
        let (id, changed) = (pinned.at(), pinned.applied_state().changed);
        let mut source = dump::dump(pinned, Selection::All).map_err(failed)?;
        let mut hash = Sha256::new();
        let mut chunk = vec![0; CHUNK_BYTES];
        let mut bytes = 0;
        loop {
            if self.shared.is_stopping() {
                return Err(DigestError::Stopped);
            }
            let count = source.read(&mut chunk).map_err(failed)?;
            if count == 0 {
                break;
            }
            hash.update(&chunk[..count]);
            bytes += count as u64;
        }
        Ok(Digest { id, changed, sha256: hex::encode(&hash.finalize()), bytes })
    }
}
