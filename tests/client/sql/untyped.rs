//! Tests how command-line values get their types, against plain SQLite.
//!
//! Each case is SQL with its values in braces, written as the literal that each must equal. The
//! client gets `?` and the bare spelling, and plain SQLite gets the literal.

use rusqlite::Connection;
use serde_json::json;

use crate::client::program::{RunOutput, quorlite};
use crate::support::database;
use crate::support::server::{Options, Server};

const SCHEMA: &str = "
    CREATE TABLE t(id INTEGER PRIMARY KEY, qty INTEGER, price REAL, zip TEXT, at DATETIME, any);
    INSERT INTO t VALUES (1, 1, 5, '01234', '2026-09-01 08:00', 10),
        (2, 3, 20, '1234', '2026-10-01 12:00', 'x'), (3, 10, 99, '10', '2026-10-02 23:00', 2.5);
    CREATE TABLE exact(code TEXT, amount REAL, count INT, other ANY) STRICT;
    CREATE TABLE derived(a INTEGER, twice AS (2 * a), code TEXT);
    CREATE VIEW totals AS SELECT id, zip, qty * price AS total, strftime('%m', at) AS month FROM t;
    CREATE TRIGGER add_total INSTEAD OF INSERT ON totals BEGIN
        INSERT INTO exact VALUES(new.zip, new.id < 5, 0, NULL); END;
    CREATE TRIGGER audit AFTER UPDATE OF price ON t WHEN new.price < 11 BEGIN
        INSERT INTO exact VALUES(new.zip, new.price, 1, NULL); END;
    CREATE VIRTUAL TABLE docs USING fts5(body, owner UNINDEXED);";

const TABLES: [&str; 4] = ["t", "exact", "derived", "docs"];

/// Conditions on the table `t`.
const CONDITIONS: &[&str] = &[
    "qty * price < {10.50}",
    "qty * price < {1e2}",
    "-price < {-.5} AND qty + 0 > {+2}",
    "qty + 0 = {003}",
    "qty * 1e18 < {9223372036854775808}",
    "qty * price < { 10.50 }",
    "price = {5.00} OR id = {002}",
    "zip = {'01234'}",
    "zip = {'1234'} OR zip > {'99'}",
    "strftime('%m', at) = {'10'}",
    "strftime('%m', at) = {'09'}",
    "strftime('%m', at) IN ({'10'}, {'11'})",
    "strftime('%H', at) < CAST({9} AS INTEGER)",
    "strftime('%H', at) < CAST({'09'} AS TEXT)",
    "qty * price IN ({5.00}, {060})",
    "{5.00} IN (price, qty)",
    "{'10'} IN (SELECT month FROM totals WHERE totals.id = t.id)",
    "qty * price BETWEEN {4.50} AND {60.00}",
    "{6.00} BETWEEN qty + 0 AND price + 0",
    "(qty * price, lower(zip)) = ({60.00}, {'1234'})",
    "(qty + 0, zip) IN (VALUES({01}, {'01234'}), ({10.00}, {'10'}))",
    "CASE qty + 0 WHEN {03} THEN 1 END",
    "qty * price < CASE WHEN id = {1} THEN {6.00} ELSE {70.00} END",
    "qty * price < coalesce({10.50}, 0) OR qty * price < iif(id = 2, {61.00}, NULL)",
    "max(price, {10.50}) = 10.5 OR min({1e2}, qty) = 10",
    "nullif(qty, {03}) IS NULL",
    "length(zip) < {05} AND length({'007'}) = 3",
    "zip LIKE {'01'} || '%' OR substr(zip, {01}, {02}) = {'10'}",
    "qty * price < (SELECT {10.50})",
    "(SELECT sum(price) FROM t AS o WHERE o.id <= t.id) > {24.50}",
    "EXISTS(SELECT 1 FROM totals WHERE totals.id = t.id AND total < {10.50})",
    "at < {'2026-10-01'} OR date(at) >= {'2026-10-02'}",
    "any = {10} OR any = {'x'}",
    "any < CAST({10.00} AS REAL) OR any = CAST({'007'} AS TEXT)",
    "json_object('a', qty) ->> 'a' > {2}",
    "qty * price < +{10.50} COLLATE NOCASE",
    "qty * price < coalesce(nullif({''}, ''), 10)",
    "qty = {'none'} OR id = 1",
    "any > {'Ann'} AND any > {'2026-10-01'} AND any > {'12:30'} AND any > {'5 Main Street'}",
    "any > {'3f2a9c'} AND any > {'A100'} AND any > {'2026-10'} AND any > CAST({''} AS TEXT)",
    "any < coalesce(nullif({''}, ''), 5)",
    "price < trim({'10.50'}) OR qty > substr({'9-10-01'}, 1, 1)",
    "qty * price < CAST(replace({'10,50'}, ',', '.') AS REAL)",
    "at < date('2026-10-02', {'-1 day'}) AND qty < strftime('%s', {'2026-10-01'})",
];

