//! Decides at each start whether a file may continue the backups at its target.
//!
//! The file must never become the newest state while the target has writes that it lacks, because
//! that is what a new, empty database on a replaced machine looks like. It may continue in these
//! cases:
//!
//! * The local state belongs to the newest timeline at the target, and is not behind it.
//! * The target has no backups.
//! * The file was restored from the newest state, as its sidecar (`FILE.json`) shows.
//! * The user has given `--supersede`.
//!
//! Except in the first case, the file begins a timeline under a new name.

use std::path::Path;

use serde_json::json;

use super::Protection;
use super::error::ProtectError;
use super::journal::SavedState;
use crate::common::os::{self, fs};
use crate::engine::files::lineage::Lineage;
use crate::engine::files::mark::AppliedState;
use crate::engine::files::verdict::DataVersion;
use crate::recovery::archive::{self};
use crate::recovery::backends::check_disk;
use crate::recovery::restore::format::sidecar::Sidecar;
use crate::recovery::restore::{self, ArchiveError, LiveState, TimelineDivergence};
use crate::recovery::source::Source as _;
use crate::replication::command::Stamp;
use crate::replication::raft::EntryId;

impl Protection {
    /// Records the first state of this run, if the file may be backed up to the target.
    pub(super) fn begin(&self) -> Result<(), ProtectError> {
        self.probe()?;
        if self.source.applied() > 0 && self.continues_target()? {
            return self.source.record().map(drop);
        }
        self.begin_timeline()?;
        self.source.record()?;
        let is_unwritten = self.is_unwritten_since_restore();
        os::lock(&self.source.vigil).has_unwritten_start = is_unwritten;
        Ok(())
    }

    /// Whether the file was restored in place, and no program has written to it or to its WAL.
    fn is_unwritten_since_restore(&self) -> bool {
        let Ok(file) = fs::canonicalize(&self.options.file) else { return false };
        let mut wal = file.clone().into_os_string();
        wal.push("-wal");
        // A checkpoint moves a commit from the WAL to the file, so the WAL is examined first.
        !fs::metadata(Path::new(&wal)).is_ok_and(|wal| wal.len() > 0)
            && (Sidecar::read(&file).zip(fs::metadata(&file).ok()))
                .is_some_and(|(sidecar, now)| sidecar.is_written(&now) == Some(false))
    }

    /// Replaces the local state, unless the target has writes that the file may lack.
    fn begin_timeline(&self) -> Result<(), ProtectError> {
        let mut origin = self.options.restored_from().unwrap_or_default();
        let diverged = match self.divergence(&new_state(&origin), None) {
            Err(ProtectError::Target(ArchiveError::Damaged(_))) if self.options.supersedes => None,
            diverged => diverged?,
        };
        if let Some(diverged) = diverged {
            if !self.options.supersedes {
                let (file, restore) = (self.options.name(), self.options.restore_advice());
                return Err(ProtectError::Diverged { file, end: diverged.end, restore });
            }
            log::warn!("this file supersedes the timeline {} ({})", diverged.name, diverged.end);
            origin.add_ancestors(diverged.claims.ancestors);
        }
        Ok(self.source.reset(new_state(&origin))?)
    }

    /// Creates the target's directory if it is missing. Fails if its disk is not mounted.
    fn probe(&self) -> Result<(), ProtectError> {
        // The backend compares its directory only with the state directory.
        if let Some(dir) = self.plan.address.directory() {
            // Until the first backup, a wrong directory is likelier than a disk that is mounted late.
            // A missing file must wait for that disk, or its application would start without it.
            let is_mistake = self.source.applied() == 0
                && fs::is_present(&self.options.file)
                && !os::is_unmounted(&dir);
            check_disk(&dir, self.options.dir(), self.plan.address.same_disk).map_err(|error| {
                if is_mistake {
                    ProtectError::Usage(error.to_string())
                } else {
                    ProtectError::target(error)
                }
            })?;
        }
        self.target.backend.probe().map_err(ProtectError::target)
    }

    fn continues_target(&self) -> Result<bool, ProtectError> {
        let state = self.source.state();
        let (store, prefix) = (self.store()?, format!("{}-", state.cluster));
        let timeline = store.timelines()?.into_iter().rfind(|name| name.starts_with(&prefix));
        if let Some(timeline) = &timeline
            && archive::is_rolled_back(&store, &*self.source, timeline)?
        {
            return Ok(false);
        }
        match self.divergence(&state, timeline) {
            // A damaged archive needs new backups all the more.
            Err(ProtectError::Target(ArchiveError::Damaged(_))) => Ok(true),
            diverged => Ok(diverged?.is_none()),
        }
    }

    /// Returns the timeline that a restore would prefer to `state`, or would ask about.
    fn divergence(
        &self,
        state: &SavedState,
        timeline: Option<String>,
    ) -> Result<Option<TimelineDivergence>, ProtectError> {
        let AppliedState { changed, .. } = state.applied_state;
        let version = DataVersion::at(&state.cluster, changed, &state.applied_state.lineage());
        let live = move || LiveState {
            version: version.clone(),
            timeline: timeline.clone(),
            replaces: Vec::new(),
        };
        Ok(restore::find_divergence_at_start(self.plan.location(), &live, &self.source.stop)?)
    }
}

/// The state of a new timeline that descends from `origin`. Its first change stands for everything
/// that the application may have written since the file was restored.
fn new_state(origin: &Lineage) -> SavedState {
    let cluster = format!("{:016x}", os::random_u64());
    let mut applied_state = AppliedState::default();
    applied_state.set_membership(&json!({ "cluster": cluster }).to_string());
    let (id, seed) = (EntryId { term: 1, index: 1 }, os::random_u64());
    let stamp = Stamp { seed, ..Stamp::default() };
    let applied_state =
        applied_state.after_change(id, stamp).after_load(id, stamp, &origin.to_string());
    SavedState { cluster, applied_state, ..SavedState::default() }
}
