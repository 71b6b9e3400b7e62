//! Finds the cluster's timeline (its sequence of archived entries) at a target when a leader opens
//! the archive, and distinguishes an unavailable target from a new one.
//!
//! An unmounted disk, or a command backend that hides its errors, looks like an empty target. Each
//! node therefore remembers the name of the cluster's timeline, and a leader that does not find
//! that timeline waits for up to an hour before it begins a new one. For a directory, the name is
//! remembered separately for each disk.
//!
//! The leader does not wait if the target is certainly empty. An index is a file `*.index`.
//!
//! | target | is certainly empty if |
//! |---|---|
//! | a directory | the directory `NAME.log` exists, without an index |
//! | a bucket, or a command with `list` | its listing shows no index |
//! | a command without `list` | `NAME.log.timelines` holds one empty line |
//!
//! Otherwise the user can end the wait with an [`Acceptance`].

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::status::{ArchiveParts, TargetArchive};
use crate::common::os;
use crate::common::util::advice::advice;
use crate::recovery::backends::facts::{TargetFact, TargetFacts};
use crate::recovery::backends::{BackendKind, BackupDisk, record_leaders_disk};
use crate::recovery::core::state::archive::{Acceptance, ArchiveEvent};
use crate::recovery::restore::format::index::ArchiveIndex;
use crate::recovery::restore::format::log_file::FileDefect;
use crate::recovery::restore::reading::store::{ArchiveDamage, ArchiveError, ArchiveStore};

/// How long a leader waits for a missing timeline. This covers the restart of a file server. The
/// wait is bounded because a new disk or an emptied bucket must get an archive even if no operator
/// sees the alarm.
const UNAVAILABLE_MAX: Duration = Duration::from_hours(1);

pub(super) struct TimelineLookup {
    /// A hash that identifies the target without revealing its settings.
    pub(super) key: String,
    /// What this node has persisted about the target.
    facts: TargetFacts,
    /// The id of the directory's disk, if it has one, and what this node has persisted about that
    /// disk.
    on_disk: Option<(String, TargetFacts)>,
    data_dir: PathBuf,
    /// The target's directory, if it is one.
    dir: Option<PathBuf>,
    /// The target's label, used in suggested commands.
    label: String,
    acceptance: Option<Acceptance>,
    status: TargetArchive,
    /// The directory is on the same disk as the data, although the cluster had a separate disk
    /// mounted there before.
    is_disk_missing: bool,
    /// Whether the last lookup found a timeline of this cluster in the target's list.
    has_own_list: bool,
    /// The timeline that the user has just declared to be elsewhere.
    abandoned: Option<String>,
    /// When the expected timeline was first found missing. The wait is measured from then.
    missed_since: Option<Instant>,
}

impl TimelineLookup {
    pub(super) fn new(archive: &Arc<ArchiveParts>, data_dir: &Path) -> Self {
        let (settings, key) = (&archive.settings, archive.key.clone());
        Self {
            facts: TargetFacts::new(data_dir, key.clone()),
            on_disk: None,
            data_dir: data_dir.to_owned(),
            dir: settings.address.directory(),
            key,
            label: archive.label.clone(),
            acceptance: None,
            status: TargetArchive(Some(Arc::clone(archive))),
            is_disk_missing: false,
            has_own_list: false,
            abandoned: None,
            missed_since: None,
        }
    }

    /// Selects the disk to which the following calls refer.
    pub(super) fn use_disk(&mut self, disk: Option<&str>) {
        if self.on_disk.as_ref().map(|(id, _)| id.as_str()) != disk {
            self.on_disk = disk.map(|id| {
                (id.to_owned(), TargetFacts::new(&self.data_dir, format!("{} {id}", self.key)))
            });
        }
    }

    /// Prepares an attempt of the leader to open the archive.
    pub(super) fn prepare(&mut self, disk: Option<&BackupDisk>) {
        self.use_disk(disk.and_then(|disk| disk.id.as_deref()));
        self.acceptance = self.status.read(|log| log.acceptance);
        self.is_disk_missing = disk.is_some_and(|disk| disk.has_data && disk.id.is_none())
            && self.facts.get(TargetFact::OwnDisk).is_some();
    }

