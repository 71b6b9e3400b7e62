//! Black-box tests that run the `quorlite` program against real servers.

#[path = "../support/mod.rs"]
#[expect(dead_code, reason = "each test program uses its own part")]
mod support;

mod backup;
mod connection;
mod fake;
mod hashing;
mod long;
mod manual;
mod node;
mod program;
mod pseudo;
mod restore;
mod shell;
mod sql;
mod transcript;
