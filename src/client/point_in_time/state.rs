//! Rebuilds the database as it was after one entry of an archive (the copy of the Raft log at a
//! backup target), by fetching an earlier backup and applying the later entries.
//!
//! Before such a state is restored, `require_cluster` guards against restoring it into the wrong
//! cluster.

use std::path::{Path, PathBuf};

use super::files::temp_dir_in;
use super::targets::ARCHIVE_VARIABLE;
use crate::client::failure::{Failure, Status};
use crate::client::history::warn_of_shared_entry;
use crate::client::input::local::OnBrokenIndex;
use crate::client::point_in_time::live_cluster;
use crate::client::session::Session;
use crate::client::signals::interrupt::TempPath;
use crate::client::terminal::{Terminal, warn};
use crate::common::os::fs;
use crate::recovery::restore::{Archive, ArchiveError, Point, RestorePurpose, RestoredFile, Step};
use crate::replication::storage::copies;

/// A historical state of the database that has been located in an archive.
pub(in crate::client) struct StateInArchive {
    pub(in crate::client) archive: Archive,
    /// The last entry that the state includes, and its time.
    pub(in crate::client) point: Point,
    pub(super) terminal: Terminal,
    /// Whether the user has selected the timeline (line of history) with `--timeline`.
    pub(super) is_named: bool,
    /// The entry of `--before`, if the archive does not have its statements yet.
    pub(super) unarchived: Option<u64>,
}

/// A verified database file in a temporary directory.
pub(in crate::client) struct BuiltFile {
    pub(in crate::client) path: PathBuf,
    pub(in crate::client) temp_dir: TempPath,
    /// Set if it is the state of a protected file.
    pub(in crate::client) protected: Option<RestoredFile>,
    /// The SHA-256 that the file has once `protected` has written its header, if that is known.
    pub(in crate::client) sha256: Option<String>,
}

impl StateInArchive {
    /// Refuses a state that is not from the timeline of the live cluster, unless that cluster is
    /// new or the user has named the timeline.
    pub(in crate::client) fn require_cluster(&self, session: &mut Session) -> Result<(), Failure> {
        if self.is_named {
            return Ok(());
        }
        let client = &mut session.client;
        let is_own = &mut |page: &_| live_cluster::writes_timeline(page, &self.archive);
        let reason = match live_cluster::timeline_page(self.unarchived.unwrap_or(1), client, is_own)
        {
            Ok((page, true)) => {
                let mut left_out = page.changes;
                left_out.retain(|change| Some(change.entry) == self.unarchived);
                warn_of_shared_entry(&left_out);
                return Ok(());
            }
            Err(mut failure) if failure.status == Status::Unreachable => {
                if self.archive.is_protected_file() {
                    failure.text += ". Without a server, add -o FILE, or --table NAME --into FILE";
                }
                return Err(failure);
            }
            _ if live_cluster::is_new(client) => return Ok(()),
            Ok(_) => Failure::refused("it writes another timeline, with entry numbers of its own"),
            Err(failure) => failure,
        };
        let (node, timeline) = (client.node(), self.archive.timeline());
        let text = format!(
            "this state is not known to be from the cluster of {node}: {reason}. Nothing was changed. \
             Check the host, and --from or {ARCHIVE_VARIABLE}. restore -o FILE writes the state to \
             a file instead. To use this archive on purpose, add --timeline {timeline}"
        );
        Err(Failure::new(reason.status, text))
    }

    /// Builds the database in a temporary directory inside `dir`.
    pub(super) fn build(
        &self,
        dir: &Path,
        purpose: RestorePurpose,
        on_broken_index: OnBrokenIndex,
    ) -> Result<BuiltFile, Failure> {
        let mut archive = self.archive.clone().with_purpose(purpose);
        archive.reindexes = on_broken_index == OnBrokenIndex::Reindex;
        let (path, temp_dir) = temp_dir_in(dir)?;
        let failed = |error| Failure::local(format!("cannot write in {}", dir.display()), &error);
        let (waiting, last) = (self.terminal.spinner("fetching the backup"), self.point.entry);
        let on_progress = &mut |step| match step {
            Step::Skipped(reason) => warn(format_args!("{reason}; an older one is tried")),
            Step::Reached(at) => waiting.set_message(format!("at {at}, {} to go", last - at.entry)),
        };
        let built = archive.rebuild_with_fallbacks(self.point, &path, on_progress, &mut warn);
        let built = built.map_err(|error| match error {
            ArchiveError::Local(reason) => ArchiveError::Local(format!(
                "cannot build the state in {}: {reason}. Nothing was changed. Free some space \
                 there, or choose another disk with -o, TMPDIR or XDG_CACHE_HOME",
                dir.display()
            )),
            error => error,
        })?;
        let file = path.join(format!("entry-{last}.db"));
        copies::make_private(&built.path).map_err(failed)?;
        fs::rename(&built.path, &file).map_err(failed)?;
        Ok(BuiltFile { path: file, temp_dir, protected: built.protected, sha256: built.sha256 })
    }
}
