//! The replicated log: Raft, its files and its network protocol.
//!
//! This component makes the members of a cluster agree on one sequence of log entries, and keeps
//! that sequence through crashes. It never runs SQL and does not apply the entries. The component
//! `node` drives it, and passes each committed entry to `engine`.
//!
//! | module | purpose |
//! |---|---|
//! | `raft` | the consensus protocol, as a state machine without I/O |
//! | `storage` | the Raft log on disk, and other files that must survive a crash |
//! | `transport` | messages, large entries and snapshots between nodes |
//! | `command` | the contents of log entries, and their encoding |
//! | `inspect` | prints a Raft log for debugging |
//!
//! A node acknowledges an entry only after `storage` has synced it, and an entry is committed once
//! a majority of the voters has acknowledged it.

pub mod command;
pub mod inspect;
pub mod raft;
pub mod storage;
pub mod transport;
