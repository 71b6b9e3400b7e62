//! Stops a leader from serving while its archive has writes that it lacks.
//!
//! The node cannot know which data is right: it may run on an old image, or a copy of it may have
//! written to the target. A marker file for each such target, which holds the name of the other
//! timeline, stops a sole voter from its first request after a start. The check in `restorable`
//! then confirms or ends the stop.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::config::BackupPlan;
use super::restorable::describe_choice;
use super::shared::summary::TargetSummary;
use super::target_status::TargetStatus;
use crate::common::findings::FindingKind;
use crate::common::os::fs;
use crate::recovery::source::{ClusterMember, Source};
use crate::replication::storage::durable;

/// The directory of the markers. It is next to the log, so that both are discarded together.
const MARKER_DIR: &str = "raft/rolled-back";

pub(in crate::recovery) fn marker_path(data_dir: &Path, plan: &BackupPlan) -> PathBuf {
    let id = crc32c::crc32c(TargetSummary::from_plan(plan).id.as_bytes());
    data_dir.join(MARKER_DIR).join(format!("{id:08x}"))
}

pub(in crate::recovery) fn has_marker(data_dir: &Path) -> bool {
    fs::read_dir(data_dir.join(MARKER_DIR)).is_ok_and(|mut dir| dir.next().is_some())
}

impl TargetStatus {
    /// Resumes the stop that this target's marker records. Call this before the target is in use.
    pub(in crate::recovery) fn resume_rollback(&self, node: &dyn Source, data_dir: &Path) {
        let Some(member) = node.member() else { return };
        let Ok(name) = fs::read_to_string(marker_path(data_dir, &self.plan)) else { return };
        // In a cluster, another leader may have resolved it. Each new leader checks for itself.
        if self.plan.log.is_none() || !(member.is_sole_voter() || member.is_leader()) {
            return self.end_rollback(node);
        }
        let text = format!(
            "the data was rolled back, or a copy of this node has run: the timeline {name} has \
             writes that this cluster lacks"
        );
        let fix = describe_choice(&name, true, self.plan.keys.recipients.is_some(), "");
        let reason = Arc::new(format!("{}: {text}; {fix}", self.destination));
        log::error!("{reason}");
        member.stop_for_lost_write(u64::MAX, &reason);
        self.with(|state| state.rollback = Some(reason));
        self.set_finding(FindingKind::NotRestorable, Some((text, fix)));
    }

    /// Keeps `reason` alive, which `host` has accepted, and marks `timeline` as its cause.
    pub(super) fn keep_rollback(&self, host: &dyn Source, timeline: &str, reason: Arc<String>) {
        self.with(|state| state.rollback = Some(reason));
        self.edit_marker(host, |path| {
            if durable::read(path)?.is_some_and(|known| known == timeline.as_bytes()) {
                return Ok(());
            }
            path.parent().map_or(Ok(()), durable::create_folder)?;
            durable::replace(path, timeline.as_bytes())
        });
    }

    pub(super) fn end_rollback(&self, host: &dyn Source) {
        self.edit_marker(
            host,
            |path| {
                if fs::is_present(path) { durable::remove(path) } else { Ok(()) }
            },
        );
        self.with(|state| state.rollback = None);
    }

    fn edit_marker(&self, host: &dyn Source, edit: impl FnOnce(&Path) -> io::Result<()>) {
        if let Some(Err(error)) = host
            .member()
            .and_then(ClusterMember::data_dir)
            .map(|dir| edit(&marker_path(dir, &self.plan)))
        {
            log::warn!("cannot record whether {} stops this node: {error}", self.destination);
        }
    }
}
