//! Decides which timeline a node restores at its start, if `-auto-restore` specifies no point in
//! time.
//!
//! A configuration may name a timeline (a series of states of one cluster) to resolve a divergence.
//! That configuration then stays for years, and a host without a persistent disk reads it at each
//! boot, although each restore begins a new timeline. Taking the name literally would lose all
//! writes since the first boot. The name therefore means that timeline and whatever continues it.

use super::choices::{TimelineOptions, diverged_error};
use super::closed::closed_logs;
use super::contents::TargetContents;
use super::descent::{self, TimelineStates};
use super::error::FetchError;
use super::location::TargetLocation;
use crate::common::util::stop::Stop;
use crate::engine::db::lineage::Ancestor;

impl TimelineOptions {
    /// Like [`Self::for_start`], but also makes `locations` skip the old logs that cannot be the
    /// newest (see `closed`), where that is safe.
    pub(crate) fn for_start_at_end(
        self,
        locations: &mut [TargetLocation],
        stop: &Stop,
    ) -> Result<Self, FetchError> {
        let mut narrowed = locations.to_vec();
        for location in &mut narrowed {
            let catalogue = location.store(stop).ok().and_then(|store| store.catalogue());
            location.skipped = closed_logs(location, &catalogue.unwrap_or_default(), stop);
        }
        if narrowed.iter().any(|location| !location.skipped.is_empty()) {
            let contents = TargetContents::at(&narrowed, stop);
            // If a log is skipped, only the choice that is recorded in a lineage shows which
            // timeline continues the named one.
            let is_recorded = self.timeline.as_deref().map(Ancestor::choice).is_none_or(|choice| {
                descent::top_ranked(&contents.states)
                    .iter()
                    .all(|top| top.head().ancestors().any(|ancestor| *ancestor == choice))
            });
            if is_recorded
                && contents.is_decided()
                && let Ok(plain @ Self { timeline: None, .. }) = self.resolve_name(&contents)
            {
                locations.clone_from_slice(&narrowed);
                return Ok(plain);
            }
        }
        self.for_start(locations, stop)
    }

    /// Replaces the named timeline by the newest one that continues it.
    pub(crate) fn for_start(
        self,
        locations: &[TargetLocation],
        stop: &Stop,
    ) -> Result<Self, FetchError> {
        if self.timeline.is_none() {
            return Ok(self);
        }
        self.resolve_name(&TargetContents::at(locations, stop))
    }

    /// Returns options that select the newest continuation of the named timeline. They name no
    /// timeline if a plain restore would choose that continuation anyway. Fails if the user must
    /// choose again.
    fn resolve_name(&self, contents: &TargetContents) -> Result<Self, FetchError> {
        let (Some(name), states) = (&self.timeline, &contents.states) else {
            return Ok(self.clone());
        };
        let named_head = TimelineStates::named(name, states).map(|timeline| timeline.head());
        let (mut candidates, top) =
            (descent::continuations(name, states), descent::top_ranked(states));
        match &candidates[..] {
            [] => return Ok(self.clone()),
            [only] if Some(only.head()) == named_head => {
                return Ok(Self { timeline: Some(only.name()), ..self.clone() });
            }
            [only] if top.iter().any(|timeline| timeline.head() == only.head()) => {
                let timeline = (top.len() > 1).then(|| only.name());
                return Ok(Self { timeline, is_old_choice: true, ..self.clone() });
            }
            // A later choice by the user has abandoned this timeline, so ask again.
            [_] => candidates.extend(top),
            _ => {}
        }
        let archives: Vec<_> = contents.archives.iter().flatten().collect();
        let exact = named_head.filter(|head| head.timeline().is_some()).map(|head| {
            format!(
                "\nThe name {name} is not enough, because an earlier start has continued from \
                it. To restore the end of that timeline itself, add --before {}",
                head.backup.index + 1
            )
        });
        Err(FetchError::Diverged(format!(
            "{}{}",
            diverged_error(&candidates, &archives, self),
            exact.unwrap_or_default()
        )))
    }
}
