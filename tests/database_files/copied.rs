//! Tests that a database directory still opens after it was copied without its modification times,
//! whatever state it was in. Recovery then has to check the content of the file, and must refuse a
//! copy whose content differs.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::time::SystemTime;

use quorlite::engine::files::mark::{Mark, State};
use quorlite::engine::files::{recovery, replace};
use tempfile::TempDir;

use crate::database_files::support::{Node, crash_image, temp_dir, unlimited_pins};

/// Copies a directory as `cp -r` does, losing the modification time of the database. Also removes
/// the page checksums.
fn copy_without_times(from: &Path) -> TempDir {
    let copy = crash_image(from);
    fs::remove_file(copy.path().join("sums")).ok();
    let database = Mark::read(copy.path()).expect("it has a mark").path(copy.path());
    let file = File::options().write(true).open(database).expect("it is there");
    file.set_modified(SystemTime::UNIX_EPOCH).expect("it is one's own");
    copy
}

/// Asserts that a copy of `from` opens and, if the last checkpoint was complete, that a copy with a
/// flipped bit does not.
fn assert_only_intact_copies_open(from: &Path, case: &str) {
    let mark = recovery::recover(copy_without_times(from).path()).expect(case).mark().clone();
    if let State::Whole(_) = mark.state {
        let copy = copy_without_times(from);
        let mut bytes = fs::read(mark.path(copy.path())).expect("it is there");
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        fs::write(mark.path(copy.path()), bytes).expect("it is one's own");
        let error = recovery::recover(copy.path()).expect_err(case).to_string();
        assert!(error.contains("its content differs"), "{case}: {error}");
    }
}

#[test]
fn a_copy_opens_after_loads_vacuums_crashes_and_partial_checkpoints() {
    let mut home = temp_dir();
    let mut node = Node::start(home.path());
    assert_only_intact_copies_open(home.path(), "a new database");
    node.apply("CREATE TABLE t(a INTEGER PRIMARY KEY, b)");
    let (mut reader, mut random) = (None, 1_u64);
    for step in 0..150 {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        match (random >> 33) % 9 {
            0 | 1 => node.apply("INSERT INTO t(b) VALUES(randomblob(30000)), (1), (2)"),
            2 => node.apply("UPDATE t SET b = randomblob(900) WHERE a % 2"),
            3 => node.writer.execute_batch("DELETE FROM t WHERE a % 3; VACUUM").unwrap(),
            4 | 5 => reader = reader.is_none().then(|| node.snapshot(&unlimited_pins())),
            6 => {
                let crashed = copy_without_times(home.path());
                (reader, node) = (None, Node::start(crashed.path()));
                home = crashed;
            }
            7 => {
                let (file, applied_state) = (home.path().join("load"), node.applied_state());
                node.writer.execute("VACUUM INTO ?1", [file.to_str()]).unwrap();
                replace::replace(&mut node.marked, None, &file, applied_state).unwrap();
                fs::remove_file(file).unwrap();
                (reader, node) = (None, Node::start(home.path()));
                assert_only_intact_copies_open(home.path(), "a load");
            }
            _ => {}
        }
        if step % 2 == 0 {
            node.checkpoint();
            assert_only_intact_copies_open(home.path(), &format!("step {step}"));
        }
    }
}

#[test]
fn a_copy_from_an_older_release_opens_after_the_advised_touch_and_gets_a_checksum() {
    let home = temp_dir();
    let mark = Node::start(home.path()).marked.mark().clone();
    mark.write(home.path()).unwrap();
    let copy = copy_without_times(home.path());
    let error = recovery::recover(copy.path()).unwrap_err().to_string();
    let time = error.split_once("touch -d ").unwrap().1.split(' ').next().unwrap();
    let touched = Command::new("touch").args(["-d", time]).arg(mark.path(copy.path())).status();
    assert!(touched.unwrap().success());
    recovery::recover(copy.path()).unwrap();
    assert_only_intact_copies_open(copy.path(), "after the first start");
}
