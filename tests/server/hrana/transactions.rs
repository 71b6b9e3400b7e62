//! Tests transactions in Hrana sessions: what they see, which requests they block, and how they
//! end.
//!
//! These are quick tests.

use std::thread::scope;

use rustix::process::Signal;
use serde_json::{Value, json};

use super::{WAIT_MAX, await_waiting, orders, sessions, start_shop};
use crate::support::eventually;
use crate::support::hrana::{Stream, execute};

#[test]
fn a_rollback_keeps_the_orders_and_leaves_no_entry() {
    let (server, mut stream) = start_shop(&[]);
    let history = server.get("/db/history").json();
    let count = stream.all(&["BEGIN", "DELETE FROM orders", "SELECT count(*) FROM orders"]);
    assert_eq!((count, orders(&server)), (json!([[0]]), json!(3)));
    stream.all(&["ROLLBACK"]);
    assert_eq!((orders(&server), server.get("/db/history").json()), (json!(3), history));
}

#[test]
fn a_transaction_is_one_entry_without_its_reads() {
    let (server, mut stream) = start_shop(&[]);
    let statements = [
        "BEGIN",
        "SELECT * FROM orders",
        "DELETE FROM orders WHERE id=1",
        "DELETE FROM orders",
        "END",
    ];
    stream.all(&statements);
    let history = server.get("/db/history").json();
    let changes = history["changes"].as_array().unwrap();
    let last = changes.iter().rev().filter(|change| change["entry"] == changes[0]["entry"]);
    let last: Value = last.map(|change| json!([change["sql"], change["rows"]])).collect();
    assert_eq!(
        last,
        json!([["BEGIN", null], [statements[2], 1], [statements[3], 2], ["END", null]])
    );
}

#[test]
fn writes_wait_in_order_while_reads_and_backups_continue() {
    let (server, mut stream) = start_shop(&[]);
    let before = server.get("/db/backup").body;
    stream.all(&["BEGIN IMMEDIATE", "DELETE FROM orders"]);
    scope(|scope| {
        // A failed assertion must end the transaction, or the scope would wait for ever.
        let _ends = CloseOnDrop(stream.copy());
        scope.spawn(|| server.execute(&["INSERT INTO orders(item) VALUES('first')"]));
        await_waiting(&server, 1);
        scope.spawn(|| {
            Stream::to(server.http()).all(&["INSERT INTO orders(item) VALUES('second')"])
        });
        await_waiting(&server, 2);
        assert!(sessions(&server)["writer"]["since"].is_string());
        assert!(server.get("/db/backup").body == before);
        assert_eq!(server.post_bytes("/snapshot", b"").status(), 200);
        let strong = server.get("/db/query?level=strong&q=SELECT+count(*)+FROM+orders").json();
        assert_eq!(strong["results"][0]["values"], json!([[3]]));
        stream.all(&["COMMIT"]);
    });
    assert_eq!(stream.all(&["SELECT * FROM orders"]), json!([[1, "first"], [2, "second"]]));
    assert_eq!(sessions(&server)["writer"], Value::Null);
}

struct CloseOnDrop(Stream);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        drop(self.0.send(&[json!({"type": "close"})]));
    }
}

#[test]
fn an_idle_transaction_that_blocks_a_write_times_out_and_stays_lost() {
    let (server, mut stream) = start_shop(&["-tx-blocking-idle-timeout", "100ms"]);
    stream.all(&["BEGIN", "DELETE FROM orders"]);
    server.execute(&["INSERT INTO orders(item) VALUES('d')"]);
    for sql in ["DELETE FROM orders", "SELECT 1", "BEGIN", "ROLLBACK TO a", "RELEASE a"] {
        assert_eq!(stream.fail(sql), "TRANSACTION_TIMEOUT", "{sql}");
    }
    let results = stream.send(&[json!({"type": "get_autocommit"})]).unwrap();
    assert_eq!(results[0]["response"]["is_autocommit"], false);
    assert_eq!(stream.all(&["ROLLBACK", "SELECT count(*) FROM orders"]), json!([[4]]));
    let closing = [execute("BEGIN"), json!({"type": "get_autocommit"}), json!({"type": "close"})];
    assert_eq!(stream.send(&closing).unwrap()[1]["response"]["is_autocommit"], true);
}

