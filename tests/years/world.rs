//! Simulates one machine's backups day by day and checks the invariants after each day.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde_json::json;
use sha2::{Digest as _, Sha256};

use super::disks::{Disks, MEANWHILE, Mood, Moody, Shared};
use super::site::{Machine, Saved, Site, version_in};
use crate::backup::board::TargetBoard;
use crate::backup::config;
use crate::backup::restore::fetch::fetch;
use crate::backup::restore::source::Candidates;
use crate::backup::run::Runner;
use crate::backup::thread::Timed;
use crate::chance::Random;
use crate::fields::Fields;
use crate::os;
use crate::os::simulated::{self, Machine as Clocks};
use crate::stop::Stop;

/// Event counts by name.
pub(super) type Counts = BTreeMap<&'static str, u64>;

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

/// 2026-12-01, when the first year begins.
const BEGIN: u64 = 1_796_083_200_000;

/// The configured backup name.
const NAME: &str = "app.db";

/// Number of fault-free days after which a new backup must exist.
const CALM_DAYS: u32 = 3;

/// A backup that was taken.
struct Record {
    cluster: String,
    sha256: String,
    version: u64,
    /// Whether the test has corrupted the file.
    is_spoiled: bool,
    /// Whether the catalogue lists the backup.
    is_listed: bool,
}

