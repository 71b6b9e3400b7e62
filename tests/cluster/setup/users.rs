//! Tests that changing or removing the users created by `init` breaks neither `client.conf` nor
//! `join`.

use std::fs;
use std::process::Command;

use super::{PATIENCE, SetupNode, done, founded, ran};
use crate::support::eventually;
use crate::support::programs::client_program;

#[test]
fn the_owner_and_new_boxes_get_in_whatever_becomes_of_admin() {
    let (mut first, token) = founded();
    let attempt = |node: &SetupNode, words: &[&str]| {
        let file = node.data().join("client.conf");
        ran(Command::new(client_program()).env_clear().env("QUORLITE_CONFIG", file).args(words))
    };
    let old = format!("admin:{}", first.read("setup/admin.password").trim());
    let new = format!("admin:{}", first.client(&["users", "password", "admin"]));
    assert_eq!([&old, &new].map(|it| attempt(&first, &["users", "-u", it]).0), [Some(5), Some(0)]);
    let (code, _, err) = attempt(&first, &["users", "remove", "node"]);
    assert!(code == Some(1) && err.contains("joins as \"node\""), "{err}");
    first.client(&["users", "add", "boss", "--perms", "all"]);
    first.client(&["users", "remove", "admin"]);
    first.kill();
    first.start();

    let mut second = SetupNode::new();
    done(ran(&mut second.set_up("join", &["-raft-non-voter", &token])));
    second.start();
    eventually("the users", PATIENCE, || attempt(&second, &["users"]).1.find("boss"));
    assert_eq!(attempt(&second, &["users", "-u", &old]).0, Some(5));
    let boss = format!("boss:{}", second.client(&["users", "password", "boss"]));
    first.client(&["users", "-u", &boss]);
}

#[test]
fn boxes_compare_their_plain_passwords() {
    let (first, token) = founded();
    let mut second = SetupNode::new();
    done(ran(&mut second.set_up("join", &["-raft-non-voter", &token])));
    second.start();
    let password = second.read("setup/admin.password");
    let edited = second.read("setup/users.json").replace(password.trim(), "another");
    fs::write(second.data().join("setup/users.json"), edited).unwrap();
    first.await_line("the users differ in their tokens, passwords or hashes");
}
