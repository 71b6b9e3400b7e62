//! Tests of the findings (problems and notes) of `doctor`: faults injected under a running node,
//! and `--accept`. Also tests that the server's log records who changed a user or a setting.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;
use serde_json::{Value, json};

use super::doctor::{WAIT_MAX, await_no_problems, run, run_until_ok};
use crate::backups::gcs::Mock;
use crate::support::disk::Disk;
use crate::support::eventually;
use crate::support::server::{Options, Server};
use crate::tls::certificates::Authority;

/// Returns the finding of this `kind` from a `list` of `/doctor`, such as `problems` or `notes`.
fn find(node: &Server, list: &str, kind: &str) -> Option<Value> {
    let verdict = node.get("/doctor").json();
    verdict[list]
        .as_array()
        .expect("a list")
        .iter()
        .find(|finding| finding["kind"] == kind)
        .cloned()
}

/// Waits for a finding. Returns its id, and the part of its fix after the last colon, which is
/// usually a command.
fn await_finding(node: &Server, list: &str, kind: &str) -> [String; 2] {
    let finding = eventually(kind, WAIT_MAX, || find(node, list, kind));
    ["id", "fix"].map(|key| {
        finding[key].as_str().expect("a text").rsplit(": ").next().expect("a text").to_owned()
    })
}

fn shell(node: &Server, line: &str) {
    let ran = Command::new("sh")
        .args(["-c", line])
        .current_dir(node.temp_dir())
        .output()
        .expect("sh runs");
    assert!(ran.status.success(), "{line}: {ran:?}");
}

fn with_backups(options: Options) -> Server {
    let node = options.start();
    node.execute(&["CREATE TABLE t (a)"]);
    run_until_ok(
        &node,
        &format!("backups add file://{}?same_disk=true", node.temp_dir().join("nas").display()),
    );
    node
}

fn start_joined(first: &Server, id: &str) -> Server {
    Options::default().flags(&["-node-id", id, "-join", &first.raft().to_string()]).start()
}

fn assert_other_probes_pass(node: &Server) {
    let reply = node.get("/readyz?backup_max_age=1h");
    assert_eq!(reply.status(), 200, "{}", reply.text());
}

#[test]
fn two_accepted_voters_do_not_hide_a_third_that_dies() {
    let mut first = with_backups(Options::default());
    let second = start_joined(&first, "2");
    let [id, _] = await_finding(&second, "problems", "few-voters");
    let accept = format!("doctor --accept {id}");
    assert!(run(&first, &["doctor", "-q"]).stdout.contains(&accept));
    run_until_ok(&second, &accept);
    await_no_problems(&first);
    run_until_ok(&second, &format!("doctor --unaccept {id}"));
    assert_eq!(await_finding(&first, "problems", "few-voters")[0], id);
    run_until_ok(&second, &accept);
    run_until_ok(&first, "snapshot");
    first.restart();
    await_no_problems(&first);
    await_no_problems(&second);
    assert!(run(&first, &["doctor"]).stdout.contains(&format!("  id: {id}\n")));

    let mut third = start_joined(&first, "3");
    await_no_problems(&third);
    assert!(run(&first, &["doctor"]).stdout.contains("(not found now)"));
    third.kill9();
    await_finding(&first, "problems", "voter-missing");
    run_until_ok(&first, "remove 3");
    assert_ne!(await_finding(&first, "problems", "few-voters")[0], id);
}

#[test]
fn a_finding_that_prevents_a_restore_cannot_be_accepted() {
    let node = with_backups(Options::default());
    fs::remove_dir_all(node.temp_dir().join("nas")).unwrap();
    let [id, _] = await_finding(&node, "problems", "backup-in-doubt");
    for (option, id, words) in [
        ("--accept", id.as_str(), "cannot be accepted"),
        ("--accept", "few-voters", "no finding has that id"),
        ("--unaccept", id.as_str(), "no accepted finding"),
    ] {
        let output = run(&node, &["doctor", option, id]);
        assert!(output.status == Some(1) && output.stderr.contains(words), "{output:?}");
    }
    assert_eq!(run(&node, &["doctor"]).status, Some(4));
}

