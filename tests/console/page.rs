//! Tests that operate the console's page in a browser, as a user would.

use serde_json::json;

use crate::console::browser::{Browser, ENTER, scenario};
use crate::console::{after_an_accident, replica_of, with_users};
use crate::support::server::{Options, Server};

const MARKUP: &str = "<img src=x onerror=alert(1)>";
const ENDLESS: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)";

#[test]
#[ignore = "needs chromedriver"]
fn data_is_shown_as_text_and_is_exact_or_visibly_truncated() {
    scenario(|| {
        let mut server = Server::fresh();
        let Some(browser) = Browser::open(&format!("http://{}/", server.http())) else { return };
        browser.await_text("Backups: the cluster takes no");
        browser.view("Timeline");
        browser.await_text("No changes yet");
        browser.view("Query");
        browser.run(&format!(
            "CREATE TABLE \"{MARKUP}\" AS {ENDLESS} SELECT '<b>' || i FROM n LIMIT 1e6"
        ));
        browser.await_text("Done");
        browser.run("SELECT ~(1 << 63), CAST('a' AS BLOB), null, zeroblob(60000); SELECT nope");
        for text in ["9223372036854775807", "x'61'", "NULL", "no such column: nope"] {
            browser.await_text(text);
        }
        browser.press("60,000 bytes");
        browser.await_text("This is only the start");
        browser.press("Close");
        browser.run(&format!("{ENDLESS} SELECT i FROM n"));
        browser.await_text("The first 10,000 rows");
        browser.press("Next");
        browser.await_text("Rows 101 to 200");

        browser.view("Schema");
        browser.await_text("1,000,000 rows");
        browser.press(MARKUP);
        browser.press("Browse rows");
        browser.await_text("<b>100");
        assert_eq!(
            browser.script("return document.querySelectorAll('main img, td b').length", &[]),
            0
        );
        browser.press("Drop table");
        browser.press("Drop");
        browser.await_text("The database is empty");
        chunks_may_end_anywhere(&browser);
        semicolons_end_only_statements(&server);

        browser.view("Query");
        browser.type_into("[type=checkbox]", "", " ");
        browser.run("CREATE TABLE t (a); SELECT nope");
        browser.await_text("rolled back at statement 2");
        browser.run(&format!("CREATE TABLE t AS {ENDLESS} SELECT max(i) FROM n"));
        await_write(&browser, &server);
        server.kill9();
        browser.await_text("The outcome is unknown");
        browser.run("SELECT 1");
        browser.await_text("The request failed");
        browser.view("Backup");
        browser.press("Download");
        browser.await_text("No backup was made");
        browser.view("Status");
        browser.await_text("The status is not current");
    });
}

#[test]
#[ignore = "needs chromedriver"]
fn a_runaway_write_ends_by_stop_or_from_the_list() {
    scenario(|| {
        let server = Server::fresh();
        let url = format!("http://{}/console/#query", server.http());
        let Some(browser) = Browser::open(&url) else { return };
        let runaway = format!("CREATE TABLE t AS {ENDLESS} SELECT max(i) FROM n");
        browser.run(&runaway);
        await_write(&browser, &server);
        browser.type_into("button", "Stop", ENTER);
        browser.await_text("Nothing was written");
        browser.run(&runaway);
        browser.view("Running");
        browser.await_text("blocks writes");
        let place =
            "const { x, y } = document.querySelector('main .danger').getBoundingClientRect();
            return {x: x + 9, y: y + 9, button: 'left', clickCount: 1}";
        let mut event = browser.script(place, &[]);
        // New lists arrive between the press and the release.
        let refresh = "document.querySelector('main button').click();
            for (const _ of [1, 2, 3]) await (await fetch('../ps')).json()";
        for kind in ["mousePressed", "mouseReleased"] {
            browser.script(refresh, &[]);
            event["type"] = json!(kind);
            browser.dispatch("Input.dispatchMouseEvent", &event);
        }
        browser.press("Kill it");
        browser.await_text("Nothing is running");
        server.execute(&["CREATE TABLE t (a)"]);
    });
}

fn chunks_may_end_anywhere(browser: &Browser) {
    let script = "const { Parser } = await import('/console/answer.js');
        const { toJson } = await import('/console/results.js');
        const parser = new Parser();
        for (const letter of arguments[0]) parser.push(letter);
        const { columns, values } = parser.answer.results[0];
        return [parser.isComplete, toJson(columns, values)]";
    let answer = r#"{"results":[{"columns":["a","a","b","c","d"],
        "values":[[-9007199254740993,"\u003c\"],",[0,255],null,{"$text":"Yf8="}]],"time":1e-7}]}"#;
    let text =
        r#"[{"a": -9007199254740993, "a:2": "<\"],", "b": "x'00ff'", "c": null, "d": "a?"}]"#;
    let text = text.replace('?', "\u{fffd}");
    assert_eq!(browser.script(script, &[answer]), json!([true, format!("{text}\n")]), "copies");
}

