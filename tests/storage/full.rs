//! Tests the Raft log on a full disk, which is simulated by a file size limit in a child process.

use quorlite::replication::storage::{Log, LogError};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::storage::support::*;
use crate::support::alone;

fn set_file_size_limit(bytes: Option<u64>) {
    let maximum = getrlimit(Resource::Fsize).maximum;
    setrlimit(Resource::Fsize, Rlimit { current: bytes, maximum }).expect("it can be lowered");
}

fn is_full(result: &Result<(), LogError>) -> bool {
    matches!(result, Err(LogError::Full { .. }))
}

#[test]
fn a_full_disk_drops_only_the_current_batch() {
    alone(|| {
        // Without a handler, SIGXFSZ would kill the process.
        let flag = std::sync::Arc::default();
        signal_hook::flag::register(25, flag).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let (mut log, _) = open(dir.path(), no_preallocation());
        log.set_hard_state(&hard_state(1, "n1"));
        for index in 1..=5 {
            log.append(&entry(1, index));
        }
        log.sync().unwrap();
        let before = image(dir.path());
        let length = only_file(&before).1.len() as u64;

        // Leave space for only the first record of the batch.
        set_file_size_limit(Some(length + 100));
        for _ in 0..2 {
            log.truncate_from(5);
            log.append(&sized_entry(2, 5, 10));
            log.append(&sized_entry(2, 6, 500));
            log.set_hard_state(&hard_state(2, "n2"));
            assert_eq!(log.last(), id(2, 6));
            assert!(is_full(&log.sync()));
            assert_unchanged(&log, &before, dir.path());
        }
        assert!(is_full(&{
            for index in 6..=8 {
                log.append(&entry(1, index));
            }
            log.reset(id(3, 50))
        }));
        assert_unchanged(&log, &before, dir.path());

        set_file_size_limit(None);
        log.append(&entry(3, 6));
        log.sync().unwrap();
        drop(log);
        let (log, recovered) = open(dir.path(), no_preallocation());
        assert_eq!(recovered.cut, None);
        assert_eq!(recovered.hard_state, hard_state(1, "n1"));
        assert_eq!((log.last(), entries(&log).len()), (id(3, 6), 6));
    });
}

fn assert_unchanged(log: &Log, before: &Image, dir: &std::path::Path) {
    assert_eq!(image(dir), *before, "the file");
    assert_eq!(log.last(), id(1, 5), "the end");
    assert_eq!(log.hard_state(), &hard_state(1, "n1"), "the hard state");
    let expected: Vec<_> = (1..=5).map(|index| entry(1, index)).collect();
    assert_eq!(entries(log), expected, "the entries");
}
