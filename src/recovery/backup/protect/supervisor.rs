//! Runs a `protect` process: opens its roots, gives each of their files a keeper, and ends them all.

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, unbounded};

use super::config::ProtectConfig;
use super::destination::{self, Destination, RETRY_MAX};
use super::discovery;
use super::error::{ProtectError, naming};
use super::keeper::{KeptFile, Workers};
use super::notice::Notice;
use super::options::{ProcessFacts, RootOptions, restore_advice};
use super::overview::Overview;
use super::pulse::Pulse;
use super::state_dir::two_roots;
use super::tree::RootWatch;
use crate::common::os::{self, fs};
use crate::recovery::backup::heartbeat::MonitorHeartbeat;
use crate::recovery::backup::shared::destination::TargetDestination;
use crate::recovery::driver::Driver;

/// How many files are read at a time. A large one can take minutes.
const ROUND_WORKERS: usize = 8;

/// How many files finish at a time. With `--once`, each of them may take a full backup.
const FINISHING_MAX: usize = 8;
const ONCE_MAX: usize = 4;

/// The pause between two looks at changed paths, and between two attempts to take over a root.
const LOOK_PAUSE: Duration = Duration::from_millis(200);

/// The longest wait for the first attempt to start, which includes a copy of a new file.
const FIRST_ATTEMPT_MAX: Duration = Duration::from_secs(10);

/// What the caller of [`Supervisor::next`] may want to act on. Each occurs once.
pub(crate) enum Milestone {
    /// This process has the state of a root.
    Locked,
    /// A single file is not known to be refused, so that its application can start.
    Accepted,
}

pub(crate) struct Supervisor {
    roots: Vec<RootWatch>,
    workers: Arc<Workers>,
    process: Arc<ProcessFacts>,
    notices: Receiver<Notice>,
    overview: Overview,
    pulse: Option<Pulse>,
    milestones: VecDeque<Milestone>,
    has_locked: bool,
    /// `None` once [`Milestone::Accepted`] has been reached.
    accept_at: Option<Instant>,
    looked_at: Instant,
    next_look: Instant,
}

impl Supervisor {
    /// Validates the options, without contacting a target or changing a file.
    pub(crate) fn new(config: &ProtectConfig, is_once: bool) -> Result<Self, ProtectError> {
        let (roots, heartbeat) = (config.roots.clone(), config.heartbeat.as_deref());
        let is_for_one_file = matches!(&roots[..], [only] if !only.is_directory);
        let process = Arc::new(ProcessFacts { is_once, is_for_one_file, file_count: 0.into() });
        let (sender, notices) = unbounded();
        let (rounds, checks) = (Driver::with_workers(ROUND_WORKERS)?, Driver::with_workers(1)?);
        let (pulse, workers) = (
            validate(&roots, heartbeat)?,
            Arc::new(Workers { rounds, checks, notices: sender.clone() }),
        );
        let roots =
            Vec::from_iter(roots.into_iter().map(|root| RootWatch::new(root, &process, &workers)));
        let reports: Vec<Arc<Mutex<_>>> = roots.iter().map(RootWatch::report).collect();
        let now = os::now();
        Ok(Self {
            roots,
            workers,
            process,
            notices,
            overview: Overview::new(reports, sender),
            pulse,
            milestones: VecDeque::new(),
            has_locked: false,
            accept_at: Some(if is_for_one_file { now + FIRST_ATTEMPT_MAX } else { now }),
            looked_at: now,
            next_look: now,
        })
    }

    pub(crate) fn overview(&self) -> &Overview {
        &self.overview
    }

    /// Locks the roots and starts their files. Fails if a single file cannot be opened, or if another
    /// process has a root. After that error, [`Self::next`] waits to take that root over.
    pub(crate) fn open(&mut self) -> Result<(), ProtectError> {
        if let [root] = &self.roots[..]
            && let options = &root.options
            && self.process.is_for_one_file
            && !options.restores
            && !fs::is_present(&options.path)
        {
            let restore = restore_advice(&options.targets[0], &options.path);
            return Err(ProtectError::Missing {
                file: options.path.display().to_string(),
                restore,
            });
        }
        let errors = self.look(false);
        let is_fatal = |error: &ProtectError| {
            self.process.is_for_one_file || matches!(error, ProtectError::InUse { .. })
        };
        errors.into_iter().find(is_fatal).map_or(Ok(()), Err)
    }

