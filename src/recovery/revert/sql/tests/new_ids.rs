//! Tests that `--new-ids` gives newer rows the ids that plain SQLite would have given them without
//! the mistake.

use super::*;

const START: &str = "
    CREATE TABLE a(id INTEGER PRIMARY KEY, n, boss REFERENCES a, saves DEFAULT 0);
    CREATE TABLE b(id INTEGER PRIMARY KEY, a TEXT REFERENCES a ON DELETE CASCADE, n);
    CREATE TABLE profile(a INTEGER PRIMARY KEY REFERENCES a ON DELETE CASCADE);
    CREATE TABLE tag(profile REFERENCES profile ON DELETE CASCADE, n);
    CREATE VIRTUAL TABLE words USING fts5(n, content=a, content_rowid=id);
    CREATE TRIGGER a_in AFTER INSERT ON a BEGIN
      INSERT INTO words(rowid, n) VALUES(new.id, new.n); END;
    CREATE TRIGGER a_out AFTER DELETE ON a BEGIN
      INSERT INTO words(words, rowid, n) VALUES('delete', old.id, old.n); END;
    CREATE TRIGGER saved AFTER UPDATE OF id ON a BEGIN INSERT INTO log VALUES('saved'); END;
    INSERT INTO a(n, boss) VALUES('x', NULL), ('y', 1), ('z', 1);
    INSERT INTO b VALUES(1, 1, 1), (2, 2, 1);
    INSERT INTO profile VALUES(1); INSERT INTO tag VALUES(1, 'old');";

const NEWER: &str = "
    INSERT INTO a(n) VALUES('new');
    INSERT INTO b(a, n) SELECT max(id), 1 FROM a;
    INSERT INTO a(n, boss) SELECT 'newer', max(id) FROM a;
    INSERT INTO profile SELECT max(id) FROM a;
    INSERT INTO tag SELECT max(id), 'new' FROM a;";

fn rows(path: &Path) -> String {
    let sql = "SELECT group_concat(line, ' ' ORDER BY line) FROM (
        SELECT json_array('a', id, n, boss) line FROM a
        UNION ALL SELECT json_array('b', id, a, n) FROM b
        UNION ALL SELECT json_array('profile', a) FROM profile
        UNION ALL SELECT json_array('tag', profile, n) FROM tag
        UNION ALL SELECT json_array('words', rowid) FROM words('new OR x'))";
    Connection::open(path).unwrap().query_row(sql, [], |row| row.get(0)).unwrap()
}

/// Reverts with `--new-ids`. These tests have no history, so `skip_statements` waives the checks
/// that need it.
fn revert(scenario: &RevertScenario) -> Result<(), RevertError> {
    let options =
        RevertOptions { new_ids: true, skip_statements: true, ..RevertOptions::default() };
    scenario.revert_with("live", options, None)
}

#[test]
fn newer_rows_move_with_their_own_children_only() {
    for mistake in ["DELETE FROM a", "PRAGMA foreign_keys=OFF; DELETE FROM a"] {
        let scenario = RevertScenario::new(START, mistake, NEWER);
        let message = scenario.revert("live").unwrap_err().to_string();
        assert!(
            message.contains("a, row 1: another row has taken its key; --new-ids"),
            "{message}"
        );
        revert(&scenario).unwrap_or_else(|error| panic!("{mistake}: {error}"));
        scenario.branch("before", "expected", NEWER);
        let [live, expected] = ["live", "expected"].map(|name| scenario.file(name));
        assert_eq!(rows(&live), rows(&expected), "{mistake}");
        assert_eq!(contents(&live), contents(&expected), "{mistake}");
        let again = revert(&scenario).unwrap_err().to_string();
        assert!(again.contains("it is back already"), "{again}");
    }
}

#[test]
fn no_row_moves_if_a_reference_would_be_wrong() {
    let copies = "CREATE TRIGGER t AFTER INSERT ON a BEGIN INSERT INTO log VALUES(new.id); END";
    let loose = "CREATE TABLE k(a REFERENCES a, n); INSERT INTO k VALUES(1, 1)";
    for (start, later, expected_error) in [
        (copies, "", "log: it holds ids of a"),
        (loose, "UPDATE k SET n = 2", "k: without a key"),
        ("", "ALTER TABLE b RENAME a TO owner", "b: it had children"),
    ] {
        let scenario = RevertScenario::new(
            &format!("{START}{start}"),
            "PRAGMA foreign_keys=OFF; DELETE FROM a",
            &format!("{NEWER}{later}"),
        );
        let message = revert(&scenario).expect_err(expected_error).to_string();
        assert!(message.contains(expected_error), "{message}");
    }
}
