//! Tests the client's `ps`, `kill` and `doctor` commands and Ctrl-C, as a user would use them at a
//! terminal.

use std::fs;

use serde_json::{Value, json};

use super::{
    ENDLESS, KILLED, RUNAWAY, assert_killed, assert_rows, find, id, kill, list, node, replica,
    runaway, send,
};
use crate::client::pty::Pty;
use crate::promises::advice::message::advised;
use crate::promises::site::WAIT_MAX;
use crate::promises::terminal::{enter, output, shell};
use crate::support::eventually;
use crate::support::hrana::Stream;
use crate::support::server::Server;

fn start(server: &Server, words: &[&str]) -> Pty {
    Pty::start(server.temp_dir(), &[&["-H", server.http().to_string().as_str()], words].concat())
}

/// Runs a command whose write never ends, twice. Ends it the first time by a kill and the second
/// time by Ctrl-C, and asserts that it wrote nothing.
fn check_kill_and_ctrl_c(words: &[&str]) {
    let server = node();
    let script = format!(
        "BEGIN;\nINSERT INTO t VALUES(1);\n{RUNAWAY};\nCOMMIT;\nINSERT INTO t VALUES(2);\n"
    );
    fs::write(server.temp_dir().join("long.sql"), script).unwrap();
    fs::write(server.temp_dir().join("rows.csv"), "v\n1\n").unwrap();
    let trigger = format!("CREATE TRIGGER long AFTER INSERT ON endless_rows BEGIN {RUNAWAY}; END");
    server.execute(&["CREATE TABLE endless_rows(v)", &trigger]);
    let mut terminal = start(&server, words);
    assert_eq!(kill(&server, &runaway(&server)), 200, "the kill");
    terminal.expect(KILLED);
    terminal.assert_exits(1);
    assert_rows(&server, "");
    let mut terminal = start(&server, words);
    runaway(&server);
    terminal.press("\x03");
    terminal.assert_killed_by_sigint();
    assert_rows(&server, "");
}

#[test]
fn client_execute() {
    check_kill_and_ctrl_c(&["execute", RUNAWAY]);
    check_kill_and_ctrl_c(&["execute", "--once", RUNAWAY]);
}

#[test]
fn client_script() {
    check_kill_and_ctrl_c(&["script", "long.sql"]);
}

#[test]
fn client_script_does_not_send_a_killed_write_again() {
    let server = node();
    let rest = "UPDATE t SET v = 2;\n".repeat(20);
    // The first two writes share a request, in a series or in a run of INSERTs.
    for first in ["DELETE FROM t", "INSERT INTO t VALUES(1)"] {
        let script = format!("{first};\n{RUNAWAY};\n{rest}");
        fs::write(server.temp_dir().join("long.sql"), script).unwrap();
        let mut terminal = start(&server, &["script", "--keep-going", "long.sql"]);
        assert_eq!(kill(&server, &runaway(&server)), 200, "the kill");
        terminal.expect(KILLED);
        terminal.assert_exits(1);
        assert_rows(&server, "");
    }
}

#[test]
fn client_sqlite3() {
    check_kill_and_ctrl_c(&["sqlite3", "app.db", ".read long.sql"]);
}

#[test]
fn client_import() {
    check_kill_and_ctrl_c(&["import", "rows.csv", "endless_rows"]);
}

#[test]
fn client_restore() {
    // SQL text is restored only into a database without tables.
    let server = node();
    server.execute(&["DROP TABLE t"]);
    let script = format!("CREATE TABLE t(v);\n{RUNAWAY};\n");
    fs::write(server.temp_dir().join("long.sql"), script).unwrap();
    let words = ["restore", "--yes", "--no-verify", "long.sql"];
    let mut terminal = start(&server, &words);
    assert_eq!(kill(&server, &runaway(&server)), 200, "the kill");
    terminal.expect(KILLED);
    terminal.assert_exits(1);
    let mut terminal = start(&server, &words);
    runaway(&server);
    terminal.press("\x03");
    terminal.assert_killed_by_sigint();
    // This fails if either restore has created the table.
    server.execute(&["CREATE TABLE t(v)"]);
    assert_rows(&server, "");
}

