//! Decides which state a restore uses, among all timelines and targets.
//!
//! | file | purpose |
//! |---|---|
//! | `descent` | which of these states descends from which; no I/O |
//! | `newest` | the newest timeline, and the old logs that a restore closes; no I/O |
//! | `settings` | whose stored settings a restore applies |
//! | `choices` | asking the user to choose among diverged timelines |
//! | `named` | which timeline a name means, once other timelines have followed it |
//! | `strangers` | how another cluster at a target is related to a live one |
//! | `divergence` | whether a plain restore would yield the leader's state |
//! | `ancestry` | what a restored database descends from |
//! | `succession` | which timelines a restore or a takeover has replaced |
//! | `moment`, `zones` | parsing points in time; time zones |
//! | `archive_set`, `planner` | reading the archives; choosing one for a point in time |

pub(super) mod ancestry;
pub(super) mod archive_set;
pub(super) mod choices;
pub(crate) mod descent;
pub(super) mod divergence;
pub(super) mod moment;
pub(super) mod named;
mod newest;
pub(super) mod planner;
mod settings;
pub(super) mod strangers;
pub(super) mod succession;
pub(super) mod zones;
