//! The file in which an encrypted target keeps a cluster's settings, and finding the right one.
//!
//! Each cluster has its own file, so a new cluster cannot hide the settings of a lost one. Age
//! proves no sender: whoever can write the target and knows the public key can make such a file.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::contents::TargetContents;
use super::descent::{self, StoredState, TimelineStates};
use super::index::is_name;
use super::location::TargetLocation;
use super::store::{ArchiveError, ArchiveStore};
use crate::backends::{self, BackendError, BackendKind, BackendPurpose, LOG};
use crate::db::lineage::{Ancestor, Lineage};
use crate::encrypt::{self, DecryptionError};
use crate::settings::{NamedValues, STATE_BYTES_MAX, Setting};
use crate::util::advice::{Advice, advice};
use crate::util::sort;
use crate::util::stop::Stop;
use crate::util::streams;

pub(crate) const SETTINGS_FORMAT: u64 = 1;

/// The cluster state, and a large users file beside it.
const BYTES_MAX: u64 = 16 * STATE_BYTES_MAX as u64;

/// What a new cluster is told after a restore that has found no settings.
pub(crate) const NO_SETTINGS: &str = "users, named settings, -fk and backup targets did not come \
    back, because the target holds none. Only an encrypted one does. Set them again";

/// What a cluster is told if it has loaded tables whose foreign keys it ignores.
pub(crate) const FOREIGN_KEYS_ARE_OFF: &str = "the tables have foreign keys, but this cluster does \
    not enforce them, so no DELETE cascades. If you rely on them, run: quorlite execute 'PRAGMA \
    foreign_keys=ON'";

/// It holds hashes and the keys of buckets.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StoredSettings {
    pub(crate) version: u64,
    pub(crate) cluster: String,
    /// Orders the files of one cluster at several targets.
    pub(crate) entry: u64,
    pub(crate) unix_ms: i64,
    pub(crate) foreign_keys: bool,
    /// The cluster's records, with those of removed users.
    pub(crate) users: BTreeMap<String, Value>,
    /// The users of the leader's file.
    pub(crate) file_users: BTreeMap<String, Value>,
    pub(crate) values: NamedValues,
    pub(crate) targets: Vec<Value>,
}

impl StoredSettings {
    pub(crate) fn remove(store: &ArchiveStore, cluster: &str) -> Result<(), ArchiveError> {
        store.remove_list(&file_name(cluster))
    }

    /// Returns the checksum of the stored file.
    pub(crate) fn write(&self, store: &ArchiveStore) -> Result<Option<u32>, ArchiveError> {
        assert!(store.keys.recipients.is_some(), "settings are never stored in clear");
        let path = store.path(&file_name(&self.cluster));
        store.put_body(&path, json!(self).to_string().as_bytes()).map(|mark| mark.crc32c)
    }

    /// The checksum of a cluster's file, if there is one. That needs no key.
    pub(crate) fn checksum(store: &ArchiveStore, cluster: &str) -> Option<u32> {
        let file = store.open(&store.path(&file_name(cluster))).ok()??;
        Some(crc32c::crc32c(&streams::start(file, BYTES_MAX).ok()?))
    }

    /// The cluster whose data a restore with this `ancestry` loads.
    pub(crate) fn cluster_of(ancestry: &Lineage) -> Option<&str> {
        let Ancestor::TermRange(cluster, _) = ancestry.ancestors.first()? else { return None };
        Some(cluster)
    }

    /// Reads the newest settings of a cluster. It fails only if no target gives any.
    pub(crate) fn read(
        locations: &[TargetLocation],
        cluster: &str,
        stop: &Stop,
    ) -> Result<Option<Self>, ArchiveError> {
        let (mut found, mut failures) = (Vec::new(), Vec::new());
        for location in locations.iter().filter(|it| it.has_keys() && is_name(cluster)) {
            match Self::read_at(location, cluster, stop) {
                Ok(settings) => found.extend(settings),
                Err(why) => failures.push(why),
            }
        }
        if found.is_empty() {
            return failures.pop().map_or(Ok(None), Err);
        }
        for why in failures {
            log::warn!("one target is left out, and may have newer settings: {why}");
        }
        Ok(found.into_iter().max_by_key(|it| (it.entry, it.unix_ms)))
    }

