//! Rebuilds a damaged Raft log from the records that can still be read.
//!
//! The new log begins at the checkpoint (the last entry that is durable in the database file), so
//! damage before the checkpoint loses nothing. After the checkpoint, an entry is kept only if it
//! provably follows the previous one. `Salvage` reports what may have been lost, including whether
//! the node's vote is still known, and the caller decides whether to continue without it. Until
//! then, the old log is only read.
//!
//! The new log is written as a single segment in the directory `mending`. Renaming that segment to
//! `mended` is the commit point. The old segments then move to `damaged/`, and the new segment gets
//! a regular name. If a crash interrupts these steps, the next startup completes them.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::index::{Entry, bytes_in_memory};
use super::log::Log;
use super::options::Options;
use super::record::{ALIGNMENT, Flaw, Header, Kind};
use super::recovery::OpenError;
use super::segment::{self, HEAD_BYTES, VERSION};
use super::watermark::{self, SegmentOffset, StoredWatermark};
use super::window::SegmentWindow;
use crate::common::disk::durable::{self, remove_dir_tree};
use crate::common::memory;
use crate::common::os::fs::{self, File};
use crate::replication::raft::{EntryId, EntryKind, HardState, Index, Term};

/// The directory in which the new log is written.
pub(crate) const REBUILDING: &str = "mending";

/// The name of the committed new segment, until it has replaced the old ones.
const REBUILT: &str = "mended";

/// The directory that keeps the segments of the last damaged log.
pub(crate) const DAMAGED: &str = "damaged";

/// Bytes of a segment read at a time.
const WINDOW_BYTES: usize = 256 << 10;

/// The new log is synced whenever this many bytes of entries are buffered.
const BATCH_BYTES: usize = 4 << 20;

const ONE_SEGMENT: Options =
    Options { segment_bytes: u64::MAX, ahead_bytes: 0, recent_bytes_max: 0 };

/// The result of reading a damaged log: a new log, and a description of what is missing from it.
pub(crate) struct Salvage {
    /// The new log, with the entries from the checkpoint up to the first missing one.
    pub(crate) log: Log,
    /// A message that locates the first damage, if there is any.
    pub(crate) damage: Option<String>,
    /// A message that locates the loss of entries after the checkpoint that may have been
    /// acknowledged. `None` if there is no such loss.
    pub(crate) loss: Option<String>,
    /// A message that is set if the last batch is corrupt, either from a power cut or from later
    /// damage, or if the watermark file is erased.
    pub(crate) garbled: Option<String>,
    /// The last readable hard state, with the highest term that appears in any record.
    pub(crate) hard_state: HardState,
    /// Whether `hard_state` is certain, because no damaged range can hide a later one.
    pub(crate) is_vote_known: bool,
    /// The last readable membership entry, even if it is not in `log`.
    pub(crate) membership: Option<Entry>,
    /// Whether the device failed to read some blocks.
    pub(crate) has_bad_blocks: bool,
    /// The last entry that the old log is known to have had. `None` if its end cannot be
    /// determined.
    pub(crate) known_end: Option<Index>,
    /// The end of the last intact record.
    reached: SegmentOffset,
    /// Whether the log ends with a bad record that a power cut may have left.
    has_broken_end: bool,
    checkpoint: EntryId,
    /// The index at which the old log ended, as of the last record read.
    end: Index,
    /// Whether the old log has a different entry at the checkpoint's index.
    is_foreign: bool,
    /// The checksum that the next record must repeat, if it is known.
    chain: Option<u32>,
    unsynced_bytes: usize,
}

impl Salvage {
    /// Starts rebuilding the log in `dir`. The caller must finish by calling [`replace`], or by
    /// removing [`REBUILDING`].
    pub(crate) fn begin(dir: &Path, checkpoint: EntryId) -> Result<Self, OpenError> {
        remove_dir_tree(&dir.join(REBUILDING))?;
        Self::read(dir, &dir.join(REBUILDING), checkpoint)
    }

