//! Computes a digest of the database content for comparing nodes.
//!
//! The digest is the SHA-256 of an SQL dump of a pinned snapshot, and needs as much memory as a
//! dump. It covers every row, name and setting. It does not depend on page layout, free pages
//! or checkpoints, which may differ between nodes. It does depend on [`dump::TEXT_VERSION`].

use std::io::{self, Read as _};
use std::time::{Duration, Instant};

use sha2::{Digest as _, Sha256};

use super::Handle;
use crate::db::dump::{self, Selection};
use crate::hex;
use crate::node::board::NotApplied;
use crate::node::messages::Pinned;
use crate::node::requests::{BackupError, DigestError};
use crate::raft::{EntryId, Index};

const PIECE_BYTES: usize = 64 << 10;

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

impl Handle {
    /// Waits up to `wait_max` for `index` to be applied, then digests the current database.
    pub fn digest(&self, index: Index, wait_max: Duration) -> Result<Digest, DigestError> {
        let board = &self.inner.board;
        board.wait_applied(index, wait_max).map_err(|error| match error {
            NotApplied::TimedOut => {
                DigestError::TooEarly { applied: board.writer.disk().applied.index }
            }
            NotApplied::Stopping => DigestError::Stopped,
        })?;
        let (pinned, slot) = self.inner.backups.pin_for_digest(&self.inner.orders, None)?;
        let digest = self.digest_of(pinned);
        drop(slot);
        digest
    }

    /// Digests the database at exactly `index`, even if it is known to be damaged. Uses the current
    /// state if `index` has already passed or is not reached in time.
    pub(in crate::node) fn digest_at(
        &self,
        index: Index,
        wait_max: Duration,
    ) -> Result<Digest, DigestError> {
        let until = Some((index, Instant::now() + wait_max));
        let (pinned, _slot) = self.inner.backups.pin_for_digest(&self.inner.orders, until)?;
        self.digest_of(pinned)
    }

    fn digest_of(&self, pinned: Pinned) -> Result<Digest, DigestError> {
        let failed = |error: io::Error| DigestError::Backup(BackupError::Failed(error.to_string()));
        let (id, changed) = (pinned.snapshot.at(), pinned.standing.changed);
        let mut source = dump::dump(pinned.snapshot, Selection::All).map_err(failed)?;
        let mut hash = Sha256::new();
        let mut piece = vec![0; PIECE_BYTES];
        let mut bytes = 0;
        loop {
            if self.inner.board.is_stopping() {
                return Err(DigestError::Stopped);
            }
            let count = source.read(&mut piece).map_err(failed)?;
            if count == 0 {
                break;
            }
            hash.update(&piece[..count]);
            bytes += count as u64;
        }
        Ok(Digest { id, changed, sha256: hex::encode(&hash.finalize()), bytes })
    }
}
