//! Tests that a kill or an I/O error at any step of `backup` leaves either the complete old backup
//! or the complete new one.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::{assert_described, fill, folder, names, said, sidecar, spawn, text};
use crate::client::program::{HEARING, quorlite};
use crate::support::disk::Disk;
use crate::support::programs::client_program;
use crate::support::server::Server;
use crate::support::skipping::skip;

/// Number of kill times, spread over the duration of one run.
const KILLS: u32 = 40;

/// A server, an old backup of its database, and the expected bytes of the new backup.
struct CrashFixture {
    server: Server,
    folder: PathBuf,
    path: PathBuf,
    old: Vec<u8>,
    old_sidecar: Vec<u8>,
    new: Vec<u8>,
}

impl CrashFixture {
    fn new(rows: u32) -> CrashFixture {
        let server = Server::fresh();
        server.execute(&["CREATE TABLE a (x)"]);
        let folder = folder(&server, "scene");
        let path = folder.join("app.db");
        quorlite(&server, &["backup", "-o", text(&path)]).run().expect();
        let old = fs::read(&path).expect("it is there");
        let old_sidecar = fs::read(folder.join("app.db.json")).expect("it is there");
        fill(&server, rows);
        let new = server.get("/db/backup").body;
        assert!(new.len() > old.len(), "they can be told apart");
        CrashFixture { server, folder, path, old, old_sidecar, new }
    }

    /// Puts the old backup back.
    fn reset(&self) {
        fs::write(&self.path, &self.old).expect("it can be written");
        fs::write(self.folder.join("app.db.json"), &self.old_sidecar).expect("it can be written");
    }

    fn arguments(&self) -> [String; 5] {
        let port = self.server.http().port().to_string();
        ["-p", &port, "backup", "-o", text(&self.path)].map(str::to_owned)
    }

    /// Asserts that the file is the old or the new backup. Returns true for the new one.
    fn assert_whole(&self, context: &str) -> bool {
        let found = fs::read(&self.path).expect("one of them is there");
        assert!(found == self.old || found == self.new, "{context}: {} bytes", found.len());
        assert_described(&self.path, context);
        found == self.new
    }

    /// Asserts that the next run succeeds and cleans up after earlier runs.
    fn assert_goes_on(&self, context: &str) {
        quorlite(&self.server, &["backup", "-o", text(&self.path)]).run().expect();
        assert!(self.assert_whole(context), "{context}");
        assert_eq!(names(&self.folder), ["app.db", "app.db.json"], "{context}");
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
    assert_eq!(spawn(&fixture.folder, &arguments).wait().unwrap().code(), Some(0));
    let whole = began.elapsed();
    let (mut replaced, mut unfinished) = (0, 0);
    for kill in 0..KILLS {
        fixture.reset();
        let mut child = spawn(&fixture.folder, &arguments);
        std::thread::sleep(whole * kill / KILLS);
        child.kill().unwrap();
        child.wait().unwrap();
        replaced += u32::from(fixture.assert_whole(&format!("kill {kill}")));
        unfinished += u32::from(fixture.folder.join(".app.db.part").exists());
    }
    let sql = [&arguments[..], &["--fmt", "sql"]].concat();
    for kill in 0..KILLS / 4 {
        fixture.reset();
        let mut child = spawn(&fixture.folder, &sql);
        std::thread::sleep(whole * kill / 5);
        child.kill().unwrap();
        child.wait().unwrap();
        assert_described(&fixture.path, "while a text is looked into");
    }
    assert!(unfinished > 0, "no kill came in the middle of a transfer");
    assert!(replaced < KILLS, "every kill came too late");
    fixture.assert_goes_on("after the kills");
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
        assert_eq!(spawn(&fixture.folder, &arguments).wait().unwrap().code(), Some(0));
        let whole = began.elapsed();
        let mut interrupted = 0;
        // The machine's speed may have changed since the timed run, so add earlier and later delays
        // in case too few runs are interrupted.
        let more = (1..=40).map(|step| whole * step * step / 400);
        for (moment, delay) in (0..15).map(|step| whole * step / 15).chain(more).enumerate() {
            if moment >= 15 && interrupted > 3 {
                break;
            }
            fixture.reset();
            let mut child = spawn(&fixture.folder, &arguments);
            std::thread::sleep(delay);
            let pid = i32::try_from(child.id()).ok().and_then(Pid::from_raw).unwrap();
            // The client may have exited already.
            kill_process(pid, Signal::INT).ok();
            let status = child.wait().unwrap().code();
            // A signal that arrives before the handler is installed kills the client.
            assert!(matches!(status, Some(0 | 9) | None), "{form:?} {moment}: {status:?}");
            interrupted += u32::from(status == Some(9));
            let left = names(&fixture.folder);
            let is_clean = left == ["app.db", "app.db.json"] || left == ["app.db"];
            assert!(is_clean, "{form:?} {moment}: {left:?}");
            assert_described(&fixture.path, "interrupted");
            let found = fs::read(&fixture.path).unwrap();
            assert!(status == Some(0) || found == fixture.old || sidecar(&fixture.path).is_some());
        }
        assert!(interrupted > 3, "{form:?}: only {interrupted} were interrupted");
    }
}

