//! Compares Hrana sessions with plain SQLite. Up to three sessions run random statements in random
//! order, and each is mirrored by an SQLite connection in WAL mode. All results and the final data
//! must be equal.

use std::collections::BTreeSet;
use std::time::Duration;

use rusqlite::types::ValueRef;
use rusqlite::{Connection, TransactionState};
use serde_json::{Value, json};

use super::NO_TX_TIMEOUTS;
use crate::support::hrana::{Stream, execute, rows_of};
use crate::support::server::Options;
use crate::support::{Random, database, environment_number};

const SCHEMA: &str = "
    CREATE TABLE p(id INTEGER PRIMARY KEY, v UNIQUE);
    CREATE TABLE c(id INTEGER PRIMARY KEY, p REFERENCES p ON DELETE CASCADE,
        q REFERENCES p DEFERRABLE INITIALLY DEFERRED);
    CREATE TABLE log(v);
    CREATE TRIGGER counted AFTER INSERT ON p BEGIN
        UPDATE log SET v=v+1 WHERE v=new.v; INSERT INTO log SELECT new.v WHERE changes()=0; END;
    CREATE TRIGGER noted AFTER UPDATE ON p BEGIN INSERT INTO log VALUES(new.v); END";

/// Statements that never need the write lock. `#` stands for a small number.
const READS: &[&str] = &[
    "SELECT * FROM p ORDER BY id",
    "SELECT count(*), sum(p) FROM c",
    "SELECT last_insert_rowid(), changes(), total_changes()",
    "PRAGMA foreign_keys",
    "PRAGMA foreign_keys=ON",
    "PRAGMA foreign_keys=OFF",
    "BEGIN",
    "SAVEPOINT s#",
    "RELEASE s#",
    "ROLLBACK TO s#",
    "COMMIT",
    "COMMIT",
    "ROLLBACK",
];

const WRITES: &[&str] = &[
    "BEGIN IMMEDIATE",
    "INSERT INTO p(v) VALUES(#)",
    "INSERT INTO p(v) VALUES(#), (#) RETURNING id",
    "INSERT OR ROLLBACK INTO p(v) VALUES(#)",
    "INSERT OR FAIL INTO p(v) VALUES(# + 10), (#)",
    "INSERT INTO c(p) VALUES(last_insert_rowid())",
    "INSERT INTO c(p, q) VALUES(#, #)",
    "INSERT INTO log VALUES(changes())",
    "INSERT INTO log VALUES(abs(-9223372036854775807 - 1))",
    "WITH a(x) AS (SELECT #) INSERT INTO p(v) SELECT x FROM a",
    "UPDATE p SET v=v+# WHERE id=#",
    "WITH a(x) AS (SELECT #) DELETE FROM p WHERE v%5 IN a",
];

/// Statements that run only if there is a single session, because a session with a temporary table
/// takes the write lock for every transaction.
const TEMPORARY: &[&str] = &[
    "CREATE TEMP TABLE parked AS SELECT * FROM p",
    "INSERT INTO parked VALUES(#, #)",
    "INSERT OR IGNORE INTO p SELECT * FROM parked",
    "SELECT * FROM parked",
    "DROP TABLE parked",
    "PRAGMA reverse_unordered_selects=#",
    "PRAGMA reverse_unordered_selects=0",
];

/// Returns the rows from plain SQLite, or the first words of its error.
fn query_sqlite(connection: &Connection, sql: &str) -> Result<Value, String> {
    let rows = connection.prepare(sql).and_then(|mut statement| {
        let columns = statement.column_count();
        let value = |value: ValueRef<'_>| value.as_i64().map_or(Value::Null, Value::from);
        let row = |row: &rusqlite::Row<'_>| -> rusqlite::Result<Value> {
            (0..columns).map(|column| row.get_ref(column).map(value)).collect()
        };
        statement.query_map([], row)?.collect()
    });
    rows.map_err(|error| first_words(&error.to_string()))
}

fn first_words(message: &str) -> String {
    message.split([' ', ':']).take(3).collect::<Vec<_>>().join(" ")
}

fn run_seed(seed: u64, sessions: usize, errors: &mut BTreeSet<String>) {
    let server = Options::default().flags(&NO_TX_TIMEOUTS).start();
    server.execute(&[SCHEMA]);
    let path = server.temp_dir().join("plain.db");
    Connection::open(&path)
        .unwrap()
        .execute_batch(&format!("PRAGMA journal_mode=WAL; {SCHEMA}"))
        .unwrap();
    let open = |_| {
        let plain = Connection::open(&path).unwrap();
        plain.busy_timeout(Duration::ZERO).unwrap();
        plain.execute_batch("PRAGMA foreign_keys=ON; PRAGMA synchronous=OFF").unwrap();
        let mut stream = Stream::to(server.http());
        stream.keeps_sessions = true;
        (plain, stream)
    };
    let (mut pairs, mut random): (Vec<_>, _) = ((0..sessions).map(open).collect(), Random(seed));
    let (mut holder, mut transcript) = (None, Vec::new());
    for _ in 0..600 {
        let session = random.index(sessions);
        // SQLite would refuse a second writer, whereas Quorlite would make it wait.
        let writes = if holder.is_none_or(|index| index == session) { WRITES } else { &[] };
        let all = [READS, writes, if sessions == 1 { TEMPORARY } else { &[] }].concat();
        let parts = all[random.index(all.len())].split('#').map(str::to_owned);
        let sql = parts.reduce(|sql, rest| format!("{sql}{}{rest}", random.index(4) + 1)).unwrap();
        let (plain, stream) = &mut pairs[session];
        // SQLite takes the lock even if it then reports that a transaction is already open.
        if sql == "BEGIN IMMEDIATE" && !plain.is_autocommit() {
            continue;
        }
        transcript.push(format!("{session}: {sql}"));
        let results = stream.send(&[execute(&sql), json!({"type": "get_autocommit"})]).unwrap();
        let result = match results[0]["error"]["message"].as_str() {
            Some(message) => Err(first_words(message)),
            None => Ok(rows_of(&results[0]["response"]["result"])),
        };
        let expected = (query_sqlite(plain, &sql), json!(plain.is_autocommit()));
        let actual = (result, results[1]["response"]["is_autocommit"].clone());
        assert_eq!(
            actual,
            expected,
            "seed {seed}:\n{}",
            transcript[transcript.len().saturating_sub(40)..].join("\n")
        );
        errors.extend(expected.0.err());
        let is_writing = plain.transaction_state(Some("main")).unwrap() == TransactionState::Write;
        holder = if is_writing { Some(session) } else { holder.filter(|index| *index != session) };
    }
    drop(pairs);
    let backup = server.temp_dir().join("ours.db");
    std::fs::write(&backup, server.get("/db/backup").body).unwrap();
    assert_eq!(database::contents(&backup), database::contents(&path), "seed {seed}");
}

#[test]
fn every_answer_is_that_of_sqlite() {
    let mut errors = BTreeSet::new();
    for seed in 0..environment_number("SESSION_SEEDS", 4) {
        run_seed(seed, if seed % 2 == 0 { 3 } else { 1 }, &mut errors);
    }
    for words in ["database is locked", "FOREIGN KEY constraint", "UNIQUE constraint failed"] {
        assert!(errors.contains(words), "{errors:?}");
    }
}
