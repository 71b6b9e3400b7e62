//! The file in which an encrypted target stores a cluster's settings, so that a restore can bring
//! back the users, named settings and backup targets, which are not part of the database.
//!
//! Each cluster has a separate file, so a new cluster cannot overwrite the settings of a lost one.
//! `StoredSettings::find` chooses the right file for a restore.
//!
//! The file holds secrets, so it is never stored unencrypted. Note that age does not authenticate
//! the sender: anyone who can write to the target and knows the public key can create such a file.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::contents::TargetContents;
use super::descent::{StoredState, TimelineStates};
use super::index::is_name;
use super::location::TargetLocation;
use super::store::{ArchiveError, ArchiveStore};
use crate::common::encrypt::{self, DecryptionError};
use crate::common::settings::{NamedValues, STATE_BYTES_MAX, Setting};
use crate::common::util::advice::{Advice, advice};
use crate::common::util::stop::Stop;
use crate::common::util::streams;
use crate::engine::db::lineage::{Ancestor, Lineage};
use crate::recovery::backends::{self, BackendError, BackendKind, BackendPurpose, LOG};

pub(crate) const SETTINGS_FORMAT: u64 = 1;

/// Limit on the file. It is enough for the cluster state plus a large users file.
const BYTES_MAX: u64 = 16 * STATE_BYTES_MAX as u64;

/// The message for a new cluster after a restore that has found no settings.
pub(crate) const NO_SETTINGS: &str = "users, named settings, -fk and backup targets were not \
    restored, because the target holds none. Only an encrypted target stores them. Set them again";

/// The message for a cluster that has loaded tables whose foreign keys it does not enforce.
pub(crate) const FOREIGN_KEYS_ARE_OFF: &str = "the tables have foreign keys, but this cluster does \
    not enforce them, so no DELETE cascades. If you rely on them, run: quorlite settings set fk true";

/// The content of the file. It includes password hashes and the credentials of buckets.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StoredSettings {
    pub(crate) version: u64,
    pub(crate) cluster: String,
    /// The Raft index of these settings. It orders the files of one cluster at several targets.
    pub(crate) entry: u64,
    pub(crate) unix_ms: i64,
    pub(crate) foreign_keys: bool,
    /// The users in the cluster state, including the records of removed users.
    pub(crate) users: BTreeMap<String, Value>,
    /// The users in the leader's users file.
    pub(crate) file_users: BTreeMap<String, Value>,
    /// The named settings.
    pub(crate) values: NamedValues,
    /// The configurations of the backup targets.
    pub(crate) targets: Vec<Value>,
}

impl StoredSettings {
    pub(crate) fn remove(store: &ArchiveStore, cluster: &str) -> Result<(), ArchiveError> {
        store.remove_list(&file_name(cluster))
    }

    /// Stores the settings, and returns the checksum of the stored file.
    pub(crate) fn write(&self, store: &ArchiveStore) -> Result<Option<u32>, ArchiveError> {
        assert!(store.keys.recipients.is_some(), "settings are never stored unencrypted");
        let path = store.path(&file_name(&self.cluster));
        store
            .put_body(&path, json!(self).to_string().as_bytes())
            .map(|fingerprint| fingerprint.crc32c)
    }

    /// The checksum of a cluster's file, if it exists. This needs no decryption key.
    pub(crate) fn checksum(store: &ArchiveStore, cluster: &str) -> Option<u32> {
        let file = store.open(&store.path(&file_name(cluster))).ok()??;
        Some(crc32c::crc32c(&streams::read_prefix(file, BYTES_MAX).ok()?))
    }

    /// The cluster whose data a restore with this `ancestry` loads.
    pub(crate) fn cluster_of(ancestry: &Lineage) -> Option<&str> {
        let Ancestor::TermRange(cluster, _) = ancestry.ancestors.first()? else { return None };
        Some(cluster)
    }

