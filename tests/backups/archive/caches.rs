//! Damages each file at a backup target in turn, and checks that only the points in time that need
//! the file's data become unrestorable. Indexes, lists and other metadata are only caches, so
//! losing them must lose no data.

use std::fs;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use rustix::process::Signal;
use serde_json::{Value, json};

use super::encrypted::{archive_fields_with, files_in, keygen};
use super::{
    applied_index, assert_refused, await_archived, await_backup_at, client, contents,
    fill_log_file, restored, start_archiving,
};
use crate::backups::bucket::Bucket;
use crate::backups::test_target::{TestTarget, status};
use crate::support::Random;
use crate::support::server::{Options, Server};

const LATEST: [&str; 2] = ["--at", "latest"];

#[derive(Clone, Copy, Debug)]
enum Damage {
    Emptied,
    Removed,
    Flipped,
}

const DAMAGE_KINDS: [Damage; 3] = [Damage::Emptied, Damage::Removed, Damage::Flipped];

struct KnownState {
    timeline: String,
    entry: u64,
    /// The backups from which the archive leads to this state, each with its entry.
    backups: Vec<(String, u64)>,
    rows: Vec<String>,
}

/// A target with two timelines. The first has three backups, a load, merged archive log files and
/// two leaders.
struct PopulatedTarget {
    target: TestTarget,
    folder: PathBuf,
    states: Vec<KnownState>,
}

fn write(server: &Server) -> u64 {
    server.execute(&["INSERT INTO t DEFAULT VALUES"]);
    await_archived(server)
}

/// Requests a backup, and returns its name and entry.
fn take_backup(server: &Server) -> (String, u64) {
    let entry = applied_index(server);
    assert_eq!(server.post_bytes("/backups", b"").status(), 200);
    await_backup_at(server, entry);
    (status(server)["last_name"].as_str().unwrap().to_owned(), entry)
}

fn next_state(server: &Server, backups: &[(String, u64)]) -> KnownState {
    let entry = write(server);
    let timeline = status(server)["log"]["timeline"].as_str().unwrap().to_owned();
    KnownState { timeline, entry, backups: backups.to_vec(), rows: contents(server) }
}

fn name_of(file: &Path) -> &str {
    file.file_name().unwrap().to_str().unwrap()
}

fn is_cache(file: &Path) -> bool {
    [".index", "timelines", "catalogue", "METADATA"].iter().any(|part| name_of(file).contains(part))
}

/// The entries of this timeline that a log file or a body holds.
fn entries_in(name: &str, bytes: &[u8], timeline: &str) -> Option<RangeInclusive<u64>> {
    if let Some(entry) = name.strip_prefix(timeline) {
        return entry[1..].parse().ok().map(|entry| entry..=entry);
    }
    name.contains(timeline.rsplit('-').next()?).then_some(())?;
    let content = bytes.splitn(2, |byte| *byte == b'\n').nth(1)?;
    if let Some(Ok(summary)) =
        serde_json::Deserializer::from_slice(content).into_iter::<Value>().next()
    {
        return Some(summary["first"].as_u64()?..=summary["last"].as_u64()?);
    }
    let all = zstd::decode_all(&content[..content.len() - "\ncrc32c 01234567\n".len()]).unwrap();
    let number = |at: usize| u64::from_le_bytes(all[at..at + 8].try_into().unwrap());
    let next = |at: &usize| {
        Some(at + 25 + usize::try_from(number(at + 17)).unwrap()).filter(|at| *at < all.len())
    };
    Some(number(0)..=number(std::iter::successors(Some(0), next).last()?))
}

impl KnownState {
    /// Whether every way of restoring this state needs the file `name`, which contains `bytes`.
    fn needs(&self, name: &str, bytes: &[u8]) -> bool {
        let entries = entries_in(name, bytes, &self.timeline);
        self.backups.iter().all(|(backup, entry)| {
            backup == name
                || entries.iter().any(|range| range.end() > entry && *range.start() <= self.entry)
        })
    }
}

