//! Tests configurations with several targets, append-only targets and heartbeat URLs, and checks
//! how many files and uploads the archive needs.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;

use quorlite::recovery::backup::Stop;
use quorlite::recovery::restore::{ArchiveSet, Moment, TargetLocation, TimelineOptions};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::encrypted::{archive_fields_with, files_in, keygen};
use super::{
    applied_index, archive_fields, assert_refused, await_archived, await_backup_at,
    backend_commands, client, contents, log_files, restored, restored_after, start_archiving,
};
use crate::backups::s3::backend_config;
use crate::backups::test_target::{TestTarget, WAIT_MAX, status};
use crate::support::eventually;
use crate::support::server::{Options, Server};

fn json_in(path: &str) -> Value {
    serde_json::from_slice(&fs::read(path).expect("it is there")).expect("it is JSON")
}

/// Combines two configuration files into a list, which replaces the configuration file of `home`.
/// Returns the path of that file.
fn combine_configs(home: &TestTarget, configs: [String; 2]) -> String {
    let path = home.sibling("backup.json");
    fs::write(&path, json!(configs.map(|config| json_in(&config))).to_string())
        .expect("it is written");
    path.display().to_string()
}

fn await_target(server: &Server, label: &str) {
    let entry = applied_index(server);
    eventually("the target has everything", WAIT_MAX, || {
        let log = status(server)["targets"][label]["log"].take();
        let has_all = log["last_entry"].as_u64() >= Some(entry) && log["last_copy_entry"].is_u64();
        (has_all && log["alarm"].is_null()).then_some(())
    });
}

/// Writes a row and waits until it is archived, so that it gets a separate log file. Returns its
/// entry.
fn write(server: &Server) -> u64 {
    server.execute(&["INSERT INTO t DEFAULT VALUES"]);
    await_archived(server)
}

#[test]
fn an_entry_is_sent_twice_at_most_and_the_files_stay_few() {
    let target = TestTarget::new();
    let mut sub = backend_commands(&target);
    let counting = sub["command"].as_str().unwrap().replace("cat >", "echo $f >> ../sent && cat >");
    (sub["command"], sub["name"]) = (json!(counting), json!("b"));
    let server =
        start_archiving(&target.exec_config(&sub, &archive_fields_with(&json!({ "log": "10ms" }))));
    let states: Vec<_> = (0..140).map(|_| (write(&server), contents(&server))).collect();
    let sent = fs::read_to_string(target.sibling("sent")).unwrap();
    let mut sent: Vec<&str> = sent.lines().filter(|name| name.starts_with("b.log.0000")).collect();
    let (count, merged) = (sent.len(), sent.iter().filter(|name| name.contains("-m-")).count());
    sent.sort_unstable();
    sent.dedup();
    assert_eq!((sent.len(), merged), (count, 2), "no file is replaced");
    let left = target.names().iter().filter(|name| name.starts_with("b.log.0000")).count();
    assert_eq!(left, count - 128);
    for (entry, state) in states.into_iter().step_by(31) {
        assert_eq!(restored_after(&target, entry), Ok(state));
    }
}

#[test]
fn a_reader_finds_log_files_that_were_merged_after_it_began() {
    let target = TestTarget::new();
    let config = target.config(&archive_fields_with(&json!({ "log": "10ms" })));
    let server = start_archiving(&config);
    let (entry, state) = (write(&server), contents(&server));
    let sub = json!({ "dir": target.dir(), "name": "b.gz" });
    let locations = [TargetLocation::new(backend_config("file", sub))];
    let archives =
        ArchiveSet::open(&locations, TimelineOptions::default(), &Stop::default(), &mut drop);
    let archive = archives.unwrap().pick(Moment::Latest, &mut drop).unwrap();
    let log_file = log_files(&target).pop().unwrap();
    while log_file.exists() {
        write(&server);
    }
    fs::create_dir(target.sibling("scratch")).unwrap();
    let built = archive.build(entry, &target.sibling("scratch"), &mut drop).unwrap();
    assert_eq!(crate::support::database::contents(&built), state);
}

