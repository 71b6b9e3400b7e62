//! Gathers the facts about a change of a protected file, and keeps the file's rejection.
//!
//! An integrity check needs a copy of the whole database, so most changes are recorded without one.
//! A change is checked first if it is *doubtful*:
//!
//! * The rules of `verdict` may reject it, or it is too large for one log entry.
//! * A page does not look as SQLite writes it.
//! * So many pages were filled or freed since the last check that its count of rows is outdated.
//! * It is the first change after a start, and the database is small.
//!
//! Each full backup is checked too, and so is a changed database once a day. After a failed check,
//! nothing is recorded until a later check passes.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use super::error::ProtectError;
use super::journal::SavedState;
use super::options::FileOptions;
use super::past_states::PastStates;
use super::verdict::{FileChange, Inspection, Rejection};
use crate::common::util::stop::Stop;
use crate::engine::check::load::LoadError;
use crate::engine::follow::capture::Captured;
use crate::engine::follow::copy::WholeCopy;
use crate::engine::follow::delta::Delta;
use crate::engine::follow::freelist::free_leaves;
use crate::engine::follow::page_set::PageSet;
use crate::engine::follow::record::FileRecord;
use crate::engine::state_pages::StatePages;

/// Checking a database of up to this size takes a fraction of a second.
const SMALL_BYTES: u64 = 8 << 20;

/// A rejection remembers at most this many pages.
const UNCOMMITTED_PAGES_MAX: usize = 1000;

pub(super) struct ChangeJudge {
    pub(super) options: Arc<FileOptions>,
    pub(super) stop: Stop,
    pub(super) rejection: Option<Rejection>,
    /// Whether this process has not recorded the file yet. `--supersede` applies only until then.
    pub(super) is_first: bool,
}

/// A captured state, and how it differs from the last recorded one.
pub(super) struct Candidate<'c> {
    pub(super) captured: &'c Captured,
    pub(super) before: &'c SavedState,
    pub(super) difference: Difference<'c>,
}

pub(super) enum Difference<'c> {
    /// With the checksum of the whole new content.
    Pages(&'c Delta<'c>, u64),
    /// These pages differ, but are too many for a log entry.
    TooLarge(&'c PageSet),
    /// The checksums of the earlier pages are lost, or there is no earlier state.
    Unknown,
}

impl Candidate<'_> {
    fn has_same_pages(&self) -> bool {
        matches!(self.difference, Difference::Pages(delta, _) if delta.is_empty())
    }

    /// `pages` are those of the captured state.
    fn change(&self, pages: &dyn StatePages) -> io::Result<FileChange> {
        let (Captured { view, record, followed, .. }, before) = (self.captured, self.before);
        let file = view.identity();
        if self.has_same_pages() || before.pages == 0 {
            return Ok(FileChange { file, ..FileChange::default() });
        }
        let growth = |(now, then): (u32, u32)| now.wrapping_sub(then).cast_signed();
        let commits = view.change_counter().zip(before.counter).map(growth);
        let counters = record.counter().zip(before.record.as_ref().and_then(FileRecord::counter));
        let has_gone_back = counters.map(growth).or(commits).is_some_and(i32::is_negative);
        let is_same_file = file == before.file;
        let stands_still = is_same_file && commits == Some(0);
        let mut uncommitted: Vec<_> = match self.difference {
            Difference::Pages(delta, _) => delta.changed_pages().collect(),
            Difference::TooLarge(pages) => pages.iter().collect(),
            Difference::Unknown => Vec::new(),
        };
        let lacks = |page| followed.as_ref().is_some_and(|all| !all.contains(page));
        uncommitted.retain(|page| stands_still || lacks(*page));
        if !uncommitted.is_empty() {
            let free = free_leaves(pages)?;
            uncommitted.retain(|page| !free.contains(*page));
            uncommitted.truncate(UNCOMMITTED_PAGES_MAX);
        }
        Ok(FileChange {
            file,
            uncommitted,
            is_committed: is_same_file && (followed.is_some() || commits > Some(0)),
            is_replaced: !is_same_file || has_gone_back,
            is_smaller: view.bytes() < before.bytes(),
        })
    }
}

impl ChangeJudge {
    pub(super) fn new(options: Arc<FileOptions>, stop: Stop) -> Self {
        Self { options, stop, rejection: None, is_first: true }
    }

