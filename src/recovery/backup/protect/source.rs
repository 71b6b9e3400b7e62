//! Presents a protected file to the backups as their source.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::entries::EntryWriter;
use super::error::ProtectError;
use super::journal::{Journal, SavedState};
use super::judge::ChangeJudge;
use super::recorder::{RecordedCopy, Recorder};
use super::vigil::Vigil;
use crate::common::os;
use crate::common::os::fs::File;
use crate::common::util::stop::Stop;
use crate::engine::export::stored_record::StoredRecord;
use crate::engine::files::lineage::Lineage;
use crate::engine::files::verdict::DataVersion;
use crate::engine::follow::tables::TableRoots;
use crate::recovery::backends::BoxedReader;
use crate::recovery::restore::format::sightings::{Approach, Sighting};
use crate::recovery::source::{
    BackupSource, CheckedCopy, CopyError, NotLeading, Source, SourceKind, WatchedFile,
};
use crate::replication::storage::Entry;

/// A changed database is checked after this many milliseconds, unless a full backup has done so.
const CHECK_EVERY_MS: u64 = 24 * 3_600_000;

pub(super) struct ProtectedFile {
    /// Locked while the file is read, which can take minutes. It is always locked before `journal`.
    pub(super) recorder: Mutex<Recorder>,
    journal: Arc<Mutex<Journal>>,
    term: u64,
    archived: AtomicU64,
    /// Why the last attempt to record the file has failed, if it has.
    pub(super) failure: Mutex<Option<String>>,
    pub(super) vigil: Mutex<Vigil>,
    pub(super) stop: Stop,
}

impl SavedState {
    fn tag(&self) -> String {
        DataVersion::tag(&self.cluster, self.applied_state.changed, self.applied_state.changed_seed)
    }
}

impl ProtectedFile {
    /// Reads the local state in `dir`.
    pub(super) fn open(
        dir: &Path,
        mut judge: ChangeJudge,
        min_free: os::FreeMargin,
    ) -> std::io::Result<Self> {
        let (journal, sums) = Journal::open(dir)?;
        judge.rejection.clone_from(&journal.state.rejection);
        let (term, stop) = (journal.state.applied_state.applied.term + 1, judge.stop.clone());
        let journal = Arc::new(Mutex::new(journal));
        let (dir, tables) = (dir.to_owned(), TableRoots::default());
        let entries = EntryWriter { journal: Arc::clone(&journal), dir, term, tables };
        let vigil = Mutex::new(Vigil::new(!judge.options.is_once));
        let recorder = Mutex::new(Recorder::new(sums, entries, judge, min_free));
        Ok(Self {
            recorder,
            journal,
            term,
            archived: AtomicU64::new(0),
            failure: Mutex::default(),
            vigil,
            stop,
        })
    }

    pub(super) fn state(&self) -> SavedState {
        os::lock(&self.journal).state.clone()
    }

    /// Forgets the local state, and continues from `state`.
    pub(super) fn reset(&self, state: SavedState) -> std::io::Result<()> {
        os::lock(&self.recorder).sums = None;
        os::lock(&self.journal).reset(state)
    }

    /// Whether the target has all entries.
    pub(super) fn is_archived(&self) -> bool {
        !self.is_urgent_after(self.archived.load(Ordering::Acquire))
    }

    /// Records the present state of the file, and returns the time spent on reading its pages.
    pub(super) fn record(&self) -> Result<Duration, ProtectError> {
        let result = self
            .compact()
            .and_then(|()| self.look(&mut os::lock(&self.recorder), Recorder::record));
        *os::lock(&self.failure) = result.as_ref().err().map(ProtectError::to_string);
        result
    }

    /// Runs `record`, which must fail unless the last entry then describes the file, and notes when
    /// the file was seen.
    fn look<T>(
        &self,
        recorder: &mut Recorder,
        record: impl FnOnce(&mut Recorder) -> Result<T, ProtectError>,
    ) -> Result<T, ProtectError> {
        let before = self.applied();
        let time = os::lock(&self.vigil).begin_look(before);
        let (result, applied) = (record(recorder), self.applied());
        let mut vigil = os::lock(&self.vigil);
        match result {
            Ok(_) => vigil.record_sighting(applied, time),
            Err(_) => vigil.is_interrupted = true,
        }
        result
    }

    /// Drops the entries from the state directory, if the target has them all.
    pub(super) fn compact(&self) -> Result<(), ProtectError> {
        if let Some(sums) = os::lock(&self.recorder).sums.as_mut().filter(|_| self.is_archived()) {
            os::lock(&self.journal).compact(sums)?;
        }
        Ok(())
    }

