//! What is known about the full backups at a target.
//!
//! Ages of backups that this process took or confirmed use the monotonic clock. Ages read from the
//! catalogue (the target's list of backups) use the wall clock.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::recovery::core::timetable::ClockTimes;
use crate::recovery::restore::PinName;
use crate::recovery::restore::format::catalogue::{BackupRecord, Catalogue, UNFOLDED};
use crate::recovery::restore::format::index::BaseBackup;

/// How many of the newest backups the overview lists. An open console fetches them every few
/// seconds.
const LISTED_MAX: usize = UNFOLDED;

/// The name and time of a backup. The name alone is not enough, because a newer backup may reuse it.
pub(crate) type BackupKey = (String, i64);

#[derive(Clone, Default)]
pub(crate) struct StoredBackups {
    /// Whether the user has configured a cold storage class, so that a new backup would be cold too.
    stores_cold: bool,
    pub(crate) newest: Option<Arc<BackupRecord>>,
    pub(crate) newest_age: Age,
    /// Time since the database last matched the newest verified backup.
    pub(crate) verified_age: Age,
    /// How long this process's last backup took, and its stored size.
    pub(crate) last_upload: (Duration, u64),
    /// A warning if the database has shrunk by more than half since the previous backup.
    pub(crate) shrunk: Option<String>,
    pub(crate) summary: Arc<CatalogueSummary>,
    /// The backups that their last lookup found missing or changed.
    missed: Arc<BTreeSet<BackupKey>>,
    /// The backup that was the newest when a lookup found it in cold storage.
    cold: Option<BackupKey>,
    /// The pins that the catalogue lists.
    pub(crate) pins: Arc<BTreeSet<PinName>>,
    /// The pins that were deleted on purpose, until the catalogue has forgotten them. A job that is
    /// already running must see them too, or it would report them as lost.
    pub(crate) unpinned: BTreeSet<PinName>,
}

/// What the status and the archive need from a catalogue.
#[derive(Default)]
pub(crate) struct CatalogueSummary {
    /// Set only for a command target, whose catalogue is kept by the nodes.
    pub(crate) catalogue: Option<Catalogue>,
    /// The highest sequence number that the catalogue has assigned.
    pub(crate) sequence: u64,
    /// Number of this cluster's backups.
    pub(crate) kept: usize,
    /// Number of backups that are not encrypted.
    pub(crate) unencrypted: usize,
    /// The backups for the overview, newest first.
    pub(crate) listed: Box<[BackupBrief]>,
    /// Number of this cluster's backups from before a takeover.
    pub(crate) earlier: usize,
    /// Number of other clusters' backups at the same target.
    pub(crate) others: usize,
    /// How many of the `others` are on a timeline from which this cluster has diverged.
    pub(crate) diverged: usize,
    /// The backups from which the log can be replayed, each with the name of its timeline. `None`
    /// until the catalogue is read.
    pub(crate) bases: Option<Vec<(Arc<String>, BaseBackup)>>,
    /// Whether the newest backup was taken while the archive was off, so that no log continues it.
    pub(crate) is_newest_without_log: bool,
    /// The size of the database in the newest backup.
    pub(crate) newest_bytes: u64,
}

/// What the overview shows of a [`BackupRecord`], which is ten times as large.
pub(crate) struct BackupBrief {
    pub(crate) key: BackupKey,
    pub(crate) index: u64,
    pub(crate) stored_bytes: u64,
    pub(crate) is_verified: bool,
    pub(crate) is_encrypted: bool,
    pub(crate) is_broken: bool,
    pub(crate) is_before_takeover: bool,
}

