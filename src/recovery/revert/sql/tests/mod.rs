//! Tests that a revert either gives the same result as running only the later writes in plain
//! SQLite, or refuses.

use std::path::Path;

use rusqlite::Connection;

use self::scenario::RevertScenario;
use super::{RevertError, RevertOptions, RevertPlan};
use crate::common::os::fs::File;
use crate::engine::db::rehearse::rehearse_on_copy;

mod cost;
mod derived;
mod hidden;
mod new_ids;
mod origins;
mod scenario;

const SHOP: &str = "
    CREATE TABLE c(id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT UNIQUE ON CONFLICT REPLACE);
    CREATE TABLE o(id INTEGER PRIMARY KEY, c REFERENCES c ON DELETE CASCADE, twice AS (id * 2));
    CREATE TABLE log(what);
    CREATE TABLE w(k COLLATE NOCASE, j, v, c REFERENCES c, PRIMARY KEY(k COLLATE BINARY, j))
      WITHOUT ROWID;
    CREATE TABLE p(k TEXT PRIMARY KEY COLLATE NOCASE, v UNIQUE);
    CREATE VIRTUAL TABLE names USING fts5(name, content=c, content_rowid=id);
    CREATE VIRTUAL TABLE notes USING fts5(body);
    CREATE VIRTUAL TABLE old USING fts4(body);
    CREATE VIRTUAL TABLE box USING rtree(id, low, high);
    CREATE INDEX of_c ON o(c);
    CREATE VIEW v AS SELECT * FROM o;
    CREATE TRIGGER added AFTER INSERT ON c BEGIN
      INSERT INTO names(rowid, name) VALUES(new.id, new.name); END;
    CREATE TRIGGER removed AFTER DELETE ON c BEGIN INSERT INTO log VALUES(old.name);
      INSERT INTO names(names, rowid, name) VALUES('delete', old.id, old.name); END;
    INSERT INTO c(name) VALUES('ann'), ('bob'), ('cy');
    INSERT INTO o VALUES(1, 1), (2, 2), (3, 3);
    INSERT INTO log VALUES('a'), ('b'), ('b'), (1), (1.0), (NULL), (x'00'), (0.0), ('e');
    INSERT INTO w VALUES('a', 1, 1, 1), ('A', 1, 2, 1), ('b', 2, char(0, 13), NULL);
    INSERT INTO p VALUES('a', 1), ('b', 2);
    INSERT INTO notes VALUES('one'), ('two'); INSERT INTO old VALUES('one'), ('two');
    INSERT INTO box VALUES(1, 0.1, 0.7), (2, 1, 2);";

