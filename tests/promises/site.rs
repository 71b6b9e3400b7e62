//! A fixture for tests of restores: a backup target that several clusters use in turn, with helpers
//! that restore from it and read the result with plain SQLite.

use std::fs;
use std::time::Duration;

use tempfile::TempDir;

use super::terminal::{enter, output, shell};
use crate::client::program::RunOutput;
use crate::support::server::{Options, Server};
use crate::support::{database, eventually};

pub(super) const WAIT_MAX: Duration = Duration::from_secs(60);
pub(super) const ROWS: &str = "SELECT ifnull(group_concat(v, ' '), '') FROM t";
pub(super) const SYNC: &str = "quorlite backups sync";

pub(super) struct Site {
    pub(super) dir: TempDir,
    /// The target's URL for servers that back up to it. It ends with a query parameter, so that
    /// more can be appended with `&`.
    pub(super) url: String,
    /// The target's URL for restores, which includes the secret key if the target is encrypted.
    pub(super) source: String,
}

impl Site {
    pub(super) fn new(parameters: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("target")).unwrap();
        let url =
            format!("file://{}/target?same_disk=true&min_free=0{parameters}", dir.path().display());
        Self { dir, source: url.clone(), url }
    }

    /// An encrypted target whose secret key the servers that back up to it do not have.
    pub(super) fn encrypted() -> Self {
        let mut site = Self::new("");
        let stdout = site.enter("quorlite keygen -o key").expect();
        let recipient = stdout.split_whitespace().find(|word| word.starts_with("age1")).unwrap();
        site.url += &format!("&recipient={recipient}");
        site.source += &format!("&identity_file={}/key", site.dir.path().display());
        site
    }

    /// Runs a command line with `$URL` set to `source`, and without a server to connect to.
    pub(super) fn enter(&self, line: &str) -> RunOutput {
        let unused_addr = format!("127.0.0.1:{}", crate::support::ports::free_port());
        output(
            shell(self.dir.path(), line).env("URL", &self.source).env("QUORLITE_HOST", unused_addr),
        )
    }

    pub(super) fn node(&self) -> Options {
        Options::default().flags(&["-auto-backup", &self.url])
    }

    /// Starts a new, empty cluster that backs up to this target, and writes one row.
    pub(super) fn new_cluster(&self, row: &str) -> Server {
        let server = self.node().start();
        server.execute(&["CREATE TABLE t(v)"]);
        insert(&server, row);
        server
    }

    /// Options for a host without a persistent disk, which restores from this target when it
    /// starts.
    pub(super) fn boot(&self, parameters: &str) -> Options {
        self.node().flags(&["-auto-restore", &format!("{}{parameters}", self.source)])
    }

    /// Makes a replica take over (a manual failover) when it has only the row `a`. Before that, the
    /// voter writes the rows `missed` while the replica is stopped. After the takeover, the replica
    /// writes `new_rows`. Returns the voter, which is stopped.
    pub(super) fn take_over_from_voter(&self, missed: &[&str], new_rows: &[&str]) -> Server {
        let mut voter = self.new_cluster("a");
        let join = ["-node-id", "2", "-raft-non-voter", "-join", &voter.raft().to_string()];
        let mut replica = self.node().flags(&join).start();
        enter(&replica, "quorlite ready --sync --wait 1m").expect();
        replica.terminate(rustix::process::Signal::TERM);
        missed.iter().for_each(|row| insert(&voter, row));
        enter(&voter, SYNC).expect();
        voter.kill9();
        replica.spawn();
        eventually("it takes over", WAIT_MAX, || {
            (enter(&replica, "quorlite takeover --yes").status == Some(0)).then_some(())
        });
        new_rows.iter().for_each(|row| insert(&replica, row));
        let output = enter(&replica, SYNC);
        assert_eq!(output.status, Some(i32::from(!missed.is_empty())), "{output:?}");
        voter
    }

    /// Restores with these options, and returns the rows or the error message.
    pub(super) fn restore(&self, options: &str) -> Result<String, String> {
        let way = if self.url.contains("log=off") { "--newest-copy" } else { "" };
        let output = self.enter(&format!(
            "rm -f got.db; quorlite restore --from $URL -o got.db {way} {options}"
        ));
        if output.status != Some(0) {
            return Err(output.stderr);
        }
        let restored = database::open(&self.dir.path().join("got.db"));
        Ok(restored.query_row(ROWS, [], |row| row.get(0)).unwrap())
    }

    /// Asserts that the probes succeed, and that a plain restore returns the cluster's rows.
    #[track_caller]
    pub(super) fn assert_restorable(&self, server: &Server) {
        enter(server, SYNC).expect();
        enter(server, "quorlite doctor").expect();
        assert_eq!(server.value(ROWS), self.restore("").unwrap());
    }
}

pub(super) fn insert(server: &Server, row: &str) {
    server.execute(&[&format!("INSERT INTO t VALUES('{row}')")]);
}

/// Writes a row, and waits until the target has it.
#[track_caller]
pub(super) fn store(server: &Server, row: &str) {
    insert(server, row);
    enter(server, SYNC).expect();
}

pub(super) fn timeline(server: &Server) -> String {
    server.get("/status?key=auto_backups.log").json()["timeline"].as_str().unwrap().to_owned()
}
