//! The test binary for tests that call the library's public modules, and for the checks of the
//! source tree (`tidy`).

mod database;
mod database_files;
mod forwarding;
mod raft;
mod storage;
#[expect(dead_code, reason = "the tests of the programs use the rest of it")]
mod support;
mod tidy;
mod transport;
