//! Checks that refuse or delay an HTTP request before its handler runs: attacks through a browser
//! (`browsers`), limits on concurrency, size and time (`connections`, `limits`), the memory budget
//! (`memory`), requests that a browser has resent (`once`), and the console's user (`sign_in`).

pub(super) mod browsers;
pub(super) mod connections;
pub(super) mod limits;
pub(super) mod memory;
pub(super) mod once;
pub(super) mod sign_in;