#[test]
fn client_query() {
    let server = node();
    let mut terminal = start(&server, &["query", ENDLESS]);
    find(&server, "running", "endless");
    terminal.press("\x03");
    terminal.assert_killed_by_sigint();
    eventually("it ends", WAIT_MAX, || list(&server).is_empty().then_some(()));
}

#[test]
fn client_shell_goes_on_after_ctrl_c() {
    let leader = node();
    let follower = replica(&leader, "2").start();
    let mut terminal = start(&follower, &[]);
    for sql in [RUNAWAY, ENDLESS] {
        terminal.expect("> ");
        terminal.press(&format!("{sql};\r"));
        find(&leader, "running", "endless");
        terminal.press("\x03");
        terminal.expect(KILLED);
    }
    terminal.expect("> ");
    terminal.press("INSERT INTO t VALUES(1);\r");
    terminal.expect("1 row affected");
    terminal.expect("> ");
    terminal.press(".quit\r");
    terminal.assert_exits(0);
    assert_rows(&leader, "1");
}

#[test]
fn lines_that_reach_the_shell_together_all_run() {
    let server = node();
    let mut terminal = start(&server, &[]);
    terminal.expect("> ");
    terminal.press("INSERT INTO t VALUES(1);\rUPDATE t SET v = 2;\r.quit\r");
    terminal.assert_exits(0);
    assert_rows(&server, "2");
}

#[test]
fn client_ps_works_through_a_follower_beside_a_dead_member() {
    let leader = node();
    let [follower, mut dead] = ["2", "3"].map(|id| replica(&leader, id).start());
    enter(&follower, "quorlite ready --sync --wait 1m").expect();
    dead.kill9();
    let client = send(&follower, "/db/execute", &json!([RUNAWAY]));
    runaway(&leader);
    let [table, lines] = ["quorlite ps", "quorlite ps --json"].map(|line| {
        eventually(line, WAIT_MAX, || {
            Some(enter(&follower, line)).filter(|output| {
                output.status == Some(0)
                    && output.stdout.contains("endless")
                    && output.stderr.contains("node 3 is missing")
            })
        })
    });
    let work: Value = serde_json::from_str(&lines.stdout).unwrap();
    assert_eq!(work["sql"], RUNAWAY.replace("secret", "?"));
    assert!(table.stdout.contains(id(&work)) && !table.stdout.contains("secret"), "{table:?}");
    let line = format!("quorlite kill {}", id(&work));
    enter(&follower, &line).expect();
    assert_killed(client);
    enter(&follower, &line).fails(1, "already ended");
}

#[test]
fn client_kill_is_advised_by_a_write_that_times_out() {
    let leader = node();
    let follower = replica(&leader, "2").start();
    let by_route = || follower.post("/db/execute?timeout=1s", &json!(["DELETE FROM t"])).text();
    let by_client = || enter(&follower, "quorlite -t 1s execute 'DELETE FROM t'").stderr;
    for write in [&by_route as &dyn Fn() -> String, &by_client] {
        let mut holder = Stream::to(leader.http());
        holder.all(&["BEGIN", "INSERT INTO t VALUES(1)"]);
        let message = eventually("it names the cause", WAIT_MAX, || {
            Some(write()).filter(|text| text.contains("(INSERT) has blocked"))
        });
        enter(&follower, &advised(&message.replace('"', "\n"), "quorlite kill")).expect();
        assert_eq!(holder.fail("COMMIT"), "TRANSACTION_KILLED");
    }
}

#[test]
fn client_doctor_names_a_write_whose_client_has_gone() {
    let server = node();
    let client = send(&server, "/db/execute", &json!([RUNAWAY]));
    runaway(&server);
    drop(client);
    let message = eventually("doctor finds it", WAIT_MAX, || {
        Some(enter(&server, "quorlite doctor -q").stdout)
            .filter(|text| text.contains("has blocked"))
    });
    let advice = advised(&message, "quorlite kill");
    assert!(advice.contains(&format!("-p {}", server.http().port())), "{advice}");
    output(&mut shell(server.temp_dir(), &advice)).expect();
    assert_rows(&server, "");
    assert!(!enter(&server, "quorlite doctor -q").stdout.contains("has blocked"));
}
