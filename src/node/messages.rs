//! The messages between the threads of a node.
//!
//! * `ConsensusEvent` goes to the consensus thread, which drives the Raft core.
//! * `WriterMessage` goes to the writer thread, which owns the log and SQLite's write connection.
//! * `ScrubTask` goes to the scrub thread, which finds and repairs corruption.
//!
//! A message that needs a response carries its own reply channel. A *body* in these messages is a
//! detached body: a file that a log entry refers to by SHA-256 instead of containing it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use crossbeam_channel::Sender;

use super::cluster::changes::ChangeRequest;
use super::cluster::membership::Membership;
use super::cluster::ranking::RankReport;
use super::cluster::routes::PeerRoutes;
use super::joining::error::JoinError;
use super::obstacles::Obstacle;
use super::proposals::{NewEntry, Proposal};
use super::requests::{MemberError, ProposeError};
use super::scrub::error::{RepairError, RepairRefusal, ScrubError};
use super::sessions::table::Sessions;
use super::shared::SharedState;
use super::status::PeerStatus;
use super::undo_trimming::UndoTrimming;
use super::write_request::WriteRequest;
use crate::engine::check::scrub::Slice;
use crate::engine::export::snapshot::{Snapshot, SnapshotConnection};
use crate::engine::files::mark::AppliedState;
use crate::engine::run::fault::Fault;
use crate::engine::running::CurrentWork;
use crate::replication::raft::{EntryId, HardState, Index, Message, NodeId, ProvenanceTag, Term};
use crate::replication::storage::Entry;
use crate::replication::transport::ReplySlot;

/// An input to the consensus thread.
pub(super) enum ConsensusEvent {
    /// Append this command to the log.
    Propose(Proposal),
    /// Send a read index to `reply`, or drop `reply` if this node does not lead.
    Read { reply: oneshot::Sender<Index> },
    /// The writer published sync progress in the shared state that the core needs now.
    Saved,
    /// The writer could not append the entries after `last`.
    AppendFailed { last: EntryId },
    /// The last failed append may be retried immediately, because its missing body or enough disk
    /// space is now available.
    AppendWanted,
    /// The log was compacted up to `start`.
    Compacted { start: EntryId },
    /// A Raft message from a peer.
    Message(IncomingMessage),
    /// Another node has sent its whole database.
    LeaderSnapshot {
        from: NodeId,
        term: Term,
        snapshot: LeaderSnapshot,
        tag: Option<ProvenanceTag>,
        reply: ReplySlot,
    },
    /// An append request ended without a response.
    AppendEnded { to: NodeId },
    /// A database transfer ended. `sent` is the snapshot's last entry, or `None` on failure.
    SnapshotEnded { to: NodeId, sent: Option<EntryId> },
    /// A member does not respond. `is_refused` means that its process is not running.
    Unreachable { from: NodeId, is_refused: bool },
    /// A member reports that this node was removed by the entry at `index`.
    Removed { index: Index },
    /// Send this body to the peers, and reply when a majority holds it or cannot store it.
    ReplicateBody { sha256: String, reply: Sender<Result<(), ProposeError>> },
    /// Stop sending this body.
    WithdrawBody { sha256: String },
    /// A member holds a body.
    BodyHeld { by: NodeId, sha256: String },
    /// A member has no disk space for a body.
    BodyRefused { by: NodeId, sha256: String },
    /// A liveness check.
    Ping { reply: Sender<()> },
    /// Report the status of the peers.
    Peers { reply: oneshot::Sender<Vec<PeerStatus>> },
    /// A member announced its address, which may differ from the one in the log.
    AddressAnnounced { id: NodeId, address: String },
    /// The addresses at which the peers can be reached have changed.
    RoutesFound(PeerRoutes),
    /// Change the membership.
    Change { request: ChangeRequest, reply: oneshot::Sender<Result<(), MemberError>> },
    /// Begin the log of a new cluster with these members.
    Bootstrap { membership: Membership, reply: oneshot::Sender<Result<(), JoinError>> },
    /// Set whether a snapshot that the Raft core does not need is passed to the writer for a
    /// repair.
    AwaitSnapshot { is_awaited: bool },
    /// Send a member the body it requested.
    SendBody { to: NodeId, sha256: String },
    /// Send a member the snapshot it requested.
    SendSnapshot { to: NodeId, reply: oneshot::Sender<Result<(), RepairRefusal>> },
    /// Stamp new entries with the current time, even if the log has later stamps.
    SetClockBack { reply: oneshot::Sender<Result<(), MemberError>> },
    /// Transfer leadership to the named node, or to the most suitable voter.
    StepDown { to: Option<String>, reply: oneshot::Sender<Result<(), MemberError>> },
    /// Report whether this node should lead.
    Report { reply: oneshot::Sender<RankReport> },
    /// A voter has reported whether it should lead. `report` is `None` if the voter did not
    /// respond.
    Reported { from: NodeId, report: Option<RankReport> },
    /// A member has restarted, perhaps too fast for a heartbeat to fail.
    Restarted { id: NodeId },
    /// Stop the writer, then exit.
    Stop,
}

/// A message from another node.
pub(super) struct IncomingMessage {
    pub(super) from: NodeId,
    pub(super) message: Message,
    /// Identifies the sender's last committed entry, so that forked logs can be detected.
    pub(super) tag: Option<ProvenanceTag>,
    /// The entries of an append, with their bodies.
    pub(super) entries: Vec<Entry>,
    /// Receives the response, if the sender waits for one.
    pub(super) reply: Option<ReplySlot>,
}

/// A database received from a leader. Its file is complete and synced, and is removed after use.
pub(super) struct LeaderSnapshot {
    pub(super) file: PathBuf,
    pub(super) applied_state: AppliedState,
}

