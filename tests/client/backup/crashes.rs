//! Tests that a kill or an I/O error at any step of `backup` leaves either the complete old backup
//! or the complete new one.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::{
    assert_sidecar_matches, file_names, fill, make_dir, path_str, read_stderr, sidecar, spawn,
};
use crate::client::program::{DEFAULT_SIGNALS, quorlite};
use crate::support::disk::Disk;
use crate::support::programs::client_program;
use crate::support::server::Server;
use crate::support::skipping::has_strace;

/// Number of kill times, spread over the duration of one run.
const KILLS: u32 = 40;

/// A server, an old backup of its database, and the expected bytes of the new backup.
struct CrashFixture {
    server: Server,
    dir: PathBuf,
    path: PathBuf,
    old: Vec<u8>,
    old_sidecar: Vec<u8>,
    new: Vec<u8>,
}

impl CrashFixture {
    fn new(rows: u32) -> CrashFixture {
        let server = Server::fresh();
        server.execute(&["CREATE TABLE a (x)"]);
        let dir = make_dir(&server, "scene");
        let path = dir.join("app.db");
        quorlite(&server, &["backup", "-o", path_str(&path)]).run().expect();
        let old = fs::read(&path).expect("it is there");
        let old_sidecar = fs::read(dir.join("app.db.json")).expect("it is there");
        fill(&server, rows);
        let new = server.get("/db/backup").body;
        assert!(new.len() > old.len(), "they can be told apart");
        CrashFixture { server, dir, path, old, old_sidecar, new }
    }

    /// Puts the old backup back.
    fn reset(&self) {
        fs::write(&self.path, &self.old).expect("it can be written");
        fs::write(self.dir.join("app.db.json"), &self.old_sidecar).expect("it can be written");
    }

    fn arguments(&self) -> [String; 5] {
        let port = self.server.http().port().to_string();
        ["-p", &port, "backup", "-o", path_str(&self.path)].map(str::to_owned)
    }

    /// Asserts that the file is the old or the new backup. Returns true for the new one.
    fn assert_intact(&self, context: &str) -> bool {
        let contents = fs::read(&self.path).expect("one of them is there");
        assert!(
            contents == self.old || contents == self.new,
            "{context}: {} bytes",
            contents.len()
        );
        assert_sidecar_matches(&self.path, context);
        contents == self.new
    }

