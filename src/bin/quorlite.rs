//! The client's entry point; see `quorlite::client`.

use std::process::ExitCode;

fn main() -> ExitCode {
    quorlite::client::run(std::env::args_os())
}
