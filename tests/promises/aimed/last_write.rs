//! Tests that `revert last` reverts the caller's own last write or nothing, and never the write of
//! another program, such as a cron job or a background job of the same script.

use serde_json::json;

use crate::client::program::RunOutput;
use crate::client::pty::Pty;
use crate::promises::advice::message::advised;
use crate::promises::terminal::enter;
use crate::support::server::{Options, Server};

const SETUP: [&str; 3] = [
    "CREATE TABLE customer(id INTEGER PRIMARY KEY)",
    "CREATE TABLE reading(id INTEGER PRIMARY KEY, v)",
    "INSERT INTO customer VALUES(1), (2)",
];
const MISTAKE: &str = "quorlite execute 'DELETE FROM customer'";
const READING: &str = "quorlite execute 'INSERT INTO reading(v) VALUES(1)'";
const REVERT: &str = "quorlite revert last --yes";

fn shop() -> Server {
    let server = Server::fresh();
    server.execute(&SETUP);
    server
}

/// Runs a script in a new Unix session, as cron, `ssh` and `docker exec` do.
fn session(server: &Server, script: &str) -> RunOutput {
    std::fs::write(server.temp_dir().join("script"), script).unwrap();
    let placeholder = "echo text >shop.db; export QUORLITE_PLACEHOLDER=~/shop.db";
    enter(server, &format!("{placeholder}; setsid -w env --default-signal bash -e script"))
}

#[track_caller]
fn assert_rows(server: &Server, customers: u64, readings: u64) {
    let counts = "SELECT (SELECT count(*) FROM customer) || '/' || count(*) FROM reading";
    assert_eq!(server.value(counts), format!("{customers}/{readings}"), "customers and readings");
}

/// Runs the `revert` command that the refusal lists below the mistaken `DELETE`.
#[track_caller]
fn follow_the_list(server: &Server, refused: &RunOutput) {
    assert_eq!(refused.status, Some(1), "{refused:?}");
    let (_, below) = refused.stderr.split_once(": DELETE FROM customer").expect(&refused.stderr);
    enter(server, &advised(below, "quorlite revert")).expect();
}

#[test]
fn client_revert_beside_a_cron_job_at_each_entrance_of_a_follower() {
    let leader = shop();
    let join = leader.raft().to_string();
    let flags = ["-join", &join, "-raft-non-voter", "-node-id", "replica"];
    let server = &Options::default().flags(&flags).start();
    let mistakes = [
        MISTAKE,
        "quorlite execute --queue 'DELETE FROM customer'",
        "echo 'DELETE FROM customer;' | quorlite",
        r"printf 'BEGIN;\nDELETE FROM customer;\nCOMMIT;\n' | quorlite",
        "echo 'DELETE FROM customer;' >a.sql; quorlite script a.sql",
        "quorlite sqlite3 shop.db 'DELETE FROM customer'",
        "quorlite execute 'INSERT INTO customer VALUES(3)'; quorlite backup a.db; \
         quorlite revert last; quorlite restore a.db --table customer --yes",
        r"printf 'id\n3\n' >a.csv; quorlite import a.csv customer",
        "cat a.csv | quorlite import - customer --follow",
        "seq -f 'DELETE FROM customer WHERE id = %0200g;' 400 | quorlite execute",
    ];
    for (mistake, readings) in mistakes.into_iter().zip(1..) {
        let output = session(server, &format!("{mistake}; setsid -w {READING}; {REVERT}"));
        assert_eq!(output.status, Some(0), "{mistake}: {output:?}");
        assert_rows(server, 2, readings);
    }
}

#[test]
fn client_revert_through_wrappers_beside_a_cron_job_of_the_same_user() {
    let mut server = Options::default().login("ann", "secret").build();
    let file = server.temp_dir().join("users.json");
    let users = json!([{ "username": "ann", "password": "secret", "perms": ["all"] }]);
    std::fs::write(&file, users.to_string()).unwrap();
    server.change_flags(&["-auth", file.to_str().unwrap()]);
    server.start();
    server.execute(&SETUP);
    // Like the real `sudo`, this stand-in runs its command in a new session.
    let sudo = r#"printf '#!/bin/sh\nsetsid -w "$@"\nexit $?\n' >sudo; chmod +x sudo"#;
    enter(&server, sudo).expect();
    let wrappers = ["% | cat", "x=$(%)", "timeout 99 %", "sh -c \"%; exit\"", "./sudo %"];
    for (wrapper, round) in wrappers.into_iter().zip(1..) {
        let [mistake, revert] = [MISTAKE, REVERT].map(|command| wrapper.replace('%', command));
        let script = format!("{READING}; {mistake}; setsid -w {READING}; {revert}");
        session(&server, &script.replace("quorlite", "quorlite -u ann:secret")).expect();
        assert_rows(&server, 2, 2 * round);
    }
}