    /// Corrects a root that has not been opened, and that did not exist at the start.
    pub(crate) fn mark_directory(&mut self, number: usize) {
        Arc::make_mut(&mut self.roots[number].options).is_directory = true;
    }

    /// Opens the roots that are not at these positions, because those are still being restored.
    pub(crate) fn open_except(&mut self, pending: &[usize]) -> Result<(), ProtectError> {
        let others =
            self.roots.iter_mut().enumerate().filter(|(number, _)| !pending.contains(number));
        Vec::from_iter(others.map(|(_, root)| root.look(false))).into_iter().collect()
    }

    /// Protects the files until the next milestone. Returns `None` after [`Overview::finish`].
    pub(crate) fn next(&mut self) -> Result<Option<Milestone>, ProtectError> {
        loop {
            if self.accept_at.take_if(|at| *at <= os::now()).is_some() {
                self.milestones.push_back(Milestone::Accepted);
            }
            if let Some(milestone) = self.milestones.pop_front() {
                return Ok(Some(milestone));
            }
            if os::now() >= self.next_look {
                self.look(false);
                self.roots.iter_mut().for_each(RootWatch::log_problem);
                os::return_memory();
            }
            let every = self.roots.iter().filter_map(RootWatch::every).min().unwrap_or(RETRY_MAX);
            let beat = self
                .pulse
                .as_mut()
                .map(|pulse| pulse.beat(&self.overview, &self.workers.rounds, every));
            let deadline =
                beat.into_iter().chain(self.accept_at).fold(self.next_look, Instant::min);
            match self.notices.recv_deadline(deadline) {
                Ok(Notice::Finish) => return Ok(None),
                Ok(notice) => self.handle(notice)?,
                Err(_) => {}
            }
        }
    }

    fn handle(&mut self, notice: Notice) -> Result<(), ProtectError> {
        match notice {
            Notice::Changed => self.next_look = self.next_look.min(self.looked_at + LOOK_PAUSE),
            Notice::Tried(result) => {
                result?;
                self.accept_at = self.accept_at.map(|_| os::now());
            }
            Notice::Forgotten(path) => self.roots.iter_mut().for_each(|root| root.forget(&path)),
            Notice::Refresh(reply) => {
                self.refresh();
                reply.send(()).ok();
            }
            Notice::Finish => {}
        }
        Ok(())
    }

    /// Finds all files that exist now. Returns the errors of the roots.
    fn refresh(&mut self) -> Vec<ProtectError> {
        let errors = self.look(true);
        self.roots.iter().flat_map(RootWatch::destinations).for_each(Destination::forget_outage);
        errors
    }

    /// Opens the roots that are not open, and starts the new files. Returns the errors of the roots.
    fn look(&mut self, is_thorough: bool) -> Vec<ProtectError> {
        let errors =
            Vec::from_iter(self.roots.iter_mut().filter_map(|root| root.look(is_thorough).err()));
        let is_open = |root: &RootWatch| root.every().is_some();
        if self.roots.iter().any(is_open) && !std::mem::replace(&mut self.has_locked, true) {
            self.milestones.push_back(Milestone::Locked);
        }
        let is_waiting = errors.iter().any(|error| matches!(error, ProtectError::InUse { .. }));
        if is_waiting {
            self.accept_at = self.accept_at.map(|_| os::now());
        }
        let every = self.roots.iter().filter_map(RootWatch::every).fold(RETRY_MAX, Duration::min);
        self.looked_at = os::now();
        self.next_look =
            self.looked_at + if is_waiting { LOOK_PAUSE } else { every.max(LOOK_PAUSE) };
        errors
    }

    /// Whether another process still has one of the roots.
    pub(crate) fn is_waiting(&mut self) -> bool {
        self.look(false).iter().any(|error| matches!(error, ProtectError::InUse { .. }))
    }

