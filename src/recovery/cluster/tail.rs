//! Reads the end of the archives (the Raft log at the backup targets) for a node that is starting
//! and may have lost the end of its own log.
//!
//! It implements the `ArchiveSource` trait, through which the node compares its log with the
//! archives and reads the entries that it is missing. All targets are queried concurrently under
//! one deadline, so that a target that hangs cannot block the start.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::common::disk::durable;
use crate::common::os::{self, fs};
use crate::common::settings::ClusterState;
use crate::common::util::advice::{Advice, advice};
use crate::common::util::stop::Stop;
use crate::common::util::target_url;
use crate::engine::entries::{body_of, may_write};
use crate::engine::files::lineage::Lineage;
use crate::node::{ArchiveSource, ArchivedTimeline, EntrySink};
use crate::recovery::restore::TargetLocation;
use crate::recovery::restore::building::rebuild;
use crate::recovery::restore::format::log_file::is_load;
use crate::recovery::restore::reading::reader::{Archive, add_later_backups};
use crate::recovery::restore::reading::store::{ArchiveDamage, ArchiveError};
use crate::replication::raft::{EntryId, Index};
use crate::replication::storage::Entry;

/// The targets, each with the configuration file by which the client can refer to it, and the
/// path of its rollback marker (see `backup::checks::rollback`).
type NamedArchives = Vec<(TargetLocation, PathBuf, PathBuf)>;

/// Wraps a function that returns a node's archive targets for a given cluster state.
pub(crate) struct ConfiguredArchives<'a>(
    pub(crate) Box<dyn Fn(&ClusterState) -> NamedArchives + 'a>,
);

/// A target that is being read on a separate thread, because any call to it may hang.
struct PendingTail {
    label: String,
    stop: Stop,
    result: oneshot::Receiver<Result<ArchiveTail, ArchiveError>>,
}

struct ArchiveTail {
    archive: Archive,
    /// The last entry that the archive has, in its log or in a backup.
    last: EntryId,
    /// The target's configuration file, for the suggested restore command.
    config: PathBuf,
    marker: PathBuf,
}

impl ArchiveSource for ConfiguredArchives<'_> {
    fn timelines(
        &self,
        cluster: &str,
        state: &ClusterState,
        wait_max: Duration,
    ) -> Vec<io::Result<Box<dyn ArchivedTimeline>>> {
        let targets = (self.0)(state).into_iter();
        let deadline = Instant::now() + wait_max;
        let pending: Vec<_> = targets
            .map(|(location, file, marker)| PendingTail::ask(location, (file, marker), cluster))
            .collect();
        pending.into_iter().map(|pending| pending?.wait(deadline)).collect()
    }
}

impl PendingTail {
    /// Starts a thread that opens the newest archive of `cluster` at the target.
    fn ask(location: TargetLocation, files: (PathBuf, PathBuf), cluster: &str) -> io::Result<Self> {
        let (reply, result) = oneshot::channel();
        let pending = Self { label: location.label.clone(), stop: Stop::default(), result };
        let (prefix, stop) = (format!("{cluster}-"), pending.stop.clone());
        let work = move || drop(reply.send(ArchiveTail::open(&location, &prefix, files, &stop)));
        os::spawn("archive-end", work)?;
        Ok(pending)
    }

    fn wait(self, deadline: Instant) -> io::Result<Box<dyn ArchivedTimeline>> {
        let reason = match self.result.recv_deadline(deadline) {
            Ok(Ok(tail)) => return Ok(Box::new(tail)),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "it does not answer in time".to_owned(),
        };
        self.stop.set();
        Err(io::Error::other(format!("target {}: {reason}", self.label)))
    }
}

