//! Submits requests that acquire, renew or release the named locks that clients can use.
//!
//! Release 0.4.0 kept the locks in a table of the database. The first lock request moves them to
//! the cluster state (the replicated map of users, settings and locks), and the table is dropped.
//! `engine::locks` describes both locations.

use std::sync::Arc;
use std::time::Duration;

use super::cluster_state::StateStore;
use super::database::LocalDatabase;
use crate::common::os;
use crate::engine::query::readers::Readers;
use crate::engine::{locks, running};
use crate::node::identity::monitor::IdentityMonitor;
use crate::node::messages::NodeChannels;
use crate::node::request_context::RequestContext;
use crate::node::requests::{Allowance, Answer, ProposeError};
use crate::node::shared::SharedState;
use crate::node::write_request::{Patience, SqlOptions, Statements, WriteKind};
use crate::replication::command::{Statement, Value};

/// What the database contains under the name of the lock table.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StoredLocks {
    Nothing,
    /// Quorlite's own lock table.
    Internal,
    /// A table that belongs to the user, but whose rows could be mistaken for the locks, which have
    /// moved to the cluster state.
    Outdated,
    /// An unrelated object that belongs to the user.
    UserDefined,
}

/// Runs a write, and waits for the answer.
type Run<'a> = &'a dyn Fn(&WriteKind, Allowance) -> Result<Answer, ProposeError>;

/// Knows where the named locks are stored, and turns a request for one into the writes it needs.
pub(crate) struct Locks {
    shared: Arc<SharedState>,
    readers: Arc<Readers>,
    monitor: Arc<IdentityMonitor>,
    database: Arc<LocalDatabase>,
    cluster_state: Arc<StateStore>,
}

impl Locks {
    pub(super) fn new(
        channels: &NodeChannels,
        readers: &Arc<Readers>,
        monitor: &Arc<IdentityMonitor>,
        database: &Arc<LocalDatabase>,
        cluster_state: &Arc<StateStore>,
    ) -> Self {
        Self {
            shared: Arc::clone(&channels.shared),
            readers: Arc::clone(readers),
            monitor: Arc::clone(monitor),
            database: Arc::clone(database),
            cluster_state: Arc::clone(cluster_state),
        }
    }

    fn stored(&self) -> Result<StoredLocks, ProposeError> {
        let result = self.database.query(&[Statement::plain(locks::is_ours_sql())]);
        let result = result
            .map_err(|error| ProposeError::NotReady(format!("nothing was written: {error}")))?;
        Ok(match result.first().map_or(&[][..], |rows| &rows.values) {
            [] => StoredLocks::Nothing,
            [Value::Integer(1), _] => StoredLocks::Internal,
            [_, Value::Integer(1)] if locks::has_moved(&self.cluster_state.get()) => {
                StoredLocks::Outdated
            }
            _ => StoredLocks::UserDefined,
        })
    }

    /// Whether a user's table hides the locks, so that writes which are fenced by a lock fail.
    /// Returns false while all read connections are busy, because a status report must not wait for
    /// one.
    pub(crate) fn are_hidden(&self) -> bool {
        let (busy, idle) = self.readers.counts();
        (busy == 0 || idle > 0)
            && locks::has_moved(&self.cluster_state.get())
            && matches!(self.stored(), Ok(StoredLocks::Outdated | StoredLocks::UserDefined))
    }

    /// Runs `kind` as a lock request if it writes only locks, and otherwise returns `None`. If the
    /// locks have moved to the cluster state and the old lock table still exists, also runs an
    /// empty write, which drops that table.
    pub(super) fn write_if_locks(
        &self,
        request: &RequestContext,
        kind: &WriteKind,
        patience: &Patience,
        run: Run<'_>,
    ) -> Result<Option<Answer>, ProposeError> {
        let WriteKind::Sql(statements, options @ SqlOptions { key: None, .. }) = kind else {
            return Ok(None);
        };
        if !locks::is_lock_request(&statements.batch) {
            return Ok(None);
        }
        let stored = self.stored()?;
        if stored == StoredLocks::UserDefined {
            return Ok(None);
        }
        if !self.shared.consensus.is_leading() {
            return Err(ProposeError::NotLeader);
        }
        self.cluster_state.begin(request, patience)?;
        let _under_way = Arc::clone(&self.shared.writes);
        // Allow the use of the reserved disk space, because the job that frees a full disk may need
        // a lock.
        let answer =
            run(&WriteKind::Locks(statements.clone(), options.clone()), Allowance::Reserve)?;
        if stored == StoredLocks::Internal && locks::has_moved(&self.cluster_state.get()) {
            // The lock request has committed, so a kill or a failure of the next write must not
            // affect it.
            running::set_current(None);
            // Any write drops the outdated table, so a later one does if this one fails.
            drop(run(&WriteKind::internal(Statements::plain(&[])), Allowance::Usual));
        }
        Ok(Some(answer))
    }

    /// Returns the time since the last event in which a holder may have lost its lock: a restore or
    /// a takeover (a manual failover).
    pub(crate) fn replaced_ago(&self) -> Option<Duration> {
        // Use the absolute difference, because a time far in the future comes from a wrong clock
        // and must not delay all locks until then.
        let taken_over =
            self.monitor.fork().map(|fork| os::unix_milliseconds().abs_diff(fork.unix_ms));
        taken_over.map(Duration::from_millis).into_iter().chain(self.restored_ago()).min()
    }

    /// Returns the time since the database was replaced, if the locks were stored in it at that
    /// time.
    fn restored_ago(&self) -> Option<Duration> {
        let ago = self.database.replaced_ago()?;
        let Some(moved_at) = locks::moved_at(&self.cluster_state.get()) else { return Some(ago) };
        let moved_ago = u128::try_from(self.shared.sql_time() - moved_at).ok()?;
        (ago.as_millis() >= moved_ago).then_some(ago)
    }
}
