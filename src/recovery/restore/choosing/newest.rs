//! Chooses the newest timeline among the contents of targets, and tells which old logs later readers
//! may skip (see `reading::closed`). Nothing here reads a target.

use std::collections::BTreeSet;

use super::choices::{TimelineOptions, diverged_error};
use super::descent::{self, StoredState, TimelineStates};
use crate::engine::files::lineage::Ancestor;
use crate::recovery::restore::error::FetchError;
use crate::recovery::restore::reading::contents::TargetContents;

/// Maximum number of logs that one claim closes. A boot closes one for each target, and the lineage
/// that stores the notes has a limited length.
const CLOSED_MAX: usize = 8;

impl TargetContents {
    /// Returns the named timeline, or else the newest one; `None` if there is none. Fails if
    /// timelines have diverged and the user must choose.
    pub(in crate::recovery::restore) fn choose(
        &self,
        options: &TimelineOptions,
    ) -> Result<Option<TimelineStates<'_>>, FetchError> {
        if let Some(name) = &options.timeline {
            return Ok(TimelineStates::named(name, self.states()));
        }
        descent::newest(self.states(), options.accepts_any).map_err(|diverged| {
            diverged_error(&diverged, &Vec::from_iter(self.archives()), options)
        })
    }

    /// Returns the notes that close the logs which `claims` cover.
    pub(in crate::recovery::restore) fn closing_notes(&self, claims: &[Ancestor]) -> Vec<Ancestor> {
        let ends = self
            .states()
            .iter()
            .rev()
            .filter(|state| state.is_log && !state.may_be_later && state.is_claimed_by(claims));
        ends.filter_map(|end| self.closing_note(end)).take(CLOSED_MAX).collect()
    }

    fn closing_note(&self, end: &StoredState) -> Option<Ancestor> {
        let listed = self.targets()[end.target].log_ends.as_ref()?;
        let index = &self.archive_of(end)?.index;
        // Up to release 0.3.0, the name of a run did not identify its timeline.
        let is_listed = index.runs.last().is_none_or(|run| index.owns_run(&run.name));
        is_listed.then(|| Ancestor::log_end(&index.timeline, listed.digest(&index.timeline)))
    }

    /// Whether the newest timeline is certain, so that the skipped logs cannot change the result.
    pub(in crate::recovery::restore) fn is_decided(&self) -> bool {
        let present = self.states().iter().filter(|state| !state.is_missing);
        let notes = present.flat_map(StoredState::ancestors).filter_map(Ancestor::as_log_end);
        let closed: BTreeSet<&str> = notes.map(|(name, _)| name).collect();
        let mut skipped = self.states().iter().filter(|state| state.has_skipped_log());
        skipped.all(|state| state.timeline().is_some_and(|name| closed.contains(name)))
            && matches!(&descent::top_ranked(self.states())[..], [only] if only.logs().next().is_some() && !only.head().has_skipped_log())
    }
}