#[test]
fn the_lack_of_a_backup_target_can_be_accepted() {
    let node = Server::fresh();
    let [id, _] = await_finding(&node, "problems", "no-backups");
    assert_eq!(run(&node, &["doctor"]).status, Some(4));
    let metrics = node.get("/metrics").text();
    assert!(metrics.contains("quorlite_findings{kind=\"no-backups\",level=\"problem\"} 1\n"));
    assert!(metrics.contains("\nquorlite_problems 1\n"), "{metrics}");
    run_until_ok(&node, &format!("doctor --accept {id}"));
    await_no_problems(&node);
    assert_eq!(run(&node, &["backups", "sync"]).status, Some(1));
    assert_eq!(node.get("/readyz?backup_max_age=26h").status(), 503);
}

/// Acceptances are stored by id, so an id that changed would cancel them during an upgrade.
#[test]
fn findings_keep_the_ids_of_release_0_6_0() {
    let mut node = Options::default().flags(&["-node-id=1", "-tx-idle-timeout=1m"]).start();
    assert_eq!(await_finding(&node, "problems", "no-backups")[0], "no-backups-1a7b6605");

    let dir = node.temp_dir().join("nas");
    run_until_ok(&node, &format!("backups add file://{}?same_disk=true", dir.display()));
    run_until_ok(&node, "settings set tx-idle-timeout 2m");
    node.restart();
    fs::set_permissions(node.directory(), fs::Permissions::from_mode(0o755)).unwrap();
    assert_eq!(await_finding(&node, "notes", "readable-file")[0], "readable-file-5111ff34");
    assert_eq!(await_finding(&node, "notes", "flag-overridden")[0], "flag-overridden-2addb3e3");

    let _second = start_joined(&node, "2");
    assert_eq!(await_finding(&node, "problems", "few-voters")[0], "few-voters-997dc730");
}

#[test]
fn a_warning_stays_a_note_until_its_fix_is_followed() {
    let mut node = with_backups(Options::default().flags(&["-tx-idle-timeout=1m"]));
    run_until_ok(&node, "settings set tx-idle-timeout 2m");
    node.restart();
    fs::set_permissions(node.directory(), fs::Permissions::from_mode(0o755)).unwrap();
    await_no_problems(&node);
    let [id, fix] = await_finding(&node, "notes", "readable-file");
    run_until_ok(&node, &format!("doctor --accept {id}"));
    assert_eq!(find(&node, "notes", "readable-file"), None);
    assert!(
        node.get("/metrics").text().contains("{kind=\"readable-file\",level=\"accepted\"} 1\n")
    );
    run_until_ok(&node, &format!("doctor --unaccept {id}"));
    await_finding(&node, "notes", "readable-file");
    shell(&node, &fix);
    run_until_ok(
        &node,
        &await_finding(&node, "notes", "flag-overridden")[1].replace("quorlite ", ""),
    );
    for kind in ["readable-file", "flag-overridden"] {
        assert_eq!(find(&node, "notes", kind), None);
    }
}

#[test]
fn a_voter_that_cannot_reach_its_bucket_is_a_problem_until_it_can() {
    let (first, bucket, mut second) = (Server::fresh(), Mock::start(), Options::default().build());
    bucket.refuse_reads(Some(400));
    let target = json!({"type": "gcs", "interval": "1h", "sub": bucket.sub("db.gz")});
    let (file, join) = (second.temp_dir().join("target"), first.raft().to_string());
    fs::write(&file, target.to_string()).unwrap();
    let file = file.to_str().unwrap();
    second.change_flags(&["-node-id=2", "-raft-priority=0", "-join", &join, "-auto-backup", file]);
    second.start();
    await_finding(&first, "problems", "out-of-reach");
    bucket.refuse_reads(None);
    eventually("it is mended", WAIT_MAX, || {
        find(&first, "problems", "out-of-reach").is_none().then_some(())
    });
}