#[test]
fn a_failed_commit_ends_its_lost_transaction() {
    let (server, mut stream) = start_shop(&["-tx-blocking-idle-timeout", "100ms"]);
    for next in [&["ROLLBACK"][..], &["BEGIN", "SELECT 1", "COMMIT"], &["SELECT 1"]] {
        stream.all(&["BEGIN", "DELETE FROM orders"]);
        server.execute(&["UPDATE orders SET item = item || '+'"]);
        assert_eq!(stream.fail("COMMIT"), "TRANSACTION_TIMEOUT");
        assert_eq!(stream.fail("COMMIT"), "TRANSACTION_LOST");
        let results = stream.send(&[json!({"type": "get_autocommit"})]).unwrap();
        assert_eq!(results[0]["response"]["is_autocommit"], true);
        stream.all(next);
        for sql in ["COMMIT", "ROLLBACK"] {
            assert_eq!(stream.fail(sql), "SQLITE_ERROR", "{sql} after {next:?}");
        }
        assert_eq!(orders(&server), 3);
    }
}

#[test]
fn a_client_that_never_stops_sending_lets_the_others_write() {
    let (server, mut stream) = start_shop(&["-tx-blocking-timeout", "200ms"]);
    stream.all(&["BEGIN", "DELETE FROM orders"]);
    scope(|scope| {
        scope.spawn(|| server.execute(&["INSERT INTO orders(item) VALUES('d')"]));
        let code = eventually("it is lost", WAIT_MAX, || stream.run("DELETE FROM orders").err());
        assert_eq!(code, "TRANSACTION_TIMEOUT");
    });
    assert_eq!((stream.fail("COMMIT"), orders(&server)), ("TRANSACTION_TIMEOUT".into(), json!(4)));
}

#[test]
fn idle_sessions_expire_unless_their_state_fits_in_the_baton() {
    let (server, mut plain) = start_shop(&["-tx-idle-timeout", "200ms"]);
    plain.all(&["PRAGMA recursive_triggers=ON", "INSERT INTO orders VALUES(9, 'i')"]);
    let begin = |statements: &[&str]| {
        let mut stream = Stream::to(server.http());
        stream.send(&statements.iter().map(|sql| execute(sql)).collect::<Vec<_>>()).unwrap();
        stream
    };
    let mut reading = begin(&["BEGIN", "SELECT * FROM orders"]);
    let mut parking = begin(&["CREATE TEMP TABLE orders(id)"]);
    let mut writing = begin(&["BEGIN IMMEDIATE"]);
    eventually("they are gone", WAIT_MAX, || {
        let sessions = sessions(&server);
        (sessions["kept"] == 0 && sessions["writer"].is_null()).then_some(())
    });
    assert_eq!(parking.fail("DELETE FROM orders"), "400 STREAM_EXPIRED");
    for stream in [&mut reading, &mut writing] {
        assert_eq!(stream.fail("DELETE FROM orders"), "TRANSACTION_LOST");
        assert_eq!(stream.fail("COMMIT"), "TRANSACTION_LOST");
        assert_eq!(stream.all(&["ROLLBACK", "SELECT count(*) FROM orders"]), json!([[4]]));
    }
    let state = "SELECT last_insert_rowid(), changes(), * FROM pragma_recursive_triggers";
    assert_eq!(plain.all(&[state]), json!([[9, 1, 1]]));
}

#[test]
fn a_restore_ends_every_transaction() {
    let (server, mut writing) = start_shop(&[]);
    let file = server.get("/db/backup").body;
    let [mut reading, mut begun] = [(); 2].map(|()| Stream::to(server.http()));
    reading.all(&["BEGIN", "SELECT * FROM orders"]);
    begun.all(&["BEGIN"]);
    writing.all(&["BEGIN", "DELETE FROM orders"]);
    assert_eq!(server.post_bytes("/db/load", &file).status(), 200);
    for stream in [&mut writing, &mut reading, &mut begun] {
        for sql in ["DELETE FROM orders", "COMMIT"] {
            assert_eq!(stream.fail(sql), "TRANSACTION_LOST");
        }
        assert_eq!(stream.all(&["ROLLBACK", "SELECT count(*) FROM orders"]), json!([[3]]));
    }
}

