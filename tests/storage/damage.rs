//! Tests opening a damaged Raft log, by truncating a segment at every byte and corrupting every
//! byte. Damage in the last batch may be a torn write, and is truncated. Damage before it must be
//! refused.

use quorlite::replication::storage::{Entry, Flaw, Log, OpenError};

use crate::storage::support::*;

/// Writes three synced batches. Returns the entries and the file length after each batch.
fn three_batches(dir: &std::path::Path) -> (Vec<Entry>, Vec<usize>) {
    let (mut log, _) = open(dir, no_preallocation());
    let mut written = Vec::new();
    let mut ends = Vec::new();
    for batch in 0..3 {
        log.set_hard_state(&hard_state(batch + 1, "n1"));
        for step in 0..4 {
            let entry = entry(batch + 1, batch * 4 + step + 1);
            log.append(&entry);
            written.push(entry);
        }
        log.sync().expect("there is room");
        ends.push(only_file(&image(dir)).1.len());
    }
    (written, ends)
}

#[test]
fn a_segment_truncated_anywhere_holds_a_prefix_of_the_entries() {
    let dir = tempfile::tempdir().unwrap();
    let (written, _) = three_batches(dir.path());
    let (name, bytes) = only_file(&image(dir.path()));
    let mut lengths = Vec::new();
    for cut in 0..bytes.len() {
        restore(dir.path(), &[(name.clone(), bytes[..cut].to_vec())].into());
        let opened = Log::open(dir.path(), no_preallocation());
        // A segment gets its final name only after its head and hard state are synced, so this is
        // corruption.
        if cut < 112 {
            assert!(is_damaged(&opened), "cut at {cut}");
            continue;
        }
        let (mut log, recovered) = opened.unwrap();
        let held = entries(&log);
        assert_eq!(held, written[..held.len()], "cut at {cut}");
        assert_eq!(recovered.last.index, held.len() as u64);
        // A new entry survives a reopen, and the truncated data does not reappear.
        let next = entry(9, held.len() as u64 + 1);
        log.append(&next);
        log.sync().unwrap();
        drop(log);
        let (log, recovered) = open(dir.path(), no_preallocation());
        assert_eq!(recovered.cut, None, "cut at {cut}");
        assert_eq!(entries(&log)[held.len()..], [next], "cut at {cut}");
        lengths.push(held.len());
    }
    assert!(lengths.is_sorted());
    assert_eq!((lengths[0], lengths[lengths.len() - 1]), (0, written.len() - 1));
}

#[test]
fn a_flipped_bit_is_refused_unless_it_is_in_the_last_batch() {
    let dir = tempfile::tempdir().unwrap();
    let (written, ends) = three_batches(dir.path());
    let (name, bytes) = only_file(&image(dir.path()));
    for at in 0..bytes.len() {
        for bit in [0, 3, 7] {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1 << bit;
            restore(dir.path(), &[(name.clone(), flipped.clone())].into());
            let opened = Log::open(dir.path(), no_preallocation());
            // A later batch proves that these bytes were synced, so this is not a torn write.
            if at < ends[1] {
                assert!(is_damaged(&opened), "bit {bit} of byte {at}");
                assert_eq!(only_file(&image(dir.path())).1, flipped, "a refusal changed it");
                continue;
            }
            let held = entries(&opened.unwrap().0);
            assert!(held.len() >= 8, "bit {bit} of byte {at}");
            assert_eq!(held, written[..held.len()], "bit {bit} of byte {at}");
        }
    }
}

#[test]
fn junk_after_the_last_record_is_truncated() {
    let dir = tempfile::tempdir().unwrap();
    let (written, _) = three_batches(dir.path());
    let (name, bytes) = only_file(&image(dir.path()));
    for at in 0..64 {
        let mut junk = bytes.clone();
        junk.resize(bytes.len() + 200, 0);
        junk[bytes.len() + at] = b'Q';
        restore(dir.path(), &[(name.clone(), junk)].into());
        let (log, recovered) = open(dir.path(), no_preallocation());
        assert_eq!(entries(&log), written);
        assert_eq!(recovered.cut.map(|cut| cut.offset), Some(bytes.len() as u64));
        assert_eq!(only_file(&image(dir.path())).1, bytes);
    }
}

