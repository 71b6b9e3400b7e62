//! Tests of conventions that shell scripts rely on: Ctrl-C, and numbers, file names and URLs as
//! arguments.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use rustix::process::Signal;

use crate::client::program::{command, quorlite, quorlite_alone};
use crate::client::pty::Pty;
use crate::support::server::Server;

#[test]
fn ctrl_c_stops_the_script_and_kill_gives_a_status() {
    let server = Server::fresh();
    let host = server.http().to_string();
    let start = |starter: &[&str], words: &[&str]| {
        let words = [&["-H", host.as_str()], words].concat();
        let mut terminal = Pty::start_under(server.temp_dir(), starter, &words);
        terminal.expect("begun");
        terminal
    };
    let (bash, job) = (["bash", "-c", "\"$@\"; exit 77", "-"], "echo begun; read line");
    let watch = ["watch", "SELECT 'begun'"];
    for words in [
        &watch[..],
        &["watch", "--exec", "echo begun; read line < /dev/tty", "SELECT 1"],
        &["lock", "a", "--", "sh", "-c", job],
        &["-u", "begun", "leader"],
    ] {
        let mut terminal = start(&bash, words);
        terminal.press("\x03");
        terminal.assert_killed_by_sigint();
    }
    assert_eq!(server.value("SELECT count(holder) FROM quorlite_locks"), 0);
    let catching = "trap 'exit 0' INT; echo begun; for i in $(seq 600); do sleep 0.1; done";
    let mut terminal = start(&bash, &["lock", "a", "--", "sh", "-c", catching]);
    terminal.press("\x03");
    terminal.assert_exits(77);
    let mut terminal = start(&[], &watch);
    terminal.signal(Signal::INT);
    terminal.assert_exits(9);
}

#[test]
fn negative_numbers_from_bc_and_awk_are_parameters() {
    let server = Server::fresh();
    let run = |words: &[&str]| quorlite(&server, words).run();
    for number in ["-.5", "-1e-05", "-1.5E+10", "-0,5", "-inf", "-nan"] {
        let printed = run(&["query", "SELECT ?, typeof(?)", number, "-3", "-f", "list"]).expect();
        assert_eq!(printed, format!("{number}|integer\n"));
    }
    server.execute(&["CREATE TABLE t(a REAL)"]);
    run(&["execute", "INSERT INTO t VALUES(?), (?)", "-.5", "-25e-02"]).expect();
    assert_eq!(server.value("SELECT sum(a) FROM t"), -0.75);
    run(&["query", "SELECT ?", "-.5", "--frob"]).fails(2, "'--frob'");
    run(&["query", "SELECT 1", "--in", "-.5"]).fails(2, "unexpected argument");
    run(&["leader", "-.5"]).fails(2, "unexpected argument '-.5'");
}

#[test]
fn any_file_name_can_be_an_idempotency_key() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(a)"]);
    let names: [&[u8]; 9] =
        [b"a", b" a ", b"\"a\"", b"a\n", b"\xc3\xa4", b"\xe4", b"\xf6", &[b'a'; 256], &[b'a'; 257]];
    for name in names.iter().chain(&names) {
        let mut execute = command(server.temp_dir());
        execute.args(["-H", &server.http().to_string(), "execute", "INSERT INTO t VALUES(1)"]);
        let ran =
            execute.arg(OsStr::from_bytes(&[&b"--once="[..], name].concat())).output().unwrap();
        assert!(ran.status.success(), "{ran:?}");
    }
    assert_eq!(server.value("SELECT count(*) FROM t"), names.len());
}

#[test]
fn a_host_may_be_a_url() {
    let server = Server::fresh();
    let (address, home) = (server.http(), server.temp_dir());
    let run = |words: &[&str]| quorlite_alone(home, &[words, &["leader"]].concat());
    for url in [format!("http://{address}"), format!("//{address}/"), format!("{address}/")] {
        run(&["--host", &url]).run().expect();
        std::fs::write(home.join("options"), format!("--host={url}\n")).unwrap();
        run(&[]).environment("QUORLITE_CONFIG", "options").run().expect();
    }
    let (url, port) = (format!("http://{}", address.ip()), address.port().to_string());
    run(&["-H", &url, "-p", &port]).run().expect();
    run(&["-i", "-H", &format!("https://{address}")]).run().fails(3, "https://");
}
