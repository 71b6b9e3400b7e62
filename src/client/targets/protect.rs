//! The `protect` command, which backs up a SQLite file that another program writes.
//!
//! The work is done by `recovery::backup::protect`. This module restores a missing file first, and
//! makes the process behave like a service: it logs, notifies systemd, and uploads the last changes
//! when it is told to stop.

use std::path::{Path, PathBuf};
use std::time::Duration;

use log::LevelFilter;
use sd_notify::NotifyState;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::client::failure::{Failure, Status};
use crate::client::point_in_time::{ArchiveOptions, temp_dir_in};
use crate::client::restore::RestoreCommand;
use crate::client::restore::destination::RestoreDestination;
use crate::client::session::Session;
use crate::client::signals::interrupt;
use crate::common::config::logging;
use crate::common::os::{self, MachineMemory, fs};
use crate::common::util::advice::advice;
use crate::common::util::stop::Stop;
use crate::engine::follow::error::FollowError;
use crate::recovery::backup::protect::{ProtectError, ProtectOptions, Protection};
use crate::recovery::backup::{TargetSpec, is_first_start};
use crate::recovery::restore::building::rebuild;
use crate::recovery::restore::{Moment, Point};

/// A heartbeat URL is a secret, so a service keeps it out of its command line.
const HEARTBEAT_VARIABLE: &str = "QUORLITE_HEARTBEAT";

/// The memory that the process is meant to need, which selects the allocator's frugal settings.
const MEMORY_BYTES: u64 = 24 << 20;

/// Larger blocks stay off the heap. Otherwise the compressors of a full backup fragment it until it
/// is three times as large.
const HEAP_BLOCK_BYTES_MAX: i32 = 128 << 10;

/// The pause before a missing file's restore looks for its disk and its target again.
const RESTORE_RETRY: Duration = Duration::from_secs(2);

/// Help text below the options.
const DETAILS: &str = "\
protect needs no server, and never writes to FILE. It stores a full backup, and then the changed pages
every 10 seconds, in the format of a cluster's backups. Give the same URL to the --from option of
restore, query, history, backups and verify. See: quorlite help protect

Examples:
  quorlite protect /var/lib/app/app.db s3://bucket/gateway-7
  quorlite protect --once app.db 'file:///mnt/usb/app?keep=90d'";

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS)]
pub(crate) struct ProtectCommand {
    /// The SQLite database
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// The URL of the target, or a JSON file that describes it
    #[arg(value_name = "URL")]
    target: String,
    /// Upload what has changed, and exit
    #[arg(long)]
    once: bool,
    /// If FILE does not exist, first restore the newest state at the target
    #[arg(long)]
    restore_if_missing: bool,
    /// Make FILE the newest state, even if the target has writes that it lacks
    #[arg(long)]
    supersede: bool,
    /// Block the application's commits during a scan, if FILE cannot be read otherwise
    #[arg(long)]
    allow_lock: bool,
    /// Keep the page checksums and temporary copies here, instead of next to FILE
    #[arg(long, value_name = "DIR")]
    state: Option<PathBuf>,
    /// Call this URL each minute while FILE is protected; or set QUORLITE_HEARTBEAT
    #[arg(long, value_name = "URL")]
    heartbeat: Option<String>,
}

