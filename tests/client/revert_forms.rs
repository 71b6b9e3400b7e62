//! Tests that comments, whitespace, the length of a statement and batching never change the result
//! of a revert.
//!
//! Each seed picks a mistaken write and some later statements. These are sent in several forms, and
//! every form must give the same outcome and the same rows as one plain request per statement. If
//! the revert succeeds, the rows must be those that plain SQLite produces without the mistake.

use serde_json::{Value, json};

use super::program::quorlite;
use crate::support::server::Server;
use crate::support::{Random, environment_number};

const SETUP: &str = "DROP TABLE IF EXISTS users;
    CREATE TABLE users(id INTEGER PRIMARY KEY, roles, active CHECK (active < 9), credit);
    INSERT INTO users VALUES(1, 'guest;trial', 1, 10), (2, 'staff', 1, 20), (3, 'fail', 1, 30)";

const ROWS: &str = "SELECT group_concat(concat_ws('|', id, roles, active, credit), ' ')
    FROM (SELECT * FROM users ORDER BY id)";

/// In these statements, `~` stands for whitespace and `#` for an id.
const MISTAKES: [&str; 3] = [
    "UPDATE~users~SET~active = 0",
    "UPDATE~users~SET~credit = credit + 100",
    "DELETE~FROM~users~WHERE~id = #",
];

const LATER: [&str; 9] = [
    "UPDATE~users~SET~active = 0~WHERE~id = #",
    "WITH~g~AS~(SELECT 'a;b')~UPDATE~users~SET~active = 0~WHERE~id = #",
    "UPDATE~users~SET~active = 0~WHERE~roles = 'guest;trial'",
    "UPDATE~users~SET~credit = credit - 1~WHERE~id = #",
    "UPDATE~users~SET~roles = '; DELETE FROM users; --'~WHERE~id = #",
    "UPDATE~users~SET~credit = 0~WHERE~id = 99",
    "INSERT~OR IGNORE~INTO~users~VALUES(1#, 'new', 1, 0)",
    "DELETE~FROM~users~WHERE~id = #",
    "SELECT~count(*),~'; UPDATE users SET active = 0'~FROM~users",
];

/// Whitespace and comments to put between words. These misled the releases that derived a
/// statement's outcome from its SQL text.
const SPACES: [&str; 8] = [
    " ",
    "\r\n\t",
    " -- over; select\n",
    "/*;*/",
    " /* fail; rollback to a; */ ",
    " -- ' \" [\n",
    "/* revert of entry 1 */",
    "/* restore of tables */",
];

/// Lengths to which statements are padded. Release 0.6.0 mistook a statement of the first two
/// lengths for a truncated script.
const LENGTHS: [usize; 3] = [4096, 4098, 9000];

#[derive(Clone, Copy, Debug)]
enum Batching {
    Requests,
    OneRequest,
    OneText,
    TextWithTransaction,
    /// The statements are followed by changes that are rolled back, and by a statement that fails.
    WithRollback,
    Queue,
    Session,
}

const BATCHINGS: [Batching; 7] = [
    Batching::Requests,
    Batching::OneRequest,
    Batching::OneText,
    Batching::TextWithTransaction,
    Batching::WithRollback,
    Batching::Queue,
    Batching::Session,
];

fn plain(template: &str) -> String {
    template.replace('~', " ")
}

fn decorated(template: &str, random: &mut Random) -> String {
    let mut sql = String::new();
    for word in template.split('~') {
        sql.extend([SPACES[random.index(SPACES.len())], word]);
    }
    if let Some(length) = LENGTHS.get(random.index(2 * LENGTHS.len())) {
        sql += &format!("/*{}*/", ";".repeat(length - sql.len() - "/**/".len()));
    }
    sql
}

fn send(server: &Server, statements: &[String], batching: Batching) {
    let post = |target: &str, texts: Value| assert_eq!(server.post(target, &texts).status(), 200);
    let text = statements.join(";");
    match batching {
        Batching::Requests => statements.iter().for_each(|sql| post("/db/execute", json!([sql]))),
        Batching::OneRequest => post("/db/request?transaction", json!(statements)),
        Batching::OneText => post("/db/execute", json!([text])),
        Batching::TextWithTransaction => post("/db/execute", json!([format!("BEGIN;{text};END")])),
        Batching::WithRollback => {
            let undone = "SAVEPOINT a; UPDATE users SET active = 0, credit = 7; ROLLBACK TO a";
            let failed = "UPDATE users SET active = 9; DELETE FROM users";
            post("/db/execute", json!([format!("{text};{undone};RELEASE a"), failed]));
        }
        Batching::Queue => {
            for sql in statements {
                post("/db/execute?queue", json!([sql]));
            }
            post("/db/execute?queue&wait", json!([]));
        }
        Batching::Session => {
            quorlite(server, &["script", "-"]).input(format!("BEGIN;{text};END;")).run().expect();
        }
    }
}

/// Returns whether the revert has succeeded, and the rows after it.
fn revert(server: &Server, mistake: &str, later: &[String], batching: Batching) -> (bool, Value) {
    server.execute(&[SETUP]);
    let entry =
        server.post("/db/execute?raft_index", &json!([mistake])).json()["raft_index"].take();
    send(server, later, batching);
    let reply = server.post_bytes(&format!("/db/archive/revert?index={entry}"), b"");
    assert!([200, 409].contains(&reply.status()), "{}", reply.text());
    (reply.status() == 200, server.value(ROWS))
}

