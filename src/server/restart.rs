//! Starts the program again in the same process, so that a supervisor sees no end.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use super::ServerError;

/// The running program, even if an upgrade has removed its file. The process is then named `exe`.
const RUNNING: &str = "/proc/self/exe";

/// Returns only if it fails.
pub(super) fn again() -> ServerError {
    let program = std::env::current_exe().ok().filter(|path| path.exists());
    let mut command = Command::new(program.unwrap_or_else(|| RUNNING.into()));
    let mut arguments = std::env::args_os();
    if let Some(name) = arguments.next() {
        command.arg0(name);
    }
    let error = command.args(arguments).exec();
    ServerError(format!("cannot start again: {error}; start this node again"))
}
