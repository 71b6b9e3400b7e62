//! The `protect` command, which backs up SQLite files that other programs write.
//!
//! The work is done by `recovery::backup::protect`. This module makes the process behave like a
//! service: it logs, notifies systemd, and uploads the last changes when it is told to stop.
//!
//! | file | purpose |
//! |---|---|
//! | `missing` | restores what is missing, before the protection starts |
//! | `application` | runs the command after `--`, and decides what a signal means |
//! | `control` | the socket for `status`, `doctor` and `backups`, and the address of `--metrics` |
//! | `reports` | the answers that only read |

mod application;
pub(super) mod control;
mod missing;
mod reports;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use log::LevelFilter;
use sd_notify::NotifyState;

use self::application::Application;
use self::control::ControlSocket;
use crate::client::failure::{Failure, Status};
use crate::client::session::Session;
use crate::client::targets::url_options::UrlOptions;
use crate::client::temporary::private_dir;
use crate::common::config::logging;
use crate::common::os::{self, MachineMemory, fs};
use crate::common::util::advice::absolute;
use crate::engine::follow::error::FollowError;
use crate::recovery::backup::protect::{
    Milestone, ProtectConfig, ProtectError, RootOptions, Superseding, Supervisor, default_parent,
    has_database,
};

/// A heartbeat URL is a secret, so a service keeps it out of its command line.
const HEARTBEAT_VARIABLE: &str = "QUORLITE_HEARTBEAT";

/// The memory that the process is meant to need, which selects the allocator's frugal settings.
const MEMORY_BYTES: u64 = 24 << 20;

/// Larger blocks stay off the heap. Otherwise the compressors of a full backup fragment it until it
/// is three times as large.
const HEAP_BLOCK_BYTES_MAX: i32 = 128 << 10;

/// The longest wait for another `protect` that has the state, and the pause between two looks at it.
const OTHER_PROCESS_MAX: Duration = Duration::from_mins(5);
const OTHER_PROCESS_PAUSE: Duration = Duration::from_millis(200);

/// Help text below the options.
const DETAILS: &str = "\
protect needs no server, and never writes to a database. It stores a full backup, and then the changed
pages every 10 seconds. Give the same URL to the --from option of restore, query, history, backups and
verify. A file of a directory is at URL/NAME. See: quorlite help protect

Examples:
  quorlite protect /srv/apps s3://bucket/host-1 ssh://nas/backups/host-1
  quorlite protect app.db s3://bucket/app -- ./server
  quorlite protect --once app.db 'file:///mnt/usb/app?keep=90d'";

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS)]
pub(crate) struct ProtectCommand {
    /// A SQLite database, or a directory for all databases below it, now and later
    #[arg(value_name = "PATH", required_unless_present = "config")]
    path: Option<PathBuf>,
    /// The URL of each target, or for a single database a JSON file that describes it
    #[arg(value_name = "URL", required_unless_present = "config")]
    targets: Vec<String>,
    /// Restore what is missing, run this command, and exit with its status after the last upload
    #[arg(value_name = "COMMAND", last = true, conflicts_with = "once")]
    command: Vec<OsString>,
    /// Read several paths, each with its targets, from this JSON file
    #[arg(long, value_name = "FILE")]
    #[arg(conflicts_with_all = ["path", "targets", "exclude", "allow_lock"])]
    config: Option<PathBuf>,
    /// Leave out the files and directories that match this pattern; may be repeated
    #[arg(long, value_name = "PATTERN")]
    exclude: Vec<String>,
    /// Upload what has changed, and exit
    #[arg(long)]
    once: bool,
    /// First restore a file that does not exist, or a directory that has no databases
    #[arg(long)]
    restore_if_missing: bool,
    /// Make this file, or all, the newest state, even if a target has writes that it lacks
    #[arg(long, value_name = "FILE", num_args = 0..=1, require_equals = true, action = clap::ArgAction::Append)]
    supersede: Option<Vec<PathBuf>>,
    /// Block an application's commits during a scan, if its file cannot be read otherwise
    #[arg(long)]
    allow_lock: bool,
    /// Keep the page checksums and temporary copies here, instead of next to the data
    #[arg(long, value_name = "DIR")]
    state: Option<PathBuf>,
    /// Call this URL each minute while all files are protected; or set QUORLITE_HEARTBEAT
    #[arg(long, value_name = "URL")]
    heartbeat: Option<String>,
    /// Listen here for status, doctor and backups, instead of in the state directory
    #[arg(long, value_name = "PATH", conflicts_with = "once")]
    socket: Option<PathBuf>,
    /// Serve /metrics and /readyz at this address, without a login
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "once")]
    metrics: Option<String>,
    #[command(flatten)]
    url_options: UrlOptions,
}

