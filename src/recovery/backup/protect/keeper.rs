//! Looks after one file for the life of the process: starts it, gives it its turns, and notices its
//! deletion. A failure concerns only this file.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crossbeam_channel::Sender;

use super::census::Absence;
use super::confirmation::Confirmation;
use super::deletion;
use super::error::{ProtectError, Reporter};
use super::known_file::KnownFile;
use super::notice::Notice;
use super::options::FileOptions;
use super::root::Root;
use super::running::RunningFile;
use super::schedule::RECHECK_MAX;
use super::source::ProtectedFile;
use super::start::FileStart;
use super::state_dir;
use super::uploads::Uploads;
use crate::common::findings::{Finding, Probe};
use crate::common::os::{self, fs};
use crate::engine::follow::error::FollowError;
use crate::recovery::backup::TargetOutcome;
use crate::recovery::core::state::archive::ArchiveEvent;
use crate::recovery::driver::{Driver, Mailbox, Nudge, Task, TaskHandle};
use crate::recovery::restore::{PinName, remove_new_target_marker};

/// A deleted file looks at the clock this often, for the end of its retention.
const DELETED_PAUSE_MAX: Duration = Duration::from_hours(1);

/// What the keepers of a process share.
pub(super) struct Workers {
    pub(super) rounds: Driver,
    pub(super) checks: Driver,
    pub(super) notices: Sender<Notice>,
}

/// One file, as the other threads see it.
pub(super) struct KeptFile {
    pub(super) path: PathBuf,
    /// Locked for a whole turn, which can take minutes.
    pub(super) keeper: Mutex<FileKeeper>,
    pub(super) report: Arc<Mutex<FileReport>>,
    mailbox: Mailbox<MountsChanged, ()>,
}

/// Tells a keeper that its file may be on another disk now.
struct MountsChanged;

/// The result of the last turn.
#[derive(Clone, Default)]
pub(super) struct FileReport {
    /// The problems, apart from those that the running targets report.
    pub(super) problems: Vec<Finding>,
    pub(super) targets: Vec<Arc<Confirmation>>,
    pub(super) is_protected: bool,
    pub(super) deleted_at: Option<i64>,
}

pub(super) struct FileKeeper {
    root: Arc<Root>,
    workers: Arc<Workers>,
    below: Option<Arc<str>>,
    nudge: Nudge,
    phase: Phase,
    /// When the file was first found missing, on both clocks.
    missed_at: Option<(Instant, i64)>,
    /// `--supersede` applies only to the first start.
    has_started: bool,
    has_existed: bool,
    /// As in its [`KnownFile`].
    is_stored: bool,
    reporter: Reporter,
    report: Arc<Mutex<FileReport>>,
}

enum Phase {
    /// With the number of refusals in a row, and the earliest time of the next attempt.
    Waiting(u32, Instant),
    Running(Box<RunningFile>),
    Ended,
}

impl Task for Arc<KeptFile> {
    fn turn(&mut self, _: &dyn Fn() -> bool) -> Duration {
        self.mailbox.nudge().take();
        let mut keeper = os::lock(&self.keeper);
        while let Some((MountsChanged, _)) = self.mailbox.next() {
            keeper.update_record();
        }
        keeper.turn()
    }
}

impl KeptFile {
    pub(super) fn new(root: &Arc<Root>, workers: &Arc<Workers>, below: Option<Arc<str>>) -> Self {
        let (mailbox, report) = (Mailbox::new(&workers.rounds), Arc::<Mutex<_>>::default());
        let path = root.file(below.as_deref());
        let is_stored = below.as_ref().is_some_and(|name| {
            let known = KnownFile::read(&root.state_of(Some(name)));
            let is_stored = known.is_some_and(|known| known.is_stored);
            os::lock(&root.census).record(name, is_stored);
            is_stored
        });
        let keeper = FileKeeper {
            root: Arc::clone(root),
            workers: Arc::clone(workers),
            below,
            nudge: mailbox.nudge().clone(),
            phase: Phase::Waiting(0, os::now()),
            missed_at: None,
            has_started: false,
            has_existed: false,
            is_stored,
            reporter: Reporter::default(),
            report: Arc::clone(&report),
        };
        Self { path, keeper: Mutex::new(keeper), report, mailbox }
    }

