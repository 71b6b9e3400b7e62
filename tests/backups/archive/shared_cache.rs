//! Tests that concurrent client commands do not disturb each other when they share the client's
//! cache of database states that were rebuilt from the archive.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::json;

use crate::client::program::Running;
use crate::support::eventually;
use crate::support::programs::client_program;
use crate::support::server::{Options, Server};

/// An archive in which the table `t` has `n` rows before `entries[n]`.
struct ArchivedRows {
    server: Server,
    home: tempfile::TempDir,
    url: String,
    entries: Vec<String>,
}

impl ArchivedRows {
    fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        fs::create_dir(home.path().join("target")).unwrap();
        let url = format!("file://{}/target?min_free=0", home.path().display());
        let server = Options::default().flags(&["-auto-backup", &url]).start();
        let mut rows = Self { server, home, url, entries: Vec::new() };
        rows.server.execute(&["CREATE TABLE t(v)"]);
        rows.run(&["backups", "sync"]);
        for _ in 0..6 {
            let reply =
                rows.server.post("/db/execute?raft_index", &json!(["INSERT INTO t VALUES(1)"]));
            rows.entries.push(reply.json()["raft_index"].to_string());
        }
        rows.run(&["backups", "sync"]);
        rows
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(client_program());
        command.args(words).env_clear().env("HOME", self.home.path()).stdin(Stdio::null());
        command.env("QUORLITE_HOST", self.server.http().to_string());
        command
    }

    fn run(&self, words: &[&str]) -> String {
        let output = self.command(words).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn query<'a>(&'a self, state: usize, sql: &'a str) -> [&'a str; 8] {
        ["query", "-f", "list", "--from", &self.url, "--before", &self.entries[state], sql]
    }

    fn check_state(&self, state: usize) {
        assert_eq!(self.run(&self.query(state, "SELECT count(*) FROM t")), format!("{state}\n"));
    }

    fn cached_files(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.home.path().join(".cache/quorlite/states"));
        entries.into_iter().flatten().map(|entry| entry.unwrap().path()).collect()
    }
}

#[test]
fn a_reader_keeps_its_state_and_leaves_nothing_when_it_is_killed() {
    let rows = ArchivedRows::new();
    let endless =
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT max(i) FROM n";
    rows.check_state(0);
    let reader =
        Running(rows.command(&rows.query(0, endless)).stderr(Stdio::null()).spawn().unwrap());
    let file = eventually("the reader has the state", Duration::from_secs(60), || {
        rows.cached_files().iter().map(|dir| dir.join("state.db")).find(|path| path.is_file())
    });
    (1..4).for_each(|state| rows.check_state(state));
    assert!(file.exists());
    drop(reader);
    rows.check_state(3);
    assert!(!file.exists());
    assert_eq!(rows.cached_files().len(), 2);
}

#[test]
fn parallel_commands_each_get_the_right_state() {
    let rows = &ArchivedRows::new();
    std::thread::scope(|scope| {
        // Two of the threads begin with the same state.
        for first in [0, 0, 2, 4] {
            scope.spawn(move || (first..first + 6).for_each(|state| rows.check_state(state % 6)));
        }
    });
    rows.check_state(0);
    assert_eq!(rows.cached_files().len(), 2);
}
