//! Writes the archive on the leader: uploads Raft log entries to a target, maintains the index (the
//! file that lists a timeline's backups and log files), and deletes expired files.
//!
//! The archiver opens one `ArchiveWriter` for each period of leadership. Each writer has a
//! separate *run*, a numbered series of log files, so a deposed leader cannot overwrite its
//! successor's files.
//!
//! No log file is ever replaced, because a bucket may keep and bill every version. An entry is
//! uploaded immediately in a small file, and a second time when the small files are merged.
//!
//! Each step can be repeated after an error, because of this order:
//!
//! * A detached body (the content of a large entry) is stored before its entry.
//! * A run is in the index before its first file is stored.
//! * A *break* (a load or a gap, across which the log cannot be replayed), a backward step of the
//!   clock, or a period in which a protected file was not watched is in the index before the entries
//!   after it are stored.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::error::ArchiveWriteError;
use super::expiry;
use super::receipts::LogReceipts;
use super::timeline_lookup::TimelineLookup;
use crate::common::util::clock_record::DatedEntry;
use crate::common::util::stop::Stop;
use crate::common::{memory, os};
use crate::engine::entries::body_of;
use crate::engine::files::fork::Fork;
use crate::engine::files::lineage::Lineage;
use crate::engine::files::verdict::CopyVerdict;
use crate::recovery::backends::hashing::{MeteredReader, PackedReader};
use crate::recovery::restore::Point;
use crate::recovery::restore::format::index::{
    ArchiveIndex, BaseBackup, LogBreak, LogRun, ReplayCheck, SMALL_FILES_MAX, TakeoverRecord,
};
use crate::recovery::restore::format::log_file::{
    self, FileDefect, LogFileSummary, ZSTD_LEVEL, is_load,
};
use crate::recovery::restore::format::sightings::Approach;
use crate::recovery::restore::reading::store::{ArchiveDamage, ArchiveError, ArchiveStore};
use crate::recovery::source::{ClusterMember, DetachedBody, Source, WatchedFile};
use crate::replication::storage::Entry;

/// Small files are merged once they hold this many uncompressed bytes.
const FULL_BYTES: usize = 1 << 20;

/// A backlog is uploaded in files of about this size, which bounds the memory of the writer and of
/// readers.
const FILE_BYTES_MAX: usize = 4 << 20;

/// The index is saved after this many files. Readers find later files by trying their names.
const FILES_PER_INDEX: usize = 16;

/// In a bucket, a save needs six requests, so it happens only once between two merges.
const FILES_PER_INDEX_IN_BUCKET: usize = 33;

/// Maximum number of files that are deleted in one step, so that uploads never wait long.
const REMOVED_AT_ONCE: usize = 64;

/// How long a new leader waits for its writer thread to apply the log before it tries again.
const APPLY_WAIT_MAX: Duration = Duration::from_secs(10);

/// Bounds of the pause between two checks of the index. With a file every 10 s, the saves of
/// the index come just often enough to replace the checks.
const CHECK_PAUSE_MIN: Duration = Duration::from_secs(1);
const CHECK_PAUSE_MAX: Duration = Duration::from_mins(6);

/// The number of files in which a new leader looks for the time of the last entry. A file has no
/// time after an idle restart, or if an older release has encrypted it.
const FILES_SEARCHED_MAX: usize = 16;

/// Consecutive entries, encoded but not compressed.
#[derive(Clone, Default)]
struct EntryBuffer {
    bytes: Vec<u8>,
    summary: LogFileSummary,
}

impl EntryBuffer {
    fn push(&mut self, entry: &Entry) {
        log_file::push(&mut self.bytes, entry);
        self.summary.push(entry);
    }
}

