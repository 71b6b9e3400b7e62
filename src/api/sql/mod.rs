//! The routes that take SQL.

pub(super) mod analyze;
pub(super) mod history;
pub(super) mod statements;
