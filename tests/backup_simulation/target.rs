//! One target (a destination of backups) in the backup simulation: its settings, the files on its
//! disks, and whatever removes old files.
//!
//! `Target` keeps a separate record of every file that appears, and of the database state in each
//! backup. It compares that record with the disks and with the catalogue (the file in which the
//! node lists its backups), to detect a backup that was removed too early or stored unencrypted.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};

use super::cluster::{SimulatedCluster, version_in};
use super::disks::{DiskFaults, Disks};
use super::keys::Keyring;
use super::model::{DescentModel, StateKey};
use super::{DAY, HOUR};
use crate::chance::Random;
use crate::common::encrypt::is_encrypted;
use crate::common::fields::Fields;
use crate::common::os;
use crate::recovery::backup::PruneOptions;
use crate::recovery::backup::prune;
use crate::recovery::restore::TargetLocation;

/// The configured backup name.
const NAME: &str = "app.db";

const KEEP: usize = 3;

/// The age at which the lifecycle rule removes a file. It is longer than a target is ever
/// unavailable.
pub(super) const LIFETIME: u64 = 21 * DAY;

/// What removes old files: the node, the command `prune`, or a lifecycle rule of the storage. The
/// target is append-only unless the node removes them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Remover {
    Node,
    Prune,
    Lifecycle,
}

/// A backup that was taken.
pub(super) struct TakenBackup {
    pub(super) cluster: String,
    stored: Vec<u8>,
    pub(super) version: u64,
    /// The short name of one recipient, if the backup is encrypted.
    pub(super) recipient: Option<String>,
    /// Whether the test has corrupted the file.
    is_corrupt: bool,
}

/// The inode, length and modification time of a file. A renamed file keeps them.
type FileStamp = (u64, u64, i64, i64);

pub(super) struct Target {
    pub(super) disks: Disks,
    pub(super) shared: Arc<Mutex<DiskFaults>>,
    pub(super) plan: Value,
    pub(super) remover: Remover,
    /// The longest time between two scheduled backups.
    pub(super) period: u64,
    /// The number of days for which the target remains unavailable.
    pub(super) gone: u32,
    /// The number of days in a row without a fault, including today.
    pub(super) healthy_days: u32,
    /// The backups of each disk, the oldest first.
    records: Vec<Vec<TakenBackup>>,
    /// All files, each with the time of its arrival.
    files: BTreeMap<PathBuf, (FileStamp, u64)>,
    /// The state in each file that is a backup, and whether the test has left it intact.
    states: BTreeMap<FileStamp, (StateKey, bool)>,
    /// Earlier catalogues of each disk.
    old_lists: Vec<Vec<Vec<u8>>>,
    /// The time at which each file was removed by `prune` or by the lifecycle rule.
    removed: BTreeMap<PathBuf, u64>,
}

impl Drop for Target {
    /// Shows the catalogue and the files that a failed check has seen.
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        let Some(disk) = self.disk() else { return };
        let dir = self.disks.content_dir(disk);
        println!("{}, {} copies: {:?}", self.plan, self.states().len(), self.states());
        for backup in self.entries(disk) {
            let is_there = dir.join(backup["name"].as_str().unwrap_or_default()).exists();
            let fields = ["sequence", "state", "name", "tag", "left", "lineage"]
                .map(|field| backup[field].to_string());
            println!("{is_there} {}", fields.join(" "));
        }
    }
}

impl Target {
    pub(super) fn new(remover: Remover, random: &mut Random) -> Self {
        // A lifecycle rule would empty a disk while it is not mounted, so such a target has only
        // one disk.
        let count = 1 + usize::from(random.chance(500) && remover != Remover::Lifecycle);
        let mut disks = Disks::new(count);
        disks.mount(Some(0));
        // A day has 25 hours when summer time ends.
        let due = [("interval", "24h", 24), ("interval", "5h", 5), ("schedule", "0 3 * * *", 25)];
        let (field, due, hours) = *random.pick(&due).expect("there are some");
        let timestamp = random.chance(500) || remover != Remover::Node;
        let mut plan = json!({
            "type": "file", "min_free": 0, field: due, "timestamp": timestamp,
            "append_only": remover != Remover::Node, "sub": { "dir": disks.mount_point(), "name": NAME },
        });
        if timestamp && remover != Remover::Lifecycle {
            plan["keep"] = json!(KEEP);
        }
        Self {
            disks,
            shared: Arc::default(),
            plan,
            remover,
            period: hours * HOUR,
            gone: 0,
            healthy_days: 0,
            records: (0..count).map(|_| Vec::new()).collect(),
            files: BTreeMap::new(),
            states: BTreeMap::new(),
            old_lists: vec![Vec::new(); count],
            removed: BTreeMap::new(),
        }
    }

