//! Tests how `revert` and table restores treat the writes that followed a mistake. Whether a later
//! write conflicts depends on the rows that it changed. The expected result is what plain SQLite
//! produces from the same writes without the mistake.

use std::process::{Command, Stdio};

use rusqlite::Connection;
use serde_json::json;

use super::applied_index;
use crate::support::hrana::Stream;
use crate::support::programs::client_program;
use crate::support::server::{Options, Server};

const START: &str = "DROP TABLE IF EXISTS t; DROP TABLE IF EXISTS p;
    CREATE TABLE p(id INTEGER PRIMARY KEY, name);
    CREATE TABLE t(id INTEGER PRIMARY KEY, p INTEGER REFERENCES p ON UPDATE CASCADE, n);
    INSERT INTO p VALUES(1, 'a'), (2, 'b');
    INSERT INTO t VALUES(1, 1, 10), (2, 2, 20), (3, 2, 30)";

const ROWS: &str = "SELECT group_concat(json_array(id, p, n) ORDER BY id) FROM t";
const ZERO: &str = "UPDATE t SET n = 0";
const ADD: &str = "UPDATE main.t SET n = (main.t.n + 1) WHERE main.t.id = 3";
const DELETE: &str = "DELETE FROM t WHERE id = 2";
const INSERT: &str = "INSERT INTO t VALUES(4, 1, 40), (5, 1, 50)";
const EDIT: &str = "UPDATE t SET n = 7 WHERE id = 5";
const BY_NAME: &str = "UPDATE t SET n = 0 WHERE id IN
    (SELECT u.id FROM t u JOIN p ON p.id = u.p WHERE name = 'a')";

const ASSUME: &str = "--assume-unaffected";
const MAY_BE_ANOTHER: &str = "may be another row that has taken the same key";
const LISTED: &str = "may have done something else";

/// Runs `start`, then `mistake`, then the `later` statements. Returns the entry of the mistake.
fn make_mistake(server: &Server, start: &str, mistake: &str, later: &[&str]) -> String {
    server.execute(&[start]);
    server.execute(&[mistake]);
    let entry = applied_index(server).to_string();
    for sql in later {
        server.execute(&[sql]);
    }
    entry
}

/// Runs the client, and asserts that it fails with a message that contains `refusal`. If `refusal`
/// is empty, asserts that it succeeds.
#[track_caller]
fn run(server: &Server, words: &[&str], refusal: &str) {
    let mut command = Command::new(client_program());
    command.args(["-H", &server.http().to_string()]).args(words).env_remove("QUORLITE_ARCHIVE");
    command.env("XDG_CACHE_HOME", server.temp_dir());
    let output = command.stdin(Stdio::null()).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(i32::from(!refusal.is_empty())), "{words:?}: {stderr}");
    assert!(stderr.contains(refusal), "{stderr}");
}

#[track_caller]
fn assert_as_without_mistake(server: &Server, start: &str, later: &[&str]) {
    let plain = Connection::open_in_memory().unwrap();
    plain.execute_batch(&format!("{start};{}", later.join(";"))).unwrap();
    let expected: String = plain.query_row(ROWS, [], |row| row.get(0)).unwrap();
    assert_eq!(server.value(ROWS), expected, "{later:?}");
}

#[test]
fn later_changes_to_other_rows_are_no_conflict() {
    let server = Options::default().start();
    let with_text_keys = START.replace("INTEGER", "TEXT");
    for start in [START, &with_text_keys, &with_text_keys.replace("n);", "n) WITHOUT ROWID;")] {
        for (mistake, later) in [
            (ZERO, &["INSERT INTO t VALUES(4, 1, 1)", "DELETE FROM t WHERE id = 4", ADD][..]),
            (ZERO, &["REPLACE INTO t VALUES(4, 1, 1)", ADD, "REPLACE INTO t VALUES(4, 1, 2)"]),
            (DELETE, &["REPLACE INTO p VALUES(3, 'c')", "UPDATE p SET name = 'x' WHERE id = 2"]),
            (DELETE, &["DELETE FROM t WHERE p = 1"]),
        ] {
            run(&server, &["revert", &make_mistake(&server, start, mistake, later)], "");
            assert_as_without_mistake(&server, start, later);
        }
    }
}

