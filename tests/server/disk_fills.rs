//! Another program fills the disk at each write of a load or an undo, and then takes any space that
//! the node frees. The node must keep serving reads, restart on the full disk, and recover once
//! there is space. The tests need root to mount a file system.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use serde_json::{Value, json};

use crate::support::disk::Disk;
use crate::support::faults::{Fault, Faults};
use crate::support::server::{Options, Server};
use crate::support::{database, eventually};

const WAIT_MAX: Duration = Duration::from_secs(120);

/// More writes than a load or an undo of a small database makes.
const WRITES_MAX: u32 = 200;

/// A database whose only row holds `name`.
fn named_database(server: &Server, name: &str) -> Vec<u8> {
    let sql = format!("CREATE TABLE t AS SELECT '{name}' AS name, randomblob(100000)");
    database::create(&server.temp_dir().join(name), &sql)
}

/// Waits until the node answers a read from its own data, and returns the name in its database.
fn local_name(server: &mut Server) -> Value {
    eventually("a read", WAIT_MAX, || {
        assert_eq!(server.ended(), None, "{}", server.log());
        let text = server.try_get("/db/query?level=none&q=SELECT%20name%20FROM%20t")?;
        let reply: Value = serde_json::from_str(&text).ok()?;
        Some(reply["results"][0]["values"][0][0].clone()).filter(Value::is_string)
    })
}

/// Replaces the database "old" with "new" through `route`, and fills the disk before write number
/// `position`. Returns false if the node has made fewer writes.
fn fill_at(faults: &Faults, disk: &Disk, route: &str, position: u32) -> bool {
    let directory = disk.path().join("node");
    let mut server =
        Options::default().directory(&directory).environment(faults.environment("one")).start();
    let [old, new] = ["old", "new"].map(|name| named_database(&server, name));
    let is_undo = route == "/db/undo";
    for file in [&new, &old].into_iter().skip(usize::from(!is_undo)) {
        assert_eq!(server.request("POST", "/db/load", &[], file).status(), 200);
    }
    faults.fill("one", disk, position);
    let reply = server.request("POST", route, &[], if is_undo { &[] } else { &new });
    let (what, has_filled) =
        (format!("write {position}: {}", reply.text()), faults.has_filled("one"));
    let is_pending = reply.text().contains("completes the load by itself");
    assert!(reply.status() == 200 || reply.status() == 507 || is_pending, "{what}");
    let expected = if reply.status() == 200 { "new" } else { "old" };
    assert_eq!(local_name(&mut server), expected, "{what}");

    faults.begin("one", Fault::Fill(1));
    disk.fill(0);
    server.kill9();
    disk.fill(0);
    server.spawn();
    let name = local_name(&mut server);
    assert!(name == expected || is_pending, "{name} after a restart, {what}");

    faults.end("one");
    disk.release();
    eventually("writes resume", WAIT_MAX, || {
        server
            .post("/db/execute", &json!(["CREATE TABLE IF NOT EXISTS u(a)"]))
            .is_success()
            .then_some(())
    });
    assert_eq!(local_name(&mut server), if is_pending { "new" } else { expected }, "{what}");
    assert_eq!(server.value("PRAGMA integrity_check"), "ok", "{what}");
    server.kill9();
    fs::remove_dir_all(directory).expect("the node has ended");
    has_filled
}

fn sweep(route: &str) {
    let (Some(disk), faults) = (Disk::mount(32), Faults::prepare()) else { return };
    let last = (1..WRITES_MAX).find(|position| !fill_at(&faults, &disk, route, *position));
    assert!(last.is_some_and(|last| last > 10), "{route} ends before write {last:?}");
}

#[test]
fn the_disk_may_fill_at_any_write_of_a_load() {
    sweep("/db/load");
}

#[test]
fn the_disk_may_fill_at_any_write_of_an_undo() {
    sweep("/db/undo");
}

/// A store into a hole of a mapped file would kill the node on a full disk. `ext2` has no
/// `fallocate`.
#[test]
fn the_wal_index_has_no_holes_on_a_file_system_with_small_blocks() {
    for kind in ["ext4", "ext2"] {
        let Some(disk) = Disk::mount_with_small_blocks(kind, 100) else { return };
        let mut server = Options::default().directory(&disk.path().join("node")).start();
        server.execute(&["CREATE TABLE t AS SELECT 'old' AS name"]);
        server.restart();
        server.execute(&["INSERT INTO t VALUES('later')"]);
        let index = fs::metadata(server.directory().join("db/database-1.sqlite-shm")).unwrap();
        assert!(index.len() > 0 && index.blocks() * 512 >= index.len(), "{kind}: {index:?}");
        disk.fill(0);
        server.post_bytes("/snapshot", b"");
        assert_eq!(local_name(&mut server), "old", "{kind}");
    }
}
