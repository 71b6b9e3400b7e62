//! Stores the locks of `quorlite lock` as records in the cluster state (a small replicated map
//! outside the database).
//!
//! Space in the state is limited, so old released locks are pruned. Each lock has a *fence*, a
//! number that rises with each acquisition and that writes can check. Fences must keep rising even
//! after a lock's record is removed, so the state also stores the *floor*, the highest fence of any
//! removed lock.
//!
//! Times are Unix milliseconds.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::common::settings::{ClusterState, LOCK_KINDS, Record, STATE_BYTES_MAX};

/// The size limit for all locks. The other half of the state is reserved for users, backup targets
/// and settings.
pub(super) const LOCK_BYTES_MAX: usize = STATE_BYTES_MAX / 2;

/// How many released locks keep their rows, so that a queued write that checks a fence still
/// succeeds.
const RELEASED_MAX: usize = 64;

/// How long after the end of its lease a lock may be pruned. Only the clock indicates that the
/// holder has vanished, so this is a day, which exceeds the error of a wrong time zone.
const ABANDONED_AFTER_MS: i64 = 24 * 3600 * 1000;

/// The upper limit of the floor, so that a huge fence that was set by hand leaves enough numbers
/// for all later locks.
const FLOOR_MAX: i64 = i64::MAX / 2;

/// A row of `quorlite_locks`, without its name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Lock {
    /// `None` once the lock has been released.
    pub(super) holder: Option<String>,
    pub(super) token: String,
    pub(super) fence: i64,
    /// The length of the lease in milliseconds, counted from `renewed`.
    pub(super) lease: i64,
    /// When the lease was last started or renewed.
    pub(super) renewed: i64,
    /// The time before which the lock is not free, even if it has been released.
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

/// A single record, with an empty name, that exists once the locks have moved from a database table
/// into the cluster state.
#[derive(Serialize, Deserialize)]
struct LockSummary {
    moved_at: i64,
    /// The highest fence of any lock whose row has been removed.
    floor: i64,
}

impl Record for LockSummary {
    const KIND: &'static str = LOCK_KINDS[1];
}

/// The time at which the locks moved from a database table into the cluster state, if they have.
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
    pub(super) fn from_state(state: &ClusterState) -> Self {
        let floor = state.get::<LockSummary>("").map_or(0, |summary| summary.floor);
        Self { rows: state.all(), floor }
    }

    /// Prunes these locks, and returns a copy of `before` in which they replace the previous locks.
    /// Fails if they have grown and no longer fit.
    pub(super) fn put_into(
        mut self,
        before: &ClusterState,
        now: i64,
    ) -> Result<ClusterState, TooManyLocks> {
        let (mut after, old) = (before.clone(), Self::from_state(before));
        let fences: Vec<(String, i64)> = old
            .rows
            .iter()
            .chain(&self.rows)
            .map(|(name, lock)| (name.clone(), lock.fence))
            .collect();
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

    /// Removes the oldest free locks beyond `RELEASED_MAX`. If the rest is still too large, removes
    /// all free and abandoned locks.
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
