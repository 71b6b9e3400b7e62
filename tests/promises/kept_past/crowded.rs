//! A fixture for tests of disk space: a node on a small disk, after a mistake that can be reverted
//! only from its undo log (its local record of earlier states).

use serde_json::json;

use crate::support::disk::Disk;
use crate::support::server::{Options, Server};

pub(super) const MIB: u64 = 1 << 20;

pub(super) const OVERWRITE: &str = "UPDATE t SET n = n + 1, b = randomblob(100000)";

pub(super) struct SmallDiskNode {
    pub(super) server: Server,
    pub(super) disk: Disk,
    pub(super) mistake: u64,
}

impl SmallDiskNode {
    /// Starts a node with `rows` rows of 100 kB on a disk of `megabytes`, and overwrites all rows
    /// by mistake. Returns `None` if the test cannot mount a disk.
    pub(super) fn start(rows: u32, megabytes: u32) -> Option<Self> {
        let disk = Disk::mount(megabytes)?;
        let server = on_disk(&disk).start();
        fill_table(&server, rows);
        let mistake = write(&server, OVERWRITE);
        Some(Self { server, disk, mistake })
    }
}

pub(super) fn on_disk(disk: &Disk) -> Options {
    let temporary = ("SQLITE_TMPDIR".to_owned(), disk.path().display().to_string());
    let options = Options::default().directory(&disk.path().join("node"));
    options.flags(&["-disk-free-min", "1M", "-disk-reserve", "0"]).environment([temporary])
}

pub(super) fn fill_table(server: &Server, rows: u32) {
    write(server, "CREATE TABLE t(id INTEGER PRIMARY KEY, n, b)");
    let values = format!("SELECT value, 0, randomblob(100000) FROM generate_series(1, {rows})");
    write(server, &format!("INSERT INTO t {values}"));
}

/// Runs `sql`, asserts that the undo log has recorded it, and returns its entry.
pub(super) fn write(server: &Server, sql: &str) -> u64 {
    let reply = server.post("/db/execute?raft_index&fail", &json!([sql]));
    assert_eq!(reply.header("X-QUORLITE-PAST-LOST"), "", "{sql}");
    reply.json()["raft_index"].as_u64().unwrap_or_else(|| panic!("{sql}: {}", reply.text()))
}

/// The oldest entry whose state the undo log can reconstruct.
pub(super) fn oldest(server: &Server) -> u64 {
    server.get("/status?key=store.local_past.oldest_entry").json().as_u64().expect("a past")
}

/// Returns how often the table had been overwritten before `entry`, or the error message if that
/// query is refused.
pub(super) fn overwrites_before(server: &Server, entry: u64) -> String {
    let target = format!("/db/query?format=lines&q=SELECT+max(n)+FROM+t&before={entry}");
    server.get(&target).text().trim_end().to_owned()
}

/// Fills the disk so that `bytes` remain free. First makes the node shrink its WAL and its Raft
/// log, so that it cannot free more space from them later.
pub(super) fn leave_free(server: &Server, disk: &Disk, bytes: u64) {
    server.post_bytes("/snapshot", b"");
    disk.fill(MIB);
    // A dry run that runs out of space makes the node shrink both.
    server.post_bytes("/db/inspect", b"SELECT 1;");
    disk.release();
    disk.fill(bytes);
}
