//! The handle through which other threads read the state of a running `protect`, and command it.

use std::path::Path;
use std::sync::{Arc, Mutex};

use crossbeam_channel::Sender;
use serde_json::{Value, json};

use super::confirmation::Confirmation;
use super::keeper::KeptFile;
use super::notice::Notice;
use super::tree::RootReport;
use crate::common::findings::{Finding, FindingKind, Probe};
use crate::common::os::{self, fs};
use crate::common::util::stop::Stop;
use crate::recovery::backup::metrics::BackupMetrics;
use crate::recovery::backup::{BackupHandle, TargetOutcome};
use crate::recovery::restore::format::catalogue::rfc3339;
use crate::recovery::restore::{BackupInventory, PinName, inventory};

/// How many files a command handles at a time.
const COMMANDED_MAX: usize = 8;

#[derive(Clone)]
pub(crate) struct Overview {
    roots: Arc<[Arc<Mutex<RootReport>>]>,
    notices: Sender<Notice>,
}

/// The state of a file, or of a root that has a problem.
pub(crate) struct FileStatus {
    pub(crate) name: String,
    /// `protected`, `starting`, `deleted` or `failing`.
    pub(crate) state: &'static str,
    pub(crate) findings: Vec<Finding>,
    deleted_at: Option<i64>,
    targets: Vec<Arc<Confirmation>>,
}

pub(crate) enum FileCommand {
    Sync,
    BackUp,
    Pin(PinName),
    Unpin(PinName),
}

impl FileStatus {
    fn for_file(file: &KeptFile) -> Self {
        let report = os::lock(&file.report).clone();
        let mut findings = report.problems;
        findings.extend(report.targets.iter().flat_map(|target| target.findings()));
        if findings.is_empty() && !report.is_protected {
            findings.push(Finding::new(
                FindingKind::NoBackupYet,
                "it is being read",
                "quorlite backups sync",
            ));
        }
        let is_failure = |kind: FindingKind| {
            kind == FindingKind::BackupFailed
                || kind != FindingKind::NoBackupYet && kind.fails(Probe::BackupAge)
        };
        let state = match report.deleted_at {
            Some(_) => "deleted",
            None if findings.iter().any(|finding| is_failure(finding.kind)) => "failing",
            None if report.is_protected => "protected",
            None => "starting",
        };
        let name = file.path.display().to_string();
        Self { name, state, findings, deleted_at: report.deleted_at, targets: report.targets }
    }

    pub(crate) fn is_well(&self) -> bool {
        matches!(self.state, "protected" | "deleted")
    }

    pub(crate) fn is_failing(&self) -> bool {
        self.state == "failing"
    }

    pub(crate) fn metrics(&self) -> BackupMetrics {
        BackupMetrics(self.targets.iter().map(|target| target.status.clone()).collect())
    }

    pub(crate) fn to_json(&self) -> Value {
        let problems = self.findings.iter().filter(|finding| finding.kind.fails(Probe::Doctor));
        let targets =
            self.targets.iter().map(|target| (target.status.label(), target.status.status()));
        json!({
            "state": self.state,
            "problems": Vec::from_iter(problems.map(|finding| &finding.text)),
            "deleted_at": self.deleted_at.map(rfc3339),
            "targets": targets.collect::<Value>(),
        })
    }
}

impl Overview {
    pub(super) fn new(roots: Vec<Arc<Mutex<RootReport>>>, notices: Sender<Notice>) -> Self {
        Self { roots: roots.into(), notices }
    }

    /// Makes the supervisor return.
    pub(crate) fn finish(&self) {
        self.notices.send(Notice::Finish).ok();
    }

    fn files(&self) -> Vec<Arc<KeptFile>> {
        self.roots
            .iter()
            .flat_map(|root| Vec::from_iter(os::lock(root).files.values().cloned()))
            .collect()
    }

    fn failing_roots(&self) -> Vec<FileStatus> {
        let status = |root: &Arc<Mutex<RootReport>>| {
            let root = os::lock(root);
            let (name, findings) = (root.name.clone(), root.problems.clone());
            FileStatus { name, state: "failing", findings, deleted_at: None, targets: Vec::new() }
        };
        self.roots.iter().map(status).filter(|root| !root.findings.is_empty()).collect()
    }

    /// This never waits for a file or a target.
    pub(crate) fn statuses(&self) -> impl Iterator<Item = FileStatus> + use<> {
        let files = self.files().into_iter().map(|file| FileStatus::for_file(&file));
        self.failing_roots().into_iter().chain(files)
    }

    /// The gauges of all targets of all files.
    pub(crate) fn metrics(&self) -> BackupMetrics {
        BackupMetrics(self.running_targets().iter().map(|target| target.status.clone()).collect())
    }