const QUERIES: &[&str] = &[
    "SELECT {'01234'}, {'18.50'}, typeof({7}), {'1.10'} || 'x', {1.50} * 3",
    "SELECT id FROM t ORDER BY id LIMIT {02} OFFSET {+1}",
    "SELECT id FROM totals WHERE total < {10.50} OR month = {'10'} AND zip = {'10'}",
    "SELECT qty FROM t GROUP BY qty HAVING sum(price) > {19.50}",
    "SELECT a.id FROM t AS a JOIN t AS b ON a.price - b.price > {78.50} ORDER BY 1",
    "WITH p(most, month) AS (SELECT {70.00}, {'10'}) \
     SELECT id FROM totals, p WHERE total < most AND totals.month = p.month",
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {03} LIMIT 9) \
     SELECT i FROM n",
    "SELECT price + 0.25 FROM t UNION SELECT {10.50} ORDER BY 1",
    "SELECT zip FROM t EXCEPT SELECT {'10'} ORDER BY 1",
    "SELECT count(*) FILTER (WHERE qty * price < {10.50}) OVER (ORDER BY id) FROM t",
    "SELECT id FROM t ORDER BY min(price, {10.50}), id DESC",
    "SELECT json_object({'7'}, {7}), printf('%s', {'007'})",
    "SELECT count(*) FROM sqlite_schema WHERE length(name) < {05}",
];

const WRITES: &[&str] = &[
    "INSERT INTO t VALUES({004}, {+5}, {18.50}, {'01234'}, {'2026-11-01'}, {7})",
    "INSERT INTO t(zip, price) VALUES({'1e3'}, {1e3}), ({'-.5'}, {-.5}), ({'3.0'}, {3.0})",
    "INSERT INTO t(zip, any) VALUES({'123456789012345678901234'}, CAST({'007'} AS TEXT))",
    "INSERT INTO t(zip, any) SELECT {'1.10'}, CAST({1.10} AS REAL) WHERE {1}",
    "INSERT INTO exact VALUES({'007'}, {18.50}, {007}, {7})",
    "INSERT INTO derived VALUES({007}, {'007'})",
    "INSERT INTO totals(id, zip) VALUES({04}, {'04'})",
    "INSERT INTO docs VALUES({'007'}, {5}), ('other', 6)",
    "DELETE FROM docs WHERE owner = {6}",
    "UPDATE t SET qty = (SELECT count(*) FROM docs WHERE docs MATCH {'007'}) WHERE id = 5",
    "UPDATE t SET qty = (SELECT count(*) FROM docs({'007'}) WHERE docs = {'007'}) WHERE id = 6",
    "INSERT INTO t AS old(id, price) VALUES({1}, {10.50}) ON CONFLICT(id) DO UPDATE \
     SET price = excluded.price, zip = {'0.10'} WHERE old.price * old.qty < {5.50}",
    "UPDATE t SET (zip, qty) = (SELECT {'020'}, {020}) WHERE id = {2} RETURNING qty + 0 < {21.00}",
    "UPDATE t SET zip = coalesce({'030'}, t.zip) FROM totals \
     WHERE totals.id = t.id AND total > {900.00}",
    "WITH old AS (SELECT id FROM totals WHERE total < {10.60}) \
     DELETE FROM t WHERE id IN old",
];