    /// Asserts that the next run succeeds and cleans up after earlier runs.
    fn assert_next_run_succeeds(&self, context: &str) {
        quorlite(&self.server, &["backup", "-o", path_str(&self.path)]).run().expect();
        assert!(self.assert_intact(context), "{context}");
        assert_eq!(file_names(&self.dir), ["app.db", "app.db.json"], "{context}");
        assert!(sidecar(&self.path).is_some(), "{context}");
    }
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_kill_at_any_moment_leaves_the_old_backup_or_the_new_one() {
    let fixture = CrashFixture::new(12_000);
    let arguments = fixture.arguments();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let began = Instant::now();
    assert_eq!(spawn(&fixture.dir, &arguments).wait().unwrap().code(), Some(0));
    let run_time = began.elapsed();
    let (mut replaced, mut unfinished) = (0, 0);
    for kill in 0..KILLS {
        fixture.reset();
        let mut child = spawn(&fixture.dir, &arguments);
        std::thread::sleep(run_time * kill / KILLS);
        child.kill().unwrap();
        child.wait().unwrap();
        replaced += u32::from(fixture.assert_intact(&format!("kill {kill}")));
        unfinished += u32::from(fixture.dir.join(".app.db.part").exists());
    }
    let sql = [&arguments[..], &["--fmt", "sql"]].concat();
    for kill in 0..KILLS / 4 {
        fixture.reset();
        let mut child = spawn(&fixture.dir, &sql);
        std::thread::sleep(run_time * kill / 5);
        child.kill().unwrap();
        child.wait().unwrap();
        assert_sidecar_matches(&fixture.path, "while a text is looked into");
    }
    assert!(unfinished > 0, "no kill came in the middle of a transfer");
    assert!(replaced < KILLS, "every kill came too late");
    fixture.assert_next_run_succeeds("after the kills");
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn an_interrupt_at_any_moment_leaves_nothing_behind() {
    let fixture = CrashFixture::new(12_000);
    let arguments = fixture.arguments();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    for form in [&[][..], &["--fmt", "sql"], &["--compress"]] {
        let arguments = [&arguments[..], form].concat();
        let began = Instant::now();
        assert_eq!(spawn(&fixture.dir, &arguments).wait().unwrap().code(), Some(0));
        let run_time = began.elapsed();
        let mut interrupted = 0;
        // The machine's speed may have changed since the timed run, so add earlier and later delays
        // in case too few runs are interrupted.
        let more = (1..=40).map(|step| run_time * step * step / 400);
        for (attempt, delay) in (0..15).map(|step| run_time * step / 15).chain(more).enumerate() {
            if attempt >= 15 && interrupted > 3 {
                break;
            }
            fixture.reset();
            let mut child = spawn(&fixture.dir, &arguments);
            std::thread::sleep(delay);
            let pid = i32::try_from(child.id()).ok().and_then(Pid::from_raw).unwrap();
            // The client may have exited already.
            kill_process(pid, Signal::INT).ok();
            let status = child.wait().unwrap().code();
            // A signal that arrives before the handler is installed kills the client.
            assert!(matches!(status, Some(0 | 9) | None), "{form:?} {attempt}: {status:?}");
            interrupted += u32::from(status == Some(9));
            let left = file_names(&fixture.dir);
            let is_clean = left == ["app.db", "app.db.json"] || left == ["app.db"];
            assert!(is_clean, "{form:?} {attempt}: {left:?}");
            assert_sidecar_matches(&fixture.path, "interrupted");
            let contents = fs::read(&fixture.path).unwrap();
            assert!(
                status == Some(0) || contents == fixture.old || sidecar(&fixture.path).is_some()
            );
        }
        assert!(interrupted > 3, "{form:?}: only {interrupted} were interrupted");
    }
}

/// Runs the client with an strace injection. Returns the exit status (`None` if killed) and stderr.
fn run_with_injection(fixture: &CrashFixture, inject: &str) -> (Option<i32>, String) {
    let mut command = Command::new(DEFAULT_SIGNALS[0]);
    command.args([DEFAULT_SIGNALS[1], "strace"]);
    command.args(["-f", "-qq", "-o", "/dev/null", "-e", &format!("inject={inject}")]);
    command.arg(client_program()).args(fixture.arguments()).current_dir(&fixture.dir);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("strace starts");
    let stderr = read_stderr(&mut child);
    (child.wait().expect("it can be waited for").code(), stderr)
}

#[test]
fn a_kill_at_each_step_of_publishing_leaves_the_old_backup_or_the_new_one() {
    if !has_strace() {
        return;
    }
    let fixture = CrashFixture::new(100);
    let mut outcomes = Vec::new();
    // A run syncs the backup and the sidecar once each and the directory three times. It removes a
    // temporary directory and the old sidecar, and renames three times.
    for (call, times) in
        [("fsync", 5), ("unlink", 2), ("rename", 3), ("ftruncate", 1), ("flock", 1)]
    {
        for when in 1..=times {
            fixture.reset();
            let inject = format!("{call}:signal=KILL:when={when}");
            let (status, stderr) = run_with_injection(&fixture, &inject);
            assert_eq!((status, stderr.as_str()), (None, ""), "{inject}");
            outcomes.push(fixture.assert_intact(&inject));
            // The next run recognizes the leftovers and does not rename them aside.
            fixture.assert_next_run_succeeds(&inject);
        }
    }
    assert!(outcomes.contains(&true) && outcomes.contains(&false), "{outcomes:?}");
    fixture.assert_next_run_succeeds("after the kills");
}

#[test]
fn a_failure_at_each_step_is_reported_and_cleaned_up() {
    if !has_strace() {
        return;
    }
    let fixture = CrashFixture::new(100);
    fs::set_permissions(&fixture.path, fs::Permissions::from_mode(0o640)).unwrap();
    let mut replaced = 0;
    for (inject, message) in [
        ("fsync:error=EIO:when=1", ".app.db.part: Input/output error"),
        ("fsync:error=EIO:when=2", ".app.db.json.part: Input/output error"),
        ("fsync:error=EIO:when=3", "Input/output error"),
        ("fsync:error=EIO:when=4", "app.db is replaced, but not described"),
        ("fsync:error=EIO:when=5", "app.db is replaced, but not described"),
        ("rename:error=EIO:when=1", "cannot replace"),
        ("rename:error=EIO:when=2", "cannot replace"),
        ("rename:error=EIO:when=3", "app.db is replaced, but not described"),
        ("ftruncate:error=EIO:when=1", ".app.db.part: Input/output error"),
        // `fchmod` copies the permissions of the old backup.
        ("fchmod:error=EIO:when=1", ".app.db.part: Input/output error"),
        ("fstatfs,statfs:error=EIO", "free space"),
    ] {
        fixture.reset();
        let (status, stderr) = run_with_injection(&fixture, inject);
        assert_eq!(status, Some(8), "{inject}: {stderr}");
        assert!(stderr.contains(message) && stderr.contains("app.db"), "{inject}: {stderr}");
        replaced += u32::from(fixture.assert_intact(inject));
        let left = file_names(&fixture.dir);
        let is_clean = left.iter().all(|name| ["app.db", "app.db.json"].contains(&name.as_str()));
        assert!(is_clean, "{inject}: {left:?}");
    }
    assert_eq!(replaced, 3);
    fixture.reset();
    let (status, stderr) = run_with_injection(&fixture, "fchmod:error=EPERM");
    assert_eq!(status, Some(0), "a share with fixed modes: {stderr}");
    let (status, stderr) = run_with_injection(&fixture, "flock:error=ENOLCK");
    assert_eq!(status, Some(0), "a share without flock: {stderr}");
    fixture.assert_next_run_succeeds("after the failures");
}

#[test]
fn a_backup_succeeds_in_a_directory_that_cannot_be_synced() {
    if !has_strace() {
        return;
    }
    let fixture = CrashFixture::new(100);
    // The first two syncs are for files, the rest for the directory.
    let (status, stderr) = run_with_injection(&fixture, "fsync:error=EINVAL:when=3+");
    assert_eq!(status, Some(0), "{stderr}");
    assert_eq!(stderr.matches("cannot sync directories").count(), 1, "{stderr}");
    assert!(fixture.assert_intact("not synced"));
}

#[test]
fn a_signal_during_publishing_reports_the_written_backup() {
    if !has_strace() {
        return;
    }
    let fixture = CrashFixture::new(100);
    // A SIGINT injected by strace comes from the kernel, like that of Ctrl-C, so the client
    // terminates by the signal and has no exit status.
    for (signal, done, interrupted) in [("TERM", Some(0), Some(9)), ("INT", None, None)] {
        fixture.reset();
        // The second rename gives the backup its final name.
        let (status, stderr) =
            run_with_injection(&fixture, &format!("rename:signal={signal}:when=2"));
        assert!(fixture.assert_intact("interrupted while it is published"));
        let is_done = status == done && stderr.contains("verified");
        let is_reported =
            status == interrupted && stderr.contains("app.db is written, but a signal");
        assert!(is_done || is_reported, "{signal}: {status:?}: {stderr}");
        assert_eq!(file_names(&fixture.dir), ["app.db", "app.db.json"]);
    }
}

#[test]
fn a_failed_removal_is_reported_after_the_new_backup() {
    if !has_strace() {
        return;
    }
    let server = Server::fresh();
    let dir = make_dir(&server, "stuck");
    let port = server.http().port().to_string();
    let pattern = dir.join("app-%Y.db");
    quorlite(&server, &["backup", "-o", path_str(&dir.join("app-2001.db"))]).run().expect();
    let mut command = Command::new("strace");
    let inject = "inject=unlink:error=EACCES:when=1";
    let old = dir.join("app-2001.db");
    command.args(["-f", "-qq", "-o", "/dev/null", "-e", inject, "-P", path_str(&old)]);
    command.arg(client_program()).args(["-p", &port, "backup", "--json", "--keep", "1"]);
    command.args(["-o", path_str(&pattern)]).stdin(Stdio::null());
    let ran = command.output().unwrap();
    let stderr = String::from_utf8(ran.stderr).unwrap();
    assert_eq!(ran.status.code(), Some(8), "{stderr}");
    assert!(stderr.contains(", verified, "), "{stderr}");
    assert!(stderr.contains(".db is written, but cannot remove an old backup"), "{stderr}");
    let object: serde_json::Value = serde_json::from_slice(&ran.stdout).unwrap();
    assert_eq!((&object["removed"], &object["verified"]), (&json!([]), &json!(true)));
    assert_eq!(file_names(&dir).len(), 4, "{:?}", file_names(&dir));
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_full_disk_leaves_the_old_backup_and_the_free_space() {
    let Some(disk) = Disk::mount(32) else { return };
    let server = Server::fresh();
    server.execute(&["CREATE TABLE a (x)"]);
    let path = disk.path().join("app.db");
    quorlite(&server, &["backup", "-o", path_str(&path)]).run().expect();
    let old = fs::read(&path).unwrap();
    fill(&server, 12_000);
    let refuse = |context: &str, options: &[&str], word: &str| {
        let free = disk.free();
        let arguments = [&["backup", "-o", path_str(&path)][..], options].concat();
        quorlite(&server, &arguments).run().fails(8, word);
        assert_eq!(fs::read(&path).unwrap(), old, "{context}");
        assert_eq!(file_names(disk.path()).iter().filter(|name| name.contains("app")).count(), 2);
        assert!(disk.free() >= free, "{context}: {} of {free} are free", disk.free());
    };
    refuse("too little would stay free", &["--min-free", "24M"], "must stay free");
    disk.fill(6 << 20);
    refuse("announced", &[], "has too little free space");
    refuse("not announced", &["--fmt", "sql"], "No space left");
    refuse("not announced, packed", &["--compress"], "No space left");
    refuse("packed, some must stay free", &["--compress", "--min-free", "5G"], "must stay free");
    disk.release();
    // The compressed backup fits, but there is no space to decompress it for verification.
    disk.fill(18 << 20);
    refuse("no room to look into it", &["--compress"], "not enough free space");
    quorlite(&server, &["backup", "--compress", "--no-verify", "-o", path_str(&path)])
        .run()
        .expect();
    disk.release();
    quorlite(&server, &["backup", "-o", path_str(&path)]).run().expect();
    assert_ne!(fs::read(&path).unwrap(), old);
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn min_free_is_enforced_during_verification() {
    let Some(disk) = Disk::mount(64) else { return };
    let server = Server::fresh();
    fill(&server, 12_000);
    let path = disk.path().join("app.db");
    for (options, fits) in [
        // Both need 24 MB: 12 MB compressed plus 12 MB decompressed, or 24 MB of SQL text.
        (["--compress", "--min-free", "45M"], "30M"),
        (["--fmt=sql", "--min-free", "33M"], "15M"),
    ] {
        let arguments =
            |free_min| ["backup", "-o", path_str(&path), options[0], options[1], free_min];
        let ran = quorlite(&server, &arguments(options[2])).run();
        ran.fails(8, "not enough free space for the file");
        assert!(file_names(disk.path()).is_empty(), "{:?}", file_names(disk.path()));
        quorlite(&server, &arguments(fits)).run().expect();
        fs::remove_file(&path).unwrap();
        fs::remove_file(disk.path().join("app.db.json")).unwrap();
    }
}

#[test]
fn a_leftover_partial_file_causes_no_delay() {
    let fixture = CrashFixture::new(10);
    fs::write(fixture.dir.join(".app.db.part"), vec![1; 4 << 20]).unwrap();
    fs::write(fixture.dir.join(".app.db.json.part"), "rest").unwrap();
    let began = Instant::now();
    fixture.assert_next_run_succeeds("leftovers");
    assert!(began.elapsed() < Duration::from_secs(10));
    assert!(!Path::new(&fixture.dir).join(".app.db.part").exists());
}
