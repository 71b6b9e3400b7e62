//! Tests that `restore` asks for confirmation on a terminal, but not in a script.

use std::fs::{File, OpenOptions};
use std::io::{Read as _, Write as _};
use std::process::Stdio;

use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

use super::{SCHEMA, digest, put, put_database};
use crate::client::program::command;
use crate::client::pty::Pty;
use crate::support::server::Server;

/// Runs the client on a terminal and types `typed`. Returns the exit status and the output.
fn at_a_terminal(server: &Server, arguments: &[&str], typed: &str) -> (Option<i32>, String) {
    with_errors_to(None, server, arguments, typed)
}

/// Like `at_a_terminal`, but can redirect standard error.
fn with_errors_to(
    errors: Option<File>,
    server: &Server,
    arguments: &[&str],
    typed: &str,
) -> (Option<i32>, String) {
    let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).expect("there are terminals");
    grantpt(&master).and_then(|()| unlockpt(&master)).expect("it is ours");
    let name = ptsname(&master, Vec::new()).expect("it has a name").into_string();
    let open = || OpenOptions::new().read(true).write(true).open(name.as_ref().expect("ASCII"));
    let slave = || Stdio::from(open().expect("it can be opened"));
    let mut command = command(server.temp_dir());
    command.args(["-H", "127.0.0.1", "-p", &server.http().port().to_string()]).args(arguments);
    let command = command.stdin(slave()).stdout(slave());
    let command = command.stderr(errors.map_or_else(slave, Stdio::from));
    let mut child = command.spawn().expect("the client starts");
    // Drop our copies of the client's end, so that reading stops when the client exits.
    *command = std::process::Command::new("true");
    let mut master = File::from(master);
    master.write_all(typed.as_bytes()).expect("the terminal takes it");
    let mut seen = Vec::new();
    let mut buffer = [0; 4096];
    while let Ok(count @ 1..) = master.read(&mut buffer) {
        seen.extend_from_slice(&buffer[..count]);
    }
    let status = child.wait().expect("it can be waited for").code();
    (status, String::from_utf8(seen).expect("the client prints UTF-8").replace('\r', ""))
}

#[test]
fn only_a_yes_replaces_the_database() {
    let server = Server::with_one_row();
    put_database(&server, "file", SCHEMA);
    put(&server, "text", b"CREATE TABLE a(b); INSERT INTO a VALUES(1),(2);");
    let node = server.http();
    let before = digest(&server);
    let question = format!(
        "This replaces the database of {node} (1 table, 1 row) with file (1 table, 1000 rows). \
         Continue? [y/N] "
    );
    for typed in ["\n", "n\n", "yo\n", "\u{4}"] {
        for call in ["restore", "boot"] {
            let (status, seen) = at_a_terminal(&server, &[call, "file"], typed);
            assert_eq!(status, Some(9), "{seen}");
            assert!(seen.contains(&question), "{seen}");
            assert!(seen.ends_with("quorlite: nothing was changed\n"), "{seen}");
        }
    }
    let (status, seen) = at_a_terminal(&server, &["restore", "text"], "");
    assert!(status == Some(1) && seen.contains("--replace") && !seen.contains("[y/N]"), "{seen}");
    assert_eq!(digest(&server), before);
    server.execute(&["DROP TABLE t"]);
    let before = digest(&server);
    let (_, seen) = at_a_terminal(&server, &["restore", "text"], "n\n");
    let other =
        format!("This runs text (1 table, 2 rows) in the database of {node} (0 tables, 0 rows). ");
    assert!(seen.contains(&other), "{seen}");
    assert_eq!(digest(&server), before);
    let (status, seen) = at_a_terminal(&server, &["restore", "text"], "y\n");
    assert_eq!(status, Some(0), "{seen}");
    let after = digest(&server);
    assert_ne!(after, before);
    let (status, seen) = at_a_terminal(&server, &["restore", "--yes", "file"], "");
    assert_eq!(status, Some(0), "{seen}");
    assert!(seen.starts_with("restored file on "), "{seen}");
    assert_ne!(digest(&server), after);
}

#[test]
fn a_restore_from_a_pipe_needs_confirmation_too() {
    let server = Server::with_one_row();
    let file = put_database(&server, "file", SCHEMA);
    let before = digest(&server);
    let pipe = server.temp_dir().join("pipe");
    let made = std::process::Command::new("mkfifo").arg(&pipe).status();
    assert!(made.expect("there is a mkfifo").success());
    let writer = |bytes: Vec<u8>| {
        let pipe = pipe.clone();
        // The write may fail, because a declined restore does not read the pipe.
        quorlite::common::os::spawn("pipe", move || std::fs::write(pipe, bytes).ok())
            .expect("threads are there")
    };
    let writing = writer(file.clone());
    let (status, seen) = at_a_terminal(&server, &["restore", "pipe"], "n\n");
    assert_eq!(status, Some(9), "{seen}");
    assert!(seen.contains("This replaces the database of "), "{seen}");
    assert_eq!(digest(&server), before);
    writing.join().expect("it ends");
    let writing = writer(file);
    let (status, seen) = at_a_terminal(&server, &["restore", "pipe"], "y\n");
    assert_eq!(status, Some(0), "{seen}");
    assert_ne!(digest(&server), before);
    writing.join().expect("it ends");
}

#[test]
fn with_stderr_redirected_the_yes_option_is_required() {
    let server = Server::with_one_row();
    put_database(&server, "file", SCHEMA);
    let before = digest(&server);
    let log = server.temp_dir().join("log");
    let errors = || Some(File::create(&log).expect("it can be made"));
    let (status, _) = with_errors_to(errors(), &server, &["restore", "file"], "y\n");
    let stderr = std::fs::read_to_string(&log).expect("it is there");
    assert_eq!(status, Some(2), "{stderr}");
    assert!(stderr.contains("standard error is not a terminal; use --yes"), "{stderr}");
    assert_eq!(digest(&server), before);
    let (status, _) = with_errors_to(errors(), &server, &["restore", "--yes", "file"], "");
    assert_eq!(status, Some(0));
    assert_ne!(digest(&server), before);
}

#[test]
fn a_file_replaced_during_the_prompt_is_not_sent() {
    let server = Server::with_one_row();
    put_database(&server, "file", SCHEMA);
    put_database(&server, "other", "CREATE TABLE other(a);");
    let before = digest(&server);
    let port = server.http().port().to_string();
    let mut terminal = Pty::start(server.temp_dir(), &["-p", &port, "restore", "file"]);
    terminal.expect("Continue? [y/N]");
    std::fs::rename(server.temp_dir().join("other"), server.temp_dir().join("file")).unwrap();
    terminal.press("y\n");
    terminal.expect("file was replaced or written to since it was looked at");
    terminal.assert_exits(8);
    assert_eq!(digest(&server), before);
}
