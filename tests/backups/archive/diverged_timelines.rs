//! Tests targets that hold diverged timelines: series of states of which neither continues the
//! other. A restore must ask the user to choose one, but must not ask if one cluster was restored
//! from the other.

use std::fs;
use std::path::Path;

use rustix::fs::{XattrFlags, setxattr};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{
    archive_fields, assert_refused, await_archived, backend_commands, client, contents, restored,
    start_archiving,
};
use crate::backups::restore::flags;
use crate::backups::test_target::TestTarget;
use crate::support::files::copy_dir;
use crate::support::server::{Options, Server, run};

pub(super) const LATEST: [&str; 2] = ["--at", "latest"];

/// Runs the client against `server`, asserts that it succeeds, and returns its standard output.
pub(super) fn run_client_on(server: &Server, test_target: &TestTarget, words: &[&str]) -> String {
    let (status, output, stderr) =
        client(test_target, &[&["-H", &server.http().to_string()], words].concat());
    assert_eq!(status, 0, "{words:?}: {stderr}");
    output
}

/// Adds a row, runs `backups now`, and returns the database's contents.
pub(super) fn write_and_back_up(server: &Server, test_target: &TestTarget) -> Vec<String> {
    server.execute(&["INSERT INTO t DEFAULT VALUES"]);
    run_client_on(server, test_target, &["backups", "now"]);
    contents(server)
}

/// Like [`write_and_back_up`], on a node that was restored from an image. It restarts without its
/// target for the write, because its archive would otherwise stop it.
fn write_unaware_and_back_up(server: &mut Server, test_target: &TestTarget) -> Vec<String> {
    let mut rows = Vec::new();
    server.kill9();
    server.start_without_flags_first(|server| {
        server.execute(&["INSERT INTO t DEFAULT VALUES"]);
        rows = contents(server);
    });
    run_client_on(server, test_target, &["backups", "now"]);
    rows
}

fn listed(test_target: &TestTarget) -> Value {
    serde_json::from_str(&client(test_target, &["backups", "--json"]).1).unwrap()
}

/// The timelines that a refused restore offers to choose from, the most recently stored first.
pub(super) fn offered_timelines(question: &str) -> Vec<&str> {
    question.split_whitespace().filter_map(|word| word.strip_prefix("--timeline=")).collect()
}

/// Archives a cluster and then destroys it. Returns its contents, and a new cluster that has an
/// empty table and the same target.
fn after_empty_restart(test_target: &TestTarget) -> (Vec<String>, Server) {
    let config = test_target.config(&archive_fields());
    let old = start_archiving(&config);
    old.execute(&["INSERT INTO t DEFAULT VALUES"]);
    await_archived(&old);
    let lost = contents(&old);
    drop(old);
    (lost, start_archiving(&config))
}

/// Writes an `-auto-restore` file for the target, and returns the flag and its value.
pub(super) fn auto_restore_flags(test_target: &TestTarget, more: &Value) -> [String; 2] {
    let mut config = json!({ "type": "file", "sub": { "dir": test_target.dir(), "name": "b.gz" } });
    config.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    flags(&test_target.sibling(""), &config)
}

#[test]
fn after_an_empty_restart_the_printed_command_restores_the_rows_and_the_timeline() {
    let test_target = TestTarget::new();
    let (lost, new) = after_empty_restart(&test_target);
    assert_refused(
        restored(&test_target, &["--newest-copy"]),
        2,
        &["--timeline=", "quorlite backups"],
    );
    let (status, _, stderr) = client(&test_target, &["verify"]);
    assert!(status == 2 && offered_timelines(&stderr).len() == 2, "{stderr}");
    assert_eq!(listed(&test_target)["has_rivals"], true);
    let host = new.http().to_string();
    let (status, _, question) =
        client(&test_target, &["-H", &host, "restore", "--at", "latest", "--yes"]);
    let command = question.lines().rfind(|line| line.contains("--timeline=")).unwrap();
    assert!(status == 2 && offered_timelines(&question).len() == 2, "{question}");
    let words: Vec<&str> = command.split_whitespace().collect();
    assert_eq!((words[0], client(&test_target, &words[1..]).0), ("quorlite", 0));
    assert_eq!(contents(&new), lost);
    let now = write_and_back_up(&new, &test_target);
    assert_eq!(restored(&test_target, &LATEST), Ok(now.clone()));
    assert_eq!(restored(&test_target, &["--newest-copy"]), Ok(now));
    let histories = listed(&test_target)["targets"][0]["histories"].take();
    assert_eq!([&histories[0]["rank"], &histories[1]["rank"]], ["newest", "earlier"]);
}