#[test]
fn a_stop_does_not_wait_for_a_transaction_and_keeps_nothing_of_it() {
    let (mut server, mut stream) = start_shop(&[]);
    stream.all(&["BEGIN", "DELETE FROM orders"]);
    assert!(server.terminate(Signal::TERM).success(), "{}", server.log());
    server.start();
    assert_eq!((stream.fail("COMMIT"), orders(&server)), ("TRANSACTION_LOST".into(), json!(3)));
}

#[test]
fn a_limit_that_rolls_back_lets_no_statement_slip_into_autocommit() {
    let (server, mut stream) = start_shop(&["-db-write-timeout", "10ms"]);
    stream.all(&["BEGIN", "DELETE FROM orders WHERE id=1"]);
    let endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i+1 FROM n)
                   INSERT INTO orders(item) SELECT i FROM n";
    assert_eq!(stream.fail(endless), "SQLITE_INTERRUPT");
    assert_eq!(stream.fail("DELETE FROM orders"), "TRANSACTION_LOST");
    assert_eq!(orders(&server), 3);
}

#[test]
fn a_read_in_the_draft_has_the_time_limit_of_reads() {
    let (_server, mut stream) = start_shop(&["-db-query-timeout", "10ms"]);
    stream.all(&["BEGIN IMMEDIATE"]);
    assert_eq!(stream.fail("SELECT sum(value) FROM generate_series(1, 1e9)"), "SQLITE_INTERRUPT");
    stream.all(&["COMMIT"]);
}

#[test]
fn foreign_keys_are_on_and_belong_to_the_session() {
    let (server, mut stream) = start_shop(&[]);
    server.execute(&["CREATE TABLE lines(id REFERENCES orders)"]);
    let orphan = "INSERT INTO lines VALUES(7)";
    assert_eq!(stream.fail(orphan), "SQLITE_CONSTRAINT");
    server.execute(&[orphan]);
    server.execute(&["PRAGMA foreign_keys=ON"]);
    stream.all(&[
        "PRAGMA foreign_keys=off",
        orphan,
        "BEGIN",
        "PRAGMA foreign_keys=on",
        orphan,
        "END",
    ]);
    assert!(server.post("/db/execute", &json!([orphan])).text().contains("FOREIGN KEY"));
    assert_eq!(Stream::to(server.http()).fail(orphan), "SQLITE_CONSTRAINT");
    assert_eq!(server.value("PRAGMA foreign_keys"), 1);
}

#[test]
fn a_read_only_transaction_refuses_writes_and_keeps_its_snapshot() {
    let (server, mut stream) = start_shop(&[]);
    for (begin, count) in [("BEGIN READONLY", 3), ("BEGIN TRANSACTION READONLY", 4)] {
        stream.all(&[begin, "SELECT * FROM orders"]);
        server.execute(&["INSERT INTO orders DEFAULT VALUES"]);
        assert_eq!(stream.fail("DELETE FROM orders"), "SQLITE_READONLY");
        assert_eq!(stream.fail("WITH a AS (SELECT 1) DELETE FROM orders"), "SQLITE_READONLY");
        assert_eq!(stream.all(&["SELECT count(*) FROM orders"]), json!([[count]]));
        stream.all(&["COMMIT"]);
    }
    let begin = server.get("/db/query?q=BEGIN").text();
    assert!(begin.contains("attempt to change database"), "{begin}");
    let counters = server.post("/db/query", &json!(["SELECT last_insert_rowid()"])).text();
    assert!(counters.contains("is unknown"), "{counters}");
}

