//! Tests reverts of trigger-maintained data, of rows that were changed again, and of single
//! requests in an entry.

use serde_json::json;

use super::super::{RevertError, RevertOptions, SharedEntry};
use super::{RevertScenario, check};

const BANK: &str = "
    CREATE TABLE a(id INTEGER PRIMARY KEY, name, sum DEFAULT 0, top);
    CREATE TABLE m(id INTEGER PRIMARY KEY AUTOINCREMENT, a, n);
    CREATE TRIGGER paid AFTER INSERT ON m BEGIN UPDATE a SET sum = sum + new.n WHERE id = new.a; END;
    CREATE TRIGGER back AFTER DELETE ON m BEGIN UPDATE a SET sum = sum - old.n WHERE id = old.a; END;
    CREATE TRIGGER moved AFTER UPDATE ON m BEGIN UPDATE a SET sum = sum - old.n WHERE id = old.a;
      UPDATE a SET sum = sum + new.n WHERE id = new.a; END;
    INSERT INTO a(name) VALUES('x'), ('y'); INSERT INTO m(a, n) VALUES(1, 600), (1, 400), (2, 1);";

const TOP: &str = "CREATE TRIGGER high AFTER DELETE ON m BEGIN
    UPDATE a SET top = (SELECT max(n) FROM m WHERE a = old.a) WHERE id = old.a; END;
    UPDATE a SET top = 600 WHERE id = 1;";

const SUMS: &str = "SELECT group_concat(sum) FROM a";

fn all_options() -> RevertOptions {
    RevertOptions {
        same_rows: true,
        keep_columns: true,
        keep_computed: true,
        skip_rows: true,
        ..RevertOptions::default()
    }
}

#[test]
fn a_sum_is_correct_or_its_trigger_is_reported_whatever_the_options() {
    let (delete, pay) = ("DELETE FROM m WHERE a = 1", "INSERT INTO m(a, n) VALUES(1, 5)");
    for (mistake, later, expected) in [
        (delete, pay, "1005,1"),
        ("UPDATE a SET sum = 0", pay, "1005,1"),
        (delete, "UPDATE a SET sum = sum - 3", "997,-2"),
        (
            delete,
            "UPDATE a SET sum = 7",
            ": it has been changed again in \"sum\"; the trigger paid",
        ),
        (
            delete,
            "UPDATE a SET sum = sum + 1 WHERE sum < 9",
            "; the trigger paid keeps a.sum, which",
        ),
        (
            "UPDATE m SET n = 9",
            "UPDATE m SET a = 2 WHERE id = 1",
            "m, row 1: it has been changed again, and",
        ),
        (
            "UPDATE m SET n = 9",
            "DELETE FROM m WHERE id = 1",
            "m, row 1: it has been deleted; the trigger",
        ),
        ("DELETE FROM a WHERE id = 1", pay, "paid: m was written since"),
        ("DELETE FROM a WHERE id = 1", "INSERT INTO m(a, n) VALUES(2, 5)", "1000,6"),
        ("INSERT INTO m(a) VALUES(1)", pay, "paid: m was written since"),
        ("INSERT INTO m(a) VALUES(2)", pay, "1005,1"),
        (
            "INSERT INTO m(a, n) VALUES(1, 4e13)",
            "INSERT INTO m(a, n) VALUES(1, 0.2)",
            ": it has been changed again",
        ),
        ("DROP TRIGGER paid", pay, "paid: m was written since"),
        (delete, TOP, "high: it is newer than the entry"),
    ] {
        for options in [RevertOptions::default(), all_options()] {
            let actual = super::outcome([BANK, mistake, later], &options, SUMS);
            let is_expected =
                if actual.contains(": ") { actual.contains(expected) } else { actual == expected };
            assert!(
                is_expected && !actual.contains("--keep") && !actual.contains("--skip"),
                "{later}: {actual}"
            );
        }
    }
}

#[test]
fn dropping_the_triggers_as_advised_lets_the_revert_succeed() {
    let later = "UPDATE a SET sum = 7; DROP TRIGGER paid; DROP TRIGGER back; DROP TRIGGER moved";
    let (scenario, query) = ([BANK, "DELETE FROM m", later], "SELECT '' || sum(n) FROM m");
    check(scenario, &all_options(), query, "1001");
}

#[test]
fn a_sum_needs_the_whole_history() {
    let scenario =
        RevertScenario::new(BANK, "UPDATE a SET sum = 0", "INSERT INTO m(a, n) VALUES(1, 5)");
    for later in [None, Some("-- a file of SQL was run")] {
        let message = scenario.revert_with("live", all_options(), later).unwrap_err().to_string();
        assert!(message.contains("the trigger paid keeps a.sum"), "{message}");
    }
}

