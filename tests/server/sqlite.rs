//! Tests where the server differs from a private SQLite connection: server-wide settings, changes
//! of the file layout (page size and auto-vacuum), and a restore over a corrupt file.

use rustix::process::Signal;
use serde_json::json;

use crate::support::corrupt;
use crate::support::database;
use crate::support::eventually;
use crate::support::server::{Options, Server};

#[test]
fn triggers_are_recursive_only_with_the_flag() {
    for (flags, is_on, pets) in [(&[][..], 0, 1), (&["-recursive-triggers"], 1, 0)] {
        let server = Options::default().flags(flags).start();
        server.execute(&[
            "CREATE TABLE owner(id INTEGER PRIMARY KEY)",
            "CREATE TABLE pet(owner)",
            "CREATE TRIGGER tidy AFTER DELETE ON owner BEGIN DELETE FROM pet; END",
            "INSERT INTO owner VALUES(1); INSERT INTO pet VALUES(1); REPLACE INTO owner VALUES(1)",
        ]);
        assert_eq!(server.value("SELECT count(*) FROM pet"), pets);
        assert_eq!(server.value("PRAGMA recursive_triggers"), is_on);
    }
}

fn layout(server: &Server) -> [serde_json::Value; 2] {
    ["PRAGMA page_size", "PRAGMA auto_vacuum"].map(|sql| server.value(sql))
}

fn send(server: &Server, sql: &str) {
    let reply = server.post("/db/execute", &json!([sql]));
    assert!(reply.is_success(), "{sql}: {}", reply.text());
}

#[test]
fn an_empty_database_changes_its_layout_immediately() {
    let server = Server::fresh();
    send(&server, "PRAGMA page_size=1024");
    send(&server, "PRAGMA auto_vacuum=INCREMENTAL");
    assert_eq!(layout(&server), [1024, 2]);
    let script = b"PRAGMA page_size=512; PRAGMA auto_vacuum=FULL; CREATE TABLE t(a);";
    assert!(server.post_bytes("/db/load", script).is_success());
    assert_eq!(layout(&server), [512, 1]);
    let script = b"PRAGMA page_size=8192; PRAGMA auto_vacuum=2; INSERT INTO t VALUES(1);";
    assert!(server.post_bytes("/db/load", script).is_success());
    send(&server, "VACUUM");
    assert_eq!(layout(&server), [512, 1], "a load changes the layout of no other");
}

#[test]
fn a_new_page_size_survives_a_kill_and_keeps_the_undo_point() {
    let mut server = Server::fresh();
    server.execute(&["CREATE TABLE first(a)"]);
    let rows = "CREATE TABLE t AS SELECT randomblob(6000000) AS a";
    let file = database::create(&server.temp_dir().join("second"), rows);
    assert!(server.post_bytes("/db/load", &file).is_success());
    let end = server.value("SELECT hex(substr(a, -9)) FROM t");
    send(&server, "PRAGMA page_size=65536");
    send(&server, "CREATE TEMP TABLE replaces_the_connection(a); SELECT 1");
    assert_eq!(layout(&server), [4096, 0]);
    send(&server, "VACUUM");
    send(&server, "INSERT INTO t VALUES('later')");
    server.kill9();
    server.start();
    assert_eq!(layout(&server), [65536, 0]);
    assert_eq!(server.value("SELECT hex(substr(a, -9)) FROM t WHERE rowid = 1"), end);
    assert_eq!(server.value("SELECT count(*) FROM t"), 2);
    let entry = server.get("/db/undo").json()["entry"].take();
    assert_eq!(server.post_bytes(&format!("/db/undo?index={entry}"), b"").status(), 200);
    assert_eq!(server.value("SELECT name FROM sqlite_schema"), "first");
}

#[test]
fn a_node_that_cannot_apply_its_log_accepts_a_restore() {
    let mut server = Server::fresh();
    server.execute(&["CREATE TABLE t(a)", "INSERT INTO t VALUES('this will rot')"]);
    let backup = server.get("/db/backup").body;
    server.terminate(Signal::TERM);
    server.start();
    send(&server, "INSERT INTO t VALUES('only in the log')");
    send(&server, "PRAGMA foreign_keys=ON");
    server.kill9();
    assert_eq!(corrupt::flip_text(&corrupt::database_in(server.directory()), "this will rot"), 1);
    assert!(!server.start_or_stall());
    let patience = std::time::Duration::from_secs(120);
    eventually("it leads and is stuck", patience, || {
        let reply = server.post("/db/execute", &json!(["INSERT INTO t VALUES(0)"]));
        reply.text().contains("cannot write now").then_some(())
    });
    eventually("it takes the file", patience, || {
        server.post_bytes("/db/load", &backup).is_success().then_some(())
    });
    send(&server, "INSERT INTO t VALUES('new')");
    for _ in 0..2 {
        server.await_ready();
        assert_eq!(server.value("SELECT group_concat(a) FROM t"), "this will rot,new");
        assert_eq!(server.value("PRAGMA foreign_keys"), 1);
        server.kill9();
        server.start();
    }
}

/// SQLite 3.54.1 refused a statement that met a `WITH` after it had opened 1,000 cursors.
#[test]
fn a_trigger_may_expand_many_views() {
    let arms = (1..=4).map(|kind| {
        format!(
            "SELECT a.id source, b.id target, c.factor FROM product p JOIN conversion c \
             ON c.kind = {kind} JOIN unit a ON a.id = c.source JOIN unit b ON b.id = c.target"
        )
    });
    let view = format!(
        "CREATE VIEW resolved AS WITH direct AS ({}) SELECT * FROM direct
         UNION SELECT x.source, y.target, x.factor * y.factor
             FROM direct x JOIN direct y ON y.source = x.target
         UNION SELECT x.source, z.target, x.factor * y.factor * z.factor
             FROM direct x JOIN direct y ON y.source = x.target JOIN direct z ON z.source = y.target",
        arms.collect::<Vec<_>>().join(" UNION ")
    );
    let step = "UPDATE stock SET amount = amount * \
        (SELECT factor FROM resolved WHERE source = old.unit AND target = new.unit);";
    let server = Server::fresh();
    server.execute(&[
        "CREATE TABLE unit(id INTEGER PRIMARY KEY); INSERT INTO unit VALUES(1), (2)",
        "CREATE TABLE conversion AS SELECT 1 kind, 1 source, 2 target, 2 factor",
        "CREATE TABLE stock AS SELECT 1 amount; CREATE TABLE product AS SELECT 1 unit",
        &view,
        &format!("CREATE TRIGGER convert AFTER UPDATE ON product BEGIN {} END", step.repeat(12)),
    ]);
    server.execute(&["UPDATE product SET unit = 2"]);
    assert_eq!(server.value("SELECT amount FROM stock"), 1 << 12);
}

/// Plain SQLite omits the triggers on read-only connections, which decide whether a request writes.
#[test]
fn a_request_that_drops_a_trigger_if_it_exists_is_a_write() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(v); CREATE TRIGGER g AFTER INSERT ON t BEGIN SELECT 1; END"]);
    assert!(server.post("/db/request", &json!(["DROP TRIGGER IF EXISTS g"])).is_success());
    assert_eq!(server.query("SELECT name FROM sqlite_schema"), json!([["t"]]));
}