pub(super) struct ArchiveWriter {
    store: ArchiveStore,
    node: Arc<dyn Source>,
    stop: Stop,
    pub(super) term: u64,
    opened_at: Instant,
    /// The writer's age and last entry when it last read the index back.
    checked: (Duration, u64),
    /// Set if this writer must be replaced by a new one, which continues from the target's index.
    pub(super) is_orphaned: bool,
    pub(super) index: ArchiveIndex,
    /// The index as it is stored at the target.
    pub(super) saved: ArchiveIndex,
    /// The last entry that the target has, or that a recorded gap covers.
    pub(super) archived: u64,
    /// The last entry whose time was examined, and that time.
    last_dated: DatedEntry,
    /// The entries in the small files that are not merged yet.
    unmerged: EntryBuffer,
    /// Whether an upload has failed since the last merge. Its file may have been stored
    /// nevertheless.
    has_failed_upload: bool,
    /// The value of `index.expired` for which all expired files have been deleted.
    cleared: u64,
    /// Backups that exist although the catalogue no longer lists them.
    uncatalogued: BTreeSet<String>,
    pub(super) receipts: LogReceipts,
}

impl ArchiveWriter {
    /// Begins a run after the last entry of this cluster's timeline, or begins a new timeline.
    pub(super) fn open(
        store: &ArchiveStore,
        node: &Arc<dyn Source>,
        lookup: &mut TimelineLookup,
        receipts: &LogReceipts,
        stop: &Stop,
    ) -> Result<Self, ArchiveWriteError> {
        let term = node.confirm_lead()?;
        // The archive may have entries that a new leader has not applied yet.
        node.wait_applied(APPLY_WAIT_MAX).map_err(ArchiveWriteError::Node)?;
        let prefix = format!("{}-", node.name());
        let existing = lookup.find(store, &prefix)?;
        let newest = || store.stored_index(&store.timelines().ok()?.pop()?).ok()?.ok();
        store
            .keys
            .may_follow(existing.clone().or_else(newest).is_some_and(|index| index.is_encrypted))?;
        let mut resumed = None;
        if let Some(index) = existing {
            match find_end(store, &**node, &index, receipts)? {
                LogEnd::Continued(archived) => resumed = Some((index, archived)),
                LogEnd::Unknown(error) => {
                    log::warn!("{error}. The end of the log is unknown, so a new timeline begins");
                }
                LogEnd::RolledBack => {
                    log::warn!("the data was rolled back: the archive begins a new timeline");
                }
            }
        }
        let time = resumed.as_ref().map(|(index, archived)| last_time(store, index, *archived));
        let time = time.transpose()?.unwrap_or_else(|| node.applied_time());
        let (mut index, archived) = resumed.unwrap_or_else(|| {
            let timeline = format!("{prefix}{:08x}", os::random_u64() >> 32);
            let (applied, lineage) = node.lineage();
            (
                ArchiveIndex { timeline, expired: applied, lineage, ..ArchiveIndex::default() },
                applied,
            )
        });
        index.is_encrypted = store.keys.recipients.is_some();
        if index.takeover.is_none() {
            index.takeover = takeover_of(&**node, store)?;
        }
        // The previous leader's last small files are never merged, so count them as they are.
        index.add_cost(index.runs.last().map_or(0, |run| run.files.len()), 0);
        index.begin_run(archived + 1, os::random_u64());
        let mut writer = Self {
            store: store.clone(),
            node: node.clone(),
            stop: stop.clone(),
            term,
            opened_at: os::now(),
            checked: (Duration::ZERO, archived),
            is_orphaned: false,
            index,
            saved: ArchiveIndex::default(),
            archived,
            last_dated: DatedEntry { entry: archived, time },
            unmerged: EntryBuffer::default(),
            has_failed_upload: false,
            cleared: 0,
            uncatalogued: BTreeSet::new(),
            receipts: receipts.clone(),
        };
        writer.save()?;
        if is_garbled(store, &writer.index.timeline)? {
            return Err(ArchiveWriteError::Garbled(writer.index.timeline));
        }
        lookup.remember(&writer.index.timeline);
        Ok(writer)
    }