#[test]
fn no_entry_is_reverted_twice() {
    let scenario = RevertScenario::new(BANK, "UPDATE a SET sum = sum - 1", "");
    let again = scenario.revert_with(
        "live",
        RevertOptions::default(),
        Some("/* revert of entry 7 */ BEGIN"),
    );
    assert!(again.unwrap_err().to_string().contains("entry 7: it is taken back already"));
}

#[test]
fn a_trigger_is_reported_if_its_result_depends_on_the_order_of_rows() {
    let (mistake, query) = ("INSERT INTO m(a, n) VALUES(1, 900)", "SELECT '' || count(*) FROM m");
    for (step, n) in [
        ("UPDATE a SET top = new.n WHERE id = new.a AND new.n > coalesce(top, 0)", 700),
        ("UPDATE a SET top = new.n WHERE id = new.a", 900),
        ("UPDATE a SET name = 'rich' WHERE id = new.a AND sum > 2000", 200),
        ("INSERT OR IGNORE INTO p VALUES(new.n, new.n)", 900),
        ("UPDATE through SET top = new.n WHERE id = new.a", 900),
    ] {
        let start = format!(
            "{BANK} CREATE VIEW through AS SELECT * FROM a;
             CREATE TRIGGER pass INSTEAD OF UPDATE ON through BEGIN UPDATE a SET top = new.top WHERE id = old.id; END;
             CREATE TRIGGER its AFTER INSERT ON m BEGIN {step}; END"
        );
        let later = format!("INSERT INTO m(a, n) VALUES(1, {n})");
        check([&start, mistake, &later], &all_options(), query, "its: m was written since");
        check([&start, mistake, ""], &RevertOptions::default(), query, "3");
    }
}

#[test]
fn a_reinserted_row_is_not_merged_as_a_sum() {
    let start =
        "CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT, n); INSERT INTO t(n) VALUES(9), (9)";
    let later = "DELETE FROM t WHERE id = 1; INSERT INTO t VALUES(1, 7); UPDATE t SET n = n + 1 WHERE id = 2";
    let expected_error =
        "t, row 1: it has been changed again in \"n\"; a later statement may have computed";
    check(
        [start, "UPDATE t SET n = 0", later],
        &RevertOptions::default(),
        "SELECT '' || sum(n) FROM t",
        expected_error,
    );
}

#[test]
fn a_recomputed_value_is_refused_even_if_it_looks_unchanged() {
    let (start, query) = (format!("{BANK}{TOP}"), "SELECT group_concat(top) FROM a");
    let mistake = "DELETE FROM m WHERE id = 2";
    for (later, expected) in [
        ("DELETE FROM m WHERE id = 1", "high: m was written since"),
        ("DELETE FROM m WHERE id = 3", "600"),
    ] {
        check([&start, mistake, later], &all_options(), query, expected);
    }
}

#[test]
fn a_dropped_column_is_restored_in_rows_that_have_changed() {
    let start =
        "CREATE TABLE t(k TEXT PRIMARY KEY, a, b); INSERT INTO t VALUES(1, 1, 'x'), (2, 2, 'y')";
    let query = "SELECT group_concat(k || a || coalesce(b, '-')) FROM t";
    for (later, expected) in [
        ("UPDATE t SET a = 7 WHERE k = 1; INSERT INTO t VALUES(3, 3)", "17x,22y,33-"),
        ("DELETE FROM t WHERE k = 1", "22y"),
        (
            "DELETE FROM t WHERE k = 1; INSERT INTO t VALUES(1, 9)",
            "t, row '1': it has been changed, or is",
        ),
    ] {
        check([start, "ALTER TABLE t DROP b", later], &RevertOptions::default(), query, expected);
    }
    let scenario = [start, "ALTER TABLE t ADD c", "UPDATE t SET c = 1"];
    check(
        scenario,
        &all_options(),
        query,
        "t, row '1': it has been changed again in \"c\"; that column",
    );
}