/// Hides the `shared` options that only concern a server, and words those of a URL for this command.
pub(super) fn with_own_help(command: clap::Command, shared: Vec<clap::Arg>) -> clap::Command {
    let reword = |arg: clap::Arg| {
        let help = arg.get_help().map_or_default(ToString::to_string);
        match help.strip_prefix("For add URL") {
            Some(rest) => arg.help(format!("For each URL{}", rest.trim_suffix(" and for remove"))),
            None => arg,
        }
    };
    let unused =
        shared.into_iter().filter(|arg| !["quiet", "identity"].contains(&arg.get_id().as_str()));
    command.mut_args(reword).args(unused.map(|arg| arg.hide(true)))
}

impl ProtectCommand {
    pub(crate) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        if !self.command.is_empty() && std::process::id() == 1 {
            signal_hook::low_level::exit(application::run_as_init()?);
        }
        os::limit_arenas_for(MEMORY_BYTES, &MachineMemory::read());
        os::reuse_blocks_up_to(HEAP_BLOCK_BYTES_MAX);
        logging::start(LevelFilter::Info, os::wall_clock);
        // Cron sends a mail for any output.
        if self.once || session.terminal.is_quiet {
            log::set_max_level(LevelFilter::Warn);
        }
        let outcome = self.protect(session);
        log::logger().flush();
        if let Ok(status @ 1..) = outcome {
            signal_hook::low_level::exit(status);
        }
        outcome.map(drop)
    }

    fn config(&self) -> Result<ProtectConfig, Failure> {
        self.url_options.check_keep()?;
        let mut config =
            self.config.as_deref().map(ProtectConfig::read).transpose()?.unwrap_or_default();
        config.roots.extend(self.path.clone().map(|path| RootOptions {
            excluded: self.exclude.clone(),
            may_lock: self.allow_lock,
            ..RootOptions::new(path, self.targets.clone())
        }));
        if let Some(missing) = self.supersede.iter().flatten().find(|file| !fs::is_file(file)) {
            return Err(Failure::usage(format!(
                "--supersede: {} is not a file",
                missing.display()
            )));
        }
        let superseding = match self.supersede.clone() {
            None => Superseding::Nothing,
            Some(files) if files.is_empty() => Superseding::All,
            Some(files) => Superseding::Files(files),
        };
        for root in &mut config.roots {
            root.targets = root
                .targets
                .iter()
                .map(|url| self.url_options.apply(url))
                .collect::<Result<_, _>>()?;
            root.restores |= self.restore_if_missing || !self.command.is_empty();
            root.restores_each = !self.command.is_empty();
            (root.state, root.superseding) = (self.state.clone(), superseding.clone());
        }
        let from_environment =
            || std::env::var(HEARTBEAT_VARIABLE).ok().filter(|url| !url.is_empty());
        config.heartbeat = self.heartbeat.clone().or(config.heartbeat).or_else(from_environment);
        config.metrics = self.metrics.clone().or(config.metrics).filter(|_| !self.once);
        Ok(config)
    }

    /// Returns the exit status of the command, or 0 if there is none.
    fn protect(&self, session: &mut Session) -> Result<i32, Failure> {
        let mut config = self.config()?;
        let mut supervisor = missing::restore_and_supervise(&mut config, self.once, session)?;
        // An exit with the command's status would leave the files of a restore behind.
        drop(session.downloads.take());
        private_dir::leave();
        let first = &config.roots[0];
        let state =
            self.state.clone().unwrap_or_else(|| default_parent(&first.path, first.is_directory));
        let socket = self.socket.clone().unwrap_or_else(|| state.join(control::SOCKET_NAME));
        self.open(&mut supervisor, &socket)?;
        // An application whose unit is ordered after this one now finds its database.
        os::notify_supervisor(&[NotifyState::Ready]).ok();
        if self.once {
            if config.roots.iter().all(|root| root.restores && !fs::is_present(&root.path)) {
                session.terminal.remark(format_args!("there is no file and no backup yet"));
            }
            return Ok(supervisor.finish(false).map(|()| 0)?);
        }
        let overview = supervisor.overview().clone();
        let _metrics = config
            .metrics
            .map(|address| control::serve_metrics(&address, &overview))
            .transpose()?;
        let mut application = Application::new(&self.command, overview.clone())?;
        let mut control = None;
        let mut run = || -> Result<(), Failure> {
            while let Some(milestone) = supervisor.next()? {
                match milestone {
                    Milestone::Locked => {
                        control = ControlSocket::serve(&socket, self.socket.is_some(), &overview)?;
                    }
                    Milestone::Accepted => application.start(),
                }
            }
            Ok(())
        };
        let (ran, status) = (run(), application.end());
        ran?;
        drop(control);
        let has_synced = await_other_process(&mut supervisor, &socket)?;
        supervisor.finish(has_synced)?;
        match self.check_created(&config.roots) {
            // The command's own failure is the likelier cause.
            Err(failure) if status != 0 => log::error!("{failure}"),
            checked => checked?,
        }
        Ok(status)
    }

    /// Fails if the command has ended without a database at one of the paths, which may be wrong.
    fn check_created(&self, roots: &[RootOptions]) -> Result<(), Failure> {
        for root in roots.iter().filter(|_| !self.command.is_empty()) {
            if !fs::is_file(&root.path) && !has_database(root)? {
                return Err(Failure::local_file(format!(
                    "the command has created no database at {}, so nothing was backed up there. \
                     Check that the command uses this path",
                    absolute(&root.path)
                )));
            }
        }
        Ok(())
    }

    /// Opens the roots. If another process has one, a command starts anyway, as in a rolling
    /// deployment. `--once` waits for another single run, which has no `socket`.
    fn open(&self, supervisor: &mut Supervisor, socket: &Path) -> Result<(), ProtectError> {
        let began = os::now();
        loop {
            match supervisor.open() {
                Err(ProtectError::InUse { root, .. }) if !self.command.is_empty() => {
                    log::info!(
                        "another process protects {root}, so this one takes over when that ends"
                    );
                    return Ok(());
                }
                Err(ProtectError::InUse { .. })
                    if self.once
                        && !control::is_served(socket)
                        && os::since(began) < OTHER_PROCESS_MAX =>
                {
                    sleep(OTHER_PROCESS_PAUSE);
                }
                result => return result,
            }
        }
    }
}

