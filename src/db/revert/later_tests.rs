//! Indexes, columns and triggers stay right beside later writes, or the revert is refused.

use rusqlite::Connection;

use super::tests::Story;
use super::{Merging, Plan};

const DOCS: &str = "CREATE TABLE d(id INTEGER PRIMARY KEY, body, pub);";
const ROWS: &str = "INSERT INTO d VALUES(1, 'a-1', 1), (2, 'a-2', 0), (3, 'a-3', 1);";
const FOUND: &str = "SELECT group_concat(rowid) FROM f('a OR a1 OR a3')";

/// The answer to a query after the revert, or the refusal.
fn outcome([start, mistake, later]: [&str; 3], merging: Merging, query: &str) -> String {
    let story = Story::of(start, mistake, later);
    let mut plan = Plan::of(7, &story.file("before"), &story.file("after")).unwrap();
    plan.merging = merging;
    match plan.rehearse(&story.file("live"), &story.file("script")) {
        Ok(()) => {
            let live = Connection::open(story.file("live")).unwrap();
            live.query_row(query, [], |row| row.get(0)).unwrap()
        }
        Err(error) => error.to_string(),
    }
}

#[track_caller]
fn check(story: [&str; 3], merging: Merging, query: &str, expected: &str) {
    let found = outcome(story, merging, query);
    let is_refusal = expected.contains(": ") && found.contains(expected);
    assert!(found == expected || is_refusal, "{story:?}: {found}");
}

fn fed(condition: &str, value: &str) -> String {
    let of = |text: &str, row: &str| text.replace('$', row);
    format!(
        "{DOCS} CREATE VIRTUAL TABLE f USING fts5(body, content=d, content_rowid=id);
         CREATE TRIGGER i AFTER INSERT ON d {} BEGIN INSERT INTO log VALUES(1);
           INSERT INTO f(rowid, body) VALUES(new.id, {}); END;
         CREATE TRIGGER x AFTER DELETE ON d {} BEGIN
           INSERT INTO f(f, rowid, body) VALUES('delete', old.id, {}); END; {ROWS}",
        of(condition, "new"),
        of(value, "new"),
        of(condition, "old"),
        of(value, "old")
    )
}

#[test]
fn an_index_is_rebuilt_only_if_it_holds_every_row_as_it_is() {
    let (partial, computed) = (fed("WHEN $.pub", "$.body"), fed("", "replace($.body, '-', '')"));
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
        (&some, delete, "f: the index does not hold"),
        (&other, "UPDATE d SET pub = 7", "f: the index does not hold"),
        (&unfed("fts5", "dv", "body FROM d"), &both, "1,2,3"),
        (&unfed("fts4", "d", "body FROM d"), &both, "1,2,3"),
    ] {
        let query = "SELECT group_concat(rowid) FROM f WHERE f MATCH 'a OR a1 OR a3'";
        check([start, mistake, ""], Merging::default(), query, expected);
    }
    check([&partial, delete, ""], Merging::default(), "SELECT ''||count(*) FROM log", "11");
}

#[test]
fn an_index_misses_no_write_when_its_trigger_comes_back() {
    let own = format!(
        "{DOCS} CREATE VIRTUAL TABLE f USING fts5(body);
         CREATE TRIGGER i AFTER INSERT ON d BEGIN
           INSERT INTO f(rowid, body) VALUES(new.id, new.body); END;
         CREATE TRIGGER x AFTER DELETE ON d BEGIN DELETE FROM f WHERE rowid = old.id; END; {ROWS}"
    );
    let (all, insert) =
        ("DROP TRIGGER i; DROP TRIGGER x; DROP TABLE f", "INSERT INTO d VALUES(4, 'a', 1)");
    for (start, mistake, later, expected) in [
        (&own, all, "DELETE FROM p", "1,2,3"),
        (&own, all, insert, "f: the index would miss"),
        (&own, all, "UPDATE d SET body = 'b'", "f: the index would miss"),
        (&own, "DROP TRIGGER x", "DELETE FROM d WHERE id = 3", "f: the index would miss"),
        (&fed("", "$.body"), "DROP TRIGGER i", insert, "1,2,3,4"),
        (&fed("WHEN $.pub", "$.body"), "DROP TRIGGER i", insert, "f: the index would miss"),
    ] {
        check([start, mistake, later], Merging::default(), FOUND, expected);
    }
}

#[test]
fn only_the_columns_of_the_entry_are_set_back() {
    let (start, none) = (format!("{DOCS} {ROWS}"), Merging::default());
    let same = Merging { same_rows: true, ..none };
    let keep = Merging { keep_columns: true, ..none };
    let skip = Merging { skip_rows: true, ..none };
    let reuse = "DELETE FROM d WHERE id = 3; INSERT INTO d(body, pub) VALUES('new', 7)";
    let twice = "UPDATE d SET pub = 8 WHERE id = 2";
    let (one, both) = ("UPDATE d SET pub = 7", "UPDATE d SET pub = 7, body = 'x'");
    for (mistake, later, merging, expected) in [
        (one, "UPDATE d SET body = 'b' WHERE id = 2", none, "a-1 1,b 0,a-3 1"),
        (one, "UPDATE d SET body = 'b'", same, "b 1,b 0,b 1"),
        (one, reuse, none, "d, row 3: it has been changed, or is a new row"),
        (one, reuse, keep, "d, row 3: it has been changed, or is a new row"),
        (one, reuse, skip, "a-1 1,a-2 0,new 7"),
        (both, twice, none, "d, row 2: it has been changed again in \"pub\";"),
        (both, twice, keep, "a-1 1,a-2 8,a-3 1"),
        (both, twice, skip, "a-1 1,x 8,a-3 1"),
        (one, "DELETE FROM d WHERE id = 2", none, "d, row 2: it has been deleted"),
        (one, "DELETE FROM d WHERE id = 2", skip, "a-1 1,a-3 1"),
    ] {
        let query = "SELECT group_concat(body || ' ' || pub) FROM d";
        check([&start, mistake, later], merging, query, expected);
    }
    let story = ["", "UPDATE w SET v = 7 WHERE j = 1", "UPDATE w SET c = 2 WHERE k = 'a'"];
    let query = "SELECT group_concat(k || v || c) FROM w";
    check(story, none, query, "w, row ('A',1): it has been changed, or");
    check(story, same, query, "A22,a12");
}

#[test]
fn a_later_row_gets_the_types_of_the_old_definition() {
    let start = "CREATE TABLE t(id INTEGER PRIMARY KEY, price REAL)";
    let mistake = "DROP TABLE t; CREATE TABLE t(id INTEGER PRIMARY KEY, price INTEGER)";
    for (price, expected) in [("5", "5.0"), ("9007199254740993", "t, row 2: ")] {
        let story = [start, mistake, &format!("INSERT INTO t VALUES(2, {price})")];
        check(story, Merging::default(), "SELECT quote(price) FROM t", expected);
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
        check([&start, mistake, later], Merging::default(), query, expected);
    }
}
