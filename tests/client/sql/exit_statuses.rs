//! The exit status of SQL commands for each kind of failure.
//!
//! These are quick tests.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use super::imports::COLUMN_N;
use crate::client::fake::{Fake, reply};
use crate::client::program::{command, quorlite, quorlite_alone};
use crate::support::programs::client_program;
use crate::support::server::Server;

/// Runs the client against a server that always sends `answer`, except to the query with which
/// `import` finds the columns.
fn against(
    answer: &'static [u8],
    arguments: &[&str],
    input: &str,
) -> crate::client::program::RunOutput {
    let is_import = arguments.contains(&"import");
    let fake = Fake::start(move |head| match is_import && head.starts_with("POST /db/query") {
        true => reply("200 OK", &[], COLUMN_N),
        false => answer.to_vec(),
    });
    let home = tempfile::tempdir().expect("a temporary directory can be made");
    let port = fake.address.port().to_string();
    let arguments = [&["-H", "127.0.0.1", "-p", &port], arguments].concat();
    quorlite_alone(home.path(), &arguments).input(input).run()
}

/// Runs the client against a server that responds with this JSON body and header.
fn against_json(
    json: &'static str,
    header: &'static str,
    arguments: &[&str],
    input: &str,
) -> crate::client::program::RunOutput {
    let headers: Vec<(&str, &str)> = header.split_once(": ").into_iter().collect();
    let answer = reply("200 OK", &headers, json.as_bytes()).leak();
    against(answer, arguments, input)
}

#[test]
fn a_node_that_cannot_answer_now_is_status_4() {
    let leaderless = reply("503 Service Unavailable", &[], b"leader not found\n").leak();
    for arguments in [&["query", "SELECT 1"], &["execute", "DELETE FROM t"], &["schema", "-q"]] {
        against(leaderless, arguments, "").fails(4, "leader not found");
    }
    let stale = r#"{"results":[],"error":"stale read"}"#;
    against_json(stale, "", &["query", "--level", "none", "SELECT 1"], "").fails(4, "stale read");
    let unconfirmed = r#"{"results":[],"error":"leadership was not confirmed in time: try again"}"#;
    against_json(unconfirmed, "", &["tables"], "").fails(4, "leadership was not confirmed");
}