    /// The settings for a restore with this `ancestry`. Unless the timeline `is_named`, the clusters
    /// that have taken its place count too. An old moment must not bring back a user whom one of
    /// them has removed.
    pub(crate) fn find(
        locations: &[TargetLocation],
        ancestry: &Lineage,
        is_named: bool,
        stop: &Stop,
    ) -> Result<Option<Self>, ArchiveError> {
        let cluster = Self::cluster_of(ancestry).unwrap_or_default();
        let mut newest = Self::read(locations, cluster, stop)?;
        // A cluster that ended just after its first backup has stored none of its own.
        for (source, _) in ancestry.ancestors.iter().filter_map(Ancestor::as_source) {
            if newest.is_none() && source != cluster {
                // Without the right to list, a missing file is an error.
                newest = Self::read(locations, source, stop)
                    .or_else(|why| if why.is_locked() { Ok(None) } else { Err(why) })?;
            }
        }
        if is_named || !is_name(cluster) || !locations.iter().any(TargetLocation::has_keys) {
            return Ok(newest);
        }
        let first = newest.as_ref().map_or(cluster, |it| &it.cluster).to_owned();
        for successor in successors(locations, &first, stop) {
            let Some(mut later) = Self::read(locations, &successor, stop)? else { continue };
            // It may have been restored without the settings.
            for (name, user) in newest.map(|it| it.users).unwrap_or_default() {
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
            // Without the right to list, a bucket refuses a missing file too.
            Err(BackendError::Denied(why)) => return Err(ArchiveError::Locked(why)),
            file => file?,
        };
        let (Some(file), place) = (file, backend.locate(&name)) else { return Ok(None) };
        let bytes = streams::start(file, BYTES_MAX).map_err(BackendError::from)?;
        let damaged =
            || ArchiveError::Damaged(format!("{place} is damaged, or of a later release"));
        let keys = location.identities().map_err(|why| ArchiveError::Locked(why.to_string()))?;
        let clear = match keys.open(bytes.as_slice()) {
            Ok(clear) if encrypt::is_encrypted(&bytes) => streams::start(clear, BYTES_MAX).ok(),
            Err(why @ DecryptionError::WrongIdentity) => {
                return Err(ArchiveError::Locked(format!("{place} {why}")));
            }
            Ok(_) | Err(_) => None,
        };
        let settings = clear.and_then(|bytes| Self::parse(&bytes));
        let settings = settings.filter(|it| it.version == SETTINGS_FORMAT && it.cluster == cluster);
        settings.map(Some).ok_or_else(damaged)
    }

    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }

    /// Takes out what would make a drill write to the systems of production, and says how to start
    /// it. `source` is the client's options that name the target and the key.
    pub(crate) fn take_outputs(&mut self, source: &Advice) -> Vec<String> {
        let mut advice = Vec::new();
        if self.values.remove(Setting::CDC.name).is_some() {
            let text = "a restore does not start CDC. If this is no drill, run: quorlite settings \
                        set cdc-config FILE";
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
    !location.lacks_log && location.store(stop).is_ok_and(has_timelines)
}

/// The states at the targets. It has none unless a catalogue names another cluster than this one.
fn states_if_shared(locations: &[TargetLocation], cluster: &str, stop: &Stop) -> Vec<StoredState> {
    let mut catalogues = locations.iter().filter_map(|it| it.store(stop).ok()?.catalogue());
    if !catalogues.any(|all| all.records.iter().any(|it| it.cluster() != cluster)) {
        return Vec::new();
    }
    TargetContents::at(locations, stop).states
}

/// The clusters that have taken the place of this one, the oldest first.
fn successors(locations: &[TargetLocation], cluster: &str, stop: &Stop) -> Vec<String> {
    let states = states_if_shared(locations, cluster, stop);
    let all = TimelineStates::all(&states);
    let (mut own, mut later): (Vec<_>, Vec<_>) =
        all.iter().partition(|it| it.head().data_version.cluster == cluster);
    // Any cluster outranks an empty one.
    own.retain(|it| it.head().data_version.changed.index > 0);
    later.retain(|it| own.iter().any(|own| it.outranks(own)));
    sort::by_key(&mut later, |it| all.iter().filter(|other| it.outranks(other)).count());
    later.iter().map(|it| it.head().data_version.cluster.clone()).collect()
}

/// When another cluster last wrote to a target at which this `cluster` has nothing yet.
pub(crate) fn last_foreign_write(location: TargetLocation, cluster: &str) -> Option<i64> {
    let states = states_if_shared(&[location], cluster, &Stop::default());
    if states.iter().any(|it| it.data_version.cluster == cluster) {
        return None;
    }
    let newest = descent::top_ranked(&states);
    newest.iter().flat_map(|it| &it.0).map(|it| it.backup.taken_at).max()
}
