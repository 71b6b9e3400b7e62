//! Tests that `undo` restores the database from before the last load, and only the one that its
//! prompt showed.

use std::fs;

use quorlite::db::mark::Mark;

use super::tables::start_until_prompt;
use super::{SCHEMA, digest, put_database, restore, server};
use crate::client::program::quorlite;

#[test]
fn undo_survives_a_crash_and_can_be_undone() {
    let mut server = server();
    quorlite(&server, &["undo"]).run().fails(1, "there is nothing to undo");
    let before = digest(&server);
    put_database(&server, "file", SCHEMA);
    restore(&server, &["file"]).expect();
    server.execute(&["DELETE FROM new WHERE id = 7"]);
    let after = digest(&server);
    server.kill9();
    server.start();
    assert!(quorlite(&server, &["undo", "--dry-run"]).run().expect().contains("(8192 bytes, "));
    for expected in [&before, &after, &before] {
        quorlite(&server, &["undo"]).run().expect();
        assert_eq!(digest(&server), *expected);
    }
}

#[test]
fn undo_changes_nothing_if_declined_outdated_or_damaged() {
    let server = server();
    put_database(&server, "file", SCHEMA);
    restore(&server, &["file"]).expect();
    for (typed, status, words) in [("n\n", 9, "nothing was changed"), ("y\n", 1, "not the one")] {
        let mut terminal = start_until_prompt(&server, &["undo"]);
        restore(&server, &["file"]).expect();
        server.execute(&["DELETE FROM new"]);
        terminal.press(typed);
        terminal.expect(words);
        terminal.assert_exits(status);
    }
    let (before, dir) = (digest(&server), server.directory().join("db"));
    let previous = dir.join(Mark::read(&dir).unwrap().undo.unwrap());
    // A reader may have kept the WAL from being removed.
    fs::remove_file(previous.with_extension("sqlite-wal")).ok();
    for length in [5000, 0] {
        fs::File::options().write(true).open(&previous).unwrap().set_len(length).unwrap();
        quorlite(&server, &["undo"]).run().fails(1, "previous database is unusable");
    }
    fs::remove_file(previous).unwrap();
    quorlite(&server, &["undo"]).run().fails(1, "there is nothing to undo");
    assert_eq!(digest(&server), before);
}