    /// Reads all targets, and lists what they can restore.
    pub(crate) fn inventory(&self) -> BackupInventory {
        let locations = |file: FileStatus| {
            file.targets.into_iter().map(move |target| {
                let mut location = target.status.location();
                location.label = format!("{} of {}", location.label, file.name);
                location
            })
        };
        // Only the timelines of one file can be compared.
        let mut all = BackupInventory::default();
        for file in self.statuses() {
            let own = inventory(locations(file), || None, &Stop::default());
            all.has_rivals |= own.has_rivals;
            all.targets.extend(own.targets);
        }
        all
    }

    pub(super) fn is_protected(&self) -> bool {
        self.failing_roots().is_empty()
            && self.files().iter().all(|file| os::lock(&file.report).is_protected)
    }

    pub(super) fn running_targets(&self) -> Vec<Arc<Confirmation>> {
        self.files().iter().flat_map(|file| os::lock(&file.report).targets.clone()).collect()
    }

    /// Ends the round of the file with this canonical path, without waiting for the upload.
    pub(crate) fn record(&self, path: &Path) {
        let is_named =
            |file: &&Arc<KeptFile>| fs::canonicalize(&file.path).is_ok_and(|real| real == path);
        if let Some(file) = self.files().iter().find(is_named) {
            // The status reports a failure.
            os::lock(&file.keeper).catch_up().ok();
        }
    }

    /// Runs a command for every file that exists now, while `keep_waiting` returns true.
    pub(crate) fn command(
        &self,
        command: &FileCommand,
        keep_waiting: &(dyn Fn() -> bool + Sync),
    ) -> std::io::Result<Vec<TargetOutcome>> {
        let (reply, refreshed) = oneshot::channel();
        self.notices.send(Notice::Refresh(reply)).ok();
        refreshed.recv().map_err(|_| std::io::Error::other("protect is stopping"))?;
        let of_root = |root: FileStatus| {
            root.findings.into_iter().map(move |finding| failure(&root.name, finding.text))
        };
        let mut outcomes = Vec::from_iter(self.failing_roots().into_iter().flat_map(of_root));
        let run = |file: &Arc<KeptFile>| {
            if keep_waiting() { run(file, command, keep_waiting) } else { Vec::new() }
        };
        for files in <[_; 2]>::from(KeptFile::split_missing(self.files().into_iter())) {
            os::for_each_parallel(&files, COMMANDED_MAX, run, |_, own| {
                outcomes.extend(own);
                Ok::<_, std::io::Error>(())
            })?;
        }
        Ok(outcomes)
    }
}

fn failure(name: &str, error: String) -> TargetOutcome {
    TargetOutcome { error: Some(error), ..outcome(name, "failed") }
}

fn outcome(name: &str, result: &str) -> TargetOutcome {
    let (label, place, result) = (format!("of {name}"), String::new(), result.to_owned());
    TargetOutcome { label, place, result, backup: None, error: None, warning: None }
}

fn run(
    file: &KeptFile,
    command: &FileCommand,
    keep_waiting: &dyn Fn() -> bool,
) -> Vec<TargetOutcome> {
    let name = file.path.display().to_string();
    let with_name =
        |own: TargetOutcome| TargetOutcome { label: format!("{} of {name}", own.label), ..own };
    let recorded = os::lock(&file.keeper).catch_up();
    let report = os::lock(&file.report).clone();
    let mut outcomes = match recorded {
        Ok(true) => {
            Vec::from_iter(report.problems.into_iter().map(|finding| failure(&name, finding.text)))
        }
        Ok(false) if let FileCommand::Unpin(pin) = command => {
            return os::lock(&file.keeper).unpin_missing(pin).into_iter().map(with_name).collect();
        }
        Ok(false) => return vec![outcome(&name, "the file is gone")],
        Err(error) => return vec![failure(&name, error.to_string())],
    };
    let backups =
        BackupHandle::new(report.targets.iter().map(|target| target.status.clone()).collect());
    // The tasks of a file that has ended meanwhile would never answer.
    let keep_waiting = &|| keep_waiting() && !os::lock(&file.report).targets.is_empty();
    let sync = |target: &Arc<Confirmation>| {
        let synced = target.sync(keep_waiting).and_then(|()| target.confirm(Probe::Sync));
        let error =
            synced.and_then(|()| target.send_sign_of_life()).err().map(|error| error.to_string());
        target.status.outcome(if error.is_none() { "synced" } else { "failed" }, None, error)
    };
    let own = match command {
        FileCommand::Sync => {
            let synced = Vec::from_iter(report.targets.iter().map(sync));
            if synced.iter().any(|target| target.error.is_none()) {
                os::lock(&file.keeper).mark_stored();
            }
            Ok(synced)
        }
        FileCommand::BackUp => Ok(backups.take_now(keep_waiting).targets),
        FileCommand::Pin(pin) => backups.pin(pin, keep_waiting).map(|answer| answer.targets),
        FileCommand::Unpin(pin) => {
            Ok(backups.unpin(pin).map_or_else(|_| Vec::new(), |answer| answer.targets))
        }
    };
    match own {
        Ok(own) => outcomes.extend(own.into_iter().map(with_name)),
        Err(refusal) => outcomes.push(failure(&name, refusal.to_string())),
    }
    outcomes
}
