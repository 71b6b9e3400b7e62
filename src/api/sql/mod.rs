//! The rqlite-compatible routes that accept SQL: `statements` runs reads and writes, `watch` waits
//! for a query result to change, `analyze` serves `/db/sql`, and `optimize` serves `/db/optimize`.
//! `request_state` has their rules for pragmas and temporary objects, and the other modules handle
//! their headers.

pub(super) mod analyze;
pub(super) mod keys;
pub(super) mod optimize;
pub(super) mod request_state;
pub(super) mod sender;
pub(super) mod statements;
pub(super) mod untyped;
pub(super) mod watch;
