//! Simulates years of ordinary operation on real nodes that archive their log for point-in-time
//! recovery. The actions are `backups now`, drills (trial restores while the production cluster
//! keeps running), the loss of all disks, and restores of a backup without its log. The backup
//! target has no faults here.
//!
//! Each write stores a unique version number, which identifies a restored state. After each day
//! these invariants must hold:
//!
//! * The oldest point in time that the retention setting `keep` promises can be restored, and so
//!   can a random one.
//! * Each backup that `keep` promises exists, and the number of backups is bounded.
//! * The latest state is that of the production cluster.
//! * A restore asks which timeline to use if, and only if, two clusters each have writes that the
//!   other does not have.

mod cluster;
mod retention;
pub(super) mod span;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::PathBuf;
use std::time::Instant;

use flate2::read::MultiGzDecoder;
use serde_json::{Value, json};
use tempfile::TempDir;

use self::cluster::{Clock, Cluster};
use self::retention::{RetentionModel, State};
use super::checks::offered_timelines;
use super::cluster::version_in;
use super::world::{BEGIN, Counts};
use super::{DAY, HOUR};
use crate::chance::Random;
use crate::common::fields::Fields;
use crate::common::util::stop::Stop;
use crate::engine::files::lineage::Lineage;
use crate::recovery::backup::PruneOptions;
use crate::recovery::backup::prune;
use crate::recovery::restore::{
    self, ArchiveSet, BackupCandidates, FetchError, Moment, TargetLocation, TimelineOptions,
};

/// More backups than any `keep` here retains, including those taken on demand and those that await
/// `prune`.
const BACKUPS_MAX: usize = 60;

pub(super) struct Year {
    random: Random,
    clock: Clock,
    production: Cluster,
    dir: TempDir,
    plan: Value,
    /// The hours between two scheduled backups.
    period: u64,
    retention: RetentionModel,
    /// The last version that any cluster has written. `version` is the last one that production
    /// has.
    versions: u64,
    version: u64,
    /// The newest version of a cluster that has writes which production does not have.
    diverged: Option<u64>,
    /// The version in each backup file that has been unpacked so far.
    files: BTreeMap<PathBuf, u64>,
    pub(super) counts: Counts,
}

impl Year {
    /// Twelve consecutive seeds cover all combinations of schedule, `keep` and kind of target.
    pub(super) fn new(seed: u64) -> Self {
        let (schedule, period) = if seed & 1 == 0 { ("0 0 * * *", 24) } else { ("0 */6 * * *", 6) };
        let keep = match seed & 2 {
            0 => json!({ "daily": 7, "weekly": 4, "monthly": 12 }),
            _ => json!({ "count": 8, "monthly": 6 }),
        };
        let mut plan = json!({ "schedule": schedule, "keep": keep });
        let kind = seed / 4 % 3;
        plan["append_only"] = json!(kind == 1);
        if kind != 2 {
            // Turn verification off, because it would remove the expired log later, in the middle
            // of a check.
            (plan["log"], plan["prove"]) = (json!("1h"), json!(false));
        }
        Self::with_plan(seed, plan, period)
    }

    fn with_plan(seed: u64, mut plan: Value, period: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        (plan["type"], plan["min_free"], plan["timestamp"]) =
            (json!("file"), json!(0), json!(true));
        plan["sub"] = json!({ "dir": dir.path().join("target"), "name": "app.gz" });
        let clock = Clock { zero: Instant::now(), now: BEGIN + HOUR };
        Self {
            random: Random::new(seed),
            production: Cluster::start(&plan, None, clock),
            clock,
            dir,
            plan,
            period,
            retention: RetentionModel::default(),
            versions: 0,
            version: 0,
            diverged: None,
            files: BTreeMap::new(),
            counts: Counts::new(),
        }
    }

