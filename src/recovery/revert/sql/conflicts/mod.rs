//! Implements `--conflicts`, which reverts the conflict-free rows and leaves the others unchanged.
//!
//! A revert moves rows from the *seen* state (after the reverted entry) to the *wanted* state
//! (before it). To exclude a conflicting row, its *wrong* version, the one in the seen state, is
//! written into a copy of the wanted state, as if the entry's change to that row had been intended.
//! The plan is then regenerated from that copy, until its dry run succeeds. The conflict-free rows
//! therefore pass every check of a complete revert. A restore of tables works the same way.
//!
//! Each round excludes more rows. If no row explains a conflict, its whole table is excluded, and
//! finally everything, so the rounds always terminate.
//!
//! A row conflicts if its values were changed again later, and also in these cases:
//!
//! * A newer row has taken its key or one of its unique values.
//! * Its parent is gone, is conflicting, or may be a newer row.
//! * The entry inserted it, and it has since been edited or gained a child.
//! * It was deleted since, unless it would certainly be gone without the entry too.
//! * A trigger derives a value from it, and that value is conflicting.
//! * Its table was renamed, or altered so that the old rows do not fit.
//!
//! A sum that triggers maintain is corrected for just the conflict-free rows only if the triggers
//! give the same result when they run again. Otherwise the sum and all its source rows are
//! excluded.
//!
//! | file | purpose |
//! |---|---|
//! | `rounds` | regenerates the plan until its dry run succeeds |
//! | `ledger` | lists the changed rows, each with the reason for its exclusion |
//! | `blame` | finds the rows that cause the conflicts |
//! | `ties` | finds the rows that must be excluded together |
//! | `patch` | writes the excluded rows into the copy of the wanted state |
//! | `triggers` | decides whether triggers run during that patch |
//! | `returning_sums` | corrects the sums in rows that are reinserted |
//! | `file` | writes the excluded rows to the user's conflicts file |

mod blame;
mod file;
mod ledger;
mod patch;
mod returning_sums;
mod rounds;
mod ties;
mod triggers;

pub(crate) use rounds::ConflictTracker;
