//! The configuration of a target, and the rules for changing it.
//!
//! | file | purpose |
//! |---|---|
//! | `spec`, `config` | parsing a target; validating it into a plan |
//! | `file_guard` | keeping the safeguards that an edit of `-auto-backup` drops |
//! | `needs` | the memory that the targets need |
//! | `first_start` | whether the targets are known to be new |

pub(in crate::recovery) mod config;
pub(in crate::recovery) mod file_guard;
pub(in crate::recovery) mod first_start;
pub(in crate::recovery) mod needs;
pub(in crate::recovery) mod spec;