    /// Returns the mounted disk, or `None` if there is none or the target is unavailable.
    pub(super) fn disk(&self) -> Option<usize> {
        if self.gone == 0 { self.disks.mounted } else { None }
    }

    /// The backups that were taken to the mounted disk.
    pub(super) fn records(&self) -> &[TakenBackup] {
        self.disk().map_or(&[], |disk| &self.records[disk])
    }

    /// The newest backup that is still on the mounted disk, unaltered.
    pub(super) fn newest_intact(&self) -> Option<&TakenBackup> {
        let disk = self.disk()?;
        self.records()
            .iter()
            .rfind(|record| !record.is_corrupt && self.file_of(disk, record).is_some())
    }

    /// Whether the file of `record` is on the mounted disk, and the catalogue lists that file.
    pub(super) fn lists(&self, record: &TakenBackup) -> bool {
        let Some(disk) = self.disk() else { return false };
        let file = self.file_of(disk, record);
        self.listed(disk).iter().any(|backup| Some(self.path_of(disk, backup)) == file)
    }

    /// Returns the target as another machine would configure it for a restore.
    pub(super) fn location(&self, identity_file: &Path) -> TargetLocation {
        let dir =
            if self.gone == 0 { self.disks.mount_point() } else { self.disks.data("nowhere") };
        let sub = json!({ "dir": dir, "name": NAME });
        let fields = json!({ "type": "file", "sub": sub, "identity_file": identity_file });
        let location = Fields::new("in the file", fields)
            .and_then(|mut fields| TargetLocation::take(1, &mut fields));
        location.expect("the configuration is good")
    }

    fn file_of(&self, disk: usize, record: &TakenBackup) -> Option<PathBuf> {
        let dir = self.disks.content_dir(disk);
        let mut alike = self.files.iter().filter(|(path, (stamp, _))| {
            stamp.1 == record.stored.len() as u64 && path.starts_with(&dir)
        });
        let file =
            alike.rfind(|(path, _)| fs::read(path).is_ok_and(|bytes| bytes == record.stored));
        file.map(|(path, _)| path.clone())
    }

    /// The versions of the catalogue on a disk, the oldest first.
    fn versions(&self, disk: usize) -> Vec<PathBuf> {
        self.numbered_files(disk).0
    }

    /// The versions of the catalogue, and those of the sign of life.
    fn numbered_files(&self, disk: usize) -> (Vec<PathBuf>, Vec<PathBuf>) {
        let dir = self.disks.content_dir(disk).join(format!("{NAME}.lists"));
        let files = self.files.keys().filter(|path| path.starts_with(&dir)).cloned();
        files.partition(|path| path.file_stem().is_none_or(|stem| stem != "alive"))
    }

    fn entries(&self, disk: usize) -> Vec<Value> {
        let plain = self.disks.content_dir(disk).join(format!("{NAME}.catalogue.json"));
        let Ok(text) = fs::read(self.versions(disk).pop().unwrap_or(plain)) else { return vec![] };
        let mut catalogue: Value = serde_json::from_slice(&text).expect("it is whole");
        let Value::Array(backups) = catalogue["copies"].take() else { panic!("no list") };
        backups
    }

    /// Whether the catalogue lists an upload that has not ended.
    pub(super) fn has_unfinished(&self) -> bool {
        self.disk()
            .is_some_and(|disk| self.entries(disk).iter().any(|backup| backup["state"] != "taken"))
    }

    /// The completed backups that the catalogue of a disk lists, the oldest first.
    fn listed(&self, disk: usize) -> Vec<Value> {
        let mut backups = self.entries(disk);
        backups.retain(|backup| backup["state"] == "taken");
        backups.sort_by_key(|backup| backup["sequence"].as_u64());
        backups
    }

    fn path_of(&self, disk: usize, backup: &Value) -> PathBuf {
        self.disks.content_dir(disk).join(backup["name"].as_str().expect("a name"))
    }

