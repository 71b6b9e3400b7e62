//! Stops a leader from serving while its archive has writes that it lacks.
//!
//! The node cannot know which data is right: it may run on an old image, or a copy of it may have
//! written to the target. A marker file for each such target, which holds the name of the other
//! timeline, stops a sole voter from its first request after a start. The check in `restorable`
//! then confirms or ends the stop.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::config::BackupPlan;
use super::host::BackupHost;
use super::restorable::describe_choice;
use super::shared::summary::TargetSummary;
use super::target_status::TargetStatus;
use crate::common::findings::FindingKind;
use crate::common::os::fs;
use crate::node::Handle;
use crate::replication::storage::durable;

/// The directory of the markers. It is next to the log, so that both are discarded together.
const MARKER_DIR: &str = "raft/rolled-back";

/// How long a start waits for the log entries that add the targets of its markers.
const REPLAY_WAIT_MAX: Duration = Duration::from_mins(10);

pub(super) fn marker_path(data_dir: &Path, plan: &BackupPlan) -> PathBuf {
    let id = crc32c::crc32c(TargetSummary::from_plan(plan).id.as_bytes());
    data_dir.join(MARKER_DIR).join(format!("{id:08x}"))
}

/// If there is a marker, waits until the starting `node` knows the cluster's targets.
pub(super) fn await_marked_targets(node: &Handle) {
    if fs::read_dir(node.folder().join(MARKER_DIR)).is_ok_and(|mut dir| dir.next().is_some()) {
        node.await_replay(REPLAY_WAIT_MAX);
        node.catch_up();
    }
}

impl TargetStatus {
    /// Resumes the stop that this target's marker records. Call this before the target is in use.
    pub(super) fn resume_rollback(&self, node: &Handle) {
        let Ok(name) = fs::read_to_string(marker_path(node.folder(), &self.plan)) else { return };
        // In a cluster, another leader may have resolved it. Each new leader checks for itself.
        if self.plan.log.is_none() || !(node.is_sole_voter() || node.is_leader()) {
            return self.end_rollback(node);
        }
        let text = format!(
            "the data was rolled back, or a copy of this node has run: the timeline {name} has \
             writes that this cluster lacks"
        );
        let fix = describe_choice(&name, true, self.plan.keys.recipients.is_some(), "");
        let reason = Arc::new(format!("{}: {text}; {fix}", self.destination));
        log::error!("{reason}");
        node.report_rollback(&reason);
        self.with(|state| state.rollback = Some(reason));
        self.set_finding(FindingKind::NotRestorable, Some((text, fix)));
    }

    /// Keeps `reason` alive, which `host` has accepted, and marks `timeline` as its cause.
    pub(super) fn keep_rollback(&self, host: &dyn BackupHost, timeline: &str, reason: Arc<String>) {
        self.with(|state| state.rollback = Some(reason));
        self.edit_marker(host, |path| {
            if durable::read(path)?.is_some_and(|known| known == timeline.as_bytes()) {
                return Ok(());
            }
            path.parent().map_or(Ok(()), durable::create_folder)?;
            durable::replace(path, timeline.as_bytes())
        });
    }

    pub(super) fn end_rollback(&self, host: &dyn BackupHost) {
        self.edit_marker(
            host,
            |path| {
                if fs::is_present(path) { durable::remove(path) } else { Ok(()) }
            },
        );
        self.with(|state| state.rollback = None);
    }

    fn edit_marker(&self, host: &dyn BackupHost, edit: impl FnOnce(&Path) -> io::Result<()>) {
        if let Some(Err(error)) = host.data_dir().map(|dir| edit(&marker_path(dir, &self.plan))) {
            log::warn!("cannot record whether {} stops this node: {error}", self.destination);
        }
    }
}