/// Runs the client with an strace injection. Returns the exit status (`None` if killed) and stderr.
fn traced(fixture: &CrashFixture, inject: &str) -> (Option<i32>, String) {
    let mut command = Command::new(HEARING[0]);
    command.args([HEARING[1], "strace"]);
    command.args(["-f", "-qq", "-o", "/dev/null", "-e", &format!("inject={inject}")]);
    command.arg(client_program()).args(fixture.arguments()).current_dir(&fixture.folder);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("strace starts");
    let said = said(&mut child);
    (child.wait().expect("it can be waited for").code(), said)
}

/// Returns whether `strace` can trace on this host. If not, reports the test as skipped.
pub(crate) fn has_strace() -> bool {
    let mut probe = Command::new("strace");
    probe.args(["-f", "-D", "true"]).stdin(Stdio::null()).stderr(Stdio::null());
    let has = probe.status().is_ok_and(|status| status.success());
    if !has {
        skip("there is no strace here, or it may not trace");
    }
    has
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
        [("fsync", 5), ("unlink", 2), ("rename", 3), ("ftruncate", 1), ("flock", 2)]
    {
        for when in 1..=times {
            fixture.reset();
            let inject = format!("{call}:signal=KILL:when={when}");
            let (status, said) = traced(&fixture, &inject);
            assert_eq!((status, said.as_str()), (None, ""), "{inject}");
            outcomes.push(fixture.assert_whole(&inject));
            // The next run recognizes the leftovers and does not rename them aside.
            fixture.assert_goes_on(&inject);
        }
    }
    assert!(outcomes.contains(&true) && outcomes.contains(&false), "{outcomes:?}");
    fixture.assert_goes_on("after the kills");
}

#[test]
fn a_failure_at_each_step_is_told_and_cleaned_up() {
    if !has_strace() {
        return;
    }
    let fixture = CrashFixture::new(100);
    fs::set_permissions(&fixture.path, fs::Permissions::from_mode(0o640)).unwrap();
    let mut replaced = 0;
    for (inject, says) in [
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
        ("flock:error=ENOLCK:when=1", ".app.db.part: No locks available"),
        ("fstatfs,statfs:error=EIO", "free space"),
    ] {
        fixture.reset();
        let (status, said) = traced(&fixture, inject);
        assert_eq!(status, Some(8), "{inject}: {said}");
        assert!(said.contains(says) && said.contains("app.db"), "{inject}: {said}");
        replaced += u32::from(fixture.assert_whole(inject));
        let left = names(&fixture.folder);
        let is_clean = left.iter().all(|name| ["app.db", "app.db.json"].contains(&name.as_str()));
        assert!(is_clean, "{inject}: {left:?}");
    }
    assert_eq!(replaced, 3);
    fixture.reset();
    let (status, said) = traced(&fixture, "fchmod:error=EPERM");
    assert_eq!(status, Some(0), "a share with fixed modes: {said}");
    fixture.assert_goes_on("after the failures");
}

#[test]
fn a_folder_that_cannot_be_synced_has_its_backups_all_the_same() {
    if !has_strace() {
        return;
    }
    let fixture = CrashFixture::new(100);
    // The first two syncs are for files, the rest for the directory.
    let (status, said) = traced(&fixture, "fsync:error=EINVAL:when=3+");
    assert_eq!(status, Some(0), "{said}");
    assert_eq!(said.matches("cannot sync folders").count(), 1, "{said}");
    assert!(fixture.assert_whole("not synced"));
}

#[test]
fn a_signal_while_it_is_published_says_so() {
    if !has_strace() {
        return;
    }
    let fixture = CrashFixture::new(100);
    // A SIGINT injected by strace comes from the kernel, like that of Ctrl-C, so the client
    // terminates by the signal and has no exit status.
    for (signal, done, interrupted) in [("TERM", Some(0), Some(9)), ("INT", None, None)] {
        fixture.reset();
        // The second rename gives the backup its final name.
        let (status, said) = traced(&fixture, &format!("rename:signal={signal}:when=2"));
        assert!(fixture.assert_whole("interrupted while it is published"));
        let is_done = status == done && said.contains("verified");
        let is_said = status == interrupted && said.contains("app.db is written, but a signal");
        assert!(is_done || is_said, "{signal}: {status:?}: {said}");
        assert_eq!(names(&fixture.folder), ["app.db", "app.db.json"]);
    }
}

