//! `Handle`, the interface through which the HTTP API and the background jobs use a running node.
//!
//! A method either sends a message to the thread that owns the state (the consensus, writer or
//! scrub thread) and waits for the reply, or reads shared state and the database on the caller's
//! thread. Reads therefore do not queue behind the writer.
//!
//! The submodules add methods by topic. The main ones are `writes`, `reads`, `sessions` and
//! `backups`.

mod admin;
pub(super) mod backups;
pub(super) mod cluster_state;
pub(super) mod digest;
mod directory_findings;
mod entries;
mod erasing;
mod killing;
pub(super) mod liveness;
mod locks;
pub(super) mod mirror;
pub(super) mod reads;
mod rebuild;
mod repair;
pub(super) mod routes;
mod sessions;
mod status;
mod time_travel;
pub(super) mod undo;
mod write_hold;
pub(super) mod writes;

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use crossbeam_channel::Sender;

use self::backups::BackupTracker;
use super::consensus::EventSender;
use super::identity::monitor::IdentityMonitor;
use super::loads::UploadStore;
use super::messages::{ConsensusEvent, ScrubTask, WriterMessage, ask};
use super::request_context::RequestContext;
use super::sessions::table::Sessions;
use super::shared::{ChangeNotifier, NotApplied, SharedState};
use super::snapshot_transfers::IncomingCopy;
use super::status::{Cluster, DiskStatus, PeerStatus, SharedScrub, Status};
use crate::engine::query::readers::{Gone, QueryOptions, ReadError, Readers};
use crate::engine::run::connection::Pragmas;
use crate::engine::run::outcome::{Rows, StatementResult};
use crate::replication::command::Statement;
use crate::replication::raft::Index;
use crate::replication::storage::Reader;

/// A cloneable handle to the running node.
#[derive(Clone)]
pub struct Handle {
    pub(super) inner: Arc<HandleInner>,
    /// The request on whose behalf this handle writes.
    pub(super) request: Arc<RequestContext>,
}

pub(super) struct HandleInner {
    /// The queue of the consensus thread.
    pub(super) events: Sender<ConsensusEvent>,
    /// Handles an event on the caller's thread if possible, which avoids waiting for the consensus
    /// thread to wake.
    pub(super) consensus: EventSender,
    pub(super) writer: Sender<WriterMessage>,
    pub(super) shared: Arc<SharedState>,
    pub(super) readers: Arc<Readers>,
    pub(super) sessions: Arc<Sessions>,
    /// Whether this node was started with `-fk`.
    pub(super) has_foreign_keys_flag: bool,
    pub(super) backups: BackupTracker,
    pub(super) loads: UploadStore,
    /// Reads the Raft log.
    pub(super) log: Reader,
    /// The queue of the scrub thread.
    pub(super) tasks: Sender<ScrubTask>,
    pub(super) scrub: Mutex<SharedScrub>,
    pub(super) monitor: IdentityMonitor,
    /// The write connection's pragmas at startup. Later entries may change some of them.
    pub(super) writer_pragmas: Pragmas,
    pub(super) transport: Arc<crate::replication::transport::LocalNode>,
    /// The length of one Raft tick.
    pub(super) tick: Duration,
}

/// The reason why an internal query returned no result set.
#[derive(Debug, thiserror::Error)]
pub(super) enum InternalQueryError {
    #[error("{0}")]
    NotRun(ReadError),
    /// The statement failed with this message from SQLite.
    #[error("{0}")]
    Failed(String),
    #[error("no rows")]
    NoRows,
}

impl HandleInner {
    /// Runs internal queries on one read connection.
    pub(super) fn query(&self, queries: &[Statement]) -> Result<Vec<Rows>, InternalQueryError> {
        let never_gone: Gone = Arc::new(|| false);
        let outcomes = self.readers.query(queries, &QueryOptions::default(), &never_gone);
        let outcomes = outcomes.map_err(InternalQueryError::NotRun)?.into_iter();
        let rows = outcomes.map(|outcome| match outcome.result {
            StatementResult::Rows(rows) => Ok(rows),
            StatementResult::Failed(text) => Err(InternalQueryError::Failed(text)),
            StatementResult::Written { .. } => Err(InternalQueryError::NoRows),
        });
        rows.collect()
    }
}

impl Handle {
    /// Returns a handle with a new request context. All writes of that request must use it.
    pub(crate) fn for_request(&self) -> Self {
        Self { inner: Arc::clone(&self.inner), request: Arc::default() }
    }

    pub(crate) fn request(&self) -> &RequestContext {
        &self.request
    }

    /// Returns the monitor of this node's cluster identity, which also runs the commands that
    /// change it.
    pub(crate) fn monitor(&self) -> &IdentityMonitor {
        &self.inner.monitor
    }

    /// Returns the pool of read connections, which also repairs damaged pages. Run queries through
    /// [`Self::begin_query`] instead of using the pool directly.
    pub(crate) fn readers(&self) -> &Readers {
        &self.inner.readers
    }

    /// Returns the notifier on which threads wait for the database to change.
    pub(crate) fn changes(&self) -> &ChangeNotifier {
        &self.inner.shared.writer.changes
    }

    /// Whether this node may have lost log entries or its vote, and therefore does not vote
    /// normally yet.
    pub(crate) fn distrusts_log(&self) -> bool {
        self.inner.shared.consensus.with_raft(|view| view.distrusts_log)
    }

    /// If another node has performed a takeover (a manual failover) without this node, returns a
    /// message that explains what happened and what to do. Cheap.
    pub(crate) fn superseded(&self) -> Option<String> {
        self.inner.shared.successor.get().map(ToString::to_string)
    }

