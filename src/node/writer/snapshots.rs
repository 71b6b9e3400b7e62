//! Takes snapshots of the database for backups, digests and scrubs.
//!
//! A snapshot is a read transaction that the writer thread opens between two entries, so that it
//! corresponds to an exact log position. A snapshot does not wait for a flush or a checkpoint. It
//! does not wait for a long statement either, because the statement pauses to serve such requests.

use crate::common::os;
use crate::engine::state_machine::{SnapshotSource, StateMachine};
use crate::node::messages::{SnapshotAt, WriterMessage};
use crate::replication::raft::Index;

/// The requests for a snapshot at an entry that has not been applied yet.
#[derive(Default)]
pub(super) struct FutureSnapshots(Vec<SnapshotAt>);

impl FutureSnapshots {
    pub(super) fn add(&mut self, request: SnapshotAt) {
        self.0.push(request);
    }

    /// Serves the requests whose index or deadline has been reached.
    pub(super) fn serve_due(&mut self, machine: &mut StateMachine) {
        if self.0.is_empty() {
            return;
        }
        let (applied, now) = (machine.applied().index, os::now());
        let is_due = |request: &mut SnapshotAt| request.index <= applied || request.until <= now;
        for SnapshotAt { connection, reply, .. } in self.0.extract_if(.., is_due) {
            drop(reply.send(machine.snapshot_source().take_snapshot(connection)));
        }
    }

    /// Returns how many entries after `applied` may be applied before the next snapshot.
    pub(super) fn entries_before_next(&self, applied: Index) -> usize {
        let left = |index: Index| usize::try_from(index.saturating_sub(applied)).unwrap_or(1);
        self.0.iter().map(|request| left(request.index).max(1)).min().unwrap_or(usize::MAX)
    }
}

/// Whether `message` asks for a snapshot of the present database.
pub(super) fn is_request(message: &WriterMessage) -> bool {
    matches!(message, WriterMessage::Snapshot { .. } | WriterMessage::SnapshotSlice { .. })
}

/// Replies to a message for which `is_request` holds.
pub(super) fn serve(source: &mut SnapshotSource<'_>, message: WriterMessage) {
    match message {
        WriterMessage::Snapshot { connection, reply } => {
            drop(reply.send(source.take_snapshot(connection)));
        }
        WriterMessage::SnapshotSlice { connection, reply } => {
            drop(reply.send(source.take_slice(connection)));
        }
        _ => unreachable!("only pins come here"),
    }
}