    fn count(&mut self, event: &'static str) {
        if std::env::var_os("SIMULATE_TELL").is_some() {
            println!("day {}: {event}", (self.clock.now - BEGIN) / DAY);
        }
        *self.counts.entry(event).or_default() += 1;
    }

    pub(super) fn day(&mut self) {
        let has_log = self.plan["log"].is_string();
        if has_log && self.random.chance(20) {
            self.lose_all_disks();
        } else if has_log && self.random.chance(60) {
            self.drill();
        }
        let writes = if self.random.chance(300) { 0 } else { 250 };
        let on_demand = if self.random.chance(300) { 150 } else { 0 };
        (0..24).for_each(|_| self.hour(writes, on_demand));
        let fields = Fields::new("in the file", self.plan.clone()).unwrap();
        prune(&self.location(), fields, PruneOptions::default()).unwrap();
        self.check_backups();
        if has_log {
            self.check_points_in_time();
            self.check_latest();
        }
    }

    /// Simulates one hour. `writes` and `on_demand` are the chances of a write and of
    /// `backups now`, in thousandths.
    fn hour(&mut self, writes: u64, on_demand: u64) {
        self.clock.now += HOUR;
        if self.random.chance(writes) {
            self.write();
        }
        self.production.tick(self.clock);
        let (time, entry) = (self.clock.now, self.production.archived());
        let state = State { time, entry, version: self.version };
        self.retention.all.push(state);
        if (time / HOUR).is_multiple_of(self.period) {
            self.retention.scheduled.push(state);
        }
        if self.random.chance(on_demand) {
            self.production.backups_now(self.clock);
            self.retention.on_demand.push(state);
            self.count("backups now");
        }
    }

    fn write(&mut self) {
        self.versions += 1;
        self.version = self.versions;
        self.production.write(self.version);
    }

    /// Starts a cluster from the end of the archived log, or from the newest backup if
    /// `is_backup_alone`. Returns the cluster and the restored version.
    fn start_restored(&mut self, is_backup_alone: bool) -> (Cluster, u64) {
        let (file, origin) = if is_backup_alone {
            self.count("restores of a copy alone");
            let file = self.fresh_temp_dir().join("copy");
            let backups = BackupCandidates::from_locations(
                &[self.location()],
                TimelineOptions::default(),
                &Stop::default(),
            );
            let origin = backups.unwrap().fetch(&file).unwrap().ancestry;
            (file, origin)
        } else {
            self.restore_with_origin(None)
        };
        (Cluster::start(&self.plan, Some((&file, &origin)), self.clock), version_in(&file))
    }

    /// Restores into a second cluster with the configuration of production, while production keeps
    /// running.
    fn drill(&mut self) {
        let is_backup_alone = self.random.chance(500);
        let (mut drill, _) = self.start_restored(is_backup_alone);
        if self.random.chance(500) {
            self.count("drills that wrote nothing");
            return self.check_latest();
        }
        self.versions += 1;
        drill.write(self.versions);
        drill.tick(self.clock);
        self.diverged = Some(self.versions);
        self.count("drills that wrote");
    }

    /// Replaces production by a restored cluster, after a last write that is only in the archived
    /// log and in no backup.
    fn lose_all_disks(&mut self) {
        self.write();
        self.production.tick(self.clock);
        let (lost, is_backup_alone) = (self.production.timeline(), self.random.chance(700));
        let (restored, version) = self.start_restored(is_backup_alone);
        (self.production, self.retention) = (restored, RetentionModel::default());
        self.count("all disks lost");
        self.check_latest();
        if version == self.version {
            return;
        }
        if self.random.chance(500) {
            self.restore_by_name(lost);
            self.count("the log was restored afterwards");
        } else {
            self.diverged = Some(self.version);
            self.write();
        }
    }

    fn restore_by_name(&mut self, timeline: Option<String>) {
        let (file, origin) = self.restore_with_origin(timeline);
        assert_eq!(version_in(&file), self.version, "the name gives another state");
        self.production.load(&file, &origin, self.clock);
    }

