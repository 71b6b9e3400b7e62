//! Tests of imports that are too large for one request, and of users without the permission to run
//! them.

use std::fmt::Write as _;
use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::client::fake::{Fake, reply};
use crate::client::program::{quorlite, quorlite_alone};
use crate::support::server::Server;

/// More rows than fit one request: 5 MB of CSV.
const ROWS: usize = 50_000;

/// Builds a CSV file in which each row spans two lines.
fn large() -> String {
    let mut csv = "n,text\n".to_owned();
    for row in 0..ROWS {
        writeln!(csv, "{row},\"{}\nand row {row}\"", "x".repeat(80)).expect("a String takes all");
    }
    csv
}

fn count(server: &Server, table: &str) -> String {
    let sql = format!("SELECT count(*), count(DISTINCT n) FROM {table}");
    quorlite(server, &["query", "-f", "list", &sql]).run().expect()
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_large_file_is_imported_atomically() {
    let server = Server::fresh();
    let csv = large();
    fs::write(server.temp_dir().join("l.csv"), &csv).expect("it can be written");
    let ran = quorlite(&server, &["import", "--create", "l.csv", "l"]).run();
    assert_eq!((ran.status, ran.stderr.as_str()), (Some(0), "50000 rows imported into l\n"));
    assert_eq!(count(&server, "l"), "50000|50000\n");

    // A bad row at the very end, from a file and from standard input.
    for bad in ["50000,\"no end", "50000", "50000,\u{fffd}"] {
        let bytes = format!("{csv}{bad}\n").replace('\u{fffd}', "?").into_bytes();
        let bytes: Vec<u8> =
            bytes.iter().map(|byte| if *byte == b'?' { 0xff } else { *byte }).collect();
        fs::write(server.temp_dir().join("bad.csv"), &bytes).expect("it can be written");
        let location = format!("{}: ", 2 * ROWS + 2);
        let ran = quorlite(&server, &["import", "bad.csv", "l"]).run();
        ran.fails(7, &format!("bad.csv:{location}"));
        ran.fails(7, "nothing was imported");
        quorlite(&server, &["import", "-", "l"])
            .input(&bytes)
            .run()
            .fails(7, &format!("stdin:{location}"));
    }
    assert_eq!(count(&server, "l"), "50000|50000\n");

    // A row that violates a constraint.
    let prepare = "DELETE FROM l WHERE n <> 49990; CREATE UNIQUE INDEX i ON l(n)";
    quorlite(&server, &["execute", prepare]).run().expect();
    let ran = quorlite(&server, &["import", "l.csv", "l"]).run();
    ran.fails(1, "quorlite: l.csv:99982: UNIQUE constraint failed: l.n (nothing was imported)\n");
    let ran = quorlite(&server, &["import", "-", "l"]).input(&csv).run();
    ran.fails(1, "quorlite: stdin: row 49991: UNIQUE constraint failed: l.n");
    assert_eq!(count(&server, "l"), "1|1\n");
    let ran = quorlite(&server, &["import", "--batch", "30000", "l.csv", "l"]).run();
    ran.fails(1, "l.csv:99982: UNIQUE constraint failed: l.n (rows that are in: 30000)");
    assert_eq!(count(&server, "l"), "30001|30001\n");
}

#[test]
fn a_batch_with_an_unknown_outcome_reports_the_imported_rows() {
    let is_write = |head: &str| head.starts_with("POST /db/execute");
    let write_count = AtomicUsize::new(0);
    let fake = Fake::start(move |head| match head {
        _ if !is_write(head) => reply("401 Unauthorized", &[], b""),
        _ if write_count.fetch_add(1, Ordering::Relaxed) == 0 => {
            reply("200 OK", &[], br#"{"results":[{"rows_affected":1},{"rows_affected":1}]}"#)
        }
        _ => Vec::new(),
    });
    let home = tempfile::tempdir().expect("a temporary directory can be made");
    let port = fake.address.port().to_string();
    let arguments = ["-p", &port, "import", "--batch", "2", "-", "t"];
    let ran = quorlite_alone(home.path(), &arguments).input("n\n1\n2\n3\n4\n5\n").run();
    ran.fails(6, "(rows that are in: 2 or 4)\n");
    let writes = fake.heads().iter().filter(|head| is_write(head)).count();
    assert_eq!(writes, 2, "nothing follows what may be in");
}

#[test]
fn a_refusal_during_the_upload_is_reported() {
    let fake = Fake::start(|_| reply("401 Unauthorized", &[], b""));
    let home = tempfile::tempdir().expect("a temporary directory can be made");
    fs::write(home.path().join("l.csv"), large()).expect("it can be written");
    let port = fake.address.port().to_string();
    let arguments = ["-H", "127.0.0.1", "-p", &port, "import", "--create", "l.csv", "l"];
    let ran = quorlite_alone(home.path(), &arguments).run();
    ran.fails(5, "quorlite: ");
    let is_load = |head: &String| head.starts_with("POST /db/load");
    assert_eq!(fake.heads().iter().filter(|head| is_load(head)).count(), 1);
}
