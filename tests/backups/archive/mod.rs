//! Tests the archive: the log entries that the leader stores at a backup target between backups,
//! for point-in-time recovery. Every point in time must be restorable, and a damaged archive must
//! never yield a wrong state.
//!
//! This file has the shared helpers, which start an archiving server, wait for its uploads, and
//! restore from the target with the client.

#[cfg(test)]
mod caches;
#[cfg(test)]
mod clock_setbacks;
mod damage;
#[cfg(test)]
mod diverged_timelines;
#[cfg(test)]
mod downloads;
#[cfg(test)]
mod drills;
#[cfg(test)]
mod encrypted;
mod exact;
mod groups;
#[cfg(test)]
mod healing;
#[cfg(test)]
mod histories;
mod indexes;
#[cfg(test)]
mod interrupted_loads;
#[cfg(test)]
mod later_rows;
mod lifecycle;
#[cfg(test)]
mod losses;
#[cfg(test)]
mod mistakes;
mod moments;
#[cfg(test)]
mod no_op_writes;
#[cfg(test)]
mod offsite;
#[cfg(test)]
mod oracle;
#[cfg(test)]
mod outages;
#[cfg(test)]
mod reload;
mod revert;
#[cfg(test)]
mod sample_apps;
#[cfg(test)]
mod shared_cache;
#[cfg(test)]
mod shortened;
#[cfg(test)]
mod stale;
mod stops;
#[cfg(test)]
mod traffic;
#[cfg(test)]
mod unset_clocks;

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use crate::backups::test_target::{TestTarget, WAIT_MAX, status};
use crate::support::programs::client_program;
use crate::support::server::{Options, Server};
use crate::support::{database, eventually, ports};

/// The configuration fields that turn the archive on. The interval is so long that backups are
/// taken only when the archive needs them.
fn archive_fields() -> Value {
    json!({ "log": "50ms", "timestamp": true, "interval": "1000h" })
}

/// The commands of a command backend that stores files in the target's directory. A test injects
/// faults by creating a file next to that directory: `waits` delays the upload of a backup, `fails`
/// makes `fetch` fail, and `hides` makes `fetch` print nothing.
fn backend_commands(target: &TestTarget) -> Value {
    fs::create_dir_all(target.dir()).expect("it can be made");
    let begin = format!("cd {} && f=$QUORLITE_BACKUP_NAME", target.dir().display());
    let wait = "case $f in *.log.*) ;; *) while [ -e ../waits ]; do sleep 0.05; done;; esac";
    let print = "[ ! -e ../fails ] && { [ -e ../hides ] || [ ! -e $f ] || cat $f; }";
    json!({
        "command": format!("{begin} && cat > $f.part && {wait} && mv $f.part $f"),
        "fetch": format!("{begin} && {print}"),
        "remove": format!("{begin} && rm $f"),
    })
}

/// Starts a server with a table `t`, and waits until its writes can be restored.
fn start_archiving(config: &str) -> Server {
    let server = Options::default().flags(&["-auto-backup", config]).start();
    server.execute(&["CREATE TABLE t (id INTEGER PRIMARY KEY, v DEFAULT (random()))"]);
    await_backup_at(&server, 0);
    server
}

/// Waits until the archive's status satisfies `condition`, and returns that status.
fn await_archive_status(server: &Server, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
    eventually(what, WAIT_MAX, || Some(status(server)["log"].take()).filter(&condition))
}

/// Waits until the archive has a backup that was taken at or after `entry`.
fn await_backup_at(server: &Server, entry: u64) {
    await_archive_status(server, "a copy", |log| log["last_copy_entry"].as_u64() >= Some(entry));
}

/// Waits until the archive has all writes so far, and returns the last entry.
fn await_archived(server: &Server) -> u64 {
    let entry = applied_index(server);
    await_archive_status(server, "the entries are archived", |log| {
        log["last_entry"].as_u64() >= Some(entry) && log["alarm"].is_null()
    });
    entry
}

fn applied_index(server: &Server) -> u64 {
    server.get("/db/digest").json()["index"].as_u64().expect("an index")
}

/// The schema and all rows of a node.
fn contents(server: &Server) -> Vec<String> {
    let path = server.temp_dir().join("live.db");
    fs::write(&path, server.get("/db/backup?fmt=delete&noleader").body).expect("it is written");
    database::contents(&path)
}

/// Runs the client on the target's archive. Returns its exit status, standard output and standard
/// error.
fn client(target: &TestTarget, words: &[&str]) -> (i32, String, String) {
    run_client(client_program(), target, words)
}

fn run_client(program: &str, target: &TestTarget, words: &[&str]) -> (i32, String, String) {
    let mut command = Command::new(program);
    command.args(words).env("QUORLITE_ARCHIVE", target.sibling("backup.json")).stdin(Stdio::null());
    // For some points in time, the client queries the cluster. Point it at an unused port, so that
    // no server answers unless the test passes `-H`.
    command.env("QUORLITE_HOST", format!("127.0.0.1:{}", ports::free_port()));
    let output = command.env("XDG_CACHE_HOME", target.sibling("cache")).output().expect("it runs");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code().expect("it exits"), text(&output.stdout), text(&output.stderr))
}

/// Restores the point in time that the arguments in `moment` select into a file. Returns the file's
/// contents, or the client's exit status and error message.
fn restored(target: &TestTarget, moment: &[&str]) -> Result<Vec<String>, (i32, String)> {
    let path = target.sibling("restored.db");
    fs::remove_file(&path).ok();
    let words = [&["restore", "-o", path.to_str().expect("it is text")], moment].concat();
    let (status, _, stderr) = client(target, &words);
    assert_eq!(path.exists(), status == 0, "{stderr}");
    if status == 0 { Ok(database::contents(&path)) } else { Err((status, stderr)) }
}

/// Restores the state just after `entry`. See `restored` for the result.
fn restored_after(target: &TestTarget, entry: u64) -> Result<Vec<String>, (i32, String)> {
    restored(target, &["--before", &(entry + 1).to_string()])
}

#[track_caller]
fn assert_refused(result: Result<Vec<String>, (i32, String)>, status: i32, words: &[&str]) {
    let (actual_status, stderr) = result.map(drop).expect_err("it is refused");
    assert!(
        actual_status == status && words.iter().all(|word| stderr.contains(word)),
        "{actual_status}: {stderr}"
    );
}

/// The archive's log files, in order.
fn log_files(target: &TestTarget) -> Vec<PathBuf> {
    let all = fs::read_dir(target.dir().join("b.gz.log")).expect("there is an archive").flatten();
    let logs = all.filter(|file| file.file_name().to_string_lossy().starts_with("0000000000"));
    let mut files: Vec<PathBuf> = logs.map(|file| file.path()).collect();
    files.sort();
    files
}

/// Writes enough to fill one archive log file, without leaving a large row in the database. Returns
/// the file's last entry.
fn fill_log_file(server: &Server) -> u64 {
    server.execute(&[
        "INSERT INTO t VALUES(0, randomblob(1200000))",
        "INSERT INTO t DEFAULT VALUES",
        "DELETE FROM t WHERE id = 0",
    ]);
    await_archived(server)
}
