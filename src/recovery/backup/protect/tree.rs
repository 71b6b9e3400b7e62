//! Keeps one root open, and one keeper running for each of its files.
//!
//! If the root or its state directory disappears, all its keepers end, and the root is opened again
//! once it is back.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::destination::Destination;
use super::discovery::Discovery;
use super::error::{ProtectError, Reporter};
use super::keeper::{KeptFile, Workers};
use super::known_file::KnownFile;
use super::options::{ProcessFacts, RootOptions};
use super::root::Root;
use super::state_dir::{self, check_mounted, mount_of};
use crate::common::findings::Finding;
use crate::common::os::{self, fs};
use crate::recovery::driver::TaskHandle;

/// A root, as the other threads see it.
#[derive(Default)]
pub(super) struct RootReport {
    pub(super) name: String,
    pub(super) problems: Vec<Finding>,
    /// By their paths below the root. A root that is a file has the empty path.
    pub(super) files: BTreeMap<Arc<str>, Arc<KeptFile>>,
}

pub(super) struct RootWatch {
    pub(super) options: Arc<RootOptions>,
    process: Arc<ProcessFacts>,
    workers: Arc<Workers>,
    root: Option<Arc<Root>>,
    discovery: Option<Discovery>,
    tasks: BTreeMap<Arc<str>, TaskHandle>,
    /// The mount point that a directory had when it was last opened. Its record may be on that disk.
    mount: Option<String>,
    report: Arc<Mutex<RootReport>>,
    reporter: Reporter,
    is_waiting: bool,
}

impl RootWatch {
    pub(super) fn new(
        options: RootOptions,
        process: &Arc<ProcessFacts>,
        workers: &Arc<Workers>,
    ) -> Self {
        let report =
            RootReport { name: options.path.display().to_string(), ..RootReport::default() };
        Self {
            options: Arc::new(options),
            process: Arc::clone(process),
            workers: Arc::clone(workers),
            root: None,
            discovery: None,
            tasks: BTreeMap::new(),
            mount: None,
            report: Arc::new(Mutex::new(report)),
            reporter: Reporter::default(),
            is_waiting: false,
        }
    }

    pub(super) fn report(&self) -> Arc<Mutex<RootReport>> {
        Arc::clone(&self.report)
    }

    pub(super) fn every(&self) -> Option<Duration> {
        self.root.as_ref().map(|root| root.every)
    }

    pub(super) fn destinations(&self) -> &[Destination] {
        self.root.as_ref().map_or(&[], |root| &root.destinations)
    }

    /// Opens the root if necessary, and starts its new files.
    pub(super) fn look(&mut self, is_thorough: bool) -> Result<(), ProtectError> {
        let opened = self.keep_open();
        if let Some(discovery) = &mut self.discovery {
            let has_new_mounts = discovery.has_new_mounts();
            let found = discovery.find(is_thorough);
            self.add(found);
            if has_new_mounts {
                os::lock(&self.report).files.values().for_each(|file| file.report_new_mounts());
            }
        }
        let is_waiting = matches!(opened, Err(ProtectError::InUse { .. }));
        if std::mem::replace(&mut self.is_waiting, is_waiting) && opened.is_ok() {
            log::info!("{}: this process takes over the uploads", self.options.path.display());
        }
        let doubts = self.doubts();
        let problems = opened.as_ref().err().into_iter().chain(&doubts).map(ProtectError::finding);
        os::lock(&self.report).problems = problems.collect();
        opened
    }

    pub(super) fn log_problem(&mut self) {
        let report = os::lock(&self.report);
        let (name, problem) = (report.name.clone(), report.problems.first().cloned());
        drop(report);
        match problem {
            Some(problem) if !self.is_waiting => self.reporter.report_problem(&name, &problem.text),
            _ => self.reporter = Reporter::default(),
        }
    }

    /// The reasons why an open directory may have data that is not protected.
    pub(super) fn doubts(&self) -> Vec<ProtectError> {
        let Some(discovery) = &self.discovery else { return Vec::new() };
        // A bare mount point looks like this. A restore has established that the targets are new.
        let is_empty = os::lock(&self.report).files.is_empty() && !self.options.restores;
        let empty = is_empty.then(|| {
            format!(
                "{} has no SQLite database yet. If it is a mount point, mount its disk. If its data is \
                 lost, get it back with `{}`",
                self.options.path.display(),
                self.options.restore_all_advice()
            )
        });
        discovery.problems.values().cloned().chain(empty).map(ProtectError::Place).collect()
    }

    fn keep_open(&mut self) -> Result<(), ProtectError> {
        if let Some(root) = &self.root {
            let Err(error) = root.check_present() else { return Ok(()) };
            log::warn!("{error}");
            self.take_files().iter().for_each(|file| os::lock(&file.keeper).abandon());
            (self.root, self.discovery) = (None, None);
            let count = std::mem::take(&mut os::lock(&self.report).files).len();
            self.process.file_count.fetch_sub(count, Ordering::Relaxed);
        }
        let record = Path::new("the path from its options");
        check_mounted(&state_dir::real_path(&self.options)?, self.mount.as_deref(), record)?;
        let root = Arc::new(Root::open(&self.options, &self.process)?);
        let mut names = vec![String::new()];
        if self.options.is_directory {
            let (pause, notices) =
                ((!self.process.is_once).then(|| root.retry_pause()), self.workers.notices.clone());
            let discovery = Discovery::new(&self.options, root.path.clone(), pause, notices)?;
            let is_wanted = |name: &String| !discovery.is_left_out(&root.path.join(name));
            names =
                KnownFile::all(&root.state.dir).map(|known| known.name).filter(is_wanted).collect();
            (self.discovery, self.mount) = (Some(discovery), mount_of(&root.path));
        }
        self.root = Some(root);
        self.add(names);
        Ok(())
    }

    /// Starts the files that are new, and has the others look at theirs.
    fn add(&mut self, names: impl IntoIterator<Item = String>) {
        let (Some(root), mut report) = (&self.root, os::lock(&self.report)) else { return };
        let mut new = Vec::new();
        for name in names.into_iter().map(Arc::<str>::from) {
            if let Some(known) = report.files.get(&name) {
                known.nudge();
            } else {
                let below = Some(Arc::clone(&name)).filter(|name| !name.is_empty());
                let file = Arc::new(KeptFile::new(root, &self.workers, below));
                report.files.insert(Arc::clone(&name), Arc::clone(&file));
                new.push((name, file));
            }
        }
        // The first of them must already know whether it is one of many.
        self.process.file_count.fetch_add(new.len(), Ordering::Relaxed);
        if !self.process.is_once {
            self.tasks.extend(new.into_iter().map(|(name, file)| (name, file.start())));
        }
    }

    /// Drops a file whose keeper has ended, unless it has come back meanwhile.
    pub(super) fn forget(&mut self, path: &Path) {
        let below =
            self.root.as_ref().and_then(|root| path.strip_prefix(&root.path).ok()?.to_str());
        let Some(name) = below.filter(|_| self.options.is_directory) else { return };
        if os::lock(&self.report).files.remove(name).is_some() {
            self.tasks.remove(name);
            self.process.file_count.fetch_sub(1, Ordering::Relaxed);
            if let Some(discovery) = self.discovery.as_ref().filter(|_| fs::is_present(path)) {
                discovery.examine_later(path);
            }
        }
    }

    /// Ends the turns of the files, so that the caller can finish them.
    pub(super) fn take_files(&mut self) -> Vec<Arc<KeptFile>> {
        self.tasks.clear();
        os::lock(&self.report).files.values().cloned().collect()
    }
}
