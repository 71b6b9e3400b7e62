//! Tests restoring and downloading in the browser: from a file, and from the lists of the targets.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::backups::services::model::ModelBucket;
use crate::backups::urls::node_with;
use crate::console::browser::{Browser, scenario};
use crate::console::{WAIT_MAX, configured};
use crate::promises::terminal::enter;
use crate::support::files::copy_dir;
use crate::support::server::{Options, Server, basic};
use crate::support::{database, eventually};
use crate::tls::certificates::Authority;
use crate::tls::tls_client::TestTlsClient;

pub(super) const COUNT: &str = "SELECT count(*) FROM t";

pub(super) fn url_of(dir: &Path, options: &str) -> String {
    format!("file://{}?same_disk=true&label=nas{options}", dir.display())
}

/// Starts a node that backs up to `url`. With `has_users`, `root` may do everything, `keeper` may
/// only use backups, and nothing works without a login.
pub(super) fn node(url: &str, has_users: bool) -> Server {
    if !has_users {
        return node_with(url, "").start();
    }
    let mut server = configured(node_with("", "").login("root", "root"), "-auth", |_| {
        json!([
            {"username": "root", "password": "root", "perms": ["all"]},
            {"username": "keeper", "password": "keeper", "perms": ["ui", "backup"]},
            {"username": "*", "perms": ["ready"]},
        ])
    });
    let users = server.temp_dir().join("config.json");
    server.change_flags(&[
        "-auth",
        users.to_str().expect("the path is UTF-8"),
        "-auto-backup",
        url,
    ]);
    server.restart();
    server
}

pub(super) fn post(server: &Server, route: &str, body: &Value) -> Value {
    let reply = server.post(route, body);
    assert_eq!(reply.status(), 200, "{route}: {}", reply.text());
    reply.json()
}

/// Adds a row and takes a backup. Returns the name of the backup.
pub(super) fn add_row_and_back_up(server: &Server) -> String {
    server.execute(&["CREATE TABLE IF NOT EXISTS t (a)", "INSERT INTO t VALUES (random())"]);
    post(server, "/backups", &json!({}))["targets"][0]["copy"]
        .as_str()
        .expect("a backup has a name")
        .to_owned()
}

/// Returns the file with a new secret key, and its public key.
pub(super) fn key_pair(dir: &Path) -> (PathBuf, String) {
    let file = dir.join("key");
    let line = format!("quorlite keygen -q -o {}", file.display());
    (file, enter(&Options::default().build(), &line).expect().trim().to_owned())
}

pub(super) fn open(server: &Server, login: &str, view: &str) -> Option<Browser> {
    Browser::open(&format!("http://{login}{}/console/#{view}", server.http()))
}

fn page_text(browser: &Browser) -> String {
    browser
        .script("return document.body.innerText", &[])
        .as_str()
        .expect("the page has text")
        .to_owned()
}

pub(super) fn choose_file(browser: &Browser, file: &Path) {
    browser.type_into("[type=file]", "", file.to_str().expect("the path is UTF-8"));
}

/// Waits for a download with this extension, and moves it out of the browser's directory.
pub(super) fn downloaded(browser: &Browser, extension: &str) -> PathBuf {
    let file = browser.until("the download is complete", || {
        let mut files = fs::read_dir(browser.downloads()).ok()?.flatten().map(|file| file.path());
        files.find(|path| {
            path.extension() == Some(extension.as_ref())
                && path.metadata().is_ok_and(|metadata| metadata.len() > 0)
        })
    });
    let moved = browser.downloads().with_file_name(file.file_name().expect("a file has a name"));
    fs::rename(file, &moved).expect("the download can be moved");
    moved
}

pub(super) fn downloaded_rows(browser: &Browser) -> usize {
    database::rows(&database::open(&downloaded(browser, "db")), "SELECT a FROM t").len()
}

