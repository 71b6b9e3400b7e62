//! The status of all targets together. A figure for the whole is that of the worst target.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use super::board::{Gauges, TargetBoard};
use crate::past::{Archive, ArchiveError, inventory};
use crate::stop::Stop;

/// The status of automatic backups, to at least one target. Clones are cheap and share their state.
#[derive(Clone, Debug)]
pub struct Board(pub(super) Arc<[TargetBoard]>);

/// A gauge of `/metrics` for each target: its name, its help text, and the labels with the values.
pub(crate) type Labelled = (&'static str, &'static str, Vec<(String, u64)>);

impl Board {
    /// The status of the target with this label alone.
    pub(crate) fn only(&self, label: &str) -> Option<Self> {
        self.0.iter().find(|target| target.label() == label).map(|it| Self([it.clone()].into()))
    }

    pub(super) fn archives(&self) -> impl Iterator<Item = &TargetBoard> {
        self.0.iter().filter(|target| target.archive(|_| true))
    }

    /// Whether the configuration asks for an archive.
    pub fn has_archive(&self) -> bool {
        self.archives().next().is_some()
    }

    /// The timelines that this node writes, once they have a copy. Those that it can best read
    /// come first.
    pub(crate) fn timelines(&self) -> Vec<String> {
        let mut all: Vec<_> = self.archives().collect();
        crate::sorting::by_key(&mut all, |it| {
            it.archive(|log| (log.lacks_identity(), log.alarm().is_some()))
        });
        all.iter().filter_map(|target| target.archive.timeline().ok()).collect()
    }

    /// The name of the timeline that this node writes, once it has a copy. Of several, it is the
    /// one that the node can best read.
    pub(crate) fn own_timeline(&self) -> Result<String, ArchiveError> {
        let first = self.timelines().into_iter().next();
        first.map_or_else(|| self.archives().next().unwrap_or(&self.0[0]).archive.timeline(), Ok)
    }

    /// Reads a timeline from the configured target. `stop` ends all work on the result.
    pub(crate) fn archive_of(&self, timeline: &str, stop: &Stop) -> Result<Archive, ArchiveError> {
        let has_it = |it: &&TargetBoard| it.archive.timeline().is_ok_and(|own| own == timeline);
        let target = self.archives().find(has_it).or_else(|| self.archives().next());
        target.unwrap_or(&self.0[0]).archive.open(timeline, stop)
    }

    /// Says why an archive does not protect the newest writes, or a newest copy does not count.
    pub fn alarm(&self) -> Option<String> {
        let (alarm, label) = self.0.iter().find_map(|it| Some((it.alarm()?, it.label())))?;
        Some(if self.0.len() > 1 { format!("target {label}: {alarm}") } else { alarm })
    }

    /// Brings [`Self::alarm`] up to date with the targets that answer quickly.
    pub(crate) fn check_newest(&self) {
        super::watch::wait(self.0.iter().filter_map(TargetBoard::check_newest).collect());
    }

    /// Time since the database last matched the newest verified copy, at the target that has
    /// waited longest.
    pub fn verified_age(&self) -> Option<Duration> {
        oldest(self.0.iter().map(TargetBoard::verified_age))
    }

    /// Names the target of [`Self::verified_age`], if there are several.
    pub(crate) fn stalest(&self) -> Option<String> {
        let age = |target: &&TargetBoard| target.verified_age().unwrap_or(Duration::MAX);
        self.0.iter().max_by_key(age).filter(|_| self.0.len() > 1).map(TargetBoard::label)
    }

    /// The current values for `/metrics`.
    pub fn gauges(&self) -> Gauges {
        let all: Vec<Gauges> = self.0.iter().map(TargetBoard::gauges).collect();
        Gauges {
            last_upload_bytes: all.iter().map(|it| it.last_upload_bytes).max().unwrap_or(0),
            age: oldest(all.iter().map(|it| it.age)),
            verified_age: oldest(all.iter().map(|it| it.verified_age)),
            failures: all.iter().map(|it| it.failures).max().unwrap_or(0),
            kept: all.iter().map(|it| it.kept).min().unwrap_or(0),
        }
    }

    /// The archive's names, help texts and values for `/metrics`.
    pub fn archive_gauges(&self) -> Vec<(&'static str, &'static str, u64)> {
        let worst = |all: Vec<_>, next: Vec<_>| {
            all.into_iter().zip(next).map(|(a, b)| Ord::max(a, b)).collect()
        };
        self.archives().map(|it| it.archive(|log| log.gauges())).reduce(worst).unwrap_or_default()
    }

    /// The gauges that `/metrics` has for each target.
    pub(crate) fn labelled(&self) -> [Labelled; 3] {
        let each = |value: fn(&TargetBoard) -> Option<u64>| {
            self.0.iter().filter_map(|target| Some((target.label(), value(target)?))).collect()
        };
        [
            (
                "backup_target_verified_age_seconds",
                "Time since the database last matched the newest verified backup at a target.",
                each(|target| Some(target.verified_age()?.as_secs())),
            ),
            (
                "backup_target_failures",
                "Failures since the last successful backup to a target.",
                each(|target| Some(target.gauges().failures.into())),
            ),
            (
                "backup_target_alarm",
                "1 if the archive at a target is behind or unsound, or its newest backup is gone.",
                each(|target| Some(target.alarm().is_some().into())),
            ),
        ]
    }

    /// The `auto_backups` section of `/status`: that of the first target in trouble, or of the
    /// first one. Several targets are also listed in `targets`.
    pub fn status(&self) -> Value {
        let is_troubled = |it: &&TargetBoard| it.gauges().failures > 0 || it.alarm().is_some();
        let mut status = self.0.iter().find(is_troubled).unwrap_or(&self.0[0]).status();
        if self.0.len() > 1 {
            status["targets"] = self.0.iter().map(|it| (it.label(), it.status())).collect();
        }
        status
    }

    /// Reads the targets, and lists what they can restore.
    pub(crate) fn inventory(&self) -> Value {
        inventory(self.0.iter().map(TargetBoard::location), &Stop::default())
    }

    /// The status of each target with its copies, for `/overview`.
    pub(crate) fn overview(&self) -> Value {
        self.0.iter().map(TargetBoard::overview).collect()
    }

    /// Adds to the answer what a follower must know of the archive with the key `target`. For
    /// another key, it learns what all archives have.
    pub(super) fn tell_follower(&self, target: Option<&str>, answer: &mut Value) {
        let is_asked = |it: &&TargetBoard| it.archive(|log| Some(log.key.as_str()) == target);
        let slowest = || self.archives().min_by_key(|it| it.archive(|log| log.archived));
        if let Some(asked) = self.archives().find(is_asked).or_else(slowest) {
            asked.archive(|log| log.tell_follower(answer));
        }
        answer["needs_copy"] =
            json!(self.archives().any(|it| it.archive(|log| !log.can_restore(0))));
        answer["settling"] = json!(self.archives().any(|it| it.archive(|log| log.is_draining)));
    }
}

/// The greatest age; `None` if one is unknown.
fn oldest(mut ages: impl Iterator<Item = Option<Duration>>) -> Option<Duration> {
    ages.try_fold(Duration::ZERO, |oldest, age| Some(oldest.max(age?)))
}
