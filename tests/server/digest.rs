//! Tests `/db/digest`. The digest depends on the content and not on the file layout, detects any
//! change, and describes the state at a single Raft index.

use std::time::Duration;

use serde_json::{Value, json};

use super::backup::ODD;
use crate::support::server::{Options, Server};
use crate::support::{database, eventually};

/// Extra memory allowed for a digest, regardless of database size.
const MEMORY_MAX: u64 = 16 << 20;

fn get_digest(server: &Server, target: &str) -> Value {
    let reply = server.get(target);
    assert_eq!(reply.status(), 200, "{target}: {}", reply.text());
    assert_eq!(reply.header("Content-Type"), "application/json; charset=utf-8", "{target}");
    reply.json()
}

fn sha256(server: &Server) -> String {
    let digest = get_digest(server, "/db/digest")["digest"].clone();
    digest.as_str().expect("a digest is text").to_owned()
}

/// Executes statements and returns their Raft index.
fn write(server: &Server, statements: &[&str]) -> u64 {
    let reply = server.post("/db/execute?raft_index", &json!(statements));
    assert!(reply.is_success(), "{statements:?}: {}", reply.text());
    reply.json()["raft_index"].as_u64().expect("a write has an index")
}

#[test]
fn the_files_layout_does_not_matter() {
    let flags = ["-raft-snap", "10", "-raft-snap-int", "20ms"];
    let source = Options::default().flags(&flags).start();
    let file = database::create(&source.temp_dir().join("odd.db"), ODD);
    assert_eq!(source.request("POST", "/db/load", &[], &file).status(), 200, "a load");
    source.execute(&["CREATE TABLE gone (b)", "CREATE TABLE kept (id INTEGER PRIMARY KEY, b)"]);
    for number in 0..40 {
        let insert = format!("INSERT INTO kept VALUES({number}, hex(randomblob(3000)))");
        source.execute(&[&insert, "INSERT INTO gone VALUES(zeroblob(9000))"]);
    }
    source.execute(&["DROP TABLE gone"]);
    let before = sha256(&source);
    assert_eq!(before.len(), 64, "{before}");

    let text = source.get("/db/backup?fmt=sql").body;
    for target in ["/db/backup?vacuum", "/db/backup", "/db/backup?fmt=sql"] {
        let backup = source.get(target);
        let other = Server::fresh();
        assert_eq!(other.request("POST", "/db/load", &[], &backup.body).status(), 200, "{target}");
        let digest = get_digest(&other, "/db/digest");
        assert_eq!(digest["digest"], json!(before), "{target}");
        assert_eq!(digest["bytes"], json!(text.len()), "{target}");
    }
    // VACUUM may renumber implicit row ids, which would change the digest.
    source.execute(&["DROP TABLE rowids"]);
    let before = sha256(&source);
    source.execute(&["VACUUM"]);
    source.post_bytes("/snapshot", b"");
    assert_eq!(sha256(&source), before, "after a VACUUM and a checkpoint");
}

#[test]
fn every_change_alters_the_digest_and_undoing_it_restores_the_digest() {
    let mut server = Server::fresh();
    let file = database::create(&server.temp_dir().join("odd.db"), ODD);
    assert_eq!(server.request("POST", "/db/load", &[], &file).status(), 200, "a load");
    let before = sha256(&server);
    for (change, undo) in [
        ("UPDATE made SET a = 3 WHERE a = 2", "UPDATE made SET a = 2 WHERE a = 3"),
        ("INSERT INTO bare VALUES('', NULL)", "DELETE FROM bare WHERE k = ''"),
        (
            "UPDATE rowids SET rowid = 101 WHERE v = 'b'",
            "UPDATE rowids SET rowid = 100 WHERE v = 'b'",
        ),
        ("UPDATE strict SET a = '2' WHERE i = 2", "UPDATE strict SET a = 2 WHERE i = 2"),
        ("UPDATE nul SET t = '' WHERE b = 1", "UPDATE nul SET t = char(0) WHERE b = 1"),
        ("CREATE INDEX more ON bare(v)", "DROP INDEX more"),
        ("PRAGMA user_version = 8", "PRAGMA user_version = 7"),
    ] {
        server.execute(&[change]);
        assert_ne!(sha256(&server), before, "{change}");
        server.execute(&[undo]);
        assert_eq!(sha256(&server), before, "{undo}");
    }
    server.restart();
    assert_eq!(sha256(&server), before, "after a restart");
    server.kill9();
    server.start();
    assert_eq!(sha256(&server), before, "after a kill");
}

#[test]
fn the_digest_reports_its_index_and_waits_for_a_requested_one() {
    let server = Server::fresh();
    let index = write(&server, &["CREATE TABLE t (n)"]);
    let first = get_digest(&server, &format!("/db/digest?index={index}"));
    assert_eq!(first["index"], json!(index), "{first}");
    assert!(first["term"].as_u64() >= Some(1), "{first}");
    assert_eq!(get_digest(&server, "/db/digest?pretty"), first, "nothing was written");

    let next = index + 1;
    let early = server.get(&format!("/db/digest?timeout=50ms&index={next}"));
    let expected = format!(
        "entry {next} was not applied in time: this node has applied {index}; ask again, or with a longer timeout\n"
    );
    assert_eq!((early.status(), early.text()), (503, expected));
    let later = std::thread::scope(|scope| {
        let waiting = scope.spawn(|| get_digest(&server, &format!("/db/digest?index={next}")));
        // The response is the same whether or not the request is already waiting.
        std::thread::sleep(Duration::from_millis(20));
        assert_eq!(write(&server, &["INSERT INTO t VALUES(1)"]), next);
        waiting.join().expect("it is answered")
    });
    assert_eq!(later["index"], json!(next), "{later}");
    assert_ne!(later["digest"], first["digest"], "{later}");

    for (target, text) in [
        ("/db/digest?index=x", "index is not a valid integer\n"),
        ("/db/digest?timeout=1", "timeout is not a valid duration\n"),
    ] {
        let reply = server.get(target);
        assert_eq!((reply.status(), reply.text().as_str()), (400, text), "{target}");
    }
    assert_eq!(server.post_bytes("/db/digest", b"").status(), 405, "a POST");
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_large_database_is_digested_in_little_memory_while_writes_continue() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t (id INTEGER PRIMARY KEY, b BLOB)"]);
    let fill = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 8)
        INSERT INTO t(b) SELECT randomblob(1000000) FROM n";
    for _ in 0..5 {
        server.execute(&[fill]);
    }
    server.post_bytes("/snapshot", b"");
    let before = server.resident_peak();
    std::thread::scope(|scope| {
        let digests = scope.spawn(|| {
            for _ in 0..3 {
                let digest = get_digest(&server, "/db/digest");
                assert!(digest["bytes"].as_u64() > Some(80_000_000), "{digest}");
            }
        });
        let mut count = 0;
        while !digests.is_finished() {
            server.execute(&["INSERT INTO t(b) VALUES(1)"]);
            count += 1;
        }
        digests.join().expect("digests are made");
        assert!(count >= 10, "only {count} writes were made meanwhile");
    });
    let grown = server.resident_peak() - before;
    assert!(grown < MEMORY_MAX, "{grown} bytes more");
    eventually("nothing stays pinned", Duration::from_secs(60), || {
        (server.get("/status?key=store.quorlite.backups.running").json() == json!(0)).then_some(())
    });
}