/// Statements with one value that no type suits, and a part of the message.
const REFUSED: &[(&str, &str)] = &[
    ("DELETE FROM t WHERE any < {10.50}", "could be a number or text"),
    ("DELETE FROM t WHERE any != {007}", "CAST(? AS TEXT)"),
    ("DELETE FROM t WHERE '[1]' ->> 0 < {1e3}", "CAST(? AS REAL)"),
    ("DELETE FROM t WHERE strftime('%H', at) < {9}", "CAST(? AS INTEGER)"),
    ("DELETE FROM t WHERE coalesce(zip, price) = {1.10}", "could be a number or text"),
    ("DELETE FROM t WHERE qty * price < {10,50}", "is not a number"),
    ("DELETE FROM t WHERE price < {}", "is not a number"),
    ("DELETE FROM t WHERE any < {}", "is not a number"),
    ("DELETE FROM t WHERE any < {10,50}", "is not a number"),
    ("DELETE FROM t WHERE any BETWEEN 0 AND {$1 000}", "is not a number"),
    ("DELETE FROM t WHERE {10 kg} > any", "is not a number"),
    ("DELETE FROM t WHERE '[1]' ->> 0 < {null}", "is not a number"),
    ("DELETE FROM t WHERE at < {}", "is not a number"),
    ("DELETE FROM derived WHERE twice < {}", "is not a number"),
    ("UPDATE t SET qty = max(any, {})", "is not a number"),
    ("DELETE FROM t WHERE price < trim({})", "is not a number"),
    ("DELETE FROM t WHERE any < trim({10.50})", "could be a number or text"),
    ("DELETE FROM t WHERE qty * price < trim({10.50})", "becomes text"),
    ("DELETE FROM t WHERE qty * price < replace({10,50}, ',', '.')", "CAST(... AS REAL)"),
    ("DELETE FROM t WHERE qty * price < coalesce(trim({10} || '.5'), 0)", "becomes text"),
    ("DELETE FROM t WHERE qty * price < printf('%.2f', {10})", "becomes text"),
    ("DELETE FROM t WHERE qty * price < {1e999}", "is not a number"),
    ("DELETE FROM t WHERE zip = {01234} OR qty * price < ?1", "both as a number and as text"),
    ("INSERT INTO t(any) VALUES({18.50})", "could be a number or text"),
    ("INSERT INTO exact(other) VALUES({01234})", "could be a number or text"),
    ("INSERT INTO totals(total) VALUES({18.50})", "could be a number or text"),
    ("UPDATE t SET zip = json_array({1.10})", "could be a number or text"),
    ("CREATE TABLE copy AS SELECT {18.50} AS a", "could be a number or text"),
    ("INSERT INTO missing VALUES({18.50})", "no such table: missing"),
];

fn set_up(options: Options) -> (Server, Connection) {
    let (server, plain) = (options.start(), Connection::open_in_memory().unwrap());
    server.execute(&[SCHEMA]);
    plain.execute_batch(SCHEMA).unwrap();
    (server, plain)
}

/// Runs `case` with the client's arguments `command`.
fn run(server: &Server, command: &[&str], case: &str) -> RunOutput {
    let parts = || case.split(['{', '}']);
    let sql = parts().step_by(2).collect::<Vec<_>>().join("?");
    let values: Vec<_> = parts().skip(1).step_by(2).map(|value| value.trim_matches('\'')).collect();
    quorlite(server, &[command, &[&sql, "--"], &values].concat()).run()
}

fn with_literals(case: &str) -> String {
    case.replace(['{', '}'], " ")
}