#[test]
fn the_offered_commands_show_no_password() {
    let test_target = TestTarget::new();
    drop(after_empty_restart(&test_target));
    for login in [&["-u", "ann:s3cret"][..], &["--user=ann:s3cret"], &["-quann:s3cret"]] {
        let (_, stderr) = restored(&test_target, &[login, &LATEST].concat()).unwrap_err();
        assert!(stderr.contains("--timeline=") && !stderr.contains("s3cret"), "{stderr}");
    }
}

#[test]
fn auto_restore_refuses_diverged_timelines_but_a_member_with_a_new_disk_joins() {
    let test_target = TestTarget::new();
    let (lost, new) = after_empty_restart(&test_target);
    let mut question = String::new();
    for more in [json!({ "continue_on_failure": true }), json!({ "at": "latest" })] {
        let ([flag, file], dir) =
            (auto_restore_flags(&test_target, &more), test_target.sibling("node"));
        let addresses = ["-http-addr", "127.0.0.1:0", "-raft-addr", "localhost:0"];
        let (status, _, stderr) =
            run(&[&addresses[..], &[&flag, &file, dir.to_str().unwrap()]].concat());
        assert!(status == Some(1) && stderr.contains("quorlite backups --from"), "{stderr}");
        question = stderr;
    }
    let ([flag, file], join) =
        (auto_restore_flags(&test_target, &json!({})), new.raft().to_string());
    let joining = ["-node-id", "2", "-bootstrap-expect", "2", "-join", &join, &flag, &file];
    drop(Options::default().flags(&joining).start());
    drop(new);
    let name = question.rsplit_once("\"timeline\": \"").unwrap().1.split('"').next().unwrap();
    let [flag, file] =
        auto_restore_flags(&test_target, &json!({ "at": "latest", "timeline": name }));
    let third = Options::default()
        .flags(&[&flag, &file, "-auto-backup", &test_target.config(&archive_fields())])
        .start();
    assert_eq!(contents(&third), lost);
    let now = write_and_back_up(&third, &test_target);
    assert_eq!(restored(&test_target, &LATEST), Ok(now));
}

/// Release 0.7.0 recorded the origin of a restored file in an extended attribute.
fn move_origin_to_attribute(file: &str) {
    let sidecar = format!("{file}.json");
    let fields: Value = serde_json::from_slice(&fs::read(&sidecar).unwrap()).unwrap();
    let origin = fields["origin"].as_str().unwrap().as_bytes();
    match setxattr(file, "user.quorlite.origin", origin, XattrFlags::empty()) {
        Ok(()) => fs::remove_file(sidecar).unwrap(),
        Err(_) => eprintln!("this file system has no extended attributes"),
    }
}

