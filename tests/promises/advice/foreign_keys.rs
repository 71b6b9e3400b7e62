//! Tests that the warning about a dump's `PRAGMA foreign_keys=OFF` suggests a command that turns
//! foreign keys on again.

use super::message::advised;
use crate::client::program::quorlite;
use crate::promises::terminal::{output, shell};
use crate::support::server::Options;

const DUMP: &str = "PRAGMA foreign_keys=OFF;\nBEGIN;\nCREATE TABLE t(a);\nCOMMIT;\n";

fn follow_warning(arguments: &[&str]) {
    let server = Options::default().flags(&["-fk"]).start();
    let stderr = quorlite(&server, arguments).input(DUMP).run().stderr;
    let result = output(&mut shell(server.temp_dir(), &advised(&stderr, "quorlite execute")));
    assert_eq!(server.value("PRAGMA foreign_keys"), 1, "{result:?}");
}

#[test]
fn client_execute_with_dump() {
    follow_warning(&["execute", DUMP]);
}

#[test]
fn client_shell_with_dump() {
    follow_warning(&[]);
}