#[test]
fn an_unavailable_target_blocks_neither_the_other_target_nor_a_restore() {
    let (usb, vault) = (TestTarget::new(), TestTarget::new());
    let (public, key) = keygen(&usb, "key");
    let secret =
        archive_fields_with(&json!({ "label": "vault", "encrypt": { "recipients": [public] } }));
    let config = combine_configs(
        &usb,
        [usb.config(&archive_fields_with(&json!({ "label": "usb" }))), vault.config(&secret)],
    );
    let server = start_archiving(&config);
    ["usb", "vault"].iter().for_each(|label| await_target(&server, label));
    fs::rename(usb.dir(), usb.sibling("away")).unwrap();
    // A load compacts the Raft log, whose entries the first target still needs.
    server.execute(&["INSERT INTO t DEFAULT VALUES"]);
    let (missed, missed_state) = (applied_index(&server), contents(&server));
    assert_eq!(server.post_bytes("/db/load", &server.get("/db/backup").body).status(), 200);
    server.execute(&["INSERT INTO t DEFAULT VALUES"]);
    eventually("a copy after the load", WAIT_MAX, || {
        let log = status(&server)["targets"]["vault"]["log"].take();
        (log["last_copy_entry"].as_u64() > Some(missed)).then_some(())
    });
    await_target(&server, "vault");
    eventually("an alarm", WAIT_MAX, || status(&server)["alarm"].as_str().map(drop));
    let probe = |more: &str| server.get(&format!("/readyz?backup_max_age=1h{more}"));
    assert!(probe("").text().contains("target usb"));
    let statuses =
        ["", "&backup_target=vault", "&backup_target=no"].map(|query| probe(query).status());
    assert_eq!(statuses, [503, 200, 503]);
    let metrics = server.get("/metrics").text();
    assert!(
        metrics.contains("alarm{target=\"usb\"} 1")
            && metrics.contains("alarm{target=\"vault\"} 0")
    );
    let latest = ["--at", "latest", "--identity", &key, "--skip-target=usb"];
    assert_refused(restored(&usb, &latest[..4]), 3, &["--skip-target=usb"]);
    assert_eq!(restored(&usb, &latest), Ok(contents(&server)));
    let (code, stdout, stderr) = client(&usb, &["verify", "--identity", &key]);
    assert!(
        code == 3 && stdout.contains("target vault") && stderr.contains("target usb"),
        "{stderr}"
    );

    fs::rename(usb.sibling("away"), usb.dir()).unwrap();
    await_target(&server, "usb");
    let (before, file) = ((missed + 1).to_string(), usb.sibling("out.db").display().to_string());
    let (code, _, stderr) = client(&usb, &["restore", "--before", &before, "-o", &file]);
    assert!(code == 0 && stderr.contains(&usb.dir().display().to_string()), "{stderr}");
    // If all backups at one target are damaged, the restore uses the other target.
    for name in usb.backups().iter().filter(|name| name.ends_with("_b.gz")) {
        fs::write(usb.dir().join(name), "damaged").unwrap();
    }
    assert_eq!(restored(&usb, &["--before", &before, "--identity", &key]), Ok(missed_state));
}

#[test]
fn a_stale_target_does_not_stand_in_for_a_later_one_that_is_damaged() {
    let (stale, later) = (TestTarget::new(), TestTarget::new());
    let config =
        combine_configs(&stale, [stale.config(&archive_fields()), later.config(&archive_fields())]);
    let mut server = start_archiving(&config);
    ["1", "2"].iter().for_each(|label| await_target(&server, label));
    fs::rename(stale.dir(), stale.sibling("away")).unwrap();
    for _ in 0..4 {
        // Entries within one millisecond would have the same timestamp.
        std::thread::sleep(std::time::Duration::from_millis(2));
        server.execute(&["INSERT INTO t DEFAULT VALUES"]);
        await_target(&server, "2");
    }
    server.kill9();
    fs::rename(stale.sibling("away"), stale.dir()).unwrap();
    fs::write(log_files(&later).iter().nth_back(1).unwrap(), "damaged").unwrap();
    assert_refused(
        restored(&stale, &["--at", "latest"]),
        7,
        &["last restorable state", "--timeline="],
    );
}