    /// Reads the log in `dir`, and writes the entries after `checkpoint` to a new log in `into`.
    pub(crate) fn read(dir: &Path, into: &Path, checkpoint: EntryId) -> Result<Self, OpenError> {
        let segments = match dir.join(REBUILT) {
            rebuilt if fs::is_present(&rebuilt) => vec![(1, rebuilt)],
            _ if fs::is_dir(dir) => segment::list(dir)?,
            _ => Vec::new(),
        };
        let (mut log, _) = Log::open(into, ONE_SEGMENT)?;
        log.reset(checkpoint).map_err(io::Error::other)?;
        let mut salvage = Self {
            log,
            damage: None,
            loss: None,
            garbled: None,
            hard_state: HardState::default(),
            is_vote_known: false,
            membership: None,
            has_bad_blocks: false,
            known_end: None,
            reached: SegmentOffset::default(),
            has_broken_end: false,
            checkpoint,
            end: 0,
            is_foreign: false,
            chain: None,
            unsynced_bytes: 0,
        };
        for (number, (sequence, path)) in segments.iter().enumerate() {
            salvage.reached = SegmentOffset { sequence: *sequence, offset: 0 };
            salvage.read_segment(path, number + 1 == segments.len())?;
        }
        let (end, at) = (salvage.end, checkpoint.index);
        if segments.is_empty() {
            salvage.record_loss(format!("{} holds no log", dir.display()));
        } else if salvage.misses_checkpoint() {
            salvage.record_loss(format!(
                "the log in {} ends at entry {end}, and does not hold entry {at} of term {}, at \
                 which the database stands",
                dir.display(),
                checkpoint.term
            ));
        }
        // If `REBUILT` exists, the watermark belongs to the old segments and does not apply.
        if !fs::is_present(&dir.join(REBUILT)) {
            let last = segments.last().map_or(dir, |(_, path)| path);
            salvage.compare(StoredWatermark::read(dir)?, last);
        }
        salvage.record_term(checkpoint.term);
        salvage.log.sync().map_err(io::Error::other)?;
        Ok(salvage)
    }

    /// Returns, for each segment in `dir` whose head is readable, the entry after which it begins.
    pub(crate) fn starts(dir: &Path) -> Vec<EntryId> {
        let start = |(_, path): (_, PathBuf)| {
            let file = File::open(path).ok()?;
            let length = file.metadata().ok()?.len();
            let mut window = SegmentWindow::new(file, length, WINDOW_BYTES).tolerating_bad_blocks();
            Some(window.head().ok()?.ok()?.header.id)
        };
        segment::list(dir).unwrap_or_default().into_iter().filter_map(start).collect()
    }

    /// Compares the end of the old log with its watermark, the separately stored position up to
    /// which it was synced. `last` is the path of the last segment.
    fn compare(&mut self, stored: StoredWatermark, last: &Path) {
        let (path, offset) = (last.display(), self.reached.offset);
        let watermark = match stored {
            StoredWatermark::Valid(watermark) => watermark,
            StoredWatermark::Unknown => return,
            StoredWatermark::Erased if self.has_broken_end => {
                (self.known_end, self.is_vote_known) = (Some(self.end), false);
                self.record_loss(format!(
                    "{path} is damaged at byte {offset}, and its watermark is erased"
                ));
                return;
            }
            StoredWatermark::Erased => {
                self.garbled.get_or_insert_with(|| format!("the watermark of {path} is erased"));
                return;
            }
        };
        if self.reached >= watermark.synced {
            self.known_end = Some(self.end);
            return;
        }
        self.known_end = Some(self.end.max(watermark.last));
        self.record_term(watermark.term);
        self.is_vote_known = false;
        let message = format!("{path} is damaged at byte {offset}: synced records are missing");
        if self.log.last().index < watermark.last {
            self.record_loss(format!("{message}, up to entry {}", watermark.last));
        } else {
            self.damage.get_or_insert(message);
        }
    }

    /// Whether the old log ends before the checkpoint, or has a different entry there.
    pub(crate) const fn misses_checkpoint(&self) -> bool {
        self.end < self.checkpoint.index || self.is_foreign
    }

    fn read_segment(&mut self, path: &Path, is_last: bool) -> Result<(), OpenError> {
        let at = |error| OpenError::Io(durable::at(path, &error));
        let file = File::open(path).map_err(at)?;
        let length = file.metadata().map_err(at)?.len();
        let mut window = SegmentWindow::new(file, length, WINDOW_BYTES).tolerating_bad_blocks();
        let salt = match window.head().map_err(at)? {
            Ok(head) if head.version > VERSION => {
                return Err(OpenError::Version { path: path.to_owned(), version: head.version });
            }
            Ok(head) => {
                self.follow_chain(&head.header, path, 0);
                self.end_at(head.header.id, path, 0);
                Some(head.salt)
            }
            Err(flaw) => {
                self.chain = None;
                self.record_damage(path, 0, flaw);
                // The file name contains the index at which the segment begins, but not the term.
                let index = segment::index_before(path).unwrap_or(Index::MAX);
                self.end_at(EntryId { term: self.log.term_at(index).unwrap_or(0), index }, path, 0);
                window.find_salt().map_err(at)?
            }
        };
        match salt {
            Some(salt) => self.read_records(&mut window, salt, path, is_last).map_err(at)?,
            None => self.skip(path, 0, Flaw::Header),
        }
        self.has_bad_blocks |= window.has_bad_block_from(0);
        Ok(())
    }

