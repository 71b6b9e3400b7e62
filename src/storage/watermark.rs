//! `raft/watermark` records, outside the log, how far the log has been synced.
//!
//! A log whose end was erased looks like one that was never longer. The watermark is written after
//! each sync of the log, so no power cut can leave it ahead. A log that ends before it has thus
//! lost synced records. It may be behind, because no write waits for its sync.
//!
//! The file has two sectors with one watermark each. The first is written after every batch, and
//! the second before each sync of this file. The higher one counts. Numbers are little-endian.
//!
//! | offset | size | field |
//! |-------:|-----:|-------|
//! |  0 |  8 | `QLWMRK01` |
//! |  8 | 56 | the fields of [`Watermark`] in their order, with 8 bytes for each number |
//! | 64 |  4 | CRC32C of those fields |

use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::durable;
use super::record::{u32_at, u64_at};
use super::segment::SECTOR_BYTES;
use crate::os::fs::{self, File};
use crate::os::{BackgroundQueue, BackgroundTask};
use crate::raft::{EntryId, Index, Term};
use crate::stats::{self, Stat};

pub(super) const NAME: &str = "watermark";

const MAGIC: [u8; 8] = *b"QLWMRK01";

const FIELDS_BYTES: usize = 56;

/// Batches between two syncs of the file. That adds 3 % to the syncs of the log. On a quiet node
/// Linux writes the file earlier, by default after half a minute.
const BATCHES_PER_SYNC: u32 = 32;

/// A position in the log's files. It never decreases, even if entries are dropped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SegmentOffset {
    pub(super) sequence: u64,
    pub(super) offset: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Watermark {
    /// The end of the synced records.
    pub(super) synced: SegmentOffset,
    /// The term of the hard state there.
    pub(super) term: Term,
    /// The last entry there.
    pub(super) last: Index,
    /// The last applied entry that has changed data. It is committed.
    pub(crate) changed: EntryId,
    /// The node has stopped in order, so the log never went further.
    pub(super) is_final: bool,
}

/// What the file holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoredWatermark {
    Valid(Watermark),
    /// An older release has written the log, or a power cut has torn both sectors.
    Unknown,
    /// Bytes that never change are gone. The log's end was written with them, and may be gone too.
    Erased,
}

impl StoredWatermark {
    pub(crate) fn read(folder: &Path) -> io::Result<Self> {
        let path = folder.join(NAME);
        match fs::read(&path) {
            Err(error) if durable::is_bad_block(&error) => Ok(Self::Erased),
            read => Ok(durable::optional(&path, read)?.map_or(Self::Unknown, |it| Self::of(&it))),
        }
    }

    fn of(bytes: &[u8]) -> Self {
        let sectors = || bytes.chunks(SECTOR_BYTES).filter_map(|it| it.strip_prefix(&MAGIC));
        match sectors().filter_map(Watermark::decode).max() {
            Some(watermark) => Self::Valid(watermark),
            None if sectors().next().is_some() => Self::Unknown,
            None => Self::Erased,
        }
    }

    /// The watermark, or one that every log reaches.
    pub(crate) fn watermark(self) -> Watermark {
        match self {
            Self::Valid(watermark) => watermark,
            Self::Unknown | Self::Erased => Watermark::default(),
        }
    }
}

impl Watermark {
    /// Whether a log with this last entry is known to be whole. A release without watermarks may
    /// have added to it since the stop.
    pub(crate) const fn has_ended_at(&self, last: Index) -> bool {
        self.is_final && self.last == last
    }

    /// Records that the log in `folder` once reached `last`. From then on it counts as damaged.
    pub(crate) fn record_loss(folder: &Path, last: EntryId) -> io::Result<()> {
        let synced = SegmentOffset { sequence: u64::MAX, offset: 0 };
        Self { synced, term: last.term, last: last.index, ..Self::default() }.store(folder)
    }

    fn store(&self, folder: &Path) -> io::Result<()> {
        durable::replace(&folder.join(NAME), &self.encode().repeat(2))
    }