fn semicolons_end_only_statements(server: &Server) {
    let statements = [
        ("SELECT 'a'';', \"b;\", [c;] /* ; */", "read"),
        ("CREATE TRIGGER t AFTER INSERT ON a BEGIN SELECT CASE 1 WHEN 1 THEN 2 END; END", "other"),
        ("-- ;\nwith a as (select 1) delete from b", "change"),
        ("WITH a AS (SELECT replace('delete', 1, 2)) SELECT 1", "read"),
    ];
    let text = statements.map(|(sql, _)| sql).join(";\n") + ";; -- the end";
    let plan = server.request("POST", "/console/plan", &[], text.as_bytes()).json();
    let expected = statements.map(|(sql, kind)| json!({"sql": sql, "kind": kind}));
    assert_eq!(plan["statements"], json!(expected), "{text}");
}

/// Waits until the node runs a write, which the page sends only after it has the plan.
fn await_write(browser: &Browser, server: &Server) {
    let is_running = || server.get("/ps").json()["work"][0]["blocks_writes"] == true;
    browser.until("the write runs", || is_running().then_some(()));
}

#[test]
#[ignore = "needs chromedriver"]
fn an_admin_restores_a_download_and_a_reader_is_never_refused() {
    scenario(|| {
        let server = with_users(&["ready"]);
        server.execute(&["CREATE TABLE t (a)", "INSERT INTO t VALUES (1)"]);
        let open =
            |user: &str| Browser::open(&format!("http://{user}:{user}@{}/console/", server.http()));
        let Some(browser) = open("root") else { return };
        browser.view("Users");
        browser.await_text("reader");
        browser.view("Backup");
        browser.press("Download");
        let file = browser.until("the download is complete", || {
            let mut files =
                std::fs::read_dir(browser.downloads()).ok()?.flatten().map(|entry| entry.path());
            files.find(|path| {
                path.extension() == Some("db".as_ref())
                    && path.metadata().is_ok_and(|metadata| metadata.len() > 0)
            })
        });
        server.execute(&["INSERT INTO t VALUES (2), (3)"]);
        browser.view("Restore");
        browser.type_into("input", "", file.to_str().unwrap());
        browser.press("Dry run");
        browser.await_text("\u{2212}2 rows");
        browser.press("Restore");
        browser.press("Cancel");
        browser.press("Restore");
        assert_eq!(server.value("SELECT count(*) FROM t"), 3);
        browser.press("Replace the data");
        browser.await_text("Restored quorlite-");
        assert_eq!(server.value("SELECT count(*) FROM t"), 1);
        drop(browser);

        let browser = open("reader").unwrap();
        browser.run("DELETE FROM t");
        browser.await_text("needs the permission execute");
        browser.view("Schema");
        browser.await_text("1 row");
        assert_eq!(
            browser.script("return document.querySelector('nav').textContent", &[]),
            "QuerySchemaRunning"
        );
        let called = "const all = performance.getEntriesByType('resource');
        return [...new Set(all.map((it) => new URL(it.name).pathname))]
            .filter((path) => !path.startsWith('/console/'))";
        assert_eq!(browser.script(called, &[]), json!(["/db/query"]));
    });
}

#[test]
#[ignore = "needs chromedriver"]
fn a_user_who_signs_out_leaves_no_password_and_no_text() {
    scenario(|| {
        let server = with_users(&["ready", "ui"]);
        let url = format!("http://root:root@{}/console/sign-in", server.http());
        let Some(browser) = Browser::open(&url) else { return };
        browser.visit(&format!("http://{}/console/#query", server.http()));
        browser.run("SELECT 'secret'");
        browser.await_text("1 row");
        browser.type_into("header button", "Sign out", ENTER);
        browser.await_text("You are signed out");
        browser.press("Sign in");
        browser.await_text("You may not use this view");
        let left = "return [(await (await fetch('session')).json()).user,
            JSON.stringify([localStorage, sessionStorage]).includes('secret')]";
        assert_eq!(browser.script(left, &[]), json!([null, false]));
    });
}

#[test]
#[ignore = "needs chromedriver"]
fn a_password_in_the_address_does_not_undo_signing_out() {
    scenario(|| {
        let server = with_users(&["ready"]);
        let url = format!("http://root:root@{}/console/#query", server.http());
        let Some(browser) = Browser::open(&url) else { return };
        browser.await_text("Run");
        browser.view("Schema");
        browser.type_into("header button", "Sign out", ENTER);
        browser.await_text("You are signed out");
        browser.reload();
        assert_eq!(browser.script("return document.querySelector('nav')", &[]), json!(null));
    });
}