/// Restores what the page has fetched, and waits for the outcome.
pub(super) fn confirm_restore(browser: &Browser, name: &str) {
    browser.press("Restore this data");
    browser.press("Replace the data");
    browser.await_text(&format!("Restored {name}"));
}

fn restore_file(browser: &Browser, file: &Path) {
    let name = file.file_name().expect("a file has a name").to_string_lossy();
    choose_file(browser, file);
    browser.await_text(&format!("{name}\n"));
    browser.press("Restore");
    browser.press("Replace the data");
    browser.await_text(&format!("Restored {name}"));
}

#[test]
#[ignore = "needs chromedriver"]
fn a_follower_restores_and_downloads_each_backup_pin_and_period() {
    scenario(|| {
        let dir = tempfile::tempdir().unwrap();
        let url = url_of(dir.path(), "&log=100ms");
        let leader = node(&url, false);
        let first = add_row_and_back_up(&leader);
        leader.execute(&["INSERT INTO t VALUES (2)"]);
        post(&leader, "/backups/pins", &json!({"name": "two"}));
        leader.execute(&["INSERT INTO t VALUES (3)"]);
        post(&leader, "/backups/sync", &json!({}));
        let join = leader.raft().to_string();
        let flags = ["-join", &join, "-raft-non-voter", "-node-id=replica"];
        let follower = Options::default().flags(&flags).start();
        let Some(browser) = open(&follower, "", "backup") else { return };
        for (item, rows) in [(&*first, 1), ("Pin two", 2), ("the newest state", 3)] {
            browser.press(&format!("Download {item}"));
            assert_eq!(downloaded_rows(&browser), rows, "{item}");
        }
        for (item, name, rows) in
            [("the newest state", "the state", 3), (&first, &first, 1), ("Pin two", "the pin", 2)]
        {
            browser.press(&format!("Restore {item}"));
            browser.await_text("It is intact");
            leader.execute(&["DELETE FROM t"]);
            confirm_restore(&browser, name);
            assert_eq!(leader.value(COUNT), rows, "{item}");
        }
        browser.press("Undo the last restore");
        browser.await_text("This undoes the restore of the pin two on ");
        browser.press("Undo");
        browser.await_text("The previous database is back");
        assert_eq!(leader.value(COUNT), 0);
        assert!(!page_text(&browser).contains("Restored the pin"));
    });
}

#[test]
#[ignore = "needs chromedriver"]
fn a_new_node_restores_a_lost_cluster_with_or_without_a_log() {
    scenario(|| {
        for (options, rows) in [("&log=off", 1), ("&log=100ms", 2)] {
            let dir = tempfile::tempdir().unwrap();
            let url = url_of(dir.path(), options);
            let mut lost = node(&url, false);
            let backup = add_row_and_back_up(&lost);
            if rows == 2 {
                lost.execute(&["INSERT INTO t VALUES (2)"]);
                post(&lost, "/backups/sync", &json!({}));
            }
            lost.kill9();
            let new = node(&url, false);
            let Some(browser) = open(&new, "", "backup") else { return };
            browser.await_text("another cluster");
            browser.press(&format!("Restore {backup}"));
            browser.await_text("It is intact");
            assert_eq!(page_text(&browser).contains("The archive has later writes"), rows == 2);
            if rows == 2 {
                browser.press("Restore the newest state of another cluster");
                browser.await_text("2 rows,");
            }
            confirm_restore(&browser, "");
            assert_eq!(new.value(COUNT), rows);
            add_row_and_back_up(&new);
            enter(&new, &format!("quorlite restore --from '{url}' -o got.db")).expect();
            let got = database::open(&new.temp_dir().join("got.db"));
            assert_eq!(
                database::rows(&got, "SELECT a FROM t").len(),
                rows + 1,
                "it is the successor"
            );
        }
    });
}

