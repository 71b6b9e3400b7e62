//! Sends a snapshot to a peer in pieces.
//!
//! The stream cannot seek, so each piece is buffered until the peer confirms it. A broken
//! connection costs one piece. If the peer loses its partial file, the transfer starts over. There
//! is no time limit as long as the transfer makes progress.

use std::io::{self, Read};
use std::time::Instant;

use sha2::{Digest as _, Sha256};

use super::contents::Contents;
use super::exchange::{Connection, Reply, Trouble};
use super::interfaces::{SnapshotSource, SnapshotStream};
use super::limits::{PIECE_BYTES, PIECE_BYTES_FIRST, SNAPSHOT_PATIENCE};
use super::pace::Pace;
use super::peer::SnapshotOrder;
use super::receiving::{BUSY, MALFORMED, UNKNOWN};
use crate::os;
use crate::raft::{EntryId, NodeId};

/// The request path for snapshot transfers.
pub(super) const SNAPSHOT_PATH: &str = "/raft/snapshot";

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
        let reply = self.exchange(connection, order);
        if self.stage == Stage::Pieces {
            match reply {
                Ok(_) => self.pace.took(self.piece().len(), began.elapsed()),
                Err(Trouble::Lost) => self.pace.lost(),
                Err(Trouble::Refused(_)) => {}
            }
        }
        self.judge(reply)
    }

    fn piece(&self) -> &[u8] {
        &self.next[..self.next.len().min(self.pace.bytes())]
    }

    fn exchange(
        &self,
        connection: &mut Connection,
        order: SnapshotOrder,
    ) -> Result<Reply, Trouble> {
        let session = self.session;
        let contents = match self.stage {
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
        };
        let envelope = connection.envelope(order.term, order.membership_index);
        connection.exchange(SNAPSHOT_PATH, &envelope, &contents)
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

    /// Retries until `SNAPSHOT_PATIENCE` runs out, because an open snapshot blocks checkpoints.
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
