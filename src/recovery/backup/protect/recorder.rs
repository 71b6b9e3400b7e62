//! Captures the changes of a protected file, and decides whether they may be archived.
//!
//! An integrity check needs a copy of the whole database, so most changes are recorded without one.
//! A change is checked first if it is *doubtful*:
//!
//! * The file was replaced, or the change is too large for one log entry.
//! * A page does not look as SQLite writes it, or pages have changed without a commit.
//! * The file has doubled since the last check, whose count of rows is thus outdated.
//! * It is the first change after a start, and the database is small.
//!
//! Each full backup is checked too, and so is a changed database once a day. After a failed check,
//! nothing is recorded until a later check passes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::ProtectOptions;
use super::entries::EntryWriter;
use super::error::ProtectError;
use super::journal::{Rejection, SavedState};
use crate::common::util::stop::Stop;
use crate::common::{duration, os};
use crate::engine::check::load::LoadError;
use crate::engine::follow::capture::{Captured, PageSink};
use crate::engine::follow::copy::WholeCopy;
use crate::engine::follow::delta::Delta;
use crate::engine::follow::error::FollowError;
use crate::engine::follow::sums::PageSums;
use crate::engine::follow::view::FileView;
use crate::engine::follow::watcher::FileWatcher;

/// Checking a database of up to this size takes a fraction of a second.
const SMALL_BYTES: u64 = 8 << 20;

/// After a suspicion has proved wrong, pages are not suspected for this long.
const TRUST_TIME: Duration = Duration::from_hours(1);

/// A replaced file counts as nearly empty if the old one had this many times its rows.
const EMPTIED_RATIO: u64 = 10;

pub(super) struct Recorder {
    pub(super) watcher: FileWatcher,
    /// `None` if the pages of the last entry are unknown, so that the next entry must be a load.
    pub(super) sums: Option<PageSums>,
    pub(super) entries: EntryWriter,
    pub(super) judge: ChangeJudge,
    /// The copy of the last load, until the full backup takes it.
    pub(super) loaded: Option<RecordedCopy>,
}

/// A copy of the state after the last entry.
pub(super) struct RecordedCopy {
    pub(super) copy: WholeCopy,
    pub(super) state: SavedState,
    /// The rows of each table, if the copy has been checked.
    pub(super) rows: Option<BTreeMap<String, u64>>,
}

pub(super) struct ChangeJudge {
    pub(super) options: Arc<ProtectOptions>,
    pub(super) min_free: os::FreeMargin,
    pub(super) stop: Stop,
    pub(super) rejection: Option<Rejection>,
    is_first: bool,
    cleared_at: Option<Instant>,
    has_blocked: bool,
}

impl ChangeJudge {
    pub(super) fn new(options: Arc<ProtectOptions>, min_free: os::FreeMargin, stop: Stop) -> Self {
        let (rejection, cleared_at) = (None, None);
        Self { options, min_free, stop, rejection, is_first: true, cleared_at, has_blocked: false }
    }

    fn capture(
        &mut self,
        watcher: &mut FileWatcher,
        sink: &mut dyn PageSink,
    ) -> Result<Captured, FollowError> {
        let captured = watcher.capture(sink, self.options.may_lock, &self.stop)?;
        if let Some(time) = captured.blocked
            && !std::mem::replace(&mut self.has_blocked, true)
        {
            log::warn!(
                "{} changes too often to be read without a lock, so its commits were blocked for \
                 {}. Without a busy timeout, they fail meanwhile. To avoid that, use PRAGMA \
                 journal_mode=WAL. This warning is not repeated",
                self.options.name(),
                duration::print(time)
            );
        }
        Ok(captured)
    }

    fn suspects(&self, delta: &Delta<'_>, view: &FileView, before: &SavedState) -> bool {
        let lacks_commit = view.change_counter().is_some_and(|now| Some(now) == before.counter);
        self.cleared_at.is_none_or(|at| os::since(at) >= TRUST_TIME)
            && (lacks_commit || delta.is_suspicious(view).unwrap_or(true))
    }