    /// If an archive has writes that this leader has lost, returns a message that explains what to
    /// do. The node then refuses SQL, but still leads, so that it can restore or claim.
    pub(crate) fn rollback(&self) -> Option<String> {
        let rollbacks = self.inner.shared.rollbacks.edit();
        rollbacks.iter().find_map(Weak::upgrade).map(|reason| String::clone(&reason))
    }

    /// Makes [`Self::rollback`] return `reason`, until the caller drops it or a load succeeds.
    pub(crate) fn report_rollback(&self, reason: &Arc<String>) {
        let mut rollbacks = self.inner.shared.rollbacks.edit();
        rollbacks.retain(|known| known.strong_count() > 0);
        rollbacks.push(Arc::downgrade(reason));
    }

    pub(crate) fn is_sole_voter(&self) -> bool {
        let id = self.cluster().id;
        self.inner.shared.consensus.with_raft(|view| {
            view.membership.voters() == 1
                && view.membership.members.get(&id).is_some_and(|own| own.is_voter)
        })
    }

    /// The term at which the last manual recovery began, or 0.
    pub(crate) fn recovery_term(&self) -> u64 {
        self.inner.shared.consensus.with_raft(|view| view.membership.since)
    }

    /// If a takeover or a fork keeps this node from serving, returns a message that explains what
    /// happened and what to do. Cheap.
    pub(crate) fn stop_reason(&self) -> Option<String> {
        self.superseded().or_else(|| self.inner.shared.fork_stop.get())
    }

    /// Returns the prefix of every content tag (the string that identifies the data in a backup).
    /// This is the cluster id, or a new name after a takeover.
    pub fn cluster_name(&self) -> String {
        self.inner.shared.consensus.with_raft(|view| view.membership.timeline().to_owned())
    }

    /// Makes a checkpoint and compacts the log, keeping `trailing` entries. Returns false if
    /// nothing was applied since the last checkpoint.
    pub fn checkpoint(&self, trailing: u64) -> Result<bool, String> {
        let result = ask(&self.inner.writer, |reply| WriterMessage::Checkpoint { trailing, reply });
        result.ok_or("the node is stopping")?.map_err(|fault| fault.to_string())
    }

    /// Returns the full status. This walks the data directory and runs queries, so frequent callers
    /// should use cheaper methods such as [`Self::cluster`].
    pub fn status(&self) -> Status {
        Status::gather(&self.inner)
    }

    /// Waits up to `wait_max` until the current commit index is applied.
    pub fn wait_applied(&self, wait_max: Duration) -> Result<(), String> {
        let commit = self.inner.shared.consensus.raft().commit;
        self.inner.shared.wait_applied(commit, wait_max).map_err(|error| match error {
            NotApplied::TimedOut => format!("timeout waiting for entry {commit} to be applied"),
            NotApplied::Stopping => "the node is stopping".to_owned(),
        })
    }

    /// Runs a trivial query to check that SQLite responds.
    pub fn probe_database(&self) -> Result<(), String> {
        self.inner
            .query(&[Statement::plain("SELECT 1")])
            .map(drop)
            .map_err(|error| error.to_string())
    }

    /// Returns the members and the leader.
    pub fn cluster(&self) -> Cluster {
        Cluster::from_view(&self.inner, self.inner.shared.consensus.raft())
    }

    /// Returns the status of each peer, or an empty list if the node is stopping.
    pub fn peers(&self) -> Vec<PeerStatus> {
        ask(&self.inner.events, |reply| ConsensusEvent::Peers { reply }).unwrap_or_default()
    }

    /// Returns the progress of the snapshot that this node is receiving, if any. Cheap.
    pub fn incoming_copy(&self) -> Option<IncomingCopy> {
        self.inner.shared.snapshot_transfers.incoming()
    }

    /// Returns the commit index and the applied index. Cheap.
    pub fn progress(&self) -> (Index, Index) {
        let applied = self.inner.shared.writer.applied();
        // The published commit index can lag behind the applied index.
        (self.inner.shared.consensus.with_raft(|view| view.commit).max(applied), applied)
    }

    /// The node's role in Raft, as `/status` names it.
    pub(crate) fn role(&self) -> &'static str {
        self.inner.shared.consensus.with_raft(|view| view.role)
    }

    /// Whether this node is the leader and may serve reads and writes. Cheap.
    pub fn is_leader(&self) -> bool {
        self.inner.shared.consensus.is_leading()
    }

    /// Whether a leader is known: this node or another.
    pub fn has_leader(&self) -> bool {
        self.inner.shared.consensus.has_leader()
    }

    /// Whether every entry committed before startup is applied. Cheap.
    pub fn is_caught_up(&self) -> bool {
        self.inner.shared.has_applied_all()
    }

    /// Counts unapplied entries that may hold acknowledged writes, which local reads miss. Cheap.
    pub fn unapplied(&self) -> u64 {
        self.inner.shared.unapplied()
    }

    /// Counts the entries from before startup that are not applied yet. While there are any, the
    /// database may be far behind the acknowledged writes. Cheap.
    pub fn unapplied_since_start(&self) -> u64 {
        self.inner.shared.unapplied_since_start()
    }

    /// Returns the fault that prevents applying entries or serving clients, if any.
    pub fn fault(&self) -> Option<String> {
        let fault = self.inner.shared.writer.fault.get().map(|fault| fault.to_string());
        fault
            .or_else(|| self.inner.shared.snapshot_transfers.refusal())
            .or_else(|| self.monitor().wiped_member_error())
    }

    /// Returns the disk space status.
    pub fn disk(&self) -> DiskStatus {
        self.inner.shared.writer.disk_space()
    }
}
