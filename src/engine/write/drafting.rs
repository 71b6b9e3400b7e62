//! The leader's half of page replication: runs requests in the draft (a copy-on-write overlay of
//! the database), and encodes the changed pages as log entries. `state_machine::page_entries`
//! applies those entries on every node.
//!
//! The writer thread passes its queued requests to `Drafter::draft_entries`, which runs as many as
//! fit into one entry. The draft is created on demand and is kept between calls, so new requests
//! can run on top of entries that are not committed yet.
//!
//! A statement that fails, for example on a constraint, is an ordinary result: its error is in
//! `Drafted::applied`, and the entry holds whatever the request has kept. A `Fault` is a failure of
//! this node, such as a full disk. It discards the draft, and no entry is made.

use std::io::{BufRead, Read};
use std::path::Path;
use std::sync::{Arc, Mutex};

use super::apply::{Applied, Applier, CommittedGroup, DraftRequest, Task};
use super::calls::CallResult;
use super::changes::ChainChecksum;
use super::destination::WriteDestination;
use super::draft::{self, ChainStep, Draft, SpillCounter, SpooledFile};
use super::prepared::PreparedPages;
use crate::common::memory::{self, MemoryJob, MemoryShortage};
use crate::common::os;
use crate::common::os::fs::File;
use crate::engine::cache::{PageSlots, WriteBackCache};
use crate::engine::capture::{ChangeRecorder, Wanted};
use crate::engine::files::mark::AppliedState;
use crate::engine::run::connection::{WriterSettings, writer_bytes};
use crate::engine::run::effects::RequestEffects;
use crate::engine::run::fault::Fault;
use crate::engine::run::instruction_limit::Interrupter;
use crate::engine::run::meanwhile;
use crate::engine::run::outcome::{Outcome, StatementResult};
use crate::engine::user_objects::has_user_tables;
use crate::replication::command::Stamp;

/// Maximum number of requests that share a transaction in the draft.
const GROUP_REQUESTS_MAX: usize = 16;

/// No more requests are added to an entry once its changed pages exceed this size.
const ENTRY_FULL_BYTES: usize = 1 << 20;

/// A callback that runs between the instructions of a statement, thousands of times a second. It
/// must not run SQL in the draft.
pub(crate) type PauseHook<'p> = &'p mut dyn FnMut();

/// Brings the draft's connection up to date with state that is kept outside the database. Returns
/// whether it has changed pages, which then go into the next entry even if its requests fail.
pub(crate) type RefreshHook = Box<dyn Fn(&mut Applier) -> Result<bool, Fault> + Send>;

/// What a draft reads of the committed database.
#[derive(Clone, Copy)]
pub struct DraftBase<'b> {
    pub(in crate::engine) cache: &'b WriteBackCache,
    /// The cache's storage, if a draft may put pages there.
    pub(in crate::engine) slots: Option<&'b Arc<PageSlots>>,
    /// The number of pages that the cache may hold.
    pub(in crate::engine) cached_pages_max: usize,
    /// The directory for the draft's temporary files.
    pub(in crate::engine) folder: &'b Path,
    pub(in crate::engine) state: &'b AppliedState,
    pub(in crate::engine) interrupter: &'b Interrupter,
}

