//! Tests target directories that are new, emptied or swapped, and those that only appear to be,
//! such as the mount point of a missing disk.

use std::fs;

use rustix::process::Signal;

use crate::backups::same_disk::{mount, unmount};
use crate::backups::test_target::{TestTarget, status};
use crate::backups::urls::{client, node_with, write_two_rows};
use crate::support::database;
use crate::support::server::Server;

fn url(target: &TestTarget) -> String {
    format!("file://{}?min_free=0&same_disk=true", target.dir().display())
}

/// Writes a row, and asserts that a restore from the target then has `rows` rows and that no file
/// is reported as lost.
#[track_caller]
fn assert_restorable(node: &Server, target: &TestTarget, rows: usize) {
    node.execute(&["INSERT INTO t VALUES(0)"]);
    client(node, &[], "backups sync", 0);
    let file = target.sibling(&format!("{rows}.db"));
    client(node, &[], &format!("restore --from {} -o {}", url(target), file.display()), 0);
    assert_eq!(database::rows(&database::open(&file), "SELECT 1 FROM t").len(), rows);
    client(node, &[], "backups now", 0);
    client(node, &[], "doctor", 0);
    assert_eq!(status(node)["log"]["lost"].to_string(), "[]");
}

#[test]
fn add_accepts_a_new_directory_and_the_old_one_may_return() {
    let (target, mut node) = (TestTarget::new(), Server::fresh());
    let add = format!("backups add {}", url(&target));
    client(&node, &[], &add, 0);
    write_two_rows(&node);
    fs::create_dir(target.sibling("two")).unwrap();
    for (rows, away, back) in [(3, "one", "two"), (4, "two", "one"), (5, "one", "two")] {
        node.terminate(Signal::TERM);
        fs::rename(target.dir(), target.sibling(away)).unwrap();
        fs::rename(target.sibling(back), target.dir()).unwrap();
        node.start();
        if rows == 3 {
            assert!(client(&node, &[], "backups sync", 1).contains("quorlite backups accept 1"));
            assert!(client(&node, &[], &add, 0).contains("a new one has begun"));
            assert!(!client(&node, &[], &add, 0).contains("a new one has begun"));
        }
        assert_restorable(&node, &target, rows);
    }
}

#[test]
fn accept_works_for_a_directory_that_was_emptied_or_removed_while_the_node_runs() {
    let target = TestTarget::new();
    let node = node_with(&url(&target), "").start();
    write_two_rows(&node);
    client(&node, &[], "backups accept 2", 1);
    for (rows, is_removed) in [(3, false), (4, true)] {
        fs::remove_dir_all(target.dir()).unwrap();
        if !is_removed {
            fs::create_dir(target.dir()).unwrap();
        }
        let advice = if is_removed { "mount its disk" } else { "quorlite backups accept 1" };
        assert!(client(&node, &[], "backups sync", 1).contains(advice));
        client(&node, &[], "backups accept 1", 0);
        assert_restorable(&node, &target, rows);
    }
}

#[test]
fn no_command_accepts_the_mount_point_of_a_missing_disk() {
    let (target, node) = (TestTarget::new(), Server::fresh());
    let _disk = mount(&target);
    let add = format!("backups add {}", url(&target));
    client(&node, &[], &add, 0);
    write_two_rows(&node);
    unmount(&target);
    for line in [&add, "backups accept 1"] {
        assert!(client(&node, &[], line, 1).contains("mount it"), "{line}");
    }
    client(&node, &[], &format!("{add} --force"), 0);
    assert_eq!(target.names(), [""; 0]);
}

#[test]
fn a_directory_in_memory_gets_a_warning_and_fails_nothing() {
    let (dir, node) = (tempfile::tempdir_in("/dev/shm").unwrap(), Server::fresh());
    let add = format!("backups add file://{}?min_free=0&same_disk=true", dir.path().display());
    assert!(client(&node, &[], &add, 0).contains("a reboot destroys the backups"));
    write_two_rows(&node);
    assert!(client(&node, &[], "doctor", 0).contains("a reboot destroys the backups"));
}

#[test]
fn the_advice_about_a_recovered_cluster_raises_no_alarm() {
    let target = TestTarget::new();
    let mut lost = node_with(&url(&target), "").start();
    write_two_rows(&lost);
    let timeline = status(&lost)["log"]["timeline"].as_str().unwrap().to_owned();
    lost.kill9();
    let node = Server::fresh();
    client(&node, &[], &format!("restore --yes --from {}", url(&target)), 0);
    client(&node, &[], &format!("backups add {}", url(&target)), 0);
    assert!(client(&node, &[], "doctor", 0).contains("quorlite prune --timeline NAME"));
    client(&node, &[], &format!("prune --timeline {timeline}"), 0);
    assert_restorable(&node, &target, 3);
    assert!(!client(&node, &[], "doctor", 0).contains("another cluster"));
}
