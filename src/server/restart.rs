//! Starts the program again in the same process, so that a supervisor sees no end.

use std::ffi::OsString;

use super::ServerError;
use super::parts::Parts;
use super::setup::Setup;
use crate::config::{Config, Failure, Parsed, remembered};
use crate::node::{Process, StartError};
use crate::os;

/// The running program, even if an upgrade has removed its file. The process is then named `exe`.
const RUNNING: &str = "/proc/self/exe";

/// The command line, with the flags that its data directory remembers. It is for `quorlited` alone.
#[doc(hidden)]
pub fn arguments() -> Result<Vec<OsString>, Failure> {
    remembered::expand(std::env::args_os().skip(1).collect())
}

/// Returns what to ask at SIGHUP: whether the remembered flags have changed, and allow a start.
pub(super) fn watch_flags(config: &Config) -> impl Fn() -> bool + use<> {
    let (folder, started) = (config.folder.clone(), Setup::flags_in(&config.folder));
    move || {
        if Setup::flags_in(&folder).is_none_or(|now| Some(&now) == started.as_ref()) {
            return false;
        }
        let obstacle = obstacle();
        match &obstacle {
            Some(why) => log::error!("the remembered flags are not taken up: {why}"),
            None => log::info!("the remembered flags have changed: restarting"),
        }
        obstacle.is_none()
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
    let error = os::exec(&program.unwrap_or_else(|| RUNNING.into()), std::env::args_os());
    ServerError(format!("cannot start again: {error}; start this node again"))
}
