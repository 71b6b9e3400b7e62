//! Tests that run `quorlited` and `quorlite`, and see them only from outside.
//!
//! They are apart from the tests of the library, because plain SQLite is their judge. The library
//! changes settings of SQLite that hold for a whole process.

mod backups;
mod checker;
mod client;
mod cluster;
mod console;
#[cfg(test)]
mod judge;
#[cfg(test)]
mod promises;
mod server;
#[expect(dead_code, reason = "the tests of the library use the rest of it")]
mod support;
mod tls;
