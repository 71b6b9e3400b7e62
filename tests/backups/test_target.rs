//! Helpers for backup tests: a temporary backup target with its configuration file, and functions
//! that start a server, wait for its backups and inspect them.

use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use flate2::read::MultiGzDecoder;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::server::{Options, Server};
use crate::support::{database, eventually};

/// Timeout for all waits. It is generous because many tests run in parallel.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(60);

/// A temporary directory that holds a backup target, its configuration file and a test's other
/// files.
pub(crate) struct TestTarget {
    home: TempDir,
}

impl TestTarget {
    pub(crate) fn new() -> Self {
        Self { home: tempfile::tempdir().expect("a temporary directory can be made") }
    }

    /// The directory in which the backups are stored. `new` does not create it.
    pub(crate) fn dir(&self) -> PathBuf {
        self.home.path().join("copies")
    }

    /// Returns the path of a temporary file next to the backup directory.
    pub(crate) fn sibling(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// Writes a configuration of type `file` with the extra fields `more`. Returns its path.
    pub(crate) fn config(&self, more: &Value) -> String {
        let sub = json!({ "dir": self.dir(), "name": "b.gz" });
        self.write(json!({ "type": "file", "interval": "100ms", "min_free": 0, "sub": sub }), more)
    }

    /// Writes a configuration of type `exec`.
    pub(crate) fn exec_config(&self, sub: &Value, more: &Value) -> String {
        self.write(json!({ "type": "exec", "interval": "100ms", "min_free": 0, "sub": sub }), more)
    }

    fn write(&self, mut config: Value, more: &Value) -> String {
        for (name, value) in more.as_object().expect("fields") {
            config[name] = value.clone();
        }
        // The directory is next to the nodes' data. A test passes `null` to leave this unstated.
        if config["type"] == "file" && more.get("same_disk").is_none() {
            config["same_disk"] = json!(true);
        }
        let path = self.sibling("backup.json");
        fs::write(&path, config.to_string()).expect("a file can be written");
        path.to_str().expect("it is text").to_owned()
    }

    /// Lists the backups in sorted order, without the metadata and the directory of log and
    /// settings.
    pub(crate) fn backups(&self) -> Vec<String> {
        let mut names = self.names();
        names.retain(|name| !name.ends_with(".json") && !name.ends_with(".log"));
        names
    }

    /// Lists all files in the backup directory.
    pub(crate) fn names(&self) -> Vec<String> {
        let Ok(entries) = fs::read_dir(self.dir()) else { return Vec::new() };
        let mut names: Vec<String> = entries
            .map(|entry| entry.expect("it can be read").file_name().to_string_lossy().into_owned())
            .collect();
        names.sort();
        names
    }

    /// Returns the catalogue, or null if there is none yet.
    pub(crate) fn catalogue(&self) -> Value {
        let text = fs::read(self.dir().join("b.gz.catalogue.json")).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }

    /// Decompresses a backup and returns the path of the result.
    pub(crate) fn unpack(&self, name: &str) -> PathBuf {
        unpack(&self.dir().join(name), &self.sibling("unpacked"))
    }
}

/// Decompresses a file and asserts that it is a complete, valid database.
pub(crate) fn unpack(packed: &Path, to: &Path) -> PathBuf {
    let packed = fs::File::open(packed).expect("the copy is there");
    let mut bytes = Vec::new();
    MultiGzDecoder::new(packed).read_to_end(&mut bytes).expect("the copy is whole");
    fs::write(to, bytes).expect("a file can be written");
    database::assert_intact(to);
    to.to_owned()
}

/// Starts a server with this backup configuration and creates table `t`.
pub(crate) fn server(config: &str) -> Server {
    let server = Options::default().flags(&["-auto-backup", config]).start();
    server.execute(&["CREATE TABLE t (id INTEGER PRIMARY KEY, v)"]);
    server
}

/// Returns the `auto_backups` section of the server's status.
pub(crate) fn status(server: &Server) -> Value {
    server.get("/status").json()["auto_backups"].clone()
}

/// Returns one of the rqlite-compatible `uploader` counters.
pub(crate) fn counter(server: &Server, name: &str) -> u64 {
    let all = server.get("/debug/vars?key=uploader").json();
    all["uploader"][name].as_u64().unwrap_or_else(|| panic!("{name} in {all}"))
}

/// Waits until a backup covers all writes so far, and returns the backup status. Two checks that
/// find no change show this. A single check is not enough, because it may have started before the
/// last write.
pub(crate) fn await_backup(server: &Server) -> Value {
    let skip_count =
        || counter(server, "num_uploads_skipped") + counter(server, "num_uploads_skipped_id");
    let before = skip_count();
    eventually("a backup of everything", WAIT_MAX, || {
        let now = status(server);
        (skip_count() >= before + 2 && now["failures"] == 0).then_some(now)
    })
}
