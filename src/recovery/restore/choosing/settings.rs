//! Chooses the cluster whose stored settings a restore applies.

use std::collections::BTreeSet;

use super::ancestry;
use super::descent::{StoredState, TimelineStates};
use crate::common::auth::AnonymousAccess;
use crate::common::encrypt::Identities;
use crate::common::util::stop::Stop;
use crate::engine::files::lineage::{Ancestor, Lineage};
use crate::recovery::restore::format::index::is_name;
use crate::recovery::restore::format::settings_file::{StoredSecrets, StoredSettings};
use crate::recovery::restore::format::source_settings::SourceSettings;
use crate::recovery::restore::reading::contents::TargetContents;
use crate::recovery::restore::reading::location::TargetLocation;
use crate::recovery::restore::reading::single_file::ScheduledFile;
use crate::recovery::restore::reading::store::ArchiveError;

impl StoredSettings {
    /// Finds the settings for a restore with this `ancestry`. Unless the timeline `is_named` by the
    /// user, the settings of the clusters that have replaced it are preferred, because restoring an
    /// old point in time must not bring back a user whom one of them has removed.
    pub(crate) fn find(
        locations: &[TargetLocation],
        ancestry: &Lineage,
        is_named: bool,
        stop: &Stop,
    ) -> Result<Option<Self>, ArchiveError> {
        let cluster = Self::cluster_of(ancestry).unwrap_or_default();
        let mut newest = Self::read(locations, cluster, stop)?;
        // A cluster that ended just after its first backup has stored no settings, so try the
        // clusters that it was restored from.
        for (source, _) in ancestry.ancestors.iter().filter_map(Ancestor::as_source) {
            if newest.is_none() && source != cluster {
                // Without the permission to list, a missing file is reported as denied.
                newest = Self::read(locations, source, stop)
                    .or_else(|error| if error.is_locked() { Ok(None) } else { Err(error) })?;
            }
        }
        if newest.is_none() && !is_name(cluster) {
            return Self::strictest_login(locations, stop);
        }
        if is_named || !is_name(cluster) {
            return Ok(newest);
        }
        let first = newest.as_ref().map_or(cluster, |settings| &settings.cluster).to_owned();
        for successor in successors(locations, &first, stop) {
            let Some(mut later) = Self::read(locations, &successor, stop)? else { continue };
            let earlier = newest.unwrap_or_default();
            // The successor may have been restored without the settings, so keep the earlier users
            // and their protection.
            later.anonymous = later.anonymous.min(earlier.anonymous);
            if later.secrets == StoredSecrets::Read {
                for (name, user) in &earlier.users {
                    later.users.entry(name.clone()).or_insert_with(|| user.clone());
                }
            }
            newest = Some(earlier.followed_by(later));
        }
        Ok(newest)
    }

    /// The settings for a backup that does not record its cluster, such as a pin whose record is
    /// lost. It may be from any cluster with backups at the targets, so it needs a login if one of
    /// them did. No users or other settings are guessed.
    fn strictest_login(
        locations: &[TargetLocation],
        stop: &Stop,
    ) -> Result<Option<Self>, ArchiveError> {
        let catalogues = locations.iter().filter_map(|location| {
            location.without_identity_files().folding().store(stop).ok()?.catalogue()
        });
        let records = catalogues.flat_map(|catalogue| catalogue.records);
        let clusters: BTreeSet<_> = records.map(|record| record.cluster().to_owned()).collect();
        let mut anonymous = AnonymousAccess::All;
        for cluster in clusters {
            let settings = Self::read(locations, &cluster, stop)?;
            anonymous = anonymous.min(settings.unwrap_or_default().anonymous);
        }
        Ok((anonymous != AnonymousAccess::All).then(|| Self { anonymous, ..Self::default() }))
    }
}

impl ScheduledFile {
    /// Returns the name of the backup's cluster, and the settings that a restore of the file obeys.
    /// Those at its target count as they do for a restore from that target.
    pub(crate) fn settings(&self, identities: &Identities) -> (String, SourceSettings) {
        let Self { record, location } = self;
        let ancestry = match record.cluster() {
            "" => Lineage::default(),
            _ => ancestry::for_state(&[], "", &StoredState::new(0, record.clone()), false),
        };
        let found = location.clone().map_or(Ok(None), |mut location| {
            location.given_identities = identities.clone();
            StoredSettings::find(&[location], &ancestry, false, &Stop::default())
        });
        let recorded = record.standing.settings;
        let recorded =
            if record.is_protected_file() { recorded.for_protected_file() } else { recorded };
        (record.cluster().to_owned(), recorded.with_found(found))
    }
}

/// Returns the clusters that have replaced `cluster`, oldest first.
fn successors(locations: &[TargetLocation], cluster: &str, stop: &Stop) -> Vec<String> {
    // Reading the logs costs requests, and shows no successor unless the target is shared.
    let mut catalogues =
        locations.iter().filter_map(|location| location.store(stop).ok()?.catalogue());
    if !catalogues.any(|all| all.records.iter().any(|record| record.cluster() != cluster)) {
        return Vec::new();
    }
    let contents = TargetContents::at(locations, stop);
    let all = TimelineStates::all(contents.states());
    let (mut own, mut later): (Vec<_>, Vec<_>) =
        all.iter().partition(|timeline| timeline.head().data_version.cluster == cluster);
    // Any cluster outranks an empty one.
    own.retain(|timeline| timeline.head().data_version.changed.index > 0);
    later.retain(|timeline| own.iter().any(|own| timeline.outranks(own)));
    later
        .sort_by_cached_key(|timeline| all.iter().filter(|other| timeline.outranks(other)).count());
    later.iter().map(|timeline| timeline.head().data_version.cluster.clone()).collect()
}
