//! The watermark: the file `raft/watermark`, which records outside the Raft log how far the log has
//! been synced and committed.
//!
//! A log whose end was erased looks like one that was never longer. The watermark is written after
//! each sync of the log, so a power cut can never leave it ahead of the log. A log that ends before
//! the watermark has therefore lost synced records. The watermark may lag behind, because no write
//! waits for its sync.
//!
//! An entry is recorded as committed here once it is applied. At startup, the node applies the log
//! up to that entry without waiting for a leader, if the log holds the entry with the same term
//! (Raft paper, section 5.3).
//!
//! The file has two sectors with one watermark each. All writes go to one sector until a sync
//! begins, and then to the other, so that a torn write leaves the last synced watermark intact. The
//! higher of the two is used. Numbers are little-endian.
//!
//! | offset | size | field |
//! |-------:|-----:|-------|
//! |  0 |  8 | `QLWMRK01` |
//! |  8 | 56 | the fields of [`Watermark`] except `committed`, in order, then a 0; 8 bytes each |
//! | 64 |  4 | CRC32C of those fields |
//! | 68 | 16 | term and index of `committed`; zeros if an older release wrote the file |
//! | 84 |  4 | CRC32C of that term and index |

use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::record::{u32_at, u64_at};
use super::segment::SECTOR_BYTES;
use crate::common::disk::durable;
use crate::common::os::fs::{self, File};
use crate::common::os::{self, BackgroundQueue, BackgroundTask};
use crate::common::stats::{self, Stat};
use crate::replication::raft::{EntryId, Index, Term};

pub(super) const NAME: &str = "watermark";

const MAGIC: [u8; 8] = *b"QLWMRK01";

const FIELDS_BYTES: usize = 56;

const COMMITTED_BYTES: usize = 16;

/// How long the record of an applied entry may stay unsynced. A node that restarts after a power
/// cut and finds no majority serves data that is up to this much older. Each sync writes one block.
const UNSYNCED_MAX: Duration = Duration::from_secs(20);

/// The maximum number of log batches between two syncs of this file. This adds 3 % to the number of
/// syncs.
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
    /// The term of the hard state at that position.
    pub(super) term: Term,
    /// The index of the last entry at that position.
    pub(super) last: Index,
    /// The last applied entry that changed data. It is committed.
    pub(crate) changed: EntryId,
    /// The last applied entry of any kind.
    pub(crate) committed: EntryId,
}

/// The result of reading the watermark file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoredWatermark {
    Valid(Watermark),
    /// The file is missing because an older release wrote the log, or a power cut has torn both
    /// sectors.
    Unknown,
    /// Even the magic bytes, which never change, are gone or unreadable. The end of the log was
    /// written at the same time, so it may be gone too.
    Erased,
}

impl StoredWatermark {
    pub(crate) fn read(dir: &Path) -> io::Result<Self> {
        let path = dir.join(NAME);
        match fs::read(&path) {
            Err(error) if durable::is_bad_block(&error) => Ok(Self::Erased),
            read => {
                Ok(durable::optional(&path, read)?.map_or(Self::Unknown, |raw| Self::parse(&raw)))
            }
        }
    }

    fn parse(bytes: &[u8]) -> Self {
        let sectors =
            || bytes.chunks(SECTOR_BYTES).filter_map(|sector| sector.strip_prefix(&MAGIC));
        match sectors().filter_map(Watermark::decode).max() {
            Some(watermark) => Self::Valid(watermark),
            None if sectors().next().is_some() => Self::Unknown,
            None => Self::Erased,
        }
    }

    /// Returns the watermark, or a zero watermark, which every log satisfies, if there is no valid
    /// one.
    pub(crate) fn watermark(self) -> Watermark {
        match self {
            Self::Valid(watermark) => watermark,
            Self::Unknown | Self::Erased => Watermark::default(),
        }
    }
}

