//! Tests that with piped input and no command, the shell's output matches rqlite's byte for byte.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::path::Path;
use std::process::Stdio;

use crate::client::fake::{Fake, reply};
use crate::client::program::{command, quorlite, quorlite_alone};
use crate::client::shell::transcript;
use crate::support::server::{Server, free_port};

/// Covers multi-line statements, dot-commands, an error and a missing final semicolon.
const SCRIPT: &str = "-- A comment.
CREATE TABLE r(
  a INTEGER, -- one; two
  b TEXT
);
INSERT INTO r VALUES(1, 'x;
y'); INSERT INTO r VALUES(2, 'z');

.mode csv
SELECT a
FROM r
ORDER BY a;
.MODE column
nonsense;
SELECT 'goes on'
";

/// A dump as rqlite's servers write it.
const DUMP: &str = "PRAGMA foreign_keys=OFF;
BEGIN TRANSACTION;
CREATE TABLE loaded(id INTEGER PRIMARY KEY, t TEXT);
INSERT INTO \"loaded\" VALUES(1,'one');
INSERT INTO \"loaded\" VALUES(2,'two');
COMMIT;
";

fn check(name: &str) {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/client/shell/transcripts");
    let files = [
        ("script.sql", SCRIPT),
        ("dump.sql", DUMP),
        ("bad.sql", "CREATE TABLE x(a);\nnonsense;\n"),
        ("itself.sql", ".read itself.sql\n"),
        (
            "lines.sql",
            "-- A statement a line.\nSELECT 1 AS a\n\nSELECT nosuch\n.mode csv\nSELECT 2 AS a\n",
        ),
    ];
    if let Some(difference) = transcript::check(&dir.join(name), &files) {
        panic!("{difference}");
    }
}

#[test]
fn statements_are_answered_line_by_line() {
    check("statements.txt");
}

#[test]
fn a_multi_line_statement_runs_as_one() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE s(id)", "INSERT INTO s VALUES(1), (2), (3)"]);
    let input = "CREATE TRIGGER r AFTER UPDATE ON s\nBEGIN\n  DELETE FROM s;\nEND;\n\
                 DELETE FROM s\nWHERE id = 1\nAND id > 0\nSELECT count(*) AS n\nFROM s\n";
    let shown = quorlite(&server, &[]).input(input).run().expect();
    let prompt = format!("{}> ", server.http());
    let answers: Vec<&str> = shown.split(&prompt).skip(1).collect();
    let count = "+---+\n| n |\n+---+\n| 2 |\n+---+\n";
    assert_eq!(answers, ["0 row affected\n", "1 row affected\n", count, "bye~\n"]);
    assert_eq!(server.value("SELECT count(*) FROM sqlite_schema WHERE type = 'trigger'"), 1);

    fs::write(server.temp_dir().join("one.sql"), "DELETE FROM s\nWHERE id = 2\n").unwrap();
    quorlite(&server, &["--batch"]).input(".read one.sql\n").run().expect();
    assert_eq!(server.value("SELECT count(*) FROM s"), 1);
}

#[test]
fn the_first_error_ends_the_shell() {
    let server = Server::fresh();
    let ran = quorlite(&server, &[]).input("BEGIN;\nnonsense;\nCREATE TABLE t(a)\nCOMMIT\n").run();
    let end =
        format!("(transaction) {}> Error: near \"nonsense\": syntax error\nbye~\n", server.http());
    assert!(ran.status == Some(1) && ran.stdout.ends_with(&end), "{ran:?}");
    assert!(ran.stderr.contains("--keep-going") && ran.stderr.contains("rolled back"), "{ran:?}");
    assert_eq!(server.value("SELECT count(*) FROM sqlite_schema"), 0);
}

