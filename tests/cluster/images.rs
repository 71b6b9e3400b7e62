//! Restores random disk images in clusters whose membership has changed since the images were
//! taken.
//!
//! Each seed grows a new cluster from one node, with joins, replicas, changes of role, removals
//! and takeovers. Some nodes are then restored, and may accept writes before the others are back.
//! Once all nodes run, the test requires the following:
//!
//! * No node stays ready without a write that a running node or the archive holds.
//! * That write leaves the live data without an operator only if a majority has forgotten it.
//! * The commands that the nodes print lead to one cluster again.
//! * Every acknowledged write that a disk still held is in that cluster or in a saved copy.
//!
//! `IMAGE_RESTORES` sets the number of seeds, `CLUSTER_SEED` the first one, and `IMAGE_CLUSTERS`
//! how many run concurrently. A seed fixes the steps but not the timing.

mod operator;
mod trial;

use std::collections::BTreeMap;
use std::panic::catch_unwind;
use std::sync::Mutex;

use quorlite::common::os::lock;

use self::trial::Trial;
use crate::support::environment_number;
use crate::support::golden::print_stderr;

/// Runs one seed, and returns how the cluster has recovered.
fn run(seed: u64) -> &'static str {
    let mut trial = Trial::start(seed);
    trial.grow();
    trial.restore();
    let outcome = trial.recover();
    trial.assert_nothing_is_destroyed();
    outcome
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn random_images_of_an_older_membership_never_win_silently() {
    let first = environment_number("CLUSTER_SEED", 1);
    let seeds = Mutex::new(first..first + environment_number("IMAGE_RESTORES", 6));
    let next_seed = || lock(&seeds).next();
    let outcomes = Mutex::new(BTreeMap::<&str, Vec<u64>>::new());
    std::thread::scope(|scope| {
        for _ in 0..environment_number("IMAGE_CLUSTERS", 2) {
            scope.spawn(|| {
                while let Some(seed) = next_seed() {
                    let outcome = catch_unwind(|| run(seed)).unwrap_or("failed");
                    print_stderr(&format!("seed {seed}: {outcome}"));
                    lock(&outcomes).entry(outcome).or_default().push(seed);
                }
            });
        }
    });
    let outcomes = lock(&outcomes);
    for (outcome, seeds) in outcomes.iter() {
        print_stderr(&format!("{:4} {outcome}", seeds.len()));
    }
    assert_eq!(outcomes.get("failed"), None, "repeat a seed with CLUSTER_SEED, IMAGE_RESTORES=1");
}