#[test]
fn a_new_row_never_gets_the_values_of_the_one_whose_key_it_took() {
    let server = Options::default().start();
    let later = ["DELETE FROM t WHERE id = 3", "INSERT INTO t(p, n) VALUES(1, 0)"];
    for later in [&later[..], &[&later.join(";")]] {
        let entry = make_mistake(&server, START, ZERO, later);
        run(&server, &["revert", &entry], &format!("row 3: it {MAY_BE_ANOTHER}"));
        let reply = server.post_bytes(&format!("/db/archive/revert?conflicts&index={entry}"), b"");
        assert_eq!(reply.status(), 200);
        assert_as_without_mistake(&server, START, later);
    }
}

#[test]
fn a_row_whose_key_the_mistake_has_changed_is_not_doubled() {
    let server = Options::default().start();
    let entry = make_mistake(&server, START, "UPDATE t SET id = id + 2 WHERE id = 3", &[EDIT]);
    run(&server, &["revert", &entry, "--keep-later"], "row 5: it has been edited");
    run(&server, &["revert", &entry, "--overwrite"], "");
    assert_as_without_mistake(&server, START, &[EDIT]);
}

#[test]
fn new_ids_do_not_hide_that_a_trigger_has_missed_a_deleted_row() {
    let server = Options::default().start();
    let start = format!(
        "{START}; CREATE TRIGGER a AFTER INSERT ON p BEGIN UPDATE t SET n = n + 5 WHERE id = 2; END"
    );
    let later = ["INSERT INTO p VALUES(3, 'c')", "INSERT INTO t(n) VALUES(0)"];
    let entry = make_mistake(&server, &start, "DELETE FROM t", &later);
    run(&server, &["revert", &entry, "--new-ids"], "INSERT INTO p");
}

#[test]
fn the_deeper_work_of_recursive_triggers_counts() {
    let server = Options::default().start();
    run(&server, &["settings", "set", "recursive-triggers", "true"], "");
    for (action, later) in [
        ("DELETE FROM t WHERE id = old.id + 1", "DELETE FROM t WHERE id = 1"),
        ("DELETE FROM t WHERE p = old.id", "DELETE FROM t WHERE id = 1"),
        ("UPDATE t SET n = n + 1 WHERE id = 3", "REPLACE INTO t VALUES(1, 1, 1)"),
    ] {
        let start = format!(
            "{START}; UPDATE t SET p = id - 1; CREATE TRIGGER d AFTER DELETE ON t BEGIN {action}; END"
        );
        let mistake = "UPDATE t SET id = 9, p = NULL WHERE id = 3";
        run(&server, &["revert", &make_mistake(&server, &start, mistake, &[later])], LISTED);
    }
}

#[test]
fn a_write_to_unknown_rows_keeps_only_the_values_that_have_changed() {
    let server = Options::default().start();
    let later = ["UPDATE t SET p = 1 WHERE id = 2", "UPDATE t SET n = 5 WHERE id IN (SELECT 1)"];
    let entry = make_mistake(&server, START, ZERO, &later);
    run(&server, &["revert", &entry, "--keep-later", ASSUME], "");
    assert_as_without_mistake(&server, START, &later);
}

#[test]
fn a_revert_of_an_older_mistake_is_reported_when_a_newer_one_is_reverted() {
    let server = Options::default().start();
    let start = format!(
        "{START}; CREATE TRIGGER a AFTER UPDATE OF p ON t
         BEGIN UPDATE t SET n = new.p * 100 WHERE id = new.id; END"
    );
    let older = make_mistake(&server, &start, ZERO, &["UPDATE t SET p = 2 WHERE id = 1"]);
    let newer = applied_index(&server).to_string();
    run(&server, &["revert", &older], "");
    run(&server, &["revert", &newer], "/* revert of entry");
}

#[test]
fn a_later_foreign_key_does_not_lose_its_unique_index() {
    let server = Options::default().start();
    let later = ["CREATE TABLE c(name REFERENCES p(name))"];
    let entry = make_mistake(&server, START, "CREATE UNIQUE INDEX i ON p(name)", &later);
    run(&server, &["revert", &entry], "writes to c would fail: foreign key mismatch");
}

