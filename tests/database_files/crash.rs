//! Tests that after any crash the database recovers to exactly the log entry that its checkpoint
//! record (`Mark`) specifies, and that recovery refuses files that do not match this record.

use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, SystemTime};

use quorlite::engine::files::mark::{Mark, State};
use quorlite::engine::files::recovery::{self, RecoveryError};

use crate::database_files::support::{
    Node, assert_intact, crash_image, file_with_suffix, open_writer, query, temp_dir,
    unlimited_pins,
};

const TABLE: &str = "CREATE TABLE t(a INTEGER PRIMARY KEY, b)";

fn insert(node: &mut Node, count: u64) {
    for _ in 0..count {
        let next = node.index;
        node.apply(&format!("INSERT INTO t VALUES({next}, hex(randomblob(700)))"));
    }
}

/// Corrupts everything that is not synced: the WAL after the frames that the checkpoint record
/// covers, the `-shm` file and the temporary checkpoint record.
fn damage_unsynced(dir: &Path) {
    let mark = Mark::read(dir).expect("the test is right");
    let wal = dir.join(format!("{}-wal", mark.database));
    let Ok(bytes) = fs::read(&wal) else { return };
    let synced_bytes = match mark.state {
        State::Draining { frames, .. } => 32 + frames as usize * (24 + 4096),
        State::Whole(_) => 0,
    };
    let mut damaged = bytes;
    for (at, byte) in damaged.iter_mut().enumerate().skip(synced_bytes) {
        if at % 97 == 0 {
            *byte ^= 0x5a;
        }
    }
    damaged.extend([0xee; 5000]);
    fs::write(&wal, damaged).expect("the test is right");
    for name in [format!("{}-shm", mark.database), "mark.tmp".to_owned()] {
        fs::write(dir.join(name), [0xcc; 40_000]).expect("the test is right");
    }
}

/// Recovers the database, asserts that its content matches the checkpoint record, and returns the
/// index of the last applied entry.
fn recover_and_check(dir: &Path) -> u64 {
    let node = Node::start(dir);
    assert_intact(&node.writer);
    let applied = node.index;
    if applied > 0 {
        let newest = query(&node.writer, "SELECT coalesce(max(a), 0), count(*) FROM t");
        let rows = applied - 1;
        let expected = if rows == 0 { 0 } else { rows };
        assert_eq!(newest, [format!("Integer({expected}) | Integer({rows})")], "rows");
    }
    applied
}

#[test]
fn a_crash_anywhere_between_checkpoints_leaves_the_last_checkpoint() {
    let home = temp_dir();
    let mut node = Node::start(home.path());
    let pins = unlimited_pins();
    let mut expected = 0;
    node.apply(TABLE);
    for round in 0..12 {
        insert(&mut node, 1 + round * 3);
        let crashed = crash_image(home.path());
        damage_unsynced(crashed.path());
        assert_eq!(recover_and_check(crashed.path()), expected, "before checkpoint {round}");
        // A reader of an older state makes every third checkpoint a partial one.
        let reader = (round % 3 == 1).then(|| node.snapshot(&pins));
        if reader.is_some() {
            insert(&mut node, 2);
        }
        let checkpoint = node.checkpoint();
        assert_eq!(checkpoint.complete, reader.is_none(), "checkpoint {round}");
        assert_eq!(checkpoint.compacted_to, node.last_applied());
        expected = node.index;
        let crashed = crash_image(home.path());
        damage_unsynced(crashed.path());
        assert_eq!(recover_and_check(crashed.path()), expected, "after checkpoint {round}");
        assert_eq!(recover_and_check(crashed.path()), expected, "started twice after {round}");
        drop(reader);
    }
}

