//! A fixture for tests of recovery: a single node that was killed while its rows were in the WAL
//! and the Raft log, but not yet in the main database file.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rusqlite::{Connection, OpenFlags};

use crate::support::server::{Options, Server, run};
use crate::support::{corrupt, eventually};

pub(super) const ORDERS: i64 = 20;

pub(super) const COUNT: &str = "SELECT count(*) FROM orders";

/// Timeout for the rows to reach the WAL. An idle node flushes its page cache after a minute at the
/// latest.
const FLUSH_MAX: Duration = Duration::from_secs(120);

pub(super) fn crashed() -> Server {
    crashed_after(Options::default(), &[])
}

/// Like `crashed`, but runs `statements` after the checkpoint and before the orders are inserted.
pub(super) fn crashed_after(options: Options, statements: &[&str]) -> Server {
    let mut server = options.flags(&["-raft-snap-int", "1h"]).start();
    // The long comment makes the schema overflow into page 3, of which there is no spare copy.
    server.execute(&[&format!("CREATE TABLE orders(v /* {} */)", "x".repeat(8000))]);
    server.restart();
    statements.iter().for_each(|sql| server.execute(&[sql]));
    for number in 1..=ORDERS {
        server.execute(&[&format!("INSERT INTO orders VALUES('order-{number}-')")]);
    }
    let path = corrupt::database_in(server.directory());
    eventually("the WAL has the orders", FLUSH_MAX, || {
        let file = Connection::open_with_flags(&path, OpenFlags::SQLITE_OPEN_READ_ONLY).ok()?;
        (file.query_row(COUNT, [], |row| row.get(0)) == Ok(ORDERS)).then_some(())
    });
    // A backup waits for the writer thread, which by then has recorded its commit in the spare
    // checkpoint record (`db/mark.spare`).
    assert_eq!(server.get("/db/backup").status(), 200, "a backup");
    server.kill9();
    server
}

/// Erases the end of the log, so that the WAL has the only copy of the later orders. A node refuses
/// to start with such a log.
pub(super) fn erase_end_of_log(server: &Server) {
    corrupt::erase_log_from(server.directory(), "order-5-", 0);
}

/// Returns each file below `dir`, with the checksum of its bytes.
pub(super) fn files_in(dir: &Path) -> BTreeMap<PathBuf, u32> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir).expect("it is there") {
        let path = entry.expect("it can be read").path();
        if path.is_dir() {
            files.extend(files_in(&path));
        } else {
            let sum = crc32c::crc32c(&fs::read(&path).expect("it can be read"));
            files.insert(path, sum);
        }
    }
    files
}

pub(super) fn text(path: &Path) -> &str {
    path.to_str().expect("the name is plain")
}

/// Runs `quorlited rescue`. Returns its exit status, and the result of `sql` in the rescued file.
pub(super) fn rescue(server: &Server, sql: &str) -> (Option<i32>, i64) {
    let file = server.temp_dir().join("rescued.db");
    let (status, _, stderr) = run(&["rescue", text(server.directory()), text(&file)]);
    let result = Connection::open(file)
        .and_then(|connection| connection.query_row(sql, [], |row| row.get(0)));
    (status, result.expect(&stderr))
}
