//! Tests that the Query and Schema views report what has really happened, and save what they show.

use serde_json::json;

use crate::console::browser::{Browser, scenario};
use crate::console::configured;
use crate::console::rows::{NUMBERS, browse, filter};
use crate::support::server::{Options, Server};

#[test]
#[ignore = "needs chromedriver"]
fn the_views_show_and_save_what_the_node_has_done() {
    scenario(|| {
        let server = configured(Options::default().login("root", "root"), "-auth", |_| {
            json!([
                {"username": "root", "password": "root", "perms": ["all"]},
                {"username": "writer", "password": "writer", "perms": ["ui", "execute"]},
                {"username": "*", "perms": ["ready"]},
            ])
        });
        let url = |user: &str| format!("http://{user}:{user}@{}/console/#query", server.http());
        let Some(browser) = Browser::open(&url("writer")) else { return };
        browser.run("PRAGMA foreign_keys=ON");
        browser.await_text("Statement 1 of 1 is refused");
        browser.await_text("-u ADMIN settings set fk true");
        assert_eq!(server.value("PRAGMA foreign_keys"), 0);

        browser.visit(&url("root"));
        rows_that_the_text_deletes_are_saved(&browser, &server);
        a_guarded_file_has_an_exact_twin(&browser);
        a_failure_names_its_statement_and_what_it_kept(&browser, &server);
        dates_are_filtered_as_dates(&browser, &server);
        a_composite_key_is_one_rule(&browser, &server);
    });
}

fn rows_that_the_text_deletes_are_saved(browser: &Browser, server: &Server) {
    let rows = format!("{NUMBERS} SELECT i AS id, 'line ' || i AS text FROM n LIMIT 12001");
    server.execute(&[&format!("CREATE TABLE logs AS {rows}")]);
    browser.run("SELECT * FROM logs WHERE id <= 12000; DELETE FROM logs WHERE id <= 12000");
    browser.await_text("12,000 rows changed");
    browser.press("Download CSV");
    let lines: Vec<String> = (1..=12_000).map(|id| format!("{id},line {id}\n")).collect();
    assert!(browser.take_download("result.csv") == format!("id,text\n{}", lines.concat()));
    assert!(!browser.has_text("apostrophe"));
}

fn a_guarded_file_has_an_exact_twin(browser: &Browser) {
    // The page has all rows of the first result, and must read the second one again.
    for rows in [1, 10_001] {
        let values = "'+49 30 1234' a, '''=1' b, 'x;=1' c, -1 d";
        browser.run(&format!("{NUMBERS} SELECT {values} FROM n LIMIT {rows}"));
        browser.await_text(if rows == 1 { "1 row in" } else { "The first 10,000 rows" });
        browser.press("Download CSV");
        browser.await_text(if rows == 1 { "2 added apostrophes" } else { "20,002 added" });
        let file = |line: &str| format!("a,b,c,d\n{}", line.repeat(rows));
        assert!(browser.take_download("result.csv") == file("'+49 30 1234,'=1,x;'=1,-1\n"));
        browser.press("Download exact CSV");
        assert!(browser.take_download("result-exact.csv") == file("+49 30 1234,'=1,x;=1,-1\n"));
    }
    browser.run(&format!("SELECT '{}\u{1f469}\u{200d}\u{1f680}' AS a", "x".repeat(47)));
    browser.await_text(&format!("{}\u{2026}", "x".repeat(47)));
    browser.await_text("50 characters");
}

fn a_failure_names_its_statement_and_what_it_kept(browser: &Browser, server: &Server) {
    server.execute(&[
        "CREATE TABLE u (a UNIQUE)",
        "CREATE TABLE late (a REFERENCES u (a) DEFERRABLE INITIALLY DEFERRED)",
    ]);
    for (text, words) in [
        ("INSERT OR FAIL INTO u VALUES (1), (2), (1), (3)", "its changes to 2 rows are kept"),
        ("BEGIN; INSERT OR FAIL INTO u VALUES (4), (1); COMMIT", "rolled back at statement 2"),
        ("DELETE FROM u; PRAGMA journal_mode=off; SELECT 1", "Statement 2 of 3 is refused"),
        ("DELETE FROM u; PRAGMA recursive_triggers=1", "Statement 2 of 2 is refused"),
        ("PRAGMA foreign_keys=ON; INSERT INTO late VALUES (9); SELECT 1", "the commit failed"),
    ] {
        browser.run(text);
        browser.await_text(words);
        assert_eq!(server.value("SELECT group_concat(a) FROM u"), "1,2", "{text}");
    }
    assert_eq!(server.value("SELECT count(*) FROM late"), 0);
}

fn dates_are_filtered_as_dates(browser: &Browser, server: &Server) {
    server.execute(&[
        "CREATE TABLE events (id INTEGER PRIMARY KEY, at DATETIME, loose, price REAL)",
        "INSERT INTO events VALUES (1, '2019-05-01 10:00:00', '2019-05-01', 'n/a'),
            (2, '2025-03-01T08:30:00Z', '2025-03-01', 7), (3, unixepoch('2019-01-01'), 3000, 3),
            (4, unixepoch('2026-01-01') * 1000, 'soon', NULL), (5, '2025-03-01', 5, 10)",
    ]);
    browse(browser, server, "events");
    for (column, test, value, ids) in [
        ("at", ">=", "2025", &["2", "4", "5"][..]),
        ("at", "<", "2025", &["1", "3"]),
        ("at", ">", "2025", &["4"]),
        ("at", "=", "2025-03", &["2", "5"]),
        ("at", "!=", "2019", &["2", "4", "5"]),
        ("at", ">=", "2025-03-01 00:00", &["2", "4", "5"]),
        ("at", "<", "2025-03-01 09:00", &["1", "2", "3", "5"]),
        ("loose", ">=", "2025", &["2", "3"]),
        ("price", ">", "5", &["2", "5"]),
    ] {
        assert_eq!(json!(filter(browser, column, test, value)), json!(ids), "{test} {value}");
    }
}

fn a_composite_key_is_one_rule(browser: &Browser, server: &Server) {
    server.execute(&[
        "CREATE TABLE pair (a, b, PRIMARY KEY (a, b))",
        "CREATE TABLE part (x, y, FOREIGN KEY (y, x) REFERENCES pair (a, b) ON DELETE CASCADE)",
    ]);
    browser.press("Refresh");
    browser.press("part");
    browser.await_text("references pair (a, b)");
    let rules = "return document.body.innerText.match(/references pair/g).length";
    assert_eq!(browser.script(rules, &[]), 1);
    browser.press("part");
    browser.press("events");
    browser.press("pair");
    browser.press("Drop table");
    browser.await_text("No row of part is changed, so any that refers to pair is left without");
}
