//! Tests reverts after later writes that set a column in some rows, and add to it or compute it in
//! others.

use rusqlite::Connection;

use super::super::RevertOptions;
use super::hidden::{plan, read_history, run_later};
use super::{RevertScenario, check};

const START: &str = "CREATE TABLE s(id INTEGER PRIMARY KEY, n, m);
    INSERT INTO s VALUES(1, 10, 1), (2, 10, 2), (3, 10, 3);";

const MISTAKE: &str = "UPDATE s SET n = 100";
const ADD: &str = "UPDATE s SET n = n - 1 WHERE id = 2";
const SET: &str = "UPDATE s SET n = 50 WHERE id = 3";
const VALUES: &str = "SELECT group_concat(quote(n)) FROM s";

fn keep() -> RevertOptions {
    RevertOptions { keep_columns: true, ..RevertOptions::default() }
}

fn skip() -> RevertOptions {
    RevertOptions { skip_rows: true, ..RevertOptions::default() }
}

#[test]
fn each_row_gets_what_plain_sqlite_gives_without_the_entry() {
    for (more, expected) in [
        ("SELECT 1", "10,9,50"),
        ("UPDATE s SET n = n + 5", "15,14,55"),
        ("UPDATE s SET n = n + 0.5", "10.5,9.5,50.5"),
        ("UPDATE s SET n = 7 WHERE id = 2", "10,7,50"),
        ("UPDATE s SET n = n * 2 WHERE id = 3", "10,9,100"),
        ("UPDATE s SET n = n - 2 WHERE id = 1 AND n > 0", "8,9,50"),
        ("UPDATE s SET n = n + 50 WHERE id IN (SELECT id FROM o)", "60,59,100"),
        ("INSERT INTO s VALUES(1, 4, 0) ON CONFLICT DO UPDATE SET n = n + excluded.n", "14,9,50"),
        // The replay table does not have the new column, so the other statements are replayed a
        // second time.
        (
            "UPDATE s SET m = 9 WHERE id = 1; UPDATE s SET n = 7 WHERE m = 9;
          ALTER TABLE s ADD c; UPDATE s SET n = n + 1 WHERE c ISNULL",
            "8,10,51",
        ),
    ] {
        let later = format!("{ADD}; {SET}; {more}");
        let plain = RevertScenario::new(START, "", &later);
        let plain = Connection::open(plain.file("live")).unwrap();
        assert_eq!(plain.query_row(VALUES, [], |row| row.get(0)), Ok(expected.to_owned()));
        for options in [keep(), skip()] {
            check([START, MISTAKE, &later], &options, VALUES, expected);
        }
    }
}

#[test]
fn a_value_that_was_set_outside_the_rows_of_the_entry_is_no_conflict() {
    let scenario = [START, "UPDATE s SET n = 100 WHERE id < 3", &format!("{ADD}; {SET}")];
    check(scenario, &RevertOptions::default(), VALUES, "10,9,50");
}

#[test]
fn a_value_computed_from_the_mistake_is_kept_only_with_keep_computed() {
    let computed = "s, row 2: it has been changed again in \"n\"; a later statement has read";
    let unknown = "s, row 2: it has been changed again in \"n\"; a later statement may have";
    let copy = "CREATE TRIGGER t AFTER UPDATE ON s BEGIN
        UPDATE s SET m = new.n WHERE id = new.id; END";
    let (both, null) = ("UPDATE s SET n = 100, m = 7", "UPDATE s SET n = NULL");
    for (trigger, mistake, later, expected_error, kept) in [
        ("", MISTAKE, "UPDATE s SET n = n * 2 WHERE id = 2", computed, "10,200,50"),
        ("", MISTAKE, "UPDATE s SET n = n - 20 WHERE id = 2 AND n > 20", computed, "10,80,50"),
        ("", both, "UPDATE s SET n = m WHERE id = 2", computed, "10,7,50"),
        ("", MISTAKE, &format!("{ADD}; REPLACE INTO s VALUES(4, 4, 4)"), unknown, "10,99,50,4"),
        (copy, MISTAKE, ADD, unknown, "10,99,50"),
        ("", null, ADD, "s, row 2: in \"n\", the entry left NULL", "10,10,50"),
    ] {
        let scenario = [&format!("{START}{trigger}"), mistake, &format!("{later}; {SET}")];
        for options in [keep(), skip()] {
            let options = RevertOptions { same_rows: true, ..options };
            check(scenario, &options, VALUES, expected_error);
            check(scenario, &RevertOptions { keep_computed: true, ..options }, VALUES, kept);
        }
    }
}

#[test]
fn a_write_after_the_dry_run_invalidates_the_script_if_it_changes_an_origin() {
    let both = format!("{ADD}; {SET}");
    for (first, then, expected) in [
        (both.as_str(), "UPDATE s SET n = n - 1", true),
        (&both, "UPDATE s SET n = 7 WHERE id = 2", false),
        (SET, "UPDATE s SET n = 7 WHERE id = 2", true),
        (SET, ADD, false),
    ] {
        let scenario = RevertScenario::new(START, MISTAKE, "");
        let (mut history, mut plan) = (run_later(&scenario, first), plan(&scenario, keep()));
        read_history(&mut plan, &scenario, &history);
        scenario.branch("live", "copy", "");
        plan.dry_run(&scenario.file("copy"), &scenario.file("script")).unwrap();
        history.extend(run_later(&scenario, then));
        assert_eq!(read_history(&mut plan, &scenario, &history), expected, "{first}; {then}");
    }
}