#[test]
#[ignore = "needs chromedriver"]
fn the_key_brings_back_the_data_and_the_users_of_an_encrypted_target() {
    scenario(|| {
        let (dir, keys) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let ((key, public), (other_key, _)) = (key_pair(keys.path()), key_pair(dir.path()));
        let url = url_of(&dir.path().join("nas"), &format!("&log=100ms&recipient={public}"));
        fs::create_dir(dir.path().join("nas")).unwrap();
        let mut lost = node(&url, true);
        add_row_and_back_up(&lost);
        lost.execute(&["INSERT INTO t VALUES (2)"]);
        post(&lost, "/backups/sync", &json!({}));
        lost.kill9();
        let new = node(&url, false);
        let Some(browser) = open(&new, "", "backup") else { return };
        browser.press("Restore the newest state of another cluster");
        browser.await_text("the leader has no key");
        choose_file(&browser, &other_key);
        browser.await_text("another key");
        choose_file(&browser, &key);
        browser.await_text("keeper");
        confirm_restore(&browser, "the state");
        let target = "/db/query?q=SELECT+count(*)+FROM+t";
        assert_eq!(new.get(target).status(), 401);
        let reply = new.request("GET", target, &[("Authorization", &basic("root", "root"))], b"");
        assert_eq!(reply.json()["results"][0]["values"], json!([[2]]));
        assert!(!new.log().contains("AGE-SECRET-KEY"));
        assert_eq!(enter(&new, "grep -rl AGE-SECRET-KEY .").stdout, "");
    });
}

#[test]
#[ignore = "needs chromedriver"]
fn a_downloaded_dump_replaces_the_database_and_undo_names_it() {
    scenario(|| {
        let server = Server::fresh();
        server.execute(&["CREATE TABLE t (a)", "INSERT INTO t VALUES (1), (2)"]);
        let Some(browser) = open(&server, "", "backup") else { return };
        browser.press("Download");
        let file = downloaded(&browser, "db");
        browser.type_into("[value=sql]", "", " ");
        browser.press("Download");
        let dump = downloaded(&browser, "sql");
        browser.view("Restore");
        restore_file(&browser, &file);
        server.execute(&["CREATE TABLE later (a)", "DELETE FROM t"]);
        choose_file(&browser, &dump);
        browser.await_text("also removes the tables");
        browser.press("Dry run");
        browser.await_text("+2 rows");
        restore_file(&browser, &dump);
        assert_eq!(server.value(COUNT), 2);

        browser.press("Undo the last restore");
        let name = dump.file_name().unwrap().display();
        browser.await_text(&format!("This undoes the restore of {name} on "));
        browser.press("Undo");
        browser.await_text("The previous database is back");
        assert_eq!(server.value("SELECT count(*) FROM t, later"), 0);
        assert_eq!(server.value(COUNT), 0);

        let broken = server.temp_dir().join("broken.sql");
        fs::write(&broken, "CREATE TABLE a (a);\nINSERT INTO nope VALUES (1);\n").unwrap();
        choose_file(&browser, &broken);
        browser.await_text("broken.sql\n");
        browser.press("Restore");
        browser.press("Replace the data");
        browser.await_text("no such table: nope");
        assert!(!page_text(&browser).contains("The previous database is back"));
    });
}

#[test]
#[ignore = "needs chromedriver"]
fn other_text_is_not_offered_as_sql() {
    scenario(|| {
        let server = Server::with_one_row();
        let Some(browser) = open(&server, "", "restore") else { return };
        for (name, text) in [("page.html", "<html>Not found</html>"), ("notes.sql", "Buy milk\n")] {
            fs::write(server.temp_dir().join(name), text).unwrap();
            choose_file(&browser, &server.temp_dir().join(name));
            browser.await_text(&format!("Cannot use {name}"));
            browser.await_text("neither a SQLite database nor a SQL dump");
            assert!(!page_text(&browser).contains("Dry run"));
        }
    });
}

