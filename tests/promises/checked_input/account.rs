//! A fixture for these tests: a node with one row, an account balance. Flipping one bit changes the
//! balance but leaves a valid database, so only a checksum can detect the damage.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::client::program::{RunOutput, quorlite};
use crate::support::corrupt;
use crate::support::server::Server;

pub(super) const SAVED: &str = "balance 1000";
/// The value after [`corrupt_value`] has flipped a bit.
pub(super) const CORRUPTED: &str = "balance 1001";
/// The value after [`spend`].
pub(super) const SPENT: &str = "empty";

pub(super) const READ: &str = "SELECT v FROM t";

pub(super) fn open() -> Server {
    let server = Server::fresh();
    let insert = format!("INSERT INTO t VALUES(1, '{SAVED}')");
    server.execute(&["CREATE TABLE t(id INTEGER PRIMARY KEY, v)", &insert]);
    server
}

/// Overwrites the balance, and returns the entry of that write.
pub(super) fn spend(server: &Server) -> u64 {
    let update = json!([format!("UPDATE t SET v = '{SPENT}'")]);
    server.post("/db/execute?raft_index", &update).json()["raft_index"].as_u64().expect("an entry")
}

pub(super) fn corrupt_value(path: &Path) {
    assert!(corrupt::flip_text(path, SAVED) > 0, "{path:?} holds the value");
}

/// Returns the files in `dir` that contain the saved value, and asserts that there is at least one.
pub(super) fn files_with_value(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).expect("it is a folder").flatten().map(|entry| entry.path());
    let found: Vec<_> =
        paths.filter(|path| path.is_file() && corrupt::count_text(path, SAVED) > 0).collect();
    assert!(!found.is_empty(), "a file in {dir:?} holds the value");
    found
}

/// Runs the client with the arguments in `line`. Any text after ` < ` is its standard input.
pub(super) fn run(server: &Server, line: &str) -> RunOutput {
    let (words, input) = line.split_once(" < ").unwrap_or((line, ""));
    quorlite(server, &words.split(' ').collect::<Vec<_>>()).input(format!("{input}\n")).run()
}

/// Writes `target.json`, which configures backups named `app.db` in `dir`. Returns its path.
pub(super) fn write_target(server: &Server, dir: &Path, mut fields: Value) -> String {
    fields["type"] = json!("file");
    fields["same_disk"] = json!(true);
    fields["sub"] = json!({"dir": dir, "name": "app.db"});
    let path = server.temp_dir().join("target.json");
    fs::write(&path, fields.to_string()).expect("a file can be written");
    path.display().to_string()
}

/// Adds a target with an archive to the cluster. Returns its directory, which then contains a
/// backup.
pub(super) fn add_target(server: &Server, compress: &str) -> PathBuf {
    let dir = server.temp_dir().join("target");
    fs::create_dir(&dir).expect("a folder can be made");
    let fields = json!({"interval": "1h", "timestamp": true, "log": "1s", "compress": compress});
    write_target(server, &dir, fields);
    run(server, "backups add target.json").expect();
    run(server, "backups sync").expect();
    dir
}
