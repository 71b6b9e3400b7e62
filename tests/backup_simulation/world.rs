//! The main loop of the backup simulation, which runs one machine's backups day by day.
//!
//! Each day begins with random faults. The machine then runs for some hours with newly started
//! backup schedulers, while the application writes. At the end of the day the backups on each disk
//! are checked and restored.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::checks::offered_timelines;
use super::cluster::{DiskImage, SimulatedCluster, SimulatedNode};
use super::disks::{DiskFaults, DiskMode, FaultyBackend, MEANWHILE};
use super::keys::Keyring;
use super::source::WithoutLog;
use super::target::{LIFETIME, Remover, Target};
use super::{DAY, HOUR, MINUTE};
use crate::chance::Random;
use crate::common::os;
use crate::common::os::simulated::{self, Machine as Clocks};
use crate::recovery::backup::jobs::job::TargetLink;
use crate::recovery::backup::jobs::performer::BackupPerformer;
use crate::recovery::backup::settings::config;
use crate::recovery::backup::target_status::TargetStatus;
use crate::recovery::core::backup_jobs::BackupRequest;
use crate::recovery::driver::{CoreRunner, Driver};

/// Event counts by name.
pub(super) type Counts = BTreeMap<&'static str, u64>;

/// The backup tasks of a node, one for each target.
type Threads = Vec<(CoreRunner<BackupPerformer>, TargetStatus)>;

/// 2026-12-01, when the first year begins.
pub(super) const BEGIN: u64 = 1_796_083_200_000;

/// The period without writes in a run with a lifecycle rule. It is long enough for every earlier
/// backup to expire.
const IDLE: std::ops::Range<u64> = BEGIN + 30 * DAY..BEGIN + 35 * DAY + LIFETIME;

pub(super) struct World {
    pub(super) random: Random,
    pub(super) targets: Vec<Target>,
    pub(super) site: Arc<Mutex<SimulatedCluster>>,
    pub(super) keyring: Keyring,
    /// Whether the operator turns encryption on, either from the start or on a later day.
    encrypts: bool,
    /// Whether `encrypt` is missing from today's configuration by mistake.
    omits_encrypt: bool,
    /// Whether today began with an unfinished upload. Even a node without `encrypt` cleans that up.
    has_leftovers: bool,
    /// The true time in milliseconds since 1970.
    pub(super) now: u64,
    zero: Instant,
    /// The error of the wall clock.
    pub(super) offset: i64,
    /// The number of clusters that have been created.
    clusters_created: u64,
    versions: u64,
    /// Each database version with its start time. A restore can bring back an earlier version.
    pub(super) version_times: Arc<Mutex<Vec<(u64, u64)>>>,
    saved: Option<DiskImage>,
    /// Multiplies the chances of lost data, restored disk images, takeovers and refused reads.
    pub(super) rare_factor: u64,
    pub(super) counts: Counts,
}

