//! A root whose state directory is locked, with what all its files share.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::census::Census;
use super::destination::{self, Destination, RETRY_MAX};
use super::error::ProtectError;
use super::known_file::KnownFile;
use super::options::{FileOptions, ProcessFacts, RootOptions};
use super::state_dir::{self, StateDir};
use crate::common::os::{self, fs};
use crate::recovery::backends::check_disk;
use crate::recovery::backup::settings::config::{self, BackupPlan};
use crate::recovery::backup::settings::file_guard::FileGuard;
use crate::recovery::backup::target::BackupTarget;
use crate::replication::storage::space_claim::SpaceClaim;

/// The names of the files in a directory may be private.
const TARGET_DIR_MODE: u32 = 0o700;

pub(super) struct Root {
    pub(super) options: Arc<RootOptions>,
    pub(super) process: Arc<ProcessFacts>,
    /// The canonical path.
    pub(super) path: PathBuf,
    pub(super) state: StateDir,
    pub(super) destinations: Vec<Destination>,
    /// The shortest interval of the targets' logs.
    pub(super) every: Duration,
    /// The disk space that temporary files must leave to the application.
    pub(super) min_free: os::FreeMargin,
    pub(super) census: Mutex<Census>,
    /// Enforces `min_free` for all temporary files together.
    _claim: SpaceClaim,
}

/// The place of one file at one target, which has been probed.
pub(super) struct FileTarget {
    /// The position of its [`Destination`].
    pub(super) number: usize,
    pub(super) plan: BackupPlan,
    pub(super) target: BackupTarget,
}

impl Root {
    /// Locks the state directory, without contacting a target.
    pub(super) fn open(
        options: &Arc<RootOptions>,
        process: &Arc<ProcessFacts>,
    ) -> Result<Self, ProtectError> {
        let (path, specs) = (state_dir::real_path(options)?, destination::read_specs(options)?);
        let ids = Vec::from_iter(specs.iter().map(|(_, spec)| spec.id()));
        let state = StateDir::lock(options, &path, &ids)?;
        let (given, specs): (Vec<_>, Vec<_>) = specs.into_iter().unzip();
        let plans = specs.into_iter().map(|spec| destination::plan(spec, &state.dir));
        let (mut guard, mut plans) =
            (FileGuard::open(&state.dir), plans.collect::<Result<Vec<_>, _>>()?);
        guard.admit(&mut plans);
        guard.remember(&plans);
        let min_free = plans.iter().map(|plan| plan.min_free.bytes()).max().unwrap_or(0);
        let min_free = os::FreeMargin::new(min_free, Some(&state.dir));
        let claimed = min_free.clone();
        let all = given.into_iter().zip(ids).zip(plans);
        let destinations = all.map(|((given, id), plan)| Destination::new(given, id, plan));
        let destinations = destinations.collect::<Result<Vec<_>, _>>()?;
        Ok(Self {
            options: Arc::clone(options),
            process: Arc::clone(process),
            path,
            every: destinations.iter().map(|target| target.every).min().unwrap_or(RETRY_MAX),
            destinations,
            census: Mutex::default(),
            _claim: SpaceClaim::new(&state.dir, move || claimed.bytes()),
            min_free,
            state,
        })
    }

    /// The pause before a failed step is repeated.
    pub(super) fn retry_pause(&self) -> Duration {
        self.every.min(RETRY_MAX)
    }

    /// The path of the root's own file, or of the one with the path `below`.
    pub(super) fn file(&self, below: Option<&str>) -> PathBuf {
        below.map_or_else(|| self.options.path.clone(), |name| self.path.join(name))
    }

    pub(super) fn state_of(&self, below: Option<&str>) -> PathBuf {
        below.map_or_else(|| self.state.dir.clone(), |name| KnownFile::dir(&self.state.dir, name))
    }

    /// Fails if a root that is a directory has gone, so that its files must not count as deleted.
    pub(super) fn check_present(&self) -> Result<(), ProtectError> {
        if self.options.is_directory && state_dir::real_path(&self.options)? != self.path
            || self.state.is_gone()
        {
            let (name, state) = (self.options.path.display(), self.state.dir.display());
            return Err(ProtectError::Place(format!(
                "{name} or its state in {state} has been moved, deleted or unmounted: put it back"
            )));
        }
        if self.options.is_directory { self.state.check_disk(&self.path) } else { Ok(()) }
    }

    /// Fails if the missing file `name`, which was on the disk at `mount`, may only be out of sight.
    pub(super) fn check_visible(
        &self,
        name: &str,
        mount: Option<&str>,
    ) -> Result<(), ProtectError> {
        let (file, record) = (self.file(Some(name)), self.state_of(Some(name)));
        state_dir::check_mounted(&file, mount, &record)?;
        let is_over = |now: &String| {
            Some(now.as_str()) != mount
                && Path::new(now) != self.path
                && Path::new(now).starts_with(&self.path)
        };
        let (name, record) = (file.display(), record.display());
        if let Some(now) = state_dir::mount_of(&file).filter(is_over) {
            return Err(ProtectError::Place(format!(
                "{name} is hidden by the disk at {now}. Unmount that disk. If the file is gone for \
                 good, stop protect and remove {record}"
            )));
        }
        let is_outside = |real: &PathBuf| fs::is_file(real) && !real.starts_with(&self.path);
        if let Some(real) = fs::canonicalize(&file).ok().filter(is_outside) {
            return Err(ProtectError::Place(format!(
                "{name} now leads through a link, which is not followed. Protect {} instead, and \
                 exclude the link",
                real.display()
            )));
        }
        Ok(())
    }

    /// Opens a file's place at a target, and creates its directory. Fails if that disk is missing.
    /// `is_first` means that the file has no backup anywhere yet.
    pub(super) fn open_target(
        &self,
        number: usize,
        file: &FileOptions,
        is_first: bool,
    ) -> Result<FileTarget, ProtectError> {
        // The backend compares its directory only with the state directory.
        let address = &self.destinations[number].plan.address;
        if let Some(dir) = address.directory() {
            // Until the first backup, a wrong directory is likelier than a disk that is mounted late.
            let is_mistake = is_first && !os::is_unmounted(&dir) && file.process.is_for_one_file;
            check_disk(&dir, file.dir(), address.same_disk).map_err(|error| {
                if is_mistake {
                    ProtectError::Usage(error.to_string())
                } else {
                    ProtectError::target(error)
                }
            })?;
        }
        // Only the root's facts show where the target's disk was before a new file appeared.
        let own = self.probe(number, None, &self.state.dir)?;
        let Some(below) = file.below.as_deref() else { return Ok(own) };
        if let Some(dir) = address.directory().map(|dir| dir.join(below)) {
            // The probe reports a failure.
            fs::DirBuilder::new().recursive(true).mode(TARGET_DIR_MODE).create(dir).ok();
        }
        self.probe(number, Some(below), &self.state_of(Some(below)))
    }

    /// Fails unless the root's directory at a target is there.
    pub(super) fn check_target(&self, number: usize) -> Result<(), ProtectError> {
        self.probe(number, None, &self.state.dir).map(drop)
    }

    fn probe(
        &self,
        number: usize,
        below: Option<&str>,
        state: &Path,
    ) -> Result<FileTarget, ProtectError> {
        let plans = self.destinations.iter().map(|target| target.plan_for(below)).collect();
        let mut all =
            config::open_all(plans, state).map_err(|error| destination::unusable(&error))?;
        let (plan, target) = all.swap_remove(number);
        target.backend.probe().map_err(ProtectError::target)?;
        Ok(FileTarget { number, plan, target })
    }
}
