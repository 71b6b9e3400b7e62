//! The rqlite-compatible routes that accept SQL: `execute` runs writes, `query` runs reads, and
//! `statements` has the steps that both share. `watch` waits for a query result to change,
//! `analyze` serves `/db/sql`, and `optimize` serves `/db/optimize`. `request_state` has their
//! rules for pragmas and temporary objects, and the other modules handle their headers.

pub(super) mod analyze;
pub(super) mod execute;
pub(super) mod keys;
pub(super) mod optimize;
mod query;
pub(super) mod request_state;
pub(super) mod sender;
mod statements;
pub(super) mod untyped;
pub(super) mod watch;
