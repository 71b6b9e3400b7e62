//! Divides the changed rows into those that are proved and those that are in doubt.
//!
//! A row in doubt stays as it is. For that, a copy of the wanted state gets the row's wrong version,
//! as if the entry had been meant for it. The plan is then made again from that copy, until its
//! rehearsal passes. So the proved rows pass every check of a whole revert.
//!
//! Each round leaves more rows. If no row explains a conflict, its whole table stays, and then
//! everything. So the rounds always end.
//!
//! Besides a later change of its values, these put a row in doubt:
//!
//! * A newer row has taken its key or a unique value.
//! * Its parent is gone, is in doubt, or may be a newer row.
//! * The entry inserted it, and it was edited or has got a child.
//! * It was deleted since, unless it is certain to be gone without the entry too.
//! * A trigger derives a value from it, and that value is in doubt.
//! * Its table was renamed, or altered so that the old rows do not fit.
//!
//! A sum loses just the share of the proved rows only if its triggers give the same result when
//! they run again. Otherwise it stays with all its rows.
//!
//! | file | purpose |
//! |---|---|
//! | `rounds` | makes the plan again until it passes |
//! | `ledger` | the changed rows, each with the reason why it stays |
//! | `blame` | finds the rows behind the conflicts |
//! | `ties` | the rows that must stay with another one |
//! | `patch` | puts the rows that stay into the wanted state |
//! | `triggers` | whether triggers run meanwhile |
//! | `returning_sums` | the sums in rows that a restore inserts |
//! | `file` | writes them to the user's file |

mod blame;
mod file;
mod ledger;
mod patch;
mod returning_sums;
mod rounds;
mod ties;
mod triggers;

pub(crate) use rounds::RevertDoubts;
pub(super) use triggers::ROUNDING_MAX;