impl PopulatedTarget {
    fn new(mut more: Value) -> Self {
        let target = TestTarget::new();
        if more["encrypt"] == true {
            let (public, secret) = keygen(&target, "key");
            more["encrypt"] = json!({ "recipients": [public], "identity_file": secret });
        }
        more["prove"] = json!(false);
        let config = target.config(&archive_fields_with(&more));
        let mut server = start_archiving(&config);
        let mut backups = vec![take_backup(&server)];
        let mut states = vec![next_state(&server, &backups)];
        assert_eq!(server.post_bytes("/db/load", &server.get("/db/backup").body).status(), 200);
        backups = vec![take_backup(&server)];
        fill_log_file(&server);
        states.push(next_state(&server, &backups));
        backups.push(take_backup(&server));
        server.restart();
        states.push(next_state(&server, &backups));
        server.terminate(Signal::TERM);
        let flags = ["-auto-backup", &config, "-auto-restore", &config];
        let mut server = Options::default().flags(&flags).start();
        await_backup_at(&server, 0);
        write(&server);
        backups = vec![take_backup(&server)];
        write(&server);
        states.push(next_state(&server, &backups));
        server.terminate(Signal::TERM);
        Self { folder: target.dir(), target, states }
    }

    fn latest(&self) -> &KnownState {
        self.states.last().unwrap()
    }

    fn assert_restores(&self, what: &str, may_refuse: impl Fn(&KnownState) -> bool) {
        let check = |state: &KnownState, words: &[&str]| match restored(&self.target, words) {
            Ok(rows) => assert_eq!(rows, state.rows, "{what}: {words:?}"),
            Err(error) => assert!(may_refuse(state), "{what}: {words:?}: {error:?}"),
        };
        for state in &self.states {
            let before = (state.entry + 1).to_string();
            check(state, &["--timeline", &state.timeline, "--before", &before]);
        }
        check(self.latest(), &LATEST);
    }

    /// Applies every kind of damage to each metadata file, and `count` kinds to each other file.
    fn damage_each_file(&self, count: usize) {
        let (mut random, mut files) = (Random(74), files_in(&self.folder));
        files.sort();
        for (number, file) in files.iter().enumerate() {
            let (name, original) = (name_of(file), fs::read(file).unwrap());
            let count = if is_cache(file) { DAMAGE_KINDS.len() } else { count };
            for damage in DAMAGE_KINDS.iter().cycle().skip(number).take(count) {
                let (mut flipped, at) = (original.clone(), random.index(original.len()));
                flipped[at] ^= 1;
                match damage {
                    Damage::Emptied => fs::write(file, "").unwrap(),
                    Damage::Removed => fs::remove_file(file).unwrap(),
                    Damage::Flipped => fs::write(file, flipped).unwrap(),
                }
                self.assert_restores(&format!("{name} {damage:?} at {at}"), |state| {
                    state.needs(name, &original)
                });
                fs::write(file, &original).unwrap();
            }
        }
    }

    fn remove(&self, is_lost: impl Fn(&Path) -> bool) {
        for file in files_in(&self.folder).iter().filter(|file| is_lost(file)) {
            fs::remove_file(file).unwrap();
        }
    }

    fn output(&self, words: &[&str]) -> String {
        let (code, output, stderr) = client(&self.target, words);
        assert_eq!(code, 0, "{words:?}: {stderr}");
        output
    }