#[test]
fn each_way_of_restoring_makes_a_descendant_and_an_unknown_file_does_not() {
    let test_target = TestTarget::new();
    let config = test_target.config(&archive_fields());
    let (written, saved) = (test_target.sibling("written.db"), test_target.sibling("saved.db"));
    let (written, saved) = (written.to_str().unwrap(), saved.to_str().unwrap());
    let mut server = start_archiving(&config);
    write_and_back_up(&server, &test_target);
    let from_files = ["copy", "client's backup", "-o", "-o of 0.7.0"];
    for way in ["auto", "auto latest", "latest", "newest copy"].into_iter().chain(from_files) {
        run_client_on(&server, &test_target, &["backup", "-o", saved]);
        drop(server);
        let [flag, file] = auto_restore_flags(
            &test_target,
            &if way == "auto" { json!({}) } else { json!({ "at": "latest" }) },
        );
        let all = ["-auto-backup", &config, &flag, &file];
        server =
            Options::default().flags(&all[..if way.starts_with("auto") { 4 } else { 2 }]).start();
        let newest = listed(&test_target)["targets"][0]["histories"][0]["copies"][0]["name"].take();
        let newest = test_target.dir().join(newest.as_str().unwrap());
        match way {
            "latest" => run_client_on(&server, &test_target, &["restore", "--at", "latest"]),
            "newest copy" => {
                run_client_on(&server, &test_target, &["restore", "--newest-copy", "--delta"])
            }
            "copy" => server.post_bytes("/db/load", &fs::read(newest).unwrap()).text(),
            "client's backup" => run_client_on(&server, &test_target, &["boot", saved]),
            "-o" | "-o of 0.7.0" => {
                fs::remove_file(written).ok();
                run_client_on(&server, &test_target, &["restore", "--at", "latest", "-o", written]);
                if way != "-o" {
                    move_origin_to_attribute(written);
                }
                run_client_on(&server, &test_target, &["restore", written])
            }
            _ => String::new(),
        };
        let now = write_and_back_up(&server, &test_target);
        assert_eq!(restored(&test_target, &LATEST), Ok(now), "{way}");
    }
    drop(server);
    let server = Options::default().flags(&["-auto-backup", &config]).start();
    server.post_bytes("/db/load", &crate::backups::restore::database(&test_target.sibling("")));
    write_and_back_up(&server, &test_target);
    assert_refused(restored(&test_target, &LATEST), 2, &["--timeline="]);
}

#[test]
fn a_restored_disk_image_neither_overwrites_nor_outranks_later_backups() {
    for more in [
        json!({ "interval": "1000h" }),
        json!({ "interval": "1000h", "timestamp": true, "keep": 1 }),
        archive_fields(),
    ] {
        let (test_target, moment) = (
            TestTarget::new(),
            if more["log"].is_null() { &["--newest-copy"][..] } else { &LATEST },
        );
        let mut server =
            Options::default().flags(&["-auto-backup", &test_target.config(&more)]).start();
        server.execute(&["CREATE TABLE t (id INTEGER PRIMARY KEY, v DEFAULT (random()))"]);
        write_and_back_up(&server, &test_target);
        server.terminate(Signal::TERM);
        copy_dir(server.directory(), &test_target.sibling("image"));
        server.start();
        let last_night = write_and_back_up(&server, &test_target);
        server.kill9();
        copy_dir(&test_target.sibling("image"), server.directory());
        server.start_from_image();
        run_client_on(&server, &test_target, &["backups", "now"]);
        assert_eq!(restored(&test_target, moment), Ok(last_night.clone()), "{more}");
        // Write until the entry numbers exceed those of the abandoned timeline.
        server.kill9();
        copy_dir(&test_target.sibling("image"), server.directory());
        (0..4).for_each(|_| drop(write_unaware_and_back_up(&mut server, &test_target)));
        let now = write_unaware_and_back_up(&mut server, &test_target);
        let (_, question) = restored(&test_target, moment).unwrap_err();
        let by_name =
            |name| restored(&test_target, &[moment, &["--timeline", name]].concat()).unwrap();
        assert_eq!(
            offered_timelines(&question).into_iter().map(by_name).collect::<Vec<_>>(),
            [now, last_night]
        );
        assert!(server.get("/status").text().contains("the data was rolled back"), "{more}");
    }
}

