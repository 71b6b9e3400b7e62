//! The interface through which the HTTP API uses a running node.
//!
//! A handle either sends a message to the thread that owns the state and waits for the reply, or
//! reads on the caller's thread. Reads do not queue behind the writer.

mod admin;
pub(super) mod backups;
pub(super) mod digest;
mod entries;
pub(super) mod liveness;
pub(super) mod mirror;
pub(super) mod reads;
mod repair;
mod report;
mod sessions;
pub(super) mod writes;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use crossbeam_channel::Sender;

use self::backups::Backups;
use super::belonging::desk::Desk;
use super::board::{Board, Changes, NotApplied};
use super::consensus::EventSender;
use super::copying::IncomingCopy;
use super::legacy;
use super::loads::Loads;
use super::messages::{Event, Order, Task, ask};
use super::sessions::table::Sessions;
use super::status::{Cluster, DiskStatus, PeerStatus, ScrubBoard, Status};
use crate::command::Statement;
use crate::db::connection::Pragmas;
use crate::db::outcome::{Rows, StatementResult};
use crate::db::readers::{Gone, QueryOptions, ReadError, Readers};
use crate::raft::Index;
use crate::storage::Reader;
use crate::storage::outbox::Outbox;

/// A cloneable handle to the running node.
#[derive(Clone)]
pub struct Handle {
    pub(super) inner: Arc<Inner>,
}

pub(super) struct Inner {
    pub(super) events: Sender<Event>,
    /// The way for events that must not wait for the consensus thread to wake.
    pub(super) consensus: EventSender,
    pub(super) orders: Sender<Order>,
    pub(super) board: Arc<Board>,
    pub(super) readers: Arc<Readers>,
    pub(super) sessions: Arc<Sessions>,
    pub(super) backups: Backups,
    pub(super) loads: Loads,
    pub(super) log: Reader,
    pub(super) outbox: Option<Arc<Outbox>>,
    pub(super) tasks: Sender<Task>,
    pub(super) scrub: Mutex<ScrubBoard>,
    pub(super) desk: Desk,
    /// The write connection's pragmas at startup. Later entries may change some of them.
    pub(super) writer_pragmas: Pragmas,
    pub(super) own: Arc<crate::transport::Own>,
    pub(super) tick: Duration,
}

/// Why internal queries have no rows.
#[derive(Debug, thiserror::Error)]
pub(super) enum AskError {
    #[error("{0}")]
    NotRun(ReadError),
    /// SQLite's message.
    #[error("{0}")]
    Failed(String),
    #[error("no rows")]
    NoRows,
}

impl Inner {
    /// Runs internal queries on one read connection.
    pub(super) fn ask(&self, queries: &[Statement]) -> Result<Vec<Rows>, AskError> {
        let nobody: Gone = Arc::new(|| false);
        let outcomes = self.readers.query(queries, &QueryOptions::default(), &nobody);
        let outcomes = outcomes.map_err(AskError::NotRun)?.into_iter();
        let rows = outcomes.map(|outcome| match outcome.result {
            StatementResult::Rows(rows) => Ok(rows),
            StatementResult::Failed(text) => Err(AskError::Failed(text)),
            StatementResult::Written { .. } => Err(AskError::NoRows),
        });
        rows.collect()
    }
}

impl Handle {
    /// This node's cluster identity, and the commands that change it.
    pub(crate) fn desk(&self) -> &Desk {
        &self.inner.desk
    }

    /// The read connections, which also heal pages. A query goes through [`Self::begin_query`].
    pub(crate) fn readers(&self) -> &Readers {
        &self.inner.readers
    }

    /// The waits for a change of the database.
    pub(crate) fn changes(&self) -> &Changes {
        &self.inner.board.writer.changes
    }

    /// Whether a member runs release 0.1.0, so that the log must hold SQL that it can read. Cheap.
    pub(crate) fn is_legacy(&self) -> bool {
        legacy::is_legacy(&self.inner.board)
    }

