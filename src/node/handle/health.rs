//! Decides whether this node may serve its data.
//!
//! A node refuses a request instead of answering from a database that is empty, damaged or known to
//! be behind the cluster. Each reason is a message that tells the operator what to do. Requests
//! wait briefly for a rebuild (`scrub::rebuild`), which replaces a database that has unrecoverable
//! pages, instead of failing.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use super::raft::RaftStatus;
use crate::common::util::injected_bug::{InjectedBug, planted};
use crate::engine::query::readers::Readers;
use crate::engine::run::fault::{Fault, FaultKind};
use crate::node::identity::monitor::IdentityMonitor;
use crate::node::messages::NodeChannels;
use crate::node::requests::{Level, ProposeError, ReadError};
use crate::node::shared::SharedState;
use crate::node::status::ReadFaults;
use crate::replication::transport::LocalNode;

const RESTORING: &str =
    "this node is restoring its first database; try again when /readyz says that it is ready";

const NOT_RECEIVED: &str =
    "this node does not have its cluster's data yet; try again when /readyz says that it is ready";

const NOT_APPLIED: &str = "this node has its data only in its log, and cannot apply that without a \
                           leader: start the other nodes, or see `quorlite help disaster`";

/// Advice for the operator of a single node.
pub(super) const REMEDY_ALONE: &str = "no other node has its data: `quorlite repair --from BACKUP` \
     restores the damaged pages and keeps all writes; if they hold no rows, the node heals itself; \
     if it cannot, and no backup has them, stop the node and save the other rows with quorlited \
     rescue; then start it, and restore a backup or that file with quorlite restore";

/// Advice for a single node when no page checksum identifies the damaged page.
const REMEDY_UNVERIFIED: &str = "no other node has its data: stop the node and save its rows with \
     quorlited rescue; then start it, and restore a backup or that file with quorlite restore";

/// Advice for a single node when the damaged page is in the WAL.
const REMEDY_WAL: &str = "restart the node, which rebuilds its WAL from the log";

/// Advice for the operator of a cluster.
const REMEDY_WITH_OTHERS: &str = "it repairs itself once it knows that the others are right; POST \
     /repair to this node, or quorlite repair, fetches the leader's database in any case; if all \
     nodes are damaged, `quorlite repair --from BACKUP` restores the pages";

/// The longest time for which a request waits for a rebuild. A small database is rebuilt in this
/// time, and clients rarely wait much longer.
const REQUEST_WAIT_MAX: Duration = Duration::from_secs(5);

const POLL_EVERY: Duration = Duration::from_millis(20);

/// Decides whether this node's data is fit for reads, writes and backups, and explains why not.
pub struct Health {
    shared: Arc<SharedState>,
    readers: Arc<Readers>,
    monitor: Arc<IdentityMonitor>,
    transport: Arc<LocalNode>,
    raft: Arc<RaftStatus>,
}

impl Health {
    pub(super) fn new(
        channels: &NodeChannels,
        readers: &Arc<Readers>,
        monitor: &Arc<IdentityMonitor>,
        transport: &Arc<LocalNode>,
        raft: &Arc<RaftStatus>,
    ) -> Self {
        Self {
            shared: Arc::clone(&channels.shared),
            readers: Arc::clone(readers),
            monitor: Arc::clone(monitor),
            transport: Arc::clone(transport),
            raft: Arc::clone(raft),
        }
    }

    /// Refuses writes while this node is known not to have the cluster's data.
    pub(crate) fn check_ready(&self) -> Result<(), ProposeError> {
        self.check_not_rolled_back()?;
        self.check_initialised()
    }

    pub(super) fn check_not_rolled_back(&self) -> Result<(), ProposeError> {
        self.rollback().map_or(Ok(()), |reason| Err(ProposeError::NotReady(reason)))
    }

    /// Refuses writes until the initial restore is done, and on a member whose data directory was
    /// wiped.
    pub(super) fn check_initialised(&self) -> Result<(), ProposeError> {
        if let Some(reason) = self.monitor.wiped_member_error() {
            return Err(ProposeError::NotReady(reason));
        }
        if !self.shared.is_restoring() {
            return Ok(());
        }
        if !self.shared.consensus.is_leading() {
            return Err(ProposeError::NotLeader);
        }
        Err(ProposeError::NotReady(RESTORING.to_owned()))
    }

    /// Refuses a write while a fault prevents entries from being applied. A load that `replaces`
    /// the database file is allowed despite damage, because it repairs the damage.
    pub(super) fn check_fault(&self, replaces: bool) -> Result<(), ProposeError> {
        let prevents = |fault: &Fault| !(replaces && fault.kind == FaultKind::Damaged);
        let Some(fault) = self.shared.writer.fault.get().filter(prevents) else {
            return Ok(());
        };
        Err(ProposeError::from_fault(&fault, format!("this node cannot write now: {fault}")))
    }

    /// If another node has performed a takeover (a manual failover) without this node, returns a
    /// message that explains what happened and what to do. Cheap.
    pub(crate) fn superseded(&self) -> Option<String> {
        self.shared.successor.get().map(ToString::to_string)
    }

    /// If a takeover or a fork keeps this node from serving, returns a message that explains what
    /// happened and what to do. Cheap.
    pub(crate) fn stop_reason(&self) -> Option<String> {
        self.superseded().or_else(|| self.shared.fork_stop.get())
    }

