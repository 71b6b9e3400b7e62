//! The test binary for tests that run `quorlited` and `quorlite` and observe them only from
//! outside.
//!
//! These tests are separate from those of the library because they use plain SQLite as their
//! reference implementation, and the library changes SQLite settings that apply to the whole
//! process.

mod backups;
mod client;
mod cluster;
mod console;
#[cfg(test)]
mod differential;
mod linearizability;
#[cfg(test)]
mod promises;
mod server;
#[expect(dead_code, reason = "the tests of the library use the rest of it")]
mod support;
mod tls;
