//! Tests that the console restores what it shows: the ends of periods, typed times, and the
//! recovery of a lost cluster on a new node.

use std::fs;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::backups::bucket::{BUCKET, Bucket, ID, SECRET};
use crate::client::program::RunOutput;
use crate::console::WAIT_MAX;
use crate::console::browser::{Browser, scenario};
use crate::console::restores::{
    COUNT, add_row_and_back_up, choose_file, confirm_restore, downloaded, downloaded_rows,
    key_pair, node, open, post, url_of,
};
use crate::promises::terminal::{enter, output, shell};
use crate::support::eventually;
use crate::support::server::{Server, basic};

fn timeline(server: &Server) -> Value {
    server.get("/backups").json()["targets"][0]["histories"][0].take()
}

/// Adds a row in a log file of its own, and returns the time of its entry.
fn add_archived_row(server: &Server) -> Timestamp {
    server.execute(&["INSERT INTO t VALUES (random())"]);
    post(server, "/backups/sync", &json!({}));
    let time = server.get("/db/history").json()["changes"][0]["unix_ms"].as_i64();
    Timestamp::from_millisecond(time.expect("a write has a time")).expect("it is valid")
}

/// Enters a time into the field of the newest period, in the browser's time zone.
fn type_time(browser: &Browser, time: Timestamp) {
    let script = "const time = new Date(arguments[0]);
        const field = document.querySelector('[type=datetime-local]');
        if (field) field.valueAsNumber = time - time.getTimezoneOffset() * 60000;
        return !!field";
    let time = time.to_string();
    browser.until("the field", || (browser.script(script, &[&time]) == true).then_some(()));
}

/// Runs the command that the page suggests for the first step of a recovery.
fn add_target(browser: &Browser, server: &Server, url: &str) -> RunOutput {
    browser.await_text("Recover a lost cluster");
    let command = browser.script("return document.querySelector('main code').textContent", &[]);
    let command = command.as_str().expect("it is text").replace("URL", &format!("'{url}'"));
    let keys = [("AWS_ACCESS_KEY_ID", ID), ("AWS_SECRET_ACCESS_KEY", SECRET)];
    output(shell(server.temp_dir(), &command).envs(keys))
}

#[test]
#[ignore = "needs chromedriver"]
fn a_typed_time_and_the_end_of_a_period_are_exact_without_the_key() {
    scenario(|| {
        let (dir, keys) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (key, public) = key_pair(keys.path());
        let url = url_of(dir.path(), &format!("&log=1h&recipient={public}"));
        let server = node(&url, false);
        add_row_and_back_up(&server);
        // The last write must be the only one of its second, and not at the very start of it.
        let second = Timestamp::from_second(Timestamp::now().as_second() + 1).unwrap();
        std::thread::sleep(Duration::from_millis(1002));
        let last = add_archived_row(&server);
        let Some(browser) = open(&server, "", "backup") else { return };
        browser.press("Choose a point in time");
        for (time, rows) in [(last, 2), (second, 1)] {
            type_time(&browser, time);
            browser.press("Download this point in time");
            choose_file(&browser, &key);
            assert_eq!(downloaded_rows(&browser), rows, "{time}");
        }

        // The deletion and the restore share a log file, whose summary has only the later time.
        server.execute(&["DELETE FROM t"]);
        let deleted = server.get("/db/history").json()["changes"][0].take();
        browser.press("Restore this point in time");
        choose_file(&browser, &key);
        confirm_restore(&browser, "the state of ");
        assert_eq!(server.value(COUNT), 1);
        let name = server.get("/db/undo").json()["restored"].take();
        let (named, _) = name.as_str().unwrap()["the state of ".len()..].split_once(" (").unwrap();
        assert_eq!(named.parse::<Timestamp>().unwrap(), second);

        post(&server, "/backups/sync", &json!({}));
        let by_client = enter(&server, &format!("quorlite backups --json --from '{url}'")).expect();
        let by_client = by_client.parse::<Value>().unwrap()["targets"][0]["histories"][0].take();
        for listed in [timeline(&server), by_client] {
            let end = listed["log"][1]["to"].as_str().unwrap().parse::<Timestamp>().unwrap();
            assert_eq!(listed["log"][1]["last_entry"], deleted["entry"]);
            assert_eq!(end.as_millisecond(), deleted["unix_ms"]);
        }
        browser.reload();
        browser.await_text("Choose a point in time");
        browser.script("document.querySelectorAll('main summary')[1].click()", &[]);
        browser.press(&format!("Download the end of the period, entry {}", deleted["entry"]));
        choose_file(&browser, &key);
        assert_eq!(downloaded_rows(&browser), 0);
    });
}

#[test]
#[ignore = "needs chromedriver"]
fn an_end_that_only_the_key_reveals_is_shown_as_unknown() {
    scenario(|| {
        let (dir, keys) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (key, public) = key_pair(keys.path());
        let url = url_of(dir.path(), &format!("&log=1h&recipient={public}"));
        let server = node(&url, false);
        add_row_and_back_up(&server);
        let file = server.get("/db/backup").body;
        server.execute(&["DELETE FROM t"]);
        assert_eq!(server.post_bytes("/db/load", &file).status(), 200);
        post(&server, "/backups/sync", &json!({}));

        // Release 0.8.0 did not record the time before a load.
        let name = timeline(&server)["name"].take();
        let index = format!("quorlite.db.gz.log/{}.index", name.as_str().unwrap());
        drop(server);
        let sealed = fs::read_to_string(dir.path().join(&index)).unwrap();
        let older = sealed.rsplit_once("\ncrc32c").unwrap().0.replace("before_unix_ms", "other");
        let checksum = crc32c::crc32c(older.as_bytes());
        fs::write(dir.path().join(&index), format!("{older}\ncrc32c {checksum:08x}\n")).unwrap();

        let new = node(&url, false);
        let list = |options| enter(&new, &format!("quorlite backups --from '{url}' {options}"));
        assert!(list(String::new()).expect().contains(" to an unknown time, entries "));
        assert!(!list(format!("--identity {}", key.display())).expect().contains("unknown"));
        let Some(browser) = open(&new, "", "backup") else { return };
        browser.await_text(" to an unknown time");
    });
}