    /// Reads the newest settings of a cluster. An error at one target is returned only if no other
    /// target has settings.
    pub(crate) fn read(
        locations: &[TargetLocation],
        cluster: &str,
        stop: &Stop,
    ) -> Result<Option<Self>, ArchiveError> {
        let (mut candidates, mut failures) = (Vec::new(), Vec::new());
        for location in locations.iter().filter(|location| location.has_keys() && is_name(cluster))
        {
            match Self::read_at(location, cluster, stop) {
                Ok(settings) => candidates.extend(settings),
                Err(error) => failures.push(error),
            }
        }
        if candidates.is_empty() {
            return failures.pop().map_or(Ok(None), Err);
        }
        for error in failures {
            log::warn!("one target is left out, and may have newer settings: {error}");
        }
        Ok(candidates.into_iter().max_by_key(|settings| (settings.entry, settings.unix_ms)))
    }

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
        if is_named || !is_name(cluster) || !locations.iter().any(TargetLocation::has_keys) {
            return Ok(newest);
        }
        let first = newest.as_ref().map_or(cluster, |settings| &settings.cluster).to_owned();
        for successor in successors(locations, &first, stop) {
            let Some(mut later) = Self::read(locations, &successor, stop)? else { continue };
            // The successor may have been restored without the settings, so keep the earlier users.
            for (name, user) in newest.map(|settings| settings.users).unwrap_or_default() {
                later.users.entry(name).or_insert(user);
            }
            newest = Some(later);
        }
        Ok(newest)
    }

    fn read_at(
        location: &TargetLocation,
        cluster: &str,
        stop: &Stop,
    ) -> Result<Option<Self>, ArchiveError> {
        // Commands that cannot serve an archive have stored no settings.
        let Ok(backend) = location.address.open(BackendPurpose::Archive, stop) else {
            return Ok(None);
        };
        if backend.kind() == BackendKind::Command && !has_archive(location, stop) {
            return Ok(None);
        }
        let name = format!("{}{LOG}/{}", backend.name(), file_name(cluster));
        let file = match backends::optional(backend.get(&name)) {
            // Without the permission to list, a bucket also denies access to a missing file.
            Err(BackendError::Denied(reason)) => return Err(ArchiveError::Locked(reason)),
            file => file?,
        };
        let (Some(file), path) = (file, backend.locate(&name)) else { return Ok(None) };
        let bytes = streams::read_prefix(file, BYTES_MAX).map_err(BackendError::from)?;
        let damaged = || ArchiveError::Damaged(format!("{path} is damaged, or of a later release"));
        let keys =
            location.identities().map_err(|error| ArchiveError::Locked(error.to_string()))?;
        let plaintext = match keys.open(bytes.as_slice()) {
            Ok(plaintext) if encrypt::is_encrypted(&bytes) => {
                streams::read_prefix(plaintext, BYTES_MAX).ok()
            }
            Err(error @ DecryptionError::WrongIdentity) => {
                return Err(ArchiveError::Locked(format!("{path} {error}")));
            }
            Ok(_) | Err(_) => None,
        };
        let settings = plaintext.and_then(|bytes| Self::parse(&bytes));
        let settings = settings
            .filter(|settings| settings.version == SETTINGS_FORMAT && settings.cluster == cluster);
        settings.map(Some).ok_or_else(damaged)
    }

    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }

    /// Removes the settings that would make a restore drill write to production systems (CDC and
    /// backup targets), and returns advice on how to enable them. `source` holds the client's
    /// options for the target and the key.
    pub(crate) fn take_outputs(&mut self, source: &Advice) -> Vec<String> {
        let mut advice = Vec::new();
        if self.values.remove(Setting::CDC.name).is_some() {
            let text = "a restore does not start CDC. If this is not a drill, run: quorlite \
                        settings set cdc-config FILE";
            advice.push(text.to_owned());
        }
        if !std::mem::take(&mut self.targets).is_empty() {
            advice.push(format!(
                "a restore starts no backups. If the old cluster is gone, run: {}",
                advice!("quorlite backups resume {}", self.cluster).and([source.clone()])
            ));
        }
        advice
    }

    pub(crate) fn is_empty(&self) -> bool {
        let has_users = !self.users.is_empty() || !self.file_users.is_empty();
        !has_users && !self.foreign_keys && self.values.is_empty()
    }
}

fn file_name(cluster: &str) -> String {
    format!("{cluster}.settings")
}

fn has_archive(location: &TargetLocation, stop: &Stop) -> bool {
    let has_timelines = |store: ArchiveStore| store.timelines().is_ok_and(|all| !all.is_empty());
    !location.has_no_log && location.store(stop).is_ok_and(has_timelines)
}

/// Returns the states at the targets, or an empty list unless a catalogue has a backup of another
/// cluster than `cluster`.
fn states_if_shared(locations: &[TargetLocation], cluster: &str, stop: &Stop) -> Vec<StoredState> {
    let mut catalogues =
        locations.iter().filter_map(|location| location.store(stop).ok()?.catalogue());
    if !catalogues.any(|all| all.records.iter().any(|record| record.cluster() != cluster)) {
        return Vec::new();
    }
    TargetContents::at(locations, stop).states
}

/// Returns the clusters that have replaced `cluster`, oldest first.
fn successors(locations: &[TargetLocation], cluster: &str, stop: &Stop) -> Vec<String> {
    let states = states_if_shared(locations, cluster, stop);
    let all = TimelineStates::all(&states);
    let (mut own, mut later): (Vec<_>, Vec<_>) =
        all.iter().partition(|timeline| timeline.head().data_version.cluster == cluster);
    // Any cluster outranks an empty one.
    own.retain(|timeline| timeline.head().data_version.changed.index > 0);
    later.retain(|timeline| own.iter().any(|own| timeline.outranks(own)));
    later
        .sort_by_cached_key(|timeline| all.iter().filter(|other| timeline.outranks(other)).count());
    later.iter().map(|timeline| timeline.head().data_version.cluster.clone()).collect()
}
