//! Tests that `revert last` reverts the last command with the caller's name or the one that the
//! user chooses, and never an earlier write or that of another program.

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
/// Runs the command that follows it without a name.
const OTHER: &str = "env -u QUORLITE_CALLER";
const REVERT: &str = "quorlite revert last --yes";

fn shop() -> Server {
    let server = Server::fresh();
    server.execute(&SETUP);
    server
}

/// Runs a script whose commands all have the same name.
fn session(server: &Server, script: &str) -> RunOutput {
    std::fs::write(server.temp_dir().join("script"), script).unwrap();
    let placeholder = "echo text >shop.db; export QUORLITE_PLACEHOLDER=~/shop.db";
    enter(server, &format!("{placeholder}; QUORLITE_CALLER=job bash -e script"))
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
        let output = session(server, &format!("{mistake}; {OTHER} {READING}; {REVERT}"));
        assert_eq!(output.status, Some(0), "{mistake}: {output:?}");
        assert_rows(server, 2, readings);
    }
}

#[test]
fn client_revert_without_a_name_changes_nothing_in_a_script() {
    let server = shop();
    let steps = [
        "quorlite execute 'UPDATE custmer SET id = 0'",
        "quorlite execute 'DELETE FROM customer WHERE id = 99'",
        "setsid -w quorlite execute 'UPDATE reading SET v = v + 1'",
        "true",
    ];
    for (step, readings) in steps.into_iter().zip(1..) {
        for options in ["", "--yes", "--dry-run"] {
            let write = if options.is_empty() { READING } else { "true" };
            let refused =
                enter(&server, &format!("{write}; {step}; quorlite revert last {options}"));
            assert!(
                refused.status == Some(1) && refused.stderr.contains("VALUES(1)"),
                "{refused:?}"
            );
            assert_rows(&server, 2, readings);
        }
    }
    let logger = format!("for run in $(seq 10); do {READING}; done");
    follow_the_list(&server, &enter(&server, &format!("{MISTAKE}; {logger}; {REVERT}")));
    assert_rows(&server, 2, 14);
}

#[test]
fn client_revert_lists_all_of_a_command_that_ends_like_a_later_one() {
    let server = shop();
    let file = r"printf 'DELETE FROM customer;\nINSERT INTO reading(v) VALUES(1);\n' >a.sql";
    let lock = "quorlite lock job -- true";
    let refused =
        enter(&server, &format!("{file}; quorlite script a.sql; {READING}; {lock}; {REVERT}"));
    assert!(!refused.stderr.contains("quorlite_locks"), "{refused:?}");
    follow_the_list(&server, &refused);
    assert_rows(&server, 2, 1);
}

#[test]
fn client_revert_without_a_name_asks_on_a_terminal() {
    let server = shop();
    let deletes = ["DELETE FROM customer WHERE id = 1", "DELETE FROM customer WHERE id = 2"];
    enter(&server, &interleaved(&deletes)).expect();
    let host = server.http().to_string();
    for (answer, status, customers) in [("\n", 9, 0), ("9\n", 9, 0), ("2\n", 0, 2)] {
        let mut terminal = Pty::start(server.temp_dir(), &["-H", &host, "revert", "last"]);
        terminal.expect("2) 2 parts of entries");
        terminal.expect("Which one");
        terminal.press(answer);
        if status == 0 {
            terminal.expect("Continue?");
            terminal.press("y\n");
        }
        terminal.assert_exits(status);
        assert_rows(&server, customers, 2);
    }
}

#[test]
fn client_revert_keeps_the_write_before_a_step_that_failed_or_changed_nothing() {
    let server = shop();
    // Another home directory stands for another machine.
    let steps = [
        "quorlite execute 'DELETE FROM custmer'",
        "HOME=~/elsewhere quorlite execute 'DELETE FROM custmer'",
        "quorlite execute 'DELETE FROM customer WHERE id = 99'",
        "quorlite execute --queue 'INSERT INTO customer VALUES(1)'",
        "quorlite execute VACUUM",
        r"printf 'BEGIN;\nDELETE FROM customer;\nROLLBACK;\n' | quorlite",
        "quorlite script missing.sql",
        "quorlite script --mistyped a.sql",
        ": >empty.sql; quorlite script empty.sql",
        "quorlite import missing.csv customer",
        "quorlite restore missing.db",
    ];
    for (step, readings) in steps.into_iter().zip(1..) {
        let refused = session(&server, &format!("{READING}; {step} || true; {REVERT}"));
        let has_reason = refused.stderr.contains("failed or changed no data");
        assert!(refused.status == Some(1) && has_reason, "{step}: {refused:?}");
        assert_rows(&server, 2, readings);
    }
}