    fn doubts(&self, delta: &Delta<'_>, view: &FileView, before: &SavedState) -> bool {
        let is_cheap = self.is_first && view.bytes() <= SMALL_BYTES;
        let has_doubled = view.pages / 2 > before.checked.pages;
        let is_replaced = view.identity() != before.file || is_overwritten(view, before);
        !delta.is_empty()
            && (is_cheap || has_doubled || is_replaced || self.suspects(delta, view, before))
    }

    /// Passes on the rows of an integrity check, or rejects the file if the check has failed.
    pub(super) fn accept(
        &mut self,
        checked: Result<BTreeMap<String, u64>, LoadError>,
    ) -> Result<BTreeMap<String, u64>, ProtectError> {
        checked.map_err(|error| match error {
            LoadError::Read(_) | LoadError::NoSpace { .. } | LoadError::Stopped => {
                std::io::Error::other(error).into()
            }
            LoadError::Damaged(damage) => self.reject(Rejection::Corrupt(damage)),
            other => self.reject(Rejection::Corrupt(other.to_string())),
        })
    }

    /// Checks a copy before its changes are recorded.
    fn check(
        &mut self,
        copy: &WholeCopy,
        view: &FileView,
        before: &SavedState,
    ) -> Result<BTreeMap<String, u64>, ProtectError> {
        if view.identity() != before.file && self.options.is_damaged_since_restore(&self.stop)? {
            let damage = "it has changed since its restore, although no program has written to it";
            return Err(self.reject(Rejection::Corrupt(damage.to_owned())));
        }
        let tables = self.accept(copy.check(&self.stop))?;
        let rows: u64 = tables.values().sum();
        let is_emptied = rows.saturating_mul(EMPTIED_RATIO) < before.checked.rows
            || rows == 0 && view.pages < before.pages;
        let is_replaced = if view.identity() == before.file {
            is_overwritten(view, before)
        } else {
            self.options.restored_from().is_none()
        };
        let emptied = Rejection::Emptied(view.identity());
        let was_emptied = self.rejection.as_ref() == Some(&emptied);
        if (was_emptied || is_emptied && is_replaced) && !self.options.supersedes {
            return Err(self.reject(emptied));
        }
        self.rejection = None;
        Ok(tables)
    }

    fn reject(&mut self, rejection: Rejection) -> ProtectError {
        self.rejection = Some(rejection.clone());
        self.explain(rejection)
    }

    fn explain(&self, rejection: Rejection) -> ProtectError {
        let (file, restore) = (self.options.name(), self.options.restore_advice());
        match rejection {
            Rejection::Corrupt(damage) => ProtectError::Corrupt { file, damage, restore },
            Rejection::Emptied(_) => ProtectError::Emptied { file, restore },
        }
    }

    /// Fails while the file is rejected.
    pub(super) fn check_accepted(&self) -> Result<(), ProtectError> {
        self.rejection.clone().map_or(Ok(()), |rejection| Err(self.explain(rejection)))
    }
}

/// Whether a smaller database was written over the file, as by `cp`. SQLite itself shrinks a file
/// only in a VACUUM, which increases the schema cookie, or with `auto_vacuum`.
fn is_overwritten(view: &FileView, before: &SavedState) -> bool {
    view.pages < before.pages
        && !view.has_pointer_maps()
        && view.schema_cookie() <= before.schema_cookie
}

impl Recorder {
    /// Records the present state of the file, if it has changed. Returns the time that was spent on
    /// reading pages for a difference.
    pub(super) fn record(&mut self) -> Result<Duration, ProtectError> {
        if self.judge.rejection.is_some() {
            if self.watcher.poll().is_ok() && !self.watcher.has_changes() {
                self.judge.check_accepted()?;
            }
        } else if let Some(busy) = self.record_delta().inspect_err(|_| self.watcher.rescan())? {
            self.judge.is_first = false;
            return Ok(busy);
        }
        // Two copies may not fit on the disk.
        self.loaded = None;
        let (recorded, is_load) = self.record_copy(true)?;
        self.loaded = is_load.then_some(recorded);
        Ok(Duration::ZERO)
    }