    /// If an archive has writes that this leader has lost, returns a message that explains what to
    /// do. The node then refuses SQL, but still leads, so that it can restore or claim.
    pub(crate) fn rollback(&self) -> Option<String> {
        let rollbacks = self.shared.rollbacks.edit();
        rollbacks.iter().find_map(Weak::upgrade).map(|reason| String::clone(&reason))
    }

    /// Makes [`Self::rollback`] return `reason`, until the caller drops it or a load succeeds.
    pub(crate) fn report_rollback(&self, reason: &Arc<String>) {
        let mut rollbacks = self.shared.rollbacks.edit();
        rollbacks.retain(|known| known.strong_count() > 0);
        rollbacks.push(Arc::downgrade(reason));
    }

    /// Whether requests are refused because a restore is pending.
    pub fn is_restoring(&self) -> bool {
        self.shared.is_restoring()
    }

    /// Allows reads and writes again.
    pub fn end_restoring(&self) {
        self.shared.set_restoring(false);
    }

    /// Whether this node has joined a cluster that has settings, and has not received them yet. The
    /// node may already have some of the data, but not the users that protect it.
    pub(crate) fn awaits_settings(&self) -> bool {
        !self.shared.is_caught_up()
            && self.shared.writer.cluster_state.get().settings_version()
                < self.monitor.join_state.identity().settings_at_join()
    }

    /// Returns the reason why this node refuses reads, if its database does not hold the cluster's
    /// data.
    pub(in crate::node) fn absent_data(&self) -> Option<String> {
        let Self { shared, monitor, .. } = self;
        // All of the node's data may be in log entries that it cannot apply yet.
        let is_only_in_log = || {
            !shared.is_caught_up()
                && monitor.is_database_empty()
                && shared.unapplied_since_start() > 0
                && !planted(InjectedBug::ReadsWithoutData)
        };
        self.awaited_data().or_else(|| is_only_in_log().then(|| NOT_APPLIED.to_owned()))
    }

    /// Like `absent_data`, but only for data that is expected to arrive.
    ///
    /// A node whose peers are gone may wait for a leader forever. That case is excluded here, so
    /// that the node still serves an incomplete backup and queries that read no table.
    pub(super) fn awaited_data(&self) -> Option<String> {
        let Self { shared, monitor, transport, .. } = self;
        let is_alone =
            || shared.consensus.with_raft(|view| view.membership.is_only(transport.id()));
        let expects_data = || match shared.unapplied_since_start() {
            0 => !is_alone(),
            _ => is_alone() || shared.consensus.has_leader(),
        };
        if let Some(reason) = monitor.wiped_member_error() {
            return Some(reason);
        }
        if planted(InjectedBug::ReadsWithoutData) {
            return None;
        }
        if shared.is_restoring() {
            return Some(RESTORING.to_owned());
        }
        if !shared.is_caught_up() && monitor.is_database_empty() && expects_data() {
            return Some(NOT_RECEIVED.to_owned());
        }
        None
    }

    /// Fails if this node would run the read itself but does not have the data. A read that a
    /// follower forwards to its leader needs no local data.
    pub(super) fn refuse_without_data(
        &self,
        level: Level,
        reads_table: impl Fn() -> bool,
    ) -> Result<(), ReadError> {
        let is_local = level == Level::None || self.shared.consensus.is_leading();
        if is_local
            && let Some(reason) = self.absent_data()
            && (self.awaited_data().is_some() || reads_table())
        {
            return Err(ReadError::Unavailable(reason));
        }
        Ok(())
    }

    /// Returns the fault that prevents applying entries or serving clients, if any.
    pub fn fault(&self) -> Option<String> {
        let fault = self.shared.writer.fault.get().map(|fault| fault.to_string());
        fault
            .or_else(|| self.shared.snapshot_transfers.refusal())
            .or_else(|| self.monitor.wiped_member_error())
    }

    /// Describes any known damage to the database and how to fix it.
    pub fn damage(&self) -> Option<String> {
        let damage = self.shared.damage()?;
        let readers = &self.readers;
        let remedy = if self.raft.cluster().members.len() > 1 {
            REMEDY_WITH_OTHERS
        } else if readers.has_unlocated_damage() {
            REMEDY_UNVERIFIED
        } else if readers.has_bad_frame() {
            REMEDY_WAL
        } else {
            REMEDY_ALONE
        };
        Some(format!("the database of this node is damaged ({damage}); {remedy}"))
    }

    /// Returns the reads that hit an I/O error or corruption.
    pub fn read_faults(&self) -> ReadFaults {
        self.shared.read_faults.get()
    }

    /// Whether this node has lost specific, known pages that a restart would not recover.
    pub(in crate::node) fn may_rebuild(&self) -> bool {
        let readers = &self.readers;
        !readers.unhealed().is_empty()
            && !readers.has_unlocated_damage()
            && !readers.has_bad_frame()
    }

    /// On a single node, waits briefly for a rebuild that is running or due. Returns true only if
    /// there was one and it has completed.
    pub(super) fn await_rebuild(&self, wait_max: Duration) -> bool {
        let shared = &self.shared;
        let is_pending = || self.may_rebuild() || shared.rebuild.get().is_running;
        if !is_pending() || shared.consensus.replication.get().has_others {
            return false;
        }
        let until = Instant::now() + wait_max.min(REQUEST_WAIT_MAX);
        while is_pending() {
            if shared.rebuild.get().has_failed || shared.is_stopping() || Instant::now() > until {
                return false;
            }
            std::thread::sleep(POLL_EVERY);
        }
        true
    }
}