#[test]
fn each_line_is_answered_before_more_input_arrives() {
    let server = Server::fresh();
    let mut shell = command(server.temp_dir());
    shell.args(["-H", "127.0.0.1", "-p", &server.http().port().to_string()]);
    let mut child = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    let mut output = BufReader::new(child.stdout.take().unwrap());
    for (line, answer) in [("CREATE TABLE t(a)", "0 row affected"), ("SELECT 17 AS a", "| 17 |")] {
        writeln!(input, "{line}").unwrap();
        let lines = output.by_ref().lines().map(Result::unwrap);
        assert!(lines.into_iter().any(|line| line.ends_with(answer)), "{line}");
    }
    drop(input);
    assert!(child.wait().unwrap().success());
}

#[test]
fn every_format_matches_its_transcript() {
    check("formats.txt");
}

#[test]
fn settings_are_shown_and_set() {
    check("settings.txt");
}

#[test]
fn the_help_lists_every_command() {
    check("help.txt");
}

#[test]
fn files_are_written_and_read() {
    check("files.txt");
}

#[test]
fn nodes_and_the_cluster_are_shown() {
    check("cluster.txt");
}

#[test]
fn status_and_counters_are_indented_text() {
    let server = Server::fresh();
    let shown = quorlite(&server, &[]).input(".status\n.expvar\n").run().expect();
    for line in ["store:", "  raft:", "    state: Leader", "http:", "extensions:", "  names: []"] {
        assert!(shown.contains(&format!("\n{line}\n")), "{line} in {shown}");
    }
    assert!(shown.contains("> build:\n"), "the first key begins the text: {shown}");
    assert!(!shown.contains(['{', '"']) || !shown.contains("\":"), "no JSON: {shown}");
}

#[test]
fn sysdump_has_all_responses_of_every_node() {
    let server = Server::fresh();
    quorlite(&server, &[]).input(".sysdump all.txt\n").run().expect();
    let text = fs::read_to_string(server.temp_dir().join("all.txt")).unwrap();
    for target in ["status?pretty", "nodes?pretty", "readyz", "debug/vars"] {
        let head = format!(
            "\n=========================================\nURL: http://{}/{target}\nStatus: 200 OK\n\n",
            server.http()
        );
        assert!(text.contains(&head), "{head} in {text}");
    }
    assert!(text.contains("[+]db ok"));
}

#[test]
fn backup_and_dump_replace_files_atomically() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(a)", "INSERT INTO t VALUES(1)"]);
    let (old, dump) = (server.temp_dir().join("old.db"), server.temp_dir().join("old.sql"));
    for path in [&old, &dump] {
        fs::write(path, vec![b'x'; 100_000]).unwrap();
    }
    quorlite(&server, &[]).input(".backup old.db\n.dump old.sql\n").run().expect();
    let copy = fs::read(&old).unwrap();
    assert!(copy.starts_with(b"SQLite format 3\0") && copy.len() < 100_000, "{}", copy.len());
    assert!(fs::read_to_string(&dump).unwrap().ends_with("COMMIT;\n"));
    let sidecar = fs::read_to_string(server.temp_dir().join("old.db.json")).unwrap();
    assert!(sidecar.contains(&format!("\"bytes\": {},", copy.len())), "{sidecar}");
    quorlite(&server, &[]).input(".backup 100%d.db\n").run().expect();
    assert_eq!(fs::read(server.temp_dir().join("100%d.db")).unwrap(), copy);

    let cut = Fake::start(|head| match head.contains("/status") {
        true => reply("200 OK", &[("X-RQLITE-VERSION", "10"), ("Content-Length", "2")], b"{}"),
        false => reply("200 OK", &[("Content-Length", "5000")], &[b'x'; 4000]),
    });
    let (host, port) = ("127.0.0.1", cut.address.port().to_string());
    let call = quorlite_alone(server.temp_dir(), &["-H", host, "-p", &port]);
    let ran = call.input(".backup old.db\n").run();
    assert!(ran.status == Some(3) && ran.stdout.contains("> ERR! "), "{ran:?}");
    assert_eq!(fs::read(&old).unwrap(), copy);
    let names = fs::read_dir(server.temp_dir()).unwrap().map(|entry| entry.unwrap().file_name());
    assert!(names.map(|name| name.into_string().unwrap()).all(|name| !name.ends_with(".part")));
}

