//! The registry of a node's running work, such as queries, writes and backups, for `quorlite ps`
//! and `quorlite kill`.
//!
//! Each operation registers a `RunningWork`, and the thread that performs it stores that in a
//! thread-local. A kill only sets a flag, which the operation polls, for example in SQLite's
//! progress handler.
//!
//! | file | purpose |
//! |---|---|
//! | `work` | one operation, and the race between killing and committing it |
//! | `current` | the operation that this thread is performing |
//! | `list` | all operations of a node, and which of them blocks writes |
//!
//! # Invariants
//!
//! * **Work is killed or commits, never both.** Nothing is proposed to Raft before
//!   [`RunningWork::begin_commit`] has succeeded.
//! * **An id covers one commit at most**, and is never reused.
//! * **Listing and killing never wait for the writer thread** or for a connection.

mod current;
mod list;
mod work;

pub(crate) use current::{
    CurrentWork, current, is_killed, must_stop, not_killed_check, receiving, refusal, set_current,
    with_current, write_for,
};
pub(crate) use list::{ListedWork, WorkList};
pub(crate) use work::{
    KillCause, KillOutcome, RunningWork, WorkClient, WorkId, WorkKind, WorkPhase, WorkSql,
    killed_position,
};

/// The detail text shown for a batch from this node's own write queue.
pub(crate) const QUEUED: &str = "queued";
