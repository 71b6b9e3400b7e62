//! The checks of the backup simulation about the age of backups and about restores. A restore is
//! compared with `DescentModel`, which knows which database states descend from which.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::cluster::version_in;
use super::model::StateKey;
use super::target::{TakenBackup, Target};
use super::world::World;
use super::{DAY, MINUTE};
use crate::backup::target_status::TargetStatus;
use crate::db::lineage::Lineage;
use crate::os;
use crate::restore::{BackupCandidates, TimelineOptions};
use crate::util::stop::Stop;

/// Number of fault-free days after which a new backup must exist.
const HEALTHY_DAYS: u32 = 3;

impl World {
    /// Returns the newest backup that the present database descends from.
    fn own<'t>(&self, target: &'t Target) -> Option<&'t TakenBackup> {
        let site = os::lock(&self.site);
        let (model, now) = (os::lock(&site.model), site.key());
        let is_own = |it: &&TakenBackup| {
            it.cluster == now.0 && model.descends(&now, &(it.cluster.clone(), it.version))
        };
        // After the data directory was restored from an image, a later backup may have taken the
        // file name of an ancestor.
        let last = target.records().iter().rfind(|it| it.cluster == now.0);
        let is_there = |it: &&TakenBackup| target.lists(it);
        last.filter(is_own).or_else(|| target.records().iter().filter(is_own).rfind(is_there))
    }

    /// Returns the milliseconds since the first write that the newest backup does not have, if
    /// there is such a write.
    fn lag(&self, target: &Target) -> Option<u64> {
        let (version, history) = (self.own(target)?.version, os::lock(&self.version_times));
        let at = history.iter().rposition(|(held, _)| *held == version)?;
        history.get(at + 1).map(|(_, left)| self.now - left)
    }

    /// Asserts that the reported backup age is not too low, allowing for a clock that is behind.
    pub(super) fn check_age(&self, target: &Target, board: &TargetStatus) {
        let (Some(age), Some(lag)) = (board.verified_age(), self.lag(target)) else { return };
        let truth = Duration::from_millis(lag.saturating_sub(self.offset.unsigned_abs()));
        assert!(age + Duration::from_secs(1) >= truth, "said to be {age:?} old, and is {truth:?}");
    }

    /// Asserts that a target without a fault keeps its schedule, regardless of the other target.
    pub(super) fn check_punctual(&self, target: &Target, board: &TargetStatus) {
        assert_eq!(board.gauges().failures, 0, "a backup fails without a fault");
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
        assert!(self.own(target).is_some(), "no copy in {HEALTHY_DAYS} calm days");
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
        timeline: Option<String>,
    ) -> Result<(PathBuf, Lineage), String> {
        self.set_clock();
        let path = self.targets[0].disks.data("restored");
        let locations: Vec<_> = from.iter().map(|target| target.location(keys)).collect();
        let backups = BackupCandidates::of(
            &locations,
            TimelineOptions { timeline, ..TimelineOptions::default() },
            &Stop::default(),
        );
        let fetched = backups.expect("the configuration is good").fetch(&path);
        fetched.map(|it| (path, it.ancestry)).map_err(|error| error.to_string())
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
                    from[0].with_stale_list(self.random.below(12), || self.check_restore(from)),
                );
                events.push("stale mirror");
            }
            if events[0] == "restores refused" && self.random.chance(200) {
                self.check_named_restores(from);
                events.push("restores by name");
            }
            let recipient = from[0].sound().and_then(|it| it.recipient.as_ref());
            if let Some(recipient) = recipient
                && events[0] == "restores exact"
                && from.len() == 1
                && self.random.chance(200)
            {
                let newest = self.version_of(from, &self.owner.all(), None);
                match self.version_of(from, &self.owner.before(recipient), None) {
                    Err(why) if why.contains("key") => events.push("wrong key refused"),
                    found => assert_eq!(found, newest, "a wrong key must not give an older copy"),
                }
            }
            events.into_iter().for_each(|event| self.count(event));
        }
    }

    fn version_of(
        &self,
        from: &[Target],
        keys: &Path,
        name: Option<String>,
    ) -> Result<u64, String> {
        self.restore(from, keys, name).map(|(file, _)| version_in(&file))
    }

    /// Restores, and compares the outcome with the model. Returns the name of the outcome, for the
    /// event counts.
    fn check_restore(&self, from: &[Target]) -> &'static str {
        let (all, sound) = states(from);
        let found = self.version_of(from, &self.owner.all(), None);
        let site = os::lock(&self.site);
        let model = os::lock(&site.model);
        let has_diverged = model.heads(&all).len() > 1 || model.heads(&sound).len() > 1;
        match found {
            Ok(version) => {
                // A later state that descends from two diverged timelines has abandoned one of
                // them. If its backup is damaged, the restore cannot know which, so either timeline
                // is acceptable.
                let has_successor = |one: &StateKey, other: &StateKey| {
                    all.iter().any(|successor| {
                        model.descends(successor, one) && model.descends(successor, other)
                    })
                };
                let is_right = |got: &StateKey| {
                    sound.iter().all(|it| {
                        model.includes(got, it)
                            || !model.descends(it, got) && has_successor(got, it)
                    })
                };
                let is_right = sound.iter().any(|got| got.1 == version && is_right(got));
                assert!(
                    is_right,
                    "{version} is restored; the sound heads are {:?}",
                    model.heads(&sound)
                );
                "restores exact"
            }
            Err(why) if names_in(&why).is_empty() => {
                assert!(sound.is_empty(), "a sound copy is not restored: {why}");
                "nothing to restore"
            }
            Err(_) if has_diverged => "restores refused",
            Err(why) => {
                assert!(!model.is_one_history(&all), "there is one history: {why}");
                // A lineage has a limited size, so many diverged timelines can push an abandoned
                // one out of it.
                "restores refused for a rival that was given up"
            }
        }
    }

    /// Restores each timeline that a refused restore offers. Together they must cover every intact
    /// diverged timeline.
    fn check_named_restores(&self, from: &[Target]) {
        let keys = self.owner.all();
        let names = names_in(&self.version_of(from, &keys, None).expect_err("it has refused"));
        let restore = |name| self.version_of(from, &keys, Some(name)).ok();
        let found: Vec<u64> = names.into_iter().filter_map(restore).collect();
        let ((all, sound), site) = (states(from), os::lock(&self.site));
        let model = os::lock(&site.model);
        for head in model.heads(&all).iter().filter(|it| sound.contains(it)) {
            let gives_it = |got: &StateKey| found.contains(&got.1) && model.includes(got, head);
            assert!(sound.iter().any(gives_it), "no name gives {head:?}, only {found:?}");
        }
    }
}

/// Returns the states of all backups, and the states of the intact backups.
fn states(from: &[Target]) -> (Vec<StateKey>, Vec<StateKey>) {
    let all: Vec<_> = from.iter().flat_map(Target::states).collect();
    let sound = all.iter().filter(|it| it.1).map(|it| it.0.clone()).collect();
    (all.into_iter().map(|it| it.0).collect(), sound)
}

/// Returns the timelines that the message of a refused restore offers.
pub(super) fn names_in(question: &str) -> Vec<String> {
    let names = question.split_whitespace().filter_map(|word| word.strip_prefix("--timeline="));
    names.map(str::to_owned).collect()
}
