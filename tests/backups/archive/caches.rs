//! Damages each file at a backup target in turn, and checks that only the points in time that need
//! the file's data become unrestorable. Indexes, lists and other metadata are only caches, so
//! losing them must lose no data.

use std::fs;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use rustix::process::Signal;
use serde_json::{Value, json};

use super::encrypted::{files_in, keygen, with};
use super::{
    applied, archiving, assert_refused, await_archived, await_copy, client, contents, fill_file,
    restored,
};
use crate::backups::bucket::Bucket;
use crate::backups::test_target::{TestTarget, status};
use crate::support::Random;
use crate::support::server::{Options, Server};

const LATEST: [&str; 2] = ["--at", "latest"];

#[derive(Clone, Copy, Debug)]
enum Harm {
    Emptied,
    Removed,
    Flipped,
}

const HARMS: [Harm; 3] = [Harm::Emptied, Harm::Removed, Harm::Flipped];

struct KnownState {
    timeline: String,
    entry: u64,
    /// The backups from which the archive leads to this state, each with its entry.
    backups: Vec<(String, u64)>,
    rows: Vec<String>,
}

/// A target with two timelines. The first has three backups, a load, merged archive log files and
/// two leaders.
struct WrittenTarget {
    target: TestTarget,
    folder: PathBuf,
    states: Vec<KnownState>,
}

fn write(server: &Server) -> u64 {
    server.execute(&["INSERT INTO t DEFAULT VALUES"]);
    await_archived(server)
}

/// Requests a backup, and returns its name and entry.
fn newest_backup(server: &Server) -> (String, u64) {
    let entry = applied(server);
    assert_eq!(server.post_bytes("/backups", b"").status(), 200);
    await_copy(server, entry);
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
    [".index", "timelines", "catalogue", "METADATA"].iter().any(|it| name_of(file).contains(it))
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
        let held = entries_in(name, bytes, &self.timeline);
        self.backups.iter().all(|(backup, entry)| {
            backup == name || held.iter().any(|it| it.end() > entry && *it.start() <= self.entry)
        })
    }
}

impl WrittenTarget {
    fn new(mut more: Value) -> Self {
        let target = TestTarget::new();
        if more["encrypt"] == true {
            let (public, secret) = keygen(&target, "key");
            more["encrypt"] = json!({ "recipients": [public], "identity_file": secret });
        }
        more["prove"] = json!(false);
        let config = target.config(&with(&more));
        let mut server = archiving(&config);
        let mut backups = vec![newest_backup(&server)];
        let mut states = vec![next_state(&server, &backups)];
        assert_eq!(server.post_bytes("/db/load", &server.get("/db/backup").body).status(), 200);
        backups = vec![newest_backup(&server)];
        fill_file(&server);
        states.push(next_state(&server, &backups));
        backups.push(newest_backup(&server));
        server.restart();
        states.push(next_state(&server, &backups));
        server.terminate(Signal::TERM);
        let flags = ["-auto-backup", &config, "-auto-restore", &config];
        let mut server = Options::default().flags(&flags).start();
        await_copy(&server, 0);
        write(&server);
        backups = vec![newest_backup(&server)];
        write(&server);
        states.push(next_state(&server, &backups));
        server.terminate(Signal::TERM);
        Self { folder: target.folder(), target, states }
    }

    fn latest(&self) -> &KnownState {
        self.states.last().unwrap()
    }

    fn assert_restores(&self, what: &str, may_refuse: impl Fn(&KnownState) -> bool) {
        let check = |state: &KnownState, words: &[&str]| match restored(&self.target, words) {
            Ok(rows) => assert_eq!(rows, state.rows, "{what}: {words:?}"),
            Err(why) => assert!(may_refuse(state), "{what}: {words:?}: {why:?}"),
        };
        for state in &self.states {
            let before = (state.entry + 1).to_string();
            check(state, &["--timeline", &state.timeline, "--before", &before]);
        }
        check(self.latest(), &LATEST);
    }

    /// Applies every kind of damage to each metadata file, and `count` kinds to each other file.
    fn harm_each_file(&self, count: usize) {
        let (mut random, mut files) = (Random(74), files_in(&self.folder));
        files.sort();
        for (number, file) in files.iter().enumerate() {
            let (name, whole) = (name_of(file), fs::read(file).unwrap());
            let count = if is_cache(file) { HARMS.len() } else { count };
            for harm in HARMS.iter().cycle().skip(number).take(count) {
                let (mut flipped, at) = (whole.clone(), random.place(whole.len()));
                flipped[at] ^= 1;
                match harm {
                    Harm::Emptied => fs::write(file, "").unwrap(),
                    Harm::Removed => fs::remove_file(file).unwrap(),
                    Harm::Flipped => fs::write(file, flipped).unwrap(),
                }
                self.assert_restores(&format!("{name} {harm:?} at {at}"), |it| {
                    it.needs(name, &whole)
                });
                fs::write(file, &whole).unwrap();
            }
        }
    }

