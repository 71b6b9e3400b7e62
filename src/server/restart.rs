//! Restarts `quorlited` with `exec`, so that a supervisor such as systemd does not see the process
//! exit.
//!
//! Some changes take effect only at startup: a takeover (manual failover), a rejoin, new keys, a
//! new address, or changed *remembered flags* (those that `init` and `join` store in
//! `setup/flags`). `restart_error` lets callers check in advance that the node would start again.
//! Queued writes that are still unwritten pass to the new program through its stdin.

use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::fd::AsFd as _;

use rustix::fs::{MemfdFlags, memfd_create};

use super::components::Components;
use super::setup::SetupDir;
use super::{ServerError, socket, supervisor};
use crate::api::UnwrittenBatch;
use crate::common::config::{self, Config, Failure, FlagValues, Parsed, remembered};
use crate::common::os;
use crate::common::os::fs::{self, File};
use crate::node::{AppliedEntries, ProcessHooks, StartError};
use crate::recovery::backup::BackupHandle;

/// The running executable, even if an upgrade has removed its file. It is only a fallback, because
/// a process started from this path is named `exe`.
const RUNNING: &str = "/proc/self/exe";

/// The name of the memfd that carries queued writes to the restarted program, as its stdin. The
/// file is in memory because the writes include their users' passwords.
const QUEUE: &str = "quorlite-queue";

/// What the process does after the node has stopped.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum AfterStop {
    Stop,
    /// Start again, because there is work that only startup can do, such as a takeover, a rejoin or
    /// joining another cluster.
    Restart,
}

/// Parses the command line, together with the remembered flags of its data directory.
pub(super) fn command_line() -> Result<(Parsed, FlagValues), Failure> {
    config::parse(&remembered::expand(std::env::args_os().skip(1).collect())?)
}

/// Returns a function that checks whether the remembered flags have changed and the node could
/// start with them.
pub(super) fn watch_flags(config: &Config) -> impl Fn() -> bool + use<> {
    let (dir, started) = (config.folder.clone(), SetupDir::flags_in(&config.folder));
    move || {
        if SetupDir::flags_in(&dir).is_none_or(|now| Some(&now) == started.as_ref()) {
            return false;
        }
        let obstacle = restart_error();
        match &obstacle {
            Some(error) => log::error!("the remembered flags were not applied: {error}"),
            None => log::info!("the remembered flags have changed: restarting"),
        }
        obstacle.is_none()
    }
}

/// Builds the hooks through which the node can restart this process. `stop` ends the wait for
/// signals, and `outcome` is the result of a takeover or rejoin during this startup.
pub(super) fn process_hooks(
    entries: &AppliedEntries,
    backups: BackupHandle,
    stop: impl Fn() + Send + Sync + 'static,
    outcome: Option<Result<(), StartError>>,
) -> ProcessHooks {
    let has_cdc = entries.capture_probe();
    let lacking_flags = Box::new(move || {
        let flags = [("-auto-backup", backups.has_targets()), ("-cdc-config", has_cdc())];
        flags.into_iter().filter(|(_, has)| !has).map(|(flag, _)| flag).collect()
    });
    let (restart, report) = (Box::new(stop), supervisor::notify_status);
    ProcessHooks { restart, report, restart_error, missing_flags: lacking_flags, outcome }
}

/// Loads the files that startup reads, and returns the error that a restart would fail with, if
/// any. A mistake may have been introduced since the running node read them.
fn restart_error() -> Option<String> {
    let config = match command_line() {
        Ok((Parsed::Start(config), _)) => config,
        other => return other.err().map(|failure| failure.text),
    };
    let checked = Components::check(Config::clone(&config))
        .and_then(|components| socket::check(&config, components.users.as_ref()));
    checked.err().map(|error| error.0)
}

/// Returns the queued writes that were passed on from before a restart, if any.
pub(super) fn inherited_queue() -> io::Result<Vec<UnwrittenBatch>> {
    let input = fs::read_link("/proc/self/fd/0").unwrap_or_default();
    if input.as_os_str() != format!("/memfd:{QUEUE} (deleted)").as_str() {
        return Ok(Vec::new());
    }
    let (mut file, mut json) = (File::from(io::stdin().as_fd().try_clone_to_owned()?), Vec::new());
    file.read_to_end(&mut json)?;
    rustix::stdio::dup2_stdin(File::open("/dev/null")?)?;
    Ok(serde_json::from_slice(&json)?)
}

/// Puts the queued writes into an in-memory file, and makes that file this process's stdin.
fn pass_queue(queued: &[UnwrittenBatch]) -> io::Result<()> {
    let mut file = File::from(memfd_create(QUEUE, MemfdFlags::CLOEXEC)?);
    file.write_all(&serde_json::to_vec(queued)?)?;
    file.rewind()?;
    Ok(rustix::stdio::dup2_stdin(file)?)
}

/// Replaces this process with a new run of the program. Returns only on failure.
pub(super) fn exec_self(queued: &[UnwrittenBatch]) -> ServerError {
    if !queued.is_empty() {
        pass_queue(queued)
            .unwrap_or_else(|error| log::error!("the queued writes are lost: {error}"));
    }
    let program = std::env::current_exe().ok().filter(|path| path.exists());
    let error = os::exec(&program.unwrap_or_else(|| RUNNING.into()), std::env::args_os());
    ServerError(format!("cannot start again: {error}; start this node again"))
}
