//! The routes that take SQL.

pub(super) mod analyze;
pub(super) mod keys;
pub(super) mod statements;
pub(super) mod watch;
