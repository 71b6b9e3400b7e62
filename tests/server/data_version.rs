//! Tests that `PRAGMA data_version` depends on the data, and not on the connection that reads it.

use serde_json::{Value, json};

use crate::support::database;
use crate::support::hrana::Stream;
use crate::support::server::{Options, Server};

const FORMS: [&str; 3] =
    ["PRAGMA data_version", "pragma main.DATA_VERSION;", "SELECT * FROM pragma_data_version()"];

fn start() -> Server {
    let patient = ["-tx-blocking-idle-timeout", "0", "-tx-blocking-timeout", "0"];
    let server = Options::default().flags(&patient).start();
    server.execute(&["CREATE TABLE t(a)"]);
    server
}

/// Reads the version in every form and on every route, and checks that all agree.
fn version(server: &Server) -> Value {
    let version = server.value(FORMS[0]);
    for sql in FORMS {
        assert_eq!(server.value(sql), version, "{sql}");
        // The second request includes a write that changes nothing, so it runs in the draft (the
        // leader's copy-on-write overlay in which it runs writes).
        for request in [json!([sql]), json!([sql, "DELETE FROM t WHERE 0"])] {
            let result = server.post("/db/request", &request).json()["results"][0].take();
            assert_eq!(result["columns"], json!(["data_version"]), "{request}");
            assert_eq!(result["values"], json!([[version]]), "{request}");
        }
        let mut session = Stream::to(server.http());
        assert_eq!(session.all(&[sql]), json!([[version]]), "{sql}");
        for begin in ["BEGIN", "BEGIN IMMEDIATE"] {
            assert_eq!(session.all(&[begin, sql]), json!([[version]]), "{begin}: {sql}");
            session.all(&["COMMIT"]);
        }
    }
    version
}

#[test]
fn each_commit_changes_the_version_except_in_open_snapshots() {
    let server = start();
    let mut readers = Vec::new();
    for round in 0..12 {
        // An open transaction keeps its connection, so the next queries get another one.
        let (before, mut reader) = (version(&server), Stream::to(server.http()));
        reader.all(&["BEGIN", "SELECT count(*) FROM t"]);
        readers.push((reader, before.clone()));
        server.execute(&["INSERT INTO t VALUES(1)"]);
        assert!(version(&server).as_i64() > before.as_i64(), "round {round}");
        for (reader, expected) in &mut readers {
            for sql in FORMS {
                assert_eq!(reader.all(&[sql]), json!([[expected]]), "round {round}: {sql}");
            }
        }
        if readers.len() > 3 {
            readers.remove(0).0.all(&["COMMIT"]);
        }
    }
}

#[test]
fn the_version_follows_every_change_and_survives_checkpoint_and_restart() {
    let mut server = start();
    let file = database::create(&server.temp_dir().join("other"), "CREATE TABLE t(b)");
    let changes = [
        ("/db/execute", &br#"["INSERT INTO t VALUES(1)"]"#[..]),
        ("/db/execute", br#"["PRAGMA user_version=3"]"#),
        // A new file format bypasses the cache, and a new page size replaces the file.
        ("/db/execute", br#"["PRAGMA auto_vacuum=FULL; VACUUM"]"#),
        ("/db/execute", br#"["PRAGMA page_size=1024; VACUUM"]"#),
        ("/db/load", b"INSERT INTO t VALUES(2);"),
        ("/db/load", &file),
    ];
    for (position, (route, body)) in changes.into_iter().enumerate() {
        let before = version(&server);
        assert!(server.post_bytes(route, body).is_success(), "{position}");
        let after = version(&server);
        assert!(after.as_i64() > before.as_i64(), "{position}");
        server.post_bytes("/snapshot", b"");
        assert_eq!(version(&server), after, "{position}");
        server.restart();
        assert_eq!(version(&server), after, "{position}");
    }
}