#[test]
fn a_write_to_a_newer_row_by_its_id_moves_with_that_row() {
    let server = Options::default().start();
    let add = "UPDATE t SET n = n + 1 WHERE id = 2";
    for (write, refusal) in [("UPDATE t SET n = 7 WHERE id IN (2, 3)", "n = 7"), (add, "")] {
        let later = ["INSERT INTO t VALUES(NULL, 1, 5)", write];
        let entry = make_mistake(&server, START, "DELETE FROM t WHERE id > 1", &later);
        run(&server, &["revert", &entry, "--new-ids"], refusal);
    }
    assert_eq!(server.value(ROWS), "[1,1,10],[2,2,20],[3,2,30],[4,1,6]");
}

#[test]
fn a_row_that_was_saved_again_under_its_id_is_not_doubled() {
    let server = Options::default().start();
    let saved = "has saved a row under its key";
    for (later, refusal) in [
        (&["REPLACE INTO t VALUES(3, 2, 35)"][..], saved),
        (&["INSERT INTO t(id, p, n) VALUES(3, 2, 30)"], "an equal row has been inserted"),
        (
            &["INSERT INTO t VALUES(NULL, 1, 1), (3, 2, 35) ON CONFLICT DO UPDATE SET n = 35"],
            "row 3",
        ),
    ] {
        let entry = make_mistake(&server, START, "DELETE FROM t WHERE id = 3", later);
        run(&server, &["revert", &entry, "--new-ids"], refusal);
    }
    let upsert = "INSERT INTO t VALUES(2, 1, 1) ON CONFLICT DO UPDATE SET n = n + 1";
    let entry = make_mistake(&server, START, "DELETE FROM t WHERE id < 3", &[upsert]);
    run(&server, &["revert", &entry, "--new-ids", "--keep-later"], "");
    assert_eq!(server.value(ROWS), "[1,1,10],[2,1,1],[3,2,30]");
    // These rows may or may not be the deleted one, which only the user can know.
    for later in [
        &["INSERT INTO t(id, p, n) VALUES(3, 2, 30)", ADD][..],
        &["UPDATE t SET id = 3 WHERE id = 1"],
    ] {
        let entry = make_mistake(&server, START, "DELETE FROM t WHERE id = 3", later);
        run(&server, &["revert", &entry], "another row has taken its key");
    }
}

#[test]
fn only_the_children_since_the_mistake_follow_a_parent_to_its_new_id() {
    let server = Options::default().start();
    let later =
        ["INSERT INTO p(id, name) VALUES(NULL, 'c')", "INSERT INTO t SELECT 5, max(id), 50 FROM p"];
    let entry = make_mistake(&server, START, "DELETE FROM p WHERE id = 2", &later);
    run(
        &server,
        &["revert", &entry],
        "t, if newer rows get other ids: foreign keys are not enforced",
    );
    run(&server, &["revert", &entry, "--new-ids"], "foreign keys are not enforced");
    run(&server, &["revert", &entry, "--new-ids", ASSUME], "");
    assert_as_without_mistake(&server, START, &later);
}

#[test]
fn a_deleted_parent_comes_back_to_edited_children_unless_its_key_was_used_again() {
    let server = Options::default().start();
    let (mistake, edit) = ("DELETE FROM p WHERE id = 2", "UPDATE t SET n = 7 WHERE id = 2");
    let (child, refusal) = ("INSERT INTO t VALUES(4, 2, 40)", LISTED);
    let other = ["INSERT INTO p VALUES(9, 'c')", "DELETE FROM p WHERE id = '9'"];
    let same = ["INSERT INTO p VALUES(2, 'c')", "DELETE FROM p WHERE name = 'c'"];
    let in_one_entry = format!("{}; {child}; {}", same[0], same[1]);
    let moved = ["UPDATE p SET id = 2 WHERE id = 1", child, "UPDATE p SET id = 1 WHERE id = 2"];
    let without_rowid = START.replace("name);", "name) WITHOUT ROWID;");
    for start in [START, &without_rowid, &START.replace("INTEGER", "TEXT")] {
        let nine = if start.contains("INTEGER") { "9" } else { "'9'" };
        for (later, refusal) in [
            (&[edit][..], ""),
            (&[child], ""),
            (&[other[0], edit, &other[1].replace("'9'", nine), child], ""),
            (&[edit, "REPLACE INTO p VALUES(1, 'x')"], ""),
            (&[same[0], child, same[1]], refusal),
            (&[&in_one_entry], refusal),
            (&moved, "p, row "),
        ] {
            run(&server, &["revert", &make_mistake(&server, start, mistake, later)], refusal);
            if refusal.is_empty() {
                assert_as_without_mistake(&server, start, later);
                assert_eq!(server.value("SELECT name FROM p WHERE id = 2"), "b");
            }
        }
    }
}