/// An input to the writer thread.
pub(super) enum WriterMessage {
    /// Save entries and apply the committed ones.
    AppendBatch(AppendBatch),
    /// Run a request and propose its changes.
    Run(WriteRequest),
    /// Open a read transaction between two batches.
    Snapshot { connection: SnapshotConnection, reply: oneshot::Sender<Result<Snapshot, Fault>> },
    /// Open a short read transaction for a scrub.
    SnapshotSlice { connection: SnapshotConnection, reply: oneshot::Sender<Result<Slice, Fault>> },
    /// Open a read transaction at an exact entry, or at the deadline if that comes first.
    SnapshotAt(SnapshotAt),
    /// Stop applying until the leader's database has replaced the local one. `begun` receives the
    /// entry at which applying stopped.
    ApplyHold { hold: ApplyHold, begun: oneshot::Sender<EntryId> },
    /// Install the snapshot that an `ApplyHold` waits for.
    Repair(LeaderSnapshot),
    /// Resume applying, whether or not the snapshot has arrived.
    Resume,
    /// Report an unknown outcome to the callers of uncommitted entries.
    GiveUp,
    /// Remove a received file that is not needed.
    Discard(PathBuf),
    /// Make a checkpoint now, keeping `trailing` entries in the log.
    Checkpoint { trailing: u64, reply: oneshot::Sender<Result<bool, Fault>> },
    /// Erase old data from the files, and reply with what prevents that. The leader's archives have
    /// the entries up to `archived`.
    Erase { archived: Index, reply: oneshot::Sender<Result<(), Obstacle>> },
    /// Pause the writes of clients.
    HoldWrites(WriteHoldRequest),
    /// A liveness check.
    Ping { reply: Sender<()> },
    /// Release the disk reserve if the next write may need it.
    OpenReserve { reply: oneshot::Sender<()> },
    /// Try to make this many bytes free on the disk.
    FreeDiskSpace { needed: u64, undo_use: UndoTrimming, reply: oneshot::Sender<()> },
    /// Make a final checkpoint and exit.
    Stop,
}

/// A request to pause the writes of clients.
pub(super) struct WriteHoldRequest {
    /// The hold ends when the requester drops its strong reference.
    pub(super) holder: std::sync::Weak<()>,
    /// Receives a message once all earlier writes are applied.
    pub(super) begun: Sender<()>,
    /// The requester's item in the list of running work. Killing it ends the hold.
    pub(super) work: CurrentWork,
}

impl WriteHoldRequest {
    pub(super) fn is_over(&self) -> bool {
        self.holder.strong_count() == 0 || self.work.as_ref().is_some_and(|work| work.is_killed())
    }
}

/// A request for a snapshot at a given index.
pub(super) struct SnapshotAt {
    pub(super) index: Index,
    pub(super) until: Instant,
    pub(super) connection: SnapshotConnection,
    pub(super) reply: oneshot::Sender<Result<Snapshot, Fault>>,
}

/// The writer's share of one `Ready` from the Raft core.
#[derive(Default)]
pub(super) struct AppendBatch {
    /// The number of the `Ready`; 0 if there is nothing to save.
    pub(super) number: u64,
    /// The number of failed log writes that had been reported to the core when it produced the
    /// `Ready`.
    pub(super) failures: u64,
    pub(super) hard_state: Option<HardState>,
    /// A snapshot from the leader that is to replace the database.
    pub(super) install: Option<LeaderSnapshot>,
    pub(super) entries: Vec<NewEntry>,
    pub(super) commit: Index,
    /// The commit index that becomes valid once this batch and all earlier batches are saved.
    pub(super) commit_once_durable: Index,
}

/// A request to stop applying until the leader's snapshot is installed.
pub(super) struct ApplyHold {
    /// Receives the new database's last entry, or an error.
    pub(super) done: Sender<Result<EntryId, RepairError>>,
    /// Holds the received snapshot until this node knows that its last entry is committed.
    pub(super) snapshot: Option<LeaderSnapshot>,
}

/// An input to the scrub thread.
pub(super) enum ScrubTask {
    /// Check the whole database now.
    Scrub(Option<TaskReply<ScrubError>>),
    /// A read has encountered a damaged page.
    CorruptRead,
    /// The entry with this index was based on pages that differ from this node's.
    Differs {
        index: Index,
        /// The entry continues a different series of writes, so this node may have writes that the
        /// cluster does not.
        is_forked: bool,
    },
    /// Try to repair known damage.
    Heal,
    /// Check whether the local data matches a majority.
    Compare,
    /// Request this body from the peers.
    FetchBody(String),
    /// Replace the database with the leader's.
    Repair(Option<TaskReply<RepairError>>),
    Stop,
}

/// Receives the result of a task.
pub(super) type TaskReply<E> = oneshot::Sender<Result<(), E>>;

/// The queues of the node's threads, and the state that they share.
pub(super) struct NodeChannels {
    /// The queue of the consensus thread.
    pub(super) events: Sender<ConsensusEvent>,
    pub(super) writer_queue: Sender<WriterMessage>,
    /// The queue of the scrub thread.
    pub(super) tasks: Sender<ScrubTask>,
    pub(super) shared: Arc<SharedState>,
    pub(super) sessions: Arc<Sessions>,
}

/// Sends a message to another thread and waits for its reply. Returns `None` if the node is
/// stopping.
pub(super) fn ask<M, T>(
    queue: &Sender<M>,
    message: impl FnOnce(oneshot::Sender<T>) -> M,
) -> Option<T> {
    let (reply, answer) = oneshot::channel();
    queue.send(message(reply)).ok()?;
    answer.recv().ok()
}