    /// Fails if the target has a different index, with which readers may not find this run. That
    /// happens if a former leader's upload arrives late, or if the disk is exchanged. A later
    /// leader replaces the index too, which is no fault of the target.
    pub(super) fn check_index(&mut self) -> Result<(), ArchiveWriteError> {
        self.is_orphaned = !self.store.has_index(&self.saved)?;
        self.checked = (os::since(self.opened_at), self.archived);
        if self.is_orphaned {
            self.confirm_term()?;
            return Err(ArchiveWriteError::Orphaned);
        }
        Ok(())
    }

    /// Fails unless the source still leads in this writer's term.
    fn confirm_term(&self) -> Result<(), ArchiveWriteError> {
        if self.node.confirm_lead()? == self.term {
            Ok(())
        } else {
            Err(ArchiveWriteError::NewTerm)
        }
    }

    /// Checks the index at doubling intervals, because late uploads are most likely just after a
    /// change of leader. An idle writer saves the index instead, so that a loss of its last files
    /// can be detected.
    pub(super) fn check_index_if_due(&mut self) -> Result<(), ArchiveWriteError> {
        let (age, archived) = self.checked;
        let is_idle = archived == self.archived && age > CHECK_PAUSE_MAX;
        let is_due = os::since(self.opened_at) >= age + age.clamp(CHECK_PAUSE_MIN, CHECK_PAUSE_MAX);
        match (is_due, is_idle) {
            (true, true) => self.save(),
            (true, false) => self.check_index(),
            (false, _) => Ok(()),
        }
    }

    /// Stores the index if it has changed, after confirming that this writer's term still holds.
    pub(super) fn save(&mut self) -> Result<(), ArchiveWriteError> {
        if self.index == self.saved {
            return Ok(());
        }
        if !self.saved.runs.is_empty() {
            self.check_index()?;
        }
        self.confirm_term()?;
        self.index.record_applied(self.node.applied());
        self.record_sighting();
        let newest = |index: &ArchiveIndex| index.bases.last().map(|base| base.name.clone());
        self.store.edit().put_index(&self.index, newest(&self.index) != newest(&self.saved))?;
        self.saved = self.index.clone();
        Ok(())
    }

    /// Puts the last sighting of a protected file into the index, once the target has that state.
    fn record_sighting(&mut self) {
        if let Some((sighting, has_unwritten_start)) =
            self.node.file().and_then(WatchedFile::sighting)
            && sighting.entry <= self.archived
        {
            let sightings = self.index.sightings.get_or_insert_default();
            sightings.last = Some(sighting);
            sightings.has_unwritten_start |= has_unwritten_start;
        }
    }

    /// Like [`Self::save`], and also stores the index if only the last sighting is new.
    pub(super) fn save_with_sighting(&mut self) -> Result<(), ArchiveWriteError> {
        self.record_sighting();
        self.save()
    }

