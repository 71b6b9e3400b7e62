//! Tests the leader's daily check of the files at a target. A lost or changed file must raise an
//! alarm and cause a new backup.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::{Path, PathBuf};

use rustix::process::Signal;
use serde_json::{Value, json};

use super::encrypted::{files_in, keygen};
use super::{
    archive_fields, assert_refused, await_archive_status, await_archived, await_backup_at,
    backend_commands, contents, fill_log_file, log_files, restored, start_archiving,
};
use crate::backups::bucket::{self, Bucket};
use crate::backups::test_target::{TestTarget, WAIT_MAX, status};
use crate::support::eventually;
use crate::support::faults::{Fault, Faults};
use crate::support::server::{Options, Server};

const PROBE: &str = "/readyz?backup_max_age=26h";

/// This change is too large for an entry, so it gets a file of its own.
const LARGE: [&str; 2] =
    ["INSERT INTO t VALUES(0, printf('%.*c', 12000000, 'x'))", "DELETE FROM t"];

/// An archiving server that has no backup schedule, and whose wall clock the test can move.
struct Site {
    server: Server,
    faults: Faults,
    days: i32,
}

impl Site {
    fn start(target: &TestTarget, more: Value) -> Self {
        Self::start_after(None, target, more)
    }

    /// Like `start`, but first runs `sql`, so that the first backup contains its writes.
    fn start_after(sql: Option<&str>, target: &TestTarget, mut more: Value) -> Self {
        (more["log"], more["timestamp"]) = (json!("50ms"), json!(true));
        (more["keep"], more["interval"]) = (json!("30d"), Value::Null);
        let (faults, flags) = (Faults::prepare(), ["-auto-backup", &target.config(&more)]);
        let mut server = Options::default().environment(faults.environment("a")).build();
        if let Some(sql) = sql {
            server.start();
            server.execute(&[sql]);
            server.terminate(Signal::TERM);
        }
        server.change_flags(&flags);
        server.start();
        await_backup_at(&server, 0);
        server.execute(&["CREATE TABLE t (id INTEGER PRIMARY KEY, v DEFAULT (random()))"]);
        await_archived(&server);
        Self { server, faults, days: 0 }
    }

    /// Stops the server, runs `meanwhile`, and starts the server again a day later. Returns the
    /// archive's status after the daily check.
    fn next_day(&mut self, meanwhile: impl FnOnce()) -> Value {
        let checked = status(&self.server)["log"]["checked"].take();
        self.server.terminate(Signal::TERM);
        meanwhile();
        self.days += 1;
        self.faults.begin("a", Fault::Clock(self.days * 86_400));
        self.server.start();
        await_archive_status(&self.server, "a check", |log| {
            log["checked"].as_str() > checked.as_str()
        })
    }
}

fn await_probe(server: &Server, status: u16) {
    eventually("the probe", WAIT_MAX, || (server.get(PROBE).status() == status).then_some(()));
}

/// Whether `/backups` lists `entry` as restorable.
fn is_listed_as_restorable(server: &Server, entry: u64) -> bool {
    let spans = server.get("/backups").json()["targets"][0]["histories"][0]["log"].take();
    let entries = |span: &Value| span["first_entry"].as_u64()..=span["last_entry"].as_u64();
    spans.as_array().unwrap().iter().any(|span| entries(span).contains(&Some(entry)))
}

fn flip(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    bytes[100] ^= 1;
    fs::write(path, bytes).unwrap();
}

fn file_with(dir: &Path, part: &str) -> PathBuf {
    files_in(dir).into_iter().find(|path| path.to_string_lossy().contains(part)).expect(part)
}

#[test]
fn each_kind_of_changed_file_is_detected_without_a_key_on_a_host_that_is_off_at_night() {
    for kind in ["log", "body", "backup"] {
        let target = TestTarget::new();
        let (public, key) = keygen(&target, "key");
        let mut site = Site::start(&target, json!({ "encrypt": { "recipients": [public] } }));
        let first = fill_log_file(&site.server);
        if kind == "body" {
            site.server.execute(&LARGE[..1]);
            site.server.execute(&LARGE[1..]);
        }
        let entry = fill_log_file(&site.server);
        let timeline = status(&site.server)["log"]["timeline"].take();
        let file = match kind {
            "log" => log_files(&target).remove(0),
            "body" => {
                file_with(&target.dir(), &format!("{}.{}", timeline.as_str().unwrap(), first + 1))
            }
            _ => file_with(&target.dir(), "_b.gz"),
        };
        let modified = fs::metadata(&file).unwrap().modified().unwrap();
        let log = site.next_day(|| {
            flip(&file);
            fs::File::open(&file).unwrap().set_modified(modified).unwrap();
        });
        let (server, alarm) = (&mut site.server, log["alarm"].as_str().expect(kind));
        let name = file.file_name().unwrap().to_str().unwrap();
        assert!(alarm.contains(name) && alarm.contains("the states from entry"), "{alarm}");
        await_backup_at(server, entry);
        assert!(!is_listed_as_restorable(server, entry - 1), "{kind}");
        assert_eq!(
            server.post_bytes("/backups/sync", b"").json()["targets"][0]["result"],
            "synced"
        );
        server.restart();
        await_archive_status(server, "the alarm stays", |log| {
            log["alarm"].to_string().contains(name)
        });
        assert_eq!(server.get(PROBE).status(), 503);
        assert_eq!(
            restored(&target, &["--at", "latest", "--identity", &key]),
            Ok(contents(server))
        );

        let log = site.next_day(|| ());
        assert!(log["alarm"].is_null() && log["lost"].to_string().contains(name), "{log}");
        await_probe(&site.server, 200);
        assert_eq!(status(&site.server)["sequence"], 2, "one loss causes one backup");
    }
}

