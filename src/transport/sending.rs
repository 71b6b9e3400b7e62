//! Sends a snapshot or a detached body to a peer in pieces, so a broken connection costs one piece.
//!
//! A snapshot's stream cannot seek, so each piece is buffered until the peer confirms it. If the
//! peer loses its partial file, the transfer starts over. There is no time limit while it makes
//! progress.
//!
//! The receiver of a body returns the offset for the next piece. It verifies the hash at the end,
//! and a mismatch restarts the transfer.
//!
//! A broken connection loses the request in flight, and a long request delays those after it. So a
//! slow or unstable link gets small requests, and a fast link gets the maximum.

use std::io::{self, Cursor, Read};
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use sha2::{Digest as _, Sha256};

use super::contents::{Contents, Digest};
use super::exchange::{Connection, Reply, Trouble};
use super::interfaces::{BodySource, SnapshotSource, SnapshotStream};
use super::limits::{
    ALTERED_MAX, AT_A_TIME_MIN, PIECE_BYTES, PIECE_BYTES_FIRST, QUICK_MAX, SLOW_MIN,
    SNAPSHOT_PATIENCE,
};
use super::peer::SnapshotOrder;
use super::receiving::{ALTERED, BUSY, MALFORMED, UNKNOWN};
use crate::raft::{EntryId, NodeId};
use crate::{hex, os};

/// The request path for snapshot transfers.
pub(super) const SNAPSHOT_PATH: &str = "/raft/snapshot";

/// The request path for body pieces.
pub(super) const BODY_PATH: &str = "/raft/body";

/// The outcome of one step of a snapshot transfer.
#[derive(Debug)]
pub(super) enum Progress {
    /// The transfer continues.
    Onwards,
    /// The step made no progress. Retry after a pause.
    Stuck,
    /// The transfer has failed.
    Failed,
    /// The peer has the snapshot up to this entry, and may have replied.
    Sent(EntryId, Reply),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Beginning,
    Pieces,
    Ending,
}

/// A snapshot transfer in progress.
pub(super) struct Sending {
    stream: SnapshotStream,
    session: u64,
    stage: Stage,
    hash: Sha256,
    /// The bytes that the peer has confirmed.
    offset: u64,
    /// Data read from the stream but not confirmed yet.
    next: Vec<u8>,
    pace: Pace,
    /// The time of the last progress.
    moved: Instant,
    /// Whether a `SnapshotEnd` request got no response.
    is_end_lost: bool,
}

impl Sending {
    pub(super) fn open(source: &dyn SnapshotSource, to: &NodeId) -> io::Result<Self> {
        Ok(Self {
            stream: source.open_for(to)?,
            session: os::random_u64(),
            stage: Stage::Beginning,
            hash: Sha256::new(),
            offset: 0,
            next: Vec::new(),
            pace: Pace::new(PIECE_BYTES_FIRST, PIECE_BYTES),
            moved: Instant::now(),
            is_end_lost: false,
        })
    }

    /// Sends the next request of the transfer.
    pub(super) fn step(&mut self, connection: &mut Connection, order: SnapshotOrder) -> Progress {
        if self.stage == Stage::Pieces
            && self.next.is_empty()
            && let Err(error) = self.fill()
        {
            log::warn!("cannot read the snapshot for {}: {error}", connection.peer.id);
            return Progress::Failed;
        }
        let (offset, bytes) = (self.offset, self.stream.bytes);
        connection.peer.count(|figures| figures.snapshot = Some((offset, bytes)));
        let began = Instant::now();
        let envelope = connection.envelope(order.term, order.membership_index);
        let reply = connection.exchange(SNAPSHOT_PATH, &envelope, &self.request());
        if self.stage == Stage::Pieces {
            self.pace.note(&reply, self.piece().len(), began);
        }
        self.judge(reply)
    }

    fn piece(&self) -> &[u8] {
        &self.next[..self.next.len().min(self.pace.bytes())]
    }

    fn request(&self) -> Contents<'_> {
        let session = self.session;
        match self.stage {
            Stage::Beginning => Contents::SnapshotBegin {
                session,
                last: self.stream.last,
                bytes: self.stream.bytes,
                membership: &self.stream.membership,
                settings: &self.stream.settings,
            },
            Stage::Pieces => {
                Contents::SnapshotPiece { session, offset: self.offset, piece: self.piece() }
            }
            Stage::Ending => {
                let sha256 = self.hash.clone().finalize().into();
                Contents::SnapshotEnd { session, sha256 }
            }
        }
    }

    fn judge(&mut self, reply: Result<Reply, Trouble>) -> Progress {
        let read_up_to = self.offset + self.next.len() as u64;
        match (self.stage, reply) {
            (Stage::Beginning, Ok(Reply::Have(0))) => {
                self.moved = Instant::now();
                self.stage = self.stage_at(0);
                Progress::Onwards
            }
            // The peer may be past this piece if the response to a larger one was lost.
            (Stage::Pieces, Ok(Reply::Have(have))) if have > self.offset && have <= read_up_to => {
                self.moved = Instant::now();
                let taken = usize::try_from(have - self.offset).unwrap_or(self.next.len());
                self.next.drain(..taken);
                self.offset = have;
                self.stage = self.stage_at(have);
                Progress::Onwards
            }
            (Stage::Ending, Ok(reply @ (Reply::Nothing | Reply::Message(_)))) => {
                Progress::Sent(self.stream.last, reply)
            }
            (Stage::Ending, Err(Trouble::Lost)) => {
                self.is_end_lost = true;
                self.wait()
            }
            // The first attempt probably succeeded. The next append verifies that.
            (Stage::Ending, Err(Trouble::Refused(UNKNOWN))) if self.is_end_lost => {
                Progress::Sent(self.stream.last, Reply::Nothing)
            }
            // The data is still buffered, so retry after a loss, corruption or a busy peer.
            (_, Err(Trouble::Lost | Trouble::Refused(MALFORMED | BUSY))) => self.wait(),
            (Stage::Pieces, Ok(Reply::Have(have))) if have == self.offset => self.wait(),
            // The peer lost its partial file, switched to another leader's snapshot, ran out of
            // disk space, or computed another hash.
            (_, Ok(_) | Err(Trouble::Refused(_))) => Progress::Failed,
        }
    }

    fn stage_at(&self, offset: u64) -> Stage {
        if offset == self.stream.bytes { Stage::Ending } else { Stage::Pieces }
    }

    /// Retries until `SNAPSHOT_TIMEOUT` runs out, because an open snapshot blocks checkpoints.
    fn wait(&self) -> Progress {
        if self.moved.elapsed() < SNAPSHOT_PATIENCE { Progress::Stuck } else { Progress::Failed }
    }

    /// Reads the next piece from the stream.
    fn fill(&mut self) -> io::Result<()> {
        let left = self.stream.bytes - self.offset;
        let length = left.min(PIECE_BYTES as u64);
        (&mut self.stream.reader).take(length).read_to_end(&mut self.next)?;
        if self.next.len() as u64 != length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.hash.update(&self.next);
        Ok(())
    }
}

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

