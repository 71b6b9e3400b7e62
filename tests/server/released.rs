//! Everything that a release has stored opens whole. `scripts/store-release` has packed the data.

use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;

use flate2::read::GzDecoder;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::client::program::{quorlite, quorlite_alone};
use crate::support::server::{Options, START_MAX, Server};
use crate::support::{database, eventually};

const RELEASES: [&str; 2] = ["0.3.0", "0.4.0"];

/// The releases that have `quorlited init`, idempotency keys, locks and mirrors.
const WITH_INIT: [&str; 1] = ["0.4.0"];

const FIRST: &str = include_str!("../releases/first.sql");
const SECOND: &str = include_str!("../releases/second.sql");

fn unpack(release: &str) -> TempDir {
    let path = format!("{}/tests/releases/{release}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    let folder = tempfile::tempdir().expect("a temporary directory can be made");
    let packed = File::open(path).expect("the release has its data");
    tar::Archive::new(GzDecoder::new(packed)).unpack(folder.path()).expect("it is a tar file");
    folder
}

/// What plain SQLite makes of the SQL.
fn truth(folder: &Path, sql: &str) -> Vec<String> {
    let path = folder.join("truth.db");
    database::create(&path, sql);
    database::contents(&path)
}

fn contents(server: &Server) -> Vec<String> {
    quorlite(server, &["backup", "copy.db"]).run().expect();
    database::contents(&server.scratch().join("copy.db"))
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
        assert_eq!(contents(&server), truth(stored.path(), &both));

        let pinned = fs::read(stored.path().join("digest.json")).unwrap();
        let pinned: Value = serde_json::from_slice(&pinned).unwrap();
        assert_eq!(server.get("/db/digest").json()["digest"], pinned["digest"], "{release}");
        eventually("the old events arrive", START_MAX, || {
            let sent = fs::read_to_string(&events).unwrap_or_default();
            (sent.contains("\"ann\"") && sent.contains("after the takeover")).then_some(())
        });

        let later = "INSERT INTO orders VALUES(1, 20);";
        server.execute(&[later]);
        server.restart();
        assert_eq!(contents(&server), truth(stored.path(), &(both + later)));
    }
}

#[test]
fn backups_and_archives_restore() {
    for release in RELEASES {
        let stored = unpack(release);
        let folder = stored.path();
        for (name, is_append_only) in [("clear", false), ("vault", true)] {
            let target = json!({
                "type": "file", "interval": "1h", "timestamp": true, "log": "10s",
                "append_only": is_append_only,
                "sub": {"dir": folder.join(name), "name": "app.db.gz"},
            });
            fs::write(folder.join("target.json"), target.to_string()).unwrap();
            let from = ["--from", "target.json", "--identity", "not-a-secret.key"];
            quorlite_alone(folder, &[&["verify"], &from[..]].concat()).run().expect();
            for (wish, sql) in [
                (&["--at", "latest"][..], [FIRST, SECOND].concat()),
                (&["--newest-copy"], FIRST.to_owned()),
            ] {
                let restore = [&["restore", "-o", "restored.db"], &from[..], wish].concat();
                quorlite_alone(folder, &restore).run().expect();
                let restored = folder.join("restored.db");
                assert_eq!(database::contents(&restored), truth(folder, &sql), "{name} {wish:?}");
                fs::remove_file(restored).unwrap();
            }
        }
        let server = Server::fresh();
        quorlite(&server, &["restore", folder.join("first.db").to_str().unwrap()]).run().expect();
        assert_eq!(contents(&server), truth(folder, FIRST));
    }
}

#[test]
fn a_box_of_init_keeps_its_password_flags_keys_locks_and_mirror() {
    for release in WITH_INIT {
        let stored = unpack(release);
        let (folder, directory) = (stored.path(), stored.path().join("secured"));
        let server = Options::default().directory(&directory).ready(Arc::new(|_| true)).start();
        let (host, options) = (server.http().to_string(), directory.join("client.conf"));
        let client = |words: &[&str]| {
            let call = quorlite_alone(folder, &[&["-H", &host], words].concat());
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
        assert!(number(fence) > number(fs::read_to_string(folder.join("fence")).unwrap()));

        client(&["execute", payment]).expect();
        client(&["mirror", "--once", "mirror/app.db"]).expect();
        client(&["backup", "copy.db"]).expect();
        let mirrored = database::contents(&folder.join("mirror/app.db"));
        assert_eq!(mirrored, database::contents(&folder.join("copy.db")));
    }
}