impl DraftBase<'_> {
    /// Creates an empty draft of the database.
    pub(in crate::engine) fn new_draft(self, spills: SpillCounter) -> draft::DraftFiles {
        let chain = ChainChecksum(self.state.chain.unwrap_or_default());
        let draft = Arc::new(Mutex::new(Draft::new(self.cache.clone(), self.folder, chain)));
        draft::DraftFiles { draft, folder: self.folder.to_owned(), spills }
    }

    /// The settings for a new draft's connection.
    pub(in crate::engine) fn settings(self) -> WriterSettings {
        WriterSettings { foreign_keys: self.state.settings.foreign_keys }
    }

    /// Ends a batch of `draft` and encodes its changes. Also returns its chain checksums and
    /// whether any page changed. After an error, the draft must be dropped.
    pub(in crate::engine) fn take_changes(
        self,
        draft: &Mutex<Draft>,
        spills: &SpillCounter,
        part: DraftPart,
    ) -> Result<(SpooledFile, ChainStep, bool), Fault> {
        let mut changes = spills.file(self.folder);
        let prepared = self.slots.map_or_default(|slots| {
            let capacity = self.cached_pages_max.saturating_sub(self.cache.version().cached());
            PreparedPages::new(slots, capacity)
        });
        let taken = match part {
            DraftPart::Kept => os::lock(draft).take_kept(&mut changes, prepared),
            DraftPart::All => os::lock(draft).take(&mut changes, prepared),
        };
        let (step, has_changes) = taken.map_err(|error| Fault::unwritable(&error))?;
        Ok((changes, step, has_changes))
    }
}

/// Runs requests in the draft, and yields the entries that hold their changed pages.
#[derive(Default)]
pub struct Drafter {
    open: Option<OpenDraft>,
    /// The changes that drafts record for change data capture.
    capture_options: Option<Wanted>,
    /// Runs before each group of requests.
    refresh: Option<RefreshHook>,
    spills: SpillCounter,
}

/// A draft and its connection. The connection is dropped first.
pub(in crate::engine) struct OpenDraft {
    applier: Applier,
    draft: Arc<Mutex<Draft>>,
    /// Set if change data capture is on.
    recorder: Option<Arc<ChangeRecorder>>,
}

/// Which of the draft's changes go into an entry.
#[derive(Clone, Copy)]
pub(in crate::engine) enum DraftPart {
    /// The changes up to the last `keep`, which excludes the last request.
    Kept,
    All,
}

/// The results and page changes of requests run in the draft.
pub struct Drafted {
    /// One result per request run. Later requests are not run once the entry is large enough.
    pub applied: Vec<Applied>,
    /// One for each element of `applied`. `None` if all values of the request were written.
    pub(crate) effects: Vec<Option<Box<RequestEffects>>>,
    /// The checksums of the database before and after.
    pub checksums: (u64, u64),
    /// Whether anything has changed.
    pub has_changes: bool,
    /// Disk space in bytes needed to apply and checkpoint these and earlier unapplied changes.
    pub room_needed: u64,
    /// The part of `room_needed` that only the checkpoint needs.
    pub(crate) grown_bytes: u64,
    /// Bytes of events at the end of the changes, if changes are captured.
    pub event_bytes: Option<u64>,
    changes: SpooledFile,
}

impl Drafted {
    /// Returns the size of the encoded changes.
    pub fn bytes(&self) -> std::io::Result<u64> {
        self.changes.len()
    }

    /// Disk space in bytes that dropping the encoded changes frees.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.changes.disk_bytes()
    }

    /// Reads the encoded changes into memory. Use only if they are small.
    pub fn all_changes(&self) -> std::io::Result<Vec<u8>> {
        self.changes.read_all()
    }

    /// Returns a reader over the encoded changes.
    pub fn changes(&self) -> impl BufRead + '_ {
        self.changes.reader()
    }
}

/// What uploaded SQL text does if the database already has tables.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ExistingTables {
    /// The text runs, and so adds to them.
    #[default]
    Keep,
    /// The text fails with [`HAS_TABLES`].
    Refuse,
}

/// The error for SQL text that may run only in a database without tables.
pub(crate) const HAS_TABLES: &str = "the database already has tables, and SQL text would add to \
    them instead of replacing them; nothing was changed. To replace the whole database, use \
    `quorlite restore --replace FILE`. To add to it, use `quorlite script --transaction FILE`";

impl Drafter {
    pub(crate) fn new(refresh: RefreshHook) -> Self {
        Self { refresh: Some(refresh), ..Self::default() }
    }

    /// Sets which changed rows all later drafts record, if any.
    pub fn capture(&mut self, wanted: Option<Wanted>) {
        (self.capture_options, self.open) = (wanted, None);
    }