    /// Uploads the last changes of all files. Succeeds only if a restore then gives each of them. The
    /// roots that another process has are left to it if it `has_synced`.
    pub(crate) fn finish(mut self, has_synced: bool) -> Result<(), ProtectError> {
        let pulse = self.pulse.take().map(Pulse::stop);
        let remains = |error| match error {
            ProtectError::InUse { is_covered: true, .. } if has_synced => None,
            ProtectError::InUse { root, .. } if has_synced => Some(ProtectError::target(format!(
                "{root} is not stored as requested, because the process that still protects it \
                 lacks one of these targets or excludes more files. Stop that process, and start \
                 this one again"
            ))),
            error => Some(error),
        };
        let mut errors = Vec::from_iter(self.refresh().into_iter().filter_map(remains));
        errors.extend(self.roots.iter().flat_map(RootWatch::doubts));
        let mut errors = Vec::from_iter(errors.into_iter().map(|error| (String::new(), error)));
        let (files, missing) =
            KeptFile::split_missing(self.roots.iter_mut().flat_map(RootWatch::take_files));
        let (mut failed, mut is_well) = (BTreeMap::new(), true);
        let mut collect = |file: &Arc<KeptFile>, result: Result<bool, ProtectError>| {
            match result {
                Ok(is_file_well) => is_well &= is_file_well,
                Err(error) => drop(failed.entry(file.path.display().to_string()).or_insert(error)),
            }
            Ok::<_, ProtectError>(())
        };
        let catch_up = |file: &Arc<KeptFile>| os::lock(&file.keeper).catch_up().map(|_| true);
        let finish = |file: &Arc<KeptFile>| os::lock(&file.keeper).finish();
        let once = |file: &Arc<KeptFile>| catch_up(file).and(finish(file));
        if self.process.is_once {
            os::for_each_parallel(&files, ONCE_MAX, once, &mut collect)?;
        } else {
            // All last commits are on their way before any confirmation, which takes much longer.
            os::for_each_parallel(&files, FINISHING_MAX, catch_up, &mut collect)?;
            os::for_each_parallel(&files, FINISHING_MAX, finish, &mut collect)?;
        }
        os::for_each_parallel(&missing, ONCE_MAX, once, collect)?;
        errors.extend(failed);
        if errors.is_empty() && is_well && self.process.is_once {
            pulse.iter().for_each(MonitorHeartbeat::call_now);
        }
        summarise(errors, self.process.is_for_one_file)
    }
}

/// Returns the first error. With several files, all errors are logged, and that one only counts them.
fn summarise(
    mut errors: Vec<(String, ProtectError)>,
    is_for_one_file: bool,
) -> Result<(), ProtectError> {
    if errors.is_empty() {
        return Ok(());
    }
    if is_for_one_file {
        return Err(errors.swap_remove(0).1);
    }
    errors.iter().for_each(|(name, error)| log::error!("{}", naming(name, &error.to_string())));
    Err(ProtectError::Several { count: errors.len(), first: Box::new(errors.swap_remove(0).1) })
}

/// Fails for an invalid target or pattern, or a target that is used twice. Returns the heartbeat.
fn validate(roots: &[RootOptions], heartbeat: Option<&str>) -> Result<Option<Pulse>, ProtectError> {
    let mut heartbeats = Vec::from_iter(heartbeat.map(Pulse::parse).transpose()?);
    let mut used: Vec<(TargetDestination, &RootOptions)> = Vec::new();
    for root in roots {
        if !discovery::parse_patterns(&root.excluded)?.is_empty()
            && !root.is_directory
            && fs::is_present(&root.path)
        {
            return Err(ProtectError::Usage(format!(
                "{} is no directory, so nothing can be excluded",
                root.path.display()
            )));
        }
        for (_, spec) in destination::read_specs(root)? {
            let place = TargetDestination::resolved(&spec.location.address);
            let overlaps = |(other, owner): &&(TargetDestination, &RootOptions)| {
                *other == place
                    || owner.is_directory && other.contains(&place)
                    || root.is_directory && place.contains(other)
            };
            match used.iter().find(overlaps) {
                Some((_, owner)) if std::ptr::eq(*owner, root) => {
                    return Err(ProtectError::Usage(format!(
                        "{} has the same target twice: keep one",
                        root.path.display()
                    )));
                }
                Some((_, owner)) => return Err(two_roots(&owner.path, &root.path, "")),
                None => used.push((place, root)),
            }
            heartbeats.extend(destination::plan(spec, Path::new("/"))?.heartbeat);
        }
    }
    if heartbeats.len() > 1 {
        return Err(ProtectError::Usage("there is a heartbeat already: give only one".to_owned()));
    }
    Ok(heartbeats.pop().map(Pulse::new))
}