    fn check_latest(&mut self) {
        let restored = self.version_at(Moment::Latest, None);
        let Some(diverged) = self.diverged.take() else {
            assert_eq!(restored, Ok(self.version), "the latest state is not that of production");
            return self.count("restores exact");
        };
        let refusal = restored.expect_err("there are rivals");
        let by_name = |name| self.version_at(Moment::Latest, Some(name)).unwrap();
        let offered: BTreeSet<u64> = offered_timelines(&refusal).into_iter().map(by_name).collect();
        assert_eq!(offered, BTreeSet::from([self.version, diverged]), "{refusal}");
        self.count("restores refused");
        self.restore_by_name(self.production.timeline());
    }

    fn check_points_in_time(&mut self) {
        let moments = self.retention.restorable_states(&self.plan["keep"]);
        for state in [moments[0], *self.random.pick(moments).unwrap()] {
            let restored =
                self.version_at(Moment::Before(state.entry + 1), self.production.timeline());
            assert_eq!(restored, Ok(state.version), "a promised moment is lost: {state:?}");
            self.count("promised moments restored");
        }
    }

    fn check_backups(&mut self) {
        let (unpacked, mut stored) = (self.fresh_temp_dir().join("copy"), BTreeSet::new());
        for file in fs::read_dir(self.dir.path().join("target")).unwrap() {
            let path = file.unwrap().path();
            if path.extension().is_some_and(|ending| ending == "gz") {
                stored.insert(*self.files.entry(path).or_insert_with_key(|path| {
                    let mut content = MultiGzDecoder::new(File::open(path).unwrap());
                    std::io::copy(&mut content, &mut File::create(&unpacked).unwrap()).unwrap();
                    version_in(&unpacked)
                }));
            }
        }
        for state in self.retention.backups(&self.plan["keep"]) {
            assert!(stored.contains(&state.version), "a promised backup is lost: {state:?}");
            *self.counts.entry("promised backups found").or_default() += 1;
        }
        assert!(self.production.backups() <= BACKUPS_MAX, "old backups are not removed");
    }

    fn location(&self) -> TargetLocation {
        TargetLocation::take(1, &mut Fields::new("in the file", self.plan.clone()).unwrap())
            .unwrap()
    }

    /// Returns an emptied directory for temporary files.
    fn fresh_temp_dir(&self) -> PathBuf {
        let dir = self.dir.path().join("scratch");
        fs::remove_dir_all(&dir).ok();
        fs::create_dir(&dir).unwrap();
        dir
    }

    /// Restores a point in time. Returns the file, its timeline and the index of its last entry.
    fn restore(
        &self,
        moment: Moment,
        timeline: Option<String>,
    ) -> Result<(PathBuf, String, u64), FetchError> {
        let options = TimelineOptions { timeline, is_exact: true, ..TimelineOptions::default() };
        let archives = ArchiveSet::open(&[self.location()], options, &Stop::default(), &mut drop)?;
        let archive = archives.pick(moment, &mut drop)?;
        let entry = archive.locate_confirmed(moment, |_, _| false)?.0.entry;
        Ok((
            archive.build(entry, &self.fresh_temp_dir(), &mut drop)?,
            archive.timeline().to_owned(),
            entry,
        ))
    }

    fn restore_with_origin(&self, name: Option<String>) -> (PathBuf, Lineage) {
        let is_named = name.is_some();
        let (file, timeline, entry) = self.restore(Moment::Latest, name).unwrap();
        (file, restore::ancestry(&[self.location()], &timeline, entry, is_named, &Stop::default()))
    }

    fn version_at(&self, moment: Moment, timeline: Option<String>) -> Result<u64, String> {
        let restored = self.restore(moment, timeline).map_err(|error| error.to_string())?;
        Ok(version_in(&restored.0))
    }
}