#[test]
fn a_new_node_restores_the_newest_intact_backup_of_all_targets() {
    let (slow, quick) = (TestTarget::new(), TestTarget::new());
    let each = json!({ "timestamp": true });
    let config = combine_configs(&slow, [slow.config(&each), quick.config(&each)]);
    let mut server = Options::default().flags(&["-auto-backup", &config]).start();
    let await_copied = |server: &Server, label: &str| {
        let entry = applied_index(server).to_string();
        let has_backup = || (status(server)["targets"][label]["last_index"] == entry).then_some(());
        eventually("a copy", WAIT_MAX, has_backup);
    };
    server.execute(&["CREATE TABLE t (v)"]);
    ["1", "2"].iter().for_each(|label| await_copied(&server, label));
    let old = contents(&server);
    fs::rename(slow.dir(), slow.sibling("away")).unwrap();
    server.execute(&["INSERT INTO t VALUES(1)"]);
    await_copied(&server, "2");
    let new = contents(&server);
    server.terminate(Signal::TERM);
    fs::rename(slow.sibling("away"), slow.dir()).unwrap();
    let source = |target: &TestTarget| json!({ "type": "file", "sub": { "dir": target.dir(), "name": "b.gz" } });
    let file = slow.sibling("restore.json").display().to_string();
    fs::write(&file, json!([source(&slow), source(&quick)]).to_string()).unwrap();
    let fresh = Options::default().flags(&["-auto-restore", &file]).start();
    assert_eq!(contents(&fresh), new);
    assert!(fresh.log().contains(&format!("fetched from {}", quick.dir().display())));
    let host = fresh.http().to_string();
    fresh.execute(&["DELETE FROM t"]);
    assert_eq!(client(&slow, &["restore", "--newest-copy", "--yes", "-H", &host]).0, 0);
    assert_eq!((contents(&fresh), restored(&slow, &["--newest-copy"])), (new.clone(), Ok(new)));
    fs::rename(quick.dir(), quick.sibling("away")).unwrap();
    let mut refused = Options::default().flags(&["-auto-restore", &file]).build();
    assert!(!refused.start_or_exit() && refused.log().contains("target 2 was not read"));
    fs::rename(quick.sibling("away"), quick.dir()).unwrap();
    quick.backups().iter().for_each(|name| fs::write(quick.dir().join(name), "bad").unwrap());
    assert_eq!(contents(&Options::default().flags(&["-auto-restore", &file]).start()), old);
}

#[test]
fn the_latest_state_is_never_older_than_a_backup_at_another_target() {
    let (logged, copied) = (TestTarget::new(), TestTarget::new());
    let config =
        combine_configs(&logged, [logged.config(&archive_fields()), copied.config(&json!({}))]);
    let mut server = start_archiving(&config);
    await_target(&server, "1");
    eventually("a first copy", WAIT_MAX, || {
        let index = status(&server)["targets"]["2"]["last_index"].take();
        (index.as_str()?.parse::<u64>().ok()? > 0).then_some(())
    });
    assert_eq!(restored(&logged, &["--at", "latest"]), Ok(contents(&server)));
    fs::rename(logged.dir(), logged.sibling("away")).unwrap();
    server.execute(&["INSERT INTO t DEFAULT VALUES"]);
    let (entry, state) = (applied_index(&server).to_string(), contents(&server));
    let has_backup = || (status(&server)["targets"]["2"]["last_index"] == entry).then_some(());
    eventually("a copy", WAIT_MAX, has_backup);
    server.kill9();
    fs::rename(logged.sibling("away"), logged.dir()).unwrap();
    assert_refused(restored(&logged, &["--at", "latest"]), 2, &["--newest-copy"]);
    assert_eq!(restored(&logged, &["--newest-copy"]), Ok(state));
}

#[test]
fn no_reading_command_runs_the_upload_command() {
    let target = TestTarget::new();
    fs::write(target.sibling("copy"), "precious").unwrap();
    let sub = json!({ "command": format!("dd of={}", target.sibling("copy").display()) });
    target.exec_config(&sub, &json!({ "append_only": true }));
    for words in [&["verify"][..], &["prune"], &["restore", "--newest-copy", "--yes"]] {
        let (code, _, stderr) = client(&target, words);
        assert!(code == 2 && stderr.contains("\"fetch\""), "{stderr}");
    }
    assert_eq!(fs::read(target.sibling("copy")).unwrap(), b"precious");
}

#[test]
fn two_command_targets_apply_their_retention_separately() {
    let targets = [TestTarget::new(), TestTarget::new()];
    let config = |target: &TestTarget, keep| {
        target.exec_config(&backend_commands(target), &json!({ "timestamp": true, "keep": keep }))
    };
    let config = combine_configs(&targets[0], [config(&targets[0], 2), config(&targets[1], 3)]);
    let mut server = Options::default().flags(&["-auto-backup", &config]).start();
    for _ in 0..5 {
        server.execute(&["CREATE TABLE IF NOT EXISTS t (v)", "INSERT INTO t VALUES(random())"]);
        let entry = applied_index(&server).to_string();
        eventually("both copies", WAIT_MAX, || {
            let all = status(&server)["targets"].take();
            let is_done =
                |target: &Value| target["last_index"] == entry && target["running_since"].is_null();
            (is_done(&all["1"]) && is_done(&all["2"])).then_some(())
        });
        server.restart();
    }
    assert_eq!(targets.map(|target| target.backups().len()), [2, 3]);
}