/// Cases that must be reverted: a mistake, and the writes that follow it.
const REVERTED: &[(&str, &str)] = &[
    ("DELETE FROM c WHERE id > 1", "INSERT INTO c(name) VALUES('di'); INSERT INTO o VALUES(9, 4)"),
    ("DELETE FROM c WHERE id > 1", "ALTER TABLE c ADD age DEFAULT 7; VACUUM"),
    ("UPDATE o SET c = 1", "ALTER TABLE o ADD note; UPDATE o SET note = id"),
    ("INSERT INTO o VALUES(7, 1)", "ALTER TABLE o ADD note DEFAULT none"),
    ("DELETE FROM w WHERE v = 2", "ALTER TABLE w DROP v"),
    ("DELETE FROM log WHERE rowid IN (1, 2, 5)", "VACUUM; INSERT INTO log VALUES('f')"),
    ("DELETE FROM log", "INSERT INTO log VALUES('x'), ('y')"),
    ("INSERT INTO log VALUES('b'), ('z')", "DELETE FROM log WHERE rowid = 1; VACUUM"),
    ("UPDATE log SET what = -0.0 WHERE rowid = 8", ""),
    (
        "UPDATE w SET v = 1.0 WHERE v = 1; DELETE FROM w WHERE j = 2",
        "INSERT INTO w VALUES(3,3,3,3)",
    ),
    ("UPDATE p SET v = -v, k = upper(k); UPDATE p SET v = 3 + v", "INSERT INTO p VALUES('c', 3)"),
    ("INSERT INTO p VALUES(NULL, 8), (NULL, 9)", "INSERT INTO p VALUES('c', 3)"),
    ("DELETE FROM notes WHERE rowid = 1; UPDATE old SET body = 'x'", "INSERT INTO notes VALUES(3)"),
    ("DELETE FROM box WHERE id = 1; UPDATE box SET high = 9", "INSERT INTO box VALUES(3, 1, 2)"),
    ("DROP TABLE o", "INSERT INTO c(name) VALUES('di')"),
    ("DELETE FROM w; DROP TABLE c", "INSERT INTO log VALUES('f')"),
    ("DROP TABLE log; DROP TABLE w", "INSERT INTO o VALUES(9, 1)"),
    ("DROP TABLE names; DROP TABLE notes; DROP TABLE old; DROP TABLE box", ""),
    ("DROP VIEW v; DROP INDEX of_c; DROP TRIGGER removed", "INSERT INTO o VALUES(9, 1)"),
    ("CREATE TABLE n(a); INSERT INTO n VALUES(1); CREATE INDEX i ON n(a)", "DELETE FROM box"),
    ("ALTER TABLE w DROP v", "INSERT INTO w(k, j) VALUES('c', 3); CREATE INDEX i ON w(j)"),
    ("ALTER TABLE log ADD more", "INSERT INTO log(what) VALUES('f')"),
    ("ALTER TABLE c RENAME TO d", "INSERT INTO p VALUES('c', 3)"),
    ("PRAGMA user_version = 3", "DELETE FROM p"),
];

/// Cases that must be refused: a mistake, the writes that follow it, and part of the error message.
const REFUSED: &[(&str, &str, &str)] = &[
    (
        "UPDATE p SET v = 5 WHERE v = 1",
        "UPDATE p SET v = 5.0 WHERE v = 5",
        "p, row 'a': it has been ch",
    ),
    ("UPDATE o SET id = 7 WHERE id = 1", "DELETE FROM o", "o, row 7: it has been deleted"),
    ("DELETE FROM o", "INSERT INTO o(c) VALUES(2)", "o, row 1: another row has taken its key"),
    ("DELETE FROM p", "INSERT INTO p VALUES('A', 7)", "p, row 'a': another row has taken its key"),
    (
        "DELETE FROM c WHERE id = 2",
        "INSERT INTO c(name) VALUES('bob')",
        "c, row 2: another row has taken a unique",
    ),
    (
        "INSERT INTO c(name) VALUES('di')",
        "INSERT INTO w VALUES(1, 1, 1, 4)",
        "w, row (1,1): it would have no parent 4 in c",
    ),
    ("DELETE FROM o WHERE id = 2", "DELETE FROM c WHERE id = 2", "o, row 2: it would have no"),
    (
        "INSERT INTO o VALUES(7, 1)",
        "ALTER TABLE o ADD n; UPDATE o SET n = 1",
        "o, row 7: it has been ch",
    ),
    (
        "INSERT INTO log VALUES('z')",
        "ALTER TABLE log ADD n; UPDATE log SET n = 1",
        "row 'z': it has been ch",
    ),
    ("DELETE FROM p", "ALTER TABLE p RENAME v TO u", "p: the table has another definition"),
    ("DROP TABLE p", "CREATE TABLE p(a)", "p: the table has been created anew"),
    ("CREATE TABLE n(a)", "INSERT INTO n VALUES(1)", "n, row 1: it was added later"),
    ("CREATE TABLE n(a)", "CREATE INDEX i ON n(a)", "i: the index would be left without n"),
    ("CREATE TABLE n(a)", "CREATE VIEW u AS SELECT * FROM n", "no such table"),
    ("ALTER TABLE p ADD n", "INSERT INTO p VALUES('c', 3, 4)", "row 'c': it was added later"),
    (
        "ALTER TABLE p ADD n",
        "CREATE TRIGGER t AFTER DELETE ON o BEGIN UPDATE p SET n = 1; END",
        "no such column",
    ),
    ("PRAGMA user_version = 3", "PRAGMA user_version = 4", "user_version: it has been changed"),
    ("DELETE FROM p", "ALTER TABLE p RENAME TO q", "rename it back, revert"),
    ("ALTER TABLE p RENAME v TO u", "INSERT INTO p VALUES('c', 3)", "rename it back with"),
    ("ALTER TABLE p RENAME TO q", "UPDATE q SET v = -v", "rename it back with"),
    ("DROP TABLE p", "CREATE TABLE p(k, v)", "restore --before 7 --table p --only-missing"),
    ("VACUUM", "", "changed no row"),
    ("CREATE VIRTUAL TABLE n USING fts5(a, content='')", "", "whose rows SQL cannot copy"),
];

