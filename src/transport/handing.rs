//! Sends one detached body to a peer in pieces.
//!
//! The receiver returns the offset for the next piece, so a broken connection costs one piece. It
//! verifies the hash at the end, and a mismatch restarts the transfer.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::Instant;

use super::contents::{Contents, Digest};
use super::exchange::{Connection, Reply, Trouble};
use super::interfaces::BodySource;
use super::limits::{ALTERED_MAX, PIECE_BYTES, PIECE_BYTES_FIRST};
use super::pace::Pace;
use super::receiving::ALTERED;
use crate::hex;

/// The request path for body pieces.
pub(super) const BODY_PATH: &str = "/raft/body";

/// The outcome of one step of a body transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The transfer continues.
    Onwards,
    /// The peer has the whole body.
    Held,
    /// The step failed. Retry after a pause.
    Failed,
    /// The transfer cannot succeed.
    Impossible,
}

/// The source of the bytes.
enum Source {
    File(File),
    /// The body of an entry.
    Memory(Arc<[u8]>),
}

impl Source {
    fn read_exact_at(&self, piece: &mut [u8], offset: u64) -> io::Result<()> {
        match self {
            Self::File(file) => file.read_exact_at(piece, offset),
            Self::Memory(bytes) => {
                let from = usize::try_from(offset).unwrap_or(usize::MAX);
                let wanted = bytes.get(from..).and_then(|rest| rest.get(..piece.len()));
                piece.copy_from_slice(wanted.ok_or(io::ErrorKind::UnexpectedEof)?);
                Ok(())
            }
        }
    }
}

/// A body transfer and its progress.
pub(super) struct Handing {
    sha256: String,
    digest: Digest,
    bytes: u64,
    source: Source,
    /// The peer's offset; `None` if it must be queried.
    offset: Option<u64>,
    /// The highest offset that the peer has reported.
    most: u64,
    altered: u32,
    piece: Vec<u8>,
    pace: Pace,
}

impl Handing {
    pub(super) fn open(source: &dyn BodySource, sha256: &str) -> io::Result<Self> {
        let digest = hex::sha256(sha256).ok_or(io::ErrorKind::NotFound)?;
        let (bytes, file) = source.open(sha256)?;
        Ok(Self::new(digest, bytes, Source::File(file)))
    }

    /// Starts a transfer of an entry's body from memory.
    pub(super) fn of_entry(digest: Digest, body: Arc<[u8]>) -> Self {
        Self::new(digest, body.len() as u64, Source::Memory(body))
    }

    fn new(digest: Digest, bytes: u64, source: Source) -> Self {
        let sha256 = hex::encode(&digest);
        let pace = Pace::new(PIECE_BYTES_FIRST, PIECE_BYTES);
        let (offset, most, altered, piece) = (None, 0, 0, Vec::new());
        Self { sha256, digest, bytes, source, offset, most, altered, piece, pace }
    }

    pub(super) fn is_of(&self, sha256: &str) -> bool {
        self.sha256 == sha256
    }

    /// Sends the next piece, or queries the peer's offset.
    pub(super) fn step(&mut self, connection: &mut Connection) -> Step {
        let offset = self.offset.unwrap_or(0);
        let left = if self.offset.is_none() { 0 } else { self.bytes - offset };
        let most = self.pace.bytes();
        let length = usize::try_from(left).map_or(most, |left| left.min(most));
        self.piece.resize(length, 0);
        if let Err(error) = self.source.read_exact_at(&mut self.piece, offset) {
            log::warn!("cannot read body {}: {error}", self.sha256);
            return Step::Impossible;
        }
        let contents = Contents::BodyPiece {
            sha256: self.digest,
            bytes: self.bytes,
            offset,
            piece: &self.piece,
        };
        let began = Instant::now();
        let reply = connection.exchange(BODY_PATH, &connection.envelope(0, 0), &contents);
        match reply {
            Ok(_) => self.pace.took(length, began.elapsed()),
            Err(Trouble::Lost) => self.pace.lost(),
            Err(Trouble::Refused(_)) => {}
        }
        match reply {
            Ok(Reply::Held) => {
                self.has_come(connection, self.bytes);
                Step::Held
            }
            Ok(Reply::Have(have)) if have <= self.bytes => {
                // A reply without progress counts as a failure, so that the retry pauses first.
                let is_progress = self.offset.is_none() || have > offset;
                self.offset = Some(have);
                self.has_come(connection, have);
                if is_progress { Step::Onwards } else { Step::Failed }
            }
            Err(Trouble::Refused(ALTERED)) if self.altered + 1 == ALTERED_MAX => {
                log::error!(
                    "body {} keeps failing the peer's hash check and may be damaged",
                    self.sha256
                );
                Step::Impossible
            }
            Err(Trouble::Refused(ALTERED)) => {
                self.altered += 1;
                self.offset = None;
                Step::Failed
            }
            Ok(Reply::Have(_) | Reply::Nothing | Reply::Message(_) | Reply::BodyNeeded(_))
            | Err(Trouble::Refused(_) | Trouble::Lost) => {
                self.offset = None;
                Step::Failed
            }
        }
    }
    /// Updates the byte counter for the peer's offset. Resent bytes do not count.
    fn has_come(&mut self, connection: &Connection, have: u64) {
        let news = have.saturating_sub(self.most);
        self.most = self.most.max(have);
        connection.peer.count(|figures| figures.body_bytes += news);
    }
}
