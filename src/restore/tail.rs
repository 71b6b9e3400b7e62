//! Reads the end of the archives (the Raft log at the backup targets) for a node that is starting
//! and may have lost the end of its own log.
//!
//! It implements the `ArchiveSource` trait, through which the node compares its log with the
//! archives and reads the entries that it is missing. All targets are queried concurrently under
//! one deadline, so that a target that hangs cannot block the start.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::location::TargetLocation;
use super::log_file::is_load;
use super::reader::{Archive, add_later_backups};
use super::store::{ArchiveDamage, ArchiveError};
use crate::db::lineage::Lineage;
use crate::node::{ArchiveSource, ArchivedTimeline, TakeEntries, body_of};
use crate::os;
use crate::raft::{EntryId, Index};
use crate::settings::ClusterState;
use crate::util::advice::{Advice, advice};
use crate::util::stop::Stop;
use crate::util::target_url;

/// The targets, each with the configuration file by which the client can refer to it.
type NamedArchives = Vec<(TargetLocation, PathBuf)>;

/// Wraps a function that returns a node's archive targets for a given cluster state.
pub(crate) struct ConfiguredArchives<'a>(
    pub(crate) Box<dyn Fn(&ClusterState) -> NamedArchives + 'a>,
);

/// A target that is being read on a separate thread, because any call to it may hang.
struct PendingTail {
    label: String,
    stop: Stop,
    answer: oneshot::Receiver<Result<ArchiveTail, ArchiveError>>,
}

struct ArchiveTail {
    archive: Archive,
    last: EntryId,
    config: PathBuf,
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
        let asked: Vec<_> = targets.map(|(it, file)| PendingTail::ask(it, file, cluster)).collect();
        asked.into_iter().map(|pending| pending?.wait(deadline)).collect()
    }
}

impl PendingTail {
    fn ask(location: TargetLocation, config: PathBuf, cluster: &str) -> io::Result<Self> {
        let (reply, answer) = oneshot::channel();
        let pending = Self { label: location.label.clone(), stop: Stop::default(), answer };
        let (prefix, stop) = (format!("{cluster}-"), pending.stop.clone());
        let work = move || drop(reply.send(ArchiveTail::open(&location, &prefix, config, &stop)));
        os::spawn("archive-end", work)?;
        Ok(pending)
    }

    fn wait(self, deadline: Instant) -> io::Result<Box<dyn ArchivedTimeline>> {
        let why = match self.answer.recv_deadline(deadline) {
            Ok(Ok(tail)) => return Ok(Box::new(tail)),
            Ok(Err(why)) => why.to_string(),
            Err(_) => "it does not answer in time".to_owned(),
        };
        self.stop.set();
        Err(io::Error::other(format!("target {}: {why}", self.label)))
    }
}

impl ArchiveTail {
    /// Opens the newest timeline whose name has this prefix.
    fn open(
        location: &TargetLocation,
        prefix: &str,
        config: PathBuf,
        stop: &Stop,
    ) -> Result<Self, ArchiveError> {
        let store = location.store(stop)?;
        let own = |names: Vec<String>| names.into_iter().rfind(|it| it.starts_with(prefix));
        let unlisted = || {
            let all = Archive::all(&store, None, stop).ok()?;
            own(all.into_iter().map(|archive| archive.index.timeline).collect())
        };
        let Some(name) = own(store.timelines()?).or_else(unlisted) else {
            let why = format!("{} is away, or has no archive of this node", store.describe());
            return Err(ArchiveError::Target(why));
        };
        let mut index = store.index_or_rebuilt(&name)?.map_err(ArchiveDamage::fatal)?;
        add_later_backups(&mut index, store.catalogue().unwrap_or_default().taken(), &store)?;
        let mut last = index.bases.last().map(|it| it.start.standing.applied).unwrap_or_default();
        let changed = index.lineage.term_ranges.last().map_or(0, |term_range| term_range.term);
        for position in (0..index.file_count()).rev() {
            if let Ok(file) = store.summary(&index, position)? {
                last = last.max(EntryId { term: file.term.unwrap_or(changed), index: file.last });
                break;
            }
        }
        Ok(Self { archive: Archive::new(&store, index, stop), last, config })
    }

    fn read_entries(
        &self,
        mut reached: Index,
        scratch: &Path,
        take: TakeEntries<'_>,
    ) -> Result<(), ArchiveError> {
        let mut cursor = self.archive.after(reached)?;
        while reached < self.last.index {
            let entries = cursor.next()?.unwrap_or_else(|| Err(cursor.why_missing()));
            let entries = entries.map_err(ArchiveDamage::fatal)?;
            for part in entries.split_inclusive(|it| body_of(it).is_some() || is_load(it)) {
                let last = &part[part.len() - 1];
                reached = last.id.index;
                if is_load(last) {
                    let why = format!("entry {reached} loads a database, which only a backup has");
                    return Err(ArchiveError::Damaged(why));
                }
                let body = match body_of(last) {
                    Some(_) => Some(
                        self.archive.fetch_body(last, scratch)?.map_err(ArchiveDamage::fatal)?,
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

    fn restore_command(&self, file: &str) -> Advice {
        let Archive { index, store, .. } = &self.archive;
        let lacks_key = index.is_encrypted && store.keys.identities.is_empty();
        let (config, timeline) = (target_url::reader_part(&self.config), &index.timeline);
        advice!("quorlite restore --at latest --from {} --timeline {}", config, timeline)
            .and(lacks_key.then(|| advice!("--identity KEY_FILE")))
            .and([advice!("-o {}", file)])
    }

    fn build(&self, entry: Index, scratch: &Path) -> io::Result<PathBuf> {
        self.archive.build(entry, scratch, &mut drop).map_err(io::Error::other)
    }

    fn read(&self, after: Index, scratch: &Path, take: TakeEntries<'_>) -> io::Result<()> {
        self.read_entries(after, scratch, take).map_err(|why| match why {
            ArchiveError::Locked(_) => io::Error::other(
                "it is encrypted, and needs the secret key as \"identity_file\" in \"encrypt\"",
            ),
            why => io::Error::other(why),
        })
    }
}
