//! Rebuilds the Raft log's in-memory state from its segment files at startup.
//!
//! Recovery reads all segments in order, and verifies every checksum and the chain that links each
//! record to the previous one. It stops at the first bad record and classifies it. A *torn* tail,
//! which a power cut during the last write explains, was never acknowledged, so `Log` may truncate
//! it. Anything else is *damage* to synced data, and the log refuses to open. The `storage` module
//! comment lists the rules, some of which use the *watermark*, a separate file that records how far
//! the log was synced.
//!
//! Recovery itself removes only temporary files.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::index::{Entry, LogIndex};
use super::record::{Flaw, Header, Kind};
use super::segment::{self, NewSegment, Segment, VERSION};
use super::watermark::{SegmentOffset, StoredWatermark};
use super::window::{RecordResult, SegmentWindow};
use crate::common::disk::durable;
use crate::common::os::fs::{File, OpenOptions};
use crate::replication::raft::{EntryId, EntryKind, HardState, Index};

/// Bytes of a segment read at a time.
const WINDOW_BYTES: usize = 256 << 10;

/// The state recovered at startup.
#[derive(Debug)]
pub struct Recovered {
    /// The last synced hard state.
    pub hard_state: HardState,
    /// The last compacted entry.
    pub start: EntryId,
    /// The last entry; `start` when there is none.
    pub last: EntryId,
    /// The entries of kind `Membership`, in order.
    pub memberships: Vec<Entry>,
    /// The torn write that was truncated, if any. It had never been acknowledged.
    pub cut: Option<Cut>,
}

/// A torn tail that was cut off.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cut {
    /// The segment.
    pub path: PathBuf,
    /// The segment's new length.
    pub offset: u64,
}

/// Why the log cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Synced data is lost or corrupt. The node may have acknowledged that data, so it must not
    /// continue as if the log ended there.
    #[error(
        "{path} is damaged at byte {offset}: {flaw}, in data that had been synced; the node \
         cannot start, because it may have lost acknowledged writes or votes: run quorlited \
         forget DIR to set its data aside, then join the cluster again with \
         -join or, if it was the only node, restore a backup"
    )]
    Damaged {
        /// The segment.
        path: PathBuf,
        /// The byte offset of the damage.
        offset: u64,
        /// The kind of damage.
        flaw: Flaw,
    },
    /// A newer release wrote the log and is needed to read it.
    #[error(
        "{path} has format {version}, but this program supports formats up to {VERSION}: start \
         the newer program that wrote it"
    )]
    Version {
        /// The segment.
        path: PathBuf,
        /// The format version found.
        version: u32,
    },
    /// A file could not be read, created or synced. The error includes its path. A retry may
    /// succeed.
    #[error("cannot open the log: {0}")]
    Io(#[from] io::Error),
}

/// The recovered log and its write position.
#[derive(Debug, Default)]
pub(super) struct ReplayedLog {
    pub(super) log_index: LogIndex,
    pub(super) hard_state: HardState,
    pub(super) memberships: Vec<Entry>,
    pub(super) cut: Option<Cut>,
    /// Whether synced records may have been lost. This is suspected if the torn record is not
    /// missing a sector, as it would be after a power cut, or if the watermark is erased.
    pub(super) is_garbled: bool,
    /// The log is known to have been synced up to this entry.
    checkpoint: Index,
    /// The log is known to have been synced up to this file position.
    watermark: SegmentOffset,
    /// A power cut cannot erase the watermark, so if it is erased, a bad record at the end of the
    /// log also counts as damage.
    is_watermark_erased: bool,
    /// The end of the last segment's records, all of which are synced.
    pub(super) end: u64,
    /// The last segment's file length. It holds zeros from `end` to here.
    pub(super) blank_end: u64,
    /// Checksum of the last record.
    pub(super) chain: u32,
}

/// Reads all segments, or creates the first one if there is none. A log that ends before
/// `checkpoint` or before its watermark is damaged.
pub(super) fn replay_log(dir: &Path, checkpoint: Index) -> Result<ReplayedLog, OpenError> {
    durable::create_folder(dir)?;
    durable::sweep(dir)?;
    // A crash may have happened between a rename and its directory sync.
    durable::sync_folder(dir)?;
    let segments = segment::list(dir)?;
    let stored = StoredWatermark::read(dir)?;
    let (watermark, is_watermark_erased) =
        (stored.watermark().synced, stored == StoredWatermark::Erased);
    let mut replayed = ReplayedLog {
        checkpoint,
        watermark,
        is_watermark_erased,
        is_garbled: is_watermark_erased,
        ..ReplayedLog::default()
    };
    if segments.is_empty() {
        replayed.begin(dir)?;
    }
    let count = segments.len();
    let mut expected = segments.first().map(|(sequence, _)| *sequence);
    for (position, (sequence, path)) in segments.into_iter().enumerate() {
        if Some(sequence) != expected {
            return Err(OpenError::Damaged { path, offset: 0, flaw: Flaw::Gap });
        }
        expected = sequence.checked_add(1);
        replayed.replay(sequence, path, position + 1 == count)?;
    }
    let start = replayed.log_index.start.index;
    replayed.memberships.retain(|entry| entry.id.index > start);
    Ok(replayed)
}

