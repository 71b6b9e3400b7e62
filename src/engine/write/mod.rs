//! The write path. The leader runs SQL once, and every node then writes the pages that it changed.
//!
//! The leader runs requests (`apply`, `drafting`) in the `draft`, a copy-on-write overlay that
//! readers cannot see. The changed pages are encoded (`changes`) and become a Raft entry. Once the
//! entry is committed, every node applies it (`engine::state_machine`), either to the write-back
//! cache (`caching`) or directly to SQLite's WAL (`base`).
//!
//! `apply` chooses how each request runs, and uses these parts:
//!
//! | file | purpose |
//! |---|---|
//! | `runner`, `size_limit` | statements and transactions on the write connection |
//! | `destination`, `cleanup` | open that connection, and restore it after a request |
//! | `group_commit` | several requests in one transaction |
//! | `calls`, `inserts`, `many` | the steps of a session |
//! | `script` | a loaded script, such as a dump |
//! | `idempotency` | the keys that make a repeated request run only once |

pub mod apply;
pub(super) mod base;
pub(super) mod caching;
pub(crate) mod calls;
pub(crate) mod changes;
mod cleanup;
pub(super) mod destination;
pub(crate) mod draft;
pub mod drafting;
mod group_commit;
pub(crate) mod idempotency;
mod inserts;
mod many;
pub(crate) mod mirror;
mod mirror_record;
pub(crate) mod mirror_steps;
mod page_writer;
pub(crate) mod patched_file;
pub(super) mod prepared;
pub(crate) mod redact;
pub(super) mod runner;
pub(super) mod script;
pub(super) mod size_limit;
pub(crate) mod summary;
#[cfg(test)]
mod tests;
pub(crate) mod wiping;