fn run(path: &Path, sql: &str) {
    Connection::open(path)
        .unwrap()
        .execute_batch(&format!("PRAGMA foreign_keys=ON;{sql}"))
        .unwrap();
}

/// Returns the definitions, rows and counters as sorted lines. Panics if the full-text index
/// `names` is inconsistent.
fn contents(path: &Path) -> Vec<String> {
    let connection = Connection::open(path).unwrap();
    connection
        .execute_batch("INSERT INTO names(names, rank) VALUES('integrity-check', 1)")
        .unwrap();
    let mut queries = vec!["SELECT name, sql FROM sqlite_schema".to_owned()];
    queries.extend(["integrity_check", "user_version"].map(|pragma| format!("PRAGMA {pragma}")));
    let tables = ["c", "o", "log", "w", "p", "box", "sqlite_sequence"];
    queries.extend(tables.map(|table| format!("SELECT * FROM {table}")));
    queries.extend(["notes", "old"].map(|table| format!("SELECT rowid, * FROM {table}")));
    let mut lines = Vec::new();
    for query in queries {
        // A missing table is skipped, because the definitions already show that it is gone.
        let Ok(mut statement) = connection.prepare(&query) else { continue };
        let width = statement.column_count();
        let line = |row: &rusqlite::Row<'_>| {
            let value = |at| row.get_unwrap::<_, rusqlite::types::Value>(at);
            Ok(format!("{query} {:?}", (0..width).map(value).collect::<Vec<_>>()))
        };
        lines.extend(statement.query_map([], line).unwrap().map(Result::unwrap));
    }
    lines.sort();
    lines
}

#[test]
fn a_mistake_is_reverted_once_and_later_writes_are_kept() {
    for (mistake, later) in REVERTED {
        let scenario = RevertScenario::new("", mistake, later);
        scenario.branch("before", "expected", later);
        scenario.revert("live").unwrap_or_else(|error| panic!("{mistake}: {error}"));
        let expected = contents(&scenario.file("expected"));
        assert_eq!(contents(&scenario.file("live")), expected, "{mistake}");
        let again = scenario.revert("live");
        assert!(matches!(again, Err(RevertError::Conflicts { .. })), "{mistake}: {again:?}");
        assert_eq!(contents(&scenario.file("live")), expected, "{mistake}");
    }
}

#[test]
fn a_conflict_is_reported_and_changes_nothing() {
    for (mistake, later, expected_error) in REFUSED {
        let scenario = RevertScenario::new("", mistake, later);
        let expected = contents(&scenario.file("live"));
        let message = scenario.revert("live").expect_err(mistake).to_string();
        assert!(message.contains(expected_error), "{mistake}: {message}");
        assert_eq!(contents(&scenario.file("live")), expected, "{mistake}");
    }
}

