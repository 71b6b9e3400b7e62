//! The checks of the backup simulation about the age of backups and about restores. A restore is
//! compared with `DescentModel`, which knows which database states descend from which.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::cluster::version_in;
use super::model::StateKey;
use super::target::{TakenBackup, Target};
use super::world::World;
use super::{DAY, MINUTE};
use crate::common::os;
use crate::common::util::stop::Stop;
use crate::engine::files::lineage::Lineage;
use crate::recovery::backup::target_status::TargetStatus;
use crate::recovery::restore::{BackupCandidates, FetchError, TimelineOptions};

/// Number of fault-free days after which a new backup must exist.
const HEALTHY_DAYS: u32 = 3;

impl World {
    /// Returns the newest backup that the present database descends from.
    fn newest_ancestor<'t>(&self, target: &'t Target) -> Option<&'t TakenBackup> {
        let site = os::lock(&self.site);
        let (model, now) = (os::lock(&site.model), site.key());
        let is_ancestor = |backup: &&TakenBackup| {
            backup.cluster == now.0
                && model.descends(&now, &(backup.cluster.clone(), backup.version))
        };
        // After the data directory was restored from an image, a later backup may have taken the
        // file name of an ancestor.
        let last = target.records().iter().rfind(|backup| backup.cluster == now.0);
        let is_there = |backup: &&TakenBackup| target.lists(backup);
        last.filter(is_ancestor)
            .or_else(|| target.records().iter().filter(is_ancestor).rfind(is_there))
    }

    /// Returns the milliseconds since the first write that the newest backup does not have, if
    /// there is such a write.
    fn lag(&self, target: &Target) -> Option<u64> {
        let (version, history) =
            (self.newest_ancestor(target)?.version, os::lock(&self.version_times));
        let at = history.iter().rposition(|(held, _)| *held == version)?;
        history.get(at + 1).map(|(_, left)| self.now - left)
    }

    /// Asserts that the reported backup age is not too low, allowing for a clock that is behind.
    pub(super) fn check_age(&self, target: &Target, status: &TargetStatus) {
        let (Some(age), Some(lag)) = (status.verified_age(), self.lag(target)) else { return };
        let truth = Duration::from_millis(lag.saturating_sub(self.offset.unsigned_abs()));
        assert!(age + Duration::from_secs(1) >= truth, "said to be {age:?} old, and is {truth:?}");
    }

    /// Asserts that a target without a fault keeps its schedule, regardless of the other target.
    pub(super) fn check_punctual(&self, target: &Target, status: &TargetStatus) {
        assert_eq!(status.gauges().failures, 0, "a backup fails without a fault");
        let lag = self.lag(target).unwrap_or(0);
        assert!(
            lag <= target.period + MINUTE,
            "a write has had no copy for {lag} ms: {}",
            target.plan
        );
    }

    /// Asserts that a recent backup exists after `HEALTHY_DAYS` without faults.
    pub(super) fn check_healthy(&mut self, at: usize) {
        let (target, days) = (&self.targets[at], u64::from(HEALTHY_DAYS) * DAY);
        if target.healthy_days < HEALTHY_DAYS {
            return;
        }
        assert!(self.newest_ancestor(target).is_some(), "no copy in {HEALTHY_DAYS} calm days");
        let lag = self.lag(target).unwrap_or(0);
        assert!(lag <= days, "the newest copy is {lag} ms old after calm days");
        let entries = target.check_catalogue(&os::lock(&self.site).cluster, self.now - days);
        let most = self.counts.entry("most entries").or_default();
        *most = (entries as u64).max(*most);
    }

    /// Restores as an empty machine would. Returns the file and its lineage (the record of what it
    /// descends from).
    pub(super) fn restore(
        &self,
        from: &[Target],
        keys: &Path,
        timeline: Option<&str>,
    ) -> Result<(PathBuf, Lineage), String> {
        self.set_clock();
        let path = self.targets[0].disks.data("restored");
        let mut locations: Vec<_> = from.iter().map(|target| target.location(keys)).collect();
        let fetch = |locations: &[_]| {
            let options = TimelineOptions {
                timeline: timeline.map(str::to_owned),
                ..TimelineOptions::default()
            };
            let backups = BackupCandidates::from_locations(locations, options, &Stop::default());
            backups.expect("the configuration is good").fetch(&path)
        };
        (0..).zip(&mut locations).for_each(|(at, location)| location.label = format!("{at}"));
        let mut fetched = fetch(&locations);
        // Skip the unread target, as the refusal advises. It must really have nothing to restore.
        if let Err(FetchError::Unread { targets, .. }) = &fetched {
            let at =
                (0..from.len()).find(|at| targets.starts_with(&format!("target {at} "))).unwrap();
            assert!(from[at].newest_intact().is_none(), "{targets}");
            locations.remove(at);
            fetched = fetch(&locations);
        }
        fetched.map(|backup| (path, backup.ancestry)).map_err(|error| error.to_string())
    }

    pub(super) fn check_restores(&mut self) {
        let count = self.targets.len();
        for range in (0..count).map(|at| at..at + 1).chain((count > 1).then_some(0..count)) {
            let from = &self.targets[range];
            let mut events = vec![self.check_restore(from)];
            if from.len() > 1 {
                events.push("restores from both");
            }
            if self.random.chance(200) {
                events.push(
                    from[0]
                        .with_stale_catalogue(self.random.below(12), || self.check_restore(from)),
                );
                events.push("stale mirror");
            }
            if events[0] == "restores refused" && self.random.chance(200) {
                self.check_named_restores(from);
                events.push("restores by name");
            }
            let recipient = from[0].newest_intact().and_then(|backup| backup.recipient.as_ref());
            if let Some(recipient) = recipient
                && events[0] == "restores exact"
                && from.len() == 1
                && self.random.chance(200)
            {
                let newest = self.restored_version(from, &self.keyring.all(), None);
                match self.restored_version(from, &self.keyring.before(recipient), None) {
                    Err(error) if error.contains("key") => events.push("wrong key refused"),
                    restored => {
                        assert_eq!(restored, newest, "a wrong key must not give an older copy");
                    }
                }
            }
            events.into_iter().for_each(|event| self.count(event));
        }
    }

    fn restored_version(
        &self,
        from: &[Target],
        keys: &Path,
        name: Option<&str>,
    ) -> Result<u64, String> {
        self.restore(from, keys, name).map(|(file, _)| version_in(&file))
    }

    /// Restores, and compares the outcome with the model. Returns the name of the outcome, for the
    /// event counts.
    pub(super) fn check_restore(&self, from: &[Target]) -> &'static str {
        let (all, intact) = states(from);
        let restored = self.restored_version(from, &self.keyring.all(), None);
        let site = os::lock(&self.site);
        let model = os::lock(&site.model);
        let has_diverged = model.heads(&all).len() > 1 || model.heads(&intact).len() > 1;
        match restored {
            Ok(version) => {
                // A later state that descends from two diverged timelines has abandoned one of
                // them. If its backup is damaged, the restore cannot know which, so either timeline
                // is acceptable.
                let has_successor = |first: &StateKey, second: &StateKey| {
                    all.iter().any(|successor| {
                        model.descends(successor, first) && model.descends(successor, second)
                    })
                };
                let is_right = |got: &StateKey| {
                    intact.iter().all(|state| {
                        model.includes(got, state)
                            || !model.descends(state, got) && has_successor(got, state)
                    })
                };
                let is_right = intact.iter().any(|got| got.1 == version && is_right(got));
                assert!(
                    is_right,
                    "{version} is restored; the sound heads are {:?}",
                    model.heads(&intact)
                );
                "restores exact"
            }
            Err(error) if offered_timelines(&error).is_empty() => {
                assert!(intact.is_empty(), "a sound copy is not restored: {error}");
                "nothing to restore"
            }
            Err(_) if has_diverged => "restores refused",
            Err(error) => {
                assert!(!model.is_one_history(&all), "there is one history: {error}");
                // A lineage has a limited size, so many diverged timelines can push an abandoned
                // one out of it.
                "restores refused for a rival that was given up"
            }
        }
    }

    /// Restores each timeline that a refused restore offers. Together they must cover every intact
    /// diverged timeline.
    fn check_named_restores(&self, from: &[Target]) {
        let keys = self.keyring.all();
        let names = offered_timelines(
            &self.restored_version(from, &keys, None).expect_err("it has refused"),
        );
        let restore = |name: String| self.restored_version(from, &keys, Some(&name)).ok();
        let versions: Vec<u64> = names.into_iter().filter_map(restore).collect();
        let ((all, intact), site) = (states(from), os::lock(&self.site));
        let model = os::lock(&site.model);
        for head in model.heads(&all).iter().filter(|state| intact.contains(state)) {
            let covers_head =
                |got: &StateKey| versions.contains(&got.1) && model.includes(got, head);
            assert!(intact.iter().any(covers_head), "no name gives {head:?}, only {versions:?}");
        }
    }
}

/// Returns the states of all backups, and the states of the intact backups.
fn states(from: &[Target]) -> (Vec<StateKey>, Vec<StateKey>) {
    let all: Vec<_> = from.iter().flat_map(Target::states).collect();
    let intact = all.iter().filter(|backup| backup.1).map(|backup| backup.0.clone()).collect();
    (all.into_iter().map(|backup| backup.0).collect(), intact)
}

/// Returns the timelines that the message of a refused restore offers.
pub(super) fn offered_timelines(message: &str) -> Vec<String> {
    let names = message.split_whitespace().filter_map(|word| word.strip_prefix("--timeline="));
    names.map(str::to_owned).collect()
}