fn file_in(node: &Server, dir: &str, ending: &str) -> PathBuf {
    let mut all = fs::read_dir(node.directory().join(dir))
        .expect("it is listed")
        .map(|entry| entry.expect("it is listed").path());
    all.find(|path| path.to_string_lossy().ends_with(ending)).expect("the node has it")
}

#[test]
fn the_fix_for_a_deleted_file_keeps_all_rows() {
    for (dir, ending) in [("raft", ".log"), ("db", "-wal"), ("db", ".sqlite")] {
        let mut node = Server::fresh();
        node.execute(&["CREATE TABLE t AS SELECT 1 AS a"]);
        run_until_ok(&node, "snapshot");
        node.execute(&["INSERT INTO t VALUES (2)"]);
        assert_eq!(find(&node, "problems", "file-deleted"), None);
        let path = file_in(&node, dir, ending);
        fs::remove_file(&path).unwrap();
        node.execute(&["INSERT INTO t VALUES (4)"]);
        // The backup creates a new file under the name of the deleted WAL.
        run(&node, &["backup", "copy.db"]);
        let [_, command] = await_finding(&node, "problems", "file-deleted");
        if ending == ".sqlite" {
            shell(&node, &command);
        } else {
            assert_eq!(command, "systemctl restart quorlite");
        }
        node.execute(&["INSERT INTO t VALUES (8)"]);
        node.terminate(Signal::TERM);
        if ending == ".sqlite" {
            fs::rename(node.temp_dir().join("FILE"), &path).unwrap();
        }
        node.start();
        assert_eq!(node.value("SELECT sum(a) FROM t"), 15, "{ending}");
        assert_eq!(find(&node, "problems", "file-deleted"), None);
    }
}

/// Returns the contents of each file under a directory, by path.
fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for path in fs::read_dir(dir).expect("it is listed").flatten().map(|entry| entry.path()) {
        if path.is_dir() {
            all.extend(contents(&path));
        } else {
            all.insert(path.clone(), fs::read(path).expect("it is read"));
        }
    }
    all
}

#[test]
fn a_node_writes_nothing_into_a_swapped_data_directory() {
    let mut other = Server::fresh();
    other.execute(&["CREATE TABLE t AS SELECT 7 AS a"]);
    other.terminate(Signal::TERM);
    let before = contents(other.directory());
    let [original, link] = ["own", "link"].map(|name| other.temp_dir().join(name));
    let point_to = |dir: &Path| {
        symlink(dir, link.with_extension("new")).unwrap();
        fs::rename(link.with_extension("new"), &link).unwrap();
    };
    fs::create_dir(&original).unwrap();
    point_to(&original);
    let mut node = Options::default().directory(&link).start();
    node.execute(&["CREATE TABLE t(a)"]);
    // A node that is shutting down immediately writes files by path. An idle node has to detect the
    // swap by checking.
    for is_stopped in [true, false] {
        node.execute(&["INSERT INTO t VALUES (1)"]);
        node.signal(Signal::STOP);
        point_to(other.directory());
        if is_stopped {
            node.signal(Signal::TERM);
        }
        node.signal(Signal::CONT);
        assert_eq!(node.wait(WAIT_MAX).code(), Some(74), "{}", node.log());
        node.await_line(&format!("another directory is at {} now", link.display()));
        node.await_line(&format!("which is at {}.", original.canonicalize().unwrap().display()));
        assert!(contents(other.directory()) == before);
        point_to(&original);
        node.kill9();
        node.start();
    }
    assert_eq!(node.value("SELECT sum(a) FROM t"), 2);
    fs::rename(&original, original.with_extension("moved")).unwrap();
    assert_eq!(node.wait(WAIT_MAX).code(), Some(74), "{}", node.log());
    node.await_line("own.moved. To keep them, move it back");
}

