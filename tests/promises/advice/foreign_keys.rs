//! The warning about a dump's pragma names a command that turns foreign keys on again.

use std::process::Command;

use crate::client::program::quorlite;
use crate::support::programs::client_program;
use crate::support::server::Options;

const DUMP: &str = "PRAGMA foreign_keys=OFF;\nBEGIN;\nCREATE TABLE t(a);\nCOMMIT;\n";

fn follow_warning(arguments: &[&str]) {
    let server = Options::default().flags(&["-fk"]).start();
    let said = quorlite(&server, arguments).input(DUMP).run().stderr;
    let (_, words) = said.split_once("run: quorlite ").expect(&said);
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("\"$0\" {words}"), client_program()]);
    let ran = shell.env_clear().env("HOME", server.scratch()).output().unwrap();
    assert_eq!(server.value("PRAGMA foreign_keys"), 1, "{ran:?}");
}

#[test]
fn client_execute_with_dump() {
    follow_warning(&["execute", DUMP]);
}

#[test]
fn client_shell_with_dump() {
    follow_warning(&[]);
}
