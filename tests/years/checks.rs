//! The invariants about the age of backups and about restores.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::site::version_in;
use super::target::{Record, Target};
use super::world::World;
use super::{DAY, MINUTE};
use crate::backup::board::TargetBoard;
use crate::backup::restore::fetch::fetch;
use crate::backup::restore::source::Candidates;
use crate::os;
use crate::stop::Stop;

/// Number of fault-free days after which a new backup must exist.
const CALM_DAYS: u32 = 3;

impl World {
    /// The newest backup of the present cluster.
    fn own<'t>(&self, target: &'t Target) -> Option<&'t Record> {
        let site = os::lock(&self.site);
        target.records().iter().rfind(|record| record.cluster == site.cluster)
    }

    /// Returns for how long the newest backup has lacked a write.
    fn lag(&self, target: &Target) -> Option<u64> {
        let (version, history) = (self.own(target)?.version, os::lock(&self.history));
        let at = history.iter().rposition(|(held, _)| *held == version)?;
        history.get(at + 1).map(|(_, left)| self.now - left)
    }

    /// Asserts that the reported backup age is not too low, allowing for a clock that is behind.
    pub(super) fn check_age(&self, target: &Target, board: &TargetBoard) {
        let (Some(age), Some(lag)) = (board.verified_age(), self.lag(target)) else { return };
        let truth = Duration::from_millis(lag.saturating_sub(self.offset.unsigned_abs()));
        assert!(age + Duration::from_secs(1) >= truth, "said to be {age:?} old, and is {truth:?}");
    }

    /// Asserts that a target without a fault keeps its schedule, whatever the other one does.
    pub(super) fn check_punctual(&self, target: &Target, board: &TargetBoard) {
        assert_eq!(board.gauges().failures, 0, "a backup fails without a fault");
        let lag = self.lag(target).unwrap_or(0);
        assert!(lag <= target.period + MINUTE, "a write has had no copy for {lag} ms");
    }

    /// Asserts that a recent backup exists after `CALM_DAYS` without faults.
    pub(super) fn check_calm(&mut self, at: usize) {
        let (target, days) = (&self.targets[at], u64::from(CALM_DAYS) * DAY);
        if target.calm < CALM_DAYS {
            return;
        }
        assert!(self.own(target).is_some(), "no copy in {CALM_DAYS} calm days");
        let lag = self.lag(target).unwrap_or(0);
        assert!(lag <= days, "the newest copy is {lag} ms old after calm days");
        let entries = target.check_catalogue(&os::lock(&self.site).cluster, self.now - days);
        let most = self.counts.entry("most entries").or_default();
        *most = (entries as u64).max(*most);
    }

    /// Restores as an empty machine would.
    pub(super) fn restore(&self, from: &[Target], keys: &Path) -> Result<PathBuf, String> {
        self.tell_time();
        let (stop, path) = (Stop::default(), self.targets[0].disks.data("restored"));
        let open = |target: &Target| Candidates::new(target.location(keys), Duration::MAX, &stop);
        let sources = from.iter().map(|target| open(target).expect("the configuration is good"));
        fetch(sources.collect(), &path, &stop).map(|_| path).map_err(|error| error.to_string())
    }

    fn restored_version(&self, from: &[Target]) -> u64 {
        let restored = self.restore(from, &self.owner.all());
        version_in(&restored.unwrap_or_else(|why| panic!("a sound copy is not restored: {why}")))
    }

    /// The last position of a version in the history.
    fn place(&self, version: u64) -> Option<usize> {
        os::lock(&self.history).iter().rposition(|(held, _)| *held == version)
    }

    pub(super) fn check_restores(&mut self) {
        let each = (0..self.targets.len()).filter_map(|at| self.check_restore(at));
        let mut each: Vec<u64> = each.collect();
        each.sort_by_key(|version| self.place(*version));
        let (Some(newer), 2) = (each.last(), self.targets.len()) else {
            return;
        };
        let found = self.restored_version(&self.targets);
        self.count("restores from both");
        if self.place(found) >= self.place(*newer) {
            return;
        }
        // Log entries do not order the copies on the two sides of a break, and clocks may not.
        let first = os::lock(&self.history).iter().position(|(held, _)| *held == found);
        let between = first.unwrap_or(0) + 1..=self.place(*newer).unwrap_or(0);
        let excuse = self.breaks.iter().rfind(|(at, _)| between.contains(at));
        let (_, name) = *excuse.unwrap_or_else(|| panic!("{found} is restored, not {newer}"));
        self.count(name);
    }

    /// Restores from one target. Returns the version of its newest sound backup.
    fn check_restore(&mut self, at: usize) -> Option<u64> {
        let (from, sound) = (&self.targets[at..=at], self.targets[at].sound()?);
        let (found, expected) = (self.restored_version(from), sound.version);
        // A crash may have left a newer complete backup that was never recorded.
        assert!(self.place(found) >= self.place(expected), "{found} is restored, not {expected}");
        if let Some(recipient) = sound.recipient.as_ref().filter(|_| self.random.chance(200)) {
            let restored = self.restore(from, &self.owner.before(recipient));
            let why = restored.expect_err("a wrong key must not give an older copy");
            assert!(why.contains("key"), "{why}");
            self.count("wrong key refused");
        }
        self.count("restores");
        Some(expected)
    }
}
