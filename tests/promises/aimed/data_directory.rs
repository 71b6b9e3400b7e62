//! Tests that the server's commands that read a data directory change nothing in it.

use crate::promises::crashed_node::{COUNT, crashed, erase_end_of_log, files_in, rescue, text};
use crate::support::server::{Server, run};

fn changes_nothing(read: impl FnOnce(&Server)) {
    let server = crashed();
    erase_end_of_log(&server);
    let before = files_in(server.directory());
    read(&server);
    assert_eq!(files_in(server.directory()), before, "the files");
}

#[test]
fn server_log() {
    changes_nothing(|server| {
        assert!(run(&["log", text(server.directory())]).1.contains("order-1-"));
    });
}

#[test]
fn server_rescue() {
    changes_nothing(|server| assert!(rescue(server, COUNT).1 > 0));
}
