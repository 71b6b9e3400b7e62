//! The routes below `/db/archive`.

pub(super) mod past;
pub(super) mod revert;
