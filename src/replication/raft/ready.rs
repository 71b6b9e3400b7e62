//! The work that the Raft core hands to its driver, as plain data.
//!
//! The core performs no I/O. Its caller, the driver, collects a `Ready` with `Core::take_ready`,
//! and saves, sends and applies what it contains. The `raft` module comment specifies the required
//! order.

use super::configuration::Configuration;
use super::message::Message;
use super::types::{EntryId, EntryKind, HardState, Index, NodeId};

/// A batch of work for the driver: state to save, messages to send and entries to apply.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ready {
    /// The ascending number to pass to `Core::saved`; 0 if there is nothing to save.
    pub number: u64,
    /// The number of failed writes reported so far; see [`super::Core::append_failed`].
    pub failures: u64,
    /// The term and vote to sync with the rest of this batch.
    pub hard_state: Option<HardState>,
    /// A snapshot to install before `entries` are appended.
    pub install: Option<Install>,
    /// Entries to append and sync. If an index already exists, truncate the log from there first.
    pub entries: Vec<(EntryId, EntryKind)>,
    /// The commit index. Entries up to here may be applied. It never decreases.
    pub commit: Index,
    /// The commit index once this `Ready` and all earlier ones are fully saved. It is not valid
    /// earlier, even if the disk already holds this index.
    pub commit_once_durable: Index,
    /// Messages to send now. The state that they promise is durable.
    pub messages: Vec<(NodeId, Message)>,
    /// Appends to send now, each with as many entries as fit into one message.
    pub appends: Vec<Append>,
    /// Members that need a snapshot because the entries that they are missing have been compacted.
    pub snapshots: Vec<NodeId>,
    /// Confirmed reads as name and read index. Serve each once its index is applied.
    pub reads: Vec<(u64, Index)>,
    /// Reads that must be sent to another leader.
    pub reads_refused: Vec<u64>,
}

/// Entries to be read from the log and sent as one [`super::Payload::Append`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Append {
    /// The receiver.
    pub to: NodeId,
    /// The leader's term.
    pub term: u64,
    /// The entry that precedes the first entry to send.
    pub prev: EntryId,
    /// The last entry that may be sent; `prev.index` for a probe without entries.
    pub last: Index,
    /// The leader's commit index.
    pub commit: Index,
    /// The heartbeat round that the reply will confirm.
    pub round: u64,
}

/// A snapshot from the leader that replaces the database and the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Install {
    /// The last entry that the snapshot covers.
    pub last: EntryId,
    /// The configuration as of `last`.
    pub configuration: Configuration,
}

impl Ready {
    /// Whether this batch contains anything that must be written to disk.
    pub fn has_to_be_saved(&self) -> bool {
        self.hard_state.is_some() || self.install.is_some() || !self.entries.is_empty()
    }
}
