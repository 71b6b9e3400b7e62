//! Follows the newest state at a target, for `quorlite mirror --from`.
//!
//! The restore planner chooses the timeline. It is asked again whenever anything changes that could
//! alter its choice: the catalogue, which records each new timeline's first backup and each claim,
//! or the log of another timeline. Otherwise a poll only lists the target, and reads the index and
//! the new log files if the listing shows any.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::building::purpose::RestorePurpose;
use super::building::rebuild::{Step, build_state, fetch_body};
use super::choosing::archive_set::{ArchiveSet, WarningSink};
use super::choosing::choices::TimelineOptions;
use super::choosing::moment::Moment;
use super::error::FetchError;
use super::format::index::{BaseBackup, is_run_of};
use super::reading::catalogue_file;
use super::reading::coverage::change_of;
use super::reading::downloads::Downloads;
use super::reading::location::TargetLocation;
use super::reading::reader::{Archive, LogCursor};
use super::reading::store::{ArchiveDamage, ArchiveError, ArchiveStore};
use crate::common::os::fs::File;
use crate::common::util::stop::Stop;
use crate::engine::files::lineage::Lineage;
use crate::engine::files::verdict::DataVersion;
use crate::engine::write::mirror::MirrorPosition;
use crate::engine::write::mirror_steps::MirrorSteps;

pub(crate) struct FollowedTarget {
    location: TargetLocation,
    options: TimelineOptions,
    store: ArchiveStore,
    /// The chosen timeline, and what the target showed just before it was read.
    chosen: Option<(FollowedLog, TargetMarks)>,
}

/// The timeline that a restore would choose, as of the last poll.
pub(crate) struct FollowedLog {
    archive: Archive,
    /// The newest state that has been read, which may be ahead of the mirror.
    version: DataVersion,
    /// The entry at which the log was last found to end, unless it may have grown since.
    end: Option<u64>,
}

/// The properties of a target that change when it receives something new.
#[derive(PartialEq, Eq)]
struct TargetMarks {
    /// `None` for a command, whose catalogue is on the nodes.
    catalogue_version: Option<String>,
    /// The list of timelines, if the catalogue has no version.
    timelines: Vec<String>,
    /// The last file of each run; `None` if the target cannot be listed.
    run_ends: Option<BTreeMap<String, u32>>,
}

/// Where following the log has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogOutcome {
    /// The mirror has the newest state at the target.
    Current,
    /// A backup is later than the log, which usually catches up at its next upload.
    BehindBackup,
    /// The log cannot lead the mirror further, so the state must be rebuilt from a backup.
    Broken,
}

impl FollowedTarget {
    pub(crate) fn new(
        location: TargetLocation,
        options: TimelineOptions,
    ) -> Result<Self, ArchiveError> {
        let location = location.caching(Downloads::default());
        Ok(Self { store: location.store(&Stop::default())?, location, options, chosen: None })
    }

    /// Looks at the target. Until [`FollowedLog::release_cache`], downloads are kept on the disk of
    /// `dir`, so that none is repeated.
    pub(crate) fn poll(
        &mut self,
        dir: &Path,
        warn: WarningSink<'_>,
    ) -> Result<&mut FollowedLog, ArchiveError> {
        // Read the marks first, so that a file that arrives meanwhile changes the next ones.
        let marks = TargetMarks::read(&self.store)?;
        let log = match self.chosen.take() {
            Some((mut log, old)) if marks.keeps_choice(&old, log.archive.timeline()) => {
                if marks != old || marks.run_ends.is_none() || log.end.is_none() {
                    log.reload(&Downloads::new(dir))?;
                }
                log
            }
            Some(_) | None => {
                let locations = [self.location.clone().caching(Downloads::new(dir))];
                let all =
                    ArchiveSet::open(&locations, self.options.clone(), &Stop::default(), warn)?;
                let archive = all.pick(Moment::Latest, warn).map_err(|error| match error {
                    // A recovered source stores its first backup before any list has it.
                    FetchError::BackupIsLater(text) => ArchiveError::Target(text),
                    error => error.into(),
                })?;
                let archive = archive.with_purpose(RestorePurpose::File);
                FollowedLog { version: archive.end(0).data_version, archive, end: None }
            }
        };
        Ok(&mut self.chosen.insert((log, marks)).0)
    }
}

impl TargetMarks {
    fn read(store: &ArchiveStore) -> Result<Self, ArchiveError> {
        let catalogue_version = catalogue_file::version(store.backend())?;
        let timelines = if catalogue_version.is_none() { store.timelines()? } else { Vec::new() };
        Ok(Self { catalogue_version, timelines, run_ends: store.run_ends()? })
    }

