//! Tests hosts whose SD card was cloned after `init`. The error must identify the cloning as the
//! cause, and following its advice must make the clone a member.

use std::fs;
use std::process::Command;

use super::{SetupNode, TIMEOUT, expect_success, run_command, with_majority};
use crate::support::eventually;

/// Copies a stopped host. The clone's new ports stand in for the address of another host.
fn clone_of(original: &SetupNode) -> SetupNode {
    let clone = SetupNode::new();
    expect_success(run_command(
        Command::new("cp").arg("-a").arg(original.data()).arg(clone.data()),
    ));
    clone.init();
    clone
}

fn follow_advice(clone: &mut SetupNode, token: &str) {
    clone.kill();
    if clone.data().join("identity").exists() {
        expect_success(run_command(&mut clone.server(&["forget"])));
    }
    fs::remove_dir_all(clone.data().join("setup")).unwrap();
    expect_success(with_majority(&mut clone.set_up("join", &[token])));
    clone.start();
    assert_eq!(clone.client(&["query", "-f", "csv", "SELECT n FROM kept"]), "n\n7");
}

#[test]
fn clones_from_any_stage_are_detected_and_can_become_members() {
    let mut first = SetupNode::new();
    let token = expect_success(run_command(&mut first.set_up("init", &["-node-id", "first"])));
    let mut unstarted = clone_of(&first);
    first.start();
    first.client(&["execute", "CREATE TABLE kept AS SELECT 7 AS n"]);
    first.kill();
    let mut started = clone_of(&first);
    first.start();
    first.assert_join_fails(&token, "points to this machine itself");
    for clone in [&mut unstarted, &mut started] {
        clone.assert_join_fails(&token, "cloned after init");
        clone.start();
        clone.assert_join_fails(&token, "cloned after init");
        follow_advice(clone, &token);
    }
    started.await_voters(3);

    started.kill();
    let mut member_clone = clone_of(&started);
    started.start();
    member_clone.spawn(&[]);
    member_clone.await_line("copies of one data directory");
    // Even without its identity files, the clone does not wait for the original member to stop.
    member_clone.kill();
    for name in ["identity", "identity.copy"] {
        fs::write(member_clone.data().join(name), [0; 64]).unwrap();
    }
    member_clone.spawn(&[]);
    member_clone.await_line("copies of one data directory");
    let end = eventually("its end", TIMEOUT, || member_clone.node.as_mut()?.try_wait().unwrap());
    assert!(!end.success());
    follow_advice(&mut member_clone, &token);
    first.await_voters(4);
}