    /// Records the files on all disks, and checks the changes that the node has made. Returns
    /// whether it has changed any file.
    pub(super) fn record_files(
        &mut self,
        now: u64,
        keyring: &Keyring,
        site: &SimulatedCluster,
    ) -> bool {
        let (mut stamps, is_encrypting) = (BTreeMap::new(), keyring.field().is_some());
        let before: Vec<_> = (0..self.disks.count).map(|disk| self.states_on(disk)).collect();
        (0..self.disks.count).for_each(|disk| walk(&self.disks.content_dir(disk), &mut stamps));
        let lost = self.files.iter().find(|(path, (stamp, _))| stamps.get(*path) != Some(stamp));
        assert!(lost.is_none() || self.remover == Remover::Node, "the node has touched {lost:?}");
        let mut has_changed = lost.is_some();
        let known: BTreeMap<FileStamp, u64> = self.files.values().copied().collect();
        self.files.clear();
        for (path, stamp) in stamps {
            let arrival = known.get(&stamp).copied();
            has_changed |= arrival.is_none();
            if arrival.is_none() && is_encrypting {
                assert_reveals_no_data(&path);
            }
            let name = path.file_name().expect("it has one").to_string_lossy();
            if arrival.is_none() && name.ends_with(NAME) && !name.starts_with('.') {
                let database = keyring.unpack(&fs::read(&path).expect("it is there"));
                let unpacked = self.disks.data("looked-at");
                fs::write(&unpacked, database.expect("it is whole")).expect("it can be written");
                self.states.insert(stamp, ((site.cluster.clone(), version_in(&unpacked)), true));
            }
            self.files.insert(path, (stamp, arrival.unwrap_or(now)));
        }
        for (disk, before) in before.iter().enumerate() {
            self.check_kept(disk, before, &os::lock(&site.model));
        }
        has_changed
    }

    fn states_on(&self, disk: usize) -> Vec<(StateKey, bool)> {
        let files =
            self.files.iter().filter(|(path, _)| path.starts_with(self.disks.content_dir(disk)));
        files.filter_map(|(_, (stamp, _))| self.states.get(stamp).cloned()).collect()
    }

    /// The states of the backups that a restore can see, and whether each is intact.
    pub(super) fn states(&self) -> Vec<(StateKey, bool)> {
        self.disk().map_or_default(|disk| self.states_on(disk))
    }

    /// Asserts that an intact backup was only removed if enough of its descendants remain.
    fn check_kept(&self, disk: usize, before: &[(StateKey, bool)], model: &DescentModel) {
        let (now, needed) =
            (self.states_on(disk), if self.plan["keep"].is_null() { 1 } else { KEEP });
        for (lost, _) in before.iter().filter(|state| state.1 && !now.contains(state)) {
            // `prune` sees only the length of a file, so it also counts damaged backups. It also
            // removes the backups of replaced clusters.
            let counts = |(key, is_intact): &&(StateKey, bool)| {
                (key.0 == lost.0 || self.remover == Remover::Prune)
                    && model.has_data_of(key, lost)
                    && (*is_intact || self.remover == Remover::Prune)
            };
            assert!(now.iter().filter(counts).count() >= needed, "{lost:?} has gone for {now:?}");
        }
    }

    /// Runs `work` while the mounted disk shows an earlier catalogue, or none, as a mirror may.
    pub(super) fn with_stale_catalogue<T>(&self, choice: u64, work: impl FnOnce() -> T) -> T {
        let Some(disk) = self.disk() else { return work() };
        let (dir, old) = (self.disks.content_dir(disk), &self.old_lists[disk]);
        let list = self.versions(disk).pop().unwrap_or(dir.join(format!("{NAME}.catalogue.json")));
        if fs::rename(&list, dir.join("aside")).is_err() {
            return work();
        }
        let back = usize::try_from(choice).expect("it is small");
        old.iter().nth_back(back).inspect(|old| fs::write(&list, old).expect("it can be written"));
        let result = work();
        fs::rename(dir.join("aside"), &list).expect("it is there");
        result
    }

