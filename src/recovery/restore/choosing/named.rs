//! Decides which timeline a name means, if a restore specifies no point in time.
//!
//! A user names a timeline (a series of states of one cluster) to resolve a divergence. The name
//! then stays for years in a cron job or a configuration, although each recovery of the cluster
//! begins a new timeline, and so does each boot of a host without a persistent disk. Taking the
//! name literally would lose all later writes. It therefore means that timeline and whatever
//! continues it.
//!
//! If a timeline has replaced the named one without having all of its writes, either may be meant,
//! and the restore asks. `--exact` or a point in time selects the named timeline itself.

use super::choices::{TimelineOptions, diverged_error, list_choices};
use super::descent::{self, TimelineStates};
use crate::common::util::stop::Stop;
use crate::engine::files::lineage::Ancestor;
use crate::recovery::restore::error::FetchError;
use crate::recovery::restore::reading::closed::closed_logs;
use crate::recovery::restore::reading::contents::TargetContents;
use crate::recovery::restore::reading::location::TargetLocation;
use crate::recovery::restore::reading::lost_index::log_once;
use crate::recovery::restore::reading::presence::{UnreadTarget, read_target};

impl TimelineOptions {
    /// Like [`Self::follow`], but also makes `locations` skip the old logs that cannot be the
    /// newest (see `closed`), where that is safe.
    pub(crate) fn follow_skipping_closed(
        self,
        locations: &mut [TargetLocation],
        stop: &Stop,
    ) -> Result<Self, FetchError> {
        let mut narrowed = locations.to_vec();
        for location in &mut narrowed {
            let catalogue = location.catalogue(stop);
            location.skipped = closed_logs(location, &catalogue.unwrap_or_default(), stop);
        }
        if narrowed.iter().any(|location| !location.skipped.is_empty()) {
            let contents = TargetContents::at(&narrowed, stop);
            // If a log is skipped, only the choice that is recorded in a lineage shows which
            // timeline continues the named one.
            let is_recorded = self.timeline.as_deref().map(Ancestor::choice).is_none_or(|choice| {
                descent::top_ranked(contents.states())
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
        self.follow(locations, stop)
    }

    /// Whether the options name a timeline that may stand for a later one.
    pub(super) const fn may_follow(&self) -> bool {
        self.timeline.is_some() && !self.is_exact
    }

    /// Replaces the named timeline by the newest one that continues it, which may be at any of the
    /// targets.
    pub(super) fn follow(
        self,
        locations: &[TargetLocation],
        stop: &Stop,
    ) -> Result<Self, FetchError> {
        if !self.may_follow() {
            return Ok(self);
        }
        let mut unread = Vec::new();
        for location in locations {
            match read_target(location, stop) {
                Ok(_) => {}
                Err(error) if unread.len() + 1 == locations.len() => return Err(error.into()),
                Err(error) => unread.push(UnreadTarget::new(location, &error)),
            }
        }
        self.require_read(&unread)?;
        self.resolve_name(&TargetContents::at(locations, stop))
    }

    /// Returns options that select the newest continuation of the named timeline. They name no
    /// timeline if a plain restore would choose that continuation anyway. Fails if the user must
    /// choose again.
    pub(in crate::recovery::restore) fn resolve_name(
        &self,
        contents: &TargetContents,
    ) -> Result<Self, FetchError> {
        let (Some(name), false) = (&self.timeline, self.is_exact) else { return Ok(self.clone()) };
        let (states, exact) = (contents.states(), Self { is_exact: true, ..self.clone() });
        let named_head = TimelineStates::named(name, states).map(|timeline| timeline.head());
        let (candidates, top) =
            (descent::continuations(name, self.is_start, states), descent::top_ranked(states));
        let archives: Vec<_> = contents.archives().collect();
        let question = match &candidates[..] {
            [] => return Ok(exact),
            [only] if top.iter().all(|timeline| timeline.head() != only.head()) => format!(
                "the timeline {name} has been replaced by one that does not have all of its \
                 writes. Nothing was changed. Choose a timeline with --timeline:{}",
                list_choices(&top, &archives, self)
            ),
            [only] if Some(only.head()) == named_head => {
                return Ok(Self { timeline: Some(only.name()), ..exact });
            }
            [only] => {
                log_once(&format!(
                    "the timeline {name} is continued by {}, which is used instead. {}",
                    only.name(),
                    if self.is_start {
                        "For a state of the named one, add \"before\""
                    } else {
                        "For the named one itself, add --exact"
                    }
                ));
                let timeline = (top.len() > 1).then(|| only.name());
                return Ok(Self { timeline, is_old_choice: true, ..exact });
            }
            _ => diverged_error(&candidates, &archives, self).to_string(),
        };
        let itself = match named_head {
            Some(_) if !self.is_start => format!(":\n    {} --exact", self.command),
            Some(head) if head.timeline().is_some() => {
                format!(", add --before {}", head.backup.index + 1)
            }
            Some(_) | None => return Err(FetchError::Diverged(question)),
        };
        Err(FetchError::Diverged(format!(
            "{question}\nTo restore the end of {name} itself{itself}"
        )))
    }
}