#[test]
#[ignore = "needs chromedriver"]
fn a_damaged_backup_has_one_state_and_promises_no_period() {
    scenario(|| {
        for options in ["&log=100ms", "&log=off"] {
            let dir = tempfile::tempdir().unwrap();
            let server = node(&url_of(dir.path(), options), false);
            let [deleted, truncated, _] = [(); 3].map(|()| add_row_and_back_up(&server));
            let history = || server.get("/backups").json()["targets"][0]["histories"][0].take();
            let backups = history()["copies"].take();
            for older in &backups.as_array().unwrap()[2..] {
                fs::remove_file(dir.path().join(older["name"].as_str().unwrap())).unwrap();
            }
            fs::write(dir.path().join(&truncated), b"short").unwrap();
            let Some(browser) = open(&server, "", "backup") else { return };
            browser.await_text("Broken or missing");
            let lines = "return [...document.querySelectorAll('li, tr')].filter((line) =>
                line.textContent.includes(arguments[0])).map((line) =>
                [...line.querySelectorAll('.badge, button')].map((part) => part.textContent))";
            assert_eq!(browser.script(lines, &[&deleted]), json!([["missing"]]));
            assert_eq!(browser.script(lines, &[&truncated]), json!([["broken"]]));
            for span in history()["log"].as_array().unwrap() {
                assert_eq!(span["first_entry"], backups[0]["entry"]);
            }
            browser.view("Status");
            browser.await_text(if options == "&log=off" { "are damaged" } else { "Archive: " });
        }
    });
}

#[test]
#[ignore = "needs chromedriver"]
fn the_page_says_why_a_part_is_unavailable() {
    scenario(|| {
        let dir = tempfile::tempdir().unwrap();
        let server = node(&url_of(dir.path(), ""), true);
        let backup = add_row_and_back_up(&server);
        let Some(browser) = open(&server, "keeper:keeper@", "backup") else { return };
        browser.await_text("needs the permission status");
        browser.await_text("A restore needs the permission load");
        browser.press(&format!("Download {backup}"));
        assert_eq!(downloaded_rows(&browser), 1);

        let mut leader = Server::fresh();
        let join = leader.raft().to_string();
        let follower = Options::default().flags(&["-join", &join, "-node-id=second"]).start();
        leader.kill9();
        eventually("there is no leader", WAIT_MAX, || {
            (follower.get("/console/session").json()["has_leader"] == false).then_some(())
        });
        browser.visit(&format!("http://{}/console/#backup", follower.http()));
        browser.await_text("The cluster has no leader");
        assert!(!page_text(&browser).contains("release"));
    });
}

#[test]
#[ignore = "needs chromedriver"]
fn backup_and_timeline_work_over_https_with_an_encrypted_bucket() {
    scenario(|| {
        let (authority, bucket) = (Authority::new(), ModelBucket::start());
        let (tls, (key, public)) =
            (TestTlsClient::new(&authority, None), key_pair(authority.dir()));
        let keys = format!("&recipient={public}&identity_file={}", key.display());
        for (path, keys) in [("plain", ""), ("encrypted", &*keys)] {
            let url =
                format!("{}&log=100ms{keys}", bucket.url.replace("/app", &format!("/{path}")));
            let mut flags = authority.issue("node", |_| ()).flags("http");
            flags.push(format!("-auto-backup={url}"));
            let mut server = node_with("", "").ready(tls.ready_probe()).build();
            server.change_flags(&Vec::from_iter(flags.iter().map(String::as_str)));
            server.start();
            // Without an undo log, the timeline must read the bucket.
            let setting = json!({"name": "past-keep", "value": "0"});
            assert_eq!(tls.post(&server, "/settings", &setting).status, 200);
            let write = |sql| tls.post(&server, "/db/execute?raft_index", &json!([sql])).json();
            write("CREATE TABLE t AS SELECT 1 a UNION SELECT 2");
            let taken = tls.post(&server, "/backups", &json!({})).json();
            let backup = taken["targets"][0]["copy"].as_str().unwrap();
            let entry = write("DELETE FROM t")["raft_index"].take();
            assert_eq!(tls.post(&server, "/backups/sync", &json!({})).status, 200);

            let page = format!("https://{}/console/#timeline", server.http());
            let Some(browser) = Browser::open(&page) else { return };
            browser.press(&format!("Data before entry {entry}"));
            browser.await_text("+2 rows");
            browser.view("Backup");
            browser.press(&format!("Download {backup}"));
            assert_eq!(downloaded_rows(&browser), 2);
            browser.press(&format!("Restore {backup}"));
            confirm_restore(&browser, backup);
            assert_eq!(tls.value(&server, COUNT), 2);
        }
    });
}

