//! The sending side of transfers: sends a snapshot or a detached body (a file that a log entry
//! refers to by SHA-256) to a peer in pieces, so that a broken connection costs only one piece. The
//! bulk thread calls `step` once per request, and can send appends in between.
//!
//! A snapshot's stream cannot seek, so each piece is buffered until the peer confirms it. If the
//! peer loses its partial file, the transfer starts over. There is no time limit while the transfer
//! makes progress.
//!
//! The receiver of a body returns the offset for the next piece. It verifies the hash at the end,
//! and a mismatch restarts the transfer.
//!
//! A broken connection loses the request in flight, and a long request delays the following
//! requests. `AdaptiveSize` therefore uses small requests on a slow or unstable link, and the
//! maximum size on a fast link.

use std::io::{self, Cursor, Read};
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use sha2::{Digest as _, Sha256};

use super::contents::{Digest, FrameContents};
use super::exchange::{PeerConnection, PeerReply, PeerRequestError};
use super::interfaces::{BodySource, SnapshotSource, SnapshotStream};
use super::limits::{
    HASH_MISMATCHES_MAX, PIECE_BYTES_FIRST, QUICK_MAX, REQUEST_BYTES_MIN, SLOW_MIN,
    SNAPSHOT_TIMEOUT, sent_piece_bytes_max,
};
use super::peer::QueuedSnapshot;
use super::receiving::{ALTERED, BUSY, MALFORMED, NO_SPACE, UNKNOWN};
use crate::common::os;
use crate::common::os::fs::{File, Watch};
use crate::common::util::hex;
use crate::replication::raft::{EntryId, NodeId};

/// The request path for snapshot transfers.
pub(super) const SNAPSHOT_PATH: &str = "/raft/snapshot";

/// The request path for body pieces.
pub(super) const BODY_PATH: &str = "/raft/body";

/// The outcome of one step of a snapshot transfer.
#[derive(Debug)]
pub(super) enum SnapshotStep {
    /// The transfer continues.
    Continue,
    /// The step made no progress. Retry after a pause.
    Stuck,
    /// The transfer has failed.
    Failed,
    /// The peer has the snapshot up to this entry, and may have replied.
    Sent(EntryId, PeerReply),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SnapshotStage {
    Beginning,
    Pieces,
    Ending,
}

/// A snapshot transfer in progress.
pub(super) struct SnapshotUpload {
    stream: SnapshotStream,
    /// A random number that identifies this transfer to the peer.
    session: u64,
    stage: SnapshotStage,
    hash: Sha256,
    /// The bytes that the peer has confirmed.
    offset: u64,
    /// Data read from the stream but not confirmed yet.
    unconfirmed: Vec<u8>,
    request_size: AdaptiveSize,
    /// The time of the last progress.
    progress_at: Instant,
    /// Whether a `SnapshotEnd` request got no response.
    is_end_lost: bool,
}

impl SnapshotUpload {
    pub(super) fn open(source: &dyn SnapshotSource, to: &NodeId) -> io::Result<Self> {
        Ok(Self {
            stream: source.open(to)?,
            session: os::random_u64(),
            stage: SnapshotStage::Beginning,
            hash: Sha256::new(),
            offset: 0,
            unconfirmed: Vec::new(),
            request_size: AdaptiveSize::new(PIECE_BYTES_FIRST, sent_piece_bytes_max()),
            progress_at: Instant::now(),
            is_end_lost: false,
        })
    }

    /// Sends the next request of the transfer.
    pub(super) fn step(
        &mut self,
        connection: &mut PeerConnection,
        queued: QueuedSnapshot,
    ) -> SnapshotStep {
        if self.stage == SnapshotStage::Pieces
            && self.unconfirmed.is_empty()
            && let Err(error) = self.fill()
        {
            log::warn!("cannot read the snapshot for {}: {error}", connection.peer.id);
            return SnapshotStep::Failed;
        }
        let (offset, bytes) = (self.offset, self.stream.bytes);
        connection.peer.count(|counters| counters.snapshot = Some((offset, bytes)));
        let began = Instant::now();
        let envelope = connection.envelope(queued.term, queued.membership_index);
        let reply =
            connection.exchange(SNAPSHOT_PATH, &envelope, &self.request(), Some(queued.tag));
        if self.stage == SnapshotStage::Pieces {
            self.request_size.record_result(&reply, self.piece().len(), began);
        }
        self.handle_reply(reply)
    }

