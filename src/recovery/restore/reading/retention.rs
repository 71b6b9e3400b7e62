//! Reads the retention that a target records for a cluster. `backup::removal::recorded_retention`
//! describes the records, and decides which retention is in force.

use std::collections::BTreeSet;

use serde::Deserialize as _;

use super::location::TargetLocation;
use crate::common::util::stop::Stop;
use crate::engine::files::verdict::{CopyVerdict, DataVersion};
use crate::recovery::core::safeguards::{RetentionInForce, Safeguards};
use crate::recovery::restore::format::catalogue::Catalogue;
use crate::recovery::restore::format::settings_file::StoredSettings;

/// What a target records about the retention of a cluster.
pub(in crate::recovery) enum RecordedRetention {
    Found(Safeguards),
    /// The target has no backups.
    NewTarget,
    Missing,
    Unreadable,
}

/// Reads the records at a target for the cluster in the state `position`.
pub(in crate::recovery) struct RetentionRecords<'a> {
    pub(in crate::recovery) catalogue: &'a Catalogue,
    pub(in crate::recovery) position: &'a DataVersion,
    pub(in crate::recovery) location: TargetLocation,
    pub(in crate::recovery) stop: &'a Stop,
}

impl RetentionRecords<'_> {
    /// The other clusters whose retention this one inherits.
    fn predecessors(&self) -> BTreeSet<&str> {
        let mut clusters = BTreeSet::new();
        for backup in self.catalogue.taken_by_others().rev() {
            clusters.insert(backup.cluster());
            if self.position.verdict_on(&backup.data_version()) == CopyVerdict::Ancestor {
                break;
            }
        }
        clusters
    }

    fn of_cluster(&self, cluster: &str) -> RecordedRetention {
        let record = match self.catalogue.retention.get(cluster) {
            Some(record) => Ok(Some(record.clone())),
            None => StoredSettings::safeguards_at(&self.location, cluster, self.stop),
        };
        match record.map(|record| record.map(Safeguards::deserialize)) {
            Ok(Some(Ok(safeguards))) => RecordedRetention::Found(safeguards),
            Ok(None) => RecordedRetention::Missing,
            Ok(Some(Err(_))) | Err(_) => RecordedRetention::Unreadable,
        }
    }

    pub(in crate::recovery) fn find(&self) -> RecordedRetention {
        let (own, others) = (self.of_cluster(&self.position.cluster), self.predecessors());
        let has_own_backup = self.catalogue.newest().is_some();
        match own {
            RecordedRetention::Found(_) => return own,
            // Credentials that cannot list are denied access to a file that does not exist yet.
            RecordedRetention::Unreadable if has_own_backup => return own,
            _ if others.is_empty() && !has_own_backup && !self.has_uncatalogued_backups() => {
                return RecordedRetention::NewTarget;
            }
            _ => {}
        }
        let mut longest = None::<Safeguards>;
        for cluster in others {
            let record = self.of_cluster(cluster);
            let RecordedRetention::Found(found) = record else { return record };
            longest = Some(longest.map_or(found, |so_far| so_far.longest(&found)));
        }
        longest.map_or(RecordedRetention::Missing, RecordedRetention::Found)
    }

    /// Whether the archive has backups, so that an empty catalogue is a lost one.
    fn has_uncatalogued_backups(&self) -> bool {
        let Ok(store) = self.location.without_identity_files().store(self.stop) else {
            return false;
        };
        let has_backup = |timeline: &String| matches!(store.stored_index(timeline), Ok(Ok(index)) if !index.bases.is_empty());
        store.timelines().is_ok_and(|timelines| timelines.iter().any(has_backup))
    }

    /// Whether the catalogue records the target as append-only.
    pub(in crate::recovery) fn is_append_only(&self) -> bool {
        let recorded = |cluster: &str| {
            let record = self.catalogue.retention.get(cluster)?;
            Some(RetentionInForce::from_record(record).known()?.append_only == Some(true))
        };
        recorded(&self.position.cluster).unwrap_or_else(|| {
            self.predecessors().into_iter().any(|old| recorded(old) == Some(true))
        })
    }
}