#[test]
fn a_command_backend_detects_the_loss_and_return_of_the_last_file() {
    let target = TestTarget::new();
    let mut sub = backend_commands(&target);
    sub["list"] = json!(format!("ls {}", target.dir().display()));
    let site = Site::start(&target, json!({ "type": "exec", "sub": sub }));
    let server = &site.server;
    for _ in 0..2 {
        server.execute(&["INSERT INTO t DEFAULT VALUES"]);
        await_archived(server);
    }
    let is_log = |path: &PathBuf| path.to_string_lossy().contains(".log.0000000000");
    let last = files_in(&target.dir()).into_iter().filter(is_log).max().unwrap();
    fs::rename(&last, target.sibling("away")).unwrap();
    server.post_bytes("/backups", b"");
    let log = status(server)["log"].take();
    assert_eq!(log["lost"][0]["last_entry"], log["last_entry"], "{log}");
    fs::rename(target.sibling("away"), &last).unwrap();
    server.post_bytes("/backups", b"");
    assert_eq!(status(server)["log"]["lost"], json!([]));
}

#[test]
fn the_new_backup_gives_the_latest_state_after_the_last_files_are_lost() {
    let target = TestTarget::new();
    let site = Site::start(&target, json!({}));
    fill_log_file(&site.server);
    fill_log_file(&site.server);
    for file in log_files(&target) {
        fs::remove_file(file).unwrap();
    }
    assert!(site.server.post_bytes("/backups", b"").text().contains("has lost a file"));
    assert_eq!(restored(&target, &["--at", "latest"]), Ok(contents(&site.server)));
}

fn write_log_files(server: &Server) {
    for _ in 0..5 {
        server.execute(&["INSERT INTO t DEFAULT VALUES"]);
        await_archived(server);
    }
}

fn sync(server: &Server) {
    let answer = server.post_bytes("/backups/sync", b"");
    assert_eq!(answer.status(), 200, "{}", answer.text());
}

#[test]
fn the_loss_of_the_last_files_is_refused_after_a_sync_or_a_stop() {
    for is_synced in [true, false] {
        let target = TestTarget::new();
        let mut server = start_archiving(&target.config(&archive_fields()));
        write_log_files(&server);
        if is_synced {
            sync(&server);
        } else {
            server.terminate(Signal::TERM);
        }
        log_files(&target).iter().rev().take(3).for_each(|path| fs::remove_file(path).unwrap());
        assert_refused(restored(&target, &["--at", "latest"]), 7, &["is missing", "--before"]);
    }
}

#[test]
fn a_sync_makes_up_for_lost_log_files() {
    let target = TestTarget::new();
    let server = start_archiving(&target.config(&archive_fields()));
    for intact in [0, 1] {
        write_log_files(&server);
        for file in log_files(&target).iter().rev().skip(intact).take(3) {
            fs::remove_file(file).unwrap();
        }
        sync(&server);
        assert_eq!(restored(&target, &["--at", "latest"]), Ok(contents(&server)));
        assert!(status(&server)["log"]["alarm"].is_string());
        server.post_bytes("/backups", b"");
    }
}

/// Starts a new node that is restored from the target and then backs up to it.
fn successor(target: &TestTarget, keep: &str) -> Server {
    let url = format!("file://{}/b.gz?min_free=0&keep={keep}", target.dir().display());
    let server = Options::default().flags(&["-auto-backup", &url, "-auto-restore", &url]).start();
    await_backup_at(&server, 0);
    sync(&server);
    server
}

#[test]
fn a_loss_among_the_files_of_a_replaced_host_raises_the_alarm() {
    let target = TestTarget::new();
    let mut site = Site::start(&target, json!({}));
    write_log_files(&site.server);
    site.server.terminate(Signal::TERM);
    let mut files: Vec<_> = log_files(&target).into_iter().rev().take(2).collect();
    files.push(file_with(&target.dir(), "_b.gz"));
    let server = successor(&target, "30d");
    let check = || {
        server.post_bytes("/backups", b"");
        status(&server)["log"].take()
    };
    for file in files {
        assert_eq!(check()["lost"], json!([]));
        fs::rename(&file, target.sibling("away")).unwrap();
        let (log, name) = (check(), file.file_name().unwrap().to_str().unwrap());
        assert!(log["alarm"].to_string().contains(name), "{name}: {log}");
        assert_eq!(server.get(PROBE).status(), 503);
        let log = check();
        assert!(log["alarm"].is_null() && log["lost"].to_string().contains(name), "{log}");
        fs::rename(target.sibling("away"), &file).unwrap();
    }
}