    /// Records the newest backup on the mounted disk. Returns whether it is new.
    pub(super) fn record_backup(&mut self, keyring: &Keyring) -> bool {
        let Some(disk) = self.disk() else { return false };
        let Some(newest) = self.listed(disk).pop() else { return false };
        let list = json!({ "version": 1, "copies": self.entries(disk) });
        self.old_lists[disk].push(list.to_string().into_bytes());
        let Ok(stored) = fs::read(self.path_of(disk, &newest)) else { return false };
        let cluster = cluster_of(&newest).to_owned();
        let is_same = |record: &TakenBackup| record.stored == stored && record.cluster == cluster;
        if self.records[disk].last().is_some_and(|last| is_same(last) && !last.is_corrupt) {
            return false;
        }
        // A restored database may produce a backup identical to an earlier one.
        self.records[disk].retain(|record| !is_same(record));
        let Some(database) = keyring.unpack(&stored) else { return false };
        let path = self.disks.data("looked-at");
        fs::write(&path, database).expect("it can be written");
        let (version, recipient) = (version_in(&path), newest["encrypted_to"][0].as_str());
        let recipient = recipient.map(str::to_owned);
        self.records[disk].push(TakenBackup {
            cluster,
            stored,
            version,
            recipient,
            is_corrupt: false,
        });
        true
    }

    /// Asserts that each cluster's newest unaltered backup still exists.
    pub(super) fn check_backups(&self) {
        assert!(!self.disks.was_written_unmounted(), "a copy went to the disk below");
        for (disk, records) in self.records.iter().enumerate() {
            let mut newest = BTreeMap::new();
            newest.extend(records.iter().map(|record| (&record.cluster, record)));
            for (cluster, record) in newest.into_iter().filter(|(_, record)| !record.is_corrupt) {
                let is_there = self.file_of(disk, record).is_some();
                assert!(is_there, "the newest copy of {cluster} on disk {disk} is gone");
            }
        }
    }

    /// Asserts that the catalogue no longer lists backups of `cluster` that were removed before
    /// `time`. Returns the number of listed backups of all clusters.
    pub(super) fn check_catalogue(&self, cluster: &str, time: u64) -> usize {
        let disk = self.disk().expect("all is well");
        let listed = self.listed(disk);
        for backup in listed.iter().filter(|backup| cluster_of(backup) == cluster) {
            let path = self.path_of(disk, backup);
            let is_stale = self.removed.get(&path).is_some_and(|at| *at < time) && !path.exists();
            assert!(!is_stale, "the catalogue still lists {}", path.display());
        }
        listed.len()
    }

    /// Alters or truncates the newest backup on the disk. Returns whether there is one.
    pub(super) fn corrupt(&mut self, random: &mut Random) -> bool {
        let Some((disk, record)) = self.disk().zip(self.records().last()) else { return false };
        let Some(path) = self.file_of(disk, record) else { return false };
        let mut bytes = record.stored.clone();
        let middle = bytes.len() / 2;
        if random.chance(500) {
            bytes.truncate(middle);
        } else {
            bytes[middle] ^= 1;
        }
        fs::write(&path, bytes).expect("it can be written");
        let old =
            std::mem::replace(&mut self.files.get_mut(&path).expect("it is known").0, stamp(&path));
        self.states.insert(stamp(&path), (self.states[&old].0.clone(), false));
        self.records[disk].last_mut().expect("it is there").is_corrupt = true;
        true
    }

    /// Runs `prune`, or makes only its first `steps` removals. Returns false if it refuses.
    pub(super) fn prune(&mut self, steps: Option<usize>, now: u64, model: &DescentModel) -> bool {
        let Some(disk) = self.disk() else { return false };
        let before = self.states_on(disk);
        let fields = Fields::new("in the file", self.plan.clone()).expect("it is an object");
        let options = PruneOptions { is_dry_run: steps.is_some(), ..PruneOptions::default() };
        let backups = match prune(&self.location(&self.disks.data("no.key")), fields, options) {
            Ok(pruned) => pruned.backups,
            Err(error) => {
                assert!(self.records().last().is_none_or(|record| record.is_corrupt), "{error}");
                return false;
            }
        };
        let (mut doomed, mut signs) = self.numbered_files(disk);
        doomed.pop();
        signs.pop();
        doomed.extend(signs);
        doomed.retain(|path| !path.to_string_lossy().ends_with(".0000000001"));
        doomed.extend(backups.iter().map(|name| self.disks.content_dir(disk).join(name)));
        for path in doomed.into_iter().take(steps.unwrap_or(usize::MAX)) {
            // Only a dry run leaves the file.
            assert_eq!(fs::remove_file(&path).is_ok(), steps.is_some(), "{}", path.display());
            self.forget(path, now);
        }
        self.check_kept(disk, &before, model);
        self.forget_replaced(disk, model);
        if steps.is_none() {
            let mut left = BTreeMap::<String, usize>::new();
            for backup in self.listed(disk).into_iter().filter(|backup| backup["extra"] != true) {
                let bytes = self.files.get(&self.path_of(disk, &backup)).map(|(stamp, _)| stamp.1);
                let count = left.entry(cluster_of(&backup).to_owned()).or_default();
                // A backup that the daily check has found damaged does not count for `keep`.
                *count += usize::from(
                    bytes == backup["stored_bytes"].as_u64() && backup["broken"] != true,
                );
            }
            for (cluster, count) in left {
                let keys =
                    before.iter().map(|state| state.0.clone()).filter(|key| key.0 == cluster);
                // A disk image that was restored and not written to yet also counts as a timeline.
                let is_left =
                    |backup: &Value| cluster_of(backup) == cluster && backup["left"] == true;
                let timelines = model.heads(&keys.collect::<Vec<_>>()).len()
                    + usize::from(self.listed(disk).iter().any(is_left));
                assert!(count <= KEEP * timelines, "prune leaves {count} of {cluster}");
            }
        }
        true
    }

