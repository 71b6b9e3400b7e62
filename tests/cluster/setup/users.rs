//! Tests that changing or removing the users created by `init` breaks neither `client.conf` nor
//! `join`.

use std::fs;
use std::process::Command;

use super::{SetupNode, TIMEOUT, expect_success, run_command, start_founder};
use crate::support::eventually;
use crate::support::programs::client_program;

#[test]
fn client_conf_and_join_work_after_admin_is_changed_or_removed() {
    let (mut first, token) = start_founder();
    let attempt = |node: &SetupNode, words: &[&str]| {
        let file = node.data().join("client.conf");
        run_command(
            Command::new(client_program()).env_clear().env("QUORLITE_CONFIG", file).args(words),
        )
    };
    let old = format!("admin:{}", first.read("setup/admin.password").trim());
    let new = format!("admin:{}", first.client(&["users", "password", "admin"]));
    assert_eq!(
        [&old, &new].map(|login| attempt(&first, &["users", "-u", login]).0),
        [Some(5), Some(0)]
    );
    let (code, _, err) = attempt(&first, &["users", "remove", "node"]);
    assert!(code == Some(1) && err.contains("joins as \"node\""), "{err}");
    first.client(&["users", "add", "boss", "--perms", "all"]);
    first.client(&["users", "remove", "admin"]);
    first.kill();
    first.start();

    let mut second = SetupNode::new();
    expect_success(run_command(&mut second.set_up("join", &["-raft-non-voter", &token])));
    second.start();
    eventually("the users", TIMEOUT, || attempt(&second, &["users"]).1.find("boss"));
    assert_eq!(attempt(&second, &["users", "-u", &old]).0, Some(5));
    let boss = format!("boss:{}", second.client(&["users", "password", "boss"]));
    first.client(&["users", "-u", &boss]);
}

#[test]
fn nodes_detect_differing_plaintext_passwords() {
    let (first, token) = start_founder();
    let mut second = SetupNode::new();
    expect_success(run_command(&mut second.set_up("join", &["-raft-non-voter", &token])));
    second.start();
    let password = second.read("setup/admin.password");
    let edited = second.read("setup/users.json").replace(password.trim(), "another");
    fs::write(second.data().join("setup/users.json"), edited).unwrap();
    first.await_line("the users differ in their tokens, passwords or hashes");
}
