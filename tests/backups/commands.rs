//! Tests the command backend, which pipes each backup to a user's command. A backup succeeds only
//! if the command reads all of its input and exits successfully within the timeout.
//!
//! These are quick tests.

use std::fs;
use std::path::Path;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::backups::test_target::{TestTarget, WAIT_MAX, await_backup, server, status, unpack};
use crate::support::server::Server;
use crate::support::{database, eventually};

/// Waits for a backup to fail and returns the error message.
fn await_failure(server: &Server) -> String {
    eventually("a failure", WAIT_MAX, || {
        let report = status(server);
        let error = report["last_error"].as_str().map(str::to_owned);
        error.filter(|_| report["failures"].as_u64() >= Some(1))
    })
}

#[test]
fn a_command_receives_the_backup_and_its_description() {
    let target = TestTarget::new();
    let (out, env_file) = (target.sibling("out.gz"), target.sibling("told"));
    let command = format!("env > {} && cat > {}", env_file.display(), out.display());
    let sub = json!({ "command": ["sh", "-c", command], "name": "n.gz" });
    let server = server(&target.exec_config(&sub, &json!({})));
    server.execute(&["INSERT INTO t(v) VALUES('one')"]);
    let report = await_backup(&server);
    assert_eq!(report["upload_destination"], "exec:sh, name:n.gz");
    let unpacked = unpack(&out, &target.sibling("unpacked"));
    let copy = database::open(&unpacked);
    assert_eq!(database::rows(&copy, "SELECT v FROM t"), ["Text(\"one\")"]);
    let environment = fs::read_to_string(env_file).expect("it is there");
    let sha256 = report["last_sha256"].as_str().expect("a digest");
    for line in [
        "QUORLITE_BACKUP_NAME=n.gz".to_owned(),
        format!("QUORLITE_BACKUP_INDEX={}", report["last_index"].as_str().expect("a text")),
        format!("QUORLITE_BACKUP_SHA256={sha256}"),
    ] {
        assert!(environment.lines().any(|variable| variable == line), "{line}: {environment}");
    }
}

#[test]
fn commands_that_fail_or_do_not_read_or_hang_are_failures() {
    for (sub, expected) in [
        (
            json!({ "command": "cat >/dev/null; echo no such bucket >&2; exit 7" }),
            "sh failed: exit status 7; it said: no such bucket",
        ),
        (
            json!({ "command": "(head -c 99; cat >/dev/null; exit 3) | cat >/dev/null" }),
            "sh failed: exit status 3",
        ),
        (json!({ "command": "exit 0" }), "has not read all of its input"),
        (json!({ "command": "sleep 600", "timeout": "200ms" }), "longer than its timeout"),
        (json!({ "command": ["/nowhere/at/all"] }), "cannot be started"),
    ] {
        let target = TestTarget::new();
        let server = server(&target.exec_config(&sub, &json!({})));
        let error = await_failure(&server);
        assert!(error.contains(expected), "{sub}: {error}");
        server.execute(&["INSERT INTO t(v) VALUES(1)"]);
    }
}

#[test]
fn a_command_ends_with_the_server() {
    let target = TestTarget::new();
    let id = target.sibling("id");
    let command = format!("echo $$ > {0}.new && mv {0}.new {0}; sleep 600 & wait", id.display());
    let sub = json!({ "command": command });
    let mut server = server(&target.exec_config(&sub, &json!({})));
    let id = eventually("the command runs", WAIT_MAX, || fs::read_to_string(&id).ok());
    assert!(server.terminate(Signal::TERM).success());
    let path = format!("/proc/{}", id.trim());
    assert!(!Path::new(&path).exists(), "{path}");
}

#[test]
fn a_command_never_stores_a_partial_backup_as_complete() {
    for signal in [Signal::TERM, Signal::KILL] {
        let target = TestTarget::new();
        let (copy, id) = (target.sibling("copy"), target.sibling("id"));
        // Every process of the pipeline must be killed, not only the first.
        let command = format!(
            "echo $$ > {}; cat | cat > {1}.new && mv {1}.new {1}",
            id.display(),
            copy.display()
        );
        let sub = json!({ "command": command });
        let more = json!({ "interval": "1s", "compress": "none", "max_rate": "100K" });
        let mut server = server(&target.exec_config(&sub, &more));
        server.execute(&["INSERT INTO t(v) VALUES(randomblob(3000000))"]);
        eventually("a part is there", WAIT_MAX, || {
            let part = fs::metadata(target.sibling("copy.new")).ok()?;
            (part.len() > 100_000).then_some(())
        });
        // Write the marker only now, because until now a complete backup of the empty table could
        // have replaced it.
        fs::write(&copy, "good").expect("a file can be written");
        server.terminate(signal);
        let id = fs::read_to_string(&id).expect("it is there");
        let process = format!("/proc/{}", id.trim());
        eventually("the command is gone", WAIT_MAX, || {
            (!Path::new(&process).exists()).then_some(())
        });
        std::thread::sleep(Duration::from_millis(200));
        assert!(fs::read(&copy).is_ok_and(|bytes| bytes == b"good"), "{signal:?}");
    }
}

#[test]
fn a_changed_command_gets_a_new_backup() {
    let target = TestTarget::new();
    let sub =
        |name: &str| json!({ "command": format!("cat > {}", target.sibling(name).display()) });
    let mut server = server(&target.exec_config(&sub("old"), &json!({})));
    let before = await_backup(&server)["sequence"].as_u64();
    target.exec_config(&sub("new"), &json!({}));
    server.restart();
    eventually("the copy is at the new place too", WAIT_MAX, || {
        (status(&server)["sequence"].as_u64() > before).then_some(())
    });
    unpack(&target.sibling("new"), &target.sibling("unpacked"));
}

#[test]
fn the_status_shows_when_the_running_backup_began() {
    let target = TestTarget::new();
    let server = server(&target.exec_config(&json!({ "command": "sleep 600" }), &json!({})));
    let since = eventually("one is running", WAIT_MAX, || {
        status(&server)["running_since"].as_str().map(str::to_owned)
    });
    assert!(since.starts_with("20"), "{since}");
}

#[test]
fn old_backups_are_removed_by_a_command_also_after_a_restart() {
    let target = TestTarget::new();
    fs::create_dir(target.dir()).expect("it can be made");
    let dir = target.dir().display().to_string();
    let sub = json!({
        "command": format!("cat > {dir}/${{QUORLITE_BACKUP_NAME}}"),
        "remove": format!("rm {dir}/${{QUORLITE_BACKUP_NAME}}"),
    });
    let more: Value = json!({ "timestamp": true, "keep": { "count": 2 } });
    let mut server = server(&target.exec_config(&sub, &more));
    await_backup(&server);
    // The sequence number is not fixed, because a first backup may have preceded the table.
    let before = status(&server)["sequence"].as_u64().expect("a number");
    server.restart();
    for turn in 0..3 {
        server.execute(&[&format!("INSERT INTO t(v) VALUES({turn})")]);
        await_backup(&server);
    }
    eventually("two are left", WAIT_MAX, || (target.backups().len() == 2).then_some(()));
    assert_eq!(status(&server)["sequence"].as_u64(), Some(before + 3));
}
