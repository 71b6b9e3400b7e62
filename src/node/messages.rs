//! The messages between the threads of a node: events for the consensus thread, orders for the
//! writer thread, and tasks for the scrub thread.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use crossbeam_channel::Sender;

use super::cluster::changes::ChangeRequest;
use super::cluster::membership::Membership;
use super::cluster::ranking::RankReport;
use super::cluster::routes::PeerRoutes;
use super::joining::error::JoinError;
use super::proposals::{NewEntry, Proposal, WriterRequest};
use super::requests::{MemberError, ProposeError};
use super::scrub::error::{RepairError, RepairRefusal, ScrubError};
use super::sessions::table::Sessions;
use super::shared::SharedState;
use super::status::PeerStatus;
use crate::db::fault::Fault;
use crate::db::mark::Standing;
use crate::db::running::CurrentWork;
use crate::db::scrub::Slice;
use crate::db::snapshot::{Snapshot, Unpinned};
use crate::os::PastUse;
use crate::raft::{EntryId, HardState, HistoryTag, Index, Message, NodeId, Term};
use crate::storage::Entry;
use crate::transport::ReplySlot;

/// An input to the consensus thread.
pub(super) enum ConsensusEvent {
    /// Append this command, or the pages it changes, to the log.
    Propose(Proposal),
    /// Append this command unchanged.
    ProposeAsIs(Proposal),
    /// Send a read index to `reply`, or drop `reply` if this node does not lead.
    Read { reply: Sender<Index> },
    /// The writer published sync progress in the shared state that the core needs now.
    Saved,
    /// The writer could not append the entries after `last`.
    AppendFailed { last: EntryId },
    /// The last failed append may be sent again at once: it lacked a body, or there is room now.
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
        tag: Option<HistoryTag>,
        reply: ReplySlot,
    },
    /// An append request ended without a response.
    AppendEnded { to: NodeId },
    /// A database transfer ended. `sent` is the snapshot's last entry, or `None` on failure.
    SnapshotEnded { to: NodeId, sent: Option<EntryId> },
    /// A member does not respond. `is_refused` means that its process is not running.
    Unreachable { from: NodeId, is_refused: bool },
    /// A member says that this node was removed by the entry at `index`.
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
    /// The peers answer at other addresses than before.
    RoutesFound(PeerRoutes),
    /// Change the membership.
    Change { request: ChangeRequest, reply: oneshot::Sender<Result<(), MemberError>> },
    /// Begin the log of a new cluster with these members.
    Bootstrap { membership: Membership, reply: oneshot::Sender<Result<(), JoinError>> },
    /// Set whether a snapshot that the core does not need goes to the writer for a repair.
    AwaitSnapshot { is_awaited: bool },
    /// Send a member the body it requested.
    SendBody { to: NodeId, sha256: String },
    /// Send a member the snapshot it requested.
    SendSnapshot { to: NodeId, reply: oneshot::Sender<Result<(), RepairRefusal>> },
    /// Stamp new entries with the current time, even if the log has later stamps.
    SetClockBack { reply: oneshot::Sender<Result<(), MemberError>> },
    /// Transfer leadership to the named node, or to the most suitable voter.
    StepDown { to: Option<String>, reply: oneshot::Sender<Result<(), MemberError>> },
    /// Say whether this node should lead.
    Report { reply: oneshot::Sender<RankReport> },
    /// A voter has said whether it should lead, or has not answered.
    Reported { from: NodeId, report: Option<RankReport> },
    /// A member has restarted, perhaps too fast for a heartbeat to fail.
    Restarted { id: NodeId },
    /// Tell the writer to stop, then exit.
    Stop,
}

/// A message from another node.
pub(super) struct IncomingMessage {
    pub(super) from: NodeId,
    pub(super) message: Message,
    pub(super) tag: Option<HistoryTag>,
    /// The entries of an append, with their bodies.
    pub(super) entries: Vec<Entry>,
    /// Takes the response, if the sender waits for one.
    pub(super) reply: Option<ReplySlot>,
}

/// A database received from a leader. Its file is whole and synced, and is removed after use.
pub(super) struct LeaderSnapshot {
    pub(super) file: PathBuf,
    pub(super) standing: Standing,
}

