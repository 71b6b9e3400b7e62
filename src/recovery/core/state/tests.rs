//! Tests how events change a target's state.

use super::archive::UploadProgress;
use super::archive_alarms::alarm;
use super::*;
use crate::recovery::restore::format::index::{ArchiveIndex, ReplayCheck};
use crate::recovery::restore::reading::store::ArchiveDamage;

const SECOND: Duration = Duration::from_secs(1);

fn golden_index() -> ArchiveIndex {
    ArchiveIndex::parse("t", include_bytes!("../../restore/format/index.golden.json")).unwrap()
}

fn progressed(index: ArchiveIndex, applied: u64) -> TargetEvent {
    let progress = UploadProgress { applied, ..UploadProgress::default() };
    ArchiveEvent::Progressed(Some(Arc::new(index)), progress).into()
}

fn with_archive(index: ArchiveIndex) -> TargetState {
    let mut state =
        TargetState { archive: Some(ArchiveState::default()), ..TargetState::default() };
    state.apply(progressed(index, 0), Duration::ZERO);
    state
}

#[test]
fn a_hanging_target_or_a_failed_required_backup_raises_the_alarm() {
    let mut state = with_archive(ArchiveIndex::default());
    let alarm = |state: &TargetState| alarm(state.archive.as_ref().unwrap(), SECOND);
    assert_eq!(alarm(&state), None);
    state.apply(AttemptEvent::Failed(String::new()).into(), Duration::ZERO);
    assert!(alarm(&state).unwrap().contains("until the next backup"));
    state.apply(progressed(ArchiveIndex::default(), 1), Duration::ZERO);
    assert!(alarm(&state).unwrap().contains("hangs"));
}

#[test]
fn a_failed_verification_blames_only_the_backup_that_it_names() {
    let mut index = golden_index();
    let damage =
        ArchiveDamage::BadBackup { name: "1_db".to_owned(), reason: "it is cut short".to_owned() };
    index.bases[0].proof = ReplayCheck::Failed(damage.to_string());
    let archive = with_archive(index).archive.unwrap();
    assert_eq!(
        ["1_db", "2_db", "1_d"].map(|name| archive.has_failed_verification(name)),
        [true, false, false]
    );
}

#[test]
fn an_outage_counts_as_one_failure_until_the_upload_resumes_or_ends() {
    for end in [AttemptEvent::Resumed, AttemptEvent::Ended] {
        let mut state = TargetState::default();
        state.apply(AttemptEvent::Failed("full".to_owned()).into(), Duration::ZERO);
        for (is_broken, at) in [(false, 0), (true, 10), (false, 20), (true, 30)] {
            let stalled = AttemptEvent::Stalled { reason: "down".to_owned(), is_broken };
            state.apply(stalled.into(), SECOND * at);
        }
        assert_eq!(state.attempts.failures(), 2);
        assert_eq!(state.attempts.long_outage(SECOND * 69), None);
        assert!(state.attempts.long_outage(SECOND * 70).unwrap().starts_with("down; "));
        state.apply(end.into(), SECOND * 70);
        assert_eq!(state.attempts.long_outage(SECOND * 70), None);
        assert_eq!(state.attempts.failures(), 1);
        assert_eq!(state.attempts.last_error().unwrap(), "full");
    }
}

#[test]
fn a_lost_backup_closes_the_archive_until_its_index_is_confirmed() {
    let mut state = with_archive(golden_index());
    let lost = Some(LookupFailure::Lost("2_db".to_owned()));
    state.apply(TargetEvent::NewestLookedUp(lost), Duration::ZERO);
    assert!(state.archive.as_ref().unwrap().is_closed());
    state.apply(ArchiveEvent::IndexConfirmed.into(), Duration::ZERO);
    assert!(!state.archive.as_ref().unwrap().is_closed());
    assert_eq!(state.lost(), Some("2_db"));
    state.apply(TargetEvent::LeadershipEnded, Duration::ZERO);
    assert_eq!(state.lost(), None);
}