#[test]
fn client_revert_beside_a_job_of_the_same_script() {
    let server = shop();
    enter(&server, "mkfifo go wrote").expect();
    let ended = format!("(cat go; {READING}; :) & {MISTAKE}; : >go; wait; {REVERT}");
    session(&server, &ended).expect();
    assert_rows(&server, 2, 1);
    // This job has no way to detect that it runs in the background.
    let job = format!("timeout 99 sh -c \"cat go; {READING}; : >wrote; cat go\" &");
    let running = format!("trap ': >go' EXIT; : >go; cat wrote; {REVERT}");
    session(&server, &format!("{job} {MISTAKE}; {running}")).expect();
    assert_rows(&server, 2, 2);
    for (script, readings) in [
        (format!("{job} {MISTAKE}; : >go; cat wrote; : >go; wait; {REVERT}"), 3),
        (format!("{MISTAKE}; {job} {running}"), 4),
        (format!("{READING}; {MISTAKE} & wait; {REVERT}"), 5),
    ] {
        follow_the_list(&server, &session(&server, &script));
        assert_rows(&server, 2, readings);
    }
    let inner = format!("({MISTAKE}; : >wrote; cat go; {REVERT}; :) &");
    session(&server, &format!("{inner} cat wrote; {READING}; : >go; wait $!")).expect();
    assert_rows(&server, 2, 6);
}

#[test]
fn client_revert_takes_no_good_write_for_a_failed_one_or_for_that_of_an_orphan() {
    let server = shop();
    let fails = "quorlite execute 'INSERT INTO customer VALUES(1)'";
    assert_eq!(
        session(&server, &format!("{READING}; ({fails} || {REVERT}; exit); exit")).status,
        Some(1)
    );
    let orphan = format!("mkfifo go wrote; ( (cat go; {MISTAKE}; : >wrote) & ); : >go; cat wrote");
    follow_the_list(
        &server,
        &session(&server, &format!("({READING}; {orphan}; {REVERT}; exit); exit")),
    );
    assert_rows(&server, 2, 2);
}

#[test]
fn client_revert_beside_a_job_of_the_same_terminal() {
    let server = shop();
    let start = format!("PATH=${{0%/*}}:$PATH QUORLITE_HOST={} exec bash --norc", server.http());
    let mut terminal = Pty::start_under(server.temp_dir(), &["sh", "-c", &start], &[]);
    let job = format!("mkfifo go; (cat go; {READING}; :) &");
    terminal.press(&format!("{job} {MISTAKE}; : >go; wait; {REVERT}; exit\n"));
    terminal.assert_exits(0);
    assert_rows(&server, 2, 1);
}

#[test]
fn client_revert_of_a_write_that_waits_in_the_queue_with_others() {
    let mut server = Options::default().build();
    server.change_flags(&["-write-queue-timeout", "1h"]);
    server.start();
    server.execute(&SETUP);
    server.post("/db/execute?queue", &json!(["INSERT INTO reading(v) VALUES(1)"]));
    let script = format!("{READING}; {MISTAKE} --queue; setsid -w {READING} --queue; {REVERT}");
    assert!(session(&server, &script).expect().contains("request 2"));
    assert_rows(&server, 2, 3);
}

#[test]
fn client_revert_in_a_new_terminal() {
    let server = Server::fresh();
    session(&server, &format!("quorlite execute '{}'; {MISTAKE}", SETUP.join(";"))).expect();
    session(&server, REVERT).expect();
    assert_rows(&server, 2, 0);
    session(&server, MISTAKE).expect();
    session(&server, &format!("for run in $(seq 10); do setsid -w {READING}; done")).expect();
    follow_the_list(&server, &session(&server, REVERT));
    assert_rows(&server, 2, 10);
}

#[test]
fn client_revert_of_a_mistake_by_another_program() {
    let server = shop();
    enter(&server, READING).expect();
    server.execute(&["DELETE FROM customer"]);
    session(&server, READING).expect();
    assert_eq!(session(&server, REVERT).status, Some(1));
    follow_the_list(&server, &enter(&server, REVERT));
    assert_rows(&server, 2, 2);
}

#[test]
fn client_revert_behind_thousands_of_statements() {
    let server = shop();
    let logger = "seq -f 'INSERT INTO reading(v) VALUES(%g);' 1000 | setsid -w quorlite execute";
    session(&server, &format!("{MISTAKE}; {logger}; {logger}; {logger}; {REVERT}")).expect();
    assert_rows(&server, 2, 3000);
}

#[test]
fn client_revert_of_a_command_with_several_writes() {
    let server = shop();
    let purge = r"printf 'DELETE FROM customer WHERE id = 1;\nSELECT 1;\nDELETE FROM customer;\nDELETE FROM customer;\n' >a.sql";
    let mistakes = [
        "quorlite script a.sql",
        "quorlite <a.sql",
        "quorlite sqlite3 shop.db <a.sql",
        "(echo id; seq 3 9) | quorlite import --batch 2 - customer",
    ];
    for (mistake, readings) in mistakes.into_iter().zip(1..) {
        session(&server, &format!("{purge}; {READING}; {mistake}; {REVERT}")).expect();
        assert_rows(&server, 2, readings);
        assert_eq!(session(&server, &format!("{mistake}; {REVERT}; {REVERT}")).status, Some(1));
        assert_rows(&server, 2, readings);
    }
}

