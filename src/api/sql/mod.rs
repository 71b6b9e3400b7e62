//! The rqlite-compatible routes that accept SQL: `statements` runs reads and writes, `watch` waits
//! for a query result to change, and `analyze` serves `/db/sql`. The other modules handle their
//! request and response headers.

pub(super) mod analyze;
pub(super) mod foreign_keys;
pub(super) mod keys;
pub(super) mod sender;
pub(super) mod statements;
pub(super) mod warnings;
pub(super) mod watch;
