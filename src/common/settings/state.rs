//! The cluster state (the replicated map of users, backup targets, named settings and locks), and
//! changes to it.
//!
//! A caller edits a copy of the state, and computes a `StateChange` with the records that differ.
//! The change becomes a log entry, which every node applies. Each change carries the versions that
//! it leads to, so that the writer can detect a change that was based on an outdated state. Locks
//! change often, so all other records, the *settings*, have a separate version.
//!
//! Both the state and a change are JSON. In a change, `null` removes a record. Records of an
//! unknown kind are kept.
//!
//! ```json
//! {"version":7,"settings_version":2,"records":{"lock/nightly":{...},"user/app":{...}}}
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::common::os;
use crate::common::util::hex;
use crate::common::util::injected_bug::{InjectedBug, planted};

/// The size limit of the encoded state, which each checkpoint writes in full. It fits about a
/// thousand users or locks.
pub(crate) const STATE_BYTES_MAX: usize = 256 << 10;

/// The kinds that change every few seconds. All other records are *settings*.
pub(crate) const LOCK_KINDS: [&str; 2] = ["lock", "locks"];

/// A kind of record. A field that a later release adds needs a default, so that old records still
/// parse.
pub(crate) trait Record: Serialize + DeserializeOwned {
    /// The prefix of the records' keys. It is stored, so it must never change. It contains no
    /// slash.
    const KIND: &'static str;
}

/// All records, each under `KIND/NAME`. They may hold secrets.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
// The records may hold secrets.
#[debug("version {version} of {:?}", records.keys())]
pub(crate) struct ClusterState {
    /// The number of changes so far.
    version: u64,
    /// The number of changes that affected a setting.
    settings_version: u64,
    records: BTreeMap<String, Value>,
}

/// The payload of an entry that changes the state.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
// The records may hold secrets.
#[debug("change to version {version} of {:?}", records.keys())]
pub struct StateChange {
    /// The versions of the state after the change.
    version: u64,
    settings_version: u64,
    records: BTreeMap<String, Value>,
}

impl ClusterState {
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// Like [`Self::version`], but does not count changes that affect only locks.
    pub(crate) fn settings_version(&self) -> u64 {
        self.settings_version
    }

    pub(crate) fn has_settings(&self) -> bool {
        self.records.keys().any(|key| is_setting(key))
    }

    /// Whether the state has ever been changed.
    pub(crate) fn has_begun(&self) -> bool {
        self.version > 0
    }

    pub(crate) fn get<R: Record>(&self, name: &str) -> Option<R> {
        R::deserialize(self.records.get(&key::<R>(name))?).ok()
    }

    /// The records of a kind, by name.
    pub(crate) fn all<R: Record>(&self) -> BTreeMap<String, R> {
        let prefix = key::<R>("");
        let parse = |(key, value): (&String, &Value)| {
            Some((key.strip_prefix(&prefix)?.to_owned(), R::deserialize(value).ok()?))
        };
        self.records.iter().filter_map(parse).collect()
    }

    pub(crate) fn put<R: Record>(&mut self, name: &str, record: &R) {
        let value = json!(record);
        assert!(!value.is_null(), "null stands for a removal");
        self.records.insert(key::<R>(name), value);
    }

    /// Returns whether there was such a record.
    pub(crate) fn remove<R: Record>(&mut self, name: &str) -> bool {
        self.records.remove(&key::<R>(name)).is_some()
    }

    /// Returns a short digest, which is equal for states that differ only in their locks.
    pub(crate) fn settings_digest(&self) -> String {
        /// Enough to distinguish two states, but too short to confirm a guess at a secret.
        const BYTES: usize = 2;
        let settings = self.records.iter().filter(|(key, _)| !key.starts_with("lock"));
        let text = json!(settings.collect::<Vec<_>>()).to_string();
        hex::encode(&Sha256::digest(text)[..BYTES])
    }

