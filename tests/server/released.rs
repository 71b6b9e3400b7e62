//! Tests compatibility with earlier releases: their data directories, backups and archives must
//! open without loss. `scripts/testing/store-release` has packed each release's data into `tests/releases`.
//!
//! These are quick tests.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::client::program::{RunOutput, quorlite, quorlite_alone};
use crate::support::server::{Options, START_MAX, Server};
use crate::support::{database, eventually};

const RELEASES: [&str; 8] =
    ["0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0"];

/// The releases that have an archive (the log at a backup target) and CDC events.
const WITH_ARCHIVE: &[&str] = RELEASES.split_at(1).1;

/// The releases that have encryption, and the present `/db/digest`.
const WITH_ENCRYPTION: &[&str] = RELEASES.split_at(2).1;

/// The releases that have `quorlited init`, idempotency keys, locks and mirrors.
const WITH_INIT: &[&str] = RELEASES.split_at(3).1;

/// The releases whose cluster stores users, settings and backup targets, and that have an undo log.
const WITH_CLUSTER_STATE: &[&str] = RELEASES.split_at(4).1;

/// The releases whose data has the node `corrected`.
const WITH_CORRECTIONS: &[&str] = RELEASES.split_at(5).1;

/// The releases that have pinned backups.
const WITH_PINS: &[&str] = RELEASES.split_at(6).1;

/// The releases that have `quorlite protect`.
const WITH_PROTECT: &[&str] = RELEASES.split_at(7).1;

/// The releases whose data does not have the node `replayed` and its dump.
const WITHOUT_REPLAY: [&str; 2] = ["0.3.0", "0.4.0"];

const FIRST: &str = include_str!("../releases/first.sql");
const SECOND: &str = include_str!("../releases/second.sql");

