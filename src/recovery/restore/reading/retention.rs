//! Reads the retention that a target records for a cluster. `backup::removal::recorded_retention`
//! describes the records, and decides which retention is in force.

use serde_json::Value;

use super::location::TargetLocation;
use super::store::ArchiveError;
use crate::common::util::stop::Stop;
use crate::recovery::restore::format::catalogue::Catalogue;
use crate::recovery::restore::format::settings_file::StoredSettings;

/// Returns the cluster's record in the catalogue, or else the one in its settings file.
pub(crate) fn recorded(
    location: &TargetLocation,
    catalogue: &Catalogue,
    cluster: &str,
    stop: &Stop,
) -> Result<Option<Value>, ArchiveError> {
    if let Some(record) = catalogue.retention.get(cluster) {
        return Ok(Some(Value::clone(record)));
    }
    let settings = StoredSettings::read(&[location.without_identity_files()], cluster, stop)?;
    Ok(settings.and_then(|settings| settings.safeguards))
}

/// Whether the archive has backups, so that an empty catalogue is a lost one.
pub(crate) fn has_archived_backups(location: &TargetLocation, stop: &Stop) -> bool {
    let Ok(store) = location.without_identity_files().store(stop) else { return false };
    let has_backup = |timeline: &String| {
        store
            .stored_index(timeline)
            .is_ok_and(|index| index.is_ok_and(|index| !index.bases.is_empty()))
    };
    store.timelines().is_ok_and(|timelines| timelines.iter().any(has_backup))
}
