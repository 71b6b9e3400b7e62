//! Which cluster a node is in. One pure function answers that, at the start and on a timer.
//!
//! | file | purpose |
//! |---|---|
//! | `record` | what a node knows of itself, as one value |
//! | `decide` | the action that follows from the record, the flags and the peers' answers |
//! | `starting`, `desk` | asking the peers and acting, on a closed directory and on a node |
//! | `commands`, `rules` | `takeover` and `rejoin`: accepting, checking |
//! | `files` | the state on disk |
//!
//! `joining` gets a node into the cluster once it is decided that it joins one.

mod commands;
mod decide;
pub(super) mod desk;
pub(super) mod files;
pub(super) mod record;
mod rules;
pub(super) mod starting;
#[cfg(test)]
mod tests;

pub(crate) use commands::{Progress, Step};