    /// Gives the keeper turns until the result is dropped.
    pub(super) fn start(self: &Arc<Self>) -> TaskHandle {
        let file = Arc::clone(self);
        self.mailbox.start_task(Duration::ZERO, || file)
    }

    /// Returns the files that exist, and the others. A command handles those last, because a deletion
    /// waits for the backups of new files.
    pub(super) fn split_missing(
        files: impl Iterator<Item = Arc<Self>>,
    ) -> (Vec<Arc<Self>>, Vec<Arc<Self>>) {
        files.partition(|file| fs::is_present(&file.path))
    }

    pub(super) fn report_new_mounts(&self) {
        drop(self.mailbox.send(MountsChanged));
    }

    pub(super) fn nudge(&self) {
        self.mailbox.nudge().send();
    }
}

impl FileKeeper {
    fn name(&self) -> String {
        self.root.file(self.below.as_deref()).display().to_string()
    }

    fn turn(&mut self) -> Duration {
        let (root, below) = (&self.root, self.below.as_deref());
        let pause = match &mut self.phase {
            Phase::Ended => return Duration::MAX,
            Phase::Running(running) => running.turn(&|| is_gone(root, below), &self.workers.checks),
            Phase::Waiting(..) if is_gone(root, below) => None,
            Phase::Waiting(_, earliest) if *earliest > os::now() => return *earliest - os::now(),
            Phase::Waiting(refusals, _) => {
                let refusals = *refusals;
                return self.try_start(refusals);
            }
        };
        let Some(pause) = pause else {
            return self.handle_absence(self.root.retry_pause()).unwrap_or_else(|error| {
                self.publish_failure(&error, "");
                self.root.retry_pause()
            });
        };
        if self.missed_at.take().is_some() {
            self.update_record();
        }
        self.publish();
        pause
    }

    fn try_start(&mut self, refusals: u32) -> Duration {
        let (began, retry) = (os::now(), self.root.retry_pause());
        let Err(error) = self.start() else {
            self.workers.notices.send(Notice::Tried(Ok(()))).ok();
            return Duration::ZERO;
        };
        let refusals = if error.may_pass() { 0 } else { refusals + 1 };
        // An event ends the pause early, but a failure may have read the whole file.
        self.phase = Phase::Waiting(refusals, os::now() + (retry / 10).max(os::since(began) * 2));
        let is_fatal = self.root.process.is_for_one_file && !error.may_pass();
        if !is_fatal {
            self.publish_failure(&error, if error.may_pass() { ". Trying again" } else { "" });
        }
        self.workers.notices.send(Notice::Tried(if is_fatal { Err(error) } else { Ok(()) })).ok();
        os::backoff(retry, RECHECK_MAX, refusals / 2)
    }

    fn start(&mut self) -> Result<(), ProtectError> {
        let (root, below) = (&self.root, self.below.clone());
        let (file, dir) = (root.file(below.as_deref()), root.state_of(below.as_deref()));
        let supersedes = !self.has_started && root.options.superseding.includes(&file);
        let (process, root_options) = (Arc::clone(&root.process), Arc::clone(&root.options));
        let options = FileOptions { root: root_options, process, file, below, supersedes };
        // A file that appears later may be a restored one, so the decision waits for it.
        if !fs::is_present(&options.file) {
            return Err(options.unreadable(FollowError::Missing));
        }
        if fs::is_dir(&options.file) {
            let text = "has become a directory: start again, with a slash at the end of its path";
            return Err(ProtectError::Usage(format!("{} {text}", options.name())));
        }
        (self.has_existed, self.missed_at) = (true, None);
        self.save_record()?;
        let nudge = self.nudge.clone();
        let wake = Arc::new(move || nudge.send());
        let source =
            Arc::new(ProtectedFile::open(&dir, Arc::new(options), root.min_free.clone(), wake)?);
        let targets = FileStart { root, source: &source }.begin()?;
        let uploads =
            Uploads::start(Arc::clone(root), Arc::clone(&source), self.nudge.clone(), targets);
        self.phase = Phase::Running(Box::new(RunningFile::new(source, uploads, root.every)));
        self.has_started = true;
        Ok(())
    }