    /// Stores one file with the next entries up to `last`, or records a gap if the node no longer
    /// has them.
    pub(super) fn send(&mut self, last: u64) -> Result<(), ArchiveWriteError> {
        let (mut all, mut small_file) = (self.unmerged.clone(), LogFileSummary::default());
        let (step, bytes_max) = (memory::scaled(FULL_BYTES), memory::scaled(FILE_BYTES_MAX));
        let mut reached = self.archived;
        while reached < last && all.bytes.len() < bytes_max.max(FULL_BYTES) {
            let entries =
                self.node.applied_entries(reached + 1, step).map_err(ArchiveWriteError::Node)?;
            let first = entries.first().map_or(last + 1, |entry| entry.id.index);
            if first > reached + 1 {
                if reached > self.archived {
                    break;
                }
                // The entries of a file must be consecutive, so merge the small files before the
                // gap.
                if !all.bytes.is_empty() {
                    self.merge(&all)?;
                }
                self.record_break(LogBreak {
                    first: reached + 1,
                    last: first - 1,
                    is_load: false,
                    time_before: all.summary.time,
                })?;
                self.archived = first - 1;
                return Ok(());
            }
            for entry in &entries {
                reached = entry.id.index;
                let is_load = is_load(entry);
                if is_load || !self.send_body(entry)? {
                    let (first, last, time_before) = (reached, reached, all.summary.time);
                    self.record_break(LogBreak { first, last, is_load, time_before })?;
                }
                self.record_time(entry)?;
                all.push(entry);
                small_file.push(entry);
            }
        }
        let run = self.run().clone();
        if all.bytes.len() >= FULL_BYTES || run.files.len() >= SMALL_FILES_MAX as usize {
            return self.merge(&all);
        }
        self.put(&run.file(run.files.end), &all.bytes[self.unmerged.bytes.len()..], &small_file)?;
        self.run().files.end += 1;
        (self.archived, self.unmerged) = (reached, all);
        // Save the index immediately for the first file of a run, and for the first file after a
        // backup that covered the whole log. Otherwise the loss of that file would look like an
        // idle cluster.
        let is_first = self.saved.runs.last().is_some_and(|run| run.files.end == 0)
            || self.saved.covered.is_some() && self.node.is_leader();
        let files =
            if self.store.is_bucket() { FILES_PER_INDEX_IN_BUCKET } else { FILES_PER_INDEX };
        let is_due = self.index.file_count() >= self.saved.file_count() + files;
        if is_first || is_due { self.save() } else { Ok(()) }
    }

    /// This writer's run of small files, which is the last run in the index.
    fn run(&mut self) -> &mut LogRun {
        self.index.runs.last_mut().expect("a writer has a run")
    }

    /// Compresses and uploads one log file, and records its receipt (its size and checksum).
    fn put(
        &mut self,
        name: &str,
        bytes: &[u8],
        summary: &LogFileSummary,
    ) -> Result<(), ArchiveWriteError> {
        let stored =
            self.store.edit().put_entries(name, &zstd::bulk::compress(bytes, ZSTD_LEVEL)?, summary);
        self.has_failed_upload |= stored.is_err();
        // The file may have been stored nevertheless, and an append-only target does not allow its
        // name to be used again.
        self.is_orphaned |= stored.is_err() && self.store.is_append_only;
        self.receipts.record_file(name, summary, stored?);
        Ok(())
    }

    /// Stores `all` as the merged file that replaces the small files. The merge takes effect once
    /// the index lists that file.
    fn merge(&mut self, all: &EntryBuffer) -> Result<(), ArchiveWriteError> {
        let run = self.run().clone();
        self.put(&run.merged_file(run.files.start), &all.bytes, &all.summary)?;
        let before = self.index.clone();
        self.index.merge_small_files();
        self.index.add_cost(1, all.bytes.len() as u64);
        if let Err(error) = self.save() {
            self.index = before;
            self.is_orphaned |= self.store.is_append_only;
            return Err(error);
        }
        (self.archived, self.unmerged) = (all.summary.last, EntryBuffer::default());
        if std::mem::take(&mut self.has_failed_upload) {
            self.remove_small_files(None);
        } else if !run.files.is_empty() {
            self.remove_small_files(Some(&run));
        }
        Ok(())
    }

    /// Deletes the small files that went into the last merged file, and searches for them unless
    /// they are `known`. A failure is only logged, because it must not hold up the archiving.
    pub(super) fn remove_small_files(&self, known: Option<&LogRun>) {
        if !self.store.removes {
            return;
        }
        let is_merged = |run: &&LogRun| !run.files.is_empty() && run.small_files_of(0).is_some();
        let Some(run) = self.saved.runs.iter().rfind(is_merged) else { return };
        let last = LogRun { files: run.files.end - 1..run.files.end, ..run.clone() };
        let remove = || match known {
            Some(small_files) => expiry::remove_files(&self.store, small_files),
            None => expiry::remove_small_files(&self.store, &last),
        };
        // Confirm leadership first, because a later leader could have read an index that still
        // lists the small files.
        if self.confirm_term().is_ok()
            && let Err(error) = remove()
        {
            log::warn!("small files of the log stay, although they were merged: {error}");
        }
    }

