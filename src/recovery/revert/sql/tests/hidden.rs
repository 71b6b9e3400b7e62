//! Tests later writes whose effect the reverted entry hides. A revert must either give the same
//! result as running only those writes in plain SQLite, or report them.

use std::fs;

use rusqlite::Connection;

use super::super::{RevertError, RevertOptions, RevertPlan};
use super::RevertScenario;
use crate::engine::db::history::LoggedStatement;
use crate::engine::db::redact;

const START: &str = "
    CREATE TABLE t(id INTEGER PRIMARY KEY, name TEXT UNIQUE COLLATE NOCASE, a, b, twice AS (2 * a));
    INSERT INTO t VALUES(1, 'ann', 1, 1), (2, 'bob', 2, 1), (3, 'cy', 3, 2), (4, 'di', 4, 2);
    CREATE TABLE loose AS SELECT id, a FROM t;
    CREATE TABLE bans(id); CREATE VIEW tv AS SELECT * FROM t;
    CREATE TRIGGER ban AFTER INSERT ON bans BEGIN UPDATE t SET a = 0 WHERE id = new.id; END;
    CREATE TRIGGER pass INSTEAD OF UPDATE ON tv BEGIN UPDATE t SET a = new.a WHERE id = old.id; END;";

const ZERO: &str = "UPDATE t SET a = 0 WHERE id < 4";
const DELETE: &str = "DELETE FROM t WHERE id < 3";
const INSERT: &str = "INSERT INTO t VALUES(5, 'ed', 5, 5)";
const INTENDED: &str = "UPDATE t SET a = 0 WHERE id = 2";

/// Cases that must be reverted exactly: a mistake, and the statements that follow it.
const EXACT: &[(&str, &str)] = &[
    (ZERO, INTENDED),
    (ZERO, "UPDATE t SET a = 0 WHERE b = 2"),
    (ZERO, "UPDATE t SET a = 0 WHERE b = 2 AND a <> 0"),
    (ZERO, "UPDATE t SET a = 7 WHERE id = 2; UPDATE t SET a = 0 WHERE id = 2"),
    (ZERO, "UPDATE t SET b = 7 WHERE id = 2; UPDATE t SET a = 0 WHERE b = 7; UPDATE t SET b = 1"),
    (ZERO, "UPDATE t SET a = iif(id = 2, 0, a)"),
    (ZERO, "UPDATE t SET a = a + 1; UPDATE t SET a = a - 1"),
    (ZERO, "UPDATE t SET a = 0 WHERE id = 99; DELETE FROM t WHERE b = 99"),
    (ZERO, "INSERT INTO t(name, a) VALUES('Bob', 0) ON CONFLICT DO UPDATE SET a = excluded.a"),
    (ZERO, "INSERT OR IGNORE INTO t VALUES(2, 'bob', 0, 1)"),
    ("UPDATE t SET a = NULL, b = 0.1", "UPDATE t SET a = NULL WHERE id = 1; UPDATE t SET b = 0.1"),
    ("UPDATE w SET v = 7", "UPDATE w SET v = 7 WHERE k = 'A' COLLATE BINARY"),
    (DELETE, "UPDATE t SET a = 9 WHERE id = 3; DELETE FROM t WHERE id = 4"),
    (INSERT, "INSERT OR IGNORE INTO t VALUES(6, 'flo', 6, 6)"),
    ("UPDATE loose SET a = 0 WHERE id < 3", "UPDATE loose SET a = 0 WHERE id = 3"),
];

