//! Captures the changes of a protected file, and records those that the judge accepts.
//!
//! A change normally becomes a difference, for which only the changed pages are read. A doubtful one
//! is captured again as a whole copy, which the judge can check. A change that is too large for a
//! log entry or for the free disk space becomes a load, which needs no space beyond that copy.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use super::entries::EntryWriter;
use super::error::ProtectError;
use super::journal::{SavedState, SumsWriter};
use super::judge::{Candidate, ChangeJudge, Difference};
use super::past_states::PastStates;
use crate::common::{duration, os};
use crate::engine::follow::capture::{Captured, PageSink};
use crate::engine::follow::copy::{CopyHashes, WholeCopy};
use crate::engine::follow::delta::Delta;
use crate::engine::follow::error::FollowError;
use crate::engine::follow::sums::{PageSum, PageSums};
use crate::engine::follow::watcher::{FileWatcher, Waker};

/// A difference is on the disk twice while it is encoded, so that one of half the database needs as
/// much space as a copy. Next to a copy, it must be much smaller.
const SHARE_ALONE: u64 = 2;
const SHARE_NEXT_TO_COPY: u64 = 32;

pub(super) struct Recorder {
    pub(super) watcher: FileWatcher,
    /// `None` if the pages of the last entry are unknown, so that the next entry must be a load.
    pub(super) sums: Option<PageSums>,
    pub(super) entries: EntryWriter,
    pub(super) judge: ChangeJudge,
    /// The copy of the last load, until the full backup takes it.
    pub(super) loaded: Option<Box<RecordedCopy>>,
    /// The disk space that temporary files must leave to the application.
    min_free: os::FreeMargin,
    has_blocked: bool,
}

/// A copy of the state after the last entry.
pub(super) struct RecordedCopy {
    pub(super) copy: WholeCopy,
    pub(super) state: SavedState,
    /// The rows of each table, if the copy has been checked.
    pub(super) rows: Option<BTreeMap<String, u64>>,
    /// Set for the copy of a load that a full backup will take.
    pub(super) hashes: Option<CopyHashes>,
}

impl Recorder {
    pub(super) fn new(
        sums: Option<PageSums>,
        entries: EntryWriter,
        judge: ChangeJudge,
        min_free: os::FreeMargin,
        wake: Waker,
    ) -> Self {
        let watcher = FileWatcher::new(&judge.options.file, wake);
        Self { watcher, sums, entries, judge, loaded: None, min_free, has_blocked: false }
    }

    /// Records the present state of the file, if it has changed. Returns the time that was spent on
    /// reading pages for a difference.
    pub(super) fn record(&mut self) -> Result<Duration, ProtectError> {
        if self.judge.rejection.is_some() {
            if self.watcher.poll().is_ok() && !self.watcher.has_changes() {
                self.judge.check_accepted()?;
            }
        } else if let Some(busy) = self.record_delta().inspect_err(|_| self.watcher.rescan())? {
            return Ok(busy);
        }
        // Two copies may not fit on the disk.
        self.loaded = None;
        let (recorded, is_load) = self.record_copy(true)?;
        self.loaded = (is_load && !self.judge.options.is_one_of_many()).then(|| Box::new(recorded));
        Ok(Duration::ZERO)
    }

    /// Gives up what a process cannot hold for each of many files. Call this after each read.
    pub(super) fn release(&mut self) {
        if self.judge.options.is_one_of_many() {
            self.watcher.close_files();
            self.sums.iter_mut().for_each(PageSums::shrink);
        }
    }

    /// Returns `None` if the change needs a whole copy.
    fn record_delta(&mut self) -> Result<Option<Duration>, ProtectError> {
        let Self { watcher, sums: Some(sums), entries, judge, min_free, .. } = self else {
            return Ok(None);
        };
        let mut delta = Delta::new(sums, &entries.dir, min_free.bytes(), SHARE_ALONE);
        let captured = match watcher.capture(&mut delta, judge.options.root.may_lock, &judge.stop) {
            Err(FollowError::TooManyChanges) => return Ok(None),
            captured => captured.map_err(|error| judge.options.unreadable(error))?,
        };
        drop(std::mem::take(&mut watcher.hints));
        let (before, content) = (entries.state(), delta.content_sum()?);
        let difference = Difference::Pages(&delta, content);
        if judge
            .doubts(&Candidate { captured: &captured, before: &before, difference }, &captured.view)
        {
            return Ok(None);
        }
        if let Some(changed) = write_delta(entries, delta, &captured)? {
            sums.advance(captured.view.pages, changed, content);
        }
        self.finish(&captured, &before).map(|()| Some(captured.busy))
    }

    /// Copies the file and records its state. The copy is checked first if `must_check` is set or
    /// the change is doubtful. Also returns whether the change has become a load.
    pub(super) fn record_copy(
        &mut self,
        must_check: bool,
    ) -> Result<(RecordedCopy, bool), ProtectError> {
        self.watcher.rescan();
        let recorded = self.try_copy(must_check);
        // A rejected file is copied again only when it has changed.
        if recorded.as_ref().is_err_and(|error| !error.is_rejection()) {
            self.watcher.rescan();
        }
        self.save_rejection()?;
        recorded
    }

    /// Stores the judge's verdict, so that the next start does not accept a rejected file.
    pub(super) fn save_rejection(&self) -> io::Result<()> {
        let (state, rejection) = (self.entries.state(), self.judge.rejection.clone());
        if state.rejection == rejection {
            return Ok(());
        }
        os::lock(&self.entries.journal).append(SavedState { rejection, ..state }, &[], &[])
    }