#[test]
fn writes_that_share_a_transaction_keep_their_own_settings_and_results() {
    for deferral in ["", "DEFERRABLE INITIALLY DEFERRED"] {
        let (server, mut stream) = start_shop(&[]);
        let table =
            format!("CREATE TABLE lines(id INTEGER PRIMARY KEY, o REFERENCES orders {deferral})");
        stream.all(&[&table, "BEGIN IMMEDIATE"]);
        // If these writes were one transaction, the last would supply the missing parent row for
        // the earlier ones.
        let writes = [
            ("INSERT INTO lines VALUES(1, 1)", true, Ok(1)),
            ("INSERT INTO lines VALUES(2, 1)", true, Ok(2)),
            ("INSERT INTO lines VALUES(3, 9)", false, Ok(3)),
            ("INSERT INTO lines VALUES(4, 9)", true, Err("SQLITE_CONSTRAINT".to_owned())),
            ("INSERT INTO lines SELECT 5 + last_insert_rowid() + changes(), 1", true, Ok(5)),
            ("INSERT INTO orders VALUES(9, 'i')", true, Ok(9)),
        ];
        scope(|scope| {
            let _ends = CloseOnDrop(stream.copy());
            for ((sql, foreign_keys, expected), count) in writes.into_iter().zip(1..) {
                let mut session = Stream::to(server.http());
                session.keeps_sessions = true;
                session.all(&[&format!("PRAGMA foreign_keys={foreign_keys}")]);
                scope.spawn(move || {
                    let id = session.run(sql).map(|_| session.all(&["SELECT last_insert_rowid()"]));
                    assert_eq!(id, expected.map(|id| json!([[id]])), "{sql}");
                });
                await_waiting(&server, count);
            }
            stream.all(&["ROLLBACK"]);
        });
        assert_eq!(server.value("SELECT group_concat(id) FROM lines"), "1,2,3,5");
    }
}

#[test]
fn an_endless_statement_ends_when_its_client_disconnects() {
    let (server, mut stream) = start_shop(&[]);
    stream.all(&["BEGIN", "DELETE FROM orders"]);
    let endless =
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i+1 FROM n) SELECT max(i) FROM n";
    let body = json!({"baton": stream.baton, "requests": [execute(endless)]}).to_string();
    let mut client = server.client();
    client.send("POST", "/v2/pipeline", &[], Some(body.as_bytes())).unwrap();
    eventually("it runs", WAIT_MAX, || (sessions(&server)["kept"] == 0).then_some(()));
    drop(client);
    server.execute(&["INSERT INTO orders(item) VALUES('d')"]);
    assert_eq!(orders(&server), 4);
}

#[test]
fn a_repeated_commit_is_lost_only_if_no_attempt_has_committed() {
    let (mut server, mut stream) = start_shop(&[]);
    let [mut committed, mut rolled_back] = ["COMMIT", "ROLLBACK"].map(|end| {
        stream.all(&["BEGIN", "INSERT INTO orders DEFAULT VALUES"]);
        let repeating = stream.copy();
        stream.all(&[end, "UPDATE orders SET item = item || '+'"]);
        repeating
    });
    stream.all(&["BEGIN", "SELECT * FROM orders"]);
    let mut reading = stream.copy();
    let batch = [execute("INSERT INTO orders DEFAULT VALUES"), execute("COMMIT")];
    stream.send(&batch).unwrap();
    server.kill9();
    server.start();
    assert_eq!(committed.fail("COMMIT"), "500 OUTCOME_UNKNOWN");
    assert_eq!(reading.send(&batch).unwrap_err(), "500 OUTCOME_UNKNOWN");
    assert_eq!(rolled_back.fail("COMMIT"), "TRANSACTION_LOST");
    assert_eq!(orders(&server), 5);
}

#[test]
fn nothing_commits_after_a_rollback_that_the_client_cannot_see() {
    let (server, stream) = start_shop(&[]);
    let mut baton = Value::Null;
    let mut code_of = |sql| {
        let body = json!({"baton": baton, "requests": [execute(sql)]});
        let mut answer = stream.post("/v2/pipeline", &body).json();
        baton = answer["baton"].take();
        answer["results"][0]["error"]["code"].as_str().unwrap_or("ok").to_owned()
    };
    let insert = "INSERT INTO orders(item) VALUES('d')";
    let duplicate = "INSERT OR ROLLBACK INTO orders(item) VALUES('a')";
    let codes = ["BEGIN", duplicate, insert, "ROLLBACK"].map(&mut code_of);
    assert_eq!(codes, ["ok", "SQLITE_CONSTRAINT", "TRANSACTION_LOST", "ok"]);
    assert_eq!(orders(&server), 3);
    assert_eq!([duplicate, insert].map(&mut code_of), ["SQLITE_CONSTRAINT", "ok"]);
}
