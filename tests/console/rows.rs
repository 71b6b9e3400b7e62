//! Tests browsing tables in the web console, and saving rows as CSV files.

use serde_json::{Value, json};

use crate::console::browser::{Browser, ENTER, scenario};
use crate::support::server::{Options, Server};

pub(super) const NUMBERS: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)";

/// Opens the rows of one table in a new page.
pub(super) fn browse(browser: &Browser, server: &Server, name: &str) {
    browser.visit("about:blank");
    browser.visit(&format!("http://{}/console/#schema", server.http()));
    browser.press(name);
    browser.press("Browse rows");
    browser.await_text("Rows 1 to");
}

/// Waits for a page of rows, and returns its first column.
fn first_column(browser: &Browser) -> Vec<Value> {
    let read = "const rows = document.querySelector('.values')?.tBodies[0].rows;
        return rows && [...rows].map((row) => row.cells[0].textContent)";
    browser.until("a page is there", || browser.script(read, &[]).as_array().cloned())
}

pub(super) fn filter(browser: &Browser, column: &str, test: &str, value: &str) -> Vec<Value> {
    let choose = "const form = document.querySelector('form');
        for (const at of [0, 1, 2]) form[at].value = arguments[at];
        form.onchange()";
    browser.script(choose, &[column, test, value]);
    browser.press("Filter");
    first_column(browser)
}

#[test]
fn only_an_exact_csv_keeps_a_real_apart_from_an_integer() {
    let server = Server::fresh();
    let csv = |more: &str| {
        server.post(&format!("/db/query?format=csv{more}"), &json!(["SELECT 2.0 a, 2 b"])).text()
    };
    assert_eq!([csv(""), csv("&exact")], ["a,b\n2,2\n", "a,b\n2.0,2\n"]);
}

#[test]
fn text_can_be_kept_from_running_in_a_spreadsheet() {
    let server = Server::fresh();
    let select = json!(["SELECT '=1,2' [@a], '-1' b, -1 c, 'a=' d, x'f800' e"]);
    let csv = |more: &str| server.post(&format!("/db/query?format=csv{more}"), &select).text();
    assert_eq!(csv(""), "@a,b,c,d,e\n\"=1,2\",-1,-1,a=,+AA=\n");
    assert_eq!(csv("&no_formulas"), "'@a,b,c,d,e\n\"'=1,2\",'-1,-1,a=,'+AA=\n");
    let inner = json!(["SELECT 'a;=1' a, 'b\t@2' b"]);
    let inner = server.post("/db/query?format=csv&no_formulas", &inner).text();
    assert_eq!(inner, "a,b\na;'=1,b\t'@2\n");
}

#[test]
#[ignore = "needs chromedriver"]
fn sorted_pages_have_each_row_once() {
    scenario(|| {
        let server = Server::fresh();
        let rows = format!("{NUMBERS} SELECT i AS id, i % 2 AS odd FROM n LIMIT 250");
        server.execute(&[
            &format!("CREATE TABLE \"x'00'\" AS SELECT *, 0 AS rowid FROM ({rows})"),
            "CREATE TABLE keyed (id, odd, PRIMARY KEY (odd, id)) WITHOUT ROWID",
            &format!("INSERT INTO keyed {rows}"),
            "CREATE VIEW \"a \"\"view\"\"?\" AS SELECT * FROM keyed ORDER BY random()",
            "CREATE VIRTUAL TABLE words USING fts5(id, odd)",
            "INSERT INTO words SELECT * FROM keyed",
        ]);
        let Some(browser) = Browser::open("about:blank") else { return };
        let mut wanted: Vec<u32> = (1..=250).collect();
        wanted.sort_by_key(|id| std::cmp::Reverse((id % 2, *id)));
        let wanted: Vec<String> = wanted.iter().map(u32::to_string).collect();
        for name in ["x'00'", "keyed", "a \"view\"?", "words"] {
            browse(&browser, &server, name);
            for arrow in ["ascending", "descending"] {
                browser.press("odd");
                browser.type_into(&format!("[aria-sort={arrow}] button"), "odd", "");
            }
            let mut ids = first_column(&browser);
            for range in ["Rows 101 to 200", "Rows 201 to 250, the last"] {
                browser.press("Next");
                browser.await_text(range);
                ids.extend(first_column(&browser));
            }
            assert_eq!(json!(ids), json!(wanted), "{name}");
            browser.press("Previous");
            browser.await_text("Rows 101 to 200");
        }
    });
}

