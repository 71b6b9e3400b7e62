//! Lists all records of a Raft log, valid or not, for diagnosis.
//!
//! The segments are divided into `Piece`s, each of which is a record or an unparsable range. A bad
//! record is classified as at startup: *torn* if a power cut during the last write explains it, and
//! otherwise *damaged*. Unlike startup, inspection continues past it.
//!
//! Inspection is read-only and works while the node runs. A write in progress may then appear torn,
//! and segments may disappear.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::vec::IntoIter;

use super::record::{self, Flaw, Header, Kind};
use super::segment;
use super::watermark::{SegmentOffset, StoredWatermark};
use super::window::SegmentWindow;
use crate::common::disk::durable;
use crate::common::os::fs::File;
use crate::replication::raft::EntryId;

/// Bytes of a segment read at a time.
const WINDOW_BYTES: usize = 256 << 10;

/// The integrity of a record or byte range in a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Intact.
    Good,
    /// Part of an incomplete write, or located after one. Startup truncates it.
    Torn(Flaw),
    /// Corrupted after it was synced. Startup salvages what it can.
    Damaged(Flaw),
}

/// A record, or a range of a segment that does not parse as one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// The segment.
    pub path: PathBuf,
    /// The offset in the segment.
    pub offset: u64,
    /// The length in bytes, up to the next `Piece`.
    pub bytes: u64,
    /// Whether this range is intact.
    pub condition: Condition,
    /// The record, if its header is valid.
    pub record: Option<Record>,
}

/// The contents of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The record's type.
    pub kind: Kind,
    /// The term and index in its header.
    pub id: EntryId,
    /// The segment was synced up to this offset when the record was written.
    pub synced: u64,
    /// Length of the body.
    pub body_bytes: usize,
    /// The body; `None` if it is incomplete or corrupt.
    pub body: Option<Arc<[u8]>>,
}

/// Iterates over the records and unparsable ranges of all segments. After an error it skips to the
/// next segment.
pub struct Pieces {
    segments: IntoIter<(u64, PathBuf)>,
    open: Option<SegmentInspector>,
    /// The position up to which the log is known to have been synced.
    watermark: SegmentOffset,
    /// The checksum that the next record must repeat; `None` if it is unknown.
    chain: Option<u32>,
}

/// Returns an iterator over the log in `dir`.
pub fn inspect(dir: &Path) -> io::Result<Pieces> {
    // Read the watermark (the synced position) first, so that it cannot be ahead of the segments of
    // a running node.
    let watermark = StoredWatermark::read(dir)?.watermark().synced;
    let segments = segment::list(dir)?.into_iter();
    Ok(Pieces { segments, open: None, watermark, chain: None })
}

/// The segment being inspected.
struct SegmentInspector {
    path: PathBuf,
    window: SegmentWindow<File>,
    length: u64,
    salt: u32,
    offset: u64,
    is_last: bool,
    /// The offset up to which this segment was synced, according to the watermark file.
    synced: u64,
    /// Set once a torn record has been found.
    torn: Option<Flaw>,
}

impl Iterator for Pieces {
    type Item = io::Result<Piece>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(open) = &mut self.open {
                match open.next(&mut self.chain) {
                    Ok(Some(piece)) => return Some(Ok(piece)),
                    Ok(None) => self.open = None,
                    Err(error) => {
                        let error = durable::at(&open.path, &error);
                        self.open = None;
                        return Some(Err(error));
                    }
                }
            }
            let (sequence, path) = self.segments.next()?;
            let is_last = self.segments.as_slice().is_empty();
            let synced =
                if sequence == self.watermark.sequence { self.watermark.offset } else { 0 };
            match SegmentInspector::new(path.clone(), is_last, synced) {
                Ok(open) => self.open = Some(open),
                // The running node has removed this segment since the directory was listed.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Some(Err(durable::at(&path, &error))),
            }
        }
    }
}

impl SegmentInspector {
    fn new(path: PathBuf, is_last: bool, synced: u64) -> io::Result<Self> {
        let file = File::open(&path)?;
        let length = file.metadata()?.len();
        let mut window = SegmentWindow::new(file, length, WINDOW_BYTES);
        // A damaged head is reported as the first `Piece`. Without its salt, no later header is
        // valid.
        let salt = window.head()?.map_or(0, |head| head.salt);
        Ok(Self { path, window, length, salt, offset: 0, is_last, synced, torn: None })
    }

    fn next(&mut self, chain: &mut Option<u32>) -> io::Result<Option<Piece>> {
        let offset = self.offset;
        let is_head = offset == 0;
        if !is_head && offset >= self.length {
            return Ok(None);
        }
        let salt = if is_head { 0 } else { self.salt };
        let (header, flaw) = match self.window.header(offset, salt)? {
            Ok(header) => (Some(header), self.flaw_of(&header, *chain)?),
            Err(Flaw::Blank)
                if !is_head && offset >= self.synced && self.window.is_blank(offset)? =>
            {
                return Ok(None);
            }
            Err(flaw) => (None, Some(flaw)),
        };
        let record = header.map(|header| self.record(&header)).transpose()?;
        let condition = self.classify(flaw)?;
        *chain = header.map(|header| header.checksum);
        self.offset = self.end_of(header.as_ref())?;
        let bytes = self.offset.min(self.length) - offset;
        Ok(Some(Piece { path: self.path.clone(), offset, bytes, condition, record }))
    }

    /// The end of the current `Piece`. A range without a valid header ends at the next valid
    /// header.
    fn end_of(&mut self, header: Option<&Header>) -> io::Result<u64> {
        if let Some(header) = header {
            return Ok(self.offset + header.record_bytes());
        }
        let from = self.offset + record::ALIGNMENT as u64;
        let next = self.window.find_header(from, self.salt)?;
        // An empty file yields exactly one `Piece`.
        Ok(next.map_or(self.length.max(1), |(at, _)| at))
    }

    /// Checks the chain and the body of the current record, whose header is valid.
    fn flaw_of(&mut self, header: &Header, chain: Option<u32>) -> io::Result<Option<Flaw>> {
        if chain.is_some_and(|chain| chain != header.chain) {
            return Ok(Some(Flaw::Chain));
        }
        Ok(self.window.check_body(self.offset, header)?.err())
    }

    fn record(&mut self, header: &Header) -> io::Result<Record> {
        let Header { kind, id, synced, body_bytes, .. } = *header;
        let body = self.window.body(self.offset, header)?.ok();
        Ok(Record { kind, id, synced, body_bytes, body })
    }

    fn classify(&mut self, flaw: Option<Flaw>) -> io::Result<Condition> {
        let Some(flaw) = flaw else {
            return Ok(self.torn.map_or(Condition::Good, Condition::Torn));
        };
        let is_damaged = self.offset == 0
            || !self.is_last
            || self.offset < self.synced
            || self.window.was_synced(self.offset, self.salt)?;
        if is_damaged {
            return Ok(Condition::Damaged(flaw));
        }
        self.torn = Some(flaw);
        Ok(Condition::Torn(flaw))
    }
}