pub(crate) enum StoredEvent {
    /// `newest` and `newest_verified` are the catalogue's.
    CatalogueRead {
        newest: Option<Box<BackupRecord>>,
        newest_verified: Option<i64>,
    },
    /// `gone` are the missed backups that the catalogue no longer lists.
    Summarised {
        summary: Box<CatalogueSummary>,
        pins: BTreeSet<PinName>,
        gone: Vec<BackupKey>,
    },
    /// A backup has been stored, this long after its snapshot was pinned.
    Added(Box<BackupRecord>, Duration),
    /// The database has not changed since the newest backup, which is verified.
    Confirmed,
    SizeCompared {
        warning: Option<String>,
    },
    LookedUp {
        backup: BackupKey,
        is_stored: bool,
    },
    StorageClassRead {
        backup: BackupKey,
        is_cold: bool,
    },
    PinDeleted(PinName),
    /// The catalogue now lists `pins`, and has forgotten those that were `deleted`.
    PinsRecorded {
        pins: BTreeSet<PinName>,
        deleted: BTreeSet<PinName>,
    },
}

/// How old a backup is.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Age {
    /// There is no backup.
    #[default]
    Unknown,
    /// The backup had the age `then` at this monotonic time.
    Measured { at: Duration, then: Duration },
    /// The wall-clock time of the backup, in milliseconds since 1970.
    Dated(i64),
}

pub(crate) fn key(backup: &BackupRecord) -> BackupKey {
    (backup.name.clone(), backup.taken_at)
}

impl Age {
    /// Returns `None` also for a backup dated in the future, because a clock was wrong.
    pub(crate) fn at(self, now: ClockTimes) -> Option<Duration> {
        match self {
            Self::Unknown => None,
            Self::Measured { at, then } => Some(then + now.monotonic.saturating_sub(at)),
            Self::Dated(taken_at) => {
                u64::try_from(now.wall.saturating_sub(taken_at)).ok().map(Duration::from_millis)
            }
        }
    }
}

impl StoredEvent {
    pub(crate) fn catalogue_read(catalogue: &Catalogue) -> Self {
        Self::CatalogueRead {
            newest: catalogue.newest().cloned().map(Box::new),
            newest_verified: catalogue.newest_verified().map(|backup| backup.taken_at),
        }
    }
}

impl StoredBackups {
    pub(crate) fn new(stores_cold: bool) -> Self {
        Self { stores_cold, ..Self::default() }
    }

    pub(super) fn apply(&mut self, event: StoredEvent, now: Duration) {
        match event {
            StoredEvent::CatalogueRead { newest, newest_verified } => {
                let identity = |backup: &BackupRecord| (backup.sequence, backup.taken_at);
                if self.newest.as_deref().map(identity) != newest.as_deref().map(identity) {
                    self.newest_age =
                        newest.as_ref().map_or_default(|new| Age::Dated(new.taken_at));
                    self.verified_age = newest_verified.map_or_default(Age::Dated);
                }
                self.newest = newest.map(Arc::from);
            }
            StoredEvent::Summarised { summary, pins, gone } => {
                (self.summary, self.pins) = (summary.into(), pins.into());
                for backup in &gone {
                    Arc::make_mut(&mut self.missed).remove(backup);
                }
            }
            StoredEvent::Added(backup, spent) => {
                self.newest_age = Age::Measured { at: now, then: spent };
                if backup.is_verified {
                    self.verified_age = self.newest_age;
                }
                self.last_upload = (spent, backup.file.stored_bytes);
                self.newest = Some(backup.into());
            }
            StoredEvent::Confirmed => {
                self.verified_age = Age::Measured { at: now, then: Duration::ZERO };
            }
            StoredEvent::SizeCompared { warning } => self.shrunk = warning,
            StoredEvent::LookedUp { backup, is_stored } => {
                let missed = Arc::make_mut(&mut self.missed);
                if is_stored {
                    missed.remove(&backup)
                } else {
                    missed.insert(backup)
                };
            }
            StoredEvent::StorageClassRead { backup, is_cold } => {
                if self.is_newest(&backup) {
                    self.cold = is_cold.then_some(backup);
                }
            }
            StoredEvent::PinDeleted(name) => drop(self.unpinned.insert(name)),
            StoredEvent::PinsRecorded { pins, deleted } => {
                self.unpinned.retain(|name| !deleted.contains(name));
                self.pins = pins.into();
            }
        }
    }

