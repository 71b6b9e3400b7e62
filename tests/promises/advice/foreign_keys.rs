//! Tests that the refusal of a lone `PRAGMA foreign_keys=OFF` suggests a command that turns foreign
//! keys off.

use super::message::advised;
use crate::client::program::quorlite;
use crate::promises::terminal::{output, shell};
use crate::support::server::Options;

const OFF: &str = "PRAGMA foreign_keys=OFF;\n";

fn follow_refusal(arguments: &[&str]) {
    let server = Options::default().flags(&["-fk"]).start();
    server.execute(&["CREATE TABLE t(a)"]);
    let stderr = quorlite(&server, arguments).input(OFF).run().stderr;
    let result = output(&mut shell(server.temp_dir(), &advised(&stderr, "quorlite settings")));
    assert_eq!(server.value("PRAGMA foreign_keys"), 0, "{result:?}");
}

#[test]
fn client_execute_with_a_lone_pragma() {
    follow_refusal(&["execute", OFF]);
}

#[test]
fn client_shell_with_a_lone_pragma() {
    follow_refusal(&[]);
}
