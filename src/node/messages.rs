//! The messages between the threads of a node: events for the consensus thread, orders for the
//! writer thread, and tasks for the scrub thread.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use crossbeam_channel::Sender;

use super::board::Board;
use super::cluster::changes::ChangeRequest;
use super::cluster::membership::Membership;
use super::proposals::{NewEntry, Proposal, Request};
use super::requests::MemberError;
use super::status::PeerStatus;
use crate::db::mark::Standing;
use crate::db::scrub::Slice;
use crate::db::snapshot::{Snapshot, Unpinned};
use crate::raft::{EntryId, HardState, Index, Message, NodeId, Term};
use crate::storage::Entry;

/// What the consensus thread is told.
pub(super) enum Event {
    /// Put this into the log, or what it changes.
    Propose(Proposal),
    /// Put this into the log as it is.
    Place(Proposal),
    /// Give a read index to `reply`, or nothing when this node does not lead.
    Read { reply: Sender<Index> },
    /// The writer's disk holds more than it did, as the board says, and it matters now.
    Saved,
    /// The writer could not write anything behind `last`.
    AppendFailed { last: EntryId },
    /// Entries up to `start` have left the log.
    Compacted { start: EntryId },
    /// Another node says something.
    Message(Arrival),
    /// Another node has sent its whole database.
    Copy { from: NodeId, term: Term, copy: Copy, reply: Sender<Message> },
    /// An append has ended without an answer.
    AppendEnded { to: NodeId },
    /// Sending the database has ended: what was sent, or that it was not.
    CopyEnded { to: NodeId, sent: Option<EntryId> },
    /// A member does not answer; its process is not there if `is_refused`.
    Unreachable { from: NodeId, is_refused: bool },
    /// A member says that this node was removed by the entry at `index`.
    Removed { index: Index },
    /// Hand this body to the others; `reply` when a majority holds it.
    HandBody { sha256: String, reply: Sender<()> },
    /// Nobody is to be handed this body any more.
    KeepBody { sha256: String },
    /// A member holds a body.
    BodyHeld { by: NodeId, sha256: String },
    /// Show that you live.
    Pulse { reply: Sender<()> },
    /// Say how the other members are doing.
    Peers { reply: Sender<Vec<PeerStatus>> },
    /// This member is to be found at another address than the log says.
    Met { id: NodeId, address: String },
    /// Change the members.
    Change { request: ChangeRequest, reply: Sender<Result<(), MemberError>> },
    /// Begin the log of a new cluster with these members.
    Found { membership: Membership, reply: Sender<Result<(), String>> },
    /// From now on, or no longer, a database that the core has no need of is for the writer.
    AwaitCopy { is_awaited: bool },
    /// Hand this member a body, which it has asked for.
    SendBody { to: NodeId, sha256: String },
    /// Send this member the whole database, which it has asked for.
    SendCopy { to: NodeId, reply: Sender<Result<(), String>> },
    /// Stamp entries with the time from now on, though there are later stamps.
    SetClockBack { reply: Sender<Result<(), MemberError>> },
    /// Hand leadership to the node of this name, or to whoever is best.
    StepDown { to: Option<String>, reply: Sender<Result<(), MemberError>> },
    /// Say goodbye to the writer and end.
    Stop,
}

/// A message from another node.
pub(super) struct Arrival {
    pub(super) from: NodeId,
    pub(super) message: Message,
    /// The entries of an append, with their bodies.
    pub(super) entries: Vec<Entry>,
    /// Takes an answer, while the other waits for one.
    pub(super) reply: Option<Sender<Message>>,
}

/// A database received from a leader.
pub(super) struct Copy {
    pub(super) file: PathBuf,
    pub(super) standing: Standing,
}

/// What the writer thread is told.
pub(super) enum Order {
    /// Save this, and apply what is committed.
    Append(Append),
    /// Run this, and have what it changes put into the log.
    Run(Request),
    /// Open a read transaction between two batches.
    Pin { connection: Unpinned, reply: Sender<Result<Pinned, String>> },
    /// The same for a look at some pages.
    PinSlice { connection: Unpinned, reply: Sender<Result<Slice, String>> },
    /// The same at exactly this entry, or where the database is when the time is over.
    PinAt(PinAt),
    /// Apply nothing until a copy of the leader's database has taken the place of this one.
    Hold(Hold),
    /// That copy.
    Repair(Copy),
    /// Apply again, whether it has come or not.
    GoOn,
    /// Nobody knows any more whether what waits will be committed: tell those who wait.
    GiveUp,
    /// Remove a file that arrived and was not wanted.
    Discard(PathBuf),
    /// Make a checkpoint now, keeping `trailing` entries in the log.
    Checkpoint { trailing: u64, reply: Sender<Result<bool, String>> },
    /// Show that you live.
    Pulse { reply: Sender<()> },
    /// What comes next may use the reserve of the disk.
    OpenReserve { reply: Sender<()> },
    /// Make a last checkpoint and end.
    Stop,
}

/// A snapshot and what it stands for.
pub(super) struct Pinned {
    pub(super) snapshot: Snapshot,
    pub(super) standing: Standing,
}

/// Somebody who waits for a snapshot at one entry.
pub(super) struct PinAt {
    pub(super) index: Index,
    pub(super) until: Instant,
    pub(super) connection: Unpinned,
    pub(super) reply: Sender<Result<Pinned, String>>,
}

/// A copy of the leader's database that takes the place of everything.
pub(super) struct Install {
    /// The copy, whole and synced; removed once it is in place.
    pub(super) file: PathBuf,
    pub(super) standing: Standing,
}

/// What one ready of the core asks of the disk and of SQLite.
#[derive(Default)]
pub(super) struct Append {
    /// The ready's number; 0 when there is nothing to save.
    pub(super) number: u64,
    /// Failed writes that the core knew of.
    pub(super) failures: u64,
    pub(super) hard_state: Option<HardState>,
    pub(super) install: Option<Install>,
    pub(super) entries: Vec<NewEntry>,
    pub(super) commit: Index,
    pub(super) commit_once_durable: Index,
}

/// Somebody who waits for the exchange.
pub(super) struct Hold {
    /// Told the entry at which applying has stopped.
    pub(super) begun: Sender<EntryId>,
    /// Told the entry that the new database stands for, or why there is none.
    pub(super) done: Sender<Result<EntryId, String>>,
    /// The copy, while its entry is not known to be committed here.
    pub(super) copy: Option<Copy>,
}

impl Hold {
    pub(super) fn begun(self, applied: EntryId) -> Self {
        // Whoever asked may have gone; then the hold is ended soon.
        self.begun.try_send(applied).ok();
        self
    }
}

/// What the thread is told.
pub(in crate::node) enum Task {
    /// Read everything now.
    Scrub(Option<TaskReply>),
    /// See whether a majority holds the same as this node.
    Compare,
    /// Ask the others for this body.
    FetchBody(String),
    /// Exchange the database for the leader's.
    Repair(Option<TaskReply>),
    Stop,
}

/// Takes what came of it.
pub(in crate::node) type TaskReply = Sender<Result<(), String>>;

/// The queues of the node's threads, and the board that they share.
pub(super) struct Wires {
    pub(super) events: Sender<Event>,
    pub(super) orders: Sender<Order>,
    pub(super) tasks: Sender<Task>,
    pub(super) board: Arc<Board>,
}