#[test]
fn backups_now_reports_each_target_and_the_list_is_the_same_without_a_node() {
    let test_target = TestTarget::new();
    let target = |label, dir: &Path| {
        json!({
            "label": label, "type": "file", "schedule": "15 3 29 2 *", "timestamp": true, "log": "1h",
            "min_free": 0, "sub": { "dir": dir, "name": "b.gz" },
        })
    };
    let (away, config) = (test_target.sibling("away"), test_target.sibling("backup.json"));
    fs::write(
        &config,
        json!([target("usb", &test_target.dir()), target("nas", &away)]).to_string(),
    )
    .unwrap();
    let server = start_archiving(config.to_str().unwrap());
    let follower = Options::default()
        .flags(&["-node-id", "2", "-raft-non-voter", "-join", &server.raft().to_string()])
        .start();
    server.execute(&["INSERT INTO t VALUES(1, 1), (2, 2)"]);
    assert_eq!(
        run_client_on(&follower, &test_target, &["backups", "now"]).matches(": taken, 2").count(),
        2
    );
    assert_eq!(
        run_client_on(&server, &test_target, &["backups", "now"]).matches(": unchanged, 2").count(),
        2
    );
    let listing = listed(&test_target);
    assert_eq!(listing, follower.get("/backups").json());
    let history = &listing["targets"][1]["histories"][0];
    assert_eq!(
        [&history["copies"][0]["rows"], &history["copies"][0]["health"]],
        [&json!(2), &json!("verified")]
    );
    assert_eq!(history["log"][0]["last_entry"], super::applied_index(&server));
    let newest = away.join(history["copies"][0]["name"].as_str().unwrap());
    fs::write(&newest, "cut").unwrap();
    assert!(client(&test_target, &["backups"]).1.contains(" broken "));
    fs::remove_file(&newest).unwrap();
    assert!(client(&test_target, &["backups"]).1.contains(" missing "));
    fs::rename(&away, test_target.sibling("gone")).unwrap();
    let (status, output, stderr) =
        client(&test_target, &["-H", &server.http().to_string(), "backups", "now"]);
    assert!(
        status == 1
            && output.starts_with("target usb")
            && stderr.contains("target nas: the directory"),
        "{stderr}"
    );
}

#[test]
fn keep_retains_the_base_backup_of_a_diverged_timeline() {
    let test_target = TestTarget::new();
    let more = json!({ "interval": "1000h", "timestamp": true, "keep": 2, "log": "50ms" });
    let mut server = start_archiving(&test_target.config(&more));
    write_and_back_up(&server, &test_target);
    server.terminate(Signal::TERM);
    copy_dir(server.directory(), &test_target.sibling("image"));
    server.start();
    server.execute(&["INSERT INTO t DEFAULT VALUES"]);
    await_archived(&server);
    let lost = contents(&server);
    server.kill9();
    copy_dir(&test_target.sibling("image"), server.directory());
    (0..4).for_each(|_| drop(write_unaware_and_back_up(&mut server, &test_target)));
    let (_, question) = restored(&test_target, &LATEST).unwrap_err();
    assert_eq!(
        restored(&test_target, &["--at", "latest", "--timeline", offered_timelines(&question)[1]]),
        Ok(lost)
    );
}

#[test]
fn a_leader_that_died_before_it_recorded_its_term_has_diverged_only_from_an_image() {
    for (is_set_back, writes) in [(true, 1), (true, 3), (false, 3)] {
        let test_target = TestTarget::new();
        let more = json!({ "interval": "1000h", "timestamp": true, "keep": 2, "log": "50ms" });
        let mut server = start_archiving(&test_target.config(&more));
        write_and_back_up(&server, &test_target);
        server.terminate(Signal::TERM);
        copy_dir(server.directory(), &test_target.sibling("image"));
        server.start();
        await_archived(&server);
        let timeline = super::status(&server)["log"]["timeline"].take();
        let name = format!("b.gz.log/{}.index", timeline.as_str().unwrap());
        let index = test_target.dir().join(name);
        let without_the_term = fs::read(&index).unwrap();
        for _ in 0..writes {
            server.execute(&["INSERT INTO t DEFAULT VALUES"]);
            await_archived(&server);
        }
        let lost = contents(&server);
        server.kill9();
        fs::write(&index, &without_the_term).unwrap();
        if is_set_back {
            copy_dir(&test_target.sibling("image"), server.directory());
        }
        (0..4).for_each(|_| drop(write_unaware_and_back_up(&mut server, &test_target)));
        if is_set_back {
            let (_, question) = restored(&test_target, &LATEST).unwrap_err();
            let args = ["--at", "latest", "--timeline", offered_timelines(&question)[1]];
            assert_eq!(restored(&test_target, &args), Ok(lost));
        } else {
            assert_eq!(restored(&test_target, &LATEST), Ok(contents(&server)));
        }
    }
}

