//! Backups in the node simulation. A node takes a snapshot and keeps it pinned (open) for a while
//! as writes continue. The backup is then compared with the state that the nodes had after the same
//! log entry.

use std::io::Read as _;

use rusqlite::Connection;

use super::invariants::read_state;
use super::node::{PendingSnapshot, RunningNode};
use super::world::World;
use crate::engine::export::pages::{Journal, Pages};
use crate::engine::export::snapshot::{self, Snapshot};
use crate::node::messages::WriterMessage;
use crate::replication::raft::Index;

/// The longest time that a snapshot stays pinned, in milliseconds. Several transactions commit
/// meanwhile.
const PINNED_MAX: u64 = 1_000;

/// The next backup is delayed by one millisecond per this many bytes of the database, so that a
/// large database costs little CPU time.
const BYTES_PER_MILLISECOND: u64 = 500;

pub(super) enum BackupState {
    Requested(PendingSnapshot),
    Open { index: Index, pages: Box<Pages>, until: u64 },
}

impl RunningNode {
    /// Asks the writer for a snapshot.
    pub(super) fn take_snapshot(&self) -> PendingSnapshot {
        let handle = &self.parts.handle;
        let connection = snapshot::connect(&handle.readers().path()).expect("the database opens");
        let (reply, pinned) = oneshot::channel();
        handle
            .channels()
            .writer_queue
            .send(WriterMessage::Snapshot { connection, reply })
            .expect("the writer is there");
        pinned
    }
}

pub(super) fn open(snapshot: Snapshot) -> Pages {
    Pages::new(snapshot, Journal::Wal).expect("there are pages")
}

pub(super) fn read_all(mut pages: Pages) -> Vec<u8> {
    let mut bytes = Vec::new();
    pages.read_to_end(&mut bytes).expect("pages can be read");
    super::corruption::assert_intact(&bytes);
    bytes
}

impl World {
    /// Advances the backup of node `at` by one step: requests a snapshot, opens it, or reads and
    /// checks it.
    pub(super) fn back_up(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let Some(running) = &mut node.running else { return };
        running.backup = match running.backup.take() {
            None if self.now >= self.backs_up_at && self.random.chance(10) => {
                self.backs_up_at = self.now + PINNED_MAX;
                Some(BackupState::Requested(running.take_snapshot()))
            }
            Some(BackupState::Requested(pinning)) if pinning.has_message() => {
                let pinned = pinning.recv().expect("it is there");
                let snapshot = pinned.expect("a snapshot can be pinned");
                self.backs_up_at += snapshot.bytes() / BYTES_PER_MILLISECOND;
                let (index, pages) =
                    (snapshot.applied_state().applied.index, Box::new(open(snapshot)));
                Some(BackupState::Open {
                    index,
                    pages,
                    until: self.now + self.random.below(PINNED_MAX),
                })
            }
            Some(BackupState::Open { index, pages, until }) if self.now >= until => {
                let file = node.home.path().join("backup");
                std::fs::write(&file, read_all(*pages)).expect("a file can be written");
                let copy = Connection::open(format!("file:{}?immutable=1", file.display()));
                self.invariants.compare(index, read_state(&copy.expect("a backup opens")).0, at);
                return self.count("backups");
            }
            other => other,
        };
    }
}
