//! Tests the targets that `ssh` and `rclone` reach.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};

use super::Machine;
use crate::backups::test_target::{WAIT_MAX, status};
use crate::client::program::{RunOutput, quorlite, quorlite_alone};
use crate::support::eventually;
use crate::support::server::Options;
use crate::support::skipping::skip_if_missing;

/// A shell would run something for each part of this name, and U+201B is an escape for `rclone`.
const ODD: &str = "-a b/'$(touch hit)';\"`touch hit`\"*\u{201b}\u{201b}-\u{201b}.db";

/// Like `ssh`, this gives its last argument to a shell in the home directory. It also records it.
const SSH: &str = r#"#!/bin/sh
for line; do :; done
cd "$(dirname "$0")/.." && printf '%s\n' "$line" >>bin/calls && exec sh -c "$line"
"#;

fn run(machine: &Machine, words: &[&str]) -> RunOutput {
    let path = format!("{}:{}", machine.path("bin").display(), std::env::var("PATH").unwrap());
    let call = quorlite_alone(&machine.path(""), words).environment("PATH", &path);
    call.environment("RCLONE_CONFIG_NAS_TYPE", "local").run()
}

fn machine() -> Machine {
    let machine = Machine::new("");
    fs::create_dir(machine.path("bin")).unwrap();
    fs::write(machine.path("bin/ssh"), SSH).unwrap();
    fs::set_permissions(machine.path("bin/ssh"), fs::Permissions::from_mode(0o755)).unwrap();
    machine
}

fn protect_and_restore(machine: &Machine, url: &str) {
    let (file, once) =
        (format!("apps/{ODD}"), || run(machine, &["protect", "--once", "apps", url]));
    for _ in 0..2 {
        machine.add_row(&file);
        once().expect();
    }
    // The files are those of any other directory target.
    machine.run(&["verify", "--all", &machine.url_of("far/away")]).expect();
    fs::rename(machine.path("far/away"), machine.path("unmounted")).unwrap();
    once().fails(3, "mount its disk");
    fs::remove_dir_all(machine.path("apps")).unwrap();
    run(machine, &["protect", "--once", "--restore-if-missing", "apps/", url])
        .fails(3, "mount its disk");
    fs::rename(machine.path("unmounted"), machine.path("far/away")).unwrap();
    run(machine, &["restore", "--all", "--from", url, "-o", "apps"]).expect();
    assert!(
        machine.rows(&file) == 2
            && !machine.path("hit").exists()
            && !machine.path("far/away/hit").exists()
    );
}

#[test]
fn ssh_stores_any_name() {
    protect_and_restore(&machine(), "ssh://user@nas:2222/~/far/away");
}

#[test]
fn a_remote_restore_finds_the_log_files_without_trying_their_names() {
    let (machine, url) = (machine(), "ssh://user@nas/~/far");
    for _ in 0..2 {
        machine.add_row("app.db");
        run(&machine, &["protect", "--once", "app.db", url]).expect();
    }
    fs::remove_file(machine.path("bin/calls")).unwrap();
    run(&machine, &["restore", "--from", url, "-o", "back.db"]).expect();
    assert_eq!(machine.rows("back.db"), 2);
    let calls = fs::read_to_string(machine.path("bin/calls")).unwrap();
    let is_probe = |call: &&str| call.contains("ls -ldnL") && call.contains(".log/0");
    let probes = BTreeSet::from_iter(calls.lines().filter(is_probe));
    assert!(calls.contains("ls -lnA") && probes.len() == 1, "only the end is confirmed: {calls}");
}

#[test]
fn a_remote_restore_finds_log_files_that_are_symbolic_links() {
    let machine = machine();
    fs::create_dir(machine.path("far")).unwrap();
    let url =
        format!("file://{}?same_disk=true&min_free=0&log=50ms", machine.path("far").display());
    let mut node = Options::default().flags(&["-auto-backup", &url]).start();
    node.execute(&["CREATE TABLE t(v)"]);
    quorlite(&node, &["backups", "now"]).run().expect();
    for _ in 0..3 {
        node.execute(&["INSERT INTO t VALUES(1)"]);
        let entry = node.get("/db/digest").json()["index"].as_u64();
        eventually("the entry is archived", WAIT_MAX, || {
            (status(&node)["log"]["last_entry"].as_u64() >= entry).then_some(())
        });
    }
    // Without a sync or a clean stop, the index lacks the newest files.
    node.kill9();
    let (log, elsewhere) = (machine.path("far/quorlite.db.gz.log"), machine.path("bin"));
    for name in Vec::from_iter(fs::read_dir(&log).unwrap().map(|file| file.unwrap().file_name())) {
        fs::rename(log.join(&name), elsewhere.join(&name)).unwrap();
        symlink(elsewhere.join(&name), log.join(&name)).unwrap();
    }
    run(&machine, &["restore", "--from", "ssh://user@nas/~/far", "-o", "back.db"]).expect();
    assert_eq!(machine.rows("back.db"), 3);
}

#[test]
fn rclone_stores_any_name() {
    if !skip_if_missing("rclone") {
        let machine = machine();
        protect_and_restore(
            &machine,
            &format!("rclone:nas:{}", machine.path("far/away").display()),
        );
    }
}

#[test]
fn a_server_runs_neither_program_for_a_client() {
    let server = crate::support::server::Server::fresh();
    for url in ["ssh://nas/backups", "rclone:nas:backups"] {
        let output = quorlite(&server, &["backups", "add", url]).run();
        assert!(
            output.status != Some(0) && output.stderr.contains("it runs a command"),
            "{}",
            output.stderr
        );
    }
}