#[test]
#[ignore = "needs chromedriver"]
fn the_timeline_on_a_follower_restores_deleted_rows() {
    scenario(|| {
        let (leader, entry) = after_an_accident(Options::default());
        let follower = replica_of(&leader);
        let url = format!("http://{}/console/#timeline", follower.http());
        let Some(browser) = Browser::open(&url) else { return };
        browser.type_into("input", "Search", &format!("delete{ENTER}"));
        browser.press(&format!("Data before entry {entry}"));
        browser.await_text("+2 rows");
        browser.view("Query");
        browser.view("Timeline");
        browser.await_text("+2 rows");
        browser.script("history.back()", &[]);
        browser.await_text("Data then");
        browser.script("document.querySelector('[required]').value = '2001-01-01T00:00'", &[]);
        browser.press("Data then");
        browser.press("Data after entry");
        browser.await_text("0 tables");
        browser.press("All changes");
        browser.press(&format!("Data before entry {entry}"));
        browser.press("Run");
        browser.await_text("declan");
        browser.press("Go back to this point");
        browser.press("Replace the data");
        browser.await_text("The database is back");
        assert_eq!(leader.value("SELECT count(*) FROM customers"), 2);
        browser.press("Undo the last restore");
        browser.await_text("A second undo");
        browser.press("Undo");
        browser.await_text("The previous database is back");
        assert_eq!(leader.value("SELECT count(*) FROM customers"), 0);
    });
}

#[test]
#[ignore = "needs chromedriver"]
fn the_timeline_reverts_an_entry() {
    scenario(|| {
        let (server, entry) = after_an_accident(Options::default());
        server.execute(&["INSERT INTO customers VALUES ('ann')"]);
        let url = format!("http://{}/console/#timeline", server.http());
        let Some(browser) = Browser::open(&url) else { return };
        browser.press(&format!("Revert entry {entry}"));
        browser.press("Revert this entry");
        browser.press("Revert now");
        browser.await_text("is reverted");
        assert_eq!(server.value("SELECT count(*) FROM customers"), 3);
        browser.press("All changes");
        browser.press(&format!("Revert entry {entry}"));
        browser.await_text("has already reverted it");
    });
}

#[test]
#[ignore = "needs chromedriver"]
fn time_travel_and_revert_work_by_default_on_a_narrow_screen() {
    scenario(|| {
        let (server, table) = (Server::fresh(), "customers_of_the_northern_region");
        server.execute(&[
            &format!("CREATE TABLE {table} (id INTEGER PRIMARY KEY, name)"),
            &format!("INSERT INTO {table} VALUES (1, 'fiona'), (2, 'declan')"),
        ]);
        let mistake = json!([format!("DELETE FROM {table} WHERE id > 1")]);
        let entry = server.post("/db/execute?raft_index", &mistake).json()["raft_index"].take();
        server.execute(&[&format!("INSERT INTO {table} (name) VALUES ('ann')")]);
        let names = || server.value(&format!("SELECT group_concat(name) FROM {table}"));
        let url = format!("http://{}/console/#timeline", server.http());
        let Some(browser) = Browser::open(&url) else { return };
        browser.press(&format!("Revert entry {entry}"));
        browser.press("Preview with new ids");
        browser.await_text("2 becomes 3");
        let is_shown = "const frame = document.querySelector('[aria-label=Changes]');
            return frame.scrollWidth <= frame.clientWidth";
        assert_eq!(browser.script(is_shown, &[]), true, "all columns are on the screen");
        browser.press("Revert this entry");
        browser.press("Revert now");
        browser.await_text("is reverted");
        assert_eq!(names(), "fiona,declan,ann");
        browser.press("All changes");
        browser.press(&format!("Data before entry {entry}"));
        browser.press("Run");
        browser.await_text("declan");
        browser.press("Go back to this point");
        browser.press("Replace the data");
        browser.await_text("The database is back");
        assert_eq!(names(), "fiona,declan");
    });
}

#[test]
#[ignore = "needs chromedriver"]
fn a_revert_shows_the_later_statement_that_may_depend_on_it() {
    scenario(|| {
        let (server, entry) = after_an_accident(Options::default());
        server.execute(&["DELETE FROM customers WHERE rowid = 1"]);
        let url = format!("http://{}/console/#timeline", server.http());
        let Some(browser) = Browser::open(&url) else { return };
        browser.await_text("changed nothing");
        browser.press(&format!("Revert entry {entry}"));
        browser.await_text("These later statements may depend on the entry");
        browser.press("Revert conflict-free rows");
        browser.press("Revert now");
        browser.await_text("is reverted");
        assert_eq!(server.value("SELECT count(*) FROM customers"), 2);
    });
}

