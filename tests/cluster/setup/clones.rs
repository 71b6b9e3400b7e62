//! Tests hosts whose SD card was cloned after `init`. The error must identify the cloning as the
//! cause, and following its advice must make the clone a member.

use std::fs;
use std::process::Command;

use super::{PATIENCE, SetupNode, done, ran, with_majority};
use crate::support::eventually;

/// Copies a stopped host. The clone's new ports stand in for the address of another host.
fn clone_of(original: &SetupNode) -> SetupNode {
    let clone = SetupNode::new();
    done(ran(Command::new("cp").arg("-a").arg(original.data()).arg(clone.data())));
    clone.init();
    clone
}

fn follow_advice(clone: &mut SetupNode, token: &str) {
    clone.kill();
    if clone.data().join("identity").exists() {
        done(ran(&mut clone.server(&["forget"])));
    }
    fs::remove_dir_all(clone.data().join("setup")).unwrap();
    done(with_majority(&mut clone.set_up("join", &[token])));
    clone.start();
    assert_eq!(clone.client(&["query", "-f", "csv", "SELECT n FROM kept"]), "n\n7");
}

#[test]
fn clones_of_each_age_are_named_and_become_members() {
    let mut first = SetupNode::new();
    let token = done(ran(&mut first.set_up("init", &["-node-id", "first"])));
    let mut unstarted = clone_of(&first);
    first.start();
    first.client(&["execute", "CREATE TABLE kept AS SELECT 7 AS n"]);
    first.kill();
    let mut started = clone_of(&first);
    first.start();
    first.refuses(&token, "leads to this box itself");
    for clone in [&mut unstarted, &mut started] {
        clone.refuses(&token, "cloned after init");
        clone.start();
        clone.refuses(&token, "cloned after init");
        follow_advice(clone, &token);
    }
    started.await_voters(3);

    started.kill();
    let mut of_member = clone_of(&started);
    started.start();
    of_member.spawn(&[]);
    of_member.await_line("copies of one data directory");
    // Even without its identity files, the clone does not wait for the original member to stop.
    of_member.kill();
    for name in ["identity", "identity.copy"] {
        fs::write(of_member.data().join(name), [0; 64]).unwrap();
    }
    of_member.spawn(&[]);
    of_member.await_line("copies of one data directory");
    let end = eventually("its end", PATIENCE, || of_member.node.as_mut()?.try_wait().unwrap());
    assert!(!end.success());
    follow_advice(&mut of_member, &token);
    first.await_voters(4);
}
