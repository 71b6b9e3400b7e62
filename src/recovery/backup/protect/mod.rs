//! Continuous backups of a SQLite file that another program writes, for `quorlite protect`.
//!
//! The file is a `Source` like a node. `engine::follow` finds its changed pages, this module turns
//! them into log entries, and the ordinary tasks of a target store the full backups and the log.
//! Nothing that reads a target can therefore tell it from a cluster's.
//!
//! No copy of the database is kept. The *state directory* holds a checksum of each page and the
//! latest entries, and each target has its own.
//!
//! | file | purpose |
//! |---|---|
//! | `options` | the user's options; the file's sidecar and state directory |
//! | `start` | whether the file may continue the backups at the target |
//! | `running` | the tasks, the schedule of rounds, alarms and the heartbeat |
//! | `confirmation` | whether a restore would give the file, before a heartbeat or an exit |
//! | `vigil` | when the file was seen, and when it was out of sight |
//! | `source` | presents the file to those tasks |
//! | `recorder` | captures the changes, as a difference or as a whole copy |
//! | `judge`, `verdict` | keep a corrupt, earlier or emptied file out of the backups |
//! | `past_states` | the fingerprints by which an earlier file is recognised |
//! | `entries`, `journal` | builds the log entries; stores them until they are uploaded |
//! | `reserve` | the disk space that is left to the application |
//! | `error` | why a file is not protected |

mod confirmation;
mod entries;
mod error;
mod journal;
mod judge;
mod options;
mod past_states;
mod recorder;
mod reserve;
mod running;
mod source;
mod start;
mod verdict;
mod vigil;

use std::cell::Cell;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub(crate) use self::error::ProtectError;
use self::judge::ChangeJudge;
pub(crate) use self::options::ProtectOptions;
use self::reserve::SpaceReserve;
use self::running::RunningProtection;
use self::source::ProtectedFile;
use super::heartbeat::MonitorHeartbeat;
use super::settings::config::{self, BackupPlan};
use super::settings::file_guard::FileGuard;
use super::settings::spec::TargetSpec;
use super::target::BackupTarget;
use crate::common::disk::lock::DirectoryLock;
use crate::common::fields::{ConfigError, forbid};
use crate::common::os::{self, fs};
use crate::common::util::stop::Stop;
use crate::engine::follow::error::FollowError;
use crate::recovery::restore::ArchiveStore;

/// The longest pause between two attempts to start.
const RETRY_MAX: Duration = Duration::from_secs(10);

/// A problem that lasts is logged again after this time.
const REPEAT_EVERY: Duration = Duration::from_hours(1);

/// The protection of a file, before it has started.
pub(crate) struct Protection {
    options: Arc<ProtectOptions>,
    plan: BackupPlan,
    target: BackupTarget,
    source: Arc<ProtectedFile>,
    /// The interval of the target's `log`.
    every: Duration,
    /// Set when the process is asked to stop.
    finish: Stop,
    /// The lock on the state directory, and the reserve on its disk.
    held: Option<(DirectoryLock, Arc<SpaceReserve>)>,
}

/// Logs each problem once, and its end.
#[derive(Default)]
struct Reporter {
    /// The last problem without its digits, and when it was logged.
    problem: Option<(String, Instant)>,
    has_reported: bool,
}

impl Reporter {
    fn report(&mut self, problem: Option<String>) {
        let is_first = !std::mem::replace(&mut self.has_reported, true);
        let Some(text) = problem else {
            if self.problem.take().is_some() || is_first {
                log::info!("the file is protected");
            }
            return;
        };
        // A message may count the seconds of an outage.
        let essence = text.replace(|letter: char| letter.is_ascii_digit(), "");
        let is_known =
            |(known, at): &(String, Instant)| *known == essence && os::since(*at) < REPEAT_EVERY;
        if !self.problem.as_ref().is_some_and(is_known) {
            log::error!("{text}");
            self.problem = Some((essence, os::now()));
        }
    }
}

