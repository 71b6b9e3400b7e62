//! Tests large changes on a small disk. They never block writes permanently, and the space that
//! they use is freed again.

use std::process::Command;
use std::time::Duration;

use serde_json::json;

use crate::support::disk::Disk;
use crate::support::eventually;
use crate::support::programs::client_program;
use crate::support::server::{Options, Server};

const WAIT_MAX: Duration = Duration::from_secs(60);

fn start(disk: &Disk, flags: &[&str]) -> Server {
    let options = Options::default().directory(&disk.path().join("node"));
    let server = options.flags(&["-disk-free-min", "4M"]).flags(flags).start();
    server.execute(&["CREATE TABLE t (id INTEGER PRIMARY KEY, b)"]);
    server
}

/// Returns an INSERT of `rows` rows of 250 kB each, which the SQL function `function` generates.
fn insert(rows: u32, function: &str) -> String {
    format!(
        "WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < {rows})
        INSERT INTO t(b) SELECT {function}(250000) FROM c"
    )
}

fn await_write(server: &Server, target: &str, sql: &str) {
    eventually(sql, WAIT_MAX, || server.post(target, &json!([sql])).is_success().then_some(()));
}

#[test]
fn an_update_leaves_space_for_the_checkpoint() {
    let Some(disk) = Disk::mount(46) else { return };
    let mut server = start(&disk, &["-disk-reserve", "4M", "-raft-snap-int", "1h"]);
    server.execute(&[&insert(25, "randomblob")]);
    server.post_bytes("/snapshot", b"");
    await_write(&server, "/db/execute", &insert(40, "zeroblob"));
    await_write(&server, "/db/execute", &insert(22, "zeroblob"));
    let update = json!(["UPDATE t SET b = randomblob(250000) WHERE id <= 25"]);
    let reply = server.post("/db/execute", &update);
    assert!(reply.is_success() || reply.status() == 507, "{}", reply.text());
    await_write(&server, "/db/execute?use_reserve", "DELETE FROM t WHERE id > 47");
    await_write(&server, "/db/execute", &insert(1, "randomblob"));
    server.kill9();
    server.start();
    assert_eq!(server.value("SELECT count(*) FROM t"), json!(48));
}

#[test]
fn a_checkpoint_grows_the_database_into_the_space_of_a_detached_body() {
    let Some(disk) = Disk::mount(200) else { return };
    let mut server = start(&disk, &["-disk-reserve", "0", "-raft-snap-int", "1h"]);
    server.execute(&[&insert(40, "randomblob")]);
    eventually("the log's size includes the body", WAIT_MAX, || {
        let bytes = server.get("/status?key=store.raft.log_size").json().as_u64()?;
        (bytes > 9_000_000).then_some(())
    });
    server.kill9();
    server.start();
    disk.fill(1 << 20);
    await_write(&server, "/db/execute", "DELETE FROM t WHERE id = 1");
    server.kill9();
    server.start();
    assert_eq!(server.value("SELECT count(*) FROM t"), json!(39));
}

#[test]
fn an_idle_node_returns_to_the_size_of_its_database() {
    let Some(disk) = Disk::mount(200) else { return };
    let server = start(&disk, &["-raft-snap-int", "100ms"]);
    let free = disk.free();
    server.execute(&[&insert(40, "randomblob")]);
    for sql in [insert(40, "zeroblob"), "UPDATE t SET b = zeroblob(250000)".to_owned()] {
        let reply = server.post("/db/execute?transaction", &json!([sql, "DROP TABLE missing"]));
        assert!(reply.text().contains("no such table"), "{}", reply.text());
    }
    eventually("the space is back", WAIT_MAX, || (disk.free() + 12_000_000 > free).then_some(()));
}

#[test]
fn a_large_wal_that_is_checkpointed_aborts_no_backup() {
    let flags = ["-backup-wal-max", "1M", "-raft-snap-int", "1h"];
    let server = Options::default().flags(&flags).start();
    server.execute(&["CREATE TABLE t (b)", &insert(80, "zeroblob")]);
    server.post_bytes("/snapshot", b"");
    let mut client = server.client();
    client.send("GET", "/db/backup", &[], None).unwrap();
    let head = client.head("GET").unwrap();
    // An idle writer checks the limits once a second.
    std::thread::sleep(Duration::from_millis(1500));
    assert!(client.body(&head, &mut std::io::sink()).unwrap() > 20_000_000);
}

#[test]
fn low_free_space_aborts_a_backup_only_if_it_holds_back_the_wal() {
    let flags = ["-backup-free-min", "1000000G", "-raft-snap-int", "1h"];
    let server = Options::default().flags(&flags).start();
    server.execute(&["CREATE TABLE t (b)", &insert(80, "zeroblob")]);
    let survives = |meanwhile: &dyn Fn()| {
        let mut client = server.client();
        client.send("GET", "/db/backup", &[], None).unwrap();
        let head = client.head("GET").unwrap();
        meanwhile();
        client.body(&head, &mut std::io::sink()).is_ok()
    };
    assert!(survives(&|| {
        // The writer checks the limits after a write, at most ten times a second.
        for _ in 0..3 {
            std::thread::sleep(Duration::from_millis(150));
            server.execute(&["INSERT INTO t VALUES(1)"]);
        }
    }));
    assert!(!survives(&|| {
        server.execute(&[&insert(40, "zeroblob")]);
        server.post_bytes("/snapshot", b"");
        server.await_line("the disk is nearly full");
    }));
}

#[test]
fn the_client_deletes_on_a_full_disk() {
    let Some(disk) = Disk::mount(64) else { return };
    let server = start(&disk, &[]);
    server.execute(&[&insert(1, "zeroblob")]);
    disk.fill(1 << 20);
    eventually("the disk is full", WAIT_MAX, || (!server.is_ready()).then_some(()));
    let delete = |options: &[&str]| {
        let mut command = Command::new(client_program());
        command.args(["-H", &server.http().to_string(), "execute", "DELETE FROM t"]);
        command.args(options).output().unwrap()
    };
    let refusal = String::from_utf8(delete(&[]).stderr).unwrap();
    assert!(refusal.contains("--use-reserve"), "{refusal}");
    assert!(delete(&["--use-reserve"]).status.success());
    assert_eq!(server.value("SELECT count(*) FROM t"), json!(0));
}