impl Watermark {
    /// Records that the log in `dir` once reached `last`. From then on, the log counts as damaged.
    pub(crate) fn record_loss(dir: &Path, last: EntryId) -> io::Result<()> {
        // No log can reach this position.
        let synced = SegmentOffset { sequence: u64::MAX, offset: 0 };
        Self { synced, term: last.term, last: last.index, ..Self::default() }.store(dir)
    }

    fn store(&self, dir: &Path) -> io::Result<()> {
        durable::replace(&dir.join(NAME), &self.encode().repeat(2))
    }

    fn encode(&self) -> [u8; SECTOR_BYTES] {
        let Self { synced, term, last, changed, committed } = *self;
        let SegmentOffset { sequence, offset } = synced;
        let fields = [sequence, offset, term, last, changed.term, changed.index, 0];
        let mut sector = [0; SECTOR_BYTES];
        let (magic, rest) = sector.split_at_mut(MAGIC.len());
        magic.copy_from_slice(&MAGIC);
        put_checked([committed.term, committed.index], put_checked(fields, rest));
        sector
    }

    /// Decodes a sector whose magic bytes have been stripped. Returns `None` if its checksum is
    /// wrong.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let (bytes, rest) = split_checked(bytes, FIELDS_BYTES)?;
        let field = |number: usize| u64_at(bytes, number * size_of::<u64>());
        let changed = EntryId { term: field(4), index: field(5) };
        let committed = split_checked(rest, COMMITTED_BYTES).map_or(changed, |(id, _)| EntryId {
            term: u64_at(id, 0),
            index: u64_at(id, size_of::<u64>()),
        });
        Some(Self {
            synced: SegmentOffset { sequence: field(0), offset: field(1) },
            term: field(2),
            last: field(3),
            changed,
            committed,
        })
    }
}

/// Writes numbers followed by their checksum, and returns the unused rest of `into`.
fn put_checked<const N: usize>(numbers: [u64; N], into: &mut [u8]) -> &mut [u8] {
    let (bytes, rest) = into.split_at_mut(size_of_val(&numbers));
    bytes.copy_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
    let (checksum, rest) = rest.split_at_mut(size_of::<u32>());
    checksum.copy_from_slice(&crc32c::crc32c(bytes).to_le_bytes());
    rest
}

/// Splits off the first `length` bytes if a valid checksum follows them. Returns those bytes and
/// the bytes after the checksum.
fn split_checked(bytes: &[u8], length: usize) -> Option<(&[u8], &[u8])> {
    let (checked, rest) = bytes.split_at_checked(length + size_of::<u32>())?;
    let numbers = &checked[..length];
    (crc32c::crc32c(numbers) == u32_at(checked, length)).then_some((numbers, rest))
}

/// Keeps the watermark file up to date. A failed write or sync is ignored, because it only makes
/// the watermark lag.
#[derive(Debug)]
pub(super) struct WatermarkFile {
    file: Arc<File>,
    latest: Watermark,
    /// The offset of the sector that currently receives the writes.
    offset: u64,
    /// Batches since the last sync began, and the term at that time.
    batches: u32,
    synced_term: Term,
    /// When the oldest applied entry that no sync covers yet was recorded.
    unsynced_at: Option<Instant>,
    syncing: Option<BackgroundTask<()>>,
}

impl WatermarkFile {
    pub(super) fn create(dir: &Path, latest: Watermark) -> io::Result<Self> {
        // A valid file is overwritten in place, which needs no free space.
        if !matches!(StoredWatermark::read(dir)?, StoredWatermark::Valid(_)) {
            latest.store(dir)?;
        }
        let path = dir.join(NAME);
        let file = File::options().write(true).open(&path).and_then(|file| {
            file.write_all_at(&latest.encode().repeat(2), 0)?;
            file.sync_data().map(|()| file)
        });
        let file = Arc::new(file.map_err(|error| durable::at(&path, &error))?);
        Ok(Self {
            file,
            latest,
            offset: 0,
            batches: 0,
            synced_term: latest.term,
            unsynced_at: None,
            syncing: None,
        })
    }