    /// Whether the change must pass [`Self::check`] before it is recorded.
    pub(super) fn doubts(&self, candidate: &Candidate<'_>, pages: &dyn StatePages) -> bool {
        let Difference::Pages(delta, _) = candidate.difference else { return true };
        let (view, checked) = (&candidate.captured.view, candidate.before.checked.pages);
        let is_cheap = self.is_first && view.bytes() <= SMALL_BYTES;
        let used = view.pages.saturating_sub(candidate.captured.record.free_pages());
        // A small file may consist mostly of the root pages of empty tables.
        let share = if view.bytes() <= SMALL_BYTES { 8 } else { 2 };
        let is_resized = used.abs_diff(checked) > view.pages / share;
        !delta.is_empty()
            && (is_cheap
                || is_resized
                || !candidate.change(pages).is_ok_and(|change| !change.needs_inspection())
                || delta.is_suspicious(view).unwrap_or(true))
    }

    /// Checks the copy of a state before it is recorded, and returns the rows of its tables.
    pub(super) fn check(
        &mut self,
        candidate: &Candidate<'_>,
        copy: &WholeCopy,
        past: &PastStates,
    ) -> Result<BTreeMap<String, u64>, ProtectError> {
        let (file, before) = (candidate.captured.view.identity(), candidate.before);
        let is_declared = self.is_first && self.options.supersedes;
        let differs = |page| match candidate.difference {
            Difference::Pages(delta, _) => delta.contains(page),
            Difference::TooLarge(pages) => pages.contains(page),
            Difference::Unknown => true,
        };
        let persists = |rejection: &Rejection| rejection.persists(file, differs);
        if !is_declared && !candidate.has_same_pages() && self.rejection.iter().any(persists) {
            self.check_accepted()?;
        }
        let is_other_file = file != before.file;
        if is_other_file && self.options.is_damaged_since_restore(&self.stop)? {
            let damage = "it has changed since its restore, although no program has written to it";
            return Err(self.reject(Rejection::Corrupt(damage.to_owned())));
        }
        let tables = self.accept(copy.check(&self.stop))?;
        let change = candidate.change(copy)?;
        if change.needs_inspection() && !is_declared {
            let identity = file.fingerprint().filter(|_| is_other_file);
            let found = Inspection {
                is_restored: is_other_file && self.options.restored_from().is_some(),
                has_earlier_identity: identity.map_or(Ok(false), |file| past.contains(file))?,
                has_earlier_content: match candidate.difference {
                    Difference::Pages(_, content) => past.contains(content)?,
                    Difference::TooLarge(_) | Difference::Unknown => false,
                },
                rows: tables.values().sum(),
                earlier_rows: before.checked.rows,
            };
            if let Some(rejection) = change.verdict(found) {
                return Err(self.reject(rejection));
            }
        }
        self.rejection = None;
        Ok(tables)
    }

    /// Passes on the rows of an integrity check, or rejects the file if the check has failed.
    pub(super) fn accept(
        &mut self,
        checked: Result<BTreeMap<String, u64>, LoadError>,
    ) -> Result<BTreeMap<String, u64>, ProtectError> {
        checked.map_err(|error| match error {
            LoadError::Read(_) | LoadError::NoSpace { .. } | LoadError::Stopped => {
                io::Error::other(error).into()
            }
            LoadError::Damaged(damage) => self.reject(Rejection::Corrupt(damage)),
            other => self.reject(Rejection::Corrupt(other.to_string())),
        })
    }

    /// Fails while the file is rejected.
    pub(super) fn check_accepted(&self) -> Result<(), ProtectError> {
        self.rejection.clone().map_or(Ok(()), |rejection| Err(self.explain(rejection)))
    }

    fn reject(&mut self, rejection: Rejection) -> ProtectError {
        self.rejection = Some(rejection.clone());
        self.explain(rejection)
    }

    fn explain(&self, rejection: Rejection) -> ProtectError {
        let (file, restore) = (self.options.name(), self.options.restore_advice());
        let supersede = self.options.supersede_advice();
        match rejection {
            Rejection::Corrupt(damage) => ProtectError::Corrupt { file, damage, restore },
            Rejection::Uncommitted(..) => ProtectError::Uncommitted { file, restore, supersede },
            Rejection::Earlier(_) => ProtectError::Earlier { file, restore, supersede },
            Rejection::Emptied(_) => ProtectError::Emptied { file, restore, supersede },
        }
    }
}
