//! Recovers the lost end of the log, or the lost database, of a sole voter from its archives.
//!
//! A sole voter has no peer from which to fetch lost data. It may have an *archive*: committed log
//! entries that it has uploaded to a backup target. At each start, the log is compared with the
//! archives, because a data directory that was restored from an image shows no sign of a loss.
//!
//! An archive holds only committed entries. If it continues a term that this node has begun, the
//! node has lost acknowledged writes. Each start begins a new term, so any other term is from a run
//! that this directory has not seen. That may have been this node after an image was taken, or a
//! copy of it, and only the operator knows which data is right.
//!
//! | the start finds | result |
//! |---|---|
//! | everything that is known to be lost in an archive | appends it and continues |
//! | writes in a term that it has not begun | starts, but refuses SQL until the operator chooses |
//! | lost entries that it cannot read, or a load (a replaced database) | stops |
//! | that the cluster has had another voter since | stops |
//! | a loss that no reachable archive covers | stops |
//! | no sign of a loss, and no response in time | continues with a warning |

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::common::disk::durable;
use crate::common::memory;
use crate::common::os::fs::File;
use crate::common::settings::ClusterState;
use crate::common::util::advice::{Advice, advice};
use crate::engine::entries::may_write;
use crate::engine::files::lineage::{Lineage, TermRange};
use crate::engine::files::mark::AppliedState;
use crate::node::cluster::membership::Membership;
use crate::replication::command::Command;
use crate::replication::raft::{EntryId, EntryKind, HardState, Index};
use crate::replication::storage::bodies::Bodies;
use crate::replication::storage::{Entry, Log};

/// How long a start waits for the targets if its log shows no damage. After a power cut, the
/// network is often not back yet.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// How long a start waits for the targets if its log is damaged. It allows for a disk that has to
/// spin up, or for a slow uplink.
const WAIT_MAX_DAMAGED: Duration = Duration::from_mins(1);

/// Bytes of the log that are read at a time.
const READ_BYTES: usize = 4 << 20;

/// The temporary directory for downloads, inside the log directory.
const DOWNLOAD_DIR: &str = "refill";

/// Returns the cluster state (users, targets, settings and locks) after all entries of the log.
/// Stops silently at an unreadable entry, because the later replay reports that error.
pub(in crate::node) fn state_at_end(checkpoint: &AppliedState, log: &Log) -> ClusterState {
    let mut state = checkpoint.cluster_state();
    let mut next = checkpoint.applied.index + 1;
    while next <= log.last().index
        && let Ok(entries) = log.entries(next, memory::scaled(READ_BYTES))
        && let Some(last) = entries.last()
    {
        next = last.id.index + 1;
        let changes = entries.iter().filter_map(|entry| Command::state_change(entry.command()?));
        changes.for_each(|change| state.apply(change));
    }
    state
}

/// Access to the archives of `-auto-backup` and of the backup targets in the cluster state.
pub(crate) trait ArchiveSource {
    /// Returns, for each target, the newest timeline (series of database states) stored under the
    /// cluster name `history`, or the error from reading it.
    fn timelines(
        &self,
        history: &str,
        state: &ClusterState,
        wait_max: Duration,
    ) -> Vec<io::Result<Box<dyn ArchivedTimeline>>>;
}

/// A callback that receives consecutive entries. If the last entry has a detached body (a payload
/// stored outside the log), the second argument is the file with that body.
pub(crate) type EntrySink<'a> = &'a mut dyn FnMut(&[Entry], Option<&Path>) -> io::Result<()>;

/// One timeline at one target. Only `build` and `read` need a decryption key.
pub(crate) trait ArchivedTimeline: Send {
    /// Returns the last entry that the archived log or a backup contains.
    fn last(&self) -> EntryId;

    /// Returns the lineage, which identifies the writes of each term by a random id. The latest
    /// term may be missing, and the last term range may extend further than recorded.
    fn lineage(&self) -> &Lineage;

    /// Whether an entry after the index `after` may have changed the database.
    fn may_have_write_after(&self, after: Index, temp_dir: &Path) -> bool;

    /// Whether the target is recorded to have writes of another run of this node.
    fn has_rollback(&self) -> bool;

    /// Records that, so that the node refuses SQL until the operator chooses a timeline.
    fn record_rollback(&self) -> io::Result<()>;