impl World {
    /// Twelve consecutive seeds cover all combinations of encryption, targets and removers.
    pub(super) fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let (encrypts, has_two) = (seed & 1 != 0, seed & 2 != 0);
        let remover = match seed / 4 % 3 {
            0 => Remover::Node,
            1 => Remover::Prune,
            _ => Remover::Lifecycle,
        };
        let removers = has_two.then_some(Remover::Node).into_iter().chain([remover]);
        let targets: Vec<Target> =
            removers.map(|remover| Target::new(remover, &mut random)).collect();
        let data = targets[0].disks.data("data-1");
        fs::create_dir(&data).expect("a folder can be made");
        let site = SimulatedCluster::create(
            ("cluster-1".to_owned(), data.join("db"), random.next()),
            Arc::default(),
            None,
        );
        let mut keyring = Keyring::new(targets[0].disks.data(""));
        if encrypts && random.chance(500) {
            keyring.change(1);
        }
        Self {
            random,
            targets,
            site: Arc::new(Mutex::new(site)),
            keyring,
            encrypts,
            omits_encrypt: false,
            has_leftovers: false,
            now: BEGIN,
            zero: Instant::now(),
            offset: 0,
            clusters_created: 1,
            versions: 0,
            version_times: Arc::new(Mutex::new(vec![(0, BEGIN)])),
            saved: None,
            rare_factor: 1,
            counts: Counts::new(),
        }
    }

    pub(super) fn count(&mut self, event: &'static str) {
        if std::env::var_os("SIMULATE_TELL").is_some() {
            println!("day {}: {event}", (self.now - BEGIN) / DAY);
        }
        *self.counts.entry(event).or_default() += 1;
    }

    pub(super) fn set_clock(&self) {
        let wall = i64::try_from(self.now).expect("it is small") + self.offset;
        simulated::set(Some(Clocks {
            now: self.zero + Duration::from_millis(self.now - BEGIN),
            wall_clock: Duration::from_millis(u64::try_from(wall).unwrap_or(0)),
            free_bytes: u64::MAX,
        }));
    }

    fn data(&self) -> PathBuf {
        self.targets[0].disks.data(&format!("data-{}", self.clusters_created))
    }

    /// Creates the initial state of this node's backup tasks.
    fn start(&self, node: usize, site: &Arc<Mutex<SimulatedCluster>>) -> Threads {
        let mut plans: Vec<Value> = self.targets.iter().map(|target| target.plan.clone()).collect();
        if !self.omits_encrypt
            && let Some(field) = self.keyring.field()
        {
            for plan in &mut plans {
                plan["encrypt"] = field.clone();
            }
        }
        let parsed = config::parse(&Value::from(plans).to_string(), &|_| None, &self.data());
        let driver = Driver::start().unwrap();
        let all = parsed.expect("the configuration is good").into_iter().zip(&self.targets);
        all.map(|((plan, mut target), Target { shared, .. })| {
            target.backend =
                Box::new(FaultyBackend { inner: target.backend, shared: Arc::clone(shared) });
            let status = TargetStatus::new(target.describe(), &plan, &driver);
            drop(target.backend.probe());
            let origin =
                Arc::new(WithoutLog(SimulatedNode { number: node, site: Arc::clone(site) }));
            (
                BackupPerformer::runner(
                    TargetLink { target, host: origin, status: status.clone() },
                    None,
                ),
                status,
            )
        })
        .collect()
    }

    pub(super) fn day(&mut self) {
        let begin = self.now;
        let is_idle = IDLE.contains(&begin)
            && self.targets.iter().any(|target| target.remover == Remover::Lifecycle);
        self.begin_day(is_idle);
        // Each start begins a term.
        os::lock(&self.site).term += 1;
        let hours = self.random.between(2, 16);
        let corrected_at = begin + self.random.below(3 * HOUR);
        let is_clock_right = self.offset == 0;
        let is_corrected = is_clock_right || self.random.chance(800);
        self.set_clock();
        let mut threads = self.start(0, &self.site);
        while self.now < begin + hours * HOUR {
            if is_corrected && self.now >= corrected_at {
                self.offset = 0;
            }
            if !is_idle && self.random.chance(60) {
                self.write();
            }
            if !is_idle && self.random.chance(10) {
                self.move_leadership();
            }
            self.tick(&mut threads);
            if self.random.chance(5) {
                self.backups_now(&mut threads);
            }
            for (target, (_, status)) in self.targets.iter().zip(&threads) {
                self.check_age(target, status);
                if is_clock_right && target.healthy_days > 0 {
                    self.check_punctual(target, status);
                }
            }
            self.now += self.random.between(MINUTE, 20 * MINUTE);
        }
        if !is_idle && self.random.chance(200) {
            self.cut_power(&mut threads);
        }
        drop(threads);
        self.end_day();
        self.offset = 0;
        self.now = begin + DAY;
        simulated::set(None);
    }

    fn tick(&mut self, threads: &mut Threads) {
        self.set_clock();
        tick_all(threads);
        for at in 0..self.targets.len() {
            if std::mem::take(&mut os::lock(&self.targets[at].shared).has_written) {
                self.observe_target(at);
                // Only a step that has written can change these results.
                self.targets[at].check_backups();
                self.check_restore(&self.targets[at..=at]);
            }
        }
    }

    fn backups_now(&mut self, threads: &mut Threads) {
        for (at, (scheduler, status)) in threads.iter_mut().enumerate() {
            if os::lock(&self.site).leader == 0 {
                let reply = status.requests.send(BackupRequest::BackUp);
                scheduler.tick();
                let report = reply.wait(&|| false).expect("a leader replies");
                assert!(
                    report.is_ok() || self.targets[at].healthy_days == 0,
                    "it fails: {report:?}"
                );
            }
        }
        self.tick(threads);
        self.count("backups now");
    }

    /// Records and checks what the node has done at a target.
    fn observe_target(&mut self, at: usize) {
        let has_changed =
            self.targets[at].record_files(self.now, &self.keyring, &os::lock(&self.site));
        let must_not_write = self.omits_encrypt && !self.has_leftovers;
        assert!(!(has_changed && must_not_write), "a node without encrypt has stored something");
        if self.targets[at].record_backup(&self.keyring) {
            self.count("copies");
        }
    }

    fn end_day(&mut self) {
        MEANWHILE.take();
        os::lock(&self.site).leader = 0;
        for at in 0..self.targets.len() {
            *os::lock(&self.targets[at].shared) = DiskFaults::default();
            self.observe_target(at);
            self.remove_old(at);
            self.targets[at].check_backups();
            self.check_healthy(at);
        }
        self.check_restores();
    }

    /// Runs the lifecycle rule or `prune`, which remove old files from an append-only target.
    fn remove_old(&mut self, at: usize) {
        let target = &mut self.targets[at];
        let cluster = os::lock(&self.site).cluster.clone();
        if target.remover == Remover::Lifecycle && target.expire(&cluster, self.now) {
            let is_idle = (IDLE.start + LIFETIME..IDLE.end).contains(&self.now);
            self.count(if is_idle { "files expired while idle" } else { "files expired" });
        } else if target.remover == Remover::Prune && self.random.chance(200) {
            let steps = usize::try_from(self.random.below(20)).ok();
            let steps = if self.random.chance(400) { steps } else { None };
            let model = Arc::clone(&os::lock(&self.site).model);
            if target.prune(steps, self.now, &os::lock(&model)) {
                self.count(if steps.is_some() { "prune interrupted" } else { "pruned" });
            }
        }
    }

    /// Records a fault that may prevent today's backups at all targets.
    fn disturb(&mut self, event: &'static str) {
        self.targets.iter_mut().for_each(|target| target.healthy_days = 0);
        self.count(event);
    }

    /// Injects overnight faults.
    fn begin_day(&mut self, is_idle: bool) {
        (0..self.targets.len()).for_each(|at| self.inject_target_faults(at));
        // Losing the data also loses the node's record of the backup target.
        let are_mounted = self.targets.iter().all(|target| target.disks.mounted.is_some());
        if !is_idle && self.random.chance(20 * self.rare_factor) && are_mounted {
            self.lose_data();
        } else if !is_idle && self.random.chance(30 * self.rare_factor) {
            let saved = self.saved.take();
            if let Some(saved) = saved.filter(|image| image.cluster == os::lock(&self.site).cluster)
            {
                os::lock(&self.site).restore_image(&saved);
                self.record_version_change();
                self.saved = Some(saved);
                self.disturb("data put back from a copy");
            }
        } else if !is_idle && self.random.chance(15 * self.rare_factor) {
            self.take_over();
        }
        if self.random.chance(100 * self.rare_factor) {
            self.saved = Some(os::lock(&self.site).save());
        }
        if self.encrypts && self.random.chance(50) {
            self.count(if self.keyring.field().is_some() {
                "keys changed"
            } else {
                "encryption on"
            });
            self.keyring.change(1 + self.random.below(2));
        }
        // A node can only detect that `encrypt` is missing if the last backup is encrypted.
        let has_encrypted_backup = |target: &Target| {
            target.records().last().is_some_and(|backup| backup.recipient.is_some())
        };
        self.omits_encrypt =
            self.targets.iter().all(has_encrypted_backup) && self.random.chance(80);
        if self.omits_encrypt {
            self.has_leftovers = self.targets.iter().any(Target::has_unfinished);
            self.disturb("started without encrypt");
        }
        if self.random.chance(400) {
            let behind = [i64::try_from(self.now).expect("it is small"), 7 * 3_600_000, 90_000_000];
            self.offset = -*self.random.pick(&behind).expect("there are some");
            self.count("clock behind at boot");
        }
    }

    fn inject_target_faults(&mut self, at: usize) {
        let may_go = self.targets.len() > 1 && self.targets.iter().all(|target| target.gone == 0);
        let (target, random, mut faults) = (&mut self.targets[at], &mut self.random, Vec::new());
        target.gone = target.gone.saturating_sub(1);
        if may_go && target.healthy_days > 0 && random.chance(30) {
            target.gone = 7;
            faults.push("target gone for a week");
        }
        if target.gone > 0 {
            os::lock(&target.shared).power = Some(0);
        }
        // The disk is usually mounted again soon, before the lifecycle rule has emptied it.
        let is_urgent = target.remover == Remover::Lifecycle && target.disks.mounted.is_none();
        if random.chance(if is_urgent { 800 } else { 100 }) {
            let disk = random.below(target.disks.count as u64 + 1);
            let disk = usize::try_from(disk).ok().filter(|disk| *disk < target.disks.count);
            if disk.is_some() || target.disks.are_on_another_device() && target.healthy_days > 0 {
                target.disks.mount(disk);
                faults.push(if disk.is_some() { "disk swapped" } else { "disk not mounted" });
            }
        }
        if random.chance(60) {
            let full = DiskMode::Full(random.below(4000));
            os::lock(&target.shared).mode =
                if random.chance(500) { DiskMode::ReadOnly } else { full };
            faults.push("disk full or read-only");
        }
        if random.chance(20 * self.rare_factor) {
            os::lock(&target.shared).mode = DiskMode::Capped;
            faults.push("reads refused");
        }
        if random.chance(30) && target.corrupt(random) {
            faults.push("copy changed by hand");
        }
        let is_calm = faults.is_empty() && target.disk().is_some();
        target.healthy_days = if is_calm { target.healthy_days + 1 } else { 0 };
        for fault in faults {
            self.count(fault);
        }
    }

    fn write(&mut self) {
        self.versions += 1;
        let bytes = self.random.below(6000);
        os::lock(&self.site).write(self.versions, bytes);
        os::lock(&self.version_times).push((self.versions, self.now));
    }

    /// Records that the version has changed without a write, as after a restore.
    fn record_version_change(&mut self) {
        os::lock(&self.version_times).push((os::lock(&self.site).version, self.now));
    }

    /// Loses the data directory. The next cluster starts from a backup or with an empty table. If
    /// the restore asks for a timeline, the operator picks a random one.
    fn lose_data(&mut self) {
        let (keys, choice) = (self.keyring.all(), self.random.next());
        let restored = self.random.chance(700).then(|| {
            self.restore(&self.targets, &keys, None).or_else(|refusal| {
                let name = Random::new(choice)
                    .pick(&offered_timelines(&refusal))
                    .cloned()
                    .ok_or(refusal)?;
                self.restore(&self.targets, &keys, Some(&name))
            })
        });
        let restored = restored.and_then(Result::ok);
        self.clusters_created += 1;
        let data = self.data();
        fs::create_dir(&data).expect("a folder can be made");
        let cluster =
            (format!("cluster-{}", self.clusters_created), data.join("db"), self.random.next());
        // The new cluster descends from the stored states or abandons them, except for those that
        // are later than the restored one.
        let stored = self.targets.iter().flat_map(Target::states).map(|backup| backup.0).collect();
        let from = restored.as_ref().map(|(file, origin)| (file.as_path(), origin, stored));
        let site = SimulatedCluster::create(cluster, Arc::clone(&os::lock(&self.site).model), from);
        self.disturb(if restored.is_some() { "restored and founded anew" } else { "founded anew" });
        *os::lock(&self.site) = site;
        self.record_version_change();
    }

    /// Simulates a takeover, after which the node continues as a new cluster. The old cluster still
    /// writes, and stores a backup.
    fn take_over(&mut self) {
        let name = format!("takeover-{}", self.now);
        let path = self.data().join("old side");
        let old = Arc::new(Mutex::new(os::lock(&self.site).take_over(name, path)));
        self.disturb("takeover");
        self.versions += 1;
        os::lock(&old).write(self.versions, 100);
        // The old cluster's clock is ahead, so that its backup is due and appears to be the newest.
        self.offset = i64::try_from(2 * DAY).expect("it is small");
        self.omits_encrypt = false;
        self.set_clock();
        tick_all(&mut self.start(0, &old));
        self.offset = 0;
        for at in 0..self.targets.len() {
            self.targets[at].record_files(self.now, &self.keyring, &os::lock(&old));
            if self.targets[at].record_backup(&self.keyring) {
                self.count("late upload of the old side");
            }
        }
    }

    /// Makes another node take over, write and back up during the next upload.
    fn move_leadership(&mut self) {
        self.write();
        self.set_clock();
        let mut other = self.start(1, &self.site);
        let (site, comes_back) = (Arc::clone(&self.site), self.random.chance(500));
        let version = self.versions + 1;
        self.versions = version;
        let (version_times, zero) = (Arc::clone(&self.version_times), self.zero);
        MEANWHILE.set(Some(Box::new(move || {
            {
                let mut site = os::lock(&site);
                (site.leader, site.term) = (1, site.term + 1);
                site.write(version, 100);
                let now = u64::try_from(os::since(zero).as_millis()).expect("it is small");
                os::lock(&version_times).push((version, BEGIN + now));
            }
            // The first check discovers the existing backups. A new one is due then or soon after.
            tick_all(&mut other);
            let mut site = os::lock(&site);
            if comes_back {
                (site.leader, site.term) = (0, site.term + 1);
            }
        })));
        self.disturb("leadership moves");
    }

    fn cut_power(&mut self, threads: &mut Threads) {
        self.write();
        for target in self.targets.iter().filter(|target| target.gone == 0) {
            os::lock(&target.shared).power = u32::try_from(self.random.below(20)).ok();
        }
        for _ in 0..40 {
            self.now += 10 * MINUTE;
            self.tick(threads);
        }
        self.disturb("power cut");
    }
}

fn tick_all(threads: &mut Threads) {
    for (scheduler, _) in threads {
        scheduler.tick();
    }
}
