//! Tests that the outbox returns every group of change events in order, or reports a gap for it.

use super::*;
use crate::chance::Random;

fn open_at(dir: &Path, applied: Index, last: Index, bytes_max: u64) -> Outbox {
    Outbox::open(
        dir,
        Opening { applied, last, bytes_max, ..Opening::default() },
        SpaceSource::default(),
    )
    .unwrap()
}

fn apply(outbox: &Outbox, index: Index) {
    outbox.push(Position { index, part: 0 }, index.to_string()).unwrap();
    outbox.pass(index);
}

/// Delivers one batch and returns its groups. A gap is shown by its last entry.
fn deliver(outbox: &Outbox) -> String {
    let (text, through) = match outbox.read(outbox.backlog().delivered, 3).unwrap() {
        Ok(batch) => (batch.groups.join(" "), batch.through),
        Err(gap) => (format!("gap {} {}", gap.last.index, gap.is_loss), gap.last),
    };
    outbox.confirm(through);
    text
}

fn drain(outbox: &Outbox) -> Vec<String> {
    let all = std::iter::from_fn(|| (!outbox.backlog().is_empty).then(|| deliver(outbox)));
    all.filter(|text| !text.is_empty()).collect()
}

#[test]
fn a_copy_reports_a_gap_until_it_is_confirmed_and_keeps_its_undelivered_groups() {
    let dir = tempfile::tempdir().unwrap();
    let open = |applied| open_at(dir.path(), applied, applied, u64::MAX);
    let outbox = open(0);
    (1..=4).for_each(|index| apply(&outbox, index));
    assert_eq!(deliver(&outbox), "1 2 3");
    outbox.save().unwrap();
    fs::write(dir.path().join("origin"), "another directory").unwrap();
    drop(open(4));
    let outbox = open(4);
    assert_eq!(drain(&outbox), ["gap 3 true", "4"]);
    outbox.save().unwrap();
    assert!(open(4).backlog().is_empty);
}

#[test]
fn crashes_repeat_groups_and_lose_none() {
    let (dir, mut random) = (tempfile::tempdir().unwrap(), Random::new(1));
    let open = |saved, last| open_at(dir.path(), saved, last, u64::MAX);
    let (mut outbox, mut saved, mut last, mut newest) = (open(0, 0), 0, 0, 0);
    let mut receive = |text: &str| {
        for index in text.split_whitespace().map(|index| index.parse::<Index>().unwrap()) {
            assert!(index <= newest + 1, "{index} follows {newest}");
            newest = newest.max(index);
        }
    };
    for _ in 0..1000 {
        match random.below(16) {
            0 => saved = outbox.save().map(|()| last).unwrap(),
            1 => outbox.save().unwrap(),
            2 => outbox.save_delivered().unwrap(),
            3 => {
                outbox = open(saved, last);
                (saved + 1..=last).for_each(|index| apply(&outbox, index));
            }
            4..8 => receive(&deliver(&outbox)),
            _ => {
                last += 1;
                apply(&outbox, last);
            }
        }
    }
    receive(&drain(&outbox).join(" "));
    assert_eq!(newest, last);
    assert!(outbox.files.segments().unwrap().is_empty());
}

#[test]
fn missed_entries_and_damaged_files_are_gaps() {
    let dir = tempfile::tempdir().unwrap();
    let outbox = open_at(dir.path(), 4, 4, u64::MAX);
    apply(&outbox, 5);
    outbox.jump_to(8);
    for index in 9..=11 {
        apply(&outbox, index);
        outbox.save().unwrap();
    }
    fs::write(dir.path().join("10.0.zst"), "").unwrap();
    let outbox = open_at(dir.path(), 20, 20, u64::MAX);
    let wanted = ["gap 4 false", "5", "gap 8 true", "9", "gap 10 true", "11", "gap 20 true"];
    assert_eq!(drain(&outbox), wanted);
}

#[test]
fn the_oldest_groups_are_evicted_at_the_size_limit() {
    let dir = tempfile::tempdir().unwrap();
    let outbox = open_at(dir.path(), 0, 0, 45);
    for index in 1..=5 {
        apply(&outbox, index);
        outbox.save().unwrap();
    }
    let outbox = open_at(dir.path(), 5, 5, 45);
    assert_eq!(drain(&outbox), ["gap 3 true", "4", "5"]);
}

#[test]
fn entries_that_replace_lost_ones_are_delivered() {
    let dir = tempfile::tempdir().unwrap();
    let outbox = open_at(dir.path(), 9, 9, u64::MAX);
    drain(&outbox);
    outbox.save().unwrap();
    let outbox = open_at(dir.path(), 0, 0, u64::MAX);
    apply(&outbox, 1);
    assert_eq!(drain(&outbox), ["1"]);
}

#[test]
fn the_outbox_leaves_free_space_for_the_database() {
    let (dir, mut random) = (tempfile::tempdir().unwrap(), Random::new(1));
    let opening = Opening { bytes_max: u64::MAX, free_bytes_min: u64::MAX, ..Opening::default() };
    let outbox = Outbox::open(dir.path(), opening, SpaceSource::default()).unwrap();
    for index in 1..=8 {
        let noise = (0..50_000).map(|_| random.next().to_string()).collect();
        outbox.push(Position { index, part: 0 }, noise).unwrap();
    }
    outbox.save().unwrap();
    assert!((1..=DISK_BYTES_MIN).contains(&outbox.backlog().bytes));
    assert!(deliver(&outbox).starts_with("gap"));
}