#[test]
fn a_crash_between_copying_the_wal_and_recording_the_checkpoint_is_recovered() {
    let home = temp_dir();
    let mut node = Node::start(home.path());
    node.apply(TABLE);
    insert(&mut node, 20);
    let before = crash_image(home.path());
    node.checkpoint();
    // Simulate a crash after the main file was updated but before the final checkpoint record was
    // written.
    let mark = Mark::read(home.path()).unwrap();
    let wal = fs::read(file_with_suffix(home.path(), "-wal")).unwrap();
    let salt = |at: usize| u32::from_be_bytes(wal[at..at + 4].try_into().unwrap());
    let frames = u32::try_from((wal.len() - 32) / (24 + 4096)).unwrap();
    let state = State::Draining { frames, salts: [salt(16), salt(20)] };
    Mark { state, ..mark }.write(home.path()).unwrap();
    let crashed = crash_image(home.path());
    damage_unsynced(crashed.path());
    assert_eq!(recover_and_check(crashed.path()), node.index);
    // Simulate a crash in which the writes to the main file did not reach the disk.
    let crashed = crash_image(home.path());
    let old = file_with_suffix(before.path(), ".sqlite");
    fs::copy(old, file_with_suffix(crashed.path(), ".sqlite")).unwrap();
    assert_eq!(recover_and_check(crashed.path()), node.index);
}

#[test]
fn a_checkpoint_that_waits_for_readers_lets_the_wal_restart() {
    let home = temp_dir();
    let mut node = Node::start(home.path());
    node.apply(TABLE);
    insert(&mut node, 50);
    let pins = unlimited_pins();
    let reader = node.snapshot(&pins);
    insert(&mut node, 50);
    let reader_thread = std::thread::Builder::new()
        .spawn(move || {
            std::thread::sleep(Duration::from_millis(100));
            drop(reader);
        })
        .unwrap();
    let applied_state = node.applied_state();
    let timeout = Duration::from_secs(20);
    let checkpoint = node.marked.checkpoint(&mut node.writer, &applied_state, timeout).unwrap();
    reader_thread.join().unwrap();
    assert!(checkpoint.complete, "it waited for the reader");
    let before = checkpoint.frames;
    insert(&mut node, 1);
    assert!(node.checkpoint().frames < before, "the WAL has started over");
    drop(node);
    assert_eq!(recover_and_check(home.path()), 102);
}

#[test]
fn entries_after_recovery_are_applied_once() {
    let home = temp_dir();
    let mut node = Node::start(home.path());
    node.apply(TABLE);
    insert(&mut node, 5);
    let reader = node.snapshot(&unlimited_pins());
    insert(&mut node, 5);
    assert!(!node.checkpoint().complete);
    insert(&mut node, 7);
    drop(reader);
    let crashed = crash_image(home.path());
    damage_unsynced(crashed.path());
    let mut recovered = Node::start(crashed.path());
    assert_eq!(recovered.index, 11);
    insert(&mut recovered, 7);
    assert!(recovered.checkpoint().complete);
    drop(recovered);
    assert_eq!(recover_and_check(crashed.path()), 18);
}

#[test]
fn a_wal_that_is_gone_or_damaged_is_refused() {
    let home = temp_dir();
    let mut node = Node::start(home.path());
    node.apply(TABLE);
    insert(&mut node, 5);
    let reader = node.snapshot(&unlimited_pins());
    insert(&mut node, 5);
    assert!(!node.checkpoint().complete);
    drop(reader);
    let error_after = |corrupt: &dyn Fn(&Path)| -> String {
        let crashed = crash_image(home.path());
        corrupt(&file_with_suffix(crashed.path(), "-wal"));
        let error = recovery::recover(crashed.path()).unwrap_err();
        assert!(matches!(error, RecoveryError::Changed { .. }), "{error}");
        error.to_string()
    };
    assert!(error_after(&|wal| fs::remove_file(wal).unwrap()).contains("missing or damaged"));
    assert!(
        error_after(&|wal| File::create(wal).map(drop).unwrap()).contains("missing or damaged")
    );
    let length = fs::metadata(file_with_suffix(home.path(), "-wal")).unwrap().len();
    let short = error_after(&|wal| {
        OpenOptions::new().write(true).open(wal).unwrap().set_len(length - 1).unwrap();
    });
    assert!(short.contains("good frames of"), "{short}");
    for at in (0..length).step_by(1009) {
        let flipped = error_after(&|wal| {
            let mut bytes = fs::read(wal).unwrap();
            bytes[usize::try_from(at).unwrap()] ^= 1;
            fs::write(wal, bytes).unwrap();
        });
        assert!(flipped.contains("is not as this node left it"), "byte {at}: {flipped}");
    }
}