    /// Stores an entry's detached body, if it has one. Returns false if the node has lost it.
    fn send_body(&mut self, entry: &Entry) -> Result<bool, ArchiveWriteError> {
        let Some(sha256) = body_of(entry) else { return Ok(true) };
        let (bytes, actual) = match self.node.body(&sha256) {
            None => return Ok(false),
            Some(DetachedBody::Plain(file)) => {
                let mut body = MeteredReader::new(file, self.stop.clone());
                self.put_body(entry, zstd::stream::read::Encoder::new(&mut body, ZSTD_LEVEL)?)?;
                body.finish()?
            }
            Some(DetachedBody::Packed(file)) => {
                let mut body = PackedReader::new(file, self.stop.clone())?;
                self.put_body(entry, &mut body)?;
                body.finish()?
            }
        };
        self.index.add_cost(1, bytes);
        self.save()?;
        Ok(actual == sha256)
    }

    /// Reads `packed` to its end even if the target has that body, so that the caller can verify it.
    fn put_body(&self, entry: &Entry, mut packed: impl io::Read) -> Result<(), ArchiveWriteError> {
        let path = self.store.body_path(&self.index.timeline, entry.id.index);
        if self.store.is_append_only && self.store.has(&path)? {
            io::copy(&mut packed, &mut io::sink())?;
        } else {
            self.receipts.record_body(entry.id.index, self.store.edit().put_body(&path, packed)?);
        }
        Ok(())
    }

    /// Adds a break to the index, and saves the index.
    fn record_break(&mut self, log_break: LogBreak) -> Result<(), ArchiveWriteError> {
        if !log_break.is_load && !self.index.breaks.contains(&log_break) {
            let LogBreak { first, last, .. } = log_break;
            log::warn!("entries {first} to {last} are gone and were not archived: a backup is due");
        }
        self.index.breaks.retain(|known| known.first != log_break.first);
        self.index.breaks.push(log_break);
        self.index.breaks.sort_by_key(|known| known.last);
        self.save()
    }

    /// Records a step of the clock or a blind period before this entry in the index, so that readers
    /// learn of it without reading the whole log.
    fn record_time(&mut self, entry: &Entry) -> Result<(), ArchiveWriteError> {
        let DatedEntry { entry: before, time } = self.last_dated;
        log_file::record_time(&mut self.index.clock, &mut self.last_dated, entry);
        let approach =
            self.node.file().map_or(Approach::Followed, |file| file.approach(entry.id.index));
        if approach != Approach::Followed && self.last_dated.entry > before {
            let state = Point { entry: entry.id.index - 1, time };
            let sightings = self.index.sightings.get_or_insert_default();
            sightings.record_approach(state, self.last_dated.time, approach);
        }
        let is_saved =
            self.index.clock == self.saved.clock && self.index.sightings == self.saved.sightings;
        if is_saved { Ok(()) } else { self.save() }
    }

    /// Records the lineage (the ancestry of the data) of an archived state in the index, if it has
    /// a new term range or new ancestors.
    pub(super) fn record_lineage(&mut self, lineage: Lineage) -> Result<(), ArchiveWriteError> {
        let id = |lineage: &Lineage| lineage.term_ranges.last().map(|last| (last.term, last.id));
        if id(&lineage) != id(&self.index.lineage)
            || lineage.ancestors != self.index.lineage.ancestors
        {
            self.index.lineage = lineage;
        }
        if self.index.lineage == self.saved.lineage { Ok(()) } else { self.save() }
    }