#[test]
fn a_truncated_object_in_a_bucket_is_listed_as_broken() {
    let bucket = ModelBucket::start();
    let server = node(&format!("{}&log=off", bucket.url), false);
    let backup = add_row_and_back_up(&server);
    add_row_and_back_up(&server);
    let health = || {
        let mut list = server.get("/backups").json();
        let backups = list["targets"][0]["histories"][0]["copies"].as_array_mut().unwrap();
        backups.iter_mut().find(|listed| listed["name"] == backup).unwrap()["health"].take()
    };
    assert_eq!(health(), "verified");
    for (name, bytes) in &mut bucket.service().objects {
        if name.ends_with(&backup) {
            bytes.truncate(100);
        }
    }
    assert_eq!(health(), "broken");
}

#[test]
fn a_fetch_reads_only_listed_files_and_its_ticket_expires() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("nas")).unwrap();
    let server = node(&url_of(&dir.path().join("nas"), "&log=100ms"), false);
    let backup = add_row_and_back_up(&server);
    for file in ["other.db", "nas/other.db"] {
        database::create(&dir.path().join(file), "CREATE TABLE secret (a)");
    }
    for body in [
        json!({"label": "nas", "copy": "other.db"}),
        json!({"label": "nas", "copy": "../other.db"}),
        json!({"label": "nas", "pin": "../other"}),
        json!({"label": "nas", "timeline": "../other", "at": "latest"}),
        json!({"label": "nas", "copy": backup, "pin": "both"}),
        json!({"label": "nas", "copy": backup, "identity": "AGE-SECRET-KEY-1SHORT"}),
        json!({"label": url_of(dir.path(), ""), "copy": "other.db"}),
    ] {
        let reply = server.post("/backups/fetch", &body);
        assert!(reply.status() >= 400 && !reply.text().contains("SHORT"), "{body}");
    }
    let fetch = || post(&server, "/backups/fetch", &json!({"label": "nas", "copy": backup}));
    let status = |fetched: &Value| {
        server.get(&format!("/db/backup?fetched={}", fetched["ticket"].as_str().unwrap())).status()
    };
    let (first, second) = (fetch(), fetch());
    assert_eq!([status(&first), status(&second)], [412, 200]);
}

#[test]
fn data_of_another_cluster_keeps_its_protection() {
    let dir = tempfile::tempdir().unwrap();
    let url = url_of(dir.path(), "&log=100ms");
    let mut lost = node(&url, true);
    let body = json!({"label": "nas", "copy": add_row_and_back_up(&lost)});
    post(&lost, "/backups/sync", &json!({}));
    lost.kill9();

    let refusal = node(&url, false).post("/backups/fetch", &body);
    assert!(refusal.status() == 403 && refusal.text().contains("required a login"));
    let new = node(&url, true);
    let keeper = [("Authorization", &*basic("keeper", "keeper"))];
    let refusal = new.request("POST", "/backups/fetch", &keeper, body.to_string().as_bytes());
    assert!(refusal.status() == 403 && refusal.text().contains("permission settings"));
    let ticket = post(&new, "/backups/fetch", &body)["ticket"].take();
    let download = format!("/db/backup?fetched={}", ticket.as_str().unwrap());
    assert_eq!(new.request("GET", &download, &keeper, b"").status(), 412, "it is root's ticket");
    post(&new, &format!("/db/archive/restore?fetched={}", ticket.as_str().unwrap()), &json!({}));
    assert_eq!(new.value(COUNT), 1);
}