#[test]
fn restoring_a_deleted_row_with_a_reverted_value_needs_an_option() {
    let server = Options::default().start();
    let mistake = make_mistake(&server, START, ZERO, &[DELETE]);
    let deletion = applied_index(&server).to_string();
    run(&server, &["revert", &mistake], "");
    run(&server, &["revert", &deletion], "except deleted rows");
    run(&server, &["revert", &deletion, ASSUME], "");
    assert_eq!(server.value(ROWS), "[1,1,10],[2,2,0],[3,2,30]");
}

#[test]
fn a_subquery_that_the_entry_affected_is_reported() {
    let server = Options::default().start();
    for (mistake, later) in
        [(DELETE, BY_NAME.replace("'a'", "'b'")), (ZERO, BY_NAME.replace("'a'", "'a' OR n > 25"))]
    {
        run(&server, &["revert", &make_mistake(&server, START, mistake, &[&later])], "JOIN p");
    }
}

#[test]
fn a_write_whose_rows_a_subquery_selects_is_reported() {
    let server = Options::default().start();
    for mistake in [ZERO, DELETE] {
        run(&server, &["revert", &make_mistake(&server, START, mistake, &[BY_NAME])], "JOIN p");
    }
}

#[test]
fn a_value_that_a_trigger_has_recomputed_stays_unless_it_comes_from_a_wrong_one() {
    let server = Options::default().start();
    for (value, refusal) in [
        ("random()", ""),
        ("random() + new.p", ""),
        ("random() + new.n", "has read the wrong value of \"n\""),
        ("coalesce(stamp, 1) * 2", "has set \"stamp\" again"),
        ("'the same each time'", "has set \"stamp\" again"),
    ] {
        let start = format!(
            "{START}; ALTER TABLE t ADD stamp;
             CREATE TRIGGER touch AFTER UPDATE ON t
             BEGIN UPDATE t SET stamp = {value} WHERE id = new.id; END"
        );
        run(&server, &["revert", &make_mistake(&server, &start, ZERO, &[ADD])], refusal);
        if refusal.is_empty() {
            assert_as_without_mistake(&server, &start, &[ADD]);
            assert_eq!(server.value("SELECT group_concat(id) FROM t WHERE stamp NOTNULL"), "3");
        }
    }
}

#[test]
fn a_long_request_counts_only_if_it_may_concern_the_rows() {
    let server = Options::default().start();
    let long = format!("INSERT INTO p(name) VALUES('{}')", "x".repeat(70_000));
    for (last, refusal) in [(ADD, ""), ("UPDATE t SET n = 0 WHERE id = 2", "n = ? WHERE id = ?")] {
        let entry = make_mistake(&server, START, ZERO, &[&format!("{long}; {last}")]);
        run(&server, &["revert", &entry], refusal);
        let (entry, mut stream) =
            (make_mistake(&server, START, ZERO, &[]), Stream::to(server.http()));
        for sql in ["BEGIN", &long, last, "COMMIT"] {
            stream.send(&[json!({ "type": "execute", "stmt": { "sql": sql } })]).unwrap();
        }
        run(&server, &["revert", &entry], refusal);
        if refusal.is_empty() {
            assert_as_without_mistake(&server, START, &[last]);
        }
    }
}

#[test]
fn a_table_restore_is_refused_only_if_a_key_was_reused() {
    let server = Options::default().start();
    for (later, refusal) in [
        (&[ADD, "ALTER TABLE p ADD more", "UPDATE p SET name = 'x'"][..], ""),
        (
            &["UPDATE p SET id = id + 10; UPDATE p SET id = 13 - id"],
            "its parent may be another row",
        ),
        (&["DELETE FROM t WHERE id = 3", "INSERT INTO t(p) VALUES(1)"], MAY_BE_ANOTHER),
        (
            &["DELETE FROM p WHERE id = 2", "INSERT INTO p(name) VALUES('c')"],
            "its parent may be another row",
        ),
    ] {
        let entry = make_mistake(&server, START, DELETE, later);
        run(&server, &["restore", "--before", &entry, "--table", "t", "--only-missing"], refusal);
        if refusal.is_empty() {
            assert_as_without_mistake(&server, START, later);
        }
    }
}

