//! Tests that the client's memory use does not grow with its input.

use std::fs::{self, File};
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::client::program::{Running, command, declare_placeholder, quorlite};
use crate::support::eventually;
use crate::support::programs::client_program;
use crate::support::server::{Options, Server};

/// Builds a dump with rows of 2 kB that begin on line 2. Each row's id is its line number.
fn dump(rows: usize) -> String {
    let row = |id| format!("INSERT INTO t VALUES({id},'a;{}');\n", "b".repeat(2000));
    let rows: String = (2..rows + 2).map(row).collect();
    format!("BEGIN; DELETE FROM t;\n{rows}COMMIT;\n")
}

fn with_table(server: Server) -> Server {
    server.execute(&["CREATE TABLE t(id INTEGER PRIMARY KEY, a)"]);
    server
}

#[test]
fn a_large_transaction_is_buffered_on_disk() {
    let server = with_table(Server::fresh());
    let peak = |arguments: &[&str], rows: usize| -> u64 {
        // The test never reads this large result, so the client stays alive to be measured.
        let last = "UPDATE t SET a = 0 WHERE id = 2 RETURNING hex(zeroblob(50000));";
        let path = server.temp_dir().join("d");
        fs::write(&path, dump(rows) + last).unwrap();
        let mut client = command(server.temp_dir());
        client.args(["-H", &server.http().to_string(), "--http-timeout", "10m"]).args(arguments);
        declare_placeholder(&mut client, arguments.iter().copied());
        client.stdin(File::open(path).unwrap()).stdout(Stdio::piped());
        let client = Running(client.spawn().unwrap());
        eventually("the rows are there", Duration::from_secs(300), || {
            (server.value("SELECT count(*) FROM t") == rows).then_some(())
        });
        let status = fs::read_to_string(format!("/proc/{}/status", client.0.id())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
        line.trim_end_matches("kB").trim().parse().unwrap()
    };
    for arguments in [&["sqlite3", "a.db"][..], &["execute"]] {
        let (small, large) = (peak(arguments, 1), peak(arguments, 5000));
        assert!(large < small + 12_000, "{arguments:?}: {small} kB grew to {large} kB");
    }
}

#[test]
fn buffered_rows_keep_their_line_numbers_and_error_handling() {
    let server = with_table(Server::fresh());
    let bad = dump(1200)
        .replace("(1150,", "(7,")
        .replace("\nINSERT INTO t VALUES(1151", "INSERT INTO t VALUES(1151");
    fs::write(server.temp_dir().join("d"), bad).unwrap();
    for arguments in [&["script", "d"][..], &["script", "--transaction", "--once", "d"]] {
        quorlite(&server, arguments).run().fails(1, "d:1150: UNIQUE constraint failed");
        assert_eq!(server.value("SELECT count(*) FROM t"), 0);
    }
    quorlite(&server, &["sqlite3", "a.db", ".read d"]).run().fails(1, "d:1150: UNIQUE");
    let all: u64 = (2..1202).sum();
    assert_eq!(server.value("SELECT sum(id) FROM t"), all - 1150 - 1151);
}

#[test]
fn a_large_dump_needs_neither_temp_files_nor_large_requests() {
    let server = with_table(Options::default().flags(&["-http-max-statements", "20"]).start());
    let call = quorlite(&server, &["script", "-"]).environment("TMPDIR", "/proc");
    call.input(dump(1200)).run().expect();
    assert_eq!(server.value("SELECT count(*) FROM t"), 1200);
}

#[test]
fn an_unterminated_statement_gets_an_error_message() {
    let server = Server::fresh();
    for arguments in ["sqlite3 a.db", "execute", "query", ""] {
        for (cut, words) in [("cat", "too long: the limit is"), ("head -c 1100000", "ends inside")]
        {
            let line = format!(
                "(printf \"SELECT '\"; tr '\\0' x </dev/zero) | {cut} | \
                 (ulimit -v 150000; exec \"$0\" -H {} {arguments})",
                server.http()
            );
            let mut shell = Command::new("sh");
            shell.args(["-c", &line, client_program()]).env("HOME", server.temp_dir());
            declare_placeholder(shell.current_dir(server.temp_dir()), arguments.split(' '));
            let ran = shell.output().unwrap();
            let stderr = String::from_utf8_lossy(&ran.stderr);
            let is_reported = matches!(ran.status.code(), Some(2 | 7)) && stderr.contains(words);
            assert!(is_reported, "{arguments}: {}: {stderr}", ran.status);
        }
    }
}