#[test]
fn writes_after_the_dry_run_are_checked_too() {
    let scenario = RevertScenario::new("", "DELETE FROM c WHERE id > 1", "");
    scenario.revert("live").unwrap();
    for (number, (meanwhile, expected_error)) in [
        ("INSERT INTO o VALUES(9, 1); DELETE FROM log WHERE rowid = 1; VACUUM; ANALYZE", None),
        ("INSERT INTO o VALUES(2, 1)", Some("o, row 2: another row")),
        ("CREATE TRIGGER t AFTER INSERT ON o BEGIN DELETE FROM p; END", Some("try again")),
    ]
    .into_iter()
    .enumerate()
    {
        scenario.branch("after", &number.to_string(), meanwhile);
        let mut script = File::open(scenario.file("script")).unwrap();
        let done = rehearse_on_copy(&mut script, &scenario.file(&number.to_string()));
        let message =
            done.err().map(|error| RevertError::since_preview(&error.to_string()).to_string());
        assert_eq!(message.is_some(), expected_error.is_some(), "{meanwhile}: {message:?}");
        assert!(
            message
                .iter()
                .zip(expected_error)
                .all(|(message, expected_error)| message.contains(expected_error)),
            "{message:?}"
        );
    }
}

#[test]
fn existing_orphans_and_broken_views_do_not_block_a_revert() {
    let flaws = "PRAGMA foreign_keys=OFF; INSERT INTO o VALUES(8, 8); CREATE VIEW u AS SELECT z";
    let later = "PRAGMA foreign_keys=OFF; INSERT INTO w VALUES(9, 9, 9, 9)";
    RevertScenario::new(flaws, "DROP TABLE o; INSERT INTO c(name) VALUES('di')", later)
        .revert("live")
        .unwrap();
}

#[test]
fn a_reused_parent_key_is_refused() {
    let start = "CREATE TABLE a(id INTEGER PRIMARY KEY, n, login UNIQUE);
        CREATE TABLE b(id INTEGER PRIMARY KEY, a REFERENCES a, login REFERENCES a(login));
        INSERT INTO a VALUES(1, 'a', 'a'), (2, 'old', 'b'), (3, 'guest', 'c');
        INSERT INTO b VALUES(1, 2, NULL), (2, NULL, 'a')";
    let reuse = "REPLACE INTO a VALUES(2, 'new', 'b')";
    for (mistake, later, expected_error) in [
        ("DELETE FROM b", reuse.to_owned(), "a, row 2: a row of b may get the wrong parent"),
        (
            "DELETE FROM b",
            "REPLACE INTO a VALUES(9, 'a', 'a')".to_owned(),
            "a, row 'a': a row of b",
        ),
        ("DELETE FROM b", format!("{reuse}; ALTER TABLE a RENAME n TO m"), "cannot be compared"),
        ("DELETE FROM b", format!("{reuse}; ALTER TABLE a RENAME id TO k"), "cannot be compared"),
        ("DELETE FROM b", format!("{reuse}; ALTER TABLE a RENAME TO z"), "z, row 2: a row of b"),
        (
            "DELETE FROM b; DELETE FROM a WHERE id = 2",
            "PRAGMA foreign_keys=OFF; INSERT INTO b VALUES(7, 2, NULL)".to_owned(),
            "a, row 2: a row of b may get the wrong parent, because this one comes back",
        ),
    ] {
        let scenario = RevertScenario::new(start, mistake, &later);
        let message = scenario.revert("live").expect_err(&later).to_string();
        assert!(message.contains(expected_error), "{later}: {message}");
        scenario
            .revert_with(
                "live",
                RevertOptions { same_rows: true, ..RevertOptions::default() },
                None,
            )
            .unwrap();
    }
    let orphans = "PRAGMA foreign_keys=OFF; DELETE FROM a";
    RevertScenario::new(start, orphans, "").revert("live").unwrap();
}

