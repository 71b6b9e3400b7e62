//! The routes that take SQL.

pub(super) mod analyze;
pub(super) mod history;
pub(super) mod keys;
pub(super) mod query;
pub(super) mod statements;
pub(super) mod waiters;
mod watch;