    fn read_records(
        &mut self,
        window: &mut SegmentWindow<File>,
        salt: u32,
        path: &Path,
        is_last: bool,
    ) -> io::Result<()> {
        let (mut offset, mut synced) = (HEAD_BYTES, 0);
        loop {
            let header = match window.header(offset, salt)? {
                Err(Flaw::Header) => window.corrected_header(offset, salt)?.ok_or(Flaw::Header),
                header => header,
            };
            // A sector that the device wrote to the wrong position contains valid records, so check
            // that the header's synced offset is plausible here.
            let is_in_place = |header: &Header| (synced..=offset).contains(&header.synced);
            let header =
                header.and_then(|h| if is_in_place(&h) { Ok(h) } else { Err(Flaw::Order) });
            let body = match &header {
                Ok(header) => window.body(offset, header)?,
                Err(flaw) => Err(*flaw),
            };
            if let Err(flaw) = body
                && offset > HEAD_BYTES
            {
                if flaw == Flaw::Blank && window.is_blank(offset)? {
                    return Ok(());
                }
                let may_be_torn = is_last
                    && self.end >= self.checkpoint.index
                    && (flaw == Flaw::Blank || !window.has_bad_block_from(offset));
                if may_be_torn && !window.was_synced(offset, salt)? {
                    let is_garbled = !window.is_missing_sector(offset, salt)?;
                    self.has_broken_end = true;
                    self.garbled = is_garbled.then(|| describe_damage(path, offset, flaw));
                    return Ok(());
                }
            }
            match header {
                Ok(header) => {
                    self.follow_chain(&header, path, offset);
                    if body.is_ok() {
                        self.reached.offset = offset + header.record_bytes();
                    }
                    self.replay_record(&header, body, path, offset)?;
                    (offset, synced) = (offset + header.record_bytes(), header.synced);
                }
                Err(flaw) => {
                    self.skip(path, offset, flaw);
                    let next = window.find_header(offset + ALIGNMENT as u64, salt)?;
                    let Some((next, _)) = next else { return Ok(()) };
                    offset = next;
                }
            }
        }
    }

    /// Records a loss if the record does not chain to the previous one, and continues the chain
    /// from it.
    fn follow_chain(&mut self, header: &Header, path: &Path, offset: u64) {
        if self.chain.is_some_and(|chain| chain != header.chain) {
            self.skip(path, offset, Flaw::Chain);
        }
        self.chain = Some(header.checksum);
    }

    /// Replays a record whose header is valid.
    fn replay_record(
        &mut self,
        header: &Header,
        body: Result<Arc<[u8]>, Flaw>,
        path: &Path,
        offset: u64,
    ) -> io::Result<()> {
        let id = header.id;
        self.record_term(id.term);
        if let Err(flaw) = body {
            self.record_damage(path, offset, flaw);
        }
        match (header.kind, body) {
            (Kind::HardState, body) => {
                let read = body.ok().and_then(|body| segment::hard_state_from(id, &body));
                let read = read.filter(|read| read.term == self.hard_state.term);
                self.is_vote_known = read.is_some();
                self.hard_state.vote = read.and_then(|read| read.vote);
            }
            (Kind::Compact, _) => {}
            (Kind::Head | Kind::Truncate | Kind::Reset, _) => self.end_at(id, path, offset),
            (Kind::Entry(kind), body) => {
                let entry = body.map(|body| Entry { id, kind, body });
                if kind == EntryKind::Membership {
                    self.membership = entry.clone().ok().or(self.membership.take());
                }
                match entry {
                    _ if id.index <= self.checkpoint.index => self.end_at(id, path, offset),
                    Ok(entry) if self.is_next(id) => self.append(&entry)?,
                    Ok(_) => self.record_loss(describe_damage(path, offset, Flaw::Order)),
                    Err(flaw) => self.record_loss(describe_damage(path, offset, flaw)),
                }
                self.end = id.index;
            }
        }
        Ok(())
    }