    /// Runs requests in the draft, on top of earlier ones. A fault discards the draft.
    pub fn draft(&mut self, base: DraftBase<'_>, tasks: &[Task<'_>]) -> Result<Drafted, Fault> {
        let requests: Vec<_> =
            tasks.iter().map(|task| DraftRequest::Batch(*task, None, &None)).collect();
        self.draft_entries(base, &requests, false, &mut || ()).map(|(mut parts, _)| parts.remove(0))
    }

    /// Like `draft`, but returns up to two entries, and the results of the session calls.
    ///
    /// With `isolates_bulk`, a request that changes the schema or many rows gets its own entry, so
    /// that the log shows it by itself. A session call gets no entry if its transaction stays open,
    /// or if it has rolled back the work of earlier calls. No further request runs after any of
    /// these.
    pub(crate) fn draft_entries(
        &mut self,
        base: DraftBase<'_>,
        requests: &[DraftRequest<'_>],
        isolates_bulk: bool,
        pause: PauseHook<'_>,
    ) -> Result<(Vec<Drafted>, Vec<CallResult>), Fault> {
        self.open.take_if(|open| open.is_evicted());
        let job = MemoryJob::for_writer(writer_bytes(), requests.len());
        let drafted = self.within_budget(job, |drafter| {
            drafter.draft_requests(base, requests, isolates_bulk, pause)
        });
        // A rollback leaves its data in free pages, which must not reach the next entry.
        self.open.take_if(|open| {
            !open.applier.is_in_transaction() && os::lock(&open.draft).written_bytes() > 0
        });
        drafted
    }

    fn draft_requests(
        &mut self,
        base: DraftBase<'_>,
        requests: &[DraftRequest<'_>],
        isolates_bulk: bool,
        pause: PauseHook<'_>,
    ) -> Result<(Vec<Drafted>, Vec<CallResult>), Fault> {
        self.open(base)?.begin_requests(base);
        // Earlier calls of an open transaction ran as separate jobs, so charge their pages to this
        // one.
        let owed = os::lock(&self.open(base)?.draft).written_memory();
        memory::charge(owed).map_err(Fault::short_of)?;
        let (mut kept, mut called) = (CommittedGroup::default(), Vec::new());
        let began = self.open(base)?.applier.writer().meter.periods();
        let mut runs_alone = vec![false; requests.len()];
        while kept.applied.len() < requests.len() {
            let next =
                kept.applied.len()..requests.len().min(kept.applied.len() + GROUP_REQUESTS_MAX);
            let mut committed = self.in_draft(base, pause, |open| {
                open.applier.apply_next(&requests[next.clone()], &mut runs_alone[next])
            })?;
            called.append(&mut committed.called);
            if committed.applied.is_empty() || (isolates_bulk && committed.is_bulk) {
                let parts = [(kept, DraftPart::Kept), (committed, DraftPart::All)];
                let parts = parts.into_iter().filter(|(run, _)| !run.applied.is_empty());
                let parts = parts.map(|(run, part)| self.drafted(base, run, part));
                return Ok((parts.collect::<Result<_, _>>()?, called));
            }
            kept.applied.extend(committed.applied);
            kept.effects.extend(committed.effects);
            let open = self.open(base)?;
            let is_full = open.keep() > memory::scaled(ENTRY_FULL_BYTES) as u64;
            // The requests queued behind a long one may have timed out meanwhile.
            if is_full || open.applier.writer().meter.is_long_since(began) {
                break;
            }
        }
        Ok((vec![self.drafted(base, kept, DraftPart::All)?], called))
    }

    /// Runs a SQL script of any size atomically in the draft.
    pub fn draft_script(
        &mut self,
        base: DraftBase<'_>,
        stamp: Stamp,
        path: &Path,
    ) -> Result<Drafted, Fault> {
        let mut file = File::open(path).map_err(|error| Fault::unreadable(&error))?;
        self.draft_script_with(base, stamp, &mut file, ExistingTables::Keep, &mut || ())
    }

    pub(crate) fn draft_script_with(
        &mut self,
        base: DraftBase<'_>,
        stamp: Stamp,
        script: &mut dyn Read,
        existing: ExistingTables,
        pause: PauseHook<'_>,
    ) -> Result<Drafted, Fault> {
        let job = MemoryJob::for_writer(writer_bytes() + memory::shares().borrowed_by_load(), 1);
        self.draft_alone(base, job, pause, |applier, _| {
            let is_refused = existing == ExistingTables::Refuse
                && applier
                    .as_trusted(has_user_tables)
                    .map_err(|error| Fault::from_sqlite(&error))?;
            let outcome = if is_refused {
                Outcome::new(StatementResult::Failed(HAS_TABLES.to_owned()), None)
            } else {
                applier.apply_script(stamp, script)?
            };
            Ok(applier.committed_script(outcome))
        })
    }

    /// Makes one entry of all that `work` changes, through the connection or in the pages.
    pub(super) fn draft_alone(
        &mut self,
        base: DraftBase<'_>,
        job: MemoryJob,
        pause: PauseHook<'_>,
        work: impl FnOnce(&mut Applier, &Mutex<Draft>) -> Result<CommittedGroup, Fault>,
    ) -> Result<Drafted, Fault> {
        self.open.take_if(|open| open.is_evicted());
        self.within_budget(job, |drafter| {
            drafter.open(base)?.begin_requests(base);
            let committed =
                drafter.in_draft(base, pause, |open| work(&mut open.applier, &open.draft))?;
            drafter.drafted(base, committed, DraftPart::All)
        })
    }

    /// Runs `work` and charges its memory to `job`. If memory ran short although the work was
    /// within its own limit, the draft is discarded, because any statement may have failed through
    /// no fault of its own.
    pub(in crate::engine) fn within_budget<T>(
        &mut self,
        mut job: MemoryJob,
        work: impl FnOnce(&mut Self) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        match (job.run(|| work(self)), job.shortage()) {
            (done, None) | (done @ Ok(_), Some(MemoryShortage::ExceedsLimit)) => done,
            (_, Some(short)) => {
                self.discard();
                Err(Fault::short_of(short))
            }
        }
    }

    /// Runs `work` in the draft. A fault discards the draft, because the partial changes of the
    /// failed request cannot be separated from the rest.
    fn in_draft<T>(
        &mut self,
        base: DraftBase<'_>,
        pause: PauseHook<'_>,
        work: impl FnOnce(&mut OpenDraft) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        let mut open = self.take_open(base)?;
        if let Some(refresh) = &self.refresh
            && refresh(&mut open.applier)?
        {
            open.keep();
        }
        let mut pause = || memory::uncharged(&mut *pause);
        let work = || draft::unless_files_fail(|| work(&mut open));
        let done = meanwhile::with_pauses(&mut pause, work)?;
        self.open = Some(open);
        Ok(done)
    }

    /// Encodes `part` of the draft's changes, followed by their change data capture events, as one
    /// entry. An error or a change of the page size discards the draft.
    fn drafted(
        &mut self,
        base: DraftBase<'_>,
        committed: CommittedGroup,
        part: DraftPart,
    ) -> Result<Drafted, Fault> {
        let open = self.take_open(base)?;
        let (mut changes, step, has_changes) =
            base.take_changes(open.draft(), &self.spills, part)?;
        let (applied_bytes, grown_bytes) = os::lock(&open.draft).space_needed();
        let take = |recorder: &ChangeRecorder| match part {
            DraftPart::Kept => recorder.take_kept(&mut changes),
            DraftPart::All => recorder.take(&mut changes),
        };
        let taken = open.recorder.as_deref().map(take).transpose();
        let event_bytes = taken.map_err(|error| Fault::unwritable(&error))?;
        self.open = Some(open).filter(|open| !os::lock(&open.draft).is_resized());
        Ok(Drafted {
            applied: committed.applied,
            effects: committed.effects,
            checksums: (step.from.0, step.to.0),
            has_changes,
            room_needed: applied_bytes + grown_bytes,
            grown_bytes,
            event_bytes,
            changes,
        })
    }

    /// Returns the draft, creating one from the current database if needed.
    pub(in crate::engine) fn open(&mut self, base: DraftBase<'_>) -> Result<&mut OpenDraft, Fault> {
        if let Some(ref mut open) = self.open {
            return Ok(open);
        }
        let open = self.take_open(base)?;
        Ok(self.open.insert(open))
    }

    /// Like `open`, but the draft is discarded unless the caller puts it back.
    fn take_open(&mut self, base: DraftBase<'_>) -> Result<OpenDraft, Fault> {
        if let Some(open) = self.open.take() {
            return Ok(open);
        }
        let files = base.new_draft(self.spills.clone());
        let wanted = self.capture_options.clone();
        let recorder =
            wanted.map(|wanted| ChangeRecorder::new(wanted, &files.folder, &files.spills));
        let draft = Arc::clone(&files.draft);
        let destination = WriteDestination::Draft(files, recorder.clone());
        let applier = Applier::at(destination, base.settings(), base.interrupter.clone())?;
        Ok(OpenDraft { applier, draft, recorder })
    }

    /// Removes and returns the pages of `step` in the form that the cache needs, if the draft has
    /// produced that step.
    pub(in crate::engine) fn take_prepared(&mut self, step: ChainStep) -> Option<PreparedPages> {
        os::lock(&self.open.as_ref()?.draft).take_prepared(step)
    }

    /// Records that the database has applied `step`. Discards a draft that did not expect it.
    pub(in crate::engine) fn note_applied(&mut self, step: ChainStep) {
        self.open.take_if(|open| !os::lock(&open.draft).note_applied(step));
    }

    /// Whether there is a draft, which may be ahead of the database.
    pub fn has_draft(&self) -> bool {
        self.open.is_some()
    }

    /// Whether a session's transaction is open in the draft.
    pub(crate) fn is_in_transaction(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.applier.is_in_transaction())
    }

    /// Whether all entries that the draft builds on have been applied.
    pub(crate) fn is_caught_up(&self) -> bool {
        self.open.as_ref().is_none_or(|open| os::lock(&open.draft).is_caught_up())
    }

    /// Whether requests can run on top of changes that are not applied yet.
    pub(crate) fn can_draft_ahead(&self) -> bool {
        self.open.as_ref().is_some_and(|open| !open.is_evicted())
    }

    /// Disk space in bytes that discarding the draft would free.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.open.as_ref().map_or(0, |open| os::lock(&open.draft).disk_bytes())
    }

    /// Measures the journal, the changes and the events of drafts. Their pages always spill.
    pub(crate) fn spill_counter(&self) -> SpillCounter {
        self.spills.clone()
    }

    /// Frees the draft's disk space. No request can run on top of its changes until they are
    /// applied.
    pub(crate) fn evict(&mut self) {
        if let Some(open) = &self.open
            && !open.applier.is_in_transaction()
        {
            os::lock(&open.draft).evict();
        }
    }

    /// Discards the draft, when its changes are lost or it is no longer needed.
    pub fn discard(&mut self) {
        self.open = None;
    }
}

impl OpenDraft {
    pub(in crate::engine) fn applier(&mut self) -> &mut Applier {
        &mut self.applier
    }

    fn begin_requests(&self, base: DraftBase<'_>) {
        os::lock(&self.draft).begin_requests(base.slots.map_or_default(Arc::downgrade));
    }

    /// Adds the latest requests to the kept part of the entry. Returns the size of the entry's
    /// pages so far.
    fn keep(&self) -> u64 {
        if let Some(recorder) = &self.recorder {
            recorder.keep();
        }
        let mut draft = os::lock(&self.draft);
        draft.keep();
        draft.written_bytes()
    }

    pub(super) fn draft(&self) -> &Mutex<Draft> {
        &self.draft
    }

    fn is_evicted(&self) -> bool {
        os::lock(&self.draft).is_evicted()
    }
}

#[cfg(test)]
mod tests;