#[test]
fn a_reused_table_or_column_name_is_refused() {
    let start = "CREATE TABLE t(id INTEGER PRIMARY KEY, a, b);
        INSERT INTO t VALUES(1, 1, 2), (2, 3, 4)";
    let rotate = "ALTER TABLE t RENAME TO u; CREATE TABLE t(id INTEGER PRIMARY KEY, a, b)";
    let back = "ALTER TABLE t RENAME a TO z; ALTER TABLE t RENAME COLUMN z TO a";
    for (later, is_in_history, expected_error) in [
        ("ALTER TABLE t RENAME b TO z; ALTER TABLE t ADD b", false, Some("may be another")),
        ("ALTER TABLE t DROP a; ALTER TABLE t RENAME b TO a", false, Some("may be another")),
        ("ALTER TABLE main.t DROP COLUMN \"B\"; ALTER TABLE t ADD b;", true, Some("b was dropped")),
        (rotate, true, Some("renamed to u")),
        ("ALTER TABLE t DROP b", true, None),
        (back, true, None),
    ] {
        let scenario = RevertScenario::new(start, "DELETE FROM t WHERE id = 2", later);
        let message =
            scenario.revert_with("live", RevertOptions::default(), is_in_history.then_some(later));
        let message = message.err().map(|error| error.to_string());
        assert_eq!(message.is_some(), expected_error.is_some(), "{later}: {message:?}");
        if let Some((message, expected_error)) = message.zip(expected_error) {
            assert!(message.contains(expected_error), "{later}: {message}");
            scenario
                .revert_with(
                    "live",
                    RevertOptions { same_columns: true, ..RevertOptions::default() },
                    None,
                )
                .unwrap();
        }
    }
}

#[test]
fn an_autoincrement_counter_never_decreases() {
    let scenario = RevertScenario::new("", "INSERT INTO c(name) VALUES('di')", "");
    scenario.revert("live").unwrap();
    let counter = "SELECT * FROM sqlite_sequence [Text(\"c\"), Integer(4)]".to_owned();
    assert!(contents(&scenario.file("live")).contains(&counter));
}

const DOCS: &str = "CREATE TABLE d(id INTEGER PRIMARY KEY, body, pub);";
const ROWS: &str = "INSERT INTO d VALUES(1, 'a-1', 1), (2, 'a-2', 0), (3, 'a-3', 1);";
const FOUND: &str = "SELECT group_concat(rowid) FROM f('a OR a1 OR a3')";

/// Reverts `mistake`, and returns the result of `query` afterwards, or the refusal.
fn outcome([start, mistake, later]: [&str; 3], options: &RevertOptions, query: &str) -> String {
    let scenario = RevertScenario::new(start, mistake, later);
    match scenario.revert_with("live", options.clone(), Some(later)) {
        Ok(()) => {
            let live = Connection::open(scenario.file("live")).unwrap();
            live.query_row(query, [], |row| row.get(0)).unwrap()
        }
        Err(error) => error.to_string(),
    }
}

#[track_caller]
fn check(scenario: [&str; 3], options: &RevertOptions, query: &str, expected: &str) {
    let actual = outcome(scenario, options, query);
    let is_refusal = expected.contains(": ") && actual.contains(expected);
    assert!(actual == expected || is_refusal, "{scenario:?}: {actual}");
}

/// Returns a schema whose triggers index `value` for the rows that pass `condition`. `$` stands for
/// the row.
fn indexed_schema(condition: &str, value: &str) -> String {
    let substitute = |text: &str, row: &str| text.replace('$', row);
    format!(
        "{DOCS} CREATE VIRTUAL TABLE f USING fts5(body, content=d, content_rowid=id);
         CREATE TRIGGER i AFTER INSERT ON d {} BEGIN INSERT INTO log VALUES(1);
           INSERT INTO f(rowid, body) VALUES(new.id, {}); END;
         CREATE TRIGGER x AFTER DELETE ON d {} BEGIN
           INSERT INTO f(f, rowid, body) VALUES('delete', old.id, {}); END; {ROWS}",
        substitute(condition, "new"),
        substitute(value, "new"),
        substitute(condition, "old"),
        substitute(value, "old")
    )
}

