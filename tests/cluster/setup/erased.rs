//! Tests recovery after an SD card loses the files in `setup/` (keys, users and flags). A node
//! restores them from its redundant copy, `setup/spare`, or else tells the operator what to do.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use super::{PATIENCE, SetupNode, done, founded, ran, with_majority};
use crate::support::{corrupt, eventually};

/// Overwrites the first `bytes_max` bytes of each file in a subdirectory of the data directory.
fn erase(node: &SetupNode, folder: &str, byte: u8, bytes_max: usize) {
    for file in fs::read_dir(node.data().join(folder)).unwrap().flatten() {
        if let Ok(old) = fs::read(file.path()) {
            corrupt::overwrite(&file.path(), 0, &vec![byte; old.len().min(bytes_max)]);
        }
    }
}

fn two_boxes() -> [SetupNode; 2] {
    let (first, token) = founded();
    first.client(&["execute", "CREATE TABLE t AS SELECT 'kept' a"]);
    let second = SetupNode::joined(&token);
    for node in [&first, &second] {
        node.await_voters(2);
        eventually("both vote", PATIENCE, || {
            node.read("db/mark").matches(r#"voter\":true"#).nth(1).map(drop)
        });
    }
    [first, second]
}

fn starts_with_its_data(node: &mut SetupNode) {
    node.spawn(&[]);
    eventually("the row", PATIENCE, || {
        node.try_client(&["query", "SELECT a FROM t"]).1.find("kept")
    });
}

fn is_refused(node: &SetupNode, advice: &str) {
    let (code, _, said) = ran(&mut node.server(&[]));
    assert!(code == Some(1) && said.contains(advice), "{said}");
}

#[test]
fn a_member_takes_its_files_from_the_spare() {
    let [_first, mut second] = two_boxes();
    let names = ["flags", "ca.key", "users.json", "members", "owner.password"];
    eventually("the spare is whole after a kill", PATIENCE, || {
        let is_whole = |node: &SetupNode| {
            let spare = node.read("setup/spare");
            names.iter().all(|name| spare.matches(&format!("\"{name}\":")).count() == 2)
        };
        is_whole(&second).then(|| second.kill())?;
        is_whole(&second).then_some(()).ok_or_else(|| second.start()).ok()
    });
    let texts = |node: &SetupNode| names.map(|name| node.read(&format!("setup/{name}")));
    let before = texts(&second);
    for folder in ["setup", "", "db", "raft"] {
        erase(&second, folder, 0xff, 4 << 20);
    }
    starts_with_its_data(&mut second);
    second.await_line("ca.key was damaged, and is restored");
    assert!(texts(&second) == before);
    assert_eq!(fs::metadata(second.data().join("setup/ca.key")).unwrap().mode() & 0o77, 0);
}

#[test]
fn join_mends_a_member_that_has_lost_the_spare_too() {
    let [mut first, second] = two_boxes();
    let (token, identity) = (second.init(), first.read("identity"));
    let losses: [fn(&SetupNode); 3] = [
        |node| ["setup", "raft", "db"].iter().for_each(|it| erase(node, it, 0, usize::MAX)),
        |node| fs::remove_file(node.data().join("setup/users.json")).unwrap(),
        |node| fs::remove_dir_all(node.data().join("setup")).unwrap(),
    ];
    // A majority must confirm the token.
    let third = SetupNode::joined(&token);
    eventually("three vote", PATIENCE, || {
        third.read("db/mark").matches(r#"voter\":true"#).nth(2).map(drop)
    });
    let (_stranger, foreign) = founded();
    for lose in losses {
        first.kill();
        lose(&first);
        is_refused(&first, "quorlited join TOKEN DIR");
        assert_eq!(ran(&mut first.set_up("join", &[&foreign])).0, Some(1));
        done(with_majority(&mut first.set_up("join", &[&token])));
        starts_with_its_data(&mut first);
        assert_eq!(first.read("identity"), identity);
    }
}

#[test]
fn one_of_two_boxes_without_keys_is_told_what_to_copy() {
    let [first, mut second] = two_boxes();
    second.kill();
    erase(&second, "setup", 0, usize::MAX);
    is_refused(&second, "copy ca.*, users.json, *.password and token.secret");
    for name in "ca.pem ca.key users.json admin.password owner.password token.secret".split(' ') {
        let [from, to] = [&first, &second].map(|node| node.data().join("setup").join(name));
        fs::copy(from, to).unwrap();
    }
    second.init();
    starts_with_its_data(&mut second);
}

#[test]
fn a_single_box_without_keys_gets_new_ones() {
    let (mut node, _) = founded();
    node.client(&["execute", "CREATE TABLE t AS SELECT 'kept' a"]);
    node.kill();
    erase(&node, "setup", 0xff, usize::MAX);
    is_refused(&node, "rename DIR/setup, and run quorlited init");
    fs::rename(node.data().join("setup"), node.scratch.path().join("old")).unwrap();
    node.init();
    starts_with_its_data(&mut node);
}
