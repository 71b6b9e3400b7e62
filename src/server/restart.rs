//! Starts the program again in the same process, so that a supervisor sees no end.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use super::ServerError;
use super::parts::Parts;
use crate::config::{Config, Parsed};
use crate::node::{Process, StartError};

/// The running program, even if an upgrade has removed its file. The process is then named `exe`.
const RUNNING: &str = "/proc/self/exe";

/// Describes this process to its node. `stop` ends the wait for signals.
pub(super) fn process(
    config: &Config,
    stop: impl Fn() + Send + Sync + 'static,
    outcome: Option<Result<(), StartError>>,
) -> Process {
    let flags =
        [("-auto-backup", config.auto_backup.is_some()), ("-cdc-config", config.cdc.is_some())];
    let lacking_flags = flags.into_iter().filter(|(_, has)| !has).map(|(flag, _)| flag).collect();
    Process { restart: Box::new(stop), obstacle, lacking_flags, outcome }
}

/// Reads the files that a start reads. The running node may have outlived a mistake in them.
fn obstacle() -> Option<String> {
    match Config::from_arguments(std::env::args_os().skip(1)) {
        Ok(Parsed::Start(config)) => Parts::check(*config).err().map(|why| why.0),
        Ok(_) => None,
        Err(failure) => Some(failure.text),
    }
}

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
