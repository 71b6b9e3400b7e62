//! Tests recovery after an SD card loses the files in `setup/` (keys, users and flags). A node
//! restores them from its redundant copy, `setup/spare`, or else tells the operator what to do.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use super::{SetupNode, TIMEOUT, expect_success, run_command, start_founder, with_majority};
use crate::support::{corrupt, eventually};

/// Overwrites the first `bytes_max` bytes of each file in a subdirectory of the data directory.
fn erase(node: &SetupNode, dir: &str, byte: u8, bytes_max: usize) {
    for file in fs::read_dir(node.data().join(dir)).unwrap().flatten() {
        if let Ok(old) = fs::read(file.path()) {
            corrupt::overwrite(&file.path(), 0, &vec![byte; old.len().min(bytes_max)]);
        }
    }
}

fn two_hosts() -> [SetupNode; 2] {
    let (first, token) = start_founder();
    first.client(&["execute", "CREATE TABLE t AS SELECT 'kept' a"]);
    let second = SetupNode::joined(&token);
    for node in [&first, &second] {
        node.await_voters(2);
        eventually("both vote", TIMEOUT, || {
            node.read("db/mark").matches(r#"voter\":true"#).nth(1).map(drop)
        });
    }
    [first, second]
}

fn assert_starts_with_data(node: &mut SetupNode) {
    node.spawn(&[]);
    eventually("the row", TIMEOUT, || {
        node.try_client(&["query", "SELECT a FROM t"]).1.find("kept")
    });
}

fn assert_start_fails(node: &SetupNode, advice: &str) {
    let (code, _, stderr) = run_command(&mut node.server(&[]));
    assert!(code == Some(1) && stderr.contains(advice), "{stderr}");
}

#[test]
fn a_member_restores_its_files_from_the_spare_copy() {
    let [_first, mut second] = two_hosts();
    let names = ["flags", "ca.key", "users.json", "members", "owner.password"];
    eventually("the spare is whole after a kill", TIMEOUT, || {
        let is_complete = |node: &SetupNode| {
            let spare = node.read("setup/spare");
            names.iter().all(|name| spare.matches(&format!("\"{name}\":")).count() == 2)
        };
        is_complete(&second).then(|| second.kill())?;
        is_complete(&second).then_some(()).ok_or_else(|| second.start()).ok()
    });
    let texts = |node: &SetupNode| names.map(|name| node.read(&format!("setup/{name}")));
    let before = texts(&second);
    for dir in ["setup", "", "db", "raft"] {
        erase(&second, dir, 0xff, 4 << 20);
    }
    assert_starts_with_data(&mut second);
    second.await_line("ca.key was damaged, and is restored");
    assert!(texts(&second) == before);
    assert_eq!(fs::metadata(second.data().join("setup/ca.key")).unwrap().mode() & 0o77, 0);
}

#[test]
fn join_repairs_a_member_that_lost_the_spare_copy_too() {
    let [mut first, second] = two_hosts();
    let (token, identity) = (second.init(), first.read("identity"));
    let losses: [fn(&SetupNode); 3] = [
        |node| ["setup", "raft", "db"].iter().for_each(|dir| erase(node, dir, 0, usize::MAX)),
        |node| fs::remove_file(node.data().join("setup/users.json")).unwrap(),
        |node| fs::remove_dir_all(node.data().join("setup")).unwrap(),
    ];
    // A majority must confirm the token.
    let third = SetupNode::joined(&token);
    eventually("three vote", TIMEOUT, || {
        third.read("db/mark").matches(r#"voter\":true"#).nth(2).map(drop)
    });
    let (_stranger, foreign) = start_founder();
    for lose in losses {
        first.kill();
        lose(&first);
        assert_start_fails(&first, "quorlited join TOKEN DIR");
        assert_eq!(run_command(&mut first.set_up("join", &[&foreign])).0, Some(1));
        expect_success(with_majority(&mut first.set_up("join", &[&token])));
        assert_starts_with_data(&mut first);
        assert_eq!(first.read("identity"), identity);
    }
}

#[test]
fn one_of_two_hosts_without_keys_reports_which_files_to_copy() {
    let [first, mut second] = two_hosts();
    second.kill();
    erase(&second, "setup", 0, usize::MAX);
    assert_start_fails(&second, "copy ca.*, users.json, *.password and token.secret");
    for name in "ca.pem ca.key users.json admin.password owner.password token.secret".split(' ') {
        let [from, to] = [&first, &second].map(|node| node.data().join("setup").join(name));
        fs::copy(from, to).unwrap();
    }
    second.init();
    assert_starts_with_data(&mut second);
}

#[test]
fn a_single_host_without_keys_gets_new_ones() {
    let (mut node, _) = start_founder();
    node.client(&["execute", "CREATE TABLE t AS SELECT 'kept' a"]);
    node.kill();
    erase(&node, "setup", 0xff, usize::MAX);
    assert_start_fails(&node, "rename DIR/setup, and run quorlited init");
    fs::rename(node.data().join("setup"), node.temp_dir.path().join("old")).unwrap();
    node.init();
    assert_starts_with_data(&mut node);
}