/// Fills a piece with the bytes at an offset.
type Source = Box<dyn Fn(&mut [u8], u64) -> io::Result<()>>;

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
        Ok(Self::new(digest, bytes, Box::new(move |piece, at| file.read_exact_at(piece, at))))
    }

    /// Starts a transfer of an entry's body from memory.
    pub(super) fn of_entry(digest: Digest, body: Arc<[u8]>) -> Self {
        let bytes = body.len() as u64;
        let read = move |piece: &mut [u8], at| {
            let mut rest = Cursor::new(&body);
            rest.set_position(at);
            rest.read_exact(piece)
        };
        Self::new(digest, bytes, Box::new(read))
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
        if let Err(error) = (self.source)(&mut self.piece, offset) {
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
        self.pace.note(&reply, length, began);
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

/// Bytes to send in one exchange; between [`AT_A_TIME_MIN`] and `most`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    bytes: usize,
    most: usize,
}

impl Pace {
    /// Begins with `first` bytes at a time.
    pub(super) fn new(first: usize, most: usize) -> Self {
        Self { bytes: first, most }
    }

    pub(super) fn bytes(self) -> usize {
        self.bytes
    }

    /// Adjusts the size after a request of `sent` bytes.
    pub(super) fn note(&mut self, reply: &Result<Reply, Trouble>, sent: usize, began: Instant) {
        match reply {
            Ok(_) => self.took(sent, began.elapsed()),
            Err(Trouble::Lost) => self.lost(),
            Err(Trouble::Refused(_)) => {}
        }
    }

    /// Adjusts the size after a request of `sent` bytes succeeded in `time`.
    fn took(&mut self, sent: usize, time: Duration) {
        // A small request does not measure the link's speed.
        if sent < self.bytes / 2 {
            return;
        }
        if time >= SLOW_MIN {
            self.shrink(2);
        } else if time <= QUICK_MAX {
            self.bytes = (self.bytes * 2).min(self.most);
        }
    }

    /// Reduces the size after a broken connection or a timeout.
    fn lost(&mut self) {
        self.shrink(4);
    }

    fn shrink(&mut self, times: usize) {
        self.bytes = (self.bytes / times).max(AT_A_TIME_MIN);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// Simulates sending `bytes` at this speed. Returns the longest request time.
    fn send(pace: &mut Pace, bytes_per_second: u64, bytes: usize) -> Duration {
        let (mut left, mut longest) = (bytes, Duration::ZERO);
        while left > 0 {
            let sent = left.min(pace.bytes());
            let time = Duration::from_millis(sent as u64 * 1000 / bytes_per_second);
            pace.took(sent, time);
            (left, longest) = (left - sent, longest.max(time));
        }
        longest
    }

    #[test]
    fn an_exchange_takes_a_moment_on_any_link() {
        for bytes_per_second in [20_000, 100_000, 1_000_000] {
            let mut pace = Pace::new(64 << 10, MIB);
            let longest = send(&mut pace, bytes_per_second, 10 * MIB);
            assert!(longest < Duration::from_secs(5), "{bytes_per_second} B/s: {longest:?}");
        }
        let mut pace = Pace::new(64 << 10, MIB);
        send(&mut pace, 100_000_000, 10 * MIB);
        assert_eq!(pace.bytes(), MIB, "a fast link is used");
        send(&mut pace, 20_000, 10 * MIB);
        assert!(pace.bytes() <= 128 << 10, "it has become slow");
    }

    #[test]
    fn a_link_that_breaks_is_given_less_until_it_gets_through() {
        let mut pace = Pace::new(2 * MIB, 2 * MIB);
        (0..3).for_each(|_| pace.lost());
        assert_eq!(pace.bytes(), 32 << 10);
        (0..9).for_each(|_| pace.lost());
        assert_eq!(pace.bytes(), AT_A_TIME_MIN);
        pace.took(10, Duration::from_secs(100));
        pace.took(10, Duration::ZERO);
        assert_eq!(pace.bytes(), AT_A_TIME_MIN, "a few bytes tell nothing");
    }
}