    fn encode(&self) -> [u8; SECTOR_BYTES] {
        let Self { synced: SegmentOffset { sequence, offset }, term, last, changed, is_final } =
            *self;
        let fields = [sequence, offset, term, last, changed.term, changed.index, is_final.into()];
        let fields = fields.map(u64::to_le_bytes);
        let checksum = crc32c::crc32c(fields.as_flattened()).to_le_bytes();
        let mut sector = [0; SECTOR_BYTES];
        let (magic, rest) = sector.split_at_mut(MAGIC.len());
        magic.copy_from_slice(&MAGIC);
        rest[..FIELDS_BYTES].copy_from_slice(fields.as_flattened());
        rest[FIELDS_BYTES..][..checksum.len()].copy_from_slice(&checksum);
        sector
    }

    /// Takes a sector without its magic bytes.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let bytes = bytes.get(..FIELDS_BYTES + size_of::<u32>())?;
        if crc32c::crc32c(&bytes[..FIELDS_BYTES]) != u32_at(bytes, FIELDS_BYTES) {
            return None;
        }
        let field = |number: usize| u64_at(bytes, number * size_of::<u64>());
        Some(Self {
            synced: SegmentOffset { sequence: field(0), offset: field(1) },
            term: field(2),
            last: field(3),
            changed: EntryId { term: field(4), index: field(5) },
            is_final: field(6) != 0,
        })
    }
}

/// Keeps the file up to date. It ignores a failed write or sync, which only leaves the file behind.
#[derive(Debug)]
pub(super) struct WatermarkFile {
    file: Arc<File>,
    latest: Watermark,
    /// Batches since the last sync began, and the term at that time.
    batches: u32,
    synced_term: Term,
    syncing: Option<BackgroundTask<()>>,
}

impl WatermarkFile {
    pub(super) fn create(folder: &Path, latest: Watermark) -> io::Result<Self> {
        // A sound file is overwritten, which needs no space on the disk.
        if !matches!(StoredWatermark::read(folder)?, StoredWatermark::Valid(_)) {
            latest.store(folder)?;
        }
        let path = folder.join(NAME);
        let file = File::options().write(true).open(&path).and_then(|file| {
            file.write_all_at(&latest.encode().repeat(2), 0)?;
            file.sync_data().map(|()| file)
        });
        let file = Arc::new(file.map_err(|error| durable::at(&path, &error))?);
        Ok(Self { file, latest, batches: 0, synced_term: latest.term, syncing: None })
    }

    /// Notes the end of a batch that has been synced.
    pub(super) fn note_batch(&mut self, end: Watermark, background: &mut BackgroundQueue) {
        self.latest = Watermark { changed: self.latest.changed, ..end };
        self.write(0);
        self.batches = self.batches.saturating_add(1);
        // A log that has lost a whole term could not be told from an image that was put back.
        let is_due = self.batches >= BATCHES_PER_SYNC || end.term > self.synced_term;
        if is_due && self.syncing.as_ref().is_none_or(|sync| sync.ends_within(Duration::ZERO)) {
            self.write(SECTOR_BYTES as u64);
            stats::add_blocks(Stat::WrittenLog, 0, SECTOR_BYTES as u64);
            (self.batches, self.synced_term) = (0, end.term);
            let file = Arc::clone(&self.file);
            self.syncing = Some(background.start("compaction", move || drop(file.sync_data())));
        }
    }

    pub(super) fn note_change(&mut self, changed: EntryId) {
        if changed.index > self.latest.changed.index {
            self.latest.changed = changed;
            self.write(0);
        }
    }

    fn write(&self, offset: u64) {
        self.file.write_all_at(&self.latest.encode(), offset).ok();
    }
}

impl Drop for WatermarkFile {
    fn drop(&mut self) {
        self.latest.is_final = true;
        self.write(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_torn_sector_is_passed_over_and_an_erased_file_is_noticed() {
        let at = |offset| Watermark {
            synced: SegmentOffset { sequence: 2, offset },
            term: 3,
            last: 9,
            changed: EntryId { term: 1, index: 7 },
            is_final: true,
        };
        let mut bytes = [at(800).encode(), at(400).encode()].concat();
        assert_eq!(StoredWatermark::of(&bytes), StoredWatermark::Valid(at(800)));
        bytes[20] ^= 1;
        assert_eq!(StoredWatermark::of(&bytes), StoredWatermark::Valid(at(400)));
        assert_eq!(StoredWatermark::of(&bytes[..SECTOR_BYTES + 30]), StoredWatermark::Unknown);
        for byte in [0, u8::MAX] {
            bytes.fill(byte);
            assert_eq!(StoredWatermark::of(&bytes), StoredWatermark::Erased);
        }
    }
}