impl Protection {
    /// Validates the target and locks the state directory, without contacting the target.
    pub(crate) fn open(options: ProtectOptions, finish: Stop) -> Result<Self, ProtectError> {
        let Ok([spec]) = <[_; 1]>::try_from(TargetSpec::read(Path::new(&options.target))?) else {
            let text = "protect accepts one target: run it once for each target";
            return Err(ProtectError::Usage(text.to_owned()));
        };
        if !options.awaits_file && !fs::is_present(&options.file) {
            return Err(options.unreadable(FollowError::Missing));
        }
        if fs::is_dir(&options.file) {
            return Err(ProtectError::Usage(format!("{} is a directory", options.name())));
        }
        if !fs::is_dir(options.dir()) {
            return Err(ProtectError::Usage(format!(
                "the directory of {} does not exist: create it for the application's user",
                options.name()
            )));
        }
        let dir = options.create_state_dir(&spec.id())?;
        let lock = DirectoryLock::take(&dir).map_err(io::Error::other)?;
        let (plan, target, every) = plan(spec, &options, &dir)
            .map_err(|error| ProtectError::Usage(format!("cannot use the target: {error}")))?;
        let options = Arc::new(options);
        let min_free = os::FreeMargin::new(plan.min_free.bytes(), Some(&dir));
        let held = Some((lock, SpaceReserve::hold(&dir, min_free.clone())));
        let judge = ChangeJudge::new(Arc::clone(&options), Stop::default());
        let source = Arc::new(ProtectedFile::open(&dir, judge, min_free)?);
        Ok(Self { options, plan, target, source, every, finish, held })
    }

    /// Protects the file until `finish` is set, or until its present state is at the target. Succeeds
    /// only if a restore then gives the file, or if the application has not created it yet.
    pub(crate) fn run(mut self) -> Result<(), ProtectError> {
        let _held = self.held.take();
        let has_existed = Cell::new(false);
        let start = || {
            // A file that appears later may be a restored one, so the decision waits for it.
            if !fs::is_present(&self.options.file) {
                return Err(self.options.unreadable(FollowError::Missing));
            }
            has_existed.set(true);
            self.begin()
        };
        match self.patiently(start) {
            Err(_) if self.options.awaits_file && !has_existed.get() => {
                log::info!("there is no file to protect yet");
                return Ok(());
            }
            started => started?,
        }
        let (is_once, finish) = (self.options.is_once, self.finish.clone());
        let mut running = RunningProtection::start(self)?;
        if is_once { running.finish_once() } else { running.run(&finish) }
    }

    /// Repeats `work` while its failure may pass, except with `--once`. If the process is asked to
    /// stop meanwhile, the next attempt begins at once and is the last one.
    fn patiently<T>(&self, work: impl Fn() -> Result<T, ProtectError>) -> Result<T, ProtectError> {
        let mut reporter = Reporter::default();
        loop {
            let is_last = self.options.is_once || self.finish.is_set();
            match work() {
                Err(error) if error.may_pass() && !is_last => {
                    reporter.report(Some(format!("{error}. Trying again")));
                }
                result => return result,
            }
            let (began, pause) = (os::now(), self.every.min(RETRY_MAX));
            while os::since(began) < pause && !self.finish.is_set() {
                std::thread::sleep(pause / 20);
            }
        }
    }

    fn store(&self) -> Result<ArchiveStore, ProtectError> {
        ArchiveStore::new(&self.plan.writing_address(), self.plan.keys.clone(), &self.source.stop)
            .map_err(|error| ProtectError::Usage(error.to_string()))
    }
}

/// Validates the target. Also returns the interval of its log.
fn plan(
    mut spec: TargetSpec,
    options: &ProtectOptions,
    dir: &Path,
) -> Result<(BackupPlan, BackupTarget, Duration), ConfigError> {
    // A bare mount point must not be mistaken for the disk that belongs there.
    if spec.is_directory() {
        spec.location.address.same_disk.get_or_insert(false);
    }
    let (mut plan, _) = config::plan(spec, dir)?;
    forbid(!plan.verify, "protect always verifies its backups: leave out \"verify\"")?;
    let rule = "protect needs the archived log: leave out log=off, or set \"log\": \"10s\"";
    let every = plan.log.as_ref().ok_or_else(|| ConfigError::rule(rule))?.every;
    if let Some(url) = &options.heartbeat {
        forbid(plan.heartbeat.is_some(), "it has a heartbeat already: give only one")?;
        plan.heartbeat = Some(MonitorHeartbeat::new(url)?);
    }
    let (mut guard, mut plans) = (FileGuard::open(dir), vec![plan]);
    guard.admit(&mut plans);
    guard.remember(&plans);
    let (plan, target) = config::open_all(plans, dir)?.remove(0);
    Ok((plan, target, every))
}
