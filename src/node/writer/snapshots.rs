//! Takes snapshots of the database for backups, digests and scrubs.
//!
//! A snapshot is a read transaction that the writer thread opens between two entries, so that it
//! corresponds to an exact log position. A snapshot does not wait for a flush or a checkpoint. It
//! does not wait for a long statement either, because the statement periodically calls back to
//! serve snapshot requests.

use std::sync::Mutex;
use std::time::Duration;

use super::Writer;
use super::saving::LogSaver;
use crate::common::os;
use crate::engine::state_machine::SnapshotSource;
use crate::node::messages::{SnapshotAt, WriterMessage};
use crate::replication::raft::Index;

/// How often a running statement checks for snapshot requests. Ordinary writes finish sooner.
const CHECK_EVERY: Duration = Duration::from_millis(100);

impl Writer {
    pub(super) fn take_snapshot(&mut self, message: WriterMessage) {
        serve_snapshot(&mut self.machine.snapshot_source(), message);
    }

    /// Serves the snapshot requests whose index or deadline has been reached.
    pub(super) fn take_due_snapshots(&mut self) {
        if self.snapshots_at.is_empty() {
            return;
        }
        let (applied, now) = (self.machine.applied().index, os::now());
        let is_due = |request: &mut SnapshotAt| request.index <= applied || request.until <= now;
        for SnapshotAt { connection, reply, .. } in self.snapshots_at.extract_if(.., is_due) {
            serve_snapshot(
                &mut self.machine.snapshot_source(),
                WriterMessage::Snapshot { connection, reply },
            );
        }
    }

    /// Returns how many entries may be applied before the next requested snapshot.
    pub(super) fn entries_before_snapshot(&self) -> usize {
        let applied = self.machine.applied().index;
        let left = |index: Index| usize::try_from(index.saturating_sub(applied)).unwrap_or(1);
        self.snapshots_at
            .iter()
            .map(|request| left(request.index).max(1))
            .min()
            .unwrap_or(usize::MAX)
    }
}

/// Returns the callback that runs periodically during a statement. Once per `CHECK_EVERY`, it calls
/// `check` and serves the queued snapshot requests.
pub(super) fn statement_callback(
    saver: &Mutex<LogSaver>,
    mut source: SnapshotSource<'_>,
    mut check: impl FnMut(),
) -> impl FnMut() {
    let mut checked_at = os::now();
    move || {
        if os::since(checked_at) < CHECK_EVERY {
            return;
        }
        check();
        let is_snapshot = |message: &WriterMessage| {
            matches!(message, WriterMessage::Snapshot { .. } | WriterMessage::SnapshotSlice { .. })
        };
        let requests = {
            let mut saver = os::lock(saver);
            saver.take_messages();
            let (requests, others) = saver.database_messages.drain(..).partition(is_snapshot);
            saver.database_messages = others;
            requests
        };
        for message in requests {
            serve_snapshot(&mut source, message);
        }
        checked_at = os::now();
    }
}

fn serve_snapshot(source: &mut SnapshotSource<'_>, message: WriterMessage) {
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