fn rows_of_plain_sqlite(statements: &[String]) -> Value {
    let connection = rusqlite::Connection::open_in_memory().unwrap();
    connection.execute_batch(SETUP).unwrap();
    for sql in statements {
        connection.prepare(sql).unwrap().raw_query().next().unwrap();
    }
    json!(connection.query_row(ROWS, [], |row| row.get::<_, Option<String>>(0)).unwrap())
}

#[test]
fn the_form_of_the_statements_does_not_change_a_revert() {
    let (server, seeds) = (Server::fresh(), environment_number("REVERT_SEEDS", 20));
    let mut reverted = 0;
    for seed in 0..seeds {
        let mut random = Random(seed);
        let mut draw = |from: &[&str]| {
            from[random.index(from.len())].replace('#', &(1 + random.below(3)).to_string())
        };
        let (mistake, later) = (draw(&MISTAKES), [(); 3].map(|()| draw(&LATER)));
        let plain_later = later.each_ref().map(|template| plain(template));
        let expected = revert(&server, &plain(&mistake), &plain_later, Batching::Requests);
        if expected.0 {
            assert_eq!(expected.1, rows_of_plain_sqlite(&plain_later), "{mistake}: {later:?}");
            reverted += 1;
        }
        for batching in BATCHINGS {
            let forms = later.each_ref().map(|template| decorated(template, &mut random));
            let actual = revert(&server, &decorated(&mistake, &mut random), &forms, batching);
            assert_eq!(actual, expected, "seed {seed}, {batching:?}: {mistake}: {later:?}");
        }
    }
    assert!(2 * reverted >= seeds, "only {reverted} of {seeds} were reverted");
}

#[test]
fn changes_kept_by_a_failed_statement_count_as_a_write() {
    let server = Server::fresh();
    server.execute(&[
        SETUP,
        "CREATE TABLE tags(name UNIQUE); INSERT INTO tags VALUES('b'); CREATE TABLE jobs(id)",
        "CREATE VIEW tagging AS SELECT 1 AS name",
        "CREATE TRIGGER tag INSTEAD OF INSERT ON tagging BEGIN
            INSERT OR FAIL INTO tags VALUES(new.name), ('b');
        END",
        "CREATE TRIGGER job BEFORE INSERT ON jobs WHEN new.id > 0 BEGIN
            DELETE FROM users WHERE id = new.id; SELECT RAISE(FAIL, 'no');
        END",
    ]);
    let write = |sql: &str| server.post("/db/execute?raft_index", &json!([sql])).json();
    let revert = |entries: String| quorlite(&server, &["revert", &entries]).run();
    let first = write("UPDATE users SET credit = credit + 1")["raft_index"].take();
    assert!(write("INSERT INTO tagging VALUES('a')")["results"][0]["error"].is_string());
    let last = write("UPDATE users SET credit = credit + 2")["raft_index"].take();
    let refused = revert(format!("{first}..{last}"));
    assert!(refused.status == Some(1) && refused.stderr.contains("tagging"), "{refused:?}");
    assert_eq!(server.value("SELECT count(*) FROM tags"), 2);

    let mistake = write("DELETE FROM users")["raft_index"].take();
    write("INSERT INTO jobs VALUES(0); INSERT INTO jobs VALUES(2)");
    assert_eq!(revert(mistake.to_string()).status, Some(1), "user 2 must not come back");
}

#[test]
fn a_write_that_a_validating_trigger_has_rejected_does_not_block_a_revert() {
    let server = Server::fresh();
    server.execute(&[
        SETUP,
        "CREATE TABLE log(line)",
        "CREATE TRIGGER covered BEFORE UPDATE ON users WHEN new.credit < 0 BEGIN
            SELECT RAISE(FAIL, 'no');
        END",
    ]);
    let mistake = json!(["DELETE FROM users WHERE id = 2"]);
    let entry = server.post("/db/execute?raft_index", &mistake).json()["raft_index"].to_string();
    for rejected in ["UPDATE users SET credit = credit - 500", "UPDATE users SET active = 9"] {
        server.post("/db/execute", &json!(["INSERT INTO log VALUES(1)", rejected]));
    }
    quorlite(&server, &["revert", &entry]).run().expect();
    assert_eq!(server.value(ROWS), rows_of_plain_sqlite(&[]));
}

#[test]
fn row_counts_show_whether_one_request_has_reused_a_key() {
    let server = Server::fresh();
    for (deleted, inserted, is_reverted) in [("1", 4, true), ("1", 1, false), ("1, 2", 2, false)] {
        let later = [
            format!("DELETE FROM users WHERE id IN ({deleted})"),
            format!("INSERT INTO users VALUES({inserted}, 'new', 0, 0)"),
            "UPDATE users SET roles = 'admin' WHERE id = 3".to_owned(),
        ];
        for batching in [Batching::Requests, Batching::OneRequest, Batching::OneText] {
            let (is_done, rows) = revert(&server, "UPDATE users SET active = 0", &later, batching);
            assert_eq!(is_done, is_reverted, "{batching:?}: {later:?}");
            assert!(!is_done || rows == rows_of_plain_sqlite(&later), "{batching:?}: {rows}");
        }
    }
}