    /// Whether the entry `id` provably follows the new log's entry before it.
    ///
    /// Damage may hide a truncation that replaced entries. An entry is therefore accepted only if
    /// it has the same term as its predecessor (one leader wrote both), or if it has a later term
    /// and either directly follows the checkpoint (which is committed) or follows the log's last
    /// entry with no loss in between.
    fn is_next(&self, id: EntryId) -> bool {
        if self.is_foreign {
            return false;
        }
        let before = self.log.term_at(id.index - 1);
        let is_first = id.index - 1 == self.checkpoint.index;
        let is_unbroken = self.loss.is_none() && id.index - 1 == self.log.last().index;
        before.is_some_and(|term| term == id.term || (term < id.term && (is_first || is_unbroken)))
    }

    fn append(&mut self, entry: &Entry) -> io::Result<()> {
        self.loss = None;
        self.log.truncate_from(entry.id.index);
        self.log.append(entry);
        self.unsynced_bytes += bytes_in_memory(entry.body.len());
        if self.unsynced_bytes >= memory::scaled(BATCH_BYTES) {
            self.unsynced_bytes = 0;
            self.log.sync().map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Handles a record which shows that the old log ended at `id` at that point. If the new log
    /// reaches that far, the earlier damage has lost no entries.
    fn end_at(&mut self, id: EntryId, path: &Path, offset: u64) {
        self.end = id.index;
        let checkpoint = self.checkpoint;
        if id.index <= checkpoint.index {
            self.is_foreign = id.index == checkpoint.index && id.term != checkpoint.term;
        } else if self.log.term_at(id.index) != Some(id.term) {
            return self.record_loss(describe_damage(path, offset, Flaw::Gap));
        }
        self.loss = None;
        self.log.truncate_from(id.index.max(checkpoint.index) + 1);
    }

    fn record_term(&mut self, term: Term) {
        if term > self.hard_state.term {
            self.hard_state = HardState { term, vote: None };
            self.is_vote_known = false;
        }
    }

    /// Records that an unreadable range is skipped. It may have held any records, including a vote.
    fn skip(&mut self, path: &Path, offset: u64, flaw: Flaw) {
        self.chain = None;
        self.is_vote_known = false;
        self.record_loss(describe_damage(path, offset, flaw));
    }

    fn record_loss(&mut self, message: String) {
        self.damage.get_or_insert_with(|| message.clone());
        self.loss.get_or_insert(message);
    }

    fn record_damage(&mut self, path: &Path, offset: u64, flaw: Flaw) {
        self.damage.get_or_insert_with(|| describe_damage(path, offset, flaw));
    }
}

fn describe_damage(path: &Path, offset: u64, flaw: Flaw) -> String {
    format!("{} is damaged at byte {offset}: {flaw}", path.display())
}

/// Replaces the log in `dir` with the new log from [`Salvage::begin`].
pub(crate) fn replace(dir: &Path, mut new: Log) -> io::Result<()> {
    new.sync().map_err(io::Error::other)?;
    let segments = segment::list(&dir.join(REBUILDING))?;
    let [(_, only)] = &segments[..] else {
        return Err(io::Error::other(
            "there is not enough free space on the disk to repair the log",
        ));
    };
    remove_dir_tree(&dir.join(DAMAGED))?;
    durable::rename(only, &dir.join(REBUILT))?;
    finish(dir)
}

/// Completes a replacement, if a committed new segment exists: moves the old segments aside and
/// gives the new one its regular name. Also called at startup.
pub(crate) fn finish(dir: &Path) -> io::Result<()> {
    let (rebuilt, aside) = (dir.join(REBUILT), dir.join(DAMAGED));
    if fs::is_present(&rebuilt) {
        durable::create_folder(&aside)?;
        for (_, path) in segment::list(dir)? {
            durable::rename(&path, &aside.join(path.file_name().unwrap_or_default()))?;
        }
        durable::unlink(&dir.join(watermark::NAME))?;
        durable::sync_folder(dir)?;
        durable::rename(&rebuilt, &first_segment(dir, &rebuilt)?)?;
    }
    remove_dir_tree(&dir.join(REBUILDING))
}

/// Returns the path that the segment at `path` must have as the first segment of the log in `dir`.
fn first_segment(dir: &Path, path: &Path) -> io::Result<PathBuf> {
    let file = File::open(path).map_err(|error| durable::at(path, &error))?;
    let head = SegmentWindow::new(file, HEAD_BYTES, WINDOW_BYTES).head()?;
    let head = head.map_err(|flaw| io::Error::other(describe_damage(path, 0, flaw)))?;
    Ok(dir.join(segment::file_name(1, head.header.id.index + 1)))
}

#[cfg(test)]
mod tests;