impl ArchiveTail {
    /// Opens the newest timeline whose name has this prefix.
    fn open(
        location: &TargetLocation,
        prefix: &str,
        (config, marker): (PathBuf, PathBuf),
        stop: &Stop,
    ) -> Result<Self, ArchiveError> {
        let store = location.store(stop)?;
        let last_matching =
            |names: Vec<String>| names.into_iter().rfind(|name| name.starts_with(prefix));
        let unlisted = || {
            let all = Archive::all(&store, None, stop).ok()?;
            last_matching(all.into_iter().map(|archive| archive.index.timeline).collect())
        };
        let Some(name) = last_matching(store.timelines()?).or_else(unlisted) else {
            let reason =
                format!("{} is unavailable, or has no archive of this node", store.describe());
            return Err(ArchiveError::Target(reason));
        };
        let mut index = store.index_or_rebuilt(&name)?.map_err(ArchiveDamage::fatal)?;
        add_later_backups(&mut index, store.catalogue().unwrap_or_default().taken(), &store)?;
        let mut last = index.bases.last().map_or_default(|base| base.start.applied_state.applied);
        let changed = index.lineage.term_ranges.last().map_or(0, |term_range| term_range.term);
        for position in (0..index.file_count()).rev() {
            if let Ok(file) = store.summary(&index, position)? {
                last = last.max(EntryId { term: file.term.unwrap_or(changed), index: file.last });
                break;
            }
        }
        Ok(Self { archive: Archive::new(&store, index, stop), last, config, marker })
    }

    fn read_entries(
        &self,
        mut reached: Index,
        temp_dir: &Path,
        take: EntrySink<'_>,
    ) -> Result<(), ArchiveError> {
        let mut cursor = self.archive.after(reached)?;
        while reached < self.last.index {
            let entries = cursor.next()?.unwrap_or_else(|| Err(cursor.missing_reason()));
            let entries = entries.map_err(ArchiveDamage::fatal)?;
            for part in entries.split_inclusive(|entry| body_of(entry).is_some() || is_load(entry))
            {
                let last = &part[part.len() - 1];
                reached = last.id.index;
                if is_load(last) {
                    let reason =
                        format!("entry {reached} loads a database, which only a backup has");
                    return Err(ArchiveError::Damaged(reason));
                }
                let body = match body_of(last) {
                    Some(_) => Some(
                        rebuild::fetch_body(&self.archive, last, temp_dir)?
                            .map_err(ArchiveDamage::fatal)?,
                    ),
                    None => None,
                };
                take(part, body.as_deref())?;
            }
        }
        Ok(())
    }
}

impl ArchivedTimeline for ArchiveTail {
    fn last(&self) -> EntryId {
        self.last
    }

    fn lineage(&self) -> &Lineage {
        &self.archive.index.lineage
    }

    fn may_have_write_after(&self, after: Index, temp_dir: &Path) -> bool {
        let Archive { index, store, .. } = &self.archive;
        if index.lineage.term_ranges.last().is_some_and(|range| range.last > after) {
            return true;
        }
        let mut has_write = false;
        let read = self.read_entries(after, temp_dir, &mut |entries, _| {
            has_write = entries.iter().filter_map(Entry::command).any(may_write);
            if has_write { Err(io::Error::other("one write is enough")) } else { Ok(()) }
        });
        if has_write || read.is_ok() {
            return has_write;
        }
        // Without the key, the summaries still show which files contain a request.
        let files = (0..index.file_count()).rev();
        let files = files.map(|position| store.summary(index, position).ok()?.ok());
        files
            .take_while(|file| file.as_ref().is_none_or(|file| file.last > after))
            .any(|file| file.is_none_or(|file| file.time.is_some()))
    }

    fn has_rollback(&self) -> bool {
        fs::is_present(&self.marker)
    }

    fn record_rollback(&self) -> io::Result<()> {
        self.marker.parent().map_or(Ok(()), durable::create_folder)?;
        durable::replace(&self.marker, self.archive.index.timeline.as_bytes())
    }

    fn restore_command(&self, file: &str) -> Advice {
        let Archive { index, store, .. } = &self.archive;
        let lacks_key = index.is_encrypted && store.keys.identities.is_empty();
        let (config, timeline) = (target_url::reader_part(&self.config), &index.timeline);
        advice!("quorlite restore --at latest --from {} --timeline {}", config, timeline)
            .and(lacks_key.then(|| advice!("--identity KEY_FILE")))
            .and([advice!("-o {}", file)])
    }

    fn build(&self, entry: Index, temp_dir: &Path) -> io::Result<PathBuf> {
        self.archive.build(entry, temp_dir, &mut drop).map_err(io::Error::other)
    }

    fn read(&self, after: Index, temp_dir: &Path, take: EntrySink<'_>) -> io::Result<()> {
        self.read_entries(after, temp_dir, take).map_err(|error| match error {
            ArchiveError::Locked(_) => io::Error::other(
                "it is encrypted, and needs the secret key as \"identity_file\" in \"encrypt\"",
            ),
            error => io::Error::other(error),
        })
    }
}