/// Cases in which the revert must report the last statement as uncertain.
const REPORTED: &[(&str, &str)] = &[
    (ZERO, ZERO),
    (ZERO, "/* revert of entry 3 */ DELETE FROM p; UPDATE t SET a = 0 WHERE b = 2"),
    (ZERO, "UPDATE t SET a = 0 WHERE id = 2 AND a <> 0"),
    (ZERO, "UPDATE t SET a = 0 WHERE twice = 4"),
    (ZERO, "UPDATE t SET a = a * 2 WHERE id = 2"),
    (ZERO, "UPDATE t SET a = 0 WHERE id = (SELECT max(id) - 1 FROM t)"),
    (ZERO, "UPDATE t SET a = 0 FROM o WHERE o.id = t.id AND c = 2"),
    (ZERO, "UPDATE t SET b = (SELECT 7 FROM o) WHERE id = 2; UPDATE t SET a = 0 WHERE b = 7"),
    (ZERO, "ALTER TABLE t ADD c; UPDATE t SET a = 0, c = 1 WHERE id = 2"),
    (ZERO, "DELETE FROM t WHERE a > 2"),
    (ZERO, "INSERT INTO bans VALUES(2)"),
    (ZERO, "UPDATE tv SET a = 0 WHERE id = 2"),
    ("ALTER TABLE t ADD c; UPDATE t SET a = 0", INTENDED),
    (DELETE, "DELETE FROM t WHERE id = 2"),
    (DELETE, "DELETE FROM t WHERE id IN (2, 3)"),
    (DELETE, "UPDATE t SET a = 100 * a"),
    (INSERT, "INSERT OR IGNORE INTO t(name) VALUES('ED')"),
    (INSERT, "REPLACE INTO t VALUES(5, 'ed', 5, 5)"),
    (INSERT, "INSERT INTO t(name, a) VALUES('ed', 5) ON CONFLICT DO UPDATE SET a = 5"),
    (INSERT, "INSERT INTO t(id) SELECT 5 WHERE NOT EXISTS(SELECT 1 FROM t WHERE id = 5)"),
    ("UPDATE loose SET a = 0", "UPDATE loose SET a = 0 WHERE id = 2"),
    ("UPDATE notes SET body = 'x'", "UPDATE notes SET body = 'x' WHERE rowid = 1"),
    ("DROP TABLE loose; DROP TABLE p", "DROP TABLE IF EXISTS main.loose"),
    ("CREATE INDEX i ON t(a)", "CREATE INDEX IF NOT EXISTS i ON t(a)"),
    ("PRAGMA user_version = 3", "PRAGMA user_version = 3"),
];

/// Runs statements on the live file, and returns them as the history would list them.
pub(super) fn run_later(scenario: &RevertScenario, later: &str) -> Vec<LoggedStatement> {
    let live = Connection::open(scenario.file("live")).unwrap();
    let execute = |(sql, entry): (&str, u64)| {
        let total = live.total_changes();
        live.prepare(sql).unwrap().query_map([], |_| Ok(())).unwrap().for_each(Result::unwrap);
        let sql = if live.total_changes() == total { redact::no_op_sql(sql) } else { sql.into() };
        LoggedStatement { entry, sql, rows: Some(live.changes()), ..LoggedStatement::default() }
    };
    later.split("; ").zip(8..).map(execute).collect()
}

pub(super) fn plan(scenario: &RevertScenario, options: RevertOptions) -> RevertPlan {
    RevertPlan::for_entry((7, None), [&scenario.file("before"), &scenario.file("after")], options)
        .unwrap()
}

/// Passes `history` to the plan, and returns whether its script is still valid.
pub(super) fn read_history(
    plan: &mut RevertPlan,
    scenario: &RevertScenario,
    history: &[LoggedStatement],
) -> bool {
    let read = plan.read_later(&scenario.file("replay"), |record| -> Result<(), RevertError> {
        history.iter().rev().for_each(record);
        Ok(())
    });
    read.unwrap().unwrap()
}

fn revert(
    scenario: &RevertScenario,
    history: &[LoggedStatement],
    options: RevertOptions,
) -> Result<String, RevertError> {
    let mut plan = plan(scenario, options);
    read_history(&mut plan, scenario, history);
    fs::copy(scenario.file("live"), scenario.file("copy")).unwrap();
    plan.dry_run(&scenario.file("copy"), &scenario.file("script"))?;
    Ok(rows(scenario, "copy"))
}

fn rows(scenario: &RevertScenario, file: &str) -> String {
    let sql =
        "SELECT group_concat(row ORDER BY row) FROM (SELECT json_array(id, name, a, b) row FROM t
        UNION ALL SELECT json_array(id, a) FROM loose UNION ALL SELECT json_array(k, v) FROM w)";
    Connection::open(scenario.file(file)).unwrap().query_row(sql, [], |row| row.get(0)).unwrap()
}