/// Returns a command line that pipes the statements into one client, and lets a logger write after
/// each of them.
fn interleaved(statements: &[&str]) -> String {
    let step = |sql: &&str| {
        // The history omits the values of a statement that has matched no row.
        let start = sql.trim_end_matches(|letter: char| letter.is_ascii_digit());
        let has_run = format!("quorlite history -n 1 2>/dev/null | grep -F '{start}' >&2");
        let wait = format!("for _ in $(seq 600); do {has_run} && break; sleep 0.1; done");
        format!("echo '{sql};'; {wait}; setsid -w {READING} >&2;")
    };
    format!("({}) | quorlite", statements.iter().map(step).collect::<String>())
}

#[test]
fn client_revert_of_a_command_that_a_logger_has_split() {
    let server = shop();
    let deletes = ["DELETE FROM customer WHERE id = 1", "DELETE FROM customer WHERE id = 2"];
    let mistake = interleaved(&deletes);
    let output = session(&server, &format!("{mistake}; quorlite revert last --dry-run; {REVERT}"));
    assert!(output.status == Some(0) && output.stderr.contains("2 parts"), "{output:?}");
    assert_rows(&server, 2, 2);

    // The second statement matches no row, and must not count as a later write.
    let repeated = interleaved(&["DELETE FROM customer", "DELETE FROM customer WHERE id = 2"]);
    session(&server, &format!("{repeated}; {REVERT}")).expect();
    assert_rows(&server, 2, 4);

    // The first part cannot be reverted while the second is in effect.
    let dependent = ["INSERT INTO customer VALUES(3)", "DROP TABLE customer"];
    let refused = session(&server, &format!("{}; {REVERT}", interleaved(&dependent)));
    let (reason, steps) = refused.stderr.split_once("in this order:").expect(&refused.stderr);
    assert!(refused.status == Some(1) && reason.contains("nothing was changed"), "{refused:?}");
    assert_eq!(server.value("SELECT count(*) FROM sqlite_schema"), 1);
    session(&server, steps).expect();
    assert_rows(&server, 2, 6);
}

#[test]
fn client_revert_of_one_input_of_the_interactive_shell() {
    let server = shop();
    let shell = format!("quorlite; {REVERT}");
    let start = format!("PATH=${{0%/*}}:$PATH; export QUORLITE_HOST={}; {shell}", server.http());
    let mut terminal = Pty::start_under(server.temp_dir(), &["sh", "-c", &start], &[]);
    terminal.expect("> ");
    terminal.press("INSERT INTO reading(v) VALUES(1);\n");
    terminal.expect("1 row affected");
    terminal.expect("> ");
    terminal.press("DELETE FROM customer;\n");
    terminal.expect("2 rows affected");
    terminal.expect("> ");
    terminal.press(".quit\n");
    terminal.assert_exits(0);
    assert_rows(&server, 2, 1);
}

#[test]
fn client_revert_of_a_mistake_in_another_login() {
    let server = shop();
    follow_the_list(
        &server,
        &session(&server, &format!("{READING}; setsid -w {MISTAKE}; {REVERT}")),
    );
    assert_rows(&server, 2, 1);
    let job = "setsid -w quorlite execute 'UPDATE reading SET v = v + 1'";
    session(&server, &format!("{job}; {MISTAKE}; {job}; {REVERT}")).expect();
    assert_rows(&server, 2, 1);
    assert_eq!(server.value("SELECT v FROM reading"), 3);
}

#[test]
fn client_revert_by_a_caller_with_a_name() {
    let server = shop();
    let run_as =
        |name: &str, line: &str| session(&server, &format!("QUORLITE_CALLER={name} {line}"));
    run_as("deploy", READING).expect();
    run_as("deploy", MISTAKE).expect();
    run_as("logger", "quorlite execute 'UPDATE reading SET v = 2'").expect();
    server.execute(&["INSERT INTO reading(v) VALUES(3)"]);
    run_as("other", REVERT).fails(1, "no recent write of yours");
    let output = run_as("deploy", REVERT);
    assert!(output.status == Some(0) && output.stderr.contains("SET v = 2"), "{output:?}");
    run_as("deploy", REVERT).fails(1, "already");
    assert_rows(&server, 2, 2);
    assert_eq!(server.value("SELECT sum(v) FROM reading"), 5);
}

#[test]
fn client_revert_names_the_failed_command_that_it_skips() {
    let server = shop();
    let failures = [
        ("quorlite execute 'DELETE FROM custmer'", "DELETE FROM custmer (failed"),
        (r"printf 'BEGIN;\nDELETE FROM customer;\nROLLBACK;\n' | quorlite", "a later command"),
    ];
    for ((failure, notice), readings) in failures.into_iter().zip(1..) {
        let output = session(&server, &format!("{READING}; {failure} || true; {REVERT}"));
        assert!(output.status == Some(0) && output.stderr.contains(notice), "{output:?}");
        assert_rows(&server, 2, readings - 1);
        enter(&server, &advised(&output.stderr, "quorlite revert")).expect();
        assert_rows(&server, 2, readings);
    }
}