    /// Returns the command with which an operator can write the newest state to `file`.
    fn restore_command(&self, file: &str) -> Advice;

    /// Builds the database as of `entry` in the temporary directory, and returns the path of the
    /// file.
    fn build(&self, entry: Index, temp_dir: &Path) -> io::Result<PathBuf>;

    /// Passes all entries after the index `after` to the callback, or fails. Downloads go to the
    /// temporary directory.
    fn read(&self, after: Index, temp_dir: &Path, sink: EntrySink<'_>) -> io::Result<()>;
}

/// What the node's own files indicate about the end of its log.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LogTail {
    /// The node has shut down cleanly at the last entry, so no later entry is its own.
    Final,
    Intact,
    /// Entries are known to be lost.
    Damaged,
}

/// The result of the comparison with the archives.
#[derive(Default)]
pub(super) struct ArchiveComparison {
    /// The timeline that extends furthest beyond the log as it was before the recovery.
    pub(super) ahead: Option<Box<dyn ArchivedTimeline>>,
    /// Why timelines or their entries could not be read.
    pub(super) failures: Vec<io::Error>,
}

impl ArchiveComparison {
    /// Returns the last entry of the archives, if `log` still ends before it.
    pub(super) fn missing_from(&self, log: &Log) -> Option<EntryId> {
        self.ahead
            .as_ref()
            .map(|timeline| timeline.last())
            .filter(|last| last.index > log.last().index)
    }
}

/// The inputs for recovering a sole voter at startup.
pub(super) struct ArchiveRecovery<'a> {
    pub(super) archives: &'a dyn ArchiveSource,
    /// The name under which the archives store this node's writes.
    pub(super) timeline_name: &'a str,
    pub(super) directory: &'a Path,
    /// The applied state of the database, as stored in the checkpoint record.
    pub(super) checkpoint: &'a AppliedState,
}