    /// Records the end of a log batch that has been synced.
    pub(super) fn record_batch(&mut self, end: Watermark, background: &mut BackgroundQueue) {
        let Watermark { changed, committed, .. } = self.latest;
        self.latest = Watermark { changed, committed, ..end };
        self.write();
        self.batches = self.batches.saturating_add(1);
        // Sync early in a new term, because a log that has lost a whole term would otherwise be
        // indistinguishable from a restored disk image.
        let is_due = self.batches >= BATCHES_PER_SYNC || end.term > self.synced_term;
        if is_due && self.can_sync() {
            self.begin_sync(background);
        }
    }

    /// Records the last applied entry and the last entry that changed data. The writer thread also
    /// calls this when idle, so that the last entries are eventually synced.
    pub(super) fn record_applied(
        &mut self,
        applied: EntryId,
        changed: EntryId,
        background: &mut BackgroundQueue,
    ) {
        // A replay after a restart applies entries that are already recorded.
        let (committed, changed) =
            (applied.max(self.latest.committed), changed.max(self.latest.changed));
        if (committed, changed) != (self.latest.committed, self.latest.changed) {
            self.latest = Watermark { changed, committed, ..self.latest };
            self.write();
            self.unsynced_at.get_or_insert_with(os::now);
        }
        if self.unsynced_at.is_some_and(|at| os::since(at) >= UNSYNCED_MAX) && self.can_sync() {
            self.begin_sync(background);
        }
    }

    fn can_sync(&self) -> bool {
        self.syncing.as_ref().is_none_or(|sync| sync.ends_within(Duration::ZERO))
    }

    /// Starts a background sync and switches to the other sector. Nothing is written here, because
    /// a write would change the file's modification time, which costs a commit of the file system's
    /// journal.
    fn begin_sync(&mut self, background: &mut BackgroundQueue) {
        stats::add_blocks(Stat::WrittenLog, 0, SECTOR_BYTES as u64);
        self.offset = SECTOR_BYTES as u64 - self.offset;
        (self.batches, self.synced_term, self.unsynced_at) = (0, self.latest.term, None);
        let file = Arc::clone(&self.file);
        self.syncing = Some(background.start("compaction", move || drop(file.sync_data())));
    }

    fn write(&self) {
        self.file.write_all_at(&self.latest.encode(), self.offset).ok();
    }
}

impl Drop for WatermarkFile {
    fn drop(&mut self) {
        self.write();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_torn_sector_is_ignored_and_an_erased_file_is_detected() {
        let at = |offset| Watermark {
            synced: SegmentOffset { sequence: 2, offset },
            term: 3,
            last: 9,
            changed: EntryId { term: 1, index: 7 },
            committed: EntryId { term: 3, index: 8 },
        };
        let mut bytes = [at(800).encode(), at(400).encode()].concat();
        assert_eq!(StoredWatermark::parse(&bytes), StoredWatermark::Valid(at(800)));
        // An older release does not write `committed`, and a torn `committed` is treated the same
        // way.
        for lost in [76..77, 68..88] {
            bytes[lost].fill(0);
            let older = Watermark { committed: at(800).changed, ..at(800) };
            assert_eq!(StoredWatermark::parse(&bytes), StoredWatermark::Valid(older));
        }
        bytes[20] ^= 1;
        assert_eq!(StoredWatermark::parse(&bytes), StoredWatermark::Valid(at(400)));
        assert_eq!(StoredWatermark::parse(&bytes[..SECTOR_BYTES + 30]), StoredWatermark::Unknown);
        for byte in [0, u8::MAX] {
            bytes.fill(byte);
            assert_eq!(StoredWatermark::parse(&bytes), StoredWatermark::Erased);
        }
    }
}
