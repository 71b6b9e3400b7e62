//! Tests of the client's shell: with piped input, in batch mode and on a terminal.

mod batch;
mod piped;
mod terminal;
mod transcript;