    /// Returns the event for a changed catalogue. `is_kept_by_nodes` means that readers get the
    /// catalogue from this state.
    pub(crate) fn summarise(
        &self,
        catalogue: &Catalogue,
        replaced: &[String],
        is_kept_by_nodes: bool,
    ) -> StoredEvent {
        let (all, newest) = (catalogue.outlines(), catalogue.newest());
        let cluster_now = newest.map_or_default(BackupRecord::data_version).cluster;
        let (earlier, others): (Vec<_>, Vec<_>) =
            catalogue.taken_by_others().partition(|backup| backup.is_before(replaced));
        let left = others.iter().filter(|backup| backup.is_left && backup.cluster() == cluster_now);
        let listed = earlier.iter().copied().chain(catalogue.taken()).rev().take(LISTED_MAX);
        let mut summary = CatalogueSummary {
            catalogue: is_kept_by_nodes.then(|| catalogue.clone()),
            sequence: catalogue.sequence,
            kept: all.len(),
            unencrypted: all.iter().filter(|backup| backup.keys.is_none()).count()
                + catalogue.others.iter().filter(|backup| backup.encrypted_to.is_empty()).count(),
            listed: listed.map(|backup| brief(backup, replaced)).collect(),
            earlier: earlier.len(),
            others: others.len(),
            diverged: left.count(),
            bases: Some(all.iter().filter_map(|backup| backup.base.clone()).collect()),
            is_newest_without_log: newest.is_some_and(|newest| newest.log.is_none()),
            newest_bytes: newest.map_or(0, |newest| newest.file.bytes),
        };
        for (backup, cluster, is_left) in catalogue.folded_others() {
            let is_earlier = replaced.iter().any(|replaced| replaced == cluster);
            summary.earlier += usize::from(is_earlier);
            summary.others += usize::from(!is_earlier);
            summary.diverged += usize::from(!is_earlier && is_left && cluster == cluster_now);
            summary.unencrypted += usize::from(backup.keys.is_none());
        }
        let is_gone = |(name, time): &&BackupKey| {
            !all.iter().any(|backup| backup.taken_at == *time && backup.name == *name)
        };
        let gone = self.missed.iter().filter(is_gone).cloned().collect();
        StoredEvent::Summarised { summary: Box::new(summary), pins: catalogue.pins.clone(), gone }
    }

    pub(crate) fn is_newest(&self, backup: &BackupKey) -> bool {
        self.newest.as_ref().is_some_and(|newest| key(newest) == *backup)
    }

    pub(crate) fn has_missed(&self, backup: &BackupRecord) -> bool {
        self.has_missed_key(&key(backup))
    }

    pub(crate) fn has_missed_key(&self, backup: &BackupKey) -> bool {
        self.missed.contains(backup)
    }

    pub(crate) fn has_missed_any(&self) -> bool {
        !self.missed.is_empty()
    }

    /// Whether a bucket's lifecycle rule has moved the newest backup to cold storage, such as
    /// Glacier. It is intact, so it does not count as lost, and retention treats it like any other.
    pub(crate) fn is_newest_cold(&self) -> bool {
        self.cold.as_ref().is_some_and(|cold| self.is_newest(cold))
    }

    /// A restore from a cold backup fails until the user has retrieved it, so a new one is due if
    /// that helps. Older backups may stay cold.
    pub(crate) fn must_replace_cold(&self) -> bool {
        !self.stores_cold && self.is_newest_cold()
    }

    /// The name of a backup that had to be replaced because it was cold.
    pub(super) fn unusable_cold(&self) -> Option<String> {
        self.cold.as_ref().filter(|_| !self.stores_cold).map(|(name, _)| name.clone())
    }
}

fn brief(backup: &BackupRecord, replaced: &[String]) -> BackupBrief {
    BackupBrief {
        key: key(backup),
        index: backup.index,
        stored_bytes: backup.file.stored_bytes,
        is_verified: backup.is_verified,
        is_encrypted: !backup.encrypted_to.is_empty(),
        is_broken: backup.is_broken,
        is_before_takeover: backup.is_before(replaced),
    }
}