/// Returns the rows of a query as `-f list` prints them.
fn list(plain: &Connection, sql: &str) -> String {
    let count = plain.prepare(sql).unwrap().column_count();
    let columns: Vec<_> = (0..count).map(|index| format!("c{index}")).collect();
    let (names, line) = (columns.join(", "), columns.join(" || '|' || "));
    let sql =
        format!("WITH q({names}) AS ({sql}) SELECT group_concat({line} || char(10), '') FROM q");
    plain.query_row(&sql, [], |row| row.get(0)).unwrap_or_else(|error| panic!("{sql}: {error}"))
}

fn assert_same_tables(server: &Server, plain: &Connection, case: &str) {
    let copy = server.temp_dir().join("copy.db");
    std::fs::write(&copy, server.get("/db/backup?fmt=delete").body).unwrap();
    for sql in TABLES.map(|table| format!("SELECT * FROM {table}")) {
        assert_eq!(
            database::rows(&database::open(&copy), &sql),
            database::rows(plain, &sql),
            "{case}"
        );
    }
}

#[test]
fn a_value_in_a_query_acts_like_its_literal() {
    let (server, plain) = set_up(Options::default());
    let conditions =
        CONDITIONS.iter().map(|test| format!("SELECT id FROM t WHERE {test} ORDER BY 1"));
    for case in conditions.chain(QUERIES.iter().map(|&query| query.to_owned())) {
        let ran = run(&server, &["query", "-f", "list"], &case);
        assert_eq!(ran.stdout, list(&plain, &with_literals(&case)), "{case}: {}", ran.stderr);
    }
}

#[test]
fn a_value_in_a_write_acts_like_its_literal() {
    let (server, plain) = set_up(Options::default());
    for case in WRITES {
        let ran = run(&server, &["execute"], case);
        assert_eq!(ran.status, Some(0), "{case}: {}", ran.stderr);
        database::rows(&plain, &with_literals(case));
        assert_same_tables(&server, &plain, case);
    }
}

#[test]
fn a_value_of_uncertain_type_is_refused_and_changes_nothing() {
    let (server, plain) = set_up(Options::default());
    for command in [&["execute"][..], &["execute", "--once=key"], &["execute", "--queue"]] {
        for (case, message) in REFUSED {
            run(&server, command, case).fails(1, message);
        }
    }
    run(&server, &["query"], "SELECT * FROM t WHERE any < {10.50}").fails(1, "CAST(? AS REAL)");
    assert_same_tables(&server, &plain, "the refused statements");
    run(&server, &["execute", "--text-params"], "UPDATE t SET any = {007} WHERE id = 1").expect();
    run(&server, &["execute", "--json-params"], "UPDATE t SET any = {1.50} WHERE id = 2").expect();
    assert_eq!(server.value("SELECT group_concat(quote(any)) FROM t"), "'007',1.5,2.5");
}

#[test]
fn a_named_or_repeated_value_suits_all_its_uses() {
    let (server, _) = set_up(Options::default());
    for (condition, value, ids) in [
        ("zip = :v OR id = @v", "v=01234", "1"),
        ("zip = :v OR qty * price = :v", "v=10", "3"),
        (":v IS NULL OR strftime('%m', at) = :v", "v=10", "2,3"),
        (":v = 'all' OR qty * price < :v", "v=10.50", "1"),
        (":v = 'all' OR qty * price < :v", "v=all", "1,2,3"),
        ("zip = CAST(:v AS TEXT) OR qty * price > 0.5 * CAST(:v AS REAL)", "v=01234", "1,3"),
    ] {
        let sql = format!("SELECT group_concat(id) FROM t WHERE {condition}");
        let ran = quorlite(&server, &["query", "-f", "list", "--named", &sql, value]).run();
        assert_eq!(ran.expect().trim(), ids, "{condition}");
    }
}

