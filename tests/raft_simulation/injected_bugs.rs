//! Tests the Raft simulation itself: injects known bugs one at a time, and requires the simulation
//! to find each.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use super::super::injected_bugs::{RaftBug, plant};
use super::plan::IMAGES_FROM;
use super::runs::run;

/// Each bug must be found within this many seeds.
const SEEDS_MAX: u64 = 2500;

const BUGS: &[RaftBug] = &[
    RaftBug::VoteNotSynced,
    RaftBug::AcknowledgesBeforeSync,
    RaftBug::VotesForOlderLogs,
    RaftBug::TwoVotesATerm,
    RaftBug::PreVoteBumpsTerm,
    RaftBug::NoCheckQuorum,
    RaftBug::NoStickiness,
    RaftBug::CommitsOldTerms,
    RaftBug::NoNoop,
    RaftBug::CountsItselfUnsynced,
    RaftBug::CommitsUnsynced,
    RaftBug::TruncatesAlways,
    RaftBug::StaleCallback,
    RaftBug::HeartbeatBeyondMatched,
    RaftBug::OlderTermsCount,
    RaftBug::SentIsMatched,
    RaftBug::MatchedGoesBack,
    RaftBug::OldProgressCounts,
    RaftBug::ReadWithoutRound,
    RaftBug::ReadWithOldRound,
    RaftBug::ReadBeforeNoop,
    RaftBug::LearnerCounts,
    RaftBug::ConfigurationTooEarly,
    RaftBug::TwoConfigurations,
    RaftBug::TwoVotersAtOnce,
    RaftBug::ConfigurationNotRolledBack,
    RaftBug::StateWithoutConfiguration,
    RaftBug::TransferKeepsProposing,
    RaftBug::ReusesEntryId,
    RaftBug::RestartNotProbed,
    RaftBug::IgnoresLostEntries,
    RaftBug::VotesAfterLoss,
    RaftBug::TrustsLogTooEarly,
    RaftBug::MatchesByTerm,
    RaftBug::CountsForkedMembers,
    RaftBug::AppliesTwice,
    RaftBug::OldIdentity,
    RaftBug::ForgetsVote,
    RaftBug::BodyNotHeld,
    RaftBug::CompactsTooEarly,
    RaftBug::ReadsTooEarly,
    RaftBug::AcknowledgesProposed,
];

/// Returns the first seed that finds the bug, and the failure message.
fn find(bug: RaftBug) -> Option<(u64, String)> {
    plant(Some(bug));
    let needs_images = matches!(bug, RaftBug::MatchesByTerm | RaftBug::CountsForkedMembers);
    let first = if needs_images { IMAGES_FROM } else { 0 };
    let failure = (1..=SEEDS_MAX).find_map(|seed| Some((seed, run(first + seed, None).err()?)));
    plant(None);
    failure
}

#[test]
#[ignore = "long: scripts/check --release runs it"]
fn every_injected_bug_is_found() {
    let begin = Instant::now();
    // Names such as `NoNoop,TwoVotesATerm` limit the search.
    let names = std::env::var("SIMULATE_FLAWS").ok();
    let is_wanted = |bug: &&RaftBug| {
        names.as_ref().is_none_or(|names| names.split(',').any(|name| name == format!("{bug:?}")))
    };
    let bugs: Vec<RaftBug> = BUGS.iter().filter(is_wanted).copied().collect();
    let next = AtomicUsize::new(0);
    let results = Mutex::new(Vec::new());
    let work = || {
        while let Some(bug) = bugs.get(next.fetch_add(1, Ordering::Relaxed)) {
            let outcome = find(*bug);
            results.lock().expect("no panic in here").push((*bug, outcome));
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(work);
        work();
    });
    let results = results.into_inner().expect("no panic in there");
    let mut missed = Vec::new();
    for (bug, outcome) in &results {
        match outcome {
            Some((seeds, text)) => {
                let text = text.lines().next().unwrap_or_default();
                println!("{:>28} in {seeds:>4} seeds: {text}", format!("{bug:?}"));
            }
            None => missed.push(*bug),
        }
    }
    println!("{} of {} in {:?}", results.len() - missed.len(), bugs.len(), begin.elapsed());
    assert!(missed.is_empty(), "not found in {SEEDS_MAX} seeds: {missed:?}");
}
