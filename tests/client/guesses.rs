//! Tests the hints that the client prints for a wrongly guessed command or a refused user, and the
//! short form of `status` on a terminal.

use crate::client::program::{RunOutput, quorlite};
use crate::client::pty::Pty;
use crate::support::server::{self, Server};

/// Returns the arguments of the last `quorlite` command in the error output. No argument may
/// contain a space.
fn advised_arguments(ran: &RunOutput) -> Vec<&str> {
    ran.stderr.rsplit_once("quorlite ").unwrap().1.split_whitespace().collect()
}

#[test]
fn a_wrong_guess_prints_a_command_that_works() {
    let server = Server::fresh();
    let run = |words: &[&str]| quorlite(&server, words).run();
    let alone = |words: &[&str]| super::program::quorlite_alone(server.temp_dir(), words).run();
    run(&["-c", "CREATE TABLE t(a)"]).fails(8, "\n  quorlite execute 'CREATE TABLE t(a)' -H ");
    alone(&["-h", "localhost", "tables"]).fails(2, " -H localhost\n");
    run(&["dance"]).fails(2, "\n  backup ");
    run(&["kill"]).fails(2, "\n  quorlite kill 3fa");
    for guess in [&["save", "a.db"][..], &["check", "a.db"], &["member", "list"], &["vacuum"]] {
        let ran = run(guess);
        ran.fails(2, ":\n  quorlite ");
        alone(&advised_arguments(&ran)).expect();
    }
    let ran = run(&["backup", "list"]);
    assert_eq!((ran.status, advised_arguments(&ran)[0]), (Some(0), "backups"));
    for (words, status, right) in [
        (&["--tls-cert", "c", "d"][..], 2, "\n  quorlited -http-cert c d\n"),
        (&["export", "a.db"], 1, "\n  quorlite backup a.db\n"),
    ] {
        let (code, _, stderr) = server::run(words);
        assert!(code == Some(status) && stderr.ends_with(right), "{stderr}");
    }
}

#[test]
fn a_wrong_password_is_distinguished_from_a_missing_permission() {
    let server = Server::fresh();
    let run = |login: &str, words: &[&str]| {
        quorlite(&server, words).environment("QUORLITE_USER", login).run()
    };
    let add = |login: &str, name, perms| {
        format!("{name}:{}", run(login, &["users", "add", name, perms]).expect().trim())
    };
    let admin = add("", "admin", "all");
    let ann = add(&admin, "ann", "query");
    let (admin, ann) = (admin.as_str(), ann.as_str());
    let wrong = run("ann:wrong", &["status"]);
    wrong.fails(5, "the password of ann is wrong, or there is no such user");
    assert_eq!(run("eve:wrong", &["status"]).stderr.replace("eve", "ann"), wrong.stderr);
    let refused = run(ann, &["status"]);
    refused.fails(5, "ann lacks the permission status");
    let mut grant = advised_arguments(&refused);
    assert_eq!((grant[3], grant.pop()), ("query,status", Some("ADMIN")));
    grant.push(admin);
    run("", &grant).expect();
    run(ann, &["status"]).expect();
}

#[test]
fn only_a_terminal_gets_the_short_status() {
    let server = Server::fresh();
    let host = server.http().to_string();
    let mut terminal = Pty::start(server.temp_dir(), &["-H", &host, "status"]);
    terminal.expect("leader, ready");
    terminal.expect("quorlite status --json");
    terminal.assert_exits(0);
    assert!(terminal.text().lines().count() <= 22, "{}", terminal.text());
    let mut terminal = Pty::start(server.temp_dir(), &["-H", &host, "status", "--json"]);
    terminal.expect("\"compile_options\"");
    terminal.assert_exits(0);
    assert!(quorlite(&server, &["status"]).run().expect().starts_with("{\n  \"build\""));
}
