//! Backup runs that overlap, are interrupted, or find leftovers of an earlier run.
//!
//! These are quick tests.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, lchown, symlink};
use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, flock};
use rustix::process::{Pid, Signal, geteuid, kill_process};

use super::{StalledServer, file_names, make_dir, path_str, read_stderr, sidecar, spawn};
use crate::client::program::{quorlite, quorlite_alone};
use crate::support::eventually;
use crate::support::programs::client_program;
use crate::support::server::Server;
use crate::support::skipping::skip;

/// Waits until the partial file is not empty.
fn await_part(path: &Path) {
    eventually("a copy is under way", Duration::from_secs(60), || {
        fs::metadata(path).is_ok_and(|part| part.len() > 0).then_some(())
    });
}

fn signal(child: &Child, signal: Signal) {
    let pid = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
    kill_process(pid.expect("a process has an id"), signal).expect("a child can be signalled");
}

#[test]
fn a_signal_leaves_nothing_behind() {
    let stalled = StalledServer::start();
    for (name, sent) in [("int", Signal::INT), ("term", Signal::TERM), ("hup", Signal::HUP)] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("app.db");
        fs::write(&path, "the old backup").unwrap();
        let mut child = spawn(dir.path(), &["-p", &stalled.port(), "backup", "-o", "app.db"]);
        await_part(&dir.path().join(".app.db.part"));
        signal(&child, sent);
        assert_eq!(child.wait().unwrap().code(), Some(9), "{name}");
        assert_eq!(file_names(dir.path()), ["app.db"], "{name}");
        assert_eq!(fs::read(&path).unwrap(), b"the old backup", "{name}");
    }
}

#[test]
fn a_file_size_limit_fails_like_a_full_disk() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(a)"]);
    let dir = tempfile::tempdir().unwrap();
    let script = format!(
        "ulimit -f 1; exec {} -p {} backup -o u.db",
        client_program(),
        server.http().port()
    );
    let mut command = Command::new("sh");
    command.args(["-c", &script]).current_dir(dir.path()).env("HOME", dir.path());
    let ran = command.output().unwrap();
    let stderr = String::from_utf8_lossy(&ran.stderr);
    assert_eq!(ran.status.code(), Some(8), "{stderr}");
    assert!(stderr.contains("File too large"), "{stderr}");
    assert!(file_names(dir.path()).is_empty(), "{:?}", file_names(dir.path()));
}

#[test]
fn a_second_run_for_the_same_file_is_refused() {
    let stalled = StalledServer::start();
    let server = Server::fresh();
    for output in ["app.db", "app-%Y%m%d-%H%M%S.db"] {
        let dir = tempfile::tempdir().unwrap();
        let mut first = spawn(dir.path(), &["-p", &stalled.port(), "backup", "-o", output]);
        let part = dir.path().join(format!(".{output}.part"));
        await_part(&part);
        let begun = fs::metadata(&part).unwrap().len();
        let began = Instant::now();
        let port = server.http().port().to_string();
        let second = quorlite_alone(dir.path(), &["-p", &port, "backup", "-o", output]).run();
        second.fails(8, &format!("another backup to {output} is running"));
        assert!(began.elapsed() < Duration::from_secs(5), "it waited");
        assert!(fs::metadata(&part).unwrap().len() >= begun, "it touched the other's copy");
        // A backup to a different name is not blocked.
        let other = quorlite_alone(dir.path(), &["-p", &port, "backup", "-o", "other.db"]).run();
        other.expect();
        // The next run reuses the partial file of a killed run.
        first.kill().unwrap();
        first.wait().unwrap();
        assert!(part.exists());
        quorlite_alone(dir.path(), &["-p", &port, "backup", "-o", output]).run().expect();
        assert_eq!(file_names(dir.path()).len(), 4, "{:?}", file_names(dir.path()));
    }
}