#[test]
fn an_entry_that_a_restore_has_undone_is_not_reverted_again() {
    let server = Options::default().start();
    for (table, refusal) in [("t", "/* restore of tables */"), ("p", "")] {
        let entry = make_mistake(&server, START, ADD, &["INSERT INTO p VALUES(3, 'c')"]);
        run(&server, &["restore", "--before", &entry, "--table", table], "");
        server.execute(&[ADD]);
        run(&server, &["revert", &entry], refusal);
        assert_as_without_mistake(&server, START, &[ADD]);
    }
}

#[test]
fn a_filled_column_does_not_block_a_restore() {
    let server = Options::default().start();
    let entry = make_mistake(&server, START, DELETE, &[ZERO]);
    run(&server, &["restore", "--before", &entry, "--table", "t", "--only-missing"], "");
    assert_eq!(server.value(ROWS), "[1,1,0],[2,2,20],[3,2,0]");
}

#[test]
fn a_row_that_would_be_gone_without_the_entry_too_is_no_conflict() {
    let server = Options::default().start();
    let (last, read) = ("DELETE FROM t WHERE id = 5", "has read the wrong value");
    let logged = format!(
        "{START}; CREATE TRIGGER d AFTER DELETE ON t BEGIN INSERT INTO p(name) VALUES(old.n); END"
    );
    for (start, mistake, later, refusal) in [
        (START, ZERO, &[DELETE, ADD][..], ""),
        (START, INSERT, &[EDIT, last], ""),
        (START, INSERT, &["DELETE FROM t WHERE id > 2"], ""),
        (START, "UPDATE t SET id = 5 WHERE id = 1", &[last], ""),
        (START, INSERT, &[last, "INSERT INTO t VALUES(5, 1, 50)"], MAY_BE_ANOTHER),
        (START, ZERO, &["DELETE FROM t WHERE n < 25 AND id < 3"], read),
        (START, ZERO, &["DELETE FROM t WHERE n < 25"], read),
        (START, ZERO, &["UPDATE t SET p = 1 WHERE n = 20", "DELETE FROM t WHERE p = 2"], LISTED),
        (START, ZERO, &["UPDATE t SET id = 9, n = n WHERE id = 2"], read),
        (START, INSERT, &["UPDATE t SET id = 9 WHERE id = 5"], "row 5"),
        (logged.as_str(), ZERO, &[DELETE], read),
    ] {
        run(&server, &["revert", &make_mistake(&server, start, mistake, later)], refusal);
        if refusal.is_empty() {
            assert_as_without_mistake(&server, start, later);
        }
    }
}

#[test]
fn an_edit_of_an_inserted_row_is_dropped_only_with_overwrite() {
    let server = Options::default().start();
    for start in [START, &START.replace("INTEGER", "TEXT")] {
        let later = [EDIT, ADD, DELETE, "INSERT INTO t VALUES(6, 1, 60)"];
        let entry = make_mistake(&server, start, INSERT, &later);
        run(&server, &["revert", &entry, ASSUME], "it has been edited");
        run(&server, &["revert", &entry, "--overwrite"], "");
        assert_as_without_mistake(&server, start, &later);
    }
    let parent = "INSERT INTO p VALUES(3, 'c')";
    for (mistake, later, refusal) in [
        (INSERT, "DELETE FROM t WHERE id = 5; INSERT INTO t(n) VALUES(1)", MAY_BE_ANOTHER),
        (
            parent,
            "UPDATE p SET name = 'x'; INSERT INTO t(p) VALUES(3)",
            "other rows refer to it (table t)",
        ),
    ] {
        let entry = make_mistake(&server, START, mistake, &[later]);
        run(&server, &["revert", &entry, "--overwrite"], refusal);
    }
    let upsert = "INSERT INTO t(id) VALUES(5) ON CONFLICT DO UPDATE SET n = 1";
    run(&server, &["revert", &make_mistake(&server, START, INSERT, &[upsert])], "has saved a row");
}