#[test]
fn an_index_is_rebuilt_only_if_it_holds_every_row_unmodified() {
    let (partial, computed) =
        (indexed_schema("WHEN $.pub", "$.body"), indexed_schema("", "replace($.body, '-', '')"));
    let unfed = |module: &str, content: &str, rows: &str| {
        format!(
            "{DOCS} {ROWS} CREATE VIEW dv AS SELECT id rowid, * FROM d;
             CREATE VIRTUAL TABLE f USING {module}(body, content={content});
             INSERT INTO f(rowid, body) SELECT id, {rows}"
        )
    };
    let (some, delete) = (unfed("fts5", "dv", "body FROM d WHERE pub"), "DELETE FROM d WHERE id<3");
    let both = format!("{delete}; INSERT INTO f(f) VALUES('rebuild')");
    let other = unfed("fts5", "d", "'b' FROM d");
    for (start, mistake, expected) in [
        (&partial, delete, "1,3"),
        (&computed, delete, "1,3"),
        (&partial, "UPDATE d SET pub = 1", "f: the index does not hold"),
        (&partial, "DROP TABLE f", "f: the index did not hold"),
        (&some, "DELETE FROM p", "1,3"),
        (&some, delete, "1,3"),
        (&some, &both, "f: the index does not hold"),
        (&unfed("fts5", "d", "body FROM d"), delete, "1,2,3"),
        (&other, "UPDATE d SET pub = 7", "f: the index does not hold"),
        (&unfed("fts5", "dv", "body FROM d"), &both, "1,2,3"),
        (&unfed("fts4", "d", "body FROM d"), &both, "1,2,3"),
    ] {
        let query = "SELECT group_concat(rowid) FROM f WHERE f MATCH 'a OR a1 OR a3'";
        check([start, mistake, ""], &RevertOptions::default(), query, expected);
    }
    check([&partial, delete, ""], &RevertOptions::default(), "SELECT ''||count(*) FROM log", "11");
}

#[test]
fn an_index_misses_no_write_when_its_trigger_is_restored() {
    let standalone = format!(
        "{DOCS} CREATE VIRTUAL TABLE f USING fts5(body);
         CREATE TRIGGER i AFTER INSERT ON d BEGIN
           INSERT INTO f(rowid, body) VALUES(new.id, new.body); END;
         CREATE TRIGGER x AFTER DELETE ON d BEGIN DELETE FROM f WHERE rowid = old.id; END; {ROWS}"
    );
    let (all, insert) =
        ("DROP TRIGGER i; DROP TRIGGER x; DROP TABLE f", "INSERT INTO d VALUES(4, 'a', 1)");
    for (start, mistake, later, expected) in [
        (&standalone, all, "DELETE FROM p", "1,2,3"),
        (&standalone, all, insert, "f: the index would miss"),
        (&standalone, all, "UPDATE d SET body = 'b'", "f: the index would miss"),
        (&standalone, "DROP TRIGGER x", "DELETE FROM d WHERE id = 3", "f: the index would miss"),
        (&indexed_schema("", "$.body"), "DROP TRIGGER i", insert, "1,2,3,4"),
        (
            &indexed_schema("WHEN $.pub", "$.body"),
            "DROP TRIGGER i",
            insert,
            "f: the index would miss",
        ),
    ] {
        check([start, mistake, later], &RevertOptions::default(), FOUND, expected);
    }
}