/// An input to the writer thread.
pub(super) enum WriterOrder {
    /// Save entries and apply the committed ones.
    AppendBatch(AppendBatch),
    /// Run a request and propose its changes.
    Run(WriterRequest),
    /// Open a read transaction between two batches.
    Pin { connection: Unpinned, reply: oneshot::Sender<Result<Snapshot, Fault>> },
    /// Open a short read transaction for a scrub.
    PinSlice { connection: Unpinned, reply: oneshot::Sender<Result<Slice, Fault>> },
    /// Open a read transaction at an exact entry, or at the deadline if that comes first.
    PinAt(PinAt),
    /// Stop applying until the leader's database has replaced the local one. `begun` receives the
    /// entry at which applying stopped.
    ApplyHold { hold: ApplyHold, begun: oneshot::Sender<EntryId> },
    /// Install the snapshot that an `ApplyHold` waits for.
    Repair(LeaderSnapshot),
    /// Resume applying, whether or not the snapshot has arrived.
    Resume,
    /// Return an unknown outcome to the callers of uncommitted entries.
    GiveUp,
    /// Remove a file that arrived and was not wanted.
    Discard(PathBuf),
    /// Make a checkpoint now, keeping `trailing` entries in the log.
    Checkpoint { trailing: u64, reply: oneshot::Sender<Result<bool, Fault>> },
    /// Let the writes of clients wait.
    HoldWrites(WriteHoldOrder),
    /// A liveness check.
    Ping { reply: Sender<()> },
    /// Release the disk reserve if the next write may need it.
    OpenReserve { reply: oneshot::Sender<()> },
    /// Try to make this many bytes free on the disk.
    MakeRoom { needed: u64, past_use: PastUse, reply: oneshot::Sender<()> },
    /// Make a last checkpoint and end.
    Stop,
}

pub(super) struct WriteHoldOrder {
    /// The hold ends with it.
    pub(super) holder: std::sync::Weak<()>,
    /// Gets a message once all earlier writes are applied.
    pub(super) begun: Sender<()>,
    pub(super) work: CurrentWork,
}

impl WriteHoldOrder {
    pub(super) fn is_over(&self) -> bool {
        self.holder.strong_count() == 0 || self.work.as_ref().is_some_and(|work| work.is_killed())
    }
}

/// A request for a snapshot at a given index.
pub(super) struct PinAt {
    pub(super) index: Index,
    pub(super) until: Instant,
    pub(super) connection: Unpinned,
    pub(super) reply: oneshot::Sender<Result<Snapshot, Fault>>,
}

/// The writer's share of one `Ready` from the Raft core.
#[derive(Default)]
pub(super) struct AppendBatch {
    /// The ready's number; 0 when there is nothing to save.
    pub(super) number: u64,
    /// Failed writes that the core knew of.
    pub(super) failures: u64,
    pub(super) hard_state: Option<HardState>,
    pub(super) install: Option<LeaderSnapshot>,
    pub(super) entries: Vec<NewEntry>,
    pub(super) commit: Index,
    pub(super) commit_once_durable: Index,
}

/// A request to stop applying until the leader's snapshot is installed.
pub(super) struct ApplyHold {
    /// Receives the new database's last entry, or an error.
    pub(super) done: Sender<Result<EntryId, RepairError>>,
    /// The snapshot, while its entry is not known to be committed here.
    pub(super) snapshot: Option<LeaderSnapshot>,
}

/// An input to the scrub thread.
pub(super) enum ScrubTask {
    /// Check the whole database now.
    Scrub(Option<TaskReply<ScrubError>>),
    /// A read has met a damaged page.
    CorruptRead,
    /// The entry with this index was made from other pages than this node has.
    Differs {
        index: Index,
        /// It continues another series of writes, so this node may have writes of its own.
        is_forked: bool,
    },
    /// Try to get rid of known damage.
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
    pub(super) events: Sender<ConsensusEvent>,
    pub(super) orders: Sender<WriterOrder>,
    pub(super) tasks: Sender<ScrubTask>,
    pub(super) shared: Arc<SharedState>,
    pub(super) sessions: Arc<Sessions>,
}

/// Sends a message to another thread and waits for its reply. `None` if the node is stopping.
pub(super) fn ask<M, T>(
    queue: &Sender<M>,
    message: impl FnOnce(oneshot::Sender<T>) -> M,
) -> Option<T> {
    let (reply, answer) = oneshot::channel();
    queue.send(message(reply)).ok()?;
    answer.recv().ok()
}