#[test]
fn a_main_file_that_another_program_wrote_is_refused() {
    let home = temp_dir();
    let mut node = Node::start(home.path());
    node.apply(TABLE);
    insert(&mut node, 5);
    assert!(node.checkpoint().complete);
    insert(&mut node, 5);
    drop(node);
    let crashed = crash_image(home.path());
    // Simulate the sqlite3 shell on a stopped node's file: closing it checkpoints the WAL.
    let database = file_with_suffix(crashed.path(), ".sqlite");
    std::thread::sleep(Duration::from_millis(20));
    rusqlite::Connection::open(&database)
        .unwrap()
        .execute_batch("UPDATE t SET b = 'other'")
        .unwrap();
    let error = recovery::recover(crashed.path()).unwrap_err().to_string();
    assert!(error.contains("another program"), "{error}");
    assert!(error.contains("load the copy"), "{error}");
    // A file that was only read is still accepted.
    let crashed = crash_image(home.path());
    let reader = open_writer(&file_with_suffix(crashed.path(), ".sqlite"));
    query(&reader, "SELECT count(*) FROM t");
    drop(reader);
    assert_eq!(recover_and_check(crashed.path()), 6);
}

#[test]
fn a_copy_that_has_lost_the_times_of_its_files_is_the_same_database() {
    let home = temp_dir();
    let mut node = Node::start(home.path());
    node.apply(TABLE);
    insert(&mut node, 5);
    assert!(node.checkpoint().complete);
    drop(node);
    let touch = |dir: &Path| {
        let database = OpenOptions::new().write(true).open(file_with_suffix(dir, ".sqlite"));
        database.unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    };
    let mut copy = crash_image(home.path());
    for _ in 0..2 {
        touch(copy.path());
        assert_eq!(recover_and_check(copy.path()), 6);
        copy = crash_image(copy.path());
    }
    let database = file_with_suffix(copy.path(), ".sqlite");
    let mut bytes = fs::read(&database).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&database, bytes).unwrap();
    assert!(recovery::recover(copy.path()).is_err(), "one byte has changed");
}

#[test]
fn a_missing_or_damaged_checkpoint_record_is_refused_unless_its_spare_is_intact() {
    let home = temp_dir();
    let mut node = Node::start(home.path());
    node.apply(TABLE);
    assert!(node.checkpoint().complete);
    for (names, is_gone) in [["mark"; 2], ["mark", "mark.spare"]]
        .iter()
        .flat_map(|names| [(names, true), (names, false)])
    {
        let crashed = crash_image(home.path());
        for path in names.map(|name| crashed.path().join(name)) {
            if is_gone {
                fs::remove_file(path).ok();
            } else {
                OpenOptions::new().write(true).open(path).unwrap().write_all(b"x").unwrap();
            }
        }
        match recovery::recover(crashed.path()) {
            Ok(marked) => assert_eq!((names[1], marked.mark()), ("mark", node.marked.mark())),
            Err(error) => {
                assert!(
                    matches!(error, RecoveryError::Mark { .. }) && names[1] != "mark",
                    "{error}"
                );
                assert!(is_gone || error.to_string().contains("checksum is wrong"), "{error}");
            }
        }
    }
}

#[test]
fn a_first_start_that_crashed_is_repeated() {
    let home = temp_dir();
    recovery::recover(home.path()).unwrap();
    let crashed = crash_image(home.path());
    fs::remove_file(crashed.path().join("mark")).unwrap();
    fs::remove_file(crashed.path().join("mark.spare")).unwrap();
    fs::write(crashed.path().join("mark.tmp"), b"{").unwrap();
    assert_eq!(recover_and_check(crashed.path()), 0);
    // But a database that was written to is not thrown away.
    let mut node = Node::start(home.path());
    node.apply(TABLE);
    let crashed = crash_image(home.path());
    fs::remove_file(crashed.path().join("mark")).unwrap();
    fs::remove_file(crashed.path().join("mark.spare")).unwrap();
    assert!(recovery::recover(crashed.path()).is_err(), "a WAL without a mark");
}