impl ReplayedLog {
    /// Creates the first segment of an empty log.
    fn begin(&mut self, dir: &Path) -> io::Result<()> {
        let (previous, hard_state) = (EntryId::default(), &self.hard_state);
        let opening = NewSegment { sequence: 1, previous, chain: 0, hard_state };
        let (segment, length, chain) = Segment::create(dir, opening)?;
        self.log_index.reset(previous);
        self.log_index.add_segment(Arc::new(segment));
        self.end = length;
        self.blank_end = length;
        self.chain = chain;
        Ok(())
    }

    fn replay(&mut self, sequence: u64, path: PathBuf, is_last: bool) -> Result<(), OpenError> {
        let at = |error| OpenError::Io(durable::at(&path, &error));
        let damaged = |offset, flaw| OpenError::Damaged { path: path.clone(), offset, flaw };
        let file = OpenOptions::new().read(true).write(true).open(&path).map_err(at)?;
        let length = file.metadata().map_err(at)?.len();
        let head = SegmentWindow::new(&file, length, WINDOW_BYTES).head().map_err(at)?;
        let head = head.map_err(|flaw| damaged(0, flaw))?;
        if head.version > VERSION {
            return Err(OpenError::Version { path, version: head.version });
        }
        if self.log_index.segments.is_empty() {
            self.log_index.reset(head.header.id);
        } else if head.header.chain != self.chain || head.header.id != self.log_index.last {
            return Err(damaged(0, Flaw::Chain));
        }
        let segment = Arc::new(Segment { sequence, path: path.clone(), file, salt: head.salt });
        self.log_index.add_segment(Arc::clone(&segment));
        self.chain = head.header.checksum;
        self.end = head.header.record_bytes();

        let mut window = SegmentWindow::new(&segment.file, length, WINDOW_BYTES);
        let flaw = self.replay_records(&mut window, head.salt).map_err(at)?;
        let is_blank = flaw == Flaw::Blank && window.is_blank(self.end).map_err(at)?;
        // The first hard state cannot be torn, because it was synced before the file got its name.
        let is_damaged = if self.end == head.header.record_bytes() {
            true
        } else if is_last {
            // Only the last segment can have a torn tail.
            let ends_too_early = self.log_index.last.index < self.checkpoint
                || SegmentOffset { sequence, offset: self.end } < self.watermark;
            if ends_too_early {
                true
            } else if is_blank {
                false
            } else {
                self.is_watermark_erased
                    || flaw == Flaw::Order
                    || window.was_synced(self.end, head.salt).map_err(at)?
            }
        } else {
            !is_blank
        };
        if is_damaged {
            return Err(damaged(self.end, flaw));
        }
        if is_last {
            self.is_garbled |=
                !is_blank && !window.is_missing_sector(self.end, head.salt).map_err(at)?;
            self.cut = (!is_blank).then(|| Cut { path: path.clone(), offset: self.end });
            self.blank_end = if is_blank { length } else { self.end };
            // A killed process may have left data only in the page cache, and the next record will
            // claim that it is synced.
            segment.file.sync_all().map_err(at)?;
        }
        Ok(())
    }

    /// Replays records up to the first flaw, and leaves `self.end` at its offset.
    fn replay_records(&mut self, window: &mut SegmentWindow<&File>, salt: u32) -> io::Result<Flaw> {
        loop {
            let header = match window.header(self.end, salt)? {
                Ok(header) if header.chain == self.chain => header,
                Ok(_) => return Ok(Flaw::Chain),
                Err(flaw) => return Ok(flaw),
            };
            if let Err(flaw) = self.replay_record(window, &header)? {
                return Ok(flaw);
            }
            self.end += header.record_bytes();
            self.chain = header.checksum;
        }
    }

    /// Replays the record at `self.end` if it is intact and valid at this position.
    fn replay_record(
        &mut self,
        window: &mut SegmentWindow<&File>,
        header: &Header,
    ) -> RecordResult<()> {
        let id = header.id;
        if let Err(flaw) = window.check_body(self.end, header)? {
            return Ok(Err(flaw));
        }
        let last = self.log_index.last.index;
        match header.kind {
            Kind::HardState => {
                let read = |body: Arc<[u8]>| segment::hard_state_from(id, &body).ok_or(Flaw::Order);
                let hard_state = window.body(self.end, header)?.and_then(read);
                return Ok(hard_state.map(|state| self.hard_state = state));
            }
            Kind::Truncate if id.index <= last => {
                self.log_index.truncate(id);
                self.memberships.retain(|entry| entry.id.index <= id.index);
            }
            Kind::Compact if id.index <= last => self.log_index.compact(id),
            Kind::Reset => {
                self.log_index.reset(id);
                self.memberships.clear();
            }
            Kind::Entry(kind) if id.index.checked_sub(1) == Some(last) => {
                self.log_index.push(id, self.end);
                if kind == EntryKind::Membership {
                    let body = window.body(self.end, header)?;
                    return Ok(body.map(|body| self.memberships.push(Entry { id, kind, body })));
                }
            }
            Kind::Head | Kind::Truncate | Kind::Compact | Kind::Entry(_) => {
                return Ok(Err(Flaw::Order));
            }
        }
        Ok(Ok(()))
    }
}
