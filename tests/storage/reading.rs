//! Tests reading the Raft log, also concurrently with writes, and the log's use of memory and disk
//! space.

use quorlite::replication::storage::{Options, ReadError};

use crate::storage::support::*;

#[test]
fn a_reader_sees_entries_in_memory_and_on_disk() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options { segment_bytes: 100_000, ahead_bytes: 0, recent_bytes_max: 5000 };
    let (mut log, _) = open(dir.path(), options);
    let reader = log.reader();
    for index in 1..=2000 {
        log.append(&sized_entry(1, index, 300));
        if index % 50 == 0 {
            log.sync().unwrap();
            assert!(reader.recent_bytes() <= 5000);
        }
    }
    log.append(&sized_entry(2, 2001, 10));
    for index in 1..=2000 {
        assert_eq!(reader.read(index).unwrap(), sized_entry(1, index, 300));
    }
    assert_eq!(reader.read(2001).unwrap(), sized_entry(2, 2001, 10));
    // Read in small batches across the boundary between file and memory.
    let mut next = 1900;
    while next <= 2001 {
        let batch = reader.entries(next, 3000).unwrap();
        assert!(!batch.is_empty() && batch.len() < 10);
        for entry in batch {
            assert_eq!(entry.id.index, next);
            next += 1;
        }
    }
    assert!(reader.entries(2002, 3000).unwrap().is_empty());
}

#[test]
fn readers_keep_reading_while_the_log_is_written_rolled_and_compacted() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options { segment_bytes: 4000, ahead_bytes: 1000, recent_bytes_max: 1000 };
    let (mut log, _) = open(dir.path(), options);
    log.append(&entry(1, 1));
    let reader = log.reader();
    let thread = quorlite::common::os::spawn("reader", move || {
        let mut next = 1;
        while next <= 3000 {
            match reader.entries(next, 500) {
                Ok(batch) => {
                    for actual in batch {
                        assert_eq!(actual, entry(1, next));
                        next += 1;
                    }
                }
                Err(ReadError::Compacted { start }) => next = start.index + 1,
                Err(error) => panic!("{error}"),
            }
        }
    });
    for index in 2..=3000 {
        log.append(&entry(1, index));
        if index % 7 == 0 {
            log.sync().unwrap();
        }
        if index % 500 == 0 {
            log.compact(id(1, index - 300)).unwrap();
        }
    }
    log.sync().unwrap();
    thread.unwrap().join().unwrap();
    assert!(image(dir.path()).len() < 30, "old segments are removed");
}

#[test]
fn damage_after_opening_is_an_error_and_not_a_missing_entry() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(dir.path(), Options { recent_bytes_max: 0, ..no_preallocation() });
    log.append(&sized_entry(1, 1, 100));
    log.append(&sized_entry(1, 2, 100));
    log.sync().unwrap();
    let (name, mut bytes) = only_file(&image(dir.path()));
    let at = bytes.len() - 50;
    bytes[at] ^= 1;
    restore(dir.path(), &[(name, bytes)].into());
    assert_eq!(log.read(1).unwrap(), sized_entry(1, 1, 100));
    assert!(matches!(log.read(2), Err(ReadError::Damaged { .. })));
}

#[test]
fn large_entries_are_read_back_intact_and_do_not_stay_in_memory() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(dir.path(), Options::default());
    let written: Vec<_> = [300_001, 12, 5_000_003, 262_144, 262_143, 0]
        .into_iter()
        .zip(1..)
        .map(|(length, index)| sized_entry(1, index, length))
        .collect();
    for entry in &written {
        log.append(entry);
    }
    log.sync().unwrap();
    assert!(log.reader().recent_bytes() <= 2 << 20);
    drop(log);
    let (log, recovered) = open(dir.path(), Options::default());
    assert_eq!(recovered.cut, None);
    assert_eq!(entries(&log), written);
}

#[test]
fn the_hard_state_outlives_the_segment_it_was_written_to() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(dir.path(), tiny_segments());
    log.set_hard_state(&hard_state(3, "somebody"));
    for index in 1..=50 {
        log.append(&entry(3, index));
        log.sync().unwrap();
    }
    log.compact(id(3, 50)).unwrap();
    assert_eq!(image(dir.path()).len(), 1);
    drop(log);
    let (log, recovered) = open(dir.path(), tiny_segments());
    assert_eq!(recovered.hard_state, hard_state(3, "somebody"));
    assert_eq!(log.last(), id(3, 50));
}

#[test]
fn a_new_log_uses_little_disk_space() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(dir.path(), Options::default());
    log.append(&entry(1, 1));
    log.sync().unwrap();
    let on_disk: usize = image(dir.path()).values().map(Vec::len).sum();
    assert_eq!(log.bytes_on_disk(), on_disk as u64);
    assert!(on_disk < 300 << 10, "{on_disk}");
}
