//! Presents a protected file to the backups as their source.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::entries::EntryWriter;
use super::error::ProtectError;
use super::journal::{Journal, SavedState};
use super::judge::ChangeJudge;
use super::options::FileOptions;
use super::recorder::{RecordedCopy, Recorder};
use super::vigil::Vigil;
use crate::common::findings::Finding;
use crate::common::os;
use crate::common::os::fs::File;
use crate::common::util::stop::Stop;
use crate::engine::export::stored_record::StoredRecord;
use crate::engine::files::lineage::Lineage;
use crate::engine::files::verdict::DataVersion;
use crate::engine::follow::tables::TableRoots;
use crate::engine::follow::watcher::Waker;
use crate::recovery::restore::format::sightings::{Approach, Sighting};
use crate::recovery::source::{
    BackupSource, CheckedCopy, CopyError, DetachedBody, NotLeading, Source, SourceKind, WatchedFile,
};
use crate::replication::storage::Entry;

/// A changed database is checked after this many milliseconds, unless a full backup has done so.
const CHECK_EVERY_MS: u64 = 24 * 3_600_000;

pub(super) struct ProtectedFile {
    /// Locked while the file is read, which can take minutes. It is always locked before `journal`.
    pub(super) recorder: Mutex<Recorder>,
    journal: Arc<Mutex<Journal>>,
    term: u64,
    pub(super) options: Arc<FileOptions>,
    /// The last copy for a full backup, while other targets may need it too. It is always locked
    /// before `recorder`.
    pub(super) shared_copy: Mutex<Option<Box<CheckedCopy>>>,
    /// Gives the file's keeper a turn.
    wake: Waker,
    /// Why the last attempt to record the file has failed, if it has.
    pub(super) failure: Mutex<Option<Finding>>,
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
        options: Arc<FileOptions>,
        min_free: os::FreeMargin,
        wake: Waker,
    ) -> std::io::Result<Self> {
        let mut judge = ChangeJudge::new(Arc::clone(&options), Stop::default());
        let (journal, sums) = Journal::open(dir)?;
        judge.rejection.clone_from(&journal.state.rejection);
        let (term, stop) = (journal.state.applied_state.applied.term + 1, judge.stop.clone());
        let journal = Arc::new(Mutex::new(journal));
        let (dir, tables) = (dir.to_owned(), TableRoots::default());
        let entries = EntryWriter { journal: Arc::clone(&journal), dir, term, tables };
        let vigil = Mutex::new(Vigil::new(!options.process.is_once));
        let recorder = Mutex::new(Recorder::new(sums, entries, judge, min_free, Arc::clone(&wake)));
        Ok(Self {
            recorder,
            journal,
            term,
            options,
            shared_copy: Mutex::default(),
            wake,
            failure: Mutex::default(),
            vigil,
            stop,
        })
    }

    pub(super) fn waker(&self) -> impl Fn() + Send + use<> {
        let wake = Arc::clone(&self.wake);
        move || wake()
    }

    pub(super) fn state(&self) -> SavedState {
        os::lock(&self.journal).state.clone()
    }

    /// Forgets the local state, and continues from `state`.
    pub(super) fn reset(&self, state: SavedState) -> std::io::Result<()> {
        os::lock(&self.recorder).sums = None;
        os::lock(&self.journal).reset(state)
    }

    /// Records the present state of the file, and returns the time spent on reading its pages.
    pub(super) fn record(&self) -> Result<Duration, ProtectError> {
        let result = self.look(&mut os::lock(&self.recorder), Recorder::record);
        *os::lock(&self.failure) = result.as_ref().err().map(ProtectError::finding);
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
        recorder.release();
        let mut vigil = os::lock(&self.vigil);
        match result {
            Ok(_) => vigil.record_sighting(applied, time),
            Err(_) => vigil.is_interrupted = true,
        }
        result
    }

    /// See [`Journal::compact`].
    pub(super) fn compact(&self, archived: u64) -> std::io::Result<u64> {
        let mut recorder = os::lock(&self.recorder);
        let Some(sums) = &mut recorder.sums else { return Ok(archived) };
        let dropped = os::lock(&self.journal).compact(sums, archived)?;
        os::lock(&self.vigil).forget_before(dropped);
        Ok(dropped)
    }

    pub(super) fn is_check_due(&self) -> bool {
        let SavedState { checked, applied_state, .. } = self.state();
        applied_state.applied.index > checked.entry
            && os::unix_milliseconds().abs_diff(checked.unix_ms) >= CHECK_EVERY_MS
    }

    /// Checks the integrity of the present state, or of the state after the last load.
    pub(super) fn check(&self) -> Result<(), ProtectError> {
        self.check_copy(&self.take_copy()?).map(drop)
    }

    /// Returns a copy of the present state, or of the state after the last load.
    fn take_copy(&self) -> Result<RecordedCopy, ProtectError> {
        let mut recorder = os::lock(&self.recorder);
        recorder.judge.check_accepted()?;
        Ok(match recorder.loaded.take() {
            Some(loaded) => *loaded,
            None => self.look(&mut recorder, |recorder| recorder.record_copy(false))?.0,
        })
    }

    /// Checks a copy, unless that is done, and returns the rows of its tables. Later changes are
    /// recorded during the check.
    fn check_copy(&self, recorded: &RecordedCopy) -> Result<BTreeMap<String, u64>, ProtectError> {
        if let Some(rows) = &recorded.rows {
            return Ok(rows.clone());
        }
        let checked = recorded.copy.check(&self.stop);
        let mut recorder = os::lock(&self.recorder);
        let accepted = recorder.judge.accept(checked);
        recorder.save_rejection()?;
        let (rows, entry) = (accepted?, recorded.state.applied_state.applied.index);
        recorder.entries.write_check(entry, rows.values().sum())?;
        Ok(rows)
    }

    /// Returns a copy of the state after `entry`, or of a later one.
    fn copy_for_backup(&self, entry: u64) -> Result<CheckedCopy, CopyError> {
        let mut shared = os::lock(&self.shared_copy);
        shared.take_if(|copy| copy.applied_state.applied.index < entry);
        let copy = shared.take().map_or_else(|| self.new_copy(), |copy| Ok(*copy))?;
        *shared = (self.options.root.targets.len() > 1 && self.may_keep_copy())
            .then(|| Box::new(copy.clone()));
        Ok(copy)
    }

    fn new_copy(&self) -> Result<CheckedCopy, CopyError> {
        let checked = self.take_copy().and_then(|recorded| {
            let (RecordedCopy { copy, hashes, .. }, stop) = (&recorded, &self.stop);
            let hash = || hashes.clone().map_or_else(|| copy.hash(stop, |_, _| Ok(())), Ok);
            let (rows, hashes) = os::join("hash", || self.check_copy(&recorded), hash);
            rows.map(|rows| (recorded, rows, hashes))
        });
        (self.wake)();
        let (RecordedCopy { copy, state, .. }, rows, hashes) =
            checked.map_err(|error| CopyError::File(error.to_string()))?;
        let hashes = hashes?;
        let (file, mut start) = copy.finish(&state.applied_state, &hashes)?;
        start.file = state.record.as_ref().and_then(|record| StoredRecord::new(record, None));
        let (tag, sha256) = (state.tag(), hashes.sha256);
        Ok(CheckedCopy { file, sha256, tag, applied_state: state.applied_state, start, rows })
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
        let entry = state.applied_state.applied.index;
        let copy = Box::new(move || self.copy_for_backup(entry));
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

    fn body(&self, sha256: &str) -> Option<DetachedBody> {
        let file = File::open(os::lock(&self.journal).body_path(sha256)).ok()?;
        Some(DetachedBody::Packed(Box::new(file)))
    }

    /// The changes have already waited for the interval before they became an entry.
    fn is_urgent_after(&self, archived: u64) -> bool {
        self.applied() > archived
    }

    /// The keeper reads the progress of all targets from their states.
    fn keep_log_after(&self, _: u64) {}
}

impl WatchedFile for ProtectedFile {
    fn sighting(&self) -> Option<(Sighting, bool)> {
        let vigil = os::lock(&self.vigil);
        Some((vigil.last_sighting()?, vigil.has_unwritten_start))
    }

    fn may_keep_copy(&self) -> bool {
        !self.options.is_one_of_many()
    }

    fn approach(&self, entry: u64) -> Approach {
        os::lock(&self.vigil).approach(entry)
    }
}