    /// Records that a file of a directory exists, and on which disk.
    fn save_record(&self) -> Result<(), ProtectError> {
        let (root, is_stored, Some(name)) = (&self.root, self.is_stored, &self.below) else {
            return Ok(());
        };
        root.check_present()?;
        os::lock(&root.census).record(name, is_stored);
        let mount = state_dir::mount_of(&root.file(Some(name)));
        let known = KnownFile { name: name.to_string(), mount, is_stored, deleted_at: None };
        // The mount point of a file that has just gone is not that of its disk.
        Ok(if is_gone(root, Some(name)) { Ok(()) } else { known.save(&root.state_of(Some(name))) }?)
    }

    fn update_record(&self) {
        if let Err(error) = self.save_record() {
            log::debug!("cannot update the record of {}: {error}", self.name());
        }
    }

    /// Records that the targets can restore the file.
    pub(super) fn mark_stored(&mut self) {
        if !std::mem::replace(&mut self.is_stored, true) {
            self.update_record();
        }
    }

    /// Concludes that a file of a directory was deleted, once it has been missing for `grace`, as a
    /// file that is being replaced is not. Returns the pause until the next turn.
    fn handle_absence(&mut self, grace: Duration) -> Result<Duration, ProtectError> {
        let (root, name) = (Arc::clone(&self.root), self.below.clone().unwrap_or_default());
        let (missed_at, time) =
            *self.missed_at.get_or_insert_with(|| (os::now(), os::unix_milliseconds()));
        let dir = root.state_of(Some(&name));
        let mut known = KnownFile::read(&dir);
        root.check_present()?;
        if let Some(known) = known.as_mut().filter(|known| known.deleted_at.is_none()) {
            root.check_visible(&name, known.mount.as_deref())?;
            if let Some(wait) =
                grace.checked_sub(os::since(missed_at)).filter(|wait| !wait.is_zero())
            {
                return Ok(wait);
            }
            let absence = os::lock(&root.census).judge(|name| is_gone(&root, Some(name)));
            match absence {
                Absence::OfAll => return Err(emptied(&root, &self.name())),
                Absence::MayBeRename => return Ok(root.retry_pause()),
                Absence::Deletion => {}
            }
            // The last sighting lets `--at` reach the time just before the deletion.
            if let Phase::Running(running) = &self.phase {
                let is_working =
                    |target: &&Arc<Confirmation>| target.known_problem(Probe::Heartbeat).is_none();
                for target in running.uploads.joined.values().filter(is_working) {
                    target.send_sign_of_life().ok();
                }
            }
            // Dropping the tasks uploads the last entry.
            self.phase = Phase::Waiting(0, os::now());
            deletion::announce(&root, &name, time)?;
            (known.deleted_at, known.is_stored, self.is_stored) = (Some(time), false, false);
            known.save(&dir)?;
            self.reporter = Reporter::default();
            log::info!("{}: the file was deleted, and its backups stay", self.name());
        }
        let deleted_at = known.and_then(|known| known.deleted_at);
        *os::lock(&self.report) =
            FileReport { deleted_at, is_protected: true, ..FileReport::default() };
        let expire = |time| deletion::expire(&root, &name, time);
        let Some(wait) = deleted_at.map_or(Ok(None), expire)? else {
            self.phase = Phase::Ended;
            fs::remove_dir_all(&dir).ok();
            self.workers.notices.send(Notice::Forgotten(root.file(Some(&name)))).ok();
            return Ok(Duration::MAX);
        };
        Ok(if wait == Duration::MAX { wait } else { wait.min(DELETED_PAUSE_MAX) })
    }

    fn publish_failure(&mut self, error: &ProtectError, more: &str) {
        self.reporter.report_problem(&self.name(), &format!("{error}{more}"));
        *os::lock(&self.report) =
            FileReport { problems: vec![error.finding()], ..FileReport::default() };
    }