#[test]
fn an_unreachable_server_is_reported_once_with_status_3() {
    let home = tempfile::tempdir().unwrap();
    let port = free_port().to_string();
    let ran = quorlite_alone(home.path(), &["-p", &port]).input("SELECT 1\nSELECT 2\n").run();
    assert_eq!(ran.stdout, "ERR! no host available to perform the request\n");
    assert_eq!(ran.status, Some(3));
    assert!(ran.stderr.contains(&format!("127.0.0.1:{port}")), "{}", ran.stderr);
}

#[test]
fn a_dead_first_node_is_skipped() {
    let server = Server::fresh();
    let (dead, alive) = (free_port().to_string(), server.http().to_string());
    let arguments = ["-p", dead.as_str(), "-a", alive.as_str()];
    let shown = quorlite_alone(server.temp_dir(), &arguments).input("quit\n").run().expect();
    let end = format!("Connected to http://{alive} running version 10\n{alive}> bye~\n");
    assert!(shown.ends_with(&end), "{shown}");
}

#[test]
fn the_shell_fails_over_and_the_prompt_shows_the_new_node() {
    let server = Server::fresh();
    // This server responds only to the shell's initial `/status` request.
    let dying = Fake::start(|head| match head.contains("/status") {
        true => reply("200 OK", &[("X-RQLITE-VERSION", "9"), ("Content-Length", "2")], b"{}"),
        false => Vec::new(),
    });
    let (port, next) = (dying.address.port().to_string(), server.http().to_string());
    let call = quorlite_alone(server.temp_dir(), &["-p", &port, "-a", &next]);
    let shown = call.input("SELECT 1\nINSERT INTO t VALUES(1)\n").run().stdout;
    assert!(shown.contains(&format!("127.0.0.1:{port}> +---+")), "{shown}");
    assert!(shown.ends_with(&format!("{next}> Error: no such table: t\nbye~\n")), "{shown}");
}

#[test]
fn every_command_reports_a_401_response() {
    let fake = Fake::start(|_| {
        let headers = [("X-RQLITE-VERSION", "10"), ("Content-Length", "0")];
        reply("401 Unauthorized", &headers, b"")
    });
    let home = tempfile::tempdir().unwrap();
    let input = "SELECT 1\n.tables\n.status\n.nodes\n.ready\n.backup b.db\n.snapshot\n";
    let node = fake.address;
    let port = node.port().to_string();
    let ran = quorlite_alone(home.path(), &["-p", &port, "--keep-going"]).input(input).run();
    assert_eq!(ran.status, Some(5));
    let refusals: Vec<&str> = ran.stdout.split(&format!("{node}> ")).skip(1).collect();
    let refused = "ERR! server responded with 401 Unauthorized: \n";
    let unauthorised = "ERR! unauthorized\n";
    let wanted = [
        refused,
        refused,
        unauthorised,
        unauthorised,
        unauthorised,
        unauthorised,
        refused,
        "bye~\n",
    ];
    assert_eq!(refusals, wanted);
}

#[test]
fn consistency_and_timer_are_sent_with_selects() {
    let fake = Fake::start(|_| {
        let headers = [("X-RQLITE-VERSION", "10"), ("Content-Length", "16")];
        reply("200 OK", &headers, b"{\"results\":[{}]}")
    });
    let home = tempfile::tempdir().unwrap();
    let input = "SELECT 1\n.consistency strong\n.timer on\nSELECT 2\n.tables\n\
                 .forcewrites on\nSELECT 3\n";
    let port = fake.address.port().to_string();
    quorlite_alone(home.path(), &["-p", &port]).input(input).run().expect();
    let heads = fake.heads();
    let requests: Vec<&str> = heads.iter().filter_map(|head| head.split(" HTTP").next()).collect();
    let wanted = [
        "GET /status",
        "POST /db/request?lossless&blob_object&blob_array&codes",
        "POST /db/request?level=strong&lossless&blob_object&blob_array&timings&codes",
        "POST /db/query?level=strong&lossless&blob_object&blob_array&timings&codes",
        "POST /db/execute?lossless&blob_object&blob_array&timings&codes",
    ];
    assert_eq!(requests, wanted);
}