#[test]
fn every_command_chooses_the_types_also_through_a_follower() {
    let (leader, _) = set_up(Options::default());
    let join = leader.raft().to_string();
    let follower = Options::default().flags(&["-join", &join, "-raft-non-voter"]).start();
    quorlite(&follower, &["backup", "b.db"]).run().expect();
    let cheap = "SELECT count(*) FROM totals WHERE total < {10.50} OR month = {'11'}";
    for command in [
        &["query"][..],
        &["query", "--in", "b.db"],
        &["query", "--at", "now"],
        &["watch", "--until", "1"],
    ] {
        assert_eq!(run(&follower, &[command, &["-f", "list"]].concat(), cheap).expect(), "1\n");
    }
    for command in [&["execute"][..], &["execute", "--once"], &["execute", "--queue", "--wait"]] {
        run(&follower, command, "DELETE FROM t WHERE qty * price < {10.50}").expect();
        assert_eq!(leader.value("SELECT count(*) FROM t"), 2);
        let history = quorlite(&follower, &["history", "--json"]).run().expect();
        assert!(history.contains("10.5") && !history.contains("10.50"), "{history}");
        let newest: serde_json::Value =
            serde_json::from_str(history.lines().next().unwrap()).unwrap();
        quorlite(&follower, &["revert", &newest["entry"].to_string(), "--yes"]).run().expect();
        assert_eq!(leader.value("SELECT count(*) FROM t"), 3);
    }
    quorlite(&follower, &["execute", "--queue", "CREATE TABLE new(zip TEXT)"]).run().expect();
    run(&follower, &["execute", "--queue", "--wait"], "INSERT INTO new VALUES({007})").expect();
    assert_eq!(leader.value("SELECT zip FROM new"), "007");
}

#[test]
fn several_statements_share_the_values_of_execute() {
    let (server, plain) = set_up(Options::default());
    let both = "INSERT INTO t(zip) VALUES({'007'}); DELETE FROM exact;
                INSERT INTO exact VALUES({'01'}, {18.50}, last_insert_rowid(), NULL)";
    for command in [&["execute"][..], &["execute", "--transaction"], &["execute", "--once"]] {
        run(&server, command, both).expect();
        plain.execute_batch(&with_literals(both)).unwrap();
        assert_same_tables(&server, &plain, both);
    }
    let named = "UPDATE t SET zip = :v WHERE id = :id; UPDATE t SET price = :v";
    quorlite(&server, &["execute", "--named", named, "v=01.50", "id=2"]).run().expect();
    plain
        .execute_batch("UPDATE t SET zip = '01.50' WHERE id = 2; UPDATE t SET price = 1.5")
        .unwrap();
    for (arguments, message) in [
        (&["DELETE FROM t WHERE id = ?1; SELECT ?1", "1"][..], "--named"),
        (&["DELETE FROM t WHERE id = ?; SELECT ?", "1"], "parameters: 2, given: 1"),
        (&["DELETE FROM t WHERE id = ?; SELECT 1", "1", "2"], "too many"),
        (&["CREATE TEMP TABLE t(id TEXT); DELETE FROM t WHERE id = ?", "01"], "--json-params"),
        (&["--queue", "DELETE FROM t WHERE id = ?; SELECT 1", "1"], "single statement"),
    ] {
        quorlite(&server, &[&["execute"], arguments].concat()).run().fails(2, message);
    }
    assert_same_tables(&server, &plain, named);
}

#[test]
fn the_permission_execute_is_enough() {
    let mut server = Options::default().login("all", "a").build();
    let users = json!([
        { "username": "all", "password": "a", "perms": ["all"] },
        { "username": "writer", "password": "w", "perms": ["execute"] },
    ]);
    let path = server.temp_dir().join("users.json");
    std::fs::write(&path, users.to_string()).unwrap();
    server.change_flags(&["-auth", path.to_str().unwrap()]);
    server.start();
    server.execute(&[SCHEMA]);
    let insert = "INSERT INTO exact(code, amount) VALUES({'01234'}, {18.50})";
    run(&server, &["-u", "writer:w", "execute"], insert).expect();
    assert_eq!(server.value("SELECT code || ' ' || amount FROM exact"), "01234 18.5");
}