    /// Whether this node may have lost entries or a vote, and does not vote as usual yet.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.inner.board.consensus.with_raft(|view| view.is_in_doubt)
    }

    /// Says what happened and what to do, if another node has taken over without this one. Cheap.
    pub(crate) fn superseded(&self) -> Option<String> {
        self.inner.board.successor.get().map(ToString::to_string)
    }

    /// Returns the prefix of every content tag: the cluster id, or a new name after a takeover.
    pub fn cluster_name(&self) -> String {
        self.inner.board.consensus.with_raft(|view| view.membership.history().to_owned())
    }

    /// Makes a checkpoint and compacts the log, keeping `trailing` entries. Returns false if
    /// nothing was applied since the last checkpoint.
    pub fn checkpoint(&self, trailing: u64) -> Result<bool, String> {
        let made = ask(&self.inner.orders, |reply| Order::Checkpoint { trailing, reply });
        made.ok_or("the node is stopping")?.map_err(|fault| fault.to_string())
    }

    /// Returns the full status. This walks the data directory and runs queries, so frequent callers
    /// should use cheaper methods such as [`Self::cluster`].
    pub fn status(&self) -> Status {
        Status::of(&self.inner)
    }

    /// Waits up to `wait_max` until the current commit index is applied.
    pub fn wait_applied(&self, wait_max: Duration) -> Result<(), String> {
        let commit = self.inner.board.consensus.raft().commit;
        self.inner.board.wait_applied(commit, wait_max).map_err(|error| match error {
            NotApplied::TimedOut => format!("timeout waiting for entry {commit} to be applied"),
            NotApplied::Stopping => "the node is stopping".to_owned(),
        })
    }

    /// Runs a trivial query to check that SQLite responds.
    pub fn probe_database(&self) -> Result<(), String> {
        self.inner.ask(&[Statement::plain("SELECT 1")]).map(drop).map_err(|error| error.to_string())
    }

    /// Returns the members and the leader.
    pub fn cluster(&self) -> Cluster {
        Cluster::of(&self.inner, self.inner.board.consensus.raft())
    }

    /// Returns the status of each peer, or an empty list if the node is stopping.
    pub fn peers(&self) -> Vec<PeerStatus> {
        ask(&self.inner.events, |reply| Event::Peers { reply }).unwrap_or_default()
    }

    /// Returns the progress of an incoming database copy, if any. Cheap.
    pub fn incoming_copy(&self) -> Option<IncomingCopy> {
        self.inner.board.copying.incoming()
    }

    /// Returns the commit index and the applied index. Cheap.
    pub fn progress(&self) -> (Index, Index) {
        let applied = self.inner.board.writer.applied();
        // The published commit index can lag behind the applied index.
        (self.inner.board.consensus.with_raft(|view| view.commit).max(applied), applied)
    }

    /// Whether this node is the leader and may serve reads and writes. Cheap.
    pub fn is_leader(&self) -> bool {
        self.inner.board.consensus.is_leading()
    }

    /// Whether a leader is known: this node or another.
    pub fn has_leader(&self) -> bool {
        self.inner.board.consensus.has_leader()
    }

    /// Whether every entry committed before startup is applied. Cheap.
    pub fn is_caught_up(&self) -> bool {
        self.inner.board.has_applied_all()
    }

    /// Counts unapplied entries that may hold acknowledged writes, which local reads miss. Cheap.
    pub fn unapplied(&self) -> u64 {
        self.inner.board.unapplied()
    }

    /// Counts the entries from before startup that are not applied yet. While there are any, the
    /// database may be far behind the acknowledged writes. Cheap.
    pub fn unapplied_since_start(&self) -> u64 {
        self.inner.board.unapplied_since_start()
    }

    /// Returns the fault that prevents applying entries or serving clients, if any.
    pub fn fault(&self) -> Option<String> {
        let fault = self.inner.board.writer.fault.get().map(|fault| fault.to_string());
        fault.or_else(|| self.inner.board.copying.refusal()).or_else(|| self.desk().astray())
    }

    /// Returns the disk space status.
    pub fn disk(&self) -> DiskStatus {
        self.inner.board.writer.room()
    }
}