#[test]
#[ignore = "needs chromedriver"]
fn a_new_node_is_guided_through_a_recovery_that_names_a_lost_file() {
    scenario(|| {
        let dir = tempfile::tempdir().unwrap();
        let url = url_of(dir.path(), "&log=100ms");
        let mut lost = node(&url, false);
        add_row_and_back_up(&lost);
        add_archived_row(&lost);
        add_archived_row(&lost);
        let files = fs::read_dir(dir.path().join("quorlite.db.gz.log")).unwrap().flatten();
        let names = files.map(|file| file.file_name().into_string().unwrap());
        let middle = names.filter(|name| name.starts_with("00000000000")).max().unwrap();
        add_archived_row(&lost);
        lost.kill9();
        fs::remove_file(dir.path().join("quorlite.db.gz.log").join(&middle)).unwrap();

        let new = Server::fresh();
        let listed = enter(&new, &format!("quorlite backups --from '{url}'")).expect();
        assert!(listed.contains(&format!("{middle}, which the newest state needs")), "{listed}");
        let Some(browser) = open(&new, "", "backup") else { return };
        let elsewhere = tempfile::tempdir().unwrap();
        let refusal = add_target(&browser, &new, &url_of(elsewhere.path(), "")).stderr;
        assert!(refusal.contains("holds no backups of another cluster"), "{refusal}");
        add_target(&browser, &new, &url).expect();
        browser.press("Find its backups");
        browser.await_text("The newest state cannot be restored");
        eventually("the node refuses to back up", WAIT_MAX, || {
            new.get("/status?key=auto_backups").text().find("this database is empty")
        });
        browser.reload();
        browser.press("Restore the newest data");
        browser.await_text(&format!("{middle} is missing. The last restorable state is"));
        assert!(!browser.has_text("It is intact") && !browser.has_text("database is empty"));

        browser.press("The state after entry");
        browser.await_text("The archive has later writes");
        browser.press("Restore this data");
        browser.await_text("there will be nothing to undo");
        browser.press("Replace the data");
        // The leader may or may not have reported the lost file by now.
        let outcomes = ["Target nas is up to date", "Target nas needs attention"];
        browser.until("a backup", || outcomes.into_iter().find(|text| browser.has_text(text)));
        assert_eq!(new.value(COUNT), 2);
        assert!(!browser.has_text("Undo the last restore"));

        let refusal = enter(&new, &format!("quorlite backups add '{url}' --recover")).stderr;
        assert!(refusal.contains("has been written to"), "{refusal}");
    });
}

#[test]
#[ignore = "needs chromedriver and an S3 server"]
fn a_new_node_recovers_an_encrypted_bucket_with_its_users_and_backs_up_again() {
    scenario(|| {
        let (bucket, keys) = (Bucket::start(), tempfile::tempdir().unwrap());
        let (key, public) = key_pair(keys.path());
        let plain = format!("s3://{BUCKET}/app?endpoint=http://{}&log=100ms", bucket.server);
        let url = format!("{plain}&recipient={public}");
        let mut lost = node(&url, true);
        add_row_and_back_up(&lost);
        add_archived_row(&lost);
        lost.kill9();

        let new = Server::fresh();
        let Some(browser) = open(&new, "", "backup") else { return };
        let refusal = add_target(&browser, &new, &plain).stderr;
        assert!(refusal.contains("add recipient=KEY"), "{refusal}");
        add_target(&browser, &new, &url).expect();
        browser.press("Find its backups");
        browser.press("Restore the newest data");
        choose_file(&browser, &key);
        confirm_restore(&browser, "the state of ");
        assert!(!browser.has_text("backups resume") && !browser.has_text("Recover a lost"));
        let root = [("Authorization", &*basic("root", "root"))];
        let backup = eventually("a backup follows unasked", WAIT_MAX, || {
            let list = new.request("GET", "/backups", &root, b"").json();
            let newest = &list["targets"][0]["histories"][0];
            let name = newest["copies"][0]["name"].as_str().map(str::to_owned);
            name.filter(|_| newest["foreign"].is_null())
        });

        let Some(browser) = open(&new, "root:root@", "backup") else { return };
        browser.press(&format!("Download {backup}"));
        assert!(!browser.has_text("database is empty"));
        choose_file(&browser, &key);
        assert_eq!(downloaded_rows(&browser), 2);
        browser.press("Download");
        let file = downloaded(&browser, "db");
        new.request("POST", "/db/execute", &root, br#"["DELETE FROM t"]"#);
        browser.view("Restore");
        choose_file(&browser, &file);
        browser.press("Dry run");
        browser.await_text("+2 rows");
        browser.press("Restore");
        browser.await_text("You can undo that");
        browser.press("Replace the data");
        browser.await_text("The cluster loaded it");
        browser.view("Backup");
        browser.press("Back up now");
        browser.await_text("is up to date");
        browser.press("Download the newest state");
        choose_file(&browser, &key);
        assert_eq!(downloaded_rows(&browser), 2);
    });
}
