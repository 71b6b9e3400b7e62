//! The versions that a node reports to clients and to other nodes.

/// Value of `X-RQLITE-VERSION`: the major rqlite version whose API is implemented.
pub const RQLITE_VERSION: &str = "10";
/// This program's own version.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