    fn piece(&self) -> &[u8] {
        &self.unconfirmed[..self.unconfirmed.len().min(self.request_size.bytes())]
    }

    fn request(&self) -> FrameContents<'_> {
        let session = self.session;
        match self.stage {
            SnapshotStage::Beginning => FrameContents::SnapshotBegin {
                session,
                last: self.stream.last,
                bytes: self.stream.bytes,
                membership: &self.stream.membership,
                settings: &self.stream.settings,
            },
            SnapshotStage::Pieces => {
                FrameContents::SnapshotPiece { session, offset: self.offset, piece: self.piece() }
            }
            SnapshotStage::Ending => {
                let sha256 = self.hash.clone().finalize().into();
                FrameContents::SnapshotEnd { session, sha256 }
            }
        }
    }

    fn handle_reply(&mut self, reply: Result<PeerReply, PeerRequestError>) -> SnapshotStep {
        let read_up_to = self.offset + self.unconfirmed.len() as u64;
        match (self.stage, reply) {
            (SnapshotStage::Beginning, Ok(PeerReply::Have(0))) => {
                self.progress_at = Instant::now();
                self.stage = self.stage_at(0);
                SnapshotStep::Continue
            }
            // The peer may be past this piece if the response to a larger one was lost.
            (SnapshotStage::Pieces, Ok(PeerReply::Have(have)))
                if have > self.offset && have <= read_up_to =>
            {
                self.progress_at = Instant::now();
                let confirmed =
                    usize::try_from(have - self.offset).unwrap_or(self.unconfirmed.len());
                self.unconfirmed.drain(..confirmed);
                self.offset = have;
                self.stage = self.stage_at(have);
                SnapshotStep::Continue
            }
            (SnapshotStage::Ending, Ok(reply @ (PeerReply::Nothing | PeerReply::Message(..)))) => {
                SnapshotStep::Sent(self.stream.last, reply)
            }
            (SnapshotStage::Ending, Err(PeerRequestError::Lost)) => {
                self.is_end_lost = true;
                self.retry_or_fail()
            }
            // The first attempt probably succeeded. The next append verifies that.
            (SnapshotStage::Ending, Err(PeerRequestError::Refused(UNKNOWN)))
                if self.is_end_lost =>
            {
                SnapshotStep::Sent(self.stream.last, PeerReply::Nothing)
            }
            // The data is still buffered, so retry after a loss, corruption or a busy peer.
            (_, Err(PeerRequestError::Lost | PeerRequestError::Refused(MALFORMED | BUSY))) => {
                self.retry_or_fail()
            }
            (SnapshotStage::Pieces, Ok(PeerReply::Have(have))) if have == self.offset => {
                self.retry_or_fail()
            }
            // The peer lost its partial file, switched to another leader's snapshot, ran out of
            // disk space, or computed another hash.
            (_, Ok(_) | Err(PeerRequestError::Refused(_))) => SnapshotStep::Failed,
        }
    }

    fn stage_at(&self, offset: u64) -> SnapshotStage {
        if offset == self.stream.bytes { SnapshotStage::Ending } else { SnapshotStage::Pieces }
    }

    /// Returns `Stuck` until there has been no progress for `SNAPSHOT_TIMEOUT`, and then `Failed`,
    /// because an open snapshot blocks checkpoints.
    fn retry_or_fail(&self) -> SnapshotStep {
        if self.progress_at.elapsed() < SNAPSHOT_TIMEOUT {
            SnapshotStep::Stuck
        } else {
            SnapshotStep::Failed
        }
    }

    /// Reads the next piece from the stream.
    fn fill(&mut self) -> io::Result<()> {
        let left = self.stream.bytes - self.offset;
        let length = left.min(sent_piece_bytes_max() as u64);
        (&mut self.stream.reader).take(length).read_to_end(&mut self.unconfirmed)?;
        if self.unconfirmed.len() as u64 != length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.hash.update(&self.unconfirmed);
        Ok(())
    }
}

/// The outcome of one step of a body transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BodyStep {
    /// The transfer continues.
    Continue,
    /// The peer has the whole body.
    Held,
    /// The step failed. Retry after a pause.
    Failed,
    /// The peer has no disk space for the body. Retry after a pause.
    NoSpace,
    /// The transfer cannot succeed.
    Impossible,
}