#[test]
fn a_request_is_separated_only_if_its_replay_gives_the_same_rows() {
    let start = "CREATE TABLE t(id INTEGER PRIMARY KEY, v); INSERT INTO t VALUES(1, 1), (2, 2)";
    let (random, delete) = ("INSERT INTO t VALUES(3, random())", "DELETE FROM t WHERE id = 1");
    for (requests, is_separable) in [
        ([random, delete, "INSERT INTO t VALUES(4, unixepoch('subsec'))"], true),
        (["UPDATE t SET v = 5 WHERE id = 1", delete, random], true),
        (["UPDATE t SET v = random() WHERE id = 1", delete, random], false),
        (["UPDATE t SET v = date() WHERE id = 1", delete, random], false),
        ([delete, "UPDATE t SET v = random() WHERE id = 2", random], false),
        ([delete, "DELETE FROM t WHERE v = 77", random], false),
    ] {
        let scenario = RevertScenario::new(start, &requests.join(";"), "");
        let requests = json!(requests.map(|sql| [json!({ "sql": sql, "rows": 1 })]));
        let requests = serde_json::from_value(requests).unwrap();
        let files = ["wanted", "seen", "spare"].map(|name| scenario.file(name));
        let shared = SharedEntry { requests, ..SharedEntry::default() };
        let real = ["before", "after"].map(|name| scenario.file(name));
        let states = scenario.virtual_states();
        for paths in [[&*real[0], &*real[1]], [states[0].path(), states[1].path()]] {
            match shared.separate(1, paths, &files).map(drop) {
                Ok(()) if is_separable => {}
                Err(RevertError::Inseparable(_)) if !is_separable => {}
                done => panic!("{:?}: {done:?}", shared.requests),
            }
        }
    }
}

#[test]
fn additions_to_null_or_a_huge_number_are_not_lost_silently() {
    let start = "CREATE TABLE t(id INTEGER PRIMARY KEY, n); INSERT INTO t(n) VALUES(9), (NULL)";
    let (later, query) = ("UPDATE t SET n = n + 1", "SELECT '' || sum(n) FROM t");
    for mistake in ["UPDATE t SET n = NULL", "UPDATE t SET n = 1e20 WHERE id = 1"] {
        let expected_error = "t, row 1: in \"n\", the entry left NULL";
        check([start, mistake, later], &RevertOptions::default(), query, expected_error);
        check([start, mistake, later], &all_options(), query, "9");
    }
}

#[test]
fn a_trigger_that_sets_other_rows_of_its_table_is_reported() {
    let query = "SELECT '' || count(*) FROM t WHERE until IS NULL";
    for (value, test) in
        [("new.id", " AND until IS NULL"), ("date('now')", " AND until IS NULL"), ("0", "")]
    {
        let start = format!(
            "CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT, k, until);
             CREATE TRIGGER close BEFORE INSERT ON t
               BEGIN UPDATE t SET until = {value} WHERE k = new.k{test}; END;
             INSERT INTO t(k) VALUES(1), (2)"
        );
        for mistake in ["DELETE FROM t", "UPDATE t SET until = 0"] {
            for (k, expected) in [(1, "close: t was written since"), (3, "3")] {
                let later = format!("INSERT INTO t(k) VALUES({k})");
                check([&start, mistake, &later], &RevertOptions::default(), query, expected);
            }
        }
    }
}

#[test]
fn a_raise_rule_blocks_a_revert_that_later_writes_make_violate_it() {
    let start = "CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT, room, n);
        CREATE TRIGGER debt BEFORE UPDATE OF n ON t WHEN new.n < 0
          BEGIN SELECT RAISE(ABORT, 'overdrawn'); END;
        CREATE TRIGGER taken BEFORE INSERT ON t BEGIN SELECT CASE
          WHEN EXISTS(SELECT 1 FROM t WHERE t.room = new.room) THEN RAISE(FAIL, 'taken') END; END;
        CREATE TRIGGER used BEFORE DELETE ON t
          BEGIN SELECT RAISE(ABORT, 'used') FROM log WHERE what = -old.id; END;
        INSERT INTO t(room, n) VALUES(1, 100), (2, 0);";
    let audit = format!(
        "{start} CREATE TRIGGER stays BEFORE DELETE ON t BEGIN SELECT RAISE(ABORT, 'no'); END;"
    );
    let (credit, book) = ("UPDATE t SET n = n + 1000", "INSERT INTO t(room, n) VALUES(3, 1)");
    for (start, mistake, later, expected) in [
        (start, credit, "UPDATE t SET n = n - 50", "t, row 2: the trigger debt forbids"),
        (start, credit, "UPDATE t SET n = n - 50 WHERE id = 1", "50"),
        (start, "DELETE FROM t", "INSERT INTO t(room) VALUES(1)", "t, row 1: the trigger taken"),
        (start, "DELETE FROM t", book, "101"),
        (start, book, "INSERT INTO log VALUES(-3)", "t, row 3: the trigger used forbids"),
        (audit.as_str(), book, "INSERT INTO t(room, n) VALUES(4, 5)", "105"),
    ] {
        let query = "SELECT '' || sum(n) FROM t";
        check([start, mistake, later], &RevertOptions::default(), query, expected);
    }
}
