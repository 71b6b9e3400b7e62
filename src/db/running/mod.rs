//! The one list of a node's running work, for `quorlite ps` and `quorlite kill`.
//!
//! | file | purpose |
//! |---|---|
//! | `work` | one piece of work, and the decision between its kill and its commit |
//! | `current` | the work that this thread does |
//! | `list` | all work of a node, and which of it holds up writes |
//!
//! # Invariants
//!
//! * **Work is killed or commits, never both.** Nothing is proposed before
//!   [`RunningWork::begin_commit`] has succeeded.
//! * **An id covers one commit at most**, and is never given again.
//! * **Listing and killing never wait for the writer** or for a connection.

mod current;
mod list;
mod work;

pub(crate) use current::{
    CurrentWork, current, goes_on, is_killed, must_stop, receiving, refusal, set_current,
    with_current, write_for,
};
pub(crate) use list::{ListedWork, WorkList};
pub(crate) use work::{
    KillOutcome, RunningWork, WorkClient, WorkId, WorkKind, WorkPhase, WorkSql, killed_position,
};

/// The detail of a batch from this node's own queue.
pub(crate) const QUEUED: &str = "queued";