#[test]
fn only_the_columns_that_the_entry_changed_are_reset() {
    let (start, none) = (format!("{DOCS} {ROWS}"), &RevertOptions::default());
    let same = &RevertOptions { same_rows: true, ..RevertOptions::default() };
    let keep = &RevertOptions { keep_columns: true, ..RevertOptions::default() };
    let skip = &RevertOptions { skip_rows: true, ..RevertOptions::default() };
    let reuse = "DELETE FROM d WHERE id = 3; INSERT INTO d(body, pub) VALUES('new', 7)";
    let twice = "UPDATE d SET pub = 8 WHERE id = 2";
    let (one_column, both) = ("UPDATE d SET pub = 7", "UPDATE d SET pub = 7, body = 'x'");
    for (mistake, later, options, expected) in [
        (one_column, "UPDATE d SET body = 'b' WHERE id = 2", none, "a-1 1,b 0,a-3 1"),
        (one_column, "UPDATE d SET body = 'b'", same, "b 1,b 0,b 1"),
        (one_column, reuse, none, "d, row 3: it has been changed, or is a new row"),
        (one_column, reuse, keep, "d, row 3: it has been changed, or is a new row"),
        (one_column, reuse, skip, "a-1 1,a-2 0,new 7"),
        (both, twice, none, "d, row 2: it has been changed again in \"pub\";"),
        (both, twice, keep, "a-1 1,a-2 8,a-3 1"),
        (both, twice, skip, "a-1 1,x 8,a-3 1"),
        (one_column, "DELETE FROM d WHERE id = 2", none, "a-1 1,a-3 1"),
        (one_column, "DELETE FROM d WHERE id = 2 AND pub", none, "d, row 2: it has been deleted"),
        (one_column, "DELETE FROM d WHERE id = 2", skip, "a-1 1,a-3 1"),
    ] {
        let query = "SELECT group_concat(body || ' ' || pub) FROM d";
        check([&start, mistake, later], options, query, expected);
    }
    let scenario = ["", "UPDATE w SET v = 7 WHERE j = 1", "UPDATE w SET c = 2 WHERE k = 'a'"];
    let query = "SELECT group_concat(k || v || c) FROM w";
    check(scenario, none, query, "A22,a12");
    let scenario = ["", scenario[1], "REPLACE INTO w VALUES('a', 1, 7, 2)"];
    check(scenario, keep, query, "w, row ('a',1): it has been changed, or");
    check(scenario, same, query, "w, row ('a',1): a later statement has saved it");
    check(scenario, &RevertOptions { same_rows: true, ..keep.clone() }, query, "A21,a72");
}

#[test]
fn a_later_row_gets_the_types_of_the_old_definition() {
    let start = "CREATE TABLE t(id INTEGER PRIMARY KEY, price REAL)";
    let mistake = "DROP TABLE t; CREATE TABLE t(id INTEGER PRIMARY KEY, price INTEGER)";
    for (price, expected) in [("5", "5.0"), ("9007199254740993", "t, row 2: ")] {
        let scenario = [start, mistake, &format!("INSERT INTO t VALUES(2, {price})")];
        check(scenario, &RevertOptions::default(), "SELECT quote(price) FROM t", expected);
    }
}

#[test]
fn triggers_keep_their_order() {
    let create = |name| format!("CREATE TRIGGER {name} AFTER INSERT ON p BEGIN SELECT 1; END;");
    let (start, again) =
        (["a", "b", "c"].map(create).concat(), format!("DROP TRIGGER a; {}", create("a")));
    let query =
        "SELECT group_concat(name) FROM sqlite_schema WHERE type = 'trigger' AND tbl_name = 'p'";
    for (mistake, later, expected) in [
        ("DELETE FROM p", again.as_str(), "b,c,a"),
        ("DROP TRIGGER c", &again, "b,c,a"),
        ("DROP TRIGGER a", "", "a,b,c"),
    ] {
        check([&start, mistake, later], &RevertOptions::default(), query, expected);
    }
}
