//! Tests `-auto-restore` on a single node. It loads a backup into a new node atomically, and never
//! overwrites existing data.
//!
//! These are quick tests.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use crate::backups::bucket::{Bucket, Fault, error};
use crate::backups::s3::{copy, put};
use crate::support::database;
use crate::support::eventually;
use crate::support::server::{Options, Server};

const WAIT_MAX: Duration = Duration::from_secs(60);

/// Creates a database file with 2000 rows and returns its bytes.
pub(crate) fn database(dir: &Path) -> Vec<u8> {
    let sql = "CREATE TABLE t(a INTEGER PRIMARY KEY, b); WITH RECURSIVE n(i) AS (SELECT 1 UNION \
               ALL SELECT i + 1 FROM n WHERE i < 2000) INSERT INTO t SELECT i, randomblob(400) \
               FROM n; CREATE INDEX i ON t(b);";
    database::create(&dir.join("made.sqlite"), sql)
}

/// Writes a restore configuration and returns the flags that select it.
pub(crate) fn flags(dir: &Path, config: &Value) -> [String; 2] {
    let path = dir.join("restore.json");
    fs::write(&path, config.to_string()).expect("a file can be written");
    ["-auto-restore".to_owned(), path.to_str().expect("a path is text").to_owned()]
}

/// Builds an unstarted server with this restore configuration and an empty directory.
fn prepared(config: &Value) -> Server {
    let mut server = Options::default().build();
    let [flag, path] = flags(server.temp_dir(), config);
    server.change_flags(&[&flag, &path]);
    server
}

pub(crate) fn counter(server: &Server, map: &str, key: &str) -> u64 {
    let vars = server.get("/debug/vars").json();
    vars[map][key].as_u64().unwrap_or_else(|| panic!("no {map}.{key}"))
}

pub(crate) fn digest(server: &Server) -> Value {
    server.get("/db/digest").json()["digest"].clone()
}

fn assert_is_restored(server: &Server) {
    assert_eq!(server.value("SELECT count(*) FROM t"), json!(2000), "rows");
    assert_eq!(counter(server, "store", "num_auto_restores"), 1, "restores");
    assert_eq!(counter(server, "downloader", "num_downloads_ok"), 1, "downloads");
    assert!(!server.directory().join("restore").exists(), "nothing is left of it");
}

/// Lists the data directory without the lock file.
fn leftovers(server: &Server) -> Vec<PathBuf> {
    let entries = fs::read_dir(server.directory()).expect("it can be listed");
    let paths = entries.map(|entry| entry.expect("it can be listed").path());
    paths.filter(|path| path.file_name().is_some_and(|name| name != "lock")).collect()
}

