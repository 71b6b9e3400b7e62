//! Tests that `last_insert_rowid()` and `changes()` never return what an earlier call has set.

use crate::client::program::quorlite;
use crate::support::server::Server;

const PARENT: &str = "INSERT INTO t VALUES('parent');";
const CHILD: &str = "INSERT INTO t VALUES(last_insert_rowid());";

#[test]
fn execute_must_set_a_counter_before_it_reads_it() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(a)"]);
    for options in [&[][..], &["--transaction"], &["--once"], &["--queue", "--wait"]] {
        let run = |sql: &str| quorlite(&server, &[&["execute"], options, &[sql]].concat()).run();
        run(&format!("DELETE FROM t; {PARENT} {CHILD}")).expect();
        run(CHILD).fails(1, "last_insert_rowid()");
        run("UPDATE t SET a = changes()").fails(1, "changes()");
        assert_eq!(server.value("SELECT group_concat(a) FROM t"), "parent,1", "{options:?}");
    }
    // A write of the schema makes `execute` use a session.
    let dump = "BEGIN; PRAGMA writable_schema=ON; DELETE FROM sqlite_schema; COMMIT";
    quorlite(&server, &["execute", &format!("{CHILD} {dump}")])
        .run()
        .fails(1, "last_insert_rowid()");
    assert_eq!(server.value("SELECT count(*) FROM t"), 2);
}

#[test]
fn the_counters_of_a_session_start_at_zero() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(a)"]);
    for words in [&["script", "-"][..], &["sqlite3", "a.db"], &["--batch"], &[]] {
        server.execute(&["DELETE FROM t", PARENT]);
        let input = "UPDATE t SET a = last_insert_rowid() || changes();\n";
        quorlite(&server, words).input(input).run().expect();
        assert_eq!(server.value("SELECT a FROM t"), "00", "{words:?}");
    }
}