    /// Whether `former`, the timeline that this node wrote before, is in another directory and is
    /// therefore not lost. Once the user has accepted a swap, directories without a disk id are
    /// distinguished by their lists of timelines.
    pub(super) fn is_elsewhere(&mut self, store: &ArchiveStore, former: &str) -> bool {
        let lacks_former = |listed: Vec<String>| listed.iter().all(|name| name != former);
        self.abandoned.take().is_some_and(|given_up| given_up == former)
            || self.facts.get(TargetFact::Swapped).is_some()
                && self.has_own_list
                && store.timelines().is_ok_and(lacks_former)
    }

    /// The timeline that the cluster had on the selected disk. A directory without a disk id may be
    /// any disk, so the target's last timeline is returned for it.
    pub(super) fn remembered(&self) -> Option<String> {
        let facts = self.on_disk.as_ref().map_or(&self.facts, |(_, facts)| facts);
        facts.get(TargetFact::Timeline).map(str::to_owned)
    }

    /// Persists `timeline` as the cluster's timeline at this target and on the selected disk.
    pub(super) fn remember(&mut self, timeline: &str) {
        if let Some((_, facts)) = &mut self.on_disk {
            facts.record(TargetFact::Timeline, timeline);
            self.facts.record(TargetFact::OwnDisk, "yes");
            self.dir.iter().for_each(|dir| record_leaders_disk(dir, &self.data_dir));
        }
        self.facts.record(TargetFact::Timeline, timeline);
        self.missed_since = None;
    }

    /// Returns the index of the newest timeline whose name has this prefix, or `None` if a new
    /// timeline may begin. Fails while the leader must wait for the target.
    pub(super) fn find(
        &mut self,
        store: &ArchiveStore,
        prefix: &str,
    ) -> Result<Option<ArchiveIndex>, ArchiveError> {
        let is_own = |name: &String| name.starts_with(prefix);
        // Open the list first, so that a list that exists but cannot be read does not count as
        // empty.
        let had_list = store.has_timeline_list()?;
        let listed = store.timelines()?.into_iter().rfind(is_own);
        self.has_own_list = listed.is_some();
        let remembered = self.remembered().filter(is_own);
        let Some(timeline) = listed.clone().or(remembered) else { return Ok(None) };
        let damage = match store.index(&timeline)? {
            Ok(index) => return Ok(Some(index)),
            Err(newer @ ArchiveDamage::File(_, FileDefect::Newer)) => return Err(newer.fatal()),
            Err(damage) => damage,
        };
        let is_accepted = self.acceptance == Some(Acceptance::Stated)
            || self.acceptance == Some(Acceptance::Implied) && listed.is_none();
        if is_accepted && !self.is_disk_missing {
            log::info!("{damage}, and the target was accepted: the archive begins a new timeline");
            if listed.is_none() && store.backend().kind() != BackendKind::Bucket {
                self.facts.record(TargetFact::Swapped, "yes");
            }
            self.abandoned = Some(timeline);
            self.status.report(ArchiveEvent::StartedOver);
            return Ok(None);
        }
        // Read the list again, because the target may have become unavailable since the first read.
        let is_dropped = had_list
            && listed.is_none()
            && store.has_timeline_list()?
            && !store.timelines()?.contains(&timeline);
        if is_dropped
            || store.is_emptied()?
            || os::since(*self.missed_since.get_or_insert_with(os::now)) > UNAVAILABLE_MAX
        {
            log::error!("{damage}: the archive begins a new timeline");
            return Ok(None);
        }
        let remedy = if self.is_disk_missing {
            "This directory has been on a separate disk: mount it".to_owned()
        } else {
            let command = advice!("quorlite backups accept {}", self.label);
            format!("If the target is new, emptied or swapped, start now with `{command}`")
        };
        Err(ArchiveError::Target(format!(
            "{damage}, so the target may be unavailable, and a new timeline begins only after an \
             hour. {remedy}"
        )))
    }
}