#[test]
fn client_revert_of_a_failed_command_reverts_what_it_has_written() {
    let server = shop();
    let file = r"printf 'DELETE FROM customer;\nDELETE FROM custmer;\n' >a.sql";
    session(&server, &format!("{READING}; {file}; quorlite script a.sql || {REVERT}")).expect();
    assert_rows(&server, 2, 1);
}

#[test]
fn client_revert_keeps_the_write_before_a_step_that_did_not_reach_the_node() {
    let mut server = shop();
    session(&server, READING).expect();
    server.kill9();
    assert_ne!(session(&server, MISTAKE).status, Some(0));
    server.start();
    session(&server, REVERT).fails(1, "failed or changed no data");
    assert_rows(&server, 2, 1);
}

#[test]
fn client_revert_after_commands_that_are_not_meant_to_write() {
    let server = shop();
    let checks = "quorlite query 'SELECT 1'; quorlite query 'SELECT x' || true; \
        quorlite lock job -- true; quorlite backup a.db; quorlite restore a.db --dry-run";
    session(&server, &format!("{READING}; {MISTAKE}; {checks}; {REVERT}")).expect();
    assert_rows(&server, 2, 1);
}

#[test]
fn client_revert_by_a_program_that_uses_the_api() {
    let server = shop();
    let post = |route: &str, sender: &str, body: &str| {
        let url = format!("{}/db/{route}", server.http());
        let curl = format!("curl -s '{url}' -H 'X-QUORLITE-SENDER: {sender}' -d '{body}'");
        serde_json::from_str::<serde_json::Value>(&enter(&server, &curl).expect()).unwrap()
    };
    let entry = &post("execute?raft_index", "abc", r#"["DELETE FROM customer"]"#)["raft_index"];
    enter(&server, READING).expect();
    let own = post("archive/preview?entries=last", "abc", "");
    assert_eq!((&own["entry"], &own["doubt"]), (entry, &json!(null)));
    for sender in ["abd", "malformed"] {
        let other = post("archive/preview?entries=last", sender, "");
        assert!(other["doubt"].as_str().unwrap().contains("DELETE FROM customer"), "{other}");
    }
}

#[test]
fn client_revert_of_a_write_that_waits_in_the_queue_with_others() {
    let mut server = Options::default().build();
    server.change_flags(&["-write-queue-timeout", "1h"]);
    server.start();
    server.execute(&SETUP);
    server.post("/db/execute?queue", &json!(["INSERT INTO reading(v) VALUES(1)"]));
    let script = format!("{READING}; {MISTAKE} --queue; {OTHER} {READING} --queue; {REVERT}");
    assert!(session(&server, &script).expect().contains("request 2"));
    assert_rows(&server, 2, 3);
}

#[test]
fn client_revert_behind_thousands_of_statements() {
    let server = shop();
    let logger =
        "seq -f 'INSERT INTO reading(v) VALUES(%g);' 1000 | QUORLITE_CALLER= quorlite execute";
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
        format!("echo '{sql};'; {wait}; {OTHER} {READING} >&2;")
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
    let shell = format!("export QUORLITE_CALLER=job; quorlite; {REVERT}");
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
fn client_revert_by_a_caller_with_a_name() {
    let server = shop();
    let run_as =
        |name: &str, line: &str| session(&server, &format!("QUORLITE_CALLER={name} {line}"));
    run_as("deploy", READING).expect();
    run_as("deploy", MISTAKE).expect();
    run_as("logger", "quorlite execute 'UPDATE reading SET v = 2'").expect();
    server.execute(&["INSERT INTO reading(v) VALUES(3)"]);
    run_as("other", REVERT).fails(1, "no recent write with this");
    run_as("deploy", REVERT).expect();
    run_as("deploy", REVERT).fails(1, "already");
    assert_rows(&server, 2, 2);
    assert_eq!(server.value("SELECT sum(v) FROM reading"), 5);
}