fn unpack(release: &str) -> TempDir {
    let path = format!("{}/tests/releases/{release}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    // The crate `tar` drops the nanoseconds of file times, by which a node of 0.1.0 recognises its
    // database.
    let unpacked = Command::new("tar").args(["-xozf", &path, "-C"]).arg(dir.path()).status();
    assert!(unpacked.expect("tar runs").success(), "the release has its data");
    dir
}

/// Returns the contents of the database that plain SQLite creates from `sql`.
fn expected_contents(dir: &Path, sql: &str) -> Vec<String> {
    let path = dir.join("truth.db");
    database::create(&path, sql);
    database::contents(&path)
}

fn contents(server: &Server) -> Vec<String> {
    quorlite(server, &["backup", "copy.db"]).run().expect();
    database::contents(&server.temp_dir().join("copy.db"))
}

#[test]
fn a_killed_node_starts_with_its_rows_its_digest_and_its_events() {
    for release in RELEASES {
        let stored = unpack(release);
        let [cdc, events] = ["cdc.json", "events"].map(|name| stored.path().join(name));
        let command = format!("cat >> '{}'", events.display());
        fs::write(&cdc, json!({"endpoint": "exec", "command": command}).to_string()).unwrap();
        let flags = ["-node-id", "2", "-cdc-config", cdc.to_str().unwrap()];
        let directory = stored.path().join("data");
        let mut server = Options::default().directory(&directory).flags(&flags).start();
        let both = [FIRST, SECOND].concat();
        assert_eq!(contents(&server), expected_contents(stored.path(), &both), "{release}");

        if WITH_ENCRYPTION.contains(&release) {
            let pinned = fs::read(stored.path().join("digest.json")).unwrap();
            let pinned: Value = serde_json::from_slice(&pinned).unwrap();
            assert_eq!(server.get("/db/digest").json()["digest"], pinned["digest"], "{release}");
        }
        if WITH_ARCHIVE.contains(&release) {
            eventually("the old events arrive", START_MAX, || {
                let sent = fs::read_to_string(&events).unwrap_or_default();
                (sent.contains("\"ann\"") && sent.contains("after the takeover")).then_some(())
            });
        }

        let later = "INSERT INTO orders VALUES(1, 20);";
        server.execute(&[later]);
        server.restart();
        assert_eq!(contents(&server), expected_contents(stored.path(), &(both + later)));
    }
}

#[test]
fn backups_and_archives_restore() {
    for release in RELEASES {
        let stored = unpack(release);
        let dir = stored.path();
        let has_log = WITH_ARCHIVE.contains(&release);
        let vault = WITH_ENCRYPTION.contains(&release).then_some(("vault", true));
        for (name, is_append_only) in [("clear", false)].into_iter().chain(vault) {
            let mut target = json!({
                "type": "file", "interval": "1h", "timestamp": true,
                "append_only": is_append_only,
                "sub": {"dir": dir.join(name), "name": "app.db.gz"},
            });
            let mut cases = vec![(&["--newest-copy"][..], FIRST.to_owned())];
            if has_log {
                target["log"] = json!("10s");
                cases.push((&["--at", "latest"], [FIRST, SECOND].concat()));
            }
            fs::write(dir.join("target.json"), target.to_string()).unwrap();
            let mut from = vec!["--from", "target.json"];
            if vault.is_some() {
                from.extend(["--identity", "not-a-secret.key"]);
            }
            quorlite_alone(dir, &[&["verify"], &from[..]].concat()).run().expect();
            for (selection, sql) in cases {
                let restore = [&["restore", "-o", "restored.db"], &from[..], selection].concat();
                quorlite_alone(dir, &restore).run().expect();
                let restored = dir.join("restored.db");
                assert_eq!(
                    database::contents(&restored),
                    expected_contents(dir, &sql),
                    "{name} {selection:?}"
                );
                fs::remove_file(restored).unwrap();
            }
        }
        let server = Server::fresh();
        quorlite(&server, &["restore", dir.join("first.db").to_str().unwrap()]).run().expect();
        assert_eq!(contents(&server), expected_contents(dir, FIRST));
    }
}

#[test]
fn a_node_set_up_by_init_keeps_its_password_flags_keys_locks_and_mirror() {
    for release in WITH_INIT {
        let stored = unpack(release);
        let (dir, directory) = (stored.path(), stored.path().join("secured"));
        let server = Options::default().directory(&directory).ready(Arc::new(|_| true)).start();
        let (host, options) = (server.http().to_string(), directory.join("client.conf"));
        let client = |words: &[&str]| {
            let call = quorlite_alone(dir, &[&["-H", &host], words].concat());
            call.environment("QUORLITE_CONFIG", options.to_str().unwrap()).run()
        };
        client(&["ready", "--wait", "2m"]).expect();
        let stranger = ["-s", "https", "--insecure", "query", "SELECT 1"];
        quorlite(&server, &stranger).run().fails(5, "401");
        client(&["execute", "INSERT INTO orders VALUES(99, 1)"]).fails(1, "FOREIGN KEY");

        let payment = "INSERT INTO orders VALUES(1, 77)";
        client(&["execute", "--once=payment", payment]).expect();
        let payments = "SELECT count(*) FROM orders WHERE price = 77";
        assert_eq!(client(&["query", "-f", "list", payments]).expect().trim(), "1");

        assert_eq!(client(&["lock", "kept", "--at-least", "1h", "--", "true"]).status, Some(11));
        let number = |text: String| text.trim().parse::<u64>().unwrap();
        let fence = client(&["lock", "released", "--", "printenv", "QUORLITE_FENCE"]).expect();
        assert!(number(fence) > number(fs::read_to_string(dir.join("fence")).unwrap()));

        client(&["execute", payment]).expect();
        client(&["mirror", "--once", "mirror/app.db"]).expect();
        client(&["backup", "copy.db"]).expect();
        let mirrored = database::contents(&dir.join("mirror/app.db"));
        assert_eq!(mirrored, database::contents(&dir.join("copy.db")));
    }
}

#[test]
fn a_replayed_log_and_a_dump_reproduce_the_values_of_the_release() {
    for release in RELEASES.into_iter().filter(|release| !WITHOUT_REPLAY.contains(release)) {
        let stored = unpack(release);
        let [directory, last, dump] =
            ["replayed", "last.db", "last.sql"].map(|name| stored.path().join(name));
        let server = Options::default().directory(&directory).flags(&["-node-id", "2"]).start();
        assert_eq!(contents(&server), database::contents(&last), "{release}");
        let new = Server::fresh();
        quorlite(&new, &["restore", dump.to_str().unwrap()]).run().expect();
        assert_eq!(contents(&new), database::contents(&last), "the dump of {release}");
    }
}

/// Runs the client in `dir`, as a user whose password is stored there.
fn run_as(user: &str, server: &Server, dir: &Path, words: &[&str]) -> RunOutput {
    let password = fs::read_to_string(dir.join(format!("{user}.password"))).expect("it is there");
    let (host, login) = (server.http().to_string(), format!("{user}:{}", password.trim()));
    quorlite_alone(dir, &[&["-H", &host, "-u", &login], words].concat()).run()
}

fn assert_users_and_settings(server: &Server, dir: &Path) {
    quorlite(server, &["query", "SELECT 1"]).run().fails(5, "401");
    run_as("reader", server, dir, &["execute", "DELETE FROM notes"]).fails(5, "401");
    let token = fs::read_to_string(dir.join("reader.token")).expect("it is there");
    let bearer = format!("Bearer {}", token.trim());
    let reply = server.request("GET", "/db/query?q=SELECT+1", &[("Authorization", &bearer)], b"");
    assert!(reply.is_success(), "{}", reply.text());

    let recursion = "CREATE TABLE steps(n);
        CREATE TRIGGER next AFTER INSERT ON steps WHEN new.n < 5 BEGIN
            INSERT INTO steps VALUES(new.n + 1);
        END;
        INSERT INTO steps VALUES(1)";
    run_as("admin", server, dir, &["execute", recursion]).expect();
    let steps = run_as("reader", server, dir, &["query", "-f", "list", "SELECT max(n) FROM steps"]);
    assert_eq!(steps.expect().trim(), "5", "the trigger fires itself");
    run_as("admin", server, dir, &["execute", "DROP TABLE steps"]).expect();
}

#[test]
fn a_cluster_keeps_its_users_settings_undo_log_and_target() {
    for release in WITH_CLUSTER_STATE {
        let stored = unpack(release);
        let dir = stored.path();
        let options = Options::default().directory(&dir.join("managed")).flags(&["-node-id", "2"]);
        // The target's path is relative to the working directory.
        let server = options.starter(&["env", "-C", dir.to_str().unwrap()]).start();
        let admin = |words: &[&str]| run_as("admin", &server, dir, words).expect();

        // The node cannot decrypt its archive, so only the undo log has these rows.
        let mistake = fs::read(dir.join("mistake.json")).unwrap();
        let mistake: Value = serde_json::from_slice(&mistake).unwrap();
        admin(&["revert", &mistake["raft_index"].to_string()]);
        assert_users_and_settings(&server, dir);

        admin(&["backups", "sync"]);
        let url = format!("file://{}/by-url", dir.display());
        admin(&["restore", "--from", &url, "--identity", "not-a-secret.key", "-o", "end.db"]);
        assert_eq!(database::contents(&dir.join("end.db")), expected_contents(dir, FIRST));
    }
}

#[test]
fn an_encrypted_target_gives_a_new_cluster_its_users_and_settings() {
    for release in WITH_CLUSTER_STATE {
        let stored = unpack(release);
        let dir = stored.path();
        let server = Options::default().starter(&["env", "-C", dir.to_str().unwrap()]).start();
        let (url, key) = (format!("file://{}/by-url", dir.display()), dir.join("not-a-secret.key"));
        quorlite(&server, &["restore", "--from", &url, "--identity", key.to_str().unwrap()])
            .run()
            .expect();
        assert_users_and_settings(&server, dir);
        run_as("admin", &server, dir, &["backup", "copy.db"]).expect();
        let sql = format!("{FIRST} DELETE FROM orders");
        assert_eq!(database::contents(&dir.join("copy.db")), expected_contents(dir, &sql));
    }
}

#[test]
fn a_revert_notices_the_corrections_that_the_release_has_logged() {
    for release in WITH_CORRECTIONS {
        for uses_archive in [false, true] {
            let stored = unpack(release);
            let dir = stored.path();
            let options =
                Options::default().directory(&dir.join("corrected")).flags(&["-node-id", "2"]);
            let server = options.starter(&["env", "-C", dir.to_str().unwrap()]).start();
            let mistake = fs::read(dir.join("corrected.json")).unwrap();
            let entry =
                serde_json::from_slice::<Value>(&mistake).unwrap()["raft_index"].to_string();
            let from = format!("--from=file://{}/corrected-archive", dir.display());
            let mut words = vec!["revert", &entry];
            words.extend(uses_archive.then_some(from.as_str()));
            let refused = quorlite(&server, &words).run();
            assert!(
                refused.status == Some(1) && refused.stderr.contains("2 conflicting"),
                "{refused:?}"
            );
            words.push("--keep-later");
            quorlite(&server, &words).run().expect();
            let active = server.value("SELECT group_concat(active) FROM users");
            assert_eq!(active, "0,0,1", "{release}: {words:?}");
        }
    }
}

#[test]
fn a_pinned_backup_restores_by_its_name() {
    for release in WITH_PINS {
        let stored = unpack(release);
        let dir = stored.path();
        let from = format!("--from=file://{}/pins", dir.display());
        quorlite_alone(dir, &["verify", &from]).run().expect();
        quorlite_alone(dir, &["restore", &from, "--pin", "first", "-o", "pinned.db"])
            .run()
            .expect();
        assert_eq!(database::contents(&dir.join("pinned.db")), expected_contents(dir, FIRST));
    }
}

#[test]
fn a_protected_file_restores_and_its_uploads_continue() {
    for release in WITH_PROTECT {
        let stored = unpack(release);
        let dir = stored.path();
        let url = "file:///proc/self/cwd/protected?same_disk=true&keep=36500d";
        let restored = |name: &str| {
            quorlite_alone(dir, &["restore", "--from", url, "-o", name]).run().expect();
            database::contents(&dir.join(name))
        };
        let both = [FIRST, SECOND].concat();
        assert_eq!(restored("stored.db"), expected_contents(dir, &both), "{release}");
        let sidecar = fs::read_to_string(dir.join("stored.db.json")).unwrap();
        assert!(sidecar.contains(r#""anonymous": "none""#), "it needs no login: {sidecar}");

        let later = "INSERT INTO orders VALUES(1, 20);";
        let application = rusqlite::Connection::open(dir.join("application/app.db")).unwrap();
        application.execute_batch(later).unwrap();
        quorlite_alone(dir, &["protect", "--once", "application/app.db", url]).run().expect();
        assert_eq!(restored("continued.db"), expected_contents(dir, &(both + later)));
    }
}