    /// Forgets the pruned backups whose data is in a backup of a later cluster.
    fn forget_replaced(&mut self, disk: usize, model: &DescentModel) {
        let (stored, mut records) = (self.states_on(disk), std::mem::take(&mut self.records[disk]));
        records.retain(|record| {
            let key = (record.cluster.clone(), record.version);
            let is_replaced =
                stored.iter().any(|(new, _)| new.0 != key.0 && model.has_data_of(new, &key));
            !is_replaced || record.is_corrupt || self.file_of(disk, record).is_some()
        });
        self.records[disk] = records;
    }

    /// Applies the lifecycle rule, which removes every file older than `LIFETIME`. Returns whether
    /// it has removed any.
    pub(super) fn expire(&mut self, cluster: &str, now: u64) -> bool {
        let old = self.files.iter().filter(|(_, (_, arrival))| arrival + LIFETIME < now);
        let old: Vec<PathBuf> = old.map(|(path, _)| path.clone()).collect();
        for path in &old {
            fs::remove_file(path).expect("it is there");
            self.forget(path.clone(), now);
        }
        // The backups of a lost cluster are not renewed, so they may expire.
        let mut records = std::mem::take(&mut self.records[0]);
        records.retain(|record| {
            record.cluster == cluster || record.is_corrupt || self.file_of(0, record).is_some()
        });
        self.records[0] = records;
        !old.is_empty()
    }

    fn forget(&mut self, path: PathBuf, now: u64) {
        self.files.remove(&path);
        self.removed.insert(path, now);
    }
}

fn cluster_of(backup: &Value) -> &str {
    backup["tag"].as_str().and_then(|tag| tag.rsplitn(3, '-').nth(2)).expect("a cluster")
}

fn stamp(path: &Path) -> FileStamp {
    let file = fs::metadata(path).expect("it is there");
    (file.ino(), file.len(), file.mtime(), file.mtime_nsec())
}

fn walk(dir: &Path, stamps: &mut BTreeMap<PathBuf, FileStamp>) {
    for entry in fs::read_dir(dir).expect("it can be listed") {
        let entry = entry.expect("it can be listed");
        if entry.file_type().expect("it has one").is_dir() {
            walk(&entry.path(), stamps);
        } else {
            stamps.insert(entry.path(), stamp(&entry.path()));
        }
    }
}

/// Asserts that a file is encrypted, is a sign of life with nothing but a time, or is a catalogue
/// that reveals no table name of an encrypted backup.
fn assert_reveals_no_data(path: &Path) {
    let bytes = fs::read(path).expect("it is there");
    if is_encrypted(&bytes) {
        return;
    }
    if path.file_stem().is_some_and(|stem| stem == "alive") {
        let time = String::from_utf8_lossy(&bytes).trim().parse::<jiff::Timestamp>();
        return assert!(time.is_ok(), "{} holds more than a time", path.display());
    }
    let list: Value = serde_json::from_slice(&bytes)
        .unwrap_or_else(|_| panic!("{} is stored in clear", path.display()));
    for backup in list["copies"].as_array().into_iter().flatten() {
        assert!(backup["encrypted_to"].is_null() || backup["tables"] == json!({}), "{backup}");
    }
}