impl ProtectCommand {
    pub(crate) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        os::limit_arenas_for(MEMORY_BYTES, &MachineMemory::read());
        os::reuse_blocks_up_to(HEAP_BLOCK_BYTES_MAX);
        logging::start(LevelFilter::Info, os::wall_clock);
        // Cron sends a mail for any output.
        if self.once || session.terminal.is_quiet {
            log::set_max_level(LevelFilter::Warn);
        }
        let outcome = self.protect(session);
        log::logger().flush();
        outcome
    }

    fn protect(&self, session: &mut Session) -> Result<(), Failure> {
        let from_environment =
            || std::env::var(HEARTBEAT_VARIABLE).ok().filter(|url| !url.is_empty());
        let options = ProtectOptions {
            file: self.file.clone(),
            target: self.target.clone(),
            state: self.state.clone(),
            heartbeat: self.heartbeat.clone().or_else(from_environment),
            may_lock: self.allow_lock,
            supersedes: self.supersede,
            awaits_file: self.restore_if_missing,
            is_once: self.once,
        };
        if self.restore_if_missing {
            self.await_restore(&options, session)?;
        }
        let finish = Stop::default();
        let protection = Protection::open(options, finish.clone())?;
        if self.once && !fs::is_present(&self.file) {
            session.terminal.remark(format_args!("there is no file and no backup yet"));
            return Ok(());
        }
        if !self.once {
            finish_on_signal(finish)
                .map_err(|error| Failure::local("cannot wait for signals", &error))?;
        }
        // An application whose unit is ordered after this one now finds its database.
        os::notify_supervisor(&[NotifyState::Ready]).ok();
        Ok(protection.run()?)
    }

    /// Restores the file if it is missing. Without `--once`, waits for its disk and its target,
    /// because the application must not start before that.
    fn await_restore(
        &self,
        options: &ProtectOptions,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let mut reported = String::new();
        while !fs::is_present(&self.file) {
            match self.restore(options, session) {
                Err(failure) if failure.status == Status::Unreachable && !self.once => {
                    // A message may count the seconds of an outage.
                    let essence = failure.text.replace(|letter: char| letter.is_ascii_digit(), "");
                    if std::mem::replace(&mut reported, essence) != reported {
                        log::error!("waiting to restore the file: {failure}");
                    }
                }
                result => return result,
            }
            std::thread::sleep(RESTORE_RETRY);
        }
        Ok(())
    }

    /// Restores the missing file, unless the target is known to be new.
    fn restore(&self, options: &ProtectOptions, session: &mut Session) -> Result<(), Failure> {
        let (target, destination) =
            (Path::new(&self.target), RestoreDestination::resolve(&self.file)?);
        destination.check_disk().map_err(|error| Failure::unreachable(error.to_string()))?;
        let locations: Vec<_> =
            TargetSpec::read(target)?.into_iter().map(|spec| spec.location).collect();
        let is_new = is_first_start(&locations, Some(target), &Stop::default());
        if is_new.map_err(|error| Failure::unreachable(error.to_string()))? {
            return Ok(());
        }
        match RestoreCommand::restore_missing(target, &self.file, options.restore_advice(), session)
        {
            // Damage that only the integrity check finds may have been uploaded since the last check.
            // Indexes are not rebuilt, because an index may be the only trace of a table's lost rows.
            Err(damage) if damage.status == Status::BadFile => {
                Err(self.with_remedy(damage, &destination.existing_dir, options, session))
            }
            restored => restored,
        }
    }

    /// Adds the command that restores the newest intact state. That gives up the later writes, so
    /// only the user may decide it.
    fn with_remedy(
        &self,
        mut damage: Failure,
        dir: &Path,
        options: &ProtectOptions,
        session: &mut Session,
    ) -> Failure {
        let mut find = || -> Result<Option<Point>, Failure> {
            let target = ArchiveOptions::with_from(Some(Path::new(&self.target)));
            let (path, _temp_dir) = temp_dir_in(dir)?;
            Ok(rebuild::newest_intact(&target.open(Moment::Latest, session)?, &path)?)
        };
        if let Ok(Some(point)) = find() {
            let command = options.restore_advice().and([advice!("--before {}", point.entry + 1)]);
            damage.text += &format!(
                "\nThe newest intact state is the one after {point}. To restore it without the \
                 later writes, which stay at the target, run this command, and then start protect \
                 once with --supersede:\n  {command}"
            );
        }
        damage
    }
}

/// Sets `finish` at the first signal. A second signal ends the process at once, which loses nothing.
fn finish_on_signal(finish: Stop) -> std::io::Result<()> {
    let handled = [SIGHUP, SIGINT, SIGTERM].into_iter().filter(|&signal| !os::is_ignored(signal));
    let mut signals = Signals::new(handled)?;
    interrupt::leave_signals_alone();
    let wait = move || {
        let mut signals = signals.forever();
        signals.next();
        finish.set();
        signals.next();
        signal_hook::low_level::exit(Status::Interrupted as i32)
    };
    os::spawn::<()>("finish", wait).map(drop)
}

impl From<ProtectError> for Failure {
    fn from(error: ProtectError) -> Self {
        let status = match error {
            ProtectError::Target(error) => return error.into(),
            ProtectError::Usage(_) => Status::Usage,
            ProtectError::Diverged { .. }
            | ProtectError::Earlier { .. }
            | ProtectError::Emptied { .. } => Status::Refused,
            ProtectError::Corrupt { .. }
            | ProtectError::Uncommitted { .. }
            | ProtectError::Unreadable { error: FollowError::NotDatabase(_), .. } => {
                Status::BadFile
            }
            ProtectError::Unreadable { .. }
            | ProtectError::Missing { .. }
            | ProtectError::Local(_) => Status::LocalFile,
        };
        Self::new(status, error.to_string())
    }
}