    /// Publishes the state of a running file, and logs a new problem or the end of one.
    fn publish(&mut self) {
        let (name, Phase::Running(running)) = (self.name(), &self.phase) else { return };
        let absent = running.uploads.absent.iter().map(|(number, target)| {
            let label = &self.root.destinations[*number].plan.label;
            target.error.finding().with_prefix(&format!("target {label}: "))
        });
        let problems =
            Vec::from_iter(os::lock(&running.source.failure).clone().into_iter().chain(absent));
        let targets = Vec::from_iter(running.uploads.joined.values().cloned());
        for status in targets.iter().map(|target| &target.status) {
            if status.archive(|log| log.has_started_over) {
                status.archive.report(ArchiveEvent::StartOverShown);
                log::warn!(
                    "{name}: the earlier backups are not at {}, so a new archive has begun",
                    status.destination
                );
            }
        }
        let at_target = || targets.iter().find_map(|target| target.known_problem(Probe::Heartbeat));
        let problem = problems.first().map(|finding| finding.text.clone()).or_else(at_target);
        let can_restore =
            targets.iter().all(|target| target.status.archive(|log| log.can_restore(0)));
        let is_protected = problem.is_none() && can_restore;
        *os::lock(&self.report) = FileReport { problems, targets, is_protected, deleted_at: None };
        if is_protected {
            self.mark_stored();
        }
        if let Some(problem) = problem {
            self.reporter.report_problem(&name, &problem);
        } else if is_protected && self.reporter.report_success(&name, "the file is protected") {
            self.root
                .destinations
                .iter()
                .for_each(|target| remove_new_target_marker(&target.plan.address));
        }
    }

    /// Records the present state of the file now, and starts whatever is not running yet. Returns
    /// whether there is a file.
    pub(super) fn catch_up(&mut self) -> Result<bool, ProtectError> {
        if matches!(self.phase, Phase::Ended) {
            return Ok(false);
        }
        if is_gone(&self.root, self.below.as_deref()) {
            return self.handle_absence(Duration::ZERO).map(|_| false);
        }
        let result = if let Phase::Running(running) = &mut self.phase {
            let recorded = running.record_now();
            running.uploads.join_now();
            self.update_record();
            recorded
        } else {
            self.start()
        };
        self.publish();
        self.nudge.send();
        let is_awaited = self.root.options.restores && self.below.is_none() && !self.has_existed;
        match result {
            Err(_) if is_awaited && !fs::is_present(&self.root.options.path) => Ok(false),
            result => result.map(|()| true),
        }
    }

    /// Removes a pin of a file that [`Self::catch_up`] has found missing.
    pub(super) fn unpin_missing(&self, pin: &PinName) -> Vec<TargetOutcome> {
        // The pin may have been all that kept its backups.
        self.nudge.send();
        self.below.as_ref().map_or_default(|name| deletion::unpin(&self.root, name, pin))
    }

    /// Ends the protection after [`Self::catch_up`]. Succeeds only if a restore from each target then
    /// gives the recorded state. Returns whether a monitoring service may be told that all is well.
    pub(super) fn finish(&mut self) -> Result<bool, ProtectError> {
        let Phase::Running(mut running) = std::mem::replace(&mut self.phase, Phase::Ended) else {
            return Ok(true);
        };
        let finished =
            if self.root.process.is_once { running.finish_once() } else { running.finish() };
        let mut targets = running.uploads.joined.values();
        let is_well = targets.all(|target| target.known_problem(Probe::Heartbeat).is_none());
        if finished.is_ok() {
            self.mark_stored();
            self.root
                .destinations
                .iter()
                .for_each(|target| remove_new_target_marker(&target.plan.address));
        }
        *os::lock(&self.report) = FileReport::default();
        finished.map(|()| is_well)
    }

    /// Ends the protection without waiting for the targets.
    pub(super) fn abandon(&mut self) {
        self.phase = Phase::Ended;
        *os::lock(&self.report) = FileReport::default();
    }
}

fn emptied(root: &Root, name: &str) -> ProtectError {
    ProtectError::Place(format!(
        "{name} is missing, and so is every other database of its directory, so it does not count as \
         deleted. To get them back, run: {}",
        root.options.restore_all_advice()
    ))
}

/// Whether a file of a directory is missing, or has become something that is left out, such as a link.
fn is_gone(root: &Root, below: Option<&str>) -> bool {
    let file = root.file(below);
    below.is_some()
        && match fs::canonicalize(&file) {
            Ok(real) => real != file || !fs::is_file(&real),
            Err(error) => matches!(
                error.kind(),
                std::io::ErrorKind::NotFound | std::io::ErrorKind::NotADirectory
            ),
        }
}
