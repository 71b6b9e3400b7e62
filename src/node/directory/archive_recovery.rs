//! Takes from the archives of a sole voter what it has lost: the end of its log, or its database.
//!
//! An archive holds only committed entries. So a log that it continues has lost acknowledged
//! writes, unless the data directory was put back on purpose. Each start begins a term, so the
//! archive then ends in a term that this log has never seen.
//!
//! The log is compared with the archives at each start that follows a crash or finds damage.
//!
//! | the start finds                               | and then               |
//! |-----------------------------------------------|------------------------|
//! | all that it knows to be lost in an archive    | takes it, and goes on  |
//! | lost entries that it cannot read, or a load   | stops                  |
//! | a loss that no archive within reach makes up  | stops                  |
//! | no sign of a loss, and no answer in time      | goes on with a warning |

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::command::Command;
use crate::db::lineage::{Lineage, TermRange};
use crate::db::mark::Standing;
use crate::memory;
use crate::os::fs::File;
use crate::raft::{EntryId, HardState, Index};
use crate::settings::ClusterState;
use crate::storage::bodies::Bodies;
use crate::storage::{Entry, Log, durable};
use crate::util::advice::Advice;
use crate::util::sort;

/// How long a start waits for the targets if its log shows no damage. After a power cut, the
/// network is often not back yet.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The same if the log is damaged. It allows for a disk that spins up, or for a slow uplink.
const WAIT_MAX_DAMAGED: Duration = Duration::from_mins(1);

/// Bytes of the log that are read at a time.
const READ_BYTES: usize = 4 << 20;

/// The folder for downloads, inside that of the log.
const SCRATCH: &str = "refill";

/// The cluster state after all entries of the log. The replay reports an unreadable entry.
pub(in crate::node) fn state_at_end(checkpoint: &Standing, log: &Log) -> ClusterState {
    let mut state = checkpoint.cluster_state();
    let mut next = checkpoint.applied.index + 1;
    while next <= log.last().index
        && let Ok(entries) = log.entries(next, memory::scaled(READ_BYTES))
        && let Some(last) = entries.last()
    {
        next = last.id.index + 1;
        let changes = entries.iter().filter_map(|it| Command::state_change(it.command()?));
        changes.for_each(|change| state.apply(change));
    }
    state
}

/// The archives of `-auto-backup`, and those of the cluster's targets.
pub(crate) trait ArchiveSource {
    /// Returns the newest timeline under this cluster name at each target, or why it cannot be
    /// read.
    fn timelines(
        &self,
        history: &str,
        state: &ClusterState,
        wait_max: Duration,
    ) -> Vec<io::Result<Box<dyn ArchivedTimeline>>>;
}

/// Takes consecutive entries. The last one may come with the file of its detached body.
pub(crate) type TakeEntries<'a> = &'a mut dyn FnMut(&[Entry], Option<&Path>) -> io::Result<()>;

/// One timeline at one target. Only `build` and `read` need a key.
pub(crate) trait ArchivedTimeline: Send {
    /// The last entry that its log or a backup has.
    fn last(&self) -> EntryId;

    /// It may lack the latest term range, and its last range may go further than it says.
    fn lineage(&self) -> &Lineage;

    /// The command that writes its newest state to `file`.
    fn restore_command(&self, file: &str) -> Advice;

    /// Builds the database as of `entry` in the folder `scratch`.
    fn build(&self, entry: Index, scratch: &Path) -> io::Result<PathBuf>;

    /// Gives `take` all entries that follow `after`, or fails. It works in the folder `scratch`.
    fn read(&self, after: Index, scratch: &Path, take: TakeEntries<'_>) -> io::Result<()>;
}

/// What the node's own files say about the end of its log.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LogTail {
    Intact,
    /// Entries are known to be lost.
    Damaged,
}

/// The result of the comparison with the archives.
#[derive(Default)]
pub(super) struct RefillOutcome {
    /// The timeline that goes furthest beyond the log as it was.
    pub(super) ahead: Option<Box<dyn ArchivedTimeline>>,
    /// Why timelines or their entries could not be read.
    pub(super) failures: Vec<io::Error>,
}

impl RefillOutcome {
    /// The last entry of the archives, if `log` still lacks it.
    pub(super) fn lacking(&self, log: &Log) -> Option<EntryId> {
        self.ahead.as_ref().map(|it| it.last()).filter(|last| last.index > log.last().index)
    }
}

/// A sole voter that is starting.
pub(super) struct ArchiveRecovery<'a> {
    pub(super) archives: &'a dyn ArchiveSource,
    pub(super) history: &'a str,
    pub(super) directory: &'a Path,
    pub(super) checkpoint: &'a Standing,
}