#[test]
fn an_unknown_outcome_is_status_6_and_reports_its_lines() {
    let unknown = r#"{"results":[],"error":"leadership lost: the write may yet be applied"}"#;
    let header = "X-QUORLITE-OUTCOME: unknown";
    against_json(unknown, header, &["execute", "DELETE FROM t"], "").fails(6, "may yet be applied");
    let script = "\nBEGIN;\nDELETE FROM t;\nDELETE FROM u;\nCOMMIT;\n";
    let ran = against_json(unknown, header, &["script", "-"], script);
    ran.fails(6, "quorlite: stdin:3: lines 3 to 4: ");
    ran.fails(6, "leadership lost: the write may yet be applied");
    let csv = "n\n1\n";
    against_json(unknown, header, &["import", "-", "t"], csv).fails(6, "may yet be applied");

    // A truncated response means an unknown outcome for a write and a failure for a read.
    let cut = b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\nConnection: close\r\n\r\n{\"results\":[";
    against(cut, &["execute", "DELETE FROM t"], "").fails(6, "quorlite: ");
    against(cut, &["script", "-"], "\nDELETE FROM t").fails(6, "quorlite: stdin:2: ");
    against(cut, &["query", "SELECT 1"], "").fails(3, "quorlite: ");
    against(cut, &["script", "-"], "SELECT 1").fails(3, "quorlite: stdin:1: ");
}

#[test]
fn a_write_with_an_incomplete_response_is_status_6() {
    let late = reply("408 Request Timeout", &[], b"queue wait timeout\n").leak();
    let queued = ["execute", "--queue", "--wait", "INSERT INTO t VALUES(1)"];
    against(late, &queued, "").fails(6, "the outcome is unknown, so check");
    against(late, &["query", "SELECT 1"], "").fails(1, "queue wait timeout");
    for answer in [r#"{"results":["#, "<html>", "{}", r#"{"results":[]}"#] {
        let run = |arguments: &[&str], input| against_json(answer, "", arguments, input);
        run(&["execute", "DELETE FROM t"], "").fails(6, "the outcome is unknown, so check");
        run(&["script", "-"], "DELETE FROM t").fails(6, "the outcome is unknown, so check");
        let ran = run(&["import", "-", "t"], "n\n1\n");
        ran.fails(6, "the outcome is unknown, so check");
        assert!(!ran.stderr.contains("nothing was imported"), "{}", ran.stderr);
        run(&["query", "SELECT 1"], "").fails(1, "the answer");
        run(&["tables"], "").fails(1, "the answer");
    }
    let one_result = r#"{"results":[{"rows_affected":1}]}"#;
    let two = ["execute", "DELETE FROM t; DELETE FROM u"];
    against_json(one_result, "", &two, "").fails(6, "the answer has 1 results for 2 statements");
    let failed = r#"{"results":[{"error":"no such table: t"}]}"#;
    let two = ["execute", "--transaction", "DELETE FROM t; DELETE FROM u"];
    against_json(failed, "", &two, "").fails(1, "no such table: t (nothing was done)");
}

#[test]
fn a_wrong_or_missing_server_is_reported() {
    let page = reply("200 OK", &[], b"<html>").leak();
    against(page, &["query", "SELECT 1"], "").fails(1, "is the port right?");
    let uneven = r#"{"results":[{"columns":["a"],"types":[""],"values":[[1,2]]}]}"#;
    against_json(uneven, "", &["query", "SELECT 1"], "").fails(1, "is the port right?");
    let closed_port = ["-H", "127.0.0.1", "-p", "1", "query", "SELECT 1"];
    let home = tempfile::tempdir().expect("a temporary directory can be made");
    quorlite_alone(home.path(), &closed_port).run().fails(3, "quorlite: cannot reach");
}

#[test]
fn a_signal_ends_a_script_with_status_9() {
    let server = Server::fresh();
    quorlite(&server, &["execute", "CREATE TABLE t(a)"]).run().expect();
    let mut script = command(server.temp_dir());
    script.args([
        "-H",
        "127.0.0.1",
        "-p",
        &server.http().port().to_string(),
        "script",
        "-f",
        "list",
        "-",
    ]);
    script.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = script.spawn().expect("the client starts");
    let mut input = child.stdin.take().expect("it was piped");
    // Once the row is printed, the earlier statements have been acknowledged.
    let text = "INSERT INTO t VALUES(1);\n\nINSERT INTO t VALUES(2);\nSELECT 17;\nINSERT";
    input.write_all(text.as_bytes()).expect("the client reads");
    let printed = BufReader::new(child.stdout.take().expect("it was piped")).lines();
    assert!(printed.map_while(Result::ok).any(|line| line == "17"));
    let id = i32::try_from(child.id()).ok().and_then(Pid::from_raw).expect("it is a process");
    kill_process(id, Signal::INT).expect("it can be signalled");
    assert_eq!(child.wait().expect("it can be waited for").code(), Some(9));
    let stderr = std::io::read_to_string(child.stderr.take().expect("it was piped"));
    let last = "quorlite: stdin: 2 statements are done, up to line 3\n";
    assert_eq!(stderr.expect("it is text"), last);
    drop(input);
}

#[test]
fn a_closed_stdout_exits_silently_with_status_8() {
    let server = Server::fresh();
    let many = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 100000) \
                SELECT i, 'some text' FROM n";
    for format in ["table", "csv", "json", "line", "list"] {
        let mut query = Command::new(client_program());
        query.args(["-H", "127.0.0.1", "-p", &server.http().port().to_string()]);
        query.args(["query", "-f", format, many]).stdin(Stdio::null());
        let mut child =
            query.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
        drop(child.stdout.take());
        let ran = child.wait_with_output().expect("it can be waited for");
        assert_eq!(String::from_utf8_lossy(&ran.stderr), "", "{format}");
        assert_eq!(ran.status.code(), Some(8), "{format}");
    }
}