#[test]
fn concurrent_runs_either_succeed_or_are_refused() {
    let server = Server::fresh();
    super::fill(&server, 5000);
    let dir = make_dir(&server, "many");
    let path = dir.join("app.db");
    let port = server.http().port().to_string();
    let mut done = 0;
    for _ in 0..5 {
        let arguments = ["-p", &port, "backup", "-o", path_str(&path)];
        let mut children: Vec<_> = (0..4).map(|_| spawn(&dir, &arguments)).collect();
        for child in &mut children {
            let stderr = read_stderr(child);
            match child.wait().unwrap().code() {
                Some(0) => done += 1,
                Some(8) => assert!(stderr.contains("is running"), "{stderr}"),
                other => panic!("{other:?}: {stderr}"),
            }
        }
        super::assert_sidecar_matches(&path, "many at once");
        assert_eq!(file_names(&dir), ["app.db", "app.db.json"]);
    }
    assert!(done >= 5, "each time one is done: {done}");
    assert_eq!(sidecar(&path).unwrap()["sequence"], done);
}

#[test]
fn leftover_symlinks_are_not_written_through() {
    let server = Server::fresh();
    let dir = make_dir(&server, "traps");
    let path = dir.join("app.db");
    let trap = dir.join("victim");
    fs::write(&trap, "precious").unwrap();
    for name in [".app.db.part", ".app.db.json.part", ".app.db.check"] {
        symlink(&trap, dir.join(name)).unwrap();
    }
    quorlite(&server, &["backup", "-o", path_str(&path)]).run().expect();
    assert_eq!(fs::read(&trap).unwrap(), b"precious");
    assert_eq!(file_names(&dir), [".app.db.part", "app.db", "app.db.json", "victim"]);
}

/// The id of another user. Only root can create files owned by it.
const OTHER_UID: u32 = 12_345;

#[test]
fn files_of_another_user_are_neither_followed_nor_reused() {
    if !geteuid().is_root() {
        return skip("only root can make files of another user");
    }
    let server = Server::fresh();
    let dir = make_dir(&server, "shared");
    let plant = |name: &str, mode| {
        let path = dir.join(name);
        fs::write(&path, "planted").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        chown(&path, Some(OTHER_UID), None).unwrap();
    };
    for name in [".app.db.part", ".app.db.json.part", "app.db"] {
        plant(name, 0o666);
    }
    let path = dir.join("app.db");
    quorlite(&server, &["backup", "-o", path_str(&path)]).run().expect();
    for name in ["app.db", "app.db.json"] {
        let metadata = fs::metadata(dir.join(name)).unwrap();
        assert_eq!((metadata.uid(), metadata.mode() & 0o777), (0, 0o600), "{name}");
    }
    assert_eq!(fs::read(dir.join(".app.db.part")).unwrap(), b"planted");
    // The next backup keeps the group that the user set on the old one.
    chown(&path, None, Some(OTHER_UID)).unwrap();
    quorlite(&server, &["backup", "-o", path_str(&path)]).run().expect();
    assert_eq!(fs::metadata(&path).unwrap().gid(), OTHER_UID);
    let pipe = dir.join("pipe.db");
    rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, rustix::fs::Mode::RWXU).unwrap();
    chown(&pipe, Some(OTHER_UID), None).unwrap();
    quorlite(&server, &["backup", "-o", path_str(&pipe)]).run().fails(8, "another user's pipe");
    let precious = dir.join("precious");
    fs::write(&precious, "precious").unwrap();
    let link = dir.join("link.db");
    symlink(&precious, &link).unwrap();
    lchown(&link, Some(OTHER_UID), None).unwrap();
    let ran = quorlite(&server, &["backup", "-o", path_str(&link)]).run();
    ran.fails(8, "link.db is another user's link");
    assert_eq!(fs::read(&precious).unwrap(), b"precious");
    // A symlink owned by the current user is followed.
    lchown(&link, Some(0), None).unwrap();
    quorlite(&server, &["backup", "-o", path_str(&link)]).run().expect();
    assert!(fs::read(&precious).unwrap().starts_with(b"SQLite"));
}

#[test]
fn a_locked_directory_does_not_block_a_backup_forever() {
    let server = Server::fresh();
    let dir = make_dir(&server, "locked");
    let held = fs::File::open(&dir).unwrap();
    flock(&held, FlockOperation::LockExclusive).unwrap();
    quorlite(&server, &["backup", "-o", path_str(&dir.join("app.db"))]).run().expect();
}