impl ArchiveRecovery<'_> {
    /// Builds the database of the checkpoint in the folder `scratch`, if an archive has it.
    pub(super) fn database(&self, scratch: &Path) -> Option<PathBuf> {
        let Standing { applied, changed, .. } = *self.checkpoint;
        let (state, own) = (self.checkpoint.cluster_state(), self.checkpoint.lineage());
        let build = |timeline: Box<dyn ArchivedTimeline>| {
            let (last, theirs) = (timeline.last(), &timeline.lineage().term_ranges);
            let reaches = last.index >= changed.index && last.term >= changed.term;
            if !reaches || !continues(theirs, &own.term_ranges, applied) {
                return Err(io::Error::other(format!("it lacks entry {}", changed.index)));
            }
            durable::remove_folder(scratch)?;
            durable::create_folder(scratch)?;
            timeline.build(applied.index.min(last.index), scratch)
        };
        let warn = |why: &io::Error| log::warn!("an archive cannot supply the database: {why}");
        let timelines = self.archives.timelines(self.history, &state, WAIT_MAX_DAMAGED);
        timelines.into_iter().find_map(|found| found.and_then(build).inspect_err(warn).ok())
    }

    /// Durably appends what the archives have beyond `log`, as far as it can be read.
    pub(super) fn refill(&self, log: &mut Log, end: LogTail) -> io::Result<RefillOutcome> {
        let wait_max = if end == LogTail::Damaged { WAIT_MAX_DAMAGED } else { WAIT_MAX };
        let (mut refill, mut ahead, last) = (RefillOutcome::default(), Vec::new(), log.last());
        for found in
            self.archives.timelines(self.history, &state_at_end(self.checkpoint, log), wait_max)
        {
            match found {
                Ok(timeline) if self.is_ahead(&*timeline, log, end)? => ahead.push(timeline),
                Ok(_) => {}
                Err(why) => refill.failures.push(why),
            }
        }
        sort::by_key(&mut ahead, |timeline| timeline.last().index);
        for timeline in ahead.iter().rev() {
            if self.is_ahead(&**timeline, log, end)? {
                refill.failures.extend(self.append(&**timeline, log).err());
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
                     one since. Users and settings are not affected",
                    last.index
                );
            }
        }
        refill.ahead = ahead.pop();
        Ok(refill)
    }

    /// Whether `timeline` has entries that `log` has lost.
    fn is_ahead(
        &self,
        timeline: &dyn ArchivedTimeline,
        log: &Log,
        end: LogTail,
    ) -> io::Result<bool> {
        let (archived, last) = (timeline.last(), log.last());
        let is_put_back = end == LogTail::Intact && archived.term > log.hard_state().term;
        if archived.index <= last.index || archived.term < last.term || is_put_back {
            return Ok(false);
        }
        Ok(continues(&timeline.lineage().term_ranges, &self.lineage_at_end(log)?.term_ranges, last))
    }

    fn lineage_at_end(&self, log: &Log) -> io::Result<Lineage> {
        let (mut lineage, mut changed) = (self.checkpoint.lineage(), self.checkpoint.changed);
        let mut next = self.checkpoint.applied.index + 1;
        while next <= log.last().index {
            for entry in log.entries(next, memory::scaled(READ_BYTES)).map_err(io::Error::other)? {
                if entry.command().is_some_and(super::writes::may_write) {
                    let outline = Command::outline(&entry.body).map_err(io::Error::other)?;
                    lineage.change(changed, entry.id, outline.stamp.seed);
                    changed = entry.id;
                }
                next = entry.id.index + 1;
            }
        }
        Ok(lineage.up_to(changed))
    }

    fn append(&self, timeline: &dyn ArchivedTimeline, log: &mut Log) -> io::Result<()> {
        let bodies = Bodies::open(&self.directory.join("bodies"))?;
        let scratch = self.directory.join("raft").join(SCRATCH);
        durable::create_folder(&scratch)?;
        let read = timeline.read(log.last().index, &scratch, &mut |entries, body| {
            if entries.first().is_some_and(|first| first.id.term < log.last().term) {
                return Err(io::Error::other("its entries belong to another timeline"));
            }
            if let Some(body) = body {
                let mut staging = bodies.stage()?;
                io::copy(&mut File::open(body)?, &mut staging)?;
                staging.finish()?;
            }
            // A write that does not fit takes all buffered records with it.
            log.sync().map_err(io::Error::other)?;
            for entry in entries {
                if entry.id.term > log.hard_state().term {
                    log.set_hard_state(&HardState { term: entry.id.term, vote: None });
                }
                log.append(entry);
            }
            log.sync().map_err(io::Error::other)
        });
        read.and(durable::remove_folder(&scratch))
    }
}

/// Whether an archive has the same changes as a log that ends at `last`, as far as both lineages
/// go.
fn continues(archived: &[TermRange], own: &[TermRange], last: EntryId) -> bool {
    let (Some(oldest), Some(newest)) = (archived.first(), archived.last()) else { return true };
    let open = TermRange { last: Index::MAX, ..*newest };
    let is_archived = |own: &TermRange| open.has(own) || archived.iter().any(|it| it.has(own));
    let is_own = |archived: &TermRange| archived.last == 0 || own.iter().any(|it| it.has(archived));
    let ended = own.first().map_or(last.term, |first| first.term)..last.term;
    own.iter().filter(|it| (oldest.term..=newest.term).contains(&it.term)).all(is_archived)
        && archived.iter().filter(|it| ended.contains(&it.term)).all(is_own)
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
            let [theirs, ours] = [archived, own].map(|text| Lineage::parse(text).term_ranges);
            let found = continues(&theirs, &ours, EntryId { term, index: 30 });
            assert_eq!(found, is_same, "{archived} after {own}");
        }
    }
}
