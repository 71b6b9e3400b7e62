//! Tests of the client's shell: with piped input, in batch mode and on a terminal.
//!
//! These are quick tests.

mod batch;
mod piped;
mod terminal;
mod transcript;
