//! Tests the restore planner with synthetic catalogues and archive indexes.

use super::SearchOutcome::{EndsAt, Fails, Reaches};
use super::*;
use crate::common::util::clock_record::ClockSetback;
use crate::engine::files::lineage::Lineage;
use crate::recovery::restore::format::catalogue::BackupRecord;
use crate::recovery::restore::format::index::TakeoverRecord;

/// An index whose only backup has this time.
fn index(timeline: &str, time: i64) -> ArchiveIndex {
    let mut bases =
        ArchiveIndex::parse("t", include_bytes!("../../format/index.golden.json")).unwrap().bases;
    bases.truncate(1);
    bases[0].time = time;
    ArchiveIndex { timeline: timeline.to_owned(), bases, ..ArchiveIndex::default() }
}

fn backup(name: &str, tag: &str) -> StoredState {
    let lineage = Lineage::parse("born");
    StoredState::new(
        0,
        BackupRecord { name: name.into(), tag: tag.into(), lineage, ..BackupRecord::default() },
    )
}

fn log_end(timeline: &str, tag: &str) -> StoredState {
    StoredState { is_log: true, ..backup(timeline, tag) }
}

/// Builds an input with all archives at one target. Each archive covers 100 ms.
fn one_target(indexes: &[ArchiveIndex], moment: Moment) -> PlanInput<'_> {
    let archives = indexes.iter().enumerate().map(|(id, index)| ArchiveFacts {
        id,
        target: 0,
        index,
        last_time: Ok(index.bases[0].time + 100),
        search: None,
        shared_with_parent: Ok(None),
    });
    let archives = archives.collect();
    PlanInput { moment, named_by: NamedBy::Nobody, accepts_any: false, states: &[], archives }
}

/// Builds an input with one archive per target, and the given outcomes of searching their logs.
fn searched(
    indexes: &[ArchiveIndex],
    moment: Moment,
    outcomes: Vec<SearchOutcome>,
) -> PlanInput<'_> {
    let mut input = one_target(indexes, moment);
    for (archive, outcome) in input.archives.iter_mut().zip(outcomes) {
        let tag = format!("{}-2-9", archive.index.cluster().unwrap());
        let end = log_end(&archive.index.timeline, &tag);
        archive.target = archive.id;
        archive.search = Some(LogSearch { end, repeated_time: None, outcome });
    }
    input
}

fn source(input: &PlanInput<'_>) -> usize {
    plan_restore(input).unwrap().source
}

fn damage() -> ArchiveError {
    ArchiveError::Damaged("a file is missing".to_owned())
}

const EARLY: Point = Point { entry: 5, time: 50 };
const LATE: Point = Point { entry: 7, time: 70 };

#[test]
fn a_time_chooses_among_successive_timelines_but_an_entry_does_not() {
    let indexes = [index("a-1", 100), index("b-1", 300)];
    for (time, expected) in [(0, 0), (299, 0), (300, 1)] {
        assert_eq!(source(&one_target(&indexes, Moment::At(time))), expected, "{time}");
    }
    let refusal = plan_restore(&one_target(&indexes, Moment::Before(5)));
    assert!(matches!(refusal, Err(PlanRefusal::AmbiguousEntry(all)) if all == [0, 1]));
}

#[test]
fn only_a_takeover_decides_between_overlapping_timelines() {
    let mut indexes = [index("a-1", 100), index("b-1", 150)];
    let refusal = plan_restore(&one_target(&indexes, Moment::At(170)));
    assert!(matches!(refusal, Err(PlanRefusal::Overlapping(_))));
    let replaces = vec!["a".to_owned()];
    indexes[1].takeover =
        Some(TakeoverRecord { unix_ms: 170, replaces, parent: None, last: (2, 9) });
    for (moment, expected) in [(Moment::At(169), 0), (Moment::At(170), 1), (Moment::Latest, 1)] {
        assert_eq!(source(&one_target(&indexes, moment)), expected, "{moment:?}");
    }
}