#[test]
fn an_append_only_target_only_grows_until_it_is_pruned() {
    let target = TestTarget::new();
    let mut server = start_archiving(&target.config(&archive_fields()));
    write(&server);
    target.config(&archive_fields_with(
        &json!({ "append_only": true, "keep": 2, "interval": "150ms" }),
    ));
    server.restart();
    let (mut seen, mut states) = (BTreeMap::new(), Vec::new());
    for round in 0..5 {
        states.push((write(&server), contents(&server)));
        await_backup_at(&server, states[round].0);
        server.terminate(Signal::TERM);
        let files = files_in(&target.dir()).into_iter();
        let now: BTreeMap<_, _> =
            files.map(|path| (path.clone(), fs::read(path).unwrap())).collect();
        assert!(
            seen.iter().all(|(path, bytes)| now.get(path) == Some(bytes)),
            "a file has changed"
        );
        seen = now;
        server.start();
    }
    assert_eq!(restored_after(&target, states[0].0), Ok(states[0].1.clone()));
    let copies = || target.backups().iter().filter(|name| name.ends_with("_b.gz")).count();
    for words in [&["prune", "--dry-run"][..], &["prune", "--delay", "24h"]] {
        assert_eq!(client(&target, words).0, 0);
        assert!(seen.keys().all(|path| path.exists()), "{words:?}");
    }
    let (code, stdout, stderr) = client(&target, &["prune"]);
    assert_eq!((code, copies()), (0, 2), "{stdout}{stderr}");
    assert!(!target.dir().join("b.gz.catalogue.json").exists());
    assert_eq!(
        client(&target, &["history", "--from", &target.sibling("backup.json").to_string_lossy()]).0,
        0
    );
    assert!(files_in(&target.dir()).len() < seen.len() * 2 / 3);
    eventually("the leader misses them", WAIT_MAX, || (status(&server)["kept"] == 2).then_some(()));
    states.push((write(&server), contents(&server)));
    for (entry, state) in states.split_off(3) {
        assert_eq!(restored_after(&target, entry), Ok(state));
    }
    assert_eq!(restored_after(&target, states[0].0).unwrap_err().0, 2);
    assert_eq!(client(&target, &["verify"]).0, 0);
    assert_eq!(server.get("/readyz?backup_max_age=1h").status(), 200);
}

#[test]
fn the_heartbeat_follows_good_backups_only() {
    let (target, monitor) = (TestTarget::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    let url = format!("http://{}/ping/token", monitor.local_addr().unwrap());
    let sub = json!({ "command": format!("cat > /dev/null; [ -e {} ]", target.sibling("works").display()) });
    let config = target.exec_config(&sub, &json!({ "heartbeat": url }));
    let server = Options::default().flags(&["-auto-backup", &config]).start();
    server.execute(&["CREATE TABLE t (v)"]);
    eventually("failures", WAIT_MAX, || {
        (status(&server)["failures"].as_u64() > Some(2)).then_some(())
    });
    monitor.set_nonblocking(true).unwrap();
    assert!(monitor.accept().is_err());
    fs::write(target.sibling("works"), "").unwrap();
    let (mut call, _) = eventually("a call", WAIT_MAX, || monitor.accept().ok());
    let first = BufReader::new(&call).lines().next().unwrap().unwrap();
    assert_eq!(first, "GET /ping/token HTTP/1.1");
    call.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").unwrap();
    assert!(!(status(&server).to_string() + &server.log()).contains("token"));
}

#[test]
fn a_label_may_be_any_line_of_text() {
    let (usb, other) = (TestTarget::new(), TestTarget::new());
    let label = "K\u{fc}che / \"USB\"";
    let config = combine_configs(
        &usb,
        [
            usb.config(&archive_fields_with(&json!({ "label": label }))),
            other.config(&archive_fields()),
        ],
    );
    let server = start_archiving(&config);
    await_target(&server, label);
    let probe = "/readyz?backup_max_age=1h&backup_target=K%C3%BCche+%2F+%22USB%22";
    eventually("it is recent", WAIT_MAX, || (server.get(probe).status() == 200).then_some(()));
    let metrics = server.get("/metrics").text();
    assert!(metrics.contains("alarm{target=\"K\u{fc}che / \\\"USB\\\"\"} 0"), "{metrics}");
    let (_, stdout, stderr) = client(&usb, &["verify"]);
    assert!(stdout.contains(&format!("target {label}: ")), "{stdout}{stderr}");
}