    pub(super) fn is_check_due(&self) -> bool {
        let SavedState { checked, applied_state, .. } = self.state();
        applied_state.applied.index > checked.entry
            && os::unix_milliseconds().abs_diff(checked.unix_ms) >= CHECK_EVERY_MS
    }

    /// Returns a checked copy of the present state, or of the state after the last load.
    pub(super) fn checked_copy(&self) -> Result<RecordedCopy, ProtectError> {
        let mut recorder = os::lock(&self.recorder);
        recorder.judge.check_accepted()?;
        let mut recorded = match recorder.loaded.take() {
            Some(loaded) => loaded,
            None => self.look(&mut recorder, |recorder| recorder.record_copy(false))?.0,
        };
        // Later changes are recorded during the check.
        drop(recorder);
        if recorded.rows.is_none() {
            let checked = recorded.copy.check(&self.stop);
            let mut recorder = os::lock(&self.recorder);
            let accepted = recorder.judge.accept(checked);
            recorder.save_rejection()?;
            let rows = recorded.rows.insert(accepted?).values().sum();
            recorder.entries.write_check(recorded.state.applied_state.applied.index, rows)?;
        }
        Ok(recorded)
    }

    fn copy_for_backup(&self) -> Result<CheckedCopy, CopyError> {
        let recorded = self.checked_copy().map_err(|error| CopyError::File(error.to_string()));
        let RecordedCopy { copy, state, rows } = recorded?;
        let (file, mut start) = copy.finish(&state.applied_state, &self.stop)?;
        start.file = state.record.as_ref().and_then(|record| StoredRecord::new(record, None));
        let (tag, rows) = (state.tag(), rows.unwrap_or_default());
        Ok(CheckedCopy { file, tag, applied_state: state.applied_state, start, rows })
    }
}

impl Source for ProtectedFile {
    fn may_write(&self) -> bool {
        true
    }

    fn confirm_lead(&self) -> Result<u64, NotLeading> {
        Ok(self.term)
    }

    fn content_tag(&self) -> String {
        os::lock(&self.journal).state.tag()
    }

    fn database_bytes(&self) -> Option<u64> {
        Some(os::lock(&self.journal).state.bytes())
    }

    fn snapshot(self: Arc<Self>, _: Option<usize>) -> Result<BackupSource, String> {
        let state = self.state();
        let copy = Box::new(move || self.copy_for_backup());
        Ok(BackupSource::File { tag: state.tag(), bytes: state.bytes(), copy })
    }

    fn kind(&self) -> SourceKind<'_> {
        SourceKind::File(self)
    }

    fn term(&self) -> u64 {
        self.term
    }

    fn name(&self) -> String {
        os::lock(&self.journal).state.cluster.clone()
    }

    fn applied(&self) -> u64 {
        os::lock(&self.journal).applied()
    }

    fn applied_time(&self) -> i64 {
        os::lock(&self.journal).state.applied_state.clock
    }

    fn lineage(&self) -> (u64, Lineage) {
        let journal = os::lock(&self.journal);
        (journal.applied(), journal.state.applied_state.lineage())
    }

    fn is_current(&self) -> bool {
        os::lock(&self.failure).is_none()
    }

    fn applied_entries(&self, from: u64, _: usize) -> Result<Vec<Entry>, String> {
        let entry = os::lock(&self.journal).entry_from(from);
        entry.map(Vec::from_iter).map_err(|error| error.to_string())
    }

    fn body(&self, sha256: &str) -> Option<BoxedReader> {
        let file = File::open(os::lock(&self.journal).body_path(sha256)).ok()?;
        Some(Box::new(zstd::Decoder::new(file).ok()?))
    }

    /// The changes have already waited for the interval before they became an entry.
    fn is_urgent_after(&self, archived: u64) -> bool {
        self.applied() > archived
    }

    fn keep_log_after(&self, archived: u64) {
        os::lock(&self.vigil).forget_before(archived);
        self.archived.store(archived, Ordering::Release);
    }
}

impl WatchedFile for ProtectedFile {
    fn sighting(&self) -> Option<(Sighting, bool)> {
        let vigil = os::lock(&self.vigil);
        Some((vigil.last?, vigil.has_unwritten_start))
    }

    fn approach(&self, entry: u64) -> Approach {
        os::lock(&self.vigil).approach(entry)
    }
}
