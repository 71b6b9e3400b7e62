//! Tests the rule for a directory target on the file system of the data, which is where the mount
//! point of a missing disk lies. A symbolic link to another file system stands in for a disk.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::Path;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::backups::test_target::{TestTarget, WAIT_MAX, status};
use crate::backups::urls::{client, node_with, write_two_rows};
use crate::support::eventually;
use crate::support::server::{Options, Server};

const REMEDY: &str = "same_disk=true";

fn url(target: &TestTarget) -> String {
    format!("file://{}?min_free=0", target.dir().display())
}

/// Links the target's directory to another file system than that of the nodes.
pub(super) fn mount(target: &TestTarget) -> TempDir {
    let device = |path: &Path| fs::metadata(path).unwrap().dev();
    let candidates = ["/dev/shm", env!("CARGO_TARGET_TMPDIR")].map(Path::new);
    let other = candidates.into_iter().find(|dir| device(dir) != device(&std::env::temp_dir()));
    let disk = tempfile::tempdir_in(other.expect("there is a second file system")).unwrap();
    symlink(disk.path(), target.dir()).unwrap();
    disk
}

/// Leaves only an empty mount point.
pub(super) fn unmount(target: &TestTarget) {
    fs::remove_file(target.dir()).unwrap();
    fs::create_dir(target.dir()).unwrap();
}

fn await_same_disk_problem(node: &Server) -> Value {
    eventually("doctor reports the disk", WAIT_MAX, || {
        let report = node.get("/doctor").json();
        let mut problems = report["problems"].as_array()?.iter();
        problems.find(|finding| finding["kind"] == "same-disk").cloned()
    })
}

#[test]
fn every_way_of_adding_needs_the_option_even_if_it_is_forced() {
    let (target, node) = (TestTarget::new(), Server::fresh());
    let file = target.config(&json!({ "same_disk": null }));
    for source in [url(&target), format!("{} --force", url(&target)), file.clone()] {
        assert!(client(&node, &[], &format!("backups add {source}"), 1).contains(REMEDY));
    }
    let config: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    let reply = node.post("/backups/targets", &json!({ "targets": [config], "force": true }));
    assert!(reply.status() == 409 && reply.text().contains(REMEDY), "{}", reply.text());
    assert!(!target.dir().exists());
    assert_eq!(node.get("/backups/targets").json()["targets"], json!([]));

    let with_file = node_with(&file, "").start();
    assert!(client(&with_file, &[], "settings import --yes", 1).contains(REMEDY));
}

#[test]
fn the_option_is_stored_and_must_be_repeated() {
    let (target, mut node) = (TestTarget::new(), Server::fresh());
    let add = format!("backups add {}&{REMEDY}", url(&target));
    client(&node, &[], &add, 0);
    node.restart();
    write_two_rows(&node);
    assert!(!client(&node, &[], "doctor", 0).contains("same disk"));
    assert!(client(&node, &[], &add, 0).contains("unchanged"));
    assert!(client(&node, &[], &format!("backups add {}", url(&target)), 1).contains(REMEDY));
    let bucket = format!("backups add s3://b/a?{REMEDY}&endpoint=http://{}", node.http());
    assert!(client(&node, &[], &bucket, 2).contains("only to a directory"));
}

#[test]
fn a_target_of_the_flag_runs_but_fails_doctor_until_it_has_the_option() {
    let target = TestTarget::new();
    let mut node = node_with(&url(&target), "").start();
    write_two_rows(&node);
    let id = await_same_disk_problem(&node)["id"].as_str().unwrap().to_owned();
    assert!(client(&node, &[], "doctor", 4).contains(REMEDY));
    client(&node, &[], &format!("doctor --accept {id}"), 1);
    node.change_flags(&["-auto-backup", &format!("{}&{REMEDY}", url(&target))]);
    node.restart();
    client(&node, &[], "backups sync", 0);
    client(&node, &[], "doctor", 0);
}

#[test]
fn a_member_that_has_never_seen_the_disk_writes_nothing_to_its_mount_point() {
    let (target, first) = (TestTarget::new(), Server::fresh());
    let _disk = mount(&target);
    client(&first, &[], &format!("backups add {}&log=off", url(&target)), 0);
    unmount(&target);
    let flags = ["-node-id", "2", "-join", &first.raft().to_string()];
    let mut second = Options::default().flags(&flags).start();
    second.restart();
    eventually("the second node leads", WAIT_MAX, || {
        first.post("/leader?wait", &json!({ "id": "2" }));
        (second.get("/status").json()["store"]["raft"]["state"] == "Leader").then_some(())
    });
    second.execute(&["CREATE TABLE t (v)"]);
    assert!(client(&second, &[], "backups now", 1).contains(REMEDY));
    assert!(status(&second)["last_error"].to_string().contains(REMEDY));
    await_same_disk_problem(&second);
    assert_eq!(target.names(), [""; 0]);
}