    /// Whether the planner would still choose `timeline`, as it did when the target showed `old`.
    fn keeps_choice(&self, old: &Self, timeline: &str) -> bool {
        let [new_ends, old_ends] = [self, old].map(|marks| {
            marks.run_ends.iter().flatten().filter(|(run, _)| !is_run_of(run, timeline))
        });
        // Without a catalogue, nothing shows when a later timeline gets its first backup.
        self.timelines.last().is_none_or(|last| last == timeline)
            && self.catalogue_version == old.catalogue_version
            && new_ends.eq(old_ends)
    }
}

impl FollowedLog {
    pub(crate) fn timeline(&self) -> &str {
        self.archive.timeline()
    }

    /// The lineage of a state that includes all that this log has given to the mirror.
    pub(crate) fn lineage(&self) -> Lineage {
        self.version.lineage.clone().for_header()
    }

    fn reload(&mut self, cache: &Downloads) -> Result<(), ArchiveError> {
        let Archive { store, index, .. } = &mut self.archive;
        store.downloads = cache.clone();
        let mut new = store.index_or_rebuilt(&index.timeline)?.map_err(ArchiveDamage::fatal)?;
        // The planner has added the backups that only the catalogue lists so far.
        let last = new.bases.last().map_or(0, BaseBackup::entry);
        new.bases.extend(index.bases.iter().filter(|base| base.entry() > last).cloned());
        (*index, self.end) = (new, None);
        Ok(())
    }

    /// Frees the disk space of the cached downloads.
    pub(crate) fn release_cache(&mut self) {
        self.archive.store.downloads = Downloads::default();
    }

    /// Whether the database was replaced after the newest backup, so that no state can be built
    /// until the next one arrives.
    pub(crate) fn awaits_backup(&self) -> bool {
        self.archive.load_since(self.archive.last_backup_entry() + 1).is_some()
    }

    /// Builds the newest state in the empty directory `temp_dir`.
    pub(crate) fn build(
        &mut self,
        temp_dir: &Path,
        warn: WarningSink<'_>,
    ) -> Result<(PathBuf, MirrorPosition), ArchiveError> {
        let (end, _) = self.archive.search(Moment::Latest)?;
        let on_step = &mut |step| {
            if let Step::Skipped(reason) = step {
                warn(format!("{reason}; an older one is tried"));
            }
        };
        let built = build_state(&self.archive, end.entry, temp_dir, on_step)?;
        (self.version, self.end) = (self.archive.end(0).data_version, Some(end.entry));
        let cluster = MirrorPosition::checksum_of(self.archive.cluster().unwrap_or_default());
        Ok((built.path, MirrorPosition { cluster, index: end.entry, chain: built.chain }))
    }

    /// Passes the entries after `from`, a position on this timeline, to `apply`, with a lineage
    /// that includes them. Large entries are downloaded into `temp_dir`.
    pub(crate) fn follow<E: From<ArchiveError>>(
        &mut self,
        from: MirrorPosition,
        temp_dir: &dyn Fn() -> Result<PathBuf, ArchiveError>,
        apply: &mut dyn FnMut(MirrorSteps, Lineage) -> Result<(), E>,
    ) -> Result<LogOutcome, E> {
        let (archive, mut reached) = (&self.archive, from);
        let mut cursor = match self.end {
            Some(end) if end == from.index => None,
            _ if from.index < archive.index.expired => return Ok(LogOutcome::Broken),
            _ => Some(archive.after_recent(from.index)?),
        };
        while let Some(entries) = cursor.as_mut().map_or(Ok(None), LogCursor::next)? {
            let entries = match entries {
                Ok(entries) => entries,
                Err(_) if archive.last_backup_entry() > reached.index => {
                    return Ok(LogOutcome::Broken);
                }
                Err(damage) => return Err(damage.fatal().into()),
            };
            for (id, seed) in entries.iter().filter_map(change_of) {
                let DataVersion { cluster, changed, lineage, .. } = &mut self.version;
                if id.index > changed.index {
                    lineage.change(*changed, id, seed);
                    self.version = DataVersion::at(cluster, id, lineage);
                }
            }
            // A call takes at most one entry with a detached body.
            while let Some(start) = entries.iter().position(|entry| entry.id.index > reached.index)
            {
                let mut failure = None;
                let steps =
                    MirrorSteps::from_entries(&entries[start..], &mut reached, 0, |entry, _| {
                        let path = temp_dir().and_then(|dir| fetch_body(archive, entry, &dir));
                        let file =
                            path.and_then(|found| Ok(found.ok().map(File::open).transpose()?));
                        file.map_err(|error| failure = Some(error)).ok()?
                    });
                match (steps, failure) {
                    (Some(steps), _) => apply(steps, self.version.lineage.clone().for_header())?,
                    (None, Some(error)) => return Err(error.into()),
                    (None, None) => return Ok(LogOutcome::Broken),
                }
            }
        }
        self.end = Some(reached.index);
        let newest = archive.index.bases.last().filter(|base| base.entry() > reached.index);
        let differs =
            newest.is_some_and(|base| base.start.applied_state.chain != Some(reached.chain));
        Ok(if differs { LogOutcome::BehindBackup } else { LogOutcome::Current })
    }
}
