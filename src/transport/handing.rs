//! One detached body on its way to a peer, a piece at a time.
//!
//! The receiver says how much it has, and the next piece goes there: so a broken connection costs
//! a piece. It hashes the whole before it gives it its name; what has been altered begins anew.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::Instant;

use super::contents::{Contents, Digest, digest_of, name_of};
use super::exchange::{Connection, Reply, Trouble};
use super::interfaces::BodySource;
use super::limits::{ALTERED_MAX, PIECE_BYTES, PIECE_BYTES_FIRST};
use super::pace::Pace;
use super::receiving::ALTERED;

/// Where pieces of bodies are posted to.
pub(super) const BODY_PATH: &str = "/raft/body";

/// What came of one exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// It goes on.
    Onwards,
    /// The peer has it.
    Held,
    /// It may go on after a pause.
    Failed,
    /// It never will.
    Impossible,
}

/// Where the bytes are.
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

/// A body, and how much of it the peer has.
pub(super) struct Handing {
    sha256: String,
    digest: Digest,
    bytes: u64,
    source: Source,
    /// `None`: it has to be asked.
    offset: Option<u64>,
    /// The most that it ever had.
    most: u64,
    altered: u32,
    piece: Vec<u8>,
    pace: Pace,
}

impl Handing {
    pub(super) fn open(source: &dyn BodySource, sha256: &str) -> io::Result<Self> {
        let digest = digest_of(sha256).ok_or(io::ErrorKind::NotFound)?;
        let (bytes, file) = source.open(sha256)?;
        Ok(Self::new(digest, bytes, Source::File(file)))
    }

    /// The same for the body of an entry, which is in memory.
    pub(super) fn of_entry(digest: Digest, body: Arc<[u8]>) -> Self {
        Self::new(digest, body.len() as u64, Source::Memory(body))
    }

    fn new(digest: Digest, bytes: u64, source: Source) -> Self {
        let sha256 = name_of(&digest);
        let pace = Pace::new(PIECE_BYTES_FIRST, PIECE_BYTES);
        let (offset, most, altered, piece) = (None, 0, 0, Vec::new());
        Self { sha256, digest, bytes, source, offset, most, altered, piece, pace }
    }

    pub(super) fn is_of(&self, sha256: &str) -> bool {
        self.sha256 == sha256
    }

    /// Sends the next piece, or asks which one that is.
    pub(super) fn step(&mut self, connection: &mut Connection) -> Step {
        let offset = self.offset.unwrap_or(0);
        let left = if self.offset.is_none() { 0 } else { self.bytes - offset };
        let most = self.pace.bytes();
        let length = usize::try_from(left).map_or(most, |left| left.min(most));
        self.piece.resize(length, 0);
        if let Err(error) = self.source.read_exact_at(&mut self.piece, offset) {
            log::warn!("cannot read body {}: {error}", self.sha256);
            return Step::Failed;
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
                // It has to get somewhere: whoever stands still is asked again after a pause.
                let is_progress = self.offset.is_none() || have > offset;
                self.offset = Some(have);
                self.has_come(connection, have);
                if is_progress { Step::Onwards } else { Step::Failed }
            }
            Err(Trouble::Refused(ALTERED)) if self.altered + 1 == ALTERED_MAX => {
                log::error!("body {} arrives altered each time: is it damaged?", self.sha256);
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
    /// The peer has so much; what it had before is not counted again.
    fn has_come(&mut self, connection: &Connection, have: u64) {
        let news = have.saturating_sub(self.most);
        self.most = self.most.max(have);
        connection.peer.count(|figures| figures.body_bytes += news);
    }
}