#[test]
fn a_failed_read_refuses_only_if_the_decision_needs_it() {
    let indexes = [index("a-1", 100), index("b-1", 300)];
    let mut input = one_target(&indexes, Moment::At(350));
    input.archives[1].last_time = Err(damage());
    assert_eq!(source(&input), 1);
    input.archives[0].last_time = Err(damage());
    assert!(matches!(plan_restore(&input), Err(PlanRefusal::Archive(_))));
}

#[test]
fn latest_is_refused_if_a_backup_has_writes_that_the_log_lacks() {
    let indexes = [index("a-1", 0)];
    let later = [log_end("a-1", "a-2-9"), backup("later", "a-2-12")];
    let diverged = [log_end("a-1", "a-2-9"), backup("other", "b-2-4")];
    let mut input = PlanInput { states: &later, ..one_target(&indexes, Moment::Latest) };
    assert!(matches!(plan_restore(&input), Err(PlanRefusal::BackupIsLater { .. })));
    input.states = &diverged;
    assert!(matches!(plan_restore(&input), Err(PlanRefusal::Diverged(all)) if all.len() == 2));
    input.named_by = NamedBy::User("a-1");
    assert_eq!(source(&input), 0);
}

#[test]
fn the_target_that_reaches_the_moment_comes_first() {
    let indexes = [index("a-1", 0), index("a-2", 0), index("a-3", 0)];
    let fails = Fails { error: damage(), intact_beyond: Vec::new() };
    let input = searched(&indexes, Moment::At(80), vec![fails, EndsAt(LATE), Reaches(LATE)]);
    let plan = plan_restore(&input).unwrap();
    assert_eq!((plan.source, plan.fallbacks), (2, vec![(1, LATE)]));
    assert_eq!(plan.warnings, [PlanWarning::LeftOut { archive: 0, error: damage() }]);
}

#[test]
fn targets_of_different_clusters_must_agree() {
    let indexes = [index("a-1", 0), index("b-1", 0)];
    let input = searched(&indexes, Moment::At(80), vec![Reaches(EARLY), Reaches(LATE)]);
    assert!(matches!(plan_restore(&input), Err(PlanRefusal::Overlapping(_))));
    assert_eq!(source(&searched(&indexes, Moment::At(80), vec![EndsAt(EARLY), Reaches(LATE)])), 1);
}

#[test]
fn a_clock_that_went_back_does_not_make_a_stale_target_the_newest() {
    let mut indexes = [index("a-1", 0), index("a-2", 0)];
    indexes[1].clock.setbacks.push(ClockSetback { entry: 8, from: 75, to: 10 });
    let ends = vec![EndsAt(LATE), EndsAt(Point { entry: 9, time: 20 })];
    assert_eq!(source(&searched(&indexes, Moment::Latest, ends)), 1);
}

#[test]
fn an_intact_target_does_not_hide_the_later_writes_of_a_damaged_one() {
    let indexes = [index("a-1", 0), index("a-2", 0)];
    let outcomes = vec![EndsAt(EARLY), Fails { error: damage(), intact_beyond: vec![EARLY] }];
    let plan = plan_restore(&searched(&indexes, Moment::Latest, outcomes)).unwrap();
    assert_eq!(plan.source, 1);
    assert_eq!(plan.warnings, [PlanWarning::IntactButEarlier { archive: 0, end: EARLY }]);
}

#[test]
fn a_parent_timeline_is_used_only_for_shared_entries() {
    let indexes = [index("b-1", 0)];
    let mut input = one_target(&indexes, Moment::Before(6));
    input.archives[0].shared_with_parent = Ok(Some(5));
    assert!(plan_restore(&input).unwrap().uses_parent);
    input.moment = Moment::Before(7);
    assert!(matches!(plan_restore(&input), Err(PlanRefusal::NotSharedWithParent(0))));
}