#[test]
fn any_damage_before_the_last_segment_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(dir.path(), tiny_segments());
    for index in 1..=20 {
        log.append(&entry(1, index));
        log.sync().unwrap();
    }
    drop(log);
    let whole = image(dir.path());
    assert!(whole.len() > 2, "several segments were expected");
    let names: Vec<_> = whole.keys().cloned().collect();
    for name in &names[..names.len() - 1] {
        for at in 0..whole[name].len() {
            let mut files = whole.clone();
            files.get_mut(name).unwrap()[at] ^= 0x10;
            restore(dir.path(), &files);
            assert!(is_damaged(&Log::open(dir.path(), tiny_segments())), "{name} at {at}");
            files.get_mut(name).unwrap().truncate(at);
            restore(dir.path(), &files);
            assert!(is_damaged(&Log::open(dir.path(), tiny_segments())), "{name} cut at {at}");
        }
    }
    for name in &names[1..names.len() - 1] {
        let mut files = whole.clone();
        files.remove(name);
        restore(dir.path(), &files);
        let error = Log::open(dir.path(), tiny_segments()).unwrap_err();
        assert!(matches!(error, OpenError::Damaged { flaw: Flaw::Gap, .. }), "{error}");
    }
}

#[test]
fn an_empty_or_zeroed_segment_is_refused_with_advice() {
    for blank in [0, 1, 4096] {
        let dir = tempfile::tempdir().unwrap();
        three_batches(dir.path());
        let (name, _) = only_file(&image(dir.path()));
        restore(dir.path(), &[(name.clone(), vec![0; blank])].into());
        let text = Log::open(dir.path(), no_preallocation()).unwrap_err().to_string();
        for part in [name.as_str(), "byte 0", "quorlited forget", "restore a backup"] {
            assert!(text.contains(part), "{part:?} is not in: {text}");
        }
    }
}

#[test]
fn a_leftover_temporary_segment_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let (written, _) = three_batches(dir.path());
    let mut files = image(dir.path());
    files.insert("0000000002-00000000000000000013.log.tmp".to_owned(), vec![0; 50]);
    restore(dir.path(), &files);
    let (log, _) = open(dir.path(), no_preallocation());
    assert_eq!(entries(&log), written);
    assert_eq!(image(dir.path()).len(), 1);
}

#[test]
fn a_record_inside_an_entry_body_is_not_parsed_as_a_record() {
    // Build a record that claims a synced length far beyond that of the log under test.
    let elsewhere = tempfile::tempdir().unwrap();
    let (mut log, _) = open(elsewhere.path(), no_preallocation());
    log.append(&sized_entry(1, 1, 9000));
    log.sync().unwrap();
    let synced = only_file(&image(elsewhere.path())).1.len();
    log.append(&sized_entry(1, 2, 90));
    log.sync().unwrap();
    let record = only_file(&image(elsewhere.path())).1[synced..].to_vec();

    // A client sends that record as an entry body, and the power fails before the sync. The 44-byte
    // entry header plus 4 bytes of padding align it to a multiple of 8.
    let dir = tempfile::tempdir().unwrap();
    let (written, ends) = three_batches(dir.path());
    let (mut log, _) = open(dir.path(), no_preallocation());
    let mut last = sized_entry(9, 13, 0);
    last.body = [b"....".as_slice(), &record].concat().into();
    log.append(&last);
    log.sync().unwrap();
    drop(log);
    let (name, mut torn) = only_file(&image(dir.path()));
    assert_eq!(torn[ends[2] + 48..][..3], *b"QLR");
    torn[ends[2] + 10] ^= 1;
    restore(dir.path(), &[(name, torn)].into());
    let (log, recovered) = open(dir.path(), no_preallocation());
    assert_eq!(entries(&log), written);
    assert_eq!(recovered.cut.map(|cut| cut.offset), Some(ends[2] as u64));
}
