//! Stops a leader from serving while its archive has writes that it lacks.
//!
//! The node cannot know which data is right: it may run on an old image, or a copy of it may have
//! written to the target. A marker file for each such target, which holds the name of the other
//! timeline, stops a sole voter from its first request after a start. The check in `restorable`
//! then confirms or ends the stop.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::restorable;
use crate::common::disk::durable;
use crate::common::os::fs;
use crate::recovery::backup::settings::config::BackupPlan;
use crate::recovery::backup::shared::summary::TargetSummary;
use crate::recovery::backup::target_status::TargetStatus;
use crate::recovery::core::state::{Divergence, TargetEvent};
use crate::recovery::source::{ClusterMember, Source};

/// The directory of the markers. It is next to the log, so that both are discarded together.
const MARKER_DIR: &str = "raft/rolled-back";

pub(in crate::recovery) fn marker_path(data_dir: &Path, plan: &BackupPlan) -> PathBuf {
    let id = crc32c::crc32c(TargetSummary::from_plan(plan).id.as_bytes());
    data_dir.join(MARKER_DIR).join(format!("{id:08x}"))
}

pub(in crate::recovery) fn has_marker(data_dir: &Path) -> bool {
    fs::read_dir(data_dir.join(MARKER_DIR)).is_ok_and(|mut dir| dir.next().is_some())
}

/// Resumes the stop that the target's marker records. Call this before the target is in use.
pub(in crate::recovery) fn resume(status: &TargetStatus, node: &dyn Source, data_dir: &Path) {
    let Some(member) = node.member() else { return };
    let Ok(name) = fs::read_to_string(marker_path(data_dir, &status.plan)) else { return };
    // In a cluster, another leader may have resolved it. Each new leader checks for itself.
    if status.plan.log.is_none() || !(member.is_sole_voter() || member.is_leader()) {
        return store_marker(status, node, None);
    }
    let divergence = Some(Divergence::Marked(name));
    let (text, fix) = restorable::problem(&status.plan, divergence.as_ref()).unwrap_or_default();
    let reason = Arc::new(format!("{}: {text}; {fix}", status.destination));
    log::error!("{reason}");
    member.stop_for_lost_write(u64::MAX, &reason);
    status.report(TargetEvent::RestoreChecked { divergence, rollback: Some(reason) });
}

/// Marks `timeline` as the cause of a stop, or removes the marker with `None`.
pub(super) fn store_marker(status: &TargetStatus, host: &dyn Source, timeline: Option<&str>) {
    let Some(dir) = host.member().and_then(ClusterMember::data_dir) else { return };
    if let Err(error) = write_marker(&marker_path(dir, &status.plan), timeline) {
        log::warn!("cannot record whether {} stops this node: {error}", status.destination);
    }
}

fn write_marker(path: &Path, timeline: Option<&str>) -> io::Result<()> {
    let Some(timeline) = timeline else {
        return if fs::is_present(path) { durable::remove(path) } else { Ok(()) };
    };
    if durable::read(path)?.is_some_and(|known| known == timeline.as_bytes()) {
        return Ok(());
    }
    path.parent().map_or(Ok(()), durable::create_folder)?;
    durable::replace(path, timeline.as_bytes())
}