#[test]
fn a_drill_with_short_retention_keeps_the_files_of_an_idle_cluster() {
    let target = TestTarget::new();
    let _production = Site::start(&target, json!({}));
    let mut files = log_files(&target);
    files.push(file_with(&target.dir(), "_b.gz"));
    let _drill = successor(&target, "1s");
    eventually("the drill outlasts its span", WAIT_MAX, || {
        let text = fs::read(target.dir().join("b.gz.catalogue.json")).ok()?;
        let all = serde_json::from_slice::<Value>(&text).ok()?["copies"].take();
        all.as_array()?.iter().all(|backup| backup["age"]["ms"].as_i64() > Some(4000)).then_some(())
    });
    assert!(files.iter().all(|file| file.exists()));
}

#[test]
fn a_lost_index_is_stored_again_or_loses_no_point_in_time() {
    let target = TestTarget::new();
    let mut site = Site::start(&target, json!({}));
    let (entry, index) = (fill_log_file(&site.server), file_with(&target.dir(), ".index"));
    fs::remove_file(&index).unwrap();
    fill_log_file(&site.server);
    assert!(index.exists() && is_listed_as_restorable(&site.server, entry));

    let expected = super::restored_after(&target, entry).unwrap();
    let log = site.next_day(|| fs::remove_file(&index).unwrap());
    assert_eq!(log["lost"], json!([]));
    let (timeline, next) = (index.file_stem().unwrap().to_str().unwrap(), (entry + 1).to_string());
    assert_eq!(restored(&target, &["--timeline", timeline, "--before", &next]), Ok(expected));
    site.server.post_bytes("/backups", b"");
    await_probe(&site.server, 200);
}

#[test]
fn monitoring_relies_on_the_checked_archive_between_full_backups() {
    let (target, monitor) = (TestTarget::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    let url = format!("http://{}/", monitor.local_addr().unwrap());
    monitor.set_nonblocking(true).unwrap();
    // The database must be large, because a small one gets a full backup every day.
    let large = "CREATE TABLE large AS SELECT randomblob(5100000)";
    let mut site = Site::start_after(Some(large), &target, json!({ "heartbeat": url }));
    for _ in 0..3 {
        let (mut call, _) = eventually("a call", WAIT_MAX, || monitor.accept().ok());
        BufReader::new(&call).lines().next();
        call.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").unwrap();
        site.server.execute(&["INSERT INTO t DEFAULT VALUES"]);
        assert_eq!(site.next_day(|| ())["lost"], json!([]));
        await_probe(&site.server, 200);
    }
    assert_eq!(status(&site.server)["sequence"], 1);
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn a_bucket_is_checked_without_downloads_also_by_the_next_leader() {
    for is_append_only in [false, true] {
        let (target, bucket) = (TestTarget::new(), Bucket::start());
        let sub = bucket.sub("b.gz");
        let more =
            json!({ "type": "s3", "sub": sub, "append_only": is_append_only, "prove": false });
        let site = Site::start(&target, more);
        let (config, join) = (target.sibling("backup.json"), site.server.raft().to_string());
        let flags = ["-node-id", "2", "-join", &join, "-auto-backup", config.to_str().unwrap()];
        let second = Options::default().flags(&flags).start();
        for _ in 0..3 {
            fill_log_file(&site.server);
        }
        let entry = await_archived(&site.server);
        await_archive_status(&second, "the receipts", |log| {
            log["last_entry"].as_u64() >= Some(entry)
        });
        eventually("the second node leads", WAIT_MAX, || {
            site.server.post("/leader", &json!({ "id": "2" }));
            (second.get("/status").json()["store"]["raft"]["state"] == "Leader").then_some(())
        });
        await_backup_at(&second, 0);
        await_archived(&second);
        let downloads =
            || ["b.gz.log/0000", "_b.gz"].map(|part| bucket.proxy.count(&["GET", part]));
        let before = downloads();
        // S3 rejects requests from a wrong clock, so request the check instead of moving the clock.
        second.post_bytes("/backups", b"");
        let log = await_archive_status(&second, "a check", |log| log["checked"].is_string());
        assert_eq!((downloads(), &log["lost"]), (before, &json!([])));
        assert_eq!(bucket.proxy.count(&["GET /copies/b.gz.log/", "-m-00000000"]), 0);

        await_probe(&second, 200);
        let denied = bucket::Fault::Answer(403, bucket::error("AccessDenied", "x"));
        bucket.proxy.inject(&["HEAD", "_b.gz"], u32::MAX, denied);
        await_probe(&second, 503);
        bucket.proxy.clear_faults();
        await_probe(&second, 200);

        flip(&file_with(&bucket.file("b.gz.log"), "-m-00000001"));
        second.post_bytes("/backups", b"");
        await_archive_status(&second, "the alarm", |log| {
            log["alarm"].to_string().contains("-m-00000001")
        });
    }
}
