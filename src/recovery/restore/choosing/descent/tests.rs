//! Tests the ranking of timelines.
//!
//! A state is written as its tag (`CLUSTER-TERM-INDEX`) and its lineage, whose syntax is described
//! in `engine::files::lineage`. For example, `3:2:30` is term 3 with id 2 up to entry 30, and
//! `a:3:2:30` is the same range, loaded from cluster `a`.

use super::*;
use crate::engine::files::lineage::Lineage;
use crate::recovery::restore::format::catalogue::BackupDigests;

/// Builds the states of one catalogue from their tags and lineages. They are named 1, 2 and so on.
fn stored(backups: &[(&str, &str)]) -> Vec<StoredState> {
    let backup = |(sequence, (tag, lineage)): (u64, &(&str, &str))| BackupRecord {
        name: sequence.to_string(),
        sequence,
        taken_at: sequence.cast_signed(),
        tag: (*tag).to_owned(),
        lineage: Lineage::parse(lineage),
        file: BackupDigests { sha256: Some(format!("f{sequence}")), ..BackupDigests::default() },
        ..BackupRecord::default()
    };
    (1..).zip(backups).map(|numbered| StoredState::new(0, backup(numbered))).collect()
}

/// Concatenates the names of the newest state of each top-ranked timeline. So "2" means that state
/// 2 is the newest, and "21" that states 2 and 1 have diverged.
fn heads(states: &[StoredState]) -> String {
    top_ranked(states).iter().map(|timeline| timeline.head().backup.name.as_str()).collect()
}

#[test]
fn only_a_descendant_outranks() {
    let old = ("a-3-30", "born,0:0:0,2:1:5,3:2:30");
    for (new, expected, case) in [
        (("a-4-35", "born,0:0:0,2:1:5,3:2:31,4:3:35"), "2", "it goes on"),
        (("a-2-5", "born,0:0:0,2:1:5"), "1", "an image, unchanged"),
        (("a-3-8", "born,0:0:0,2:1:5,3:9:8"), "21", "an image, changed"),
        (("a-3-80", "born,0:0:0,2:1:5,3:9:80"), "21", "it has passed the numbers"),
        (("a-4-80", "born,0:0:0,2:1:5,3:2:20,4:9:80"), "21", "an image of a running node"),
        (("a-3-9", "born,0:0:0,2:1:5,3:9:9,a:3:2:30"), "2", "an image, restored"),
        (("a-90-900", "born,90:9:900"), "2", "many restarts later"),
        (("b-0-0", ""), "1", "an empty restart"),
        (("b-2-4", "born,0:0:0,2:7:4"), "21", "it has created its tables"),
        (("b-2-4", "born,0:0:0,2:7:4,a:3:2:30"), "2", "restored"),
        (("b-2-4", "born,0:0:0,2:7:4,a:3:2:29"), "21", "restored, and the old one goes on"),
        (("b-2-4", "born,0:0:0,2:7:4,f1:0"), "2", "its copy was loaded"),
        (("b-2-4", "born,0:0:0,2:7:4,a:1"), "2", "a backup of the client was loaded"),
        (("b-2-4", "born,0:0:0,2:7:4,a:0"), "21", "the same, and the old one goes on"),
        (("b-2-4", "born,0:0:0,2:7:4,f7:9"), "21", "an unknown file was loaded"),
    ] {
        assert_eq!(heads(&stored(&[old, new])), expected, "{case}");
    }
}

#[test]
fn backups_without_a_lineage_are_ranked_by_entries_size_and_rows() {
    assert_eq!(heads(&stored(&[("a-2-5", ""), ("a-3-30", "")])), "2");
    assert_eq!(heads(&stored(&[("a-3-30", ""), ("a-3-8", "")])), "21", "it was set back");
    assert_eq!(heads(&stored(&[("a-3-30", ""), ("b-2-4", ""), ("a-3-40", "")])), "32", "both live");
    let mut states = stored(&[("a-3-30", ""), ("b-2-4", "")]);
    (states[0].backup.file.bytes, states[1].backup.file.bytes) = (90_000, 80_000);
    assert_eq!(heads(&states), "2");
    states[1].backup.file.bytes = 8_000;
    assert_eq!(heads(&states), "21", "it lacks most of the data");
    (states[1].backup.file.bytes, states[1].backup.is_verified) = (80_000, true);
    assert_eq!(heads(&states), "21", "it has no rows");
}

#[test]
fn a_takeover_replaces_only_what_it_has_of_a_cluster_that_has_ended() {
    for (survivor, expected, if_alive, case) in [
        (("b-9-40", "born,2:1:5,3:2:30,9:7:40"), "2", "21", "it has all writes"),
        (("b-9-40", "born,2:1:5,3:2:20,9:7:40"), "21", "21", "it lacks some"),
        (("b-3-30", "born,2:1:5,3:2:30"), "2", "1", "it has all, and none of its own"),
        (("b-3-20", "born,2:1:5,3:2:20"), "1", "1", "it lacks some, and has none of its own"),
    ] {
        let mut states = stored(&[PRODUCTION, survivor]);
        states[1].backup.standing.replaces = vec!["a".to_owned()];
        assert_eq!(heads(&states), expected, "{case}");
        states[0].backup.standing.alive_at =
            next_alive_at(&states[0].backup, std::slice::from_ref(&states[1].backup), 5);
        assert_eq!(heads(&states), if_alive, "{case}");
    }
    for (last, expected) in [(30, "2"), (20, "21")] {
        let restored = format!("born,2:8:4,b:9:7:40,a:{},b:3:2:{last}", i64::MAX);
        assert_eq!(heads(&stored(&[PRODUCTION, ("c-2-4", &restored)])), expected);
    }
}