pub(super) struct World {
    random: Random,
    disks: Disks,
    site: Arc<Mutex<Site>>,
    shared: Arc<Mutex<Shared>>,
    /// The configuration, as text.
    plan: String,
    /// The true time in milliseconds since 1970.
    now: u64,
    zero: Instant,
    /// The error of the wall clock.
    offset: i64,
    founded: u64,
    versions: u64,
    /// Each database version with its start time. A restore can bring back an earlier version.
    history: Arc<Mutex<Vec<(u64, u64)>>>,
    records: Vec<Vec<Record>>,
    saved: Option<(u64, Saved)>,
    calm: u32,
    pub(super) counts: Counts,
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let count = 1 + usize::from(random.chance(500));
        let mut disks = Disks::new(count);
        disks.mount(Some(0));
        let due = [r#""interval": "24h""#, r#""interval": "5h""#, r#""schedule": "0 3 * * *""#];
        let due = random.pick(&due).expect("there are some");
        let named = [r#""timestamp": true, "keep": 3"#, r#""timestamp": false"#];
        let named = random.pick(&named).expect("there are some");
        let place = disks.place();
        let sub = json!({ "dir": place, "name": NAME });
        let plan = format!(r#"{{"type": "file", "min_free": 0, {due}, {named}, "sub": {sub}}}"#);
        let data = disks.data("data-1");
        fs::create_dir(&data).expect("a folder can be made");
        let site = Site::found("cluster-1".to_owned(), data.join("db"), random.next());
        Self {
            random,
            records: (0..count).map(|_| Vec::new()).collect(),
            disks,
            site: Arc::new(Mutex::new(site)),
            shared: Arc::default(),
            plan,
            now: BEGIN,
            zero: Instant::now(),
            offset: 0,
            founded: 1,
            versions: 0,
            history: Arc::new(Mutex::new(vec![(0, BEGIN)])),
            saved: None,
            calm: 0,
            counts: Counts::new(),
        }
    }

    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    fn tell_time(&self) {
        let wall = i64::try_from(self.now).expect("it is small") + self.offset;
        simulated::set(Some(Clocks {
            now: self.zero + Duration::from_millis(self.now - BEGIN),
            wall_clock: Duration::from_millis(u64::try_from(wall).unwrap_or(0)),
            free_bytes: u64::MAX,
        }));
    }

    fn data(&self) -> PathBuf {
        self.disks.data(&format!("data-{}", self.founded))
    }

    /// Creates the initial state of this node's backup thread.
    fn start(&self, node: usize) -> (Timed, TargetBoard) {
        let (plan, mut target) = config::parse(&self.plan, &|_| None, &self.data())
            .expect("the configuration is good")
            .remove(0);
        target.place = Box::new(Moody { place: target.place, shared: Arc::clone(&self.shared) });
        let board = TargetBoard::new(target.describe(), &plan);
        drop(target.place.probe());
        let origin = Box::new(Machine { number: node, site: Arc::clone(&self.site) });
        let runner = Runner::new(plan, target, origin, board.clone());
        (Timed::new(runner), board)
    }

    pub(super) fn day(&mut self) {
        let begin = self.now;
        let mut is_calm = self.begin_day();
        let hours = self.random.between(2, 16);
        let corrected_at = begin + self.random.below(3 * HOUR);
        let is_corrected = self.offset == 0 || self.random.chance(800);
        self.tell_time();
        let (mut timed, board) = self.start(0);
        while self.now < begin + hours * HOUR {
            if is_corrected && self.now >= corrected_at {
                self.offset = 0;
            }
            if self.random.chance(60) {
                self.write();
            }
            if self.random.chance(10) {
                is_calm = false;
                self.move_leadership();
            }
            self.tell_time();
            timed.tick();
            self.note_copies();
            self.check_age(&board);
            self.now += self.random.between(MINUTE, 20 * MINUTE);
        }
        if self.random.chance(200) {
            is_calm = false;
            self.cut_power(&mut timed);
        }
        drop(timed);
        *os::lock(&self.shared) = Shared::default();
        MEANWHILE.take();
        os::lock(&self.site).leader = 0;
        self.check_copies();
        self.check_restore();
        self.calm = if is_calm { self.calm + 1 } else { 0 };
        self.check_calm();
        self.offset = 0;
        self.now = begin + DAY;
        simulated::set(None);
    }

    /// Injects overnight faults. Returns false if they may prevent today's backups.
    fn begin_day(&mut self) -> bool {
        let mut is_calm = true;
        if self.random.chance(100) {
            let disk = self.random.below(self.disks.count as u64 + 1);
            let disk = usize::try_from(disk).ok().filter(|disk| *disk < self.disks.count);
            if disk.is_some() || self.disks.are_apart() && self.calm > 0 {
                self.disks.mount(disk);
                self.count(if disk.is_some() { "disk swapped" } else { "disk not mounted" });
                is_calm = false;
            }
        }
        is_calm &= self.disks.mounted.is_some();
        if self.random.chance(60) {
            let full = Mood::Full(self.random.below(4000));
            os::lock(&self.shared).mood =
                if self.random.chance(500) { Mood::ReadOnly } else { full };
            self.count("disk full or read-only");
            is_calm = false;
        }
        // Losing the data also loses the node's record of the backup target.
        if self.random.chance(20) && self.disks.mounted.is_some() {
            self.lose_data();
            is_calm = false;
        } else if self.random.chance(30) {
            let saved = self.saved.take();
            if let Some((founded, saved)) = saved.filter(|(founded, _)| *founded == self.founded) {
                let mut site = os::lock(&self.site);
                site.put_back(&saved, self.random.next());
                os::lock(&self.history).push((site.version, self.now));
                drop(site);
                self.saved = Some((founded, saved));
                self.count("data put back from a copy");
            }
        }
        if self.random.chance(100) {
            self.saved = Some((self.founded, os::lock(&self.site).save()));
        }
        if self.random.chance(30) {
            self.spoil();
            is_calm = false;
        }
        if self.random.chance(400) {
            let behind = [i64::try_from(self.now).expect("it is small"), 7 * 3_600_000, 90_000_000];
            self.offset = -*self.random.pick(&behind).expect("there are some");
            self.count("clock behind at boot");
        }
        is_calm
    }

    fn write(&mut self) {
        self.versions += 1;
        let bytes = self.random.below(6000);
        os::lock(&self.site).write(self.versions, bytes);
        os::lock(&self.history).push((self.versions, self.now));
    }

    /// Loses the data directory. The next cluster starts from a backup or with an empty table.
    fn lose_data(&mut self) {
        let restored = if self.random.chance(500) { self.restore().ok() } else { None };
        self.founded += 1;
        let data = self.data();
        fs::create_dir(&data).expect("a folder can be made");
        let name = format!("cluster-{}", self.founded);
        let mut site = Site::found(name, data.join("db"), self.random.next());
        match &restored {
            Some(file) => site.adopt(file),
            None => site.version = 0,
        }
        self.count(if restored.is_some() { "restored and founded anew" } else { "founded anew" });
        os::lock(&self.history).push((site.version, self.now));
        *os::lock(&self.site) = site;
    }

    /// Alters or truncates the newest backup on the disk.
    fn spoil(&mut self) {
        let Some(disk) = self.disks.mounted else { return };
        let Some(record) = self.records[disk].last_mut() else { return };
        let Some(path) = file_of(&self.disks.folder(disk), &record.sha256) else { return };
        let mut bytes = fs::read(&path).expect("it is there");
        if self.random.chance(500) {
            bytes.truncate(bytes.len() / 2);
        } else {
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
        }
        fs::write(&path, bytes).expect("it can be written");
        record.is_spoiled = true;
        self.count("copy changed by hand");
    }

    /// Makes another node take over, write and back up during the next upload.
    fn move_leadership(&mut self) {
        self.write();
        self.tell_time();
        let (mut other, _) = self.start(1);
        let (site, comes_back) = (Arc::clone(&self.site), self.random.chance(500));
        let version = self.versions + 1;
        self.versions = version;
        let (history, zero) = (Arc::clone(&self.history), self.zero);
        MEANWHILE.set(Some(Box::new(move || {
            {
                let mut site = os::lock(&site);
                (site.leader, site.term) = (1, site.term + 1);
                site.write(version, 100);
                let now = u64::try_from(os::since(zero).as_millis()).expect("it is small");
                os::lock(&history).push((version, BEGIN + now));
            }
            // The first check discovers the existing backups. A new one is due then or soon after.
            other.tick();
            let mut site = os::lock(&site);
            if comes_back {
                (site.leader, site.term) = (0, site.term + 1);
            }
        })));
        self.count("leadership moves");
    }

    fn cut_power(&mut self, timed: &mut Timed) {
        self.write();
        os::lock(&self.shared).power = Some(u32::try_from(self.random.below(20)).expect("small"));
        for _ in 0..40 {
            self.now += 10 * MINUTE;
            self.tell_time();
            timed.tick();
        }
        self.count("power cut");
    }

    /// Records the backups on the mounted disk.
    fn note_copies(&mut self) {
        let Some(disk) = self.disks.mounted else { return };
        let folder = self.disks.folder(disk);
        let Ok(text) = fs::read(folder.join(format!("{NAME}.catalogue.json"))) else { return };
        let catalogue: serde_json::Value = serde_json::from_slice(&text).expect("it is whole");
        let copies = catalogue["copies"].as_array().expect("a list");
        let taken = copies.iter().filter(|copy| copy["state"] == "taken");
        let Some(newest) = taken.max_by_key(|copy| copy["sequence"].as_u64()) else { return };
        let path = folder.join(newest["name"].as_str().expect("a name"));
        let Ok(bytes) = fs::read(&path) else { return };
        let sha256 = digest(&bytes);
        let tag = newest["tag"].as_str().expect("a tag");
        let cluster = tag.rsplitn(3, '-').nth(2).expect("a cluster").to_owned();
        let is_it = |record: &Record| record.sha256 == sha256 && record.cluster == cluster;
        if self.records[disk].last().is_some_and(|last| is_it(last) && !last.is_spoiled) {
            return;
        }
        // A restored database may produce a backup identical to an earlier one.
        self.records[disk].retain(|record| !is_it(record));
        let Some(version) = version_of(&path, &self.disks.data("looked-at")) else { return };
        self.records[disk].push(Record {
            cluster,
            sha256,
            version,
            is_spoiled: false,
            is_listed: true,
        });
        self.count("copies");
    }

    /// Asserts that each cluster's newest unaltered backup still exists.
    fn check_copies(&mut self) {
        self.note_copies();
        assert!(!self.disks.is_below_used(), "a copy went to the disk below");
        for (disk, records) in self.records.iter().enumerate() {
            let mut newest = BTreeMap::new();
            newest.extend(records.iter().map(|record| (&record.cluster, record)));
            for (cluster, record) in newest.into_iter().filter(|(_, record)| !record.is_spoiled) {
                let is_there = file_of(&self.disks.folder(disk), &record.sha256).is_some();
                assert!(is_there, "the newest copy of {cluster} on disk {disk} is gone");
            }
        }
    }

    /// Asserts that the reported backup age is not too low, allowing for a clock that is behind.
    fn check_age(&mut self, board: &TargetBoard) {
        let (Some(age), Some(disk)) = (board.verified_age(), self.disks.mounted) else { return };
        let cluster = os::lock(&self.site).cluster.clone();
        let own = self.records[disk].iter().rfind(|record| record.cluster == cluster);
        let Some(record) = own else { return };
        let Some(left) = self.left(record.version) else { return };
        let truth = (self.now - left).saturating_sub(self.offset.unsigned_abs());
        let truth = Duration::from_millis(truth);
        assert!(age + Duration::from_secs(1) >= truth, "said to be {age:?} old, and is {truth:?}");
    }

    /// Returns when the database last held this version, or `None` if it still does.
    fn left(&self, version: u64) -> Option<u64> {
        let history = os::lock(&self.history);
        let at = history.iter().rposition(|(held, _)| *held == version)?;
        history.get(at + 1).map(|(_, left)| *left)
    }

    /// Asserts that a recent backup exists after `CALM_DAYS` without faults.
    fn check_calm(&self) {
        if self.calm < CALM_DAYS {
            return;
        }
        let disk = self.disks.mounted.expect("all is well");
        let site = os::lock(&self.site);
        let own = self.records[disk].iter().rfind(|record| record.cluster == site.cluster);
        let record = own.unwrap_or_else(|| panic!("no copy in {CALM_DAYS} calm days"));
        let missing = self.left(record.version).map(|left| self.now - left);
        let is_old = missing.is_some_and(|age| age > u64::from(CALM_DAYS) * DAY);
        assert!(!is_old, "the newest copy is {missing:?} ms old after calm days");
    }

    /// Restores from the mounted disk as an empty machine would.
    fn restore(&self) -> Result<PathBuf, String> {
        self.tell_time();
        let sub = json!({ "dir": self.disks.place(), "name": NAME });
        let stop = Stop::default();
        let source = Fields::new("in sub", sub).and_then(|sub| {
            Candidates::new(
                crate::archive::Location::new(crate::places::Address::new("file", sub)),
                Duration::MAX,
                &stop,
            )
        });
        let source = source.expect("the configuration is good");
        let path = self.disks.data("restored");
        fetch(vec![source], &path, &stop).map(|_| path).map_err(|error| error.to_string())
    }

    fn check_restore(&mut self) {
        let Some(disk) = self.disks.mounted else { return };
        let folder = self.disks.folder(disk);
        let sound = self.records[disk].iter().rfind(|record| {
            !record.is_spoiled && record.is_listed && file_of(&folder, &record.sha256).is_some()
        });
        let Some(expected) = sound.map(|record| record.version) else { return };
        let restored =
            self.restore().unwrap_or_else(|why| panic!("a sound copy is not restored: {why}"));
        let found = version_in(&restored);
        let history = os::lock(&self.history);
        let place = |version| history.iter().rposition(|(held, _)| *held == version);
        // A crash may have left a newer complete backup that was never recorded.
        assert!(place(found) >= place(expected), "{found} is restored, and {expected} is newer");
        drop(history);
        self.count("restores");
    }
}

fn digest(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Finds the file with this SHA-256.
fn file_of(folder: &Path, sha256: &str) -> Option<PathBuf> {
    let entries = fs::read_dir(folder).expect("it can be listed");
    let mut paths = entries.map(|entry| entry.expect("it can be listed").path());
    paths.find(|path| fs::read(path).is_ok_and(|bytes| digest(&bytes) == sha256))
}

/// Returns the version in a compressed backup, or `None` if the backup is incomplete.
fn version_of(copy: &Path, unpacked: &Path) -> Option<u64> {
    let mut bytes = Vec::new();
    let file = fs::File::open(copy).expect("it is there");
    std::io::Read::read_to_end(&mut flate2::read::MultiGzDecoder::new(file), &mut bytes).ok()?;
    fs::write(unpacked, bytes).expect("it can be written");
    Some(version_in(unpacked))
}
