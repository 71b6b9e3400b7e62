//! Opens the archive on the leader, and tells a target that is away from one that has none yet.
//!
//! A bare mount point, or a command that hides its errors, looks like an empty target. So each
//! node remembers the cluster's timeline, and a leader that does not find it waits for it.
//! In a folder, what it remembers belongs to one disk.
//!
//! The leader does not wait if the target is certainly empty. An index is a file `*.index`.
//!
//! | target | is certainly empty if |
//! |---|---|
//! | a folder | the folder `NAME.log` exists, without an index |
//! | a bucket, or a command with `list` | its listing shows no index |
//! | a command without `list` | `NAME.log.timelines` holds one empty line |

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::json;
use sha2::{Digest as _, Sha256};

use super::status::{ArchiveSettings, SharedArchiveStatus};
use crate::backends::facts::{TargetFact, TargetFacts};
use crate::os;
use crate::restore::Archive;
use crate::restore::index::ArchiveIndex;
use crate::restore::log_file::FileDefect;
use crate::restore::store::{ArchiveDamage, ArchiveError, ArchiveStore, TIMELINES};
use crate::util::hex;
use crate::util::stop::Stop;

/// How long a leader waits. It covers the restart of a file server. A new disk or an emptied
/// bucket must get an archive even if nobody reads the alarm.
const AWAY_MAX: Duration = Duration::from_hours(1);

const NOT_READY: &str = "the leader has not opened it yet, or it has no backup yet. Try again soon";

pub(super) struct TimelineLookup {
    /// Identifies the target without showing its settings.
    pub(super) key: String,
    memory: TargetFacts,
    /// The same for the disk with this identity, if the folder has one.
    on_disk: Option<(String, TargetFacts)>,
    /// The data directory.
    folder: PathBuf,
    /// Commands see names without the archive's folder.
    is_flat: bool,
    missed_since: Option<Instant>,
}

impl TimelineLookup {
    /// `target` is the target's description, and `folder` the data directory.
    pub(super) fn new(settings: &ArchiveSettings, target: &str, folder: &Path) -> Self {
        let mut sub = settings.address.sub.clone();
        let address = json!([target, sub.take("command"), sub.take("endpoint")]);
        let key = hex::encode(&Sha256::digest(address.to_string()));
        let is_flat = settings.address.kind == "exec";
        Self {
            memory: TargetFacts::new(folder, key.clone()),
            on_disk: None,
            folder: folder.to_owned(),
            key,
            is_flat,
            missed_since: None,
        }
    }

    /// Says which disk the next calls are about.
    pub(super) fn use_disk(&mut self, disk: Option<&str>) {
        if self.on_disk.as_ref().map(|(id, _)| id.as_str()) != disk {
            self.on_disk = disk.map(|id| {
                (id.to_owned(), TargetFacts::new(&self.folder, format!("{} {id}", self.key)))
            });
        }
    }

    /// The timeline that the cluster had on this disk. A folder without identity may be any disk.
    pub(super) fn remembered(&self) -> Option<String> {
        let facts = self.on_disk.as_ref().map_or(&self.memory, |(_, facts)| facts);
        facts.get(TargetFact::Timeline).map(str::to_owned)
    }

    pub(super) fn remember(&mut self, timeline: &str) {
        if let Some((_, facts)) = &mut self.on_disk {
            facts.note(TargetFact::Timeline, timeline);
            self.memory.note(TargetFact::OwnDisk, "yes");
        }
        self.memory.note(TargetFact::Timeline, timeline);
        self.missed_since = None;
    }

    /// Returns the index of the newest timeline whose name has this prefix, or `None` if a new
    /// timeline may begin.
    pub(super) fn find(
        &mut self,
        store: &ArchiveStore,
        prefix: &str,
    ) -> Result<Option<ArchiveIndex>, ArchiveError> {
        let is_own = |name: &String| name.starts_with(prefix);
        // A list that exists but is not handed out must not count as an empty one.
        let has_list = || store.open(&store.path(TIMELINES)).map(|file| file.is_some());
        let had_list = has_list()?;
        let listed = store.timelines()?.into_iter().rfind(is_own);
        let remembered = self.remembered().filter(is_own);
        let Some(timeline) = listed.clone().or(remembered) else { return Ok(None) };
        let why = match store.index(&timeline)? {
            Ok(index) => return Ok(Some(index)),
            Err(newer @ ArchiveDamage::File(_, FileDefect::Newer)) => return Err(newer.fatal()),
            Err(why) => why,
        };
        // The list is read again, because the target may have gone since it was first read.
        let is_dropped =
            had_list && listed.is_none() && has_list()? && !store.timelines()?.contains(&timeline);
        if is_dropped
            || store.is_emptied()?
            || os::since(*self.missed_since.get_or_insert_with(os::now)) > AWAY_MAX
        {
            log::error!("{why}: the archive begins a new timeline");
            return Ok(None);
        }
        let list = store.path(TIMELINES).replace('/', if self.is_flat { "." } else { "/" });
        let way = if listed.is_some() {
            format!("remove the line {timeline} from {list}")
        } else {
            format!("create {list} with one empty line")
        };
        Err(ArchiveError::Target(format!(
            "{why}, so the target may be away. If the file is lost for good, a new timeline begins \
             after an hour, or at once if you {way}"
        )))
    }
}

impl SharedArchiveStatus {
    /// The name of the timeline that this node writes, once it has a backup.
    pub(crate) fn timeline(&self) -> Result<String, ArchiveError> {
        let (timeline, error) = self.with(|status| {
            let index = status.index.as_ref().filter(|index| !index.bases.is_empty());
            (index.map(|index| index.timeline.clone()), status.error.clone())
        });
        timeline.ok_or_else(|| unreadable(error.as_deref().unwrap_or(NOT_READY)))
    }

    /// Reads a timeline from the configured target. `stop` ends all work on the result.
    pub(crate) fn open(&self, timeline: &str, stop: &Stop) -> Result<Archive, ArchiveError> {
        let settings = self.with(|status| status.settings.clone());
        let settings = settings.ok_or_else(|| unreadable("this node has none"))?;
        let store =
            ArchiveStore::new(&settings.address, settings.keys, stop).map_err(unreadable)?;
        Ok(Archive::all(&store, Some(timeline), stop)?.remove(0))
    }
}

fn unreadable(why: impl std::fmt::Display) -> ArchiveError {
    ArchiveError::Target(format!("cannot read the archive: {why}"))
}
