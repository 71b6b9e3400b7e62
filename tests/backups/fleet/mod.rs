//! Tests the commands that work on backup targets alone, for clusters and for protected files:
//! `verify --all`, `mirror --from` and `restore -o --replace`.
//!
//! This file has the shared fixture, a directory with one target for each source.

#[cfg(test)]
mod mirrors;
#[cfg(test)]
mod protected;
#[cfg(test)]
mod replace;
#[cfg(test)]
mod verify_all;

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;
use tempfile::TempDir;

use crate::client::program::{Call, RunOutput, quorlite, quorlite_alone};
use crate::support::ports;
use crate::support::server::{Options, Server};

struct Fleet {
    home: TempDir,
}

impl Fleet {
    fn new() -> Self {
        Self { home: tempfile::tempdir().expect("a temporary directory can be made") }
    }

    /// A path in the directory in which the client runs.
    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// The directory of a target. `name` is its path below the fleet's URL.
    fn target(&self, name: &str) -> PathBuf {
        self.path("fleet").join(name)
    }

    fn url(&self, name: &str) -> String {
        format!("file://{}", self.target(name).display())
    }

    /// The URL with which a source writes a target, with the further parameters `more`.
    fn writer_url(&self, name: &str, more: &str) -> String {
        fs::create_dir_all(self.target(name)).expect("it can be made");
        let log = if more.contains("log=") { "" } else { "log=50ms&" };
        format!("{}?same_disk=true&min_free=0&{log}{more}", self.url(name))
    }

    /// Starts a node that has a backup with the table `t` at the target `name`.
    fn cluster(&self, name: &str, more: &str) -> Server {
        start_node(&self.writer_url(name, more))
    }

    /// Prepares a call of the client, which finds no node.
    fn call(&self, line: &str) -> Call {
        quorlite_alone(self.home.path(), &line.split(' ').collect::<Vec<_>>())
            .environment("QUORLITE_HOST", &format!("127.0.0.1:{}", ports::free_port()))
    }

    fn run(&self, line: &str) -> RunOutput {
        self.call(line).run()
    }

    /// Runs `verify --all --json` with further `options`. Returns its status and its databases.
    fn verify(&self, options: &str) -> (i32, Vec<Value>) {
        parse_report(&self.run(format!("verify --json --all {} {options}", self.url("")).trim()))
    }

    /// The log files of a target, in order.
    fn log_files(&self, name: &str) -> Vec<PathBuf> {
        let mut files = files_in(&self.target(name).join("quorlite.db.gz.log"));
        files.retain(|path| file_name(path).starts_with("0000000000"));
        files
    }

    /// The full backups of a target, in order.
    fn backups(&self, name: &str) -> Vec<PathBuf> {
        let mut files = files_in(&self.target(name));
        files.retain(|path| file_name(path).ends_with("_quorlite.db.gz"));
        files
    }
}

/// Starts a node with this target, and takes a backup that has the table `t`.
fn start_node(target: &str) -> Server {
    let node = Options::default().flags(&["-auto-backup", target]).start();
    node.execute(&["CREATE TABLE t (v)"]);
    quorlite(&node, &["backups", "now"]).run().expect();
    node
}

/// Runs one statement, and waits until the node's target has it.
fn write(node: &Server, sql: &str) {
    node.execute(&[sql]);
    quorlite(node, &["backups", "sync"]).run().expect();
}

fn parse_report(output: &RunOutput) -> (i32, Vec<Value>) {
    let report: Value = serde_json::from_str(&output.stdout).expect(&output.stderr);
    assert_eq!(report["ok"], output.status == Some(0), "{report}");
    (output.status.expect("it exits"), report["databases"].as_array().expect("a list").clone())
}

/// Returns `NAME RESULT` for each database.
fn results(databases: &[Value]) -> Vec<String> {
    let text = |value: &Value| value.as_str().expect("it is text").to_owned();
    databases.iter().map(|it| format!("{} {}", text(&it["name"]), text(&it["result"]))).collect()
}

fn files_in(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut files: Vec<_> = entries.map(|entry| entry.path()).collect();
    files.sort();
    files
}

fn file_name(path: &Path) -> String {
    path.file_name().expect("it has a name").to_string_lossy().into_owned()
}
