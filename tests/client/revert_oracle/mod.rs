//! Compares `revert` and `restore --table` with plain SQLite, knowing only the programs' output.
//!
//! A revert must either give what the later writes would have given without the mistake, or refuse
//! and change nothing. A restore must give the named tables the backup's rows and leave the other
//! tables alone, or refuse in the same way.
//!
//! `ORACLE_FIRST` and `ORACLE_SEEDS` choose other seeds. `ORACLE_SHRINK` is the number of failures
//! of each kind that are reduced to a minimal script and printed.

mod case;
mod mistakes;
mod schema;
mod state;
mod trial;
mod writes;

use std::collections::BTreeMap;

use self::case::Case;
use self::trial::{Failure, Node, Outcome};
use crate::support::environment_number;
use crate::support::golden::print_stderr;

#[test]
fn a_revert_is_right_or_refused() {
    run_seeds(40, false);
}

#[test]
fn a_table_restore_is_right_or_refused() {
    run_seeds(40, true);
}

#[test]
#[ignore = "long: scripts/check --release runs it"]
fn reverts_are_right_or_refused_in_more_seeds() {
    run_seeds(1000, false);
}

#[test]
#[ignore = "long: scripts/check --release runs it"]
fn table_restores_are_right_or_refused_in_more_seeds() {
    run_seeds(1000, true);
}

fn run_seeds(default_count: u64, restores: bool) {
    let first = environment_number("ORACLE_FIRST", 0);
    let count = environment_number("ORACLE_SEEDS", default_count);
    let shown = usize::try_from(environment_number("ORACLE_SHRINK", 1)).unwrap();
    let mut node = Node::start();
    let (mut repaired, mut refused, mut failures) = (0, 0, BTreeMap::<_, Vec<u64>>::new());
    for seed in first..first + count {
        let (case, writes_conflicts) = (writes::generate(seed, restores), seed % 2 == 0);
        match run(&mut node, &case, writes_conflicts).expect("the mistake has an effect") {
            Ok(Outcome::Repaired) => repaired += 1,
            Ok(Outcome::Refused(_)) => refused += 1,
            Err(failure) => {
                let seeds = failures.entry(failure.kind).or_default();
                seeds.push(seed);
                if seeds.len() <= shown {
                    let (case, failure) = shrink(&mut node, case, failure, writes_conflicts);
                    print_stderr(&format!("ORACLE_FIRST={seed} ORACLE_SEEDS=1\n{case}\n{failure}"));
                }
            }
        }
    }
    let verb = if restores { "restored" } else { "reverted" };
    print_stderr(&format!("of {count} seeds, {repaired} were {verb} and {refused} refused"));
    assert!(failures.is_empty(), "the seeds that failed: {failures:?}");
    assert!(repaired >= count / 8, "nearly all seeds were refused");
}

fn run(node: &mut Node, case: &Case, writes_conflicts: bool) -> Option<Result<Outcome, Failure>> {
    let trial = node.prepare(case)?;
    Some(trial.repair().and_then(|outcome| {
        if let Outcome::Refused(commands) = &outcome
            && let Some(command) = commands.iter().find(|line| line.contains("--conflicts"))
            && writes_conflicts
        {
            trial.follow(command)?;
        }
        Ok(outcome)
    }))
}

/// Removes each request and statement without which the case still fails in the same way.
fn shrink(
    node: &mut Node,
    mut case: Case,
    mut failure: Failure,
    writes_conflicts: bool,
) -> (Case, Failure) {
    for position in (0..case.setup.len() + case.mistake.len() + case.later.len()).rev() {
        let smaller = without(case.clone(), position);
        // A restore needs its tables, and a sum or an index needs its triggers.
        let keeps_invariants = matches!(case.repair, case::Repair::Revert)
            || !case.setup.get(position).is_some_and(|sql| {
                sql.starts_with("CREATE TABLE")
                    || sql.starts_with("CREATE TRIGGER sum_")
                    || sql.starts_with("CREATE TRIGGER search_")
            });
        if keeps_invariants
            && let Some(Err(next)) = run(node, &smaller, writes_conflicts)
            && next.kind == failure.kind
        {
            (case, failure) = (smaller, next);
        }
    }
    (case, failure)
}

/// Removes one element of the setup, the mistake and the later requests, counted in that order.
fn without(mut case: Case, position: usize) -> Case {
    let (setup, mistake) = (case.setup.len(), case.mistake.len());
    if position < setup {
        case.setup.remove(position);
    } else if position < setup + mistake {
        case.mistake.remove(position - setup);
    } else {
        case.later.remove(position - setup - mistake);
    }
    case
}