#[test]
fn a_disk_without_inodes_or_write_access_fails_only_doctor() {
    let Some(disk) = Disk::mount(256) else { return };
    let node = with_backups(Options::default().directory(&disk.path().join("data")));
    await_no_problems(&node);
    let on_disk = |line: &str| shell(&node, &format!("cd {} && {line}", disk.path().display()));
    on_disk("mount -o remount,nr_inodes=300 . && mkdir many && cd many && ! touch $(seq 300)");
    shell(&node, &await_finding(&node, "problems", "few-inodes")[1]);
    assert_other_probes_pass(&node);
    on_disk("rm -r many");
    await_no_problems(&node);

    on_disk("mount -o bind,ro data data");
    await_finding(&node, "problems", "read-only-disk");
    assert_other_probes_pass(&node);
    on_disk("mount -o remount,bind,rw data");
    await_no_problems(&node);
}

#[test]
fn the_certificate_in_use_is_a_problem_until_it_is_renewed() {
    let authority = Authority::new();
    let old = authority.issue("old", |params| params.not_after = rcgen::date_time_ymd(2001, 1, 1));
    let (new, flags) = (authority.issue("new", |_| {}), old.flags("node"));
    let flags: Vec<_> = flags.iter().map(String::as_str).collect();
    let node = with_backups(Options::default().flags(&flags));
    await_finding(&node, "problems", "cert-expired");
    assert_other_probes_pass(&node);
    fs::copy(&new.certificate, &old.certificate).unwrap();
    await_finding(&node, "problems", "not-in-effect");
    assert!(find(&node, "problems", "cert-expired").is_some(), "the key is still the old one");
    fs::copy(&new.key, &old.key).unwrap();
    await_no_problems(&node);
}

#[test]
fn the_log_records_who_changed_what_but_no_secrets() {
    let node = with_backups(Options::default().login("root", "root"));
    node.await_line("an unverified caller at 127.0.0.1 has given the cluster the target ");
    let post = |path: &str, body: Value| {
        let reply = node.post(path, &body);
        assert_eq!(reply.status(), 200, "{}", reply.text());
    };
    post("/users", json!({"username": "root", "password": "root", "perms": ["all"]}));
    // The node had no users yet, so it could not check the login.
    node.await_line("an unverified caller at 127.0.0.1 has given the cluster the user \"root\"");
    post("/users/password", json!({"username": "root", "password": "root"}));
    node.await_line("user \"root\" at 127.0.0.1 has changed the user \"root\": password\n");
    post("/users", json!({"username": "ann", "password": "a SECRET", "perms": []}));
    post("/users/perms", json!({"username": "*", "perms": ["all"]}));
    let endpoint = format!("settings set cdc-config http://a:SECRET@{}/SECRET", node.http());
    for (command, words) in [
        ("users add app --perms query", r#"given the cluster the user "app": perms=["query"]"#),
        ("users perms app status", r#"changed the user "app": perms=["status"]"#),
        ("users token app", r#"changed the user "app": tokens"#),
        ("users remove app", r#"removed the user "app""#),
        ("settings set past-keep 1h", r#"set past-keep to "1h0m0s""#),
        ("settings unset past-keep", r#"removed the setting "past-keep""#),
        (endpoint.as_str(), "set cdc-config to an endpoint"),
    ] {
        run_until_ok(&node, command);
        node.await_line(&format!("user \"root\" at 127.0.0.1 has {words}\n"));
    }
    let flags = ["-node-id=2", "-raft-non-voter", "-join", &node.raft().to_string()];
    run_until_ok(&Options::default().flags(&flags).start(), "users remove *");
    node.await_line("user \"root\" through the member at 127.0.0.1 has removed the user \"*\"");
    let log = node.log();
    assert!(["SECRET", "$sha256$", "$2b$"].iter().all(|secret| !log.contains(secret)), "{log}");
}