    /// Adds the catalogue's new backups to the index, and drops the deleted ones. `retired` is the
    /// entry of the newest backup that retention has deleted.
    pub(super) fn follow_catalogue(
        &mut self,
        backups: &[BaseBackup],
        retired: u64,
    ) -> Result<(), ArchiveWriteError> {
        // The name of a deleted backup may be reused, even for the same entry.
        let is_same = |base: &BaseBackup, backup: &BaseBackup| {
            let digests = base.sha256.as_ref().zip(backup.sha256.as_ref());
            base.name == backup.name
                && base.start == backup.start
                && digests.is_none_or(|(old, new)| old == new)
        };
        let bases = &self.index.bases;
        // This runs at every tick, and the lists are nearly always equal.
        let common =
            bases.iter().zip(backups).take_while(|(base, backup)| is_same(base, backup)).count();
        let (bases, backups) = (bases[common..].to_vec(), &backups[common..]);
        let by_name: BTreeMap<_, _> = bases.iter().map(|base| (&base.name, base)).collect();
        for backup in backups {
            let base = by_name.get(&backup.name);
            if !base.is_some_and(|base| is_same(base, backup)) {
                if base.is_some() {
                    self.index.forget_base(&backup.name, retired);
                }
                let at = self.index.bases.partition_point(|base| base.entry() <= backup.entry());
                self.index.bases.insert(at, backup.clone());
            }
        }
        let listed: BTreeSet<_> = backups.iter().map(|backup| &backup.name).collect();
        for name in by_name.into_keys().filter(|name| !listed.contains(name)) {
            if self.uncatalogued.contains(name) || self.store.has(name)? {
                self.uncatalogued.insert(name.clone());
            } else {
                self.index.forget_base(name, retired);
            }
        }
        if self.index.bases == self.saved.bases { Ok(()) } else { self.save() }
    }

    /// Records the result of verifying the backup `new`. [`Self::follow_catalogue`] saves it.
    pub(super) fn record_verification(&mut self, new: &BaseBackup, result: ReplayCheck) {
        if let Some(base) = self.index.bases.iter_mut().find(|base| *base == new) {
            if let ReplayCheck::Failed(reason) = &result {
                log::error!("the archive has failed verification: {reason}");
            }
            base.proof = result;
        }
    }

    /// Deletes a limited number of files that hold only expired entries.
    pub(super) fn remove_expired(&mut self) -> Result<(), ArchiveWriteError> {
        let expired = self.saved.expired;
        if self.cleared == expired {
            return Ok(());
        }
        // If another program deletes the files, small steps would only add versions of the index.
        let max_files = if self.store.removes { REMOVED_AT_ONCE } else { usize::MAX };
        // Consult the receipt of the oldest file first. Otherwise each new leader would download
        // several files to learn that nothing has expired.
        if self.index.file(0).is_some_and(|oldest| self.receipts.ends_after(&oldest, expired)) {
            self.cleared = expired;
            return self.save();
        }
        match expiry::remove_expired(&self.store, &mut self.index, expired, max_files) {
            Ok(count) if count == max_files => {}
            Ok(_) => self.cleared = expired,
            // Only its content shows whether a file has expired. That must not fail the archive.
            Err(_) if self.store.is_cold(&self.index, 0) => {
                log::warn!(
                    "old log files are in cold storage, so they are not removed: let a lifecycle \
                     rule of the bucket expire them"
                );
                self.cleared = expired;
            }
            Err(error) => return Err(error.into()),
        }
        self.save()
    }
}

/// Describes the last takeover (manual failover) of this node's cluster, if there was one.
fn takeover_of(
    node: &dyn Source,
    store: &ArchiveStore,
) -> Result<Option<TakeoverRecord>, ArchiveError> {
    let Some(Fork { history, last, unix_ms, .. }) = node.member().and_then(ClusterMember::takeover)
    else {
        return Ok(None);
    };
    let replaces = node.replaced();
    let prefix = format!("{history}-");
    let parent = store.timelines()?.into_iter().rfind(|name| name.starts_with(&prefix));
    Ok(Some(TakeoverRecord { unix_ms, replaces, parent, last }))
}

