//! The records of the locks, and which of them are kept. Times are Unix milliseconds.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::settings::{ClusterState, LOCK_KINDS, Record, STATE_BYTES_MAX};

/// The other half of the state stays for users, targets and settings.
pub(super) const LOCK_BYTES_MAX: usize = STATE_BYTES_MAX / 2;

/// Released locks that keep their rows, so that a fenced write that was queued still passes.
const RELEASED_MAX: usize = 64;

/// Only the clock tells that a holder has vanished. So its lock gives up its room no earlier than a
/// day after its lease, which is more than a wrong time zone.
const ABANDONED_AFTER_MS: i64 = 24 * 3600 * 1000;

/// A fence that was set by hand must leave room for those of all later locks.
const FLOOR_MAX: i64 = i64::MAX / 2;

/// A row of `quorlite_locks`, without its name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Lock {
    /// `None` after a release.
    pub(super) holder: Option<String>,
    pub(super) token: String,
    pub(super) fence: i64,
    pub(super) lease: i64,
    pub(super) renewed: i64,
    pub(super) kept_until: i64,
}

impl Record for Lock {
    const KIND: &'static str = LOCK_KINDS[0];
}

impl Lock {
    fn is_free(&self, now: i64) -> bool {
        self.holder.is_none() && self.kept_until <= now
    }

    fn is_abandoned(&self, now: i64) -> bool {
        let overdue = now.saturating_sub(self.renewed).saturating_sub(self.lease);
        overdue > ABANDONED_AFTER_MS && self.kept_until <= now
    }
}

/// The one record that exists from the move on. Its name is empty.
#[derive(Serialize, Deserialize)]
struct LockSummary {
    moved_at: i64,
    /// No lock that has lost its row had a higher fence.
    floor: i64,
}

impl Record for LockSummary {
    const KIND: &'static str = LOCK_KINDS[1];
}

/// When the locks have moved into the state, if they have.
pub(crate) fn moved_at(state: &ClusterState) -> Option<i64> {
    state.get::<LockSummary>("").map(|summary| summary.moved_at)
}

pub(crate) fn has_moved(state: &ClusterState) -> bool {
    moved_at(state).is_some()
}

#[derive(Debug, thiserror::Error)]
#[error(
    "there are too many locks: they may take {LOCK_BYTES_MAX} bytes, and {STATE_BYTES_MAX} \
     together with the cluster's settings. See `quorlite locks`, and wait for one to end or \
     DELETE it FROM quorlite_locks"
)]
pub(super) struct TooManyLocks;

/// All locks by name.
#[derive(Default)]
pub(super) struct LockSet {
    pub(super) rows: BTreeMap<String, Lock>,
    /// See [`LockSummary::floor`].
    pub(super) floor: i64,
}

impl LockSet {
    pub(super) fn of(state: &ClusterState) -> Self {
        let floor = state.get::<LockSummary>("").map_or(0, |summary| summary.floor);
        Self { rows: state.all(), floor }
    }

    /// Returns the state with these locks in place of its own, and without those that may go.
    pub(super) fn put_into(
        mut self,
        before: &ClusterState,
        now: i64,
    ) -> Result<ClusterState, TooManyLocks> {
        let (mut after, old) = (before.clone(), Self::of(before));
        let fences: Vec<(String, i64)> =
            old.rows.iter().chain(&self.rows).map(|(name, it)| (name.clone(), it.fence)).collect();
        self.prune(now);
        for (name, fence) in fences.iter().filter(|(name, _)| !self.rows.contains_key(name)) {
            self.floor = self.floor.max(*fence);
            after.remove::<Lock>(name);
        }
        for (name, lock) in &self.rows {
            after.put(name, lock);
        }
        let moved_at = moved_at(before).unwrap_or(now);
        after.put("", &LockSummary { moved_at, floor: self.floor.min(FLOOR_MAX) });
        // A renewal or a release adds nothing, and so always fits.
        let is_full = self.bytes() > LOCK_BYTES_MAX || after.encode().len() > STATE_BYTES_MAX;
        if is_full && self.bytes() > old.bytes() { Err(TooManyLocks) } else { Ok(after) }
    }

    fn prune(&mut self, now: i64) {
        let free = self.rows.iter().filter(|(_, lock)| lock.is_free(now));
        let by_age: BTreeSet<_> =
            free.map(|(name, lock)| (Reverse(lock.renewed), name.clone())).collect();
        for (_, name) in by_age.iter().skip(RELEASED_MAX) {
            self.rows.remove(name);
        }
        if self.bytes() > LOCK_BYTES_MAX {
            self.rows.retain(|_, lock| !lock.is_free(now) && !lock.is_abandoned(now));
        }
    }

    fn bytes(&self) -> usize {
        json!(self.rows).to_string().len()
    }
}