#[test]
fn a_claim_abandons_nothing_beyond_its_entry() {
    for (backup, claims, expected) in [
        (("b-2-4", "born,2:7:4"), "a:3:2:30", "2"),
        (("b-2-4", "born,2:7:4"), "a:3:2:29", "21"),
        (("a-2-5", "born,2:1:5"), "a:3:2:30", "2"),
        (("a-2-5", "born,2:1:5"), "a:3:2:29", "1"),
    ] {
        let mut states = stored(&[PRODUCTION, backup]);
        states[1].backup.standing.claims = Lineage::parse(claims);
        assert_eq!(heads(&states), expected, "{backup:?} {claims}");
    }
}

#[test]
fn a_configured_timeline_resolves_to_its_continuations() {
    for (ancestors, expected, case) in [
        ("a:3:2:30,from-a:3:2:30", "2", "it was loaded"),
        ("z:2:1:4,a:3:2:30", "1", "it was only given up"),
        ("a:3:2:20,from-a:3:2:20", "1", "it went on after a drill"),
        ("a:3:2:20,chosen-a-000002:0:0:0", "21", "it went on after an earlier start"),
    ] {
        let states = stored(&[PRODUCTION, ("b-2-4", &format!("born,2:7:4,{ancestors}"))]);
        let timelines = continuations("a-000002", true, &states);
        assert_eq!(
            timelines
                .iter()
                .map(|timeline| timeline.head().backup.name.as_str())
                .collect::<String>(),
            expected,
            "{case}"
        );
    }
}

#[test]
fn a_named_timeline_includes_shared_states_and_deleted_files_end_a_divergence() {
    let mut states =
        stored(&[("a-2-5", "2:1:5"), ("a-3-30", "2:1:5,3:2:30"), ("a-3-8", "2:1:5,3:9:8")]);
    for (name, expected) in [("a-000002", "21"), ("a-000009", "31")] {
        let timeline = TimelineStates::named(name, &states).unwrap();
        assert_eq!(
            timeline.backups().map(|state| state.backup.name.as_str()).collect::<String>(),
            expected
        );
    }
    assert!(TimelineStates::named("a-000007", &states).is_none());
    states[1].is_missing = true;
    assert_eq!(heads(&states), "3");
}

const PRODUCTION: (&str, &str) = ("a-3-30", "born,0:0:0,2:1:5,3:2:30");

#[test]
fn a_restore_that_wrote_nothing_has_not_diverged() {
    let behind = ("b-2-3", "born,loaded-3,0:0:0,2:7:3,a:3:2:20");
    let level = ("b-2-3", "born,loaded-3,0:0:0,2:7:3,a:3:2:30");
    for (others, expected, case) in [
        (&[behind][..], "1", "production has later writes"),
        (&[level], "2", "it may be the successor"),
        (&[("b-2-4", behind.1)], "21", "it has written"),
        (&[behind, ("c-2-3", "born,loaded-3,0:0:0,2:8:3,b:2:7:3")], "1", "a drill of a drill"),
        (&[level, ("c-2-3", level.1)], "3", "two drills of one state"),
        (&[("c-2-9", "born,0:0:0,2:8:9,a:3:2:30"), level], "2", "production has moved"),
        (&[("b-2-3", "born,loaded-3,0:0:0,2:7:3,z:3:2:20")], "21", "its source is not here"),
    ] {
        assert_eq!(heads(&stored(&[&[PRODUCTION], others].concat())), expected, "{case}");
    }
    let mut states = stored(&[PRODUCTION, behind]);
    states[1].may_be_later = true;
    assert_eq!(heads(&states), "21", "its log cannot be read");
}

#[test]
fn a_restored_cluster_does_not_outrank_one_that_was_seen_alive_afterwards() {
    for (drill, expected) in [
        (("b-2-4", "born,0:0:0,2:7:4,a:3:2:30"), "21"),
        (("b-2-4", "born,0:0:0,2:7:4,a:3:2:30,alive-a:0:0:900"), "21"),
        (("b-2-4", "born,0:0:0,2:7:4,f1:900"), "21"),
        (("b-2-3", "born,loaded-3,0:0:0,2:7:3,a:3:2:30"), "1"),
    ] {
        let mut states = stored(&[PRODUCTION, drill]);
        let sign = |states: &[StoredState]| {
            // The clock of production is behind that of the restore drill.
            next_alive_at(&states[0].backup, std::slice::from_ref(&states[1].backup), 5)
        };
        assert_eq!(heads(&states), "2", "{drill:?}");
        states[0].backup.standing.alive_at = sign(&states);
        assert_eq!((heads(&states).as_str(), sign(&states)), (expected, None), "{drill:?}");
    }
}

#[test]
fn timelines_that_outrank_each_other_still_diverge_from_a_third() {
    let circle = [("a-2-4", "born,2:1:4,b:2:2:4"), ("b-2-4", "born,2:2:4,a:2:1:4")];
    assert_eq!(heads(&stored(&[circle[0], circle[1], ("c-2-4", "born,2:3:4")])), "321");
}
