//! The routes that take SQL.

pub(super) mod analyze;
pub(super) mod foreign_keys;
pub(super) mod keys;
pub(super) mod sender;
pub(super) mod statements;
pub(super) mod warnings;
pub(super) mod watch;