#[test]
fn a_command_with_fetch_keeps_the_file_of_a_lost_cluster() {
    for compression in ["gzip", "zstd"] {
        let test_target = TestTarget::new();
        let more = json!({ "interval": "1000h", "compress": compression });
        let config = test_target.exec_config(&backend_commands(&test_target), &more);
        let mut old = Options::default().flags(&["-auto-backup", &config]).start();
        old.execute(&["CREATE TABLE t (id INTEGER PRIMARY KEY, v DEFAULT (random()))"]);
        write_and_back_up(&old, &test_target);
        old.restart();
        write_and_back_up(&old, &test_target);
        let [name] = &test_target.backups()[..] else { panic!("{:?}", test_target.backups()) };
        let only = fs::read(test_target.dir().join(name)).unwrap();
        drop(old);
        let new = Options::default().flags(&["-auto-backup", &config]).start();
        new.execute(&["CREATE TABLE t (id INTEGER PRIMARY KEY)"]);
        write_and_back_up(&new, &test_target);
        write_and_back_up(&new, &test_target);
        let [kept, _] = &test_target.backups()[..] else { panic!("{:?}", test_target.backups()) };
        assert!(fs::read(test_target.dir().join(kept)).unwrap() == only, "{compression}");
    }
}

#[test]
fn a_named_timeline_is_not_restored_from_an_archive_older_than_its_last_backup() {
    let test_target = TestTarget::new();
    let target = |label: &str, mut more: Value| {
        (more["type"], more["label"]) = (json!("file"), json!(label));
        (more["interval"], more["timestamp"]) = (json!("1000h"), json!(true));
        more["sub"] = json!({ "dir": test_target.sibling(label), "name": "b.gz" });
        more
    };
    let (usb, nas) = (target("usb", json!({ "log": "50ms" })), target("nas", json!({})));
    let path = test_target.sibling("backup.json");
    let configure = |targets: Value| fs::write(&path, targets.to_string()).unwrap();
    configure(json!([usb, nas]));
    let mut server = Options::default().flags(&["-auto-backup", path.to_str().unwrap()]).start();
    server.execute(&["CREATE TABLE t (id INTEGER PRIMARY KEY)"]);
    write_and_back_up(&server, &test_target);
    configure(json!([nas]));
    server.restart();
    let last = write_and_back_up(&server, &test_target);
    configure(json!([usb, nas]));
    let name = |at: usize| listed(&test_target)["targets"][at]["histories"][0]["name"].take();
    let latest = ["--at", "latest", "--timeline", name(0).as_str().unwrap()].map(str::to_owned);
    let latest: Vec<&str> = latest.iter().map(String::as_str).collect();
    assert_refused(restored(&test_target, &latest), 2, &["is later", "--newest-copy"]);
    let nas_timeline = name(1);
    fs::remove_dir_all(test_target.sibling("usb")).unwrap();
    assert_eq!(client(&test_target, &["backups"]).0, 3);
    let newest = ["--newest-copy", "--timeline", nas_timeline.as_str().unwrap()];
    assert_refused(restored(&test_target, &newest), 3, &["--skip-target=usb"]);
    assert_eq!(restored(&test_target, &[&newest[..], &["--skip-target=usb"]].concat()), Ok(last));
}