/// Whether the target returns something other than an index under the index's name.
pub(super) fn is_garbled(store: &ArchiveStore, timeline: &str) -> Result<bool, ArchiveError> {
    Ok(matches!(store.stored_index(timeline)?, Err(ArchiveDamage::File(_, FileDefect::Checksum))))
}

/// The time of the timeline's last dated entry up to `archived`, or 0 if it is unknown.
fn last_time(
    store: &ArchiveStore,
    index: &ArchiveIndex,
    archived: u64,
) -> Result<i64, ArchiveError> {
    for position in (0..index.file_count()).rev().take(FILES_SEARCHED_MAX) {
        let summary = match store.summary(index, position) {
            Err(_) if store.is_cold(index, position) => break,
            summary => summary?,
        };
        if let Ok(LogFileSummary { time: Some(time), .. }) = summary {
            return Ok(time);
        }
    }
    let base = index.bases.iter().rfind(|base| base.entry() <= archived);
    Ok(base.map_or(0, |base| base.start.applied_state.clock))
}

/// How the end of a timeline relates to the log of its source.
enum LogEnd {
    /// The source's log continues the timeline after this entry.
    Continued(u64),
    /// The last file cannot be read, for this reason.
    Unknown(ArchiveError),
    /// The timeline has entries that the source lacks.
    RolledBack,
}

/// Whether this timeline of the source has entries that the source lacks.
pub(crate) fn is_rolled_back(
    store: &ArchiveStore,
    source: &dyn Source,
    timeline: &str,
) -> Result<bool, ArchiveError> {
    let Ok(index) = store.index(timeline)? else { return Ok(false) };
    let end = find_end(store, source, &index, &LogReceipts::default());
    Ok(matches!(end.map_err(|error| ArchiveError::Target(error.to_string()))?, LogEnd::RolledBack))
}

fn find_end(
    store: &ArchiveStore,
    node: &dyn Source,
    index: &ArchiveIndex,
    receipts: &LogReceipts,
) -> Result<LogEnd, ArchiveWriteError> {
    let (mut archived, mut last) = (index.expired, None);
    for position in (0..index.file_count()).rev() {
        match store.summary(index, position) {
            Ok(Ok(summary)) => {
                (archived, last) = (summary.last, Some(summary));
                break;
            }
            Ok(Err(error)) => {
                log::error!("{error}: its entries are sent again if they are still here");
            }
            // Retrieving a file from cold storage takes hours, but its receipt has its last entry.
            Err(error) if store.is_cold(index, position) => {
                let Some(last) =
                    index.file(position).and_then(|name| receipts.last_entry_of(&name))
                else {
                    // Continuing could overlap that file with other entries of the same numbers.
                    return Ok(LogEnd::Unknown(error));
                };
                archived = last;
                break;
            }
            Err(error) => return Err(error.into()),
        }
    }
    // If the target was unavailable during the loop, existing files appeared to be missing.
    if store.index(&index.timeline)?.as_ref() != Ok(index) {
        return Err(ArchiveWriteError::ChangedDuringRead);
    }
    let newest = index.bases.last().map_or(0, BaseBackup::entry).max(archived);
    let local = node.applied_entries(archived, 0).map_err(ArchiveWriteError::Node)?;
    let local = local.into_iter().find(|local| local.id.index == archived);
    let differs =
        |(local, file): (Entry, LogFileSummary)| log_file::fingerprint(&local) != file.fingerprint;
    // The node may have compacted that entry, so compare the lineages too.
    let lineage = node.lineage().1.term_ranges;
    let recorded = index.lineage.term_ranges.last();
    let has_diverged = recorded
        .is_some_and(|range| CopyVerdict::evaluate(*range, &lineage, true) == CopyVerdict::Ahead);
    if newest > node.applied() || has_diverged || local.zip(last).is_some_and(differs) {
        return Ok(LogEnd::RolledBack);
    }
    Ok(LogEnd::Continued(archived))
}