    fn remove(&self, is_lost: impl Fn(&Path) -> bool) {
        for file in files_in(&self.folder).iter().filter(|file| is_lost(file)) {
            fs::remove_file(file).unwrap();
        }
    }

    fn output(&self, words: &[&str]) -> String {
        let (code, output, said) = client(&self.target, words);
        assert_eq!(code, 0, "{words:?}: {said}");
        output
    }

    /// The output of the commands that read the archive.
    fn answers(&self) -> Value {
        let from = self.target.beside("backup.json").display().to_string();
        let old = &self.states[0].timeline;
        let history = self.output(&["history", "--json", "--from", &from, "--timeline", old]);
        let last: Value = serde_json::from_str(history.lines().next().unwrap()).unwrap();
        let time = last["unix_ms"].as_i64().unwrap() - 1;
        let at = format!("@{}.{:03}", time / 1000, time % 1000);
        let rows = self.output(&["query", "--from", &from, "--at", &at, "SELECT * FROM t"]);
        fs::remove_dir_all(self.target.beside("cache")).ok();
        self.output(&["verify"]);
        let listed: Value = serde_json::from_str(&self.output(&["backups", "--json"])).unwrap();
        let all = listed["targets"][0]["histories"].as_array().unwrap().iter();
        let spans: Vec<_> = all.map(|it| [&it["name"], &it["rank"], &it["log"]]).collect();
        json!([history, rows, spans, self.output(&["history", "--from", &from])])
    }

    fn lose_all_caches(&self) {
        let answers = self.answers();
        self.remove(is_cache);
        self.assert_restores("no cache", |_| false);
        assert_eq!(self.answers(), answers);
        assert!(client(&self.target, &["verify"]).2.contains(".index is missing"));
        let config = self.target.beside("backup.json").display().to_string();
        let flags = ["-auto-backup", &config, "-auto-restore", &config];
        let server = Options::default().flags(&flags).start();
        assert_eq!(contents(&server), self.latest().rows);
        await_copy(&server, 0);
        write(&server);
        assert_eq!(restored(&self.target, &LATEST), Ok(contents(&server)));
    }
}

#[test]
fn each_file_of_a_plain_or_encrypted_target_costs_only_its_own_data() {
    for more in [json!({}), json!({ "encrypt": true })] {
        let written = WrittenTarget::new(more);
        written.harm_each_file(1);
        written.lose_all_caches();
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
        WrittenTarget::new(more).harm_each_file(HARMS.len());
    }
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn each_file_of_a_bucket_costs_only_its_own_data() {
    let bucket = Bucket::start();
    let mut written = WrittenTarget::new(json!({ "type": "s3", "sub": bucket.sub("x/b.gz") }));
    written.folder = bucket.file("x");
    written.harm_each_file(1);
    written.lose_all_caches();
}

#[test]
fn an_append_only_target_with_zstd_needs_no_list() {
    WrittenTarget::new(json!({ "append_only": true, "compress": "zstd" })).lose_all_caches();
}

#[test]
fn a_timeline_whose_backups_have_no_label_does_not_lose_to_an_older_one() {
    let written = WrittenTarget::new(json!({ "compress": "none" }));
    written.remove(|file| is_cache(file) && name_of(file).contains(&written.latest().timeline));
    written.remove(|file| file.ends_with("timelines"));
    written.assert_restores("only the catalogue", |_| false);
    written.remove(|file| name_of(file).contains("catalogue"));
    assert_refused(restored(&written.target, &LATEST), 7, &["--newest-copy"]);
    restored(&written.target, &["--newest-copy"]).unwrap();
}

#[test]
fn a_timeline_without_its_index_can_be_removed() {
    let written = WrittenTarget::new(json!({}));
    let old = &written.states[0].timeline;
    written.remove(|file| is_cache(file) && name_of(file).contains(old));
    written.output(&["prune", "--timeline", old]);
    let suffix = old.rsplit('-').next().unwrap();
    assert!(files_in(&written.folder).iter().all(|file| !name_of(file).contains(suffix)));
    written.assert_restores("pruned", |state| state.timeline == *old);
    assert_refused(
        restored(&written.target, &["--at", "latest", "--timeline", old]),
        2,
        &["has no timeline"],
    );
}
