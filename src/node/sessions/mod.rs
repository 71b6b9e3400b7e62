//! Sessions: what one SQLite connection is to a program, across requests.
//!
//! | file | purpose |
//! |---|---|
//! | `session` | one session, and where each step runs; it never blocks on another thread |
//! | `reading` | a step on a reader, and the snapshot of a transaction |
//! | `batch` | how far a batch of statements has got, and what it waits for |
//! | `request_state` | the permissions, limits and memory of one request |
//! | `request` | a call on its way to the writer, and the token of a write transaction |
//! | `receipt` | what an entry records for a client whose response may get lost |
//! | `write_lease` | how long a transaction may hold the write lease; pure |
//! | `listing`, `killed` | a session in the list of running work, and what a kill does to it |
//! | `table` | the sessions that wait for their next request on the leader |
//!
//! A transaction that has only read has a snapshot. With its first write it moves into the draft
//! (`writer/transactions`), unless the database has changed since. It then holds the write lease,
//! and other writes wait in the order of their arrival.
//!
//! # Invariants
//!
//! * **No client sees data of an entry that may still be lost.**
//! * **A transaction is one entry**, and a rollback of all of it leaves nothing in any entry.
//! * **A lost transaction stays lost.** Every statement fails until the client ends it.
//! * **A COMMIT whose outcome is unknown is reported as that.**

mod batch;
mod killed;
mod listing;
mod reading;
pub(super) mod receipt;
pub(super) mod request;
mod request_state;
pub(super) mod session;
pub(super) mod table;
pub(super) mod write_lease;
