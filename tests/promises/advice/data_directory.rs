//! Tests that the commands which the server suggests when it refuses a damaged data directory, and
//! those which `quorlited rescue` prints, recover the rows.

use std::fs;

use crate::promises::crashed_node::{
    COUNT, ORDERS, crashed, crashed_after, erase_end_of_log, text,
};
use crate::promises::terminal::enter;
use crate::support::corrupt;
use crate::support::server::{Options, Server, run};

/// Runs `line` in a shell whose client connects to `server`, and asserts that it succeeds. A
/// partial rescue counts as success.
fn run_as_printed(server: &Server, line: &str) {
    let ran = enter(server, line);
    let has_saved_a_part = line.starts_with("quorlited rescue") && ran.status == Some(3);
    assert!(ran.status == Some(0) || has_saved_a_part, "{line}: {ran:?}");
}

fn follow_refusal(spoil: impl FnOnce(&Server)) {
    let home = tempfile::tempdir().expect("a folder can be made");
    let mut server = crashed_after(Options::default().directory(&home.path().join("my node")), &[]);
    spoil(&server);
    assert!(!server.start_or_end(), "it starts");
    let log = server.log();
    let refusal = log.lines().last().expect("it says why");
    let advised = |start: &str| refusal.split('`').find(|it| it.starts_with(start)).expect(refusal);
    run_as_printed(&server, advised("quorlited rescue"));
    run_as_printed(&server, advised("quorlited forget"));
    server.start();
    run_as_printed(&server, advised("quorlite restore"));
    assert_eq!(server.value(COUNT), ORDERS, "the orders");
}

#[test]
fn server_start_with_a_damaged_log() {
    follow_refusal(erase_end_of_log);
}

#[test]
fn server_start_with_lost_marks() {
    follow_refusal(|server| {
        for name in ["db/mark", "db/mark.spare"] {
            fs::write(server.directory().join(name), "").unwrap();
        }
    });
}

#[test]
fn server_start_with_a_changed_file() {
    follow_refusal(|server| {
        let path = corrupt::database_in(server.directory());
        corrupt::overwrite(&path, fs::read(&path).unwrap().len(), &[1; 4096]);
    });
}

#[test]
fn server_rescue() {
    let (old, new) = (crashed(), Server::fresh());
    let (_, _, said) =
        run(&["rescue", text(old.directory()), text(&new.scratch().join("my rows.db"))]);
    run_as_printed(&new, said.lines().find_map(|line| line.split_once("run: ")).expect(&said).1);
    assert_eq!(new.value(COUNT), ORDERS);
}