#[test]
fn a_pin_without_its_record_keeps_the_protection_of_the_target() {
    let dir = tempfile::tempdir().unwrap();
    let url = url_of(dir.path(), "&log=100ms");
    let mut lost = node(&url, true);
    add_row_and_back_up(&lost);
    post(&lost, "/backups/pins", &json!({"name": "q"}));
    post(&lost, "/backups/sync", &json!({}));
    lost.kill9();
    fs::remove_file(dir.path().join("quorlite.db.gz.pin-q.json")).unwrap();

    let new = node(&url, false);
    let refusal = new.post("/backups/fetch", &json!({"label": "nas", "pin": "q"}));
    assert!(refusal.status() == 403 && refusal.text().contains("required a login"));
    let line = format!("quorlite restore --yes --from '{url}' --pin q");
    assert!(enter(&new, &line).stderr.contains("--allow-anonymous"));
    assert_eq!(new.value("SELECT count(*) FROM sqlite_schema"), 0);
    enter(&new, &format!("{line} --allow-anonymous")).expect();
    assert_eq!(new.value(COUNT), 1);
}

#[test]
fn a_node_that_was_rolled_back_restores_its_lost_writes() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = node(&url_of(dir.path(), "&log=100ms"), false);
    add_row_and_back_up(&server);
    server.kill9();
    let image = server.temp_dir().join("image");
    copy_dir(server.directory(), &image);
    server.start();
    server.execute(&["INSERT INTO t VALUES (2)"]);
    post(&server, "/backups/sync", &json!({}));
    server.kill9();
    fs::remove_dir_all(server.directory()).unwrap();
    copy_dir(&image, server.directory());
    server.start_from_image();
    assert!(!server.is_ready());

    let span = eventually("the leader lists the archive", WAIT_MAX, || {
        let list = Some(server.get("/backups")).filter(|reply| reply.status() == 200)?;
        Some(list.json()["targets"][0]["histories"][0]["log"][0].take())
    });
    let before = span["last_entry"].as_u64().unwrap() + 1;
    let body = json!({"label": "nas", "timeline": span["timeline"], "before": before});
    let ticket = post(&server, "/backups/fetch", &body)["ticket"].take();
    post(&server, &format!("/db/archive/restore?fetched={}", ticket.as_str().unwrap()), &json!({}));
    assert_eq!(server.value(COUNT), 2);
}

#[test]
fn a_dump_replaces_the_database_only_if_it_builds_one() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t (a)", "INSERT INTO t VALUES (1)"]);
    let dumps = ["", "&compress"].map(|form| server.get(&format!("/db/backup?fmt=sql{form}")).body);
    let load = |body: &[u8]| server.post_bytes("/db/load?replace&name=a%0A.sql", body);
    for (text, words) in [
        ("-- nothing\n", "creates no table"),
        ("DROP TABLE IF EXISTS t;\n", "creates no table"),
        ("<html>\n", "neither a SQLite database nor a SQL dump"),
        ("BEGIN;\nCREATE TABLE cut (a);\n", "fails in an empty database"),
    ] {
        let reply = load(text.as_bytes());
        assert!(reply.status() == 400 && reply.text().contains(words), "{text}: {}", reply.text());
        assert_eq!(server.value(COUNT), 1);
    }
    assert_eq!(server.post_bytes("/db/load?replace=false", &dumps[0]).status(), 400);
    for dump in dumps {
        server.execute(&["INSERT INTO t VALUES (2)"]);
        assert_eq!(load(&dump).status(), 200);
        assert_eq!(server.value(COUNT), 1);
        assert_eq!(server.get("/db/undo").json()["restored"], "a.sql");
    }
    assert!(!server.directory().join("scratch").exists());
}
