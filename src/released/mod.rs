//! Compatibility adapters for public Rust items that earlier releases published and that Quorlite's
//! own programs no longer use.
//!
//! Each item is re-exported under its released path. Nothing else in the crate may call one, so
//! that the internal types behind them can change freely.
//!
//! | file | purpose |
//! |---|---|
//! | `archive` | reading an archive, with the released four-variant error |
//! | `history` | the statements of a log entry, as JSON |
//! | `load` | an alias for the check of a database file |
//! | `methods` | methods that have a newer form or name |
//! | `server` | parsing a command line and running a node as two steps |
//! | `targets` | the traits for targets and sources of backups |

pub(crate) mod archive;
pub(crate) mod history;
pub(crate) mod load;
mod methods;
pub(crate) mod server;
pub(crate) mod targets;
