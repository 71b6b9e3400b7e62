//! Tests that inspecting a Raft log changes nothing, and distinguishes intact, torn and corrupt
//! records.

use quorlite::replication::raft::EntryKind;
use quorlite::replication::storage::inspect::{Condition, Piece, inspect};
use quorlite::replication::storage::{Flaw, Kind};

use crate::storage::support::*;

/// Returns the records that `inspect` lists, and asserts that it has changed no file.
fn inspect_records(dir: &std::path::Path) -> Vec<Piece> {
    let before = image(dir);
    let records: Vec<_> = inspect(dir).and_then(Iterator::collect).expect("it can be read");
    assert_eq!(image(dir), before, "looking changed something");
    records
}

#[test]
fn a_running_log_shows_every_record_as_good() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(dir.path(), tiny_segments());
    for index in 1..=30 {
        log.append(&entry(1, index));
        log.sync().unwrap();
    }
    let records = inspect_records(dir.path());
    assert!(records.iter().all(|item| item.condition == Condition::Good));
    let mut shown = Vec::new();
    for item in &records {
        let record = item.record.as_ref().unwrap();
        if let Kind::Entry(kind) = record.kind {
            let body = record.body.clone().unwrap();
            assert_eq!(body.len(), record.body_bytes);
            shown.push(quorlite::replication::storage::Entry { id: record.id, kind, body });
        }
    }
    assert_eq!(shown, entries(&log));
    let heads = records.iter().filter(|item| item.offset == 0).count();
    assert_eq!(heads, image(dir.path()).len());
}

#[test]
fn a_bad_record_is_torn_in_the_last_batch_and_damaged_before_it() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(dir.path(), no_preallocation());
    for index in [1, 3, 5] {
        log.append(&sized_entry(1, index, 9));
        log.append(&sized_entry(1, index + 1, 9));
        log.sync().unwrap();
    }
    drop(log);
    let (name, bytes) = only_file(&image(dir.path()));
    let good = inspect_records(dir.path());
    assert_eq!(good.len(), 8);
    assert_eq!(good[3].record.as_ref().unwrap().kind, Kind::Entry(EntryKind::Command));
    let conditions = |at: u64| {
        let mut flipped = bytes.clone();
        flipped[usize::try_from(at).unwrap()] ^= 1;
        restore(dir.path(), &[(name.clone(), flipped)].into());
        let records = inspect_records(dir.path());
        assert_eq!(records.len(), 8);
        records.into_iter().map(|item| item.condition).collect::<Vec<_>>()
    };

    let mut expected = [Condition::Good; 8];
    expected[4] = Condition::Damaged(Flaw::Header);
    assert_eq!(conditions(good[4].offset + 9), expected);
    expected[4] = Condition::Damaged(Flaw::Body);
    assert_eq!(conditions(good[4].offset + 45), expected);
    expected[4] = Condition::Good;
    expected[6] = Condition::Torn(Flaw::Body);
    expected[7] = Condition::Torn(Flaw::Body);
    assert_eq!(conditions(good[6].offset + 45), expected);
}

#[test]
fn an_empty_segment_and_a_missing_directory_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path(), no_preallocation()));
    let (name, _) = only_file(&image(dir.path()));
    restore(dir.path(), &[(name, Vec::new())].into());
    let records = inspect_records(dir.path());
    assert_eq!(records.len(), 1);
    assert_eq!(records[0].condition, Condition::Damaged(Flaw::Blank));
    assert!(inspect(&dir.path().join("none")).is_err());
}