impl ArchiveRecovery<'_> {
    /// Builds the database as of the checkpoint in `temp_dir`, and returns its path. Returns `None`
    /// if no archive can supply it.
    pub(super) fn build_database(&self, temp_dir: &Path) -> Option<PathBuf> {
        let AppliedState { applied, changed, .. } = *self.checkpoint;
        let (state, local) = (self.checkpoint.cluster_state(), self.checkpoint.lineage());
        let build = |timeline: Box<dyn ArchivedTimeline>| {
            let (last, archived) = (timeline.last(), &timeline.lineage().term_ranges);
            let reaches = last.index >= changed.index && last.term >= changed.term;
            if !reaches || !continues(archived, &local.term_ranges, applied) {
                return Err(io::Error::other(format!("it lacks entry {}", changed.index)));
            }
            durable::remove_dir_tree(temp_dir)?;
            durable::create_folder(temp_dir)?;
            timeline.build(applied.index.min(last.index), temp_dir)
        };
        let warn = |error: &io::Error| log::warn!("an archive cannot supply the database: {error}");
        let timelines = self.archives.timelines(self.timeline_name, &state, WAIT_MAX_DAMAGED);
        timelines.into_iter().find_map(|result| result.and_then(build).inspect_err(warn).ok())
    }

    /// Durably appends to `log` the later entries from the archives, as far as they can be read.
    pub(super) fn recover_log(
        &self,
        log: &mut Log,
        tail: LogTail,
    ) -> io::Result<ArchiveComparison> {
        let wait_max = if tail == LogTail::Damaged { WAIT_MAX_DAMAGED } else { WAIT_MAX };
        let (mut comparison, mut ahead, last) =
            (ArchiveComparison::default(), Vec::new(), log.last());
        for result in self.archives.timelines(
            self.timeline_name,
            &state_at_end(self.checkpoint, log),
            wait_max,
        ) {
            match result {
                Ok(timeline) if timeline.has_rollback() => {}
                Ok(timeline) => match self.other_run_after(&*timeline, log, tail) {
                    Some(index) => self.stop_for_writes(&*timeline, index, log)?,
                    None if self.is_ahead(&*timeline, log)? => ahead.push(timeline),
                    None => {}
                },
                Err(error) => comparison.failures.push(error),
            }
        }
        ahead.sort_by_cached_key(|timeline| timeline.last().index);
        for timeline in ahead.iter().rev() {
            if self.is_ahead(&**timeline, log)? {
                comparison.failures.extend(self.append(&**timeline, log).err());
            }
        }
        if log.last().index > last.index {
            log::warn!(
                "the disk has lost the end of the log; entries {} to {} are read from the archive",
                last.index + 1,
                log.last().index
            );
            if state_at_end(self.checkpoint, log).has_begun() {
                log::warn!(
                    "an archive has no locks, so they are as of entry {}: stop the jobs that took \
                     one since. If the data directory was restored from an image, its users and \
                     settings are as old, so check `quorlite users`",
                    last.index
                );
            }
        }
        comparison.ahead = ahead.pop();
        Ok(comparison)
    }

    /// If `timeline` ends in a term that this node has not begun, returns an index after which
    /// `log` has none of its entries.
    fn other_run_after(
        &self,
        timeline: &dyn ArchivedTimeline,
        log: &Log,
        tail: LogTail,
    ) -> Option<Index> {
        let (archived, last) = (timeline.last(), log.last());
        if archived.term < last.term || archived.term == last.term && archived.index <= last.index {
            return None;
        }
        let is_unseen = match tail {
            LogTail::Final => true,
            LogTail::Intact => archived.term > log.hard_state().term,
            // A damaged log may have lost the record of its last term.
            LogTail::Damaged => false,
        };
        // Two runs can use the same term, but each begins it with a random no-op.
        let in_last_term = |index: &Index| log.term_at(*index) == Some(last.term);
        let first = (log.start().index..=last.index).rev().take_while(in_last_term).last();
        let reused = first.filter(|first| self.has_other_entry(timeline, log, *first));
        reused.map(|first| first - 1).or_else(|| is_unseen.then_some(last.index))
    }

    /// Keeps the node from serving if `timeline` may have a write after the index `after`.
    fn stop_for_writes(
        &self,
        timeline: &dyn ArchivedTimeline,
        after: Index,
        log: &Log,
    ) -> io::Result<()> {
        let temp_dir = self.directory.join("raft").join(DOWNLOAD_DIR);
        durable::create_folder(&temp_dir)?;
        // If this node has written since the two have parted, the indexes do not show the write.
        let newest = timeline.lineage().term_ranges.last();
        let has_write = newest.is_some_and(|range| range.term > log.last().term)
            || timeline.may_have_write_after(after, &temp_dir);
        durable::remove_dir_tree(&temp_dir)?;
        if has_write { timeline.record_rollback() } else { Ok(()) }
    }

    /// Whether `timeline` has entries that `log` has lost.
    fn is_ahead(&self, timeline: &dyn ArchivedTimeline, log: &Log) -> io::Result<bool> {
        let (archived, last) = (timeline.last(), log.last());
        if archived.index <= last.index || archived.term < last.term {
            return Ok(false);
        }
        let (archived, local) =
            (&timeline.lineage().term_ranges, self.lineage_at_end(log)?.term_ranges);
        // If the archive's lineage is missing the term of the last local write, only that entry
        // itself can show that a restored image has used the term again.
        let is_unrecorded =
            |range: &&TermRange| archived.last().is_none_or(|newest| newest.term < range.term);
        let unrecorded = local.last().filter(is_unrecorded);
        Ok(continues(archived, &local, last)
            && unrecorded.is_none_or(|range| !self.has_other_entry(timeline, log, range.last)))
    }

    /// Whether `timeline` and `log` are known to have different entries at `index`.
    fn has_other_entry(&self, timeline: &dyn ArchivedTimeline, log: &Log, index: Index) -> bool {
        if index <= log.start().index {
            return false;
        }
        let (local, mut differs) = (log.entries(index, 1).unwrap_or_default(), false);
        let temp_dir = self.directory.join("raft").join(DOWNLOAD_DIR);
        let mut compare = |archived: &[Entry], _: Option<&Path>| {
            let pair = archived.first().zip(local.first());
            differs = pair.is_some_and(|(a, b)| a.id.index == b.id.index && a.body != b.body);
            Err(io::Error::other("one entry is enough"))
        };
        // An archive that cannot be read fails the recovery that follows.
        durable::create_folder(&temp_dir).ok();
        timeline.read(index - 1, &temp_dir, &mut compare).ok();
        durable::remove_dir_tree(&temp_dir).ok();
        differs
    }

    /// Returns the lineage of the database after all entries of the log.
    fn lineage_at_end(&self, log: &Log) -> io::Result<Lineage> {
        let (mut lineage, mut changed) = (self.checkpoint.lineage(), self.checkpoint.changed);
        let mut next = self.checkpoint.applied.index + 1;
        while next <= log.last().index {
            for entry in log.entries(next, memory::scaled(READ_BYTES)).map_err(io::Error::other)? {
                if entry.command().is_some_and(may_write) {
                    let outline = Command::outline(&entry.body).map_err(io::Error::other)?;
                    lineage.change(changed, entry.id, outline.stamp.seed);
                    changed = entry.id;
                }
                next = entry.id.index + 1;
            }
        }
        Ok(lineage.up_to(changed))
    }

    /// Downloads the entries of `timeline` that follow `log`, with their detached bodies, and
    /// appends them durably.
    fn append(&self, timeline: &dyn ArchivedTimeline, log: &mut Log) -> io::Result<()> {
        let bodies = Bodies::open(&self.directory.join("bodies"))?;
        let temp_dir = self.directory.join("raft").join(DOWNLOAD_DIR);
        durable::create_folder(&temp_dir)?;
        let read = timeline.read(log.last().index, &temp_dir, &mut |entries, body| {
            if entries.first().is_some_and(|first| first.id.term < log.last().term) {
                return Err(io::Error::other("its entries belong to another timeline"));
            }
            // The archive has no users and settings, so this node would differ from the others.
            let memberships = entries.iter().filter(|entry| entry.kind == EntryKind::Membership);
            let mut memberships = memberships.filter_map(|entry| Membership::decode(&entry.body));
            if memberships.any(|membership| membership.voters() > 1) {
                return Err(io::Error::other(format!(
                    "the cluster has had more voters since. If they still run, run `{}` and start \
                     this node with -join",
                    advice!("quorlited forget {}", self.directory.display())
                )));
            }
            if let Some(body) = body {
                let mut staging = bodies.stage()?;
                io::copy(&mut File::open(body)?, &mut staging)?;
                staging.finish()?;
            }
            // Sync first, because a write that does not fit on the disk loses all buffered records.
            log.sync().map_err(io::Error::other)?;
            for entry in entries {
                if entry.id.term > log.hard_state().term {
                    log.set_hard_state(&HardState { term: entry.id.term, vote: None });
                }
                log.append(entry);
            }
            log.sync().map_err(io::Error::other)
        });
        read.and(durable::remove_dir_tree(&temp_dir))
    }
}