/// Fills a piece with the bytes at an offset.
type ReadAt = Box<dyn Fn(&mut [u8], u64) -> io::Result<()>>;

/// A body transfer and its progress.
pub(super) struct BodyUpload {
    sha256: String,
    digest: Digest,
    bytes: u64,
    source: ReadAt,
    /// The peer's offset; `None` if it must be queried.
    offset: Option<u64>,
    /// The highest offset that the peer has reported.
    offset_max: u64,
    /// How often the peer has rejected the finished body because of a hash mismatch.
    mismatches: u32,
    piece: Vec<u8>,
    request_size: AdaptiveSize,
}

impl BodyUpload {
    pub(super) fn open(source: &dyn BodySource, sha256: &str) -> io::Result<Self> {
        let digest = hex::sha256(sha256).ok_or(io::ErrorKind::NotFound)?;
        let (bytes, file) = source.open(sha256)?;
        let file = File::new(file, Watch::DataDirectory);
        Ok(Self::new(digest, bytes, Box::new(move |piece, at| file.read_exact_at(piece, at))))
    }

    /// Starts a transfer of an entry's body from memory.
    pub(super) fn for_entry(digest: Digest, body: Arc<[u8]>) -> Self {
        let bytes = body.len() as u64;
        let read = move |piece: &mut [u8], at| {
            let mut rest = Cursor::new(&body);
            rest.set_position(at);
            rest.read_exact(piece)
        };
        Self::new(digest, bytes, Box::new(read))
    }

    fn new(digest: Digest, bytes: u64, source: ReadAt) -> Self {
        let sha256 = hex::encode(&digest);
        let request_size = AdaptiveSize::new(PIECE_BYTES_FIRST, sent_piece_bytes_max());
        let (offset, offset_max, mismatches, piece) = (None, 0, 0, Vec::new());
        Self { sha256, digest, bytes, source, offset, offset_max, mismatches, piece, request_size }
    }

    pub(super) fn is_for(&self, sha256: &str) -> bool {
        self.sha256 == sha256
    }

    /// Sends the next piece, or queries the peer's offset.
    pub(super) fn step(&mut self, connection: &mut PeerConnection) -> BodyStep {
        let offset = self.offset.unwrap_or(0);
        let left = if self.offset.is_none() { 0 } else { self.bytes - offset };
        let bytes_max = self.request_size.bytes();
        let length = usize::try_from(left).map_or(bytes_max, |left| left.min(bytes_max));
        self.piece.resize(length, 0);
        if let Err(error) = (self.source)(&mut self.piece, offset) {
            log::warn!("cannot read body {}: {error}", self.sha256);
            return BodyStep::Impossible;
        }
        let contents = FrameContents::BodyPiece {
            sha256: self.digest,
            bytes: self.bytes,
            offset,
            piece: &self.piece,
        };
        let began = Instant::now();
        let reply = connection.exchange(BODY_PATH, &connection.envelope(0, 0), &contents, None);
        self.request_size.record_result(&reply, length, began);
        match reply {
            Ok(PeerReply::Held) => {
                self.record_offset(connection, self.bytes);
                BodyStep::Held
            }
            Ok(PeerReply::Have(have)) if have <= self.bytes => {
                // A reply without progress counts as a failure, so that the retry pauses first.
                let is_progress = self.offset.is_none() || have > offset;
                self.offset = Some(have);
                self.record_offset(connection, have);
                if is_progress { BodyStep::Continue } else { BodyStep::Failed }
            }
            Err(PeerRequestError::Refused(ALTERED))
                if self.mismatches + 1 == HASH_MISMATCHES_MAX =>
            {
                log::error!(
                    "body {} keeps failing the peer's hash check and may be damaged",
                    self.sha256
                );
                BodyStep::Impossible
            }
            Err(PeerRequestError::Refused(ALTERED)) => {
                self.mismatches += 1;
                self.offset = None;
                BodyStep::Failed
            }
            Err(PeerRequestError::Refused(NO_SPACE)) => {
                self.offset = None;
                BodyStep::NoSpace
            }
            Ok(
                PeerReply::Have(_)
                | PeerReply::Nothing
                | PeerReply::Message(..)
                | PeerReply::BodyNeeded(_),
            )
            | Err(PeerRequestError::Refused(_) | PeerRequestError::Lost) => {
                self.offset = None;
                BodyStep::Failed
            }
        }
    }
    /// Updates the byte counter for the peer's offset. Resent bytes do not count.
    fn record_offset(&mut self, connection: &PeerConnection, have: u64) {
        let new_bytes = have.saturating_sub(self.offset_max);
        self.offset_max = self.offset_max.max(have);
        connection.peer.count(|counters| counters.body_bytes += new_bytes);
    }
}

