//! Adapters for released Rust items that the programs no longer use.
//!
//! Each is public under its released path. Nothing else in the crate may call one, so the types
//! behind them can change.
//!
//! | file | purpose |
//! |---|---|
//! | `archive` | reading an archive, with the error of four variants |
//! | `diff` | the comparison of two files, under its path in `db` |
//! | `history` | the statements of a log entry, as JSON |
//! | `load` | a second name of the check of a file |
//! | `methods` | methods that have a newer form or name |
//! | `server` | reading a command line and running a node as two steps |
//! | `targets` | the traits for targets and sources of backups |

pub(crate) mod archive;
pub mod diff;
pub(crate) mod history;
pub(crate) mod load;
mod methods;
pub(crate) mod server;
pub(crate) mod targets;