    /// The output of the commands that read the archive.
    fn command_outputs(&self) -> Value {
        let from = self.target.sibling("backup.json").display().to_string();
        let old = &self.states[0].timeline;
        let history = self.output(&["history", "--json", "--from", &from, "--timeline", old]);
        let last: Value = serde_json::from_str(history.lines().next().unwrap()).unwrap();
        let time = last["unix_ms"].as_i64().unwrap() - 1;
        let at = format!("@{}.{:03}", time / 1000, time % 1000);
        let rows = self.output(&["query", "--from", &from, "--at", &at, "SELECT * FROM t"]);
        fs::remove_dir_all(self.target.sibling("cache")).ok();
        self.output(&["verify"]);
        let listed: Value = serde_json::from_str(&self.output(&["backups", "--json"])).unwrap();
        let all = listed["targets"][0]["histories"].as_array().unwrap().iter();
        let spans: Vec<_> =
            all.map(|timeline| [&timeline["name"], &timeline["rank"], &timeline["log"]]).collect();
        json!([history, rows, spans, self.output(&["history", "--from", &from])])
    }

    fn lose_all_caches(&self) {
        let outputs = self.command_outputs();
        self.remove(is_cache);
        self.assert_restores("no cache", |_| false);
        assert_eq!(self.command_outputs(), outputs);
        assert!(client(&self.target, &["verify"]).2.contains(".index is missing"));
        let config = self.target.sibling("backup.json").display().to_string();
        let flags = ["-auto-backup", &config, "-auto-restore", &config];
        let server = Options::default().flags(&flags).start();
        assert_eq!(contents(&server), self.latest().rows);
        await_backup_at(&server, 0);
        write(&server);
        assert_eq!(restored(&self.target, &LATEST), Ok(contents(&server)));
    }
}

#[test]
fn a_damaged_file_loses_only_its_own_data_with_or_without_encryption() {
    for more in [json!({}), json!({ "encrypt": true })] {
        let populated = PopulatedTarget::new(more);
        populated.damage_each_file(1);
        populated.lose_all_caches();
    }
}

#[test]
#[ignore = "long: scripts/check --release runs it"]
fn every_harm_of_every_kind_of_target_costs_only_its_own_data() {
    for more in [
        json!({}),
        json!({ "encrypt": true }),
        json!({ "compress": "zstd" }),
        json!({ "compress": "none" }),
        json!({ "append_only": true }),
    ] {
        PopulatedTarget::new(more).damage_each_file(DAMAGE_KINDS.len());
    }
}

#[test]
#[ignore = "builds an S3 server: scripts/check --release runs it"]
fn a_damaged_file_in_a_bucket_loses_only_its_own_data() {
    let bucket = Bucket::start();
    let mut populated = PopulatedTarget::new(json!({ "type": "s3", "sub": bucket.sub("x/b.gz") }));
    populated.folder = bucket.file("x");
    populated.damage_each_file(1);
    populated.lose_all_caches();
}

#[test]
fn an_append_only_target_with_zstd_is_restored_without_its_metadata() {
    PopulatedTarget::new(json!({ "append_only": true, "compress": "zstd" })).lose_all_caches();
}

#[test]
fn a_timeline_whose_backups_have_no_label_does_not_lose_to_an_older_one() {
    let populated = PopulatedTarget::new(json!({ "compress": "none" }));
    populated.remove(|file| is_cache(file) && name_of(file).contains(&populated.latest().timeline));
    populated.remove(|file| file.ends_with("timelines"));
    populated.assert_restores("only the catalogue", |_| false);
    populated.remove(|file| name_of(file).contains("catalogue"));
    assert_refused(restored(&populated.target, &LATEST), 7, &["--newest-copy"]);
    restored(&populated.target, &["--newest-copy"]).unwrap();
}

#[test]
fn a_timeline_without_its_index_can_be_removed() {
    let populated = PopulatedTarget::new(json!({}));
    let old = &populated.states[0].timeline;
    populated.remove(|file| is_cache(file) && name_of(file).contains(old));
    populated.output(&["prune", "--timeline", old]);
    let suffix = old.rsplit('-').next().unwrap();
    assert!(files_in(&populated.folder).iter().all(|file| !name_of(file).contains(suffix)));
    populated.assert_restores("pruned", |state| state.timeline == *old);
    assert_refused(
        restored(&populated.target, &["--at", "latest", "--timeline", old]),
        2,
        &["has no timeline"],
    );
}