    /// A digest of each user, target and named setting, under a name such as `user app`.
    pub(crate) fn record_digests(&self) -> BTreeMap<String, String> {
        /// Enough to rule out accidental collisions.
        const BYTES: usize = 8;
        let digest = |(key, value): (&String, &Value)| {
            let name = match key.split_once('/')? {
                (kind @ ("user" | "target"), name) => format!("{kind} {name}"),
                ("value", name) => format!("setting {name}"),
                _ => return None,
            };
            Some((name, hex::encode(&Sha256::digest(value.to_string())[..BYTES])))
        };
        self.records.iter().filter_map(digest).collect()
    }

    /// Returns the names of the records that differ from the [`Self::record_digests`] of another
    /// node. Users that only this node has are left out, so that the other node learns no new user
    /// names. Nothing is lost by that: a removed user keeps a record, so the other node cannot have
    /// removed them.
    pub(crate) fn differing_records(&self, other: &BTreeMap<String, String>) -> BTreeSet<String> {
        let local = self.record_digests();
        let names = other.keys().chain(local.keys().filter(|name| !name.starts_with("user ")));
        names.filter(|name| local.get(*name) != other.get(*name)).cloned().collect()
    }

    /// The change that leads from this state to the records of `wanted`.
    pub(crate) fn change_to(&self, wanted: &Self) -> StateChange {
        let mut records = wanted.records.clone();
        records.retain(|key, value| self.records.get(key) != Some(value));
        let removed = self.records.keys().filter(|key| !wanted.records.contains_key(*key));
        records.extend(removed.map(|key| (key.clone(), Value::Null)));
        let settings_version = self.settings_version + settings_step(&records);
        StateChange { version: self.version + 1, settings_version, records }
    }

    /// A phrase without secrets for each setting that is different in `wanted`.
    pub(crate) fn describe_change_to(&self, wanted: &Self) -> Vec<String> {
        let describe = |(key, new): (&String, &Value)| {
            super::audit::describe(key, self.records.get(key).unwrap_or(&Value::Null), new)
        };
        self.change_to(wanted).records.iter().filter_map(describe).collect()
    }

    /// Returns a single change that combines all changes from this state to the `later` state.
    pub(crate) fn changes_up_to(&self, later: &Self) -> StateChange {
        let Self { version, settings_version, .. } = *later;
        StateChange { version, settings_version, ..self.change_to(later) }
    }

    pub(crate) fn apply(&mut self, change: StateChange) {
        (self.version, self.settings_version) = (change.version, change.settings_version);
        self.records.extend(change.records);
        self.records.retain(|_, value| !value.is_null());
    }

    pub(crate) fn encode(&self) -> String {
        json!(self).to_string()
    }

    pub(crate) fn decode(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }
}

impl StateChange {
    /// Whether this change is based directly on `state`.
    pub(crate) fn follows(&self, state: &ClusterState) -> bool {
        self.version == state.version + 1
    }

    /// Rebases this change onto a later `state`. A change that affects only settings can be rebased
    /// if only locks have changed meanwhile; without that, busy locks could keep a setting from
    /// ever changing. Returns `None` if the change is outdated in any other way.
    pub(crate) fn rebase_onto(&self, state: &ClusterState) -> Option<Self> {
        let only_settings =
            self.changes_settings() && self.records.keys().all(|key| is_setting(key));
        let is_next = self.settings_version == state.settings_version + 1
            || planted(InjectedBug::OverwritesSettings);
        (self.follows(state) || (only_settings && is_next))
            .then(|| Self { version: state.version + 1, ..self.clone() })
    }

    pub(crate) fn changes_settings(&self) -> bool {
        settings_step(&self.records) > 0
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        json!(self).to_string().into_bytes()
    }

    pub(crate) fn decode(payload: &[u8]) -> Option<Self> {
        serde_json::from_slice(payload).ok()
    }
}

fn is_setting(key: &str) -> bool {
    key.split_once('/').is_none_or(|(kind, _)| !LOCK_KINDS.contains(&kind))
}

/// Returns 1 if `records` contains a setting, and otherwise 0.
fn settings_step(records: &BTreeMap<String, Value>) -> u64 {
    records.keys().any(|key| is_setting(key)).into()
}

fn key<R: Record>(name: &str) -> String {
    format!("{}/{name}", R::KIND)
}