    fn try_copy(&mut self, must_check: bool) -> Result<(RecordedCopy, bool), ProtectError> {
        let Self { watcher, sums, entries, judge, min_free, .. } = self;
        let mut copy = WholeCopy::create(&entries.dir, min_free.bytes())?;
        let captured = watcher.capture(&mut copy, judge.options.root.may_lock, &judge.stop);
        let captured = captured.map_err(|error| judge.options.unreadable(error))?;
        let (before, hints) = (entries.state(), std::mem::take(&mut watcher.hints));
        let compare = |sums| {
            let mut delta = Delta::new(sums, &entries.dir, min_free.bytes(), SHARE_NEXT_TO_COPY);
            delta.begin(&captured.view)?;
            copy.visit(&judge.stop, |first, pages| delta.put(first, pages, &hints))?;
            Ok((delta.content_sum()?, delta))
        };
        let delta = match sums.as_mut().map(compare).transpose() {
            Err(FollowError::TooManyChanges) => None,
            delta => delta.map_err(|error| judge.options.unreadable(error))?,
        };
        let Some((content, delta)) = delta else {
            drop(delta);
            return self.record_load(copy, &captured).map(|recorded| (recorded, true));
        };
        let difference = Difference::Pages(&delta, content);
        let candidate = Candidate { captured: &captured, before: &before, difference };
        let rows = (must_check || judge.doubts(&candidate, &copy))
            .then(|| judge.check(&candidate, &copy, &PastStates::new(&entries.dir)))
            .transpose()?;
        if let Some((changed, sums)) = write_delta(entries, delta, &captured)?.zip(sums.as_mut()) {
            sums.advance(captured.view.pages, changed, content);
        }
        self.finish_copy(copy, rows, &captured, &before).map(|recorded| (recorded, false))
    }

    /// Checks a copy while its checksums are computed, and records that it replaces the database.
    fn record_load(
        &mut self,
        copy: WholeCopy,
        captured: &Captured,
    ) -> Result<RecordedCopy, ProtectError> {
        let Self { sums, entries, judge, .. } = self;
        let changed = sums.as_mut().map(|sums| copy.compare(sums, &judge.stop)).transpose()?;
        let difference = changed.as_ref().map_or(Difference::Unknown, Difference::TooLarge);
        let before = entries.state();
        let candidate = Candidate { captured, before: &before, difference };
        let (dir, stop) = (&entries.dir, judge.stop.clone());
        let (is_kept, page_bytes) = (!judge.options.is_one_of_many(), captured.view.page_bytes);
        let scan = || {
            let mut new_sums = SumsWriter::create(dir)?;
            let add = |_: u32, pages: &[u8]| {
                let mut pages = pages.chunks(page_bytes as usize);
                pages.try_for_each(|page| new_sums.push(PageSum::from_page(page)))
            };
            let hashes = if is_kept {
                Some(copy.hash(&stop, add)?)
            } else {
                copy.visit(&stop, add).map(|()| None)?
            };
            io::Result::Ok((new_sums, hashes))
        };
        let check = || judge.check(&candidate, &copy, &PastStates::new(dir));
        let (rows, scanned) = os::join("hash", check, scan);
        let (rows, (new_sums, hashes)) = (rows?, scanned?);
        // The old checksums must not outlive an error after the entry has been recorded.
        *sums = None;
        *sums = Some(entries.write_load(new_sums, captured)?);
        Ok(RecordedCopy { hashes, ..self.finish_copy(copy, Some(rows), captured, &before)? })
    }

    fn finish_copy(
        &mut self,
        copy: WholeCopy,
        rows: Option<BTreeMap<String, u64>>,
        captured: &Captured,
        before: &SavedState,
    ) -> Result<RecordedCopy, ProtectError> {
        let state = self.entries.state();
        if let Some(rows) = &rows {
            self.entries.write_check(state.applied_state.applied.index, rows.values().sum())?;
        }
        self.finish(captured, before).map(|()| RecordedCopy { copy, state, rows, hashes: None })
    }

    /// Completes a round after which the last entry describes `captured`.
    fn finish(&mut self, captured: &Captured, before: &SavedState) -> Result<(), ProtectError> {
        self.watcher.accept_capture();
        let is_first = std::mem::take(&mut self.judge.is_first);
        if let Some(time) = captured.blocked
            && !std::mem::replace(&mut self.has_blocked, true)
        {
            log::warn!(
                "{} changes too often to be read without a lock, so its commits were blocked for \
                 {}, as --allow-lock permits. This warning is not repeated",
                self.judge.options.name(),
                duration::print(time)
            );
        }
        let (past, state) = (PastStates::new(&self.entries.dir), self.entries.state());
        if state.file != before.file {
            before.file.fingerprint().map_or(Ok(()), |file| past.add(file))?;
        }
        // The state at a start may be one of release 0.8.0, which has not remembered it.
        if let Some(sums) = &mut self.sums
            && (is_first || state.applied_state.applied != before.applied_state.applied)
        {
            past.add(sums.content_sum()?)?;
        }
        Ok(())
    }
}

/// Records an entry, unless nothing has changed. Returns the new checksums of its pages.
fn write_delta(
    entries: &mut EntryWriter,
    delta: Delta<'_>,
    captured: &Captured,
) -> io::Result<Option<Vec<(u32, PageSum)>>> {
    let SavedState { record, file, .. } = entries.state();
    let is_same = record.as_ref() == Some(&captured.record) && file == captured.view.identity();
    (!is_same || !delta.is_empty()).then(|| entries.write_pages(delta, captured)).transpose()
}