#[test]
fn an_old_backup_that_cannot_go_is_told_after_the_new_one() {
    if !has_strace() {
        return;
    }
    let server = Server::fresh();
    let folder = folder(&server, "stuck");
    let port = server.http().port().to_string();
    let pattern = folder.join("app-%Y.db");
    quorlite(&server, &["backup", "-o", text(&folder.join("app-2001.db"))]).run().expect();
    let mut command = Command::new("strace");
    let inject = "inject=unlink:error=EACCES:when=1";
    let old = folder.join("app-2001.db");
    command.args(["-f", "-qq", "-o", "/dev/null", "-e", inject, "-P", text(&old)]);
    command.arg(client_program()).args(["-p", &port, "backup", "--json", "--keep", "1"]);
    command.args(["-o", text(&pattern)]).stdin(Stdio::null());
    let ran = command.output().unwrap();
    let said = String::from_utf8(ran.stderr).unwrap();
    assert_eq!(ran.status.code(), Some(8), "{said}");
    assert!(said.contains(", verified, "), "{said}");
    assert!(said.contains(".db is written, but cannot remove an old backup"), "{said}");
    let object: serde_json::Value = serde_json::from_slice(&ran.stdout).unwrap();
    assert_eq!((&object["removed"], &object["verified"]), (&json!([]), &json!(true)));
    assert_eq!(names(&folder).len(), 4, "{:?}", names(&folder));
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_full_disk_leaves_the_old_backup_and_its_room() {
    let Some(disk) = Disk::mount(32) else { return };
    let server = Server::fresh();
    server.execute(&["CREATE TABLE a (x)"]);
    let path = disk.path().join("app.db");
    quorlite(&server, &["backup", "-o", text(&path)]).run().expect();
    let old = fs::read(&path).unwrap();
    fill(&server, 12_000);
    let refuse = |context: &str, options: &[&str], word: &str| {
        let free = disk.free();
        let arguments = [&["backup", "-o", text(&path)][..], options].concat();
        quorlite(&server, &arguments).run().fails(8, word);
        assert_eq!(fs::read(&path).unwrap(), old, "{context}");
        assert_eq!(names(disk.path()).iter().filter(|name| name.contains("app")).count(), 2);
        assert!(disk.free() >= free, "{context}: {} of {free} are free", disk.free());
    };
    refuse("too little would stay free", &["--min-free", "24M"], "must stay free");
    disk.fill(6 << 20);
    refuse("announced", &[], "has no room");
    refuse("not announced", &["--fmt", "sql"], "No space left");
    refuse("not announced, packed", &["--compress"], "No space left");
    refuse("packed, some must stay free", &["--compress", "--min-free", "5G"], "must stay free");
    disk.release();
    // The compressed backup fits, but there is no space to decompress it for verification.
    disk.fill(18 << 20);
    refuse("no room to look into it", &["--compress"], "no room");
    quorlite(&server, &["backup", "--compress", "--no-verify", "-o", text(&path)]).run().expect();
    disk.release();
    quorlite(&server, &["backup", "-o", text(&path)]).run().expect();
    assert_ne!(fs::read(&path).unwrap(), old);
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn what_must_stay_free_stays_so_while_the_copy_is_looked_into() {
    let Some(disk) = Disk::mount(64) else { return };
    let server = Server::fresh();
    fill(&server, 12_000);
    let path = disk.path().join("app.db");
    for (options, fits) in [
        // Both need 24 MB: 12 MB compressed plus 12 MB decompressed, or 24 MB of SQL text.
        (["--compress", "--min-free", "45M"], "30M"),
        (["--fmt=sql", "--min-free", "33M"], "15M"),
    ] {
        let arguments = |free_min| ["backup", "-o", text(&path), options[0], options[1], free_min];
        let ran = quorlite(&server, &arguments(options[2])).run();
        ran.fails(8, "no room for the file");
        assert!(names(disk.path()).is_empty(), "{:?}", names(disk.path()));
        quorlite(&server, &arguments(fits)).run().expect();
        fs::remove_file(&path).unwrap();
        fs::remove_file(disk.path().join("app.db.json")).unwrap();
    }
}

#[test]
fn an_unfinished_copy_in_the_way_costs_no_time() {
    let fixture = CrashFixture::new(10);
    fs::write(fixture.folder.join(".app.db.part"), vec![1; 4 << 20]).unwrap();
    fs::write(fixture.folder.join(".app.db.json.part"), "rest").unwrap();
    let began = Instant::now();
    fixture.assert_goes_on("leftovers");
    assert!(began.elapsed() < Duration::from_secs(10));
    assert!(!Path::new(&fixture.folder).join(".app.db.part").exists());
}