#[test]
#[ignore = "needs chromedriver"]
fn a_filter_finds_each_kind_of_value_and_is_never_sql() {
    scenario(|| {
        let server = Server::fresh();
        server.execute(&[
            "CREATE TABLE t (id INTEGER PRIMARY KEY, \"a\"\"?\", code TEXT NOT NULL DEFAULT 'none',
                twice AS (id * 2))",
            "INSERT INTO t VALUES (1, 9223372036854775807, '7'), (2, 9223372036854775806, '007'),
                (3, x'00ff', 'x''00ff'''), (4, NULL, '100%'), (5, ''' OR 1 --', 'Fiona')",
        ]);
        let Some(browser) = Browser::open("about:blank") else { return };
        browse(&browser, &server, "t");
        for text in ["primary key", "not null", "default 'none'", "generated"] {
            browser.await_text(text);
        }
        let odd = "a\"?";
        for (column, test, value, ids) in [
            (odd, "=", "9223372036854775807", &["1"][..]),
            (odd, "<", "9223372036854775807", &["2"]),
            (odd, "=", "x'00FF'", &["3"]),
            (odd, "=", "' OR 1 --", &["5"]),
            (odd, "!=", "x'00ff'", &["1", "2", "4", "5"]),
            (odd, "is NULL", "", &["4"]),
            ("code", "=", "007", &["2"]),
            ("code", "=", "x'00ff'", &["3"]),
            ("code", "=", "", &[]),
            ("Any column", "contains", "%", &["4"]),
            ("Any column", "contains", "FIO", &["5"]),
            ("twice", ">=", "8", &["4", "5"]),
        ] {
            assert_eq!(json!(filter(&browser, column, test, value)), json!(ids), "{test} {value}");
        }
        browser.press("Download CSV");
        let csv = "id,\"a\"\"?\",code,twice\n4,,100%,8\n5,' OR 1 --,Fiona,10\n";
        assert_eq!(browser.take_download("t.csv"), csv);
    });
}

#[test]
#[ignore = "needs chromedriver"]
fn a_download_is_complete_or_absent_and_repeats_no_write() {
    scenario(|| {
        let leader = Server::fresh();
        leader.execute(&["CREATE TABLE t (a)"]);
        let join = leader.raft().to_string();
        let replica =
            Options::default().flags(&["-join", &join, "-raft-non-voter", "-node-id=r"]).start();
        let url = format!("http://{}/console/#query", replica.http());
        let Some(browser) = Browser::open(&url) else { return };
        let values = "~(1 << 63) AS a, x'00ff' AS b, NULL AS c, '' AS d, 'x,\"y' AS e, \
            2.0 AS f, -1e20 AS g, 1e300 AS h, 1e999 AS i, '\\N' AS [j|k], '=1+1' AS [@l]";
        browser.run(&format!("INSERT INTO t VALUES (1) RETURNING {values}"));
        browser.press("Download CSV");
        let from_page = browser.take_download("result.csv");
        assert!(from_page.contains(",2.0,"), "{from_page}");
        assert!(from_page.contains(",'@l\n") && from_page.ends_with(",'=1+1\n"), "{from_page}");
        leader.execute(&[&format!("CREATE TABLE kinds AS SELECT {values}")]);
        browse(&browser, &leader, "kinds");
        browser.press("Download CSV");
        assert_eq!(browser.take_download("kinds.csv"), from_page);
        browser.visit(&url);

        browser.run(&format!("INSERT INTO t {NUMBERS} SELECT i FROM n LIMIT 20000 RETURNING a"));
        browser.press("Download CSV");
        assert_eq!(browser.take_download("result.csv").lines().count(), 1 + 20_000);
        browser.run("PRAGMA case_sensitive_like=1; SELECT a FROM t WHERE 'a' NOT LIKE 'A'");
        browser.press("Download CSV");
        assert_eq!(browser.take_download("result.csv").lines().count(), 1 + 20_001);
        assert_eq!(leader.value("SELECT count(*) FROM t"), 20_001);

        browser.run(&format!("{NUMBERS} SELECT iif(i < 90000, i, json('no' || i)) FROM n"));
        browser.press("Download CSV");
        browser.await_text("No file was saved");
        browser.run(&format!("{NUMBERS} SELECT i FROM n"));
        browser.press("Download CSV");
        browser.type_into("button", "Stop", ENTER);
        browser.await_text("You stopped the request");
        assert_eq!(std::fs::read_dir(browser.downloads()).unwrap().count(), 0);
    });
}

#[test]
#[ignore = "needs chromedriver"]
fn a_filter_ignores_case_in_any_alphabet() {
    scenario(|| {
        let server = Server::fresh();
        let names = ["\u{c9}mile", "\u{418}\u{432}\u{430}\u{43d}", "\u{3bf}\u{3c2}", "\u{e9}[*]"];
        server.execute(&["CREATE TABLE t (name)"]);
        for name in names {
            server.execute(&[&format!("INSERT INTO t VALUES ('{name}')")]);
        }
        let Some(browser) = Browser::open("about:blank") else { return };
        browse(&browser, &server, "t");
        for name in names {
            for value in [name.to_lowercase(), name.to_uppercase()] {
                assert_eq!(filter(&browser, "Any column", "contains", &value), [name], "{value}");
            }
        }
        assert!(filter(&browser, "name", "contains", "\u{e9}?").is_empty());
    });
}

#[test]
#[ignore = "needs chromedriver"]
fn the_schema_shows_foreign_keys_and_whether_they_are_enforced() {
    scenario(|| {
        let server = Server::fresh();
        server.execute(&[
            "CREATE TABLE parent (id INTEGER PRIMARY KEY)",
            "CREATE TABLE child (a REFERENCES parent (id) ON DELETE CASCADE)",
        ]);
        let url = format!("http://{}/console/#schema", server.http());
        let Some(browser) = Browser::open(&url) else { return };
        browser.await_text("Foreign keys are not enforced");
        browser.press("child");
        browser.await_text("references parent (id)");
        browser.await_text("on delete cascade");
        assert_eq!(server.post("/settings", &json!({"name": "fk", "value": "true"})).status(), 200);
        browser.press("Refresh");
        browser.await_text("Foreign keys are enforced");
    });
}