/// The number of bytes to send in one request, adapted to the link's speed and stability. It stays
/// between [`REQUEST_BYTES_MIN`] and `bytes_max`.
#[derive(Clone, Copy, Debug)]
pub(super) struct AdaptiveSize {
    bytes: usize,
    bytes_max: usize,
}

impl AdaptiveSize {
    /// Starts with requests of `first` bytes.
    pub(super) fn new(first: usize, bytes_max: usize) -> Self {
        Self { bytes: first, bytes_max }
    }

    pub(super) fn bytes(self) -> usize {
        self.bytes
    }

    /// Adjusts the size after a request of `sent` bytes.
    pub(super) fn record_result(
        &mut self,
        reply: &Result<PeerReply, PeerRequestError>,
        sent: usize,
        began: Instant,
    ) {
        match reply {
            Ok(_) => self.record_success(sent, began.elapsed()),
            Err(PeerRequestError::Lost) => self.record_loss(),
            Err(PeerRequestError::Refused(_)) => {}
        }
    }

    /// Adjusts the size after a request of `sent` bytes succeeded in `time`.
    fn record_success(&mut self, sent: usize, time: Duration) {
        // A small request does not measure the link's speed.
        if sent < self.bytes / 2 {
            return;
        }
        if time >= SLOW_MIN {
            self.shrink(2);
        } else if time <= QUICK_MAX {
            self.bytes = (self.bytes * 2).min(self.bytes_max);
        }
    }

    /// Reduces the size after a broken connection or a timeout.
    fn record_loss(&mut self) {
        self.shrink(4);
    }

    fn shrink(&mut self, divisor: usize) {
        self.bytes = (self.bytes / divisor).max(REQUEST_BYTES_MIN);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// Simulates sending `bytes` at this speed. Returns the longest request time.
    fn send(request_size: &mut AdaptiveSize, bytes_per_second: u64, bytes: usize) -> Duration {
        let (mut left, mut longest) = (bytes, Duration::ZERO);
        while left > 0 {
            let sent = left.min(request_size.bytes());
            let time = Duration::from_millis(sent as u64 * 1000 / bytes_per_second);
            request_size.record_success(sent, time);
            (left, longest) = (left - sent, longest.max(time));
        }
        longest
    }

    #[test]
    fn requests_stay_short_at_any_link_speed() {
        for bytes_per_second in [20_000, 100_000, 1_000_000] {
            let mut request_size = AdaptiveSize::new(64 << 10, MIB);
            let longest = send(&mut request_size, bytes_per_second, 10 * MIB);
            assert!(longest < Duration::from_secs(5), "{bytes_per_second} B/s: {longest:?}");
        }
        let mut request_size = AdaptiveSize::new(64 << 10, MIB);
        send(&mut request_size, 100_000_000, 10 * MIB);
        assert_eq!(request_size.bytes(), MIB, "a fast link is used");
        send(&mut request_size, 20_000, 10 * MIB);
        assert!(request_size.bytes() <= 128 << 10, "it has become slow");
    }

    #[test]
    fn losses_shrink_requests_to_the_minimum() {
        let mut request_size = AdaptiveSize::new(2 * MIB, 2 * MIB);
        (0..3).for_each(|_| request_size.record_loss());
        assert_eq!(request_size.bytes(), 32 << 10);
        (0..9).for_each(|_| request_size.record_loss());
        assert_eq!(request_size.bytes(), REQUEST_BYTES_MIN);
        request_size.record_success(10, Duration::from_secs(100));
        request_size.record_success(10, Duration::ZERO);
        assert_eq!(request_size.bytes(), REQUEST_BYTES_MIN, "a few bytes tell nothing");
    }
}
