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
    let output = enter(server, line);
    let is_partial_rescue = line.starts_with("quorlited rescue") && output.status == Some(3);
    assert!(output.status == Some(0) || is_partial_rescue, "{line}: {output:?}");
}

fn follow_refusal(damage: impl FnOnce(&Server)) {
    let home = tempfile::tempdir().expect("a folder can be made");
    let mut server = crashed_after(Options::default().directory(&home.path().join("my node")), &[]);
    damage(&server);
    assert!(!server.start_or_exit(), "it starts");
    let log = server.log();
    let refusal = log.lines().last().expect("it says why");
    let advised =
        |start: &str| refusal.split('`').find(|part| part.starts_with(start)).expect(refusal);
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
    let (_, _, stderr) =
        run(&["rescue", text(old.directory()), text(&new.temp_dir().join("my rows.db"))]);
    run_as_printed(
        &new,
        stderr.lines().find_map(|line| line.split_once("run: ")).expect(&stderr).1,
    );
    assert_eq!(new.value(COUNT), ORDERS);
}