#[test]
fn a_value_saved_with_its_whole_row_is_kept_only_with_keep_columns() {
    for later in [
        "UPDATE main.\"T\" SET \"A\" = 0, b = 9 WHERE name = 'BOB' RETURNING *",
        "REPLACE INTO t VALUES(2, 'bob', 0, 1)",
    ] {
        let scenario = RevertScenario::new(START, ZERO, "");
        scenario.branch("before", "expected", &later.replace("RETURNING *", ""));
        let history = run_later(&scenario, later);
        let message =
            revert(&scenario, &history, RevertOptions::default()).unwrap_err().to_string();
        assert!(message.contains("row 2: a later statement has saved it"), "{message}");
        let keeps = RevertOptions { keep_columns: true, ..RevertOptions::default() };
        assert_eq!(revert(&scenario, &history, keeps).unwrap(), rows(&scenario, "expected"));
    }
}

#[test]
fn a_value_that_was_set_again_is_kept() {
    for (mistake, later) in EXACT {
        let scenario = RevertScenario::new(START, mistake, "");
        scenario.branch("before", "expected", &later.replace("RETURNING *", ""));
        let result = revert(&scenario, &run_later(&scenario, later), RevertOptions::default());
        assert_eq!(
            result.map_err(|error| error.to_string()),
            Ok(rows(&scenario, "expected")),
            "{later}"
        );
    }
}

#[test]
fn a_statement_with_an_uncertain_effect_is_reported() {
    for (mistake, later) in REPORTED {
        let scenario = RevertScenario::new(START, mistake, "");
        let history = run_later(&scenario, later);
        let (last, result) =
            (history.last().unwrap(), revert(&scenario, &history, RevertOptions::default()));
        let line = format!("entry {}: {}", last.entry, last.sql);
        assert!(
            matches!(&result, Err(RevertError::Hidden(all)) if *all == [line]),
            "{later}: {result:?}"
        );
        revert(
            &scenario,
            &history,
            RevertOptions { skip_statements: true, ..RevertOptions::default() },
        )
        .unwrap();
    }
}

#[test]
fn a_row_that_was_deleted_and_inserted_again_is_reported() {
    for (mistake, row) in [(ZERO, "2, 'bob', 0, 1"), (INSERT, "5, 'ed', 5, 5")] {
        let scenario = RevertScenario::new(START, mistake, "");
        let later = format!("DELETE FROM t WHERE id = {row:.1}; INSERT INTO t VALUES({row})");
        let error =
            revert(&scenario, &run_later(&scenario, &later), RevertOptions::default()).unwrap_err();
        assert!(error.to_string().contains("deleted and inserted again"), "{error}");
    }
}

#[test]
fn a_value_is_not_kept_if_a_trigger_derives_data_from_it() {
    let sum =
        "CREATE TRIGGER s AFTER UPDATE ON t BEGIN UPDATE p SET v = v + 9 * (new.a - old.a); END";
    let scenario = RevertScenario::new(&format!("{START}{sum}"), ZERO, "");
    let result = revert(&scenario, &run_later(&scenario, INTENDED), RevertOptions::default());
    assert!(matches!(result, Err(RevertError::Hidden(_))), "{result:?}");
}

#[test]
fn a_statement_is_replayed_with_its_original_time() {
    let scenario = RevertScenario::new(START, "UPDATE t SET a = '1970-01-02'", "");
    let sql = "UPDATE t SET a = date() WHERE id = 2".to_owned();
    let meant = LoggedStatement { sql, unix_ms: 90_000_000, ..LoggedStatement::default() };
    let result = revert(&scenario, &[meant], RevertOptions::default()).unwrap();
    assert_eq!(result, rows(&scenario, "before").replace("\"bob\",2", "\"bob\",\"1970-01-02\""));
}

#[test]
fn a_hidden_write_after_the_dry_run_invalidates_the_script() {
    for (later, expected) in
        [(INTENDED, false), ("DELETE FROM t WHERE a = 2", false), ("UPDATE t SET b = 0", true)]
    {
        let scenario = RevertScenario::new(START, ZERO, "");
        let mut plan = plan(&scenario, RevertOptions::default());
        assert_eq!(
            read_history(&mut plan, &scenario, &run_later(&scenario, later)),
            expected,
            "{later}"
        );
    }
}
