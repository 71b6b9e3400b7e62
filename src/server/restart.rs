//! Starts the program again in the same process, so that a supervisor sees no end.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use super::ServerError;
use super::parts::Parts;
use super::setup::Setup;
use crate::config::{Config, Failure, Parsed, remembered};
use crate::node::{Process, StartError};

/// The running program, even if an upgrade has removed its file. The process is then named `exe`.
const RUNNING: &str = "/proc/self/exe";

/// The command line, with the flags that its data directory remembers. It is for `quorlited` alone.
#[doc(hidden)]
pub fn arguments() -> Result<Vec<OsString>, Failure> {
    remembered::expand(std::env::args_os().skip(1).collect())
}

/// Returns what to do at SIGHUP: restart if the remembered flags are no longer those of this start.
pub(super) fn on_new_flags(config: &Config, stop: impl Fn()) -> impl Fn() {
    let (folder, started) = (config.folder.clone(), Setup::flags_in(&config.folder));
    move || match Setup::flags_in(&folder)
        .filter(|now| Some(now) != started.as_ref())
        .map(|_| obstacle())
    {
        Some(Some(why)) => log::error!("the remembered flags are not taken up: {why}"),
        Some(None) => {
            log::info!("the remembered flags have changed: restarting");
            stop();
        }
        None => {}
    }
}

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
    match arguments().and_then(Config::from_arguments) {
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
