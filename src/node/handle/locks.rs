//! Submits requests that acquire, renew or release the named locks that clients can use.
//!
//! Release 0.4.0 kept the locks in a table of the database. The first lock request moves them to
//! the cluster state (the replicated map of users, settings and locks), and the table is dropped.
//! `engine::locks` describes both locations.

use std::sync::Arc;
use std::time::Duration;

use super::Handle;
use crate::common::os;
use crate::engine::locks;
use crate::engine::running;
use crate::node::proposals::WriteOptions;
use crate::node::requests::{Allowance, Answer, ProposeError};
use crate::replication::command::{Batch, Statement, Value, Work};

/// What the database contains under the name of the lock table.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StoredLocks {
    Nothing,
    /// Quorlite's own lock table.
    Internal,
    /// A table that belongs to the user, but whose rows could be mistaken for the locks, which have
    /// moved to the cluster state.
    Outdated,
    /// An unrelated object that belongs to the user.
    UserDefined,
}

impl Handle {
    pub(super) fn stored_locks(&self) -> Result<StoredLocks, ProposeError> {
        let result = self.inner.query(&[Statement::plain(locks::is_ours_sql())]);
        let result = result
            .map_err(|error| ProposeError::NotReady(format!("nothing was written: {error}")))?;
        Ok(match result.first().map_or(&[][..], |rows| &rows.values) {
            [] => StoredLocks::Nothing,
            [Value::Integer(1), _] => StoredLocks::Internal,
            [_, Value::Integer(1)] if locks::has_moved(&self.cluster_state().get()) => {
                StoredLocks::Outdated
            }
            _ => StoredLocks::UserDefined,
        })
    }

    /// Whether a user's table hides the locks, so that writes which are fenced by a lock fail.
    /// Returns false while all read connections are busy, because a status report must not wait for
    /// one.
    pub(crate) fn are_locks_hidden(&self) -> bool {
        let (busy, idle) = self.inner.readers.counts();
        (busy == 0 || idle > 0)
            && locks::has_moved(&self.cluster_state().get())
            && matches!(self.stored_locks(), Ok(StoredLocks::Outdated | StoredLocks::UserDefined))
    }

    /// Proposes a batch that writes only locks. If the locks have moved to the cluster state and
    /// `stored` shows that the old lock table still exists, also proposes an empty write, which
    /// drops that table.
    pub(super) fn write_locks(
        &self,
        batch: Batch,
        payload: &[u8],
        wait_max: Duration,
        options: &WriteOptions,
        stored: StoredLocks,
    ) -> Result<Answer, ProposeError> {
        if !self.inner.shared.consensus.is_leading() {
            return Err(ProposeError::NotLeader);
        }
        self.begin_cluster_state(options)?;
        let _under_way = Arc::clone(&self.inner.shared.writes);
        let lock_options = WriteOptions { is_lock_request: true, ..options.clone() };
        // Allow the use of the reserved disk space, because the job that frees a full disk may need
        // a lock.
        let params = (Allowance::Reserve, None, &lock_options);
        let answer = self.propose(Work::Batch(batch), payload, wait_max, params)?;
        if stored == StoredLocks::Internal && locks::has_moved(&self.cluster_state().get()) {
            // The lock request has committed, so a kill or a failure of the next write must not
            // affect it.
            running::set_current(None);
            // Any write drops the outdated table, so a later one does if this one fails.
            let params = (Allowance::Usual, None, options);
            drop(self.propose(Work::Batch(Batch::default()), b"[]", wait_max, params));
        }
        Ok(answer)
    }

    /// Returns the time since the last event in which a holder may have lost its lock: a restore or
    /// a takeover (a manual failover).
    pub(crate) fn locks_replaced_ago(&self) -> Option<Duration> {
        // Use the absolute difference, because a time far in the future comes from a wrong clock
        // and must not delay all locks until then.
        let taken_over =
            self.monitor().fork().map(|fork| os::unix_milliseconds().abs_diff(fork.unix_ms));
        taken_over.map(Duration::from_millis).into_iter().chain(self.locks_restored_ago()).min()
    }

    /// Returns the time since the database was replaced, if the locks were stored in it at that
    /// time.
    fn locks_restored_ago(&self) -> Option<Duration> {
        let ago = self.replaced_ago()?;
        let Some(moved_at) = locks::moved_at(&self.cluster_state().get()) else { return Some(ago) };
        let moved_ago = u128::try_from(self.inner.shared.sql_time() - moved_at).ok()?;
        (ago.as_millis() >= moved_ago).then_some(ago)
    }
}
