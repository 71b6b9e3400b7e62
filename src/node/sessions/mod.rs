//! Sessions, which give a client the behaviour of one SQLite connection across several requests.
//!
//! A session holds a client's pragmas, temporary tables and open transaction, but owns no
//! connection. It runs a *batch* of *steps* (statements), each either on a pooled read connection
//! or on the writer thread. The API drives sessions through `handle::sessions`.
//!
//! A transaction that has only read uses a snapshot. With its first write it moves into the draft
//! (the leader's copy-on-write overlay in which it runs SQL, see `writer::leader`), unless
//! the database has changed since the snapshot. The transaction then holds the write lease, the
//! exclusive right to write, and other writes wait in order of arrival. A transaction that the node
//! has rolled back on its own initiative is *lost*.
//!
//! | file | purpose |
//! |---|---|
//! | `session` | one session, and where each step runs; never blocks on another thread |
//! | `reading` | runs a step on a read connection, and keeps a transaction's snapshot |
//! | `batch` | the progress of a batch, and what it waits for |
//! | `request_state` | the permissions, limits and memory of one request |
//! | `request` | a call to the writer thread, and the token of a write transaction |
//! | `receipt` | what an entry records for a client whose response may get lost |
//! | `write_lease` | the time limits on holding the write lease |
//! | `listing`, `killed` | a session in the list of running work, and the effect of a kill |
//! | `table` | the idle sessions that the leader stores between requests |
//!
//! # Invariants
//!
//! * No client sees data from an entry that may still be lost.
//! * A transaction is one log entry, and a full rollback leaves nothing in any entry.
//! * A lost transaction stays lost: every statement fails until the client ends it.
//! * A COMMIT whose outcome is unknown is reported as unknown.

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
