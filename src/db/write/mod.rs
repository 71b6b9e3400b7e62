//! The write path: the leader runs requests in a draft, and every node writes the changed pages.

pub mod apply;
pub(super) mod base;
pub(super) mod caching;
pub(crate) mod calls;
pub(super) mod changes;
pub(super) mod draft;
pub mod drafting;
pub(crate) mod mirror;
pub(crate) mod idempotency;
mod page_entries;
mod page_writer;
pub(super) mod destination;
pub(crate) mod redact;
mod resize;
mod script;
mod group_commit;
pub(super) mod size_limit;
mod statements;
#[cfg(test)]
mod tests;