fn pack(program: &str, path: &Path) -> Vec<u8> {
    let output = Command::new(program).args(["-c", path.to_str().expect("text")]).output();
    let output = output.unwrap_or_else(|error| panic!("{program}: {error}"));
    assert!(output.status.success(), "{program} failed");
    output.stdout
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn a_new_node_restores_the_object_only_at_its_first_start() {
    let bucket = Bucket::start();
    let dir = tempfile::tempdir().unwrap();
    database(dir.path());
    let sub = bucket.sub("db.gz");
    put(&sub, &copy("db.gz", None), &pack("gzip", &dir.path().join("made.sqlite"))).unwrap();
    // The restore must retry after a temporary S3 error.
    let slow = Fault::Answer(503, error("SlowDown", "x"));
    bucket.proxy.inject(&["GET"], 1, slow);
    let mut server = prepared(&json!({"version": 1, "type": "s3", "sub": sub}));
    server.start();
    assert_is_restored(&server);
    assert!(counter(&server, "downloader", "download_bytes") > 500_000);
    let get_count = bucket.proxy.count(&["GET"]);
    server.execute(&["DELETE FROM t WHERE a > 10"]);
    server.restart();
    assert_eq!(server.value("SELECT count(*) FROM t"), json!(10));
    assert_eq!(counter(&server, "store", "num_auto_restores_skipped"), 1);
    // The restore is also skipped after all restored data has been dropped.
    server.execute(&["DROP TABLE t"]);
    server.kill9();
    server.start();
    assert_eq!(server.query("SELECT * FROM sqlite_schema"), json!([]));
    assert_eq!(
        bucket.proxy.count(&["GET"]),
        get_count,
        "the service is asked at the first start only"
    );
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn without_a_catalogue_the_newest_timestamped_backup_is_restored() {
    let (bucket, dir) = (Bucket::start(), tempfile::tempdir().unwrap());
    let sub = bucket.sub("app/db");
    let old = database::create(&dir.path().join("old"), "CREATE TABLE t(a)");
    put(&sub, &copy("20250201000000_db", None), &database(dir.path())).unwrap();
    put(&sub, &copy("20250101000000_db", None), &old).unwrap();
    let mut server = prepared(&json!({"version": 1, "type": "s3", "sub": sub}));
    server.start();
    assert_is_restored(&server);
}

#[test]
fn files_and_commands_are_sources_with_or_without_compression() {
    let dir = tempfile::tempdir().unwrap();
    let plain = database(dir.path());
    let path = dir.path().join("made.sqlite");
    fs::write(dir.path().join("db.gz"), pack("gzip", &path)).unwrap();
    let packed = zstd::encode_all(plain.as_slice(), 3).unwrap();
    fs::write(dir.path().join("db.zst"), packed).unwrap();
    let catalogue = json!({"version": 1, "copies": [
        {"name": "no", "sequence": 5},
        {"name": "gone", "sequence": 4, "state": "taken", "verified": true},
        {"name": "text", "sequence": 3, "state": "taken"},
        {"name": "db.zst", "sequence": 2, "state": "taken", "verified": true},
        {"name": "text", "sequence": 1, "state": "taken", "verified": true},
    ]});
    // These files are older than the catalogued backups and are not databases.
    fs::write(dir.path().join("db"), "old").unwrap();
    fs::write(dir.path().join("text"), "old").unwrap();
    fs::write(dir.path().join("db.catalogue.json"), catalogue.to_string()).unwrap();
    let at = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    for (kind, sub) in [
        ("file", json!({"path": at("db.gz")})),
        ("file", json!({"dir": dir.path(), "name": "made.sqlite"})),
        ("file", json!({"path": at("db")})),
        ("exec", json!({"command": ["cat", at("db.zst")]})),
        (
            "exec",
            json!({"command": format!("head -c 1000 '{0}'; tail -c +1001 '{0}'", at("db.gz"))}),
        ),
    ] {
        let mut server = prepared(&json!({"type": kind, "sub": sub}));
        server.start();
        assert_is_restored(&server);
    }
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn an_unusable_backup_aborts_startup_and_leaves_no_files() {
    let bucket = Bucket::start();
    let dir = tempfile::tempdir().unwrap();
    let plain = database(dir.path());
    let good = dir.path().join("made.sqlite");
    let at = |name: &str, bytes: &[u8]| {
        fs::write(dir.path().join(name), bytes).unwrap();
        json!({"path": dir.path().join(name)})
    };
    let mut damaged = plain.clone();
    damaged[8192..12_288].fill(0x55);
    let mut wrong = bucket.sub("db");
    wrong["secret_access_key"] = json!("WRONGWRONG");
    for (kind, sub, word) in [
        ("file", json!({"path": "/nowhere/db"}), "there is no backup at /nowhere/db"),
        ("file", at("text", b"SELECT 1;"), "it is not a SQLite database"),
        ("file", at("short", &plain[..plain.len() / 2]), "bytes"),
        ("file", at("gz", &pack("gzip", &good)[..50_000]), "gzip stream has no end"),
        ("file", at("damaged", &damaged), "damaged"),
        ("s3", bucket.sub("db"), "there is no backup at s3://copies/db"),
        ("s3", wrong, "SignatureDoesNotMatch"),
        (
            "exec",
            json!({"command": format!("cat '{}'; echo why >&2; exit 3", good.display())}),
            "why",
        ),
        ("exec", json!({"command": ["/no/such/program"]}), "cannot be started"),
        ("exec", json!({"command": "sleep 600"}), "has written nothing for 1 s"),
    ] {
        let timeout = if word.contains("for 1 s") { "1s" } else { "30s" };
        let mut config = json!({"type": kind, "timeout": timeout, "sub": sub});
        let mut server = prepared(&config);
        server.spawn();
        let status = server.wait(WAIT_MAX);
        assert_eq!(status.code(), Some(1), "{word}");
        let log = server.log();
        assert!(log.contains("failed to start auto-restore: ") && log.contains(word), "{log}");
        assert!(!log.contains("WRONGWRONG"), "{log}");
        assert_eq!(leftovers(&server), Vec::<PathBuf>::new(), "{word}");
        server.kill9();
        config["continue_on_failure"] = json!(true);
        let [flag, path] = flags(server.temp_dir(), &config);
        server.change_flags(&[&flag, &path]);
        server.start();
        assert_eq!(server.query("SELECT * FROM sqlite_schema"), json!([]), "{word}");
        assert_eq!(counter(&server, "downloader", "num_downloads_fail"), 1);
    }
}

#[test]
fn writes_are_refused_until_the_restore_and_a_crash_only_delays_it() {
    let dir = tempfile::tempdir().unwrap();
    let plain = database(dir.path());
    let config = json!({"type": "file", "sub": {"path": dir.path().join("made.sqlite")}});
    let mut server = prepared(&config);
    // Simulates a crash that left a staged backup, which was then corrupted.
    let staged = server.directory().join("restore/copy");
    fs::create_dir_all(staged.parent().unwrap()).unwrap();
    fs::write(&staged, &plain[..plain.len() - 4096]).unwrap();
    for _ in 0..2 {
        server.spawn();
        let refusal = eventually("the leader refuses to write", WAIT_MAX, || {
            let body = b"[\"CREATE TABLE t(x)\"]";
            let mut client = crate::support::client::Client::connect(server.http()).ok()?;
            let reply = client.request("POST", "/db/execute", &[], body).ok()?;
            (reply.status() == 503 && reply.text().contains("is restoring")).then_some(reply)
        });
        assert!(refusal.text().contains("/readyz"), "{}", refusal.text());
        eventually("it knows that it leads", WAIT_MAX, || {
            server.get("/readyz").text().contains("leader ok").then_some(())
        });
        let ready = server.get("/readyz");
        assert_eq!(ready.status(), 503);
        assert!(ready.text().contains("the first database is being restored"), "{}", ready.text());
        let load = server.request("POST", "/db/load", &[], &plain);
        assert_eq!(load.status(), 503, "{}", load.text());
        eventually("it says why", WAIT_MAX, || {
            server.log().contains("it is tried again until it works").then_some(())
        });
        server.kill9();
    }
    fs::write(&staged, &plain).unwrap();
    server.start();
    assert_eq!(server.value("SELECT count(*) FROM t"), json!(2000));
    assert!(!server.directory().join("restore").exists(), "nothing is left of it");
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_restore_that_is_killed_at_any_time_completes_at_the_next_start() {
    let dir = tempfile::tempdir().unwrap();
    database(dir.path());
    let expected = {
        let config = json!({"type": "file", "sub": {"path": dir.path().join("made.sqlite")}});
        let mut server = prepared(&config);
        server.start();
        digest(&server)
    };
    // The source is slow, so that kills hit the download, check, load and cleanup phases.
    let path = dir.path().join("made.sqlite");
    let slow = format!("head -c 300000 '{0}'; sleep 0.1; tail -c +300001 '{0}'", path.display());
    let config = json!({"type": "exec", "sub": {"command": slow}});
    for delay in (0..24).map(|step| Duration::from_millis(20 * step)) {
        let mut server = prepared(&config);
        server.spawn();
        std::thread::sleep(delay);
        server.kill9();
        server.start();
        assert_eq!(digest(&server), expected, "killed after {delay:?}");
        assert!(!server.directory().join("restore").exists(), "killed after {delay:?}");
    }
}

#[test]
fn sigterm_cancels_the_download() {
    let mut server = prepared(&json!({"type": "exec", "sub": {"command": "sleep 600"}}));
    server.spawn();
    eventually("it fetches", WAIT_MAX, || server.log().contains("fetching").then_some(()));
    server.signal(rustix::process::Signal::TERM);
    server.wait(WAIT_MAX);
    assert_eq!(leftovers(&server), Vec::<PathBuf>::new());
}

#[test]
fn a_node_that_gives_up_its_unused_cluster_still_restores() {
    let (dir, mut server) = (tempfile::tempdir().unwrap(), Server::fresh());
    database(dir.path());
    let config = json!({"type": "file", "sub": {"path": dir.path().join("made.sqlite")}});
    let (file, other) = (dir.path().join("restore.json"), Server::fresh());
    fs::write(&file, config.to_string()).unwrap();
    server.kill9();
    let join = other.raft().to_string();
    server.change_flags(&[
        "-auto-restore",
        file.to_str().unwrap(),
        "-join",
        &join,
        "-bootstrap-expect",
        "2",
    ]);
    server.spawn();
    let has_fetched = || server.log().contains("bytes was fetched from").then_some(());
    eventually("the copy is fetched", super::test_target::WAIT_MAX, has_fetched);
    server.await_line("it starts as a new node");
}
