//! Adapters for released Rust items that the programs no longer use.
//!
//! Each is public under its released path. Nothing else in the crate may call one, so the types
//! behind them can change.
//!
//! | file | purpose |
//! |---|---|
//! | `archive` | reading an archive, with the error of four variants |
//! | `methods` | methods that have a newer form or name |
//! | `server` | reading a command line and running a node as two steps |
//! | `targets` | the traits for targets and sources of backups |

pub(crate) mod archive;
mod methods;
pub(crate) mod server;
pub(crate) mod targets;