/// The state as of a node's last applied entry. Clones share the state, and only the writer thread
/// sets it.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedClusterState(Arc<Mutex<NodeStates>>);

#[derive(Debug, Default)]
struct NodeStates {
    applied: Arc<ClusterState>,
    logged: Option<LoggedState>,
}

/// The state as of the end of the log that the node started with, which may not be applied yet.
#[derive(Debug)]
struct LoggedState {
    state: Arc<ClusterState>,
    /// The term and the index of the last entry in that log.
    last_term: u64,
    last_index: u64,
}

impl SharedClusterState {
    /// Returns the applied state. This is cheap enough to call for each request. A changed state is
    /// a different `Arc`.
    pub(crate) fn get(&self) -> Arc<ClusterState> {
        Arc::clone(&os::lock(&self.0).applied)
    }

    /// Like `get`, but includes the changes that were only in the log at startup. A removed user
    /// must not regain access after a restart, although a full disk can keep the removal out of the
    /// checkpoint record, and a power cut can lose the fact that it was committed.
    pub(crate) fn with_logged(&self) -> Arc<ClusterState> {
        let states = os::lock(&self.0);
        Arc::clone(states.logged.as_ref().map_or(&states.applied, |logged| &logged.state))
    }

    pub(crate) fn set_logged(&self, state: ClusterState, last_term: u64, last_index: u64) {
        let mut states = os::lock(&self.0);
        if state.settings_version != states.applied.settings_version {
            states.logged = Some(LoggedState { state: Arc::new(state), last_term, last_index });
        }
    }

    /// Drops the logged state once its entries are applied, or a later leader has replaced them.
    pub(crate) fn record_applied(&self, term: u64, index: u64) {
        let logged = &mut os::lock(&self.0).logged;
        logged.take_if(|state| index >= state.last_index || term > state.last_term);
    }

    pub(crate) fn set(&self, state: ClusterState) {
        let current = &mut os::lock(&self.0).applied;
        if **current != state {
            *current = Arc::new(state);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn setting(state: &ClusterState, key: &str, value: Value) -> StateChange {
        let mut wanted = state.clone();
        wanted.records.insert(key.to_owned(), value);
        wanted.records.retain(|_, value| !value.is_null());
        state.change_to(&wanted)
    }

    #[test]
    fn a_change_holds_only_the_difference_in_a_stable_encoding() {
        let mut state = ClusterState::default();
        for key in ["user/a", "unknown/b", "lock/c"] {
            state.apply(setting(&state, key, json!("secret")));
        }
        let removal = setting(&state, "user/a", Value::Null).encode();
        assert_eq!(removal, br#"{"records":{"user/a":null},"settings_version":3,"version":4}"#);
        state.apply(StateChange::decode(&removal).unwrap());
        assert_eq!(format!("{state:?}"), r#"version 4 of ["lock/c", "unknown/b"]"#);
        assert_eq!(ClusterState::decode(&state.encode()), Some(state));
    }

    #[test]
    fn a_logged_change_counts_until_it_is_applied_or_replaced() {
        let (shared, mut logged) = (SharedClusterState::default(), ClusterState::default());
        logged.apply(setting(&logged, "user/a", json!(1)));
        for (term, index, counts) in [(2, 8, true), (2, 9, false), (3, 7, false)] {
            shared.set_logged(logged.clone(), 2, 9);
            shared.record_applied(term, index);
            assert_eq!(shared.with_logged().has_settings(), counts);
        }
    }

    #[test]
    fn a_setting_is_rebased_over_locks_but_not_over_settings() {
        let mut state = ClusterState::default();
        let [user, lock] = ["user/a", "lock/b"].map(|key| setting(&state, key, json!(1)));
        let beginning = state.change_to(&state);
        state.apply(lock.clone());
        assert!(state.has_begun() && !state.has_settings());
        assert!(lock.rebase_onto(&state).is_none() && beginning.rebase_onto(&state).is_none());
        state.apply(user.rebase_onto(&state).unwrap());
        assert_eq!((state.version(), state.settings_version()), (2, 1));
        assert!(user.rebase_onto(&state).is_none());
    }
}
