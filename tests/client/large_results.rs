//! Tests of results that are too large to hold in memory, which the client prints in parts as they
//! arrive.

use std::fmt::Write as _;
use std::io::Read as _;
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;

use crate::client::fake::{Fake, reply};
use crate::client::program::{Running, command, quorlite, quorlite_alone};
use crate::support::eventually;
use crate::support::server::Server;

/// Enough rows for a result of several parts.
const ROWS: usize = 6000;

/// Contains every character that the client looks for when it splits a response into parts.
const DELIMITERS: &str = r#"],["\"},{\"#;

/// Returns a query for `rows` rows, each with its number and the expression `value`.
fn numbered_rows(rows: usize, value: &str) -> String {
    format!(
        "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c WHERE n < {rows}) \
         SELECT n, {value} AS v FROM c"
    )
}

fn text() -> String {
    DELIMITERS.repeat(20)
}

#[test]
fn streaming_does_not_change_the_output_in_any_format() {
    let server = Server::fresh();
    let sql = numbered_rows(ROWS, &format!("'{}'", text()));
    let print = |options: &[&str]| quorlite(&server, &[&["query", &sql], options].concat()).run();
    let json: Vec<Value> = serde_json::from_str(&print(&["-f", "json"]).expect()).unwrap();
    assert!(json.iter().zip(1..).all(|(row, n)| row["n"] == n && row["v"] == text()));
    assert_eq!(json.len(), ROWS);
    for (format, lines) in [
        ("csv", ROWS + 1),
        ("tsv", ROWS + 1),
        ("list", ROWS),
        ("jsonl", ROWS),
        ("line", 3 * ROWS - 1),
        ("table", 2 * ROWS + 3),
    ] {
        assert_eq!(print(&["-f", format]).expect().lines().count(), lines, "{format}");
    }
    let shell = quorlite(&server, &["--batch"]).input(format!(".mode json\n{sql};\n")).run();
    assert!(serde_json::from_str::<Vec<Value>>(&shell.expect()).unwrap() == json);

    let list = print(&["-f", "list"]).expect();
    let script = quorlite(&server, &["script", "-f", "list", "-"]).input(format!("{sql};{sql};"));
    assert!(script.run().expect() == list.repeat(2));
    server.execute(&["CREATE TABLE t(a)"]);
    quorlite(&server, &["backup", "copy.db"]).run().expect();
    assert!(print(&["-f", "list", "--in", "copy.db"]).expect() == list);
}

#[test]
fn an_error_after_some_rows_reports_incomplete_output() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(a)"]);
    quorlite(&server, &["backup", "copy.db"]).run().expect();
    let sql = numbered_rows(ROWS, &format!("iif(n < {ROWS}, '{}', json('x'))", text()));
    let shell = quorlite(&server, &[]).input(format!("{sql};\n")).run();
    assert_eq!(shell.status, Some(1));
    let two = format!("SELECT 0; {sql}; SELECT 'last'");
    for source in [&[][..], &["--in", "copy.db"]] {
        let ran = quorlite(&server, &[&["query", "-f", "json", &sql], source].concat()).run();
        assert_eq!(ran.status, Some(1));
        assert!(ran.stderr.contains("malformed JSON; the output is incomplete"), "{}", ran.stderr);
        assert!(serde_json::from_str::<Value>(&ran.stdout).is_err());
        let ran = quorlite(&server, &[&["query", "-f", "list", &two], source].concat()).run();
        assert!(ran.status == Some(1) && ran.stdout.ends_with("\nlast\n"));
        assert!(ran.stderr.contains("statement 2: malformed JSON"), "{}", ran.stderr);
    }
}

#[test]
fn a_truncated_result_fails_and_is_not_retried() {
    let home = tempfile::tempdir().unwrap();
    let mut body = r#"{"results":[{"columns":["n","v"],"values":["#.to_owned();
    (0..ROWS).for_each(|n| write!(body, "[{n},\"{:200}\"],", "").unwrap());
    for headers in [&[("Content-Length", "9999999")][..], &[]] {
        let answer = reply("200 OK", headers, body.as_bytes());
        let fake = Fake::start(move |_| answer.clone());
        let node = fake.address.to_string();
        for (command, status) in [("query", 3), ("execute", 6)] {
            let arguments = ["-H", &node, "-a", &node, command, "SELECT 1"];
            let ran = quorlite_alone(home.path(), &arguments).run();
            assert_eq!(ran.status, Some(status), "{}", ran.stderr);
            assert!(ran.stderr.contains("the output is incomplete"), "{}", ran.stderr);
        }
        assert_eq!(fake.heads().len(), 2);
    }
}

#[test]
fn memory_does_not_grow_with_the_result() {
    let server = Server::fresh();
    let port = server.http().port().to_string();
    let mut client = command(server.temp_dir());
    let endless = numbered_rows(usize::MAX >> 1, "hex(zeroblob(500))");
    client.args(["-H", "127.0.0.1", "-p", &port, "query", "-f", "list", &endless]);
    let mut client = client.stdout(Stdio::piped()).spawn().unwrap();
    let mut output = client.stdout.take().unwrap();
    let mut peak_after = |bytes: u64| -> u64 {
        let read = std::io::copy(&mut output.by_ref().take(bytes), &mut std::io::sink());
        assert_eq!(read.unwrap(), bytes);
        let status = std::fs::read_to_string(format!("/proc/{}/status", client.id())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
        line.trim_end_matches("kB").trim().parse().unwrap()
    };
    let (early, late) = (peak_after(2 << 20), peak_after(16 << 20));
    drop(output);
    assert_eq!(client.wait().unwrap().code(), Some(8));
    assert!(late < early + 4096, "{early} kB grew to {late} kB");
}

#[test]
fn a_blocked_stdout_lets_the_server_finish_and_loses_no_rows() {
    let server = Server::fresh();
    // The result is larger than the socket buffers.
    server.execute(&[&format!("CREATE TABLE t AS {}", numbered_rows(4000, "hex(zeroblob(1000))"))]);
    for (arguments, other_lines) in
        [(&["query", "-f", "list", "SELECT * FROM t"][..], 0), (&["dump"], 4)]
    {
        let mut client = command(server.temp_dir());
        client.args(["-H", &server.http().to_string()]).args(arguments);
        let mut client = Running(client.stdout(Stdio::piped()).spawn().unwrap());
        let mut output = client.0.stdout.take().unwrap();
        output.read_exact(&mut [0]).unwrap();
        eventually("the server has sent all", Duration::from_secs(300), || {
            server.get("/ps").json()["work"].as_array().unwrap().is_empty().then_some(())
        });
        let lines = std::io::read_to_string(output).unwrap().lines().count();
        assert_eq!((client.status(), lines), (Some(0), 4000 + other_lines), "{arguments:?}");
    }
}