/// If another process still has a root, waits until it ends or has uploaded all commits so far.
/// Returns whether it has done the latter.
fn await_other_process(supervisor: &mut Supervisor, socket: &Path) -> Result<bool, Failure> {
    let began = os::now();
    while supervisor.is_waiting() && os::since(began) < OTHER_PROCESS_MAX {
        match control::request_sync(socket) {
            Ok(None) => return Ok(true),
            Ok(Some(error)) if supervisor.is_waiting() && control::is_served(socket) => {
                return Err(Failure::unreachable(format!(
                    "the other process could not upload the last changes: {error}"
                )));
            }
            Ok(Some(_)) | Err(_) => sleep(OTHER_PROCESS_PAUSE),
        }
    }
    Ok(false)
}

impl From<ProtectError> for Failure {
    fn from(error: ProtectError) -> Self {
        let text = error.to_string();
        let status = match error {
            ProtectError::Target(error) => return error.into(),
            ProtectError::Several { first, .. } => Self::from(*first).status,
            ProtectError::Usage(_) => Status::Usage,
            ProtectError::Diverged { .. }
            | ProtectError::Earlier { .. }
            | ProtectError::Emptied { .. } => Status::Refused,
            ProtectError::Corrupt { .. }
            | ProtectError::CorruptWithoutBackup { .. }
            | ProtectError::Uncommitted { .. }
            | ProtectError::Unreadable { error: FollowError::NotDatabase(_), .. } => {
                Status::BadFile
            }
            ProtectError::Unreadable { .. }
            | ProtectError::Missing { .. }
            | ProtectError::InUse { .. }
            | ProtectError::Place(_)
            | ProtectError::Local(_) => Status::LocalFile,
        };
        Self::new(status, text)
    }
}