/// Whether an archive has the same changes as the local log, which ends at `last`. Only the terms
/// that both lineages cover are compared.
fn continues(archived: &[TermRange], local: &[TermRange], last: EntryId) -> bool {
    let (Some(oldest), Some(newest)) = (archived.first(), archived.last()) else { return true };
    // The archive's newest term range may extend further than recorded.
    let open = TermRange { last: Index::MAX, ..*newest };
    let is_archived =
        |range: &TermRange| open.has(range) || archived.iter().any(|other| other.has(range));
    let is_local =
        |range: &TermRange| range.last == 0 || local.iter().any(|other| other.has(range));
    let ended = local.first().map_or(last.term, |first| first.term)..last.term;
    local.iter().filter(|range| (oldest.term..=newest.term).contains(&range.term)).all(is_archived)
        && archived.iter().filter(|range| ended.contains(&range.term)).all(is_local)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_history_continues_a_log() {
        for (archived, own, term, is_same) in [
            ("0:0:0,2:a:5", "0:0:0,2:a:30", 2, true),
            ("0:0:0,2:a:5", "", 2, true),
            ("0:0:0,2:a:5", "0:0:0,2:a:20,3:b:30", 3, true),
            ("0:0:0,2:a:40,3:b:42", "0:0:0,2:a:30", 2, true),
            ("0:0:0,2:a:5", "0:0:0,2:c:30", 2, false),
            ("0:0:0,2:a:20,3:b:22", "0:0:0,2:a:30", 2, false),
            ("0:0:0,2:a:30,3:b:32", "0:0:0,2:a:29", 3, false),
        ] {
            let [archived_ranges, own_ranges] =
                [archived, own].map(|text| Lineage::parse(text).term_ranges);
            let actual = continues(&archived_ranges, &own_ranges, EntryId { term, index: 30 });
            assert_eq!(actual, is_same, "{archived} after {own}");
        }
    }
}