#[test]
#[ignore = "needs chromedriver"]
fn a_refused_revert_offers_the_options_that_resolve_its_conflicts() {
    scenario(|| {
        let server = Server::fresh();
        server.execute(&[
            "CREATE TABLE stock (id INTEGER PRIMARY KEY, n)",
            "INSERT INTO stock VALUES (1, 10), (2, 20)",
        ]);
        let mistake = json!(["UPDATE stock SET n = 100"]);
        let entry = server.post("/db/execute?raft_index", &mistake).json()["raft_index"].take();
        server.execute(&["UPDATE stock SET n = 50 WHERE id = 2"]);
        let url = format!("http://{}/console/#timeline", server.http());
        let Some(browser) = Browser::open(&url) else { return };
        browser.press(&format!("Revert entry {entry}"));
        browser.await_text("Preview with later values");
        browser.press("Preview with old values");
        browser.press("Revert this entry");
        browser.await_text("they are overwritten");
        browser.press("Revert now");
        browser.await_text("is reverted");
        assert_eq!(server.value("SELECT group_concat(n) FROM stock"), "10,20");
    });
}

#[test]
#[ignore = "needs chromedriver"]
fn no_data_is_lost_without_a_warning() {
    scenario(|| {
        let server = Options::default().flags(&["-fk"]).start();
        server.execute(&[
            "CREATE TABLE pa (a PRIMARY KEY); INSERT INTO pa VALUES (1)",
            "CREATE TABLE ch (a UNIQUE REFERENCES PA ON DELETE CASCADE); INSERT INTO ch VALUES (1)",
            "CREATE TABLE grand (a REFERENCES ch (a) ON DELETE SET NULL)",
            "CREATE TABLE g_content (a); CREATE VIRTUAL TABLE g USING fts5(a, content='')",
        ]);
        let url = format!("http://{}/console/#query", server.http());
        let Some(browser) = Browser::open(&url) else { return };
        for (text, words) in [
            ("BEGIN; DELETE FROM ch; typo; DROP TABLE ch; COMMIT", "1 to 2 were rolled back"),
            ("BEGIN; DELETE FROM ch; SELECT 1", "Add COMMIT"),
            ("BEGIN SELECT 1; DELETE FROM ch; COMMIT", "none is open"),
            ("SAVEPOINT a; DELETE FROM ch", "Add COMMIT"),
            ("SAVEPOINT a; typo; DELETE FROM ch; RELEASE a", "rolled back at statement 2"),
            ("BEGIN; DELETE FROM ch; ROLLBACK", "then rolled back"),
            (
                "PRAGMA foreign_keys=OFF; BEGIN; PRAGMA foreign_keys=ON; DELETE FROM pa; COMMIT; \
                 INSERT INTO pa VALUES (1) RETURNING 'put' || ' back'",
                "put back",
            ),
            ("PRAGMA foreign_keys=OFF; BEGIN TRANSACTION; DELETE FROM pa; END", "this text only"),
            ("INSERT INTO ch VALUES (7)", "FOREIGN KEY constraint failed"),
            ("-- nothing", "has no statement"),
        ] {
            browser.run(text);
            browser.await_text(words);
            assert_eq!(server.value("SELECT count(*) FROM ch"), 1, "{text}");
        }
        assert_eq!(server.value("SELECT count(*) FROM pa"), 0);
        let select = "const field = document.querySelector('textarea');
            field.value = 'SELECT 1; DELETE FROM ch'; field.setSelectionRange(0, 8)";
        browser.script(select, &[]);
        browser.press("Run");
        browser.await_text("Only the selected text");
        assert_eq!(server.value("SELECT count(*) FROM ch"), 1);

        browser.view("Schema");
        browser.press("pa");
        browser.press("Drop table");
        browser
            .await_text("No row of ch is changed. If any of them refers to pa, the node refuses");
        browser.press("Cancel");
        browser.view("Restore");
        for (name, content, words) in [
            ("same.sql", server.get("/db/backup?fmt=sql").body, "removes the tables"),
            ("same.gz", server.get("/db/backup?compress").body, "A SQLite file replaces"),
        ] {
            let file = server.temp_dir().join(name);
            std::fs::write(&file, content).unwrap();
            browser.type_into("input", "", file.to_str().unwrap());
            browser.await_text(name);
            browser.press("Dry run");
            browser.await_text("What a restore changes");
            browser.await_text(words);
            assert_eq!(browser.script("return /added/.test(document.body.innerText)", &[]), false);
        }
        browser.press("Restore");
        browser.await_text("You can undo that");
    });
}