    /// Returns `None` if the change needs a whole copy.
    fn record_delta(&mut self) -> Result<Option<Duration>, ProtectError> {
        let Some(sums) = &mut self.sums else { return Ok(None) };
        let mut delta = Delta::new(sums, &self.entries.dir);
        let captured = match self.judge.capture(&mut self.watcher, &mut delta) {
            Err(FollowError::TooManyChanges) => return Ok(None),
            captured => captured.map_err(|error| self.judge.options.unreadable(error))?,
        };
        drop(std::mem::take(&mut self.watcher.hints));
        let before = self.entries.state();
        if self.judge.doubts(&delta, &captured.view, &before) {
            return Ok(None);
        }
        if !delta.is_empty() || before.record.as_ref() != Some(&captured.record) {
            let changed = self.entries.write_pages(delta, &captured)?;
            sums.apply(captured.view.pages, changed.into_iter());
        }
        Ok(Some(captured.busy))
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
        if !matches!(
            recorded,
            Ok(_) | Err(ProtectError::Corrupt { .. } | ProtectError::Emptied { .. })
        ) {
            self.watcher.rescan();
        }
        self.save_rejection()?;
        recorded
    }

    /// Stores the judge's verdict, so that the next start does not accept a rejected file.
    pub(super) fn save_rejection(&self) -> std::io::Result<()> {
        let (state, rejection) = (self.entries.state(), self.judge.rejection.clone());
        if state.rejection == rejection {
            return Ok(());
        }
        os::lock(&self.entries.journal).append(SavedState { rejection, ..state }, &[], &[])
    }

    fn try_copy(&mut self, must_check: bool) -> Result<(RecordedCopy, bool), ProtectError> {
        let Self { watcher, sums, entries, judge, .. } = self;
        let (before, options) = (entries.state(), Arc::clone(&judge.options));
        let mut copy = WholeCopy::create(&entries.dir, judge.min_free.bytes())?;
        let captured = judge.capture(watcher, &mut copy);
        let captured = captured.map_err(|error| options.unreadable(error))?;
        let view = captured.view.clone();
        let hints = std::mem::take(&mut watcher.hints);
        let compare = |sums| {
            let mut delta = Delta::new(sums, &entries.dir);
            delta.begin(&view)?;
            copy.visit(&judge.stop, |first, pages| delta.put(first, pages, &hints)).map(|()| delta)
        };
        let delta = match sums.as_mut().map(compare).transpose() {
            Err(FollowError::TooManyChanges) => None,
            delta => delta.map_err(|error| options.unreadable(error))?,
        };
        let is_doubtful = delta.as_ref().is_none_or(|delta| judge.doubts(delta, &view, &before));
        let rows =
            (must_check || is_doubtful).then(|| judge.check(&copy, &view, &before)).transpose()?;
        let is_load = delta.is_none();
        match delta {
            Some(delta) if delta.is_empty() && before.record.as_ref() == Some(&captured.record) => {}
            Some(delta) => {
                if judge.suspects(&delta, &view, &before) {
                    judge.cleared_at = Some(os::now());
                }
                let changed = entries.write_pages(delta, &captured)?;
                sums.iter_mut().for_each(|sums| sums.apply(view.pages, changed.iter().copied()));
            }
            None => {
                // The old checksums must not outlive an error after the entry has been recorded.
                *sums = None;
                *sums = Some(entries.write_load(&copy, &captured, &judge.stop)?);
            }
        }
        judge.is_first = false;
        let state = entries.state();
        if let Some(rows) = &rows {
            entries.write_check(state.applied_state.applied.index, rows.values().sum())?;
        }
        Ok((RecordedCopy { copy, state, rows }, is_load))
    }
}
