//! Finds out whether a data directory was ever used, and replaces one that was not.

use std::fs;
use std::path::Path;

use super::{Directory, SCAN_BYTES, StartError, forget, sentence};
use crate::command::{Command, Pages, Work};
use crate::memory;
use crate::node::settings::Settings;
use crate::raft::EntryKind;
use crate::storage::Entry;
use crate::storage::lock::DirectoryLock;

/// The size of a database file that holds no table: one page of the default size.
pub(in crate::node) const EMPTY_BYTES_MAX: u64 = 4096;

impl Directory {
    /// Whether a node has run in `directory`, and has left no database file with a table.
    pub(in crate::node) fn may_be_unwritten(directory: &Path) -> bool {
        let is_large = |file: fs::DirEntry| {
            file.path().extension().is_some_and(|ending| ending == "sqlite")
                && file.metadata().is_ok_and(|found| found.len() > EMPTY_BYTES_MAX)
        };
        fs::read_dir(directory.join("db")).is_ok_and(|files| !files.flatten().any(is_large))
    }

    /// Whether the database or an entry that is not applied yet holds a write. In doubt, it does.
    pub(in crate::node) fn was_written_to(&self) -> Result<bool, StartError> {
        let file = fs::metadata(self.machine.readers().path()).map_err(sentence)?;
        if self.machine.standing().changed.index > 0 || file.len() > EMPTY_BYTES_MAX {
            return Ok(true);
        }
        let mut next = self.machine.applied().index + 1;
        while next <= self.log.last().index {
            for entry in self.log.entries(next, memory::scaled(SCAN_BYTES)).map_err(sentence)? {
                if may_write(&entry) {
                    return Ok(true);
                }
                next = entry.id.index + 1;
            }
        }
        Ok(false)
    }

    /// Whether the log proves that the cluster never had a second member.
    pub(in crate::node) fn was_always_alone(&self) -> bool {
        self.log.start().index == 0
            && self.memberships.iter().all(|(_, all)| all.members.len() == 1 && all.since == 0)
    }

    /// Moves the content aside, which leaves the directory of a new node.
    pub(in crate::node) fn begin_anew(
        self,
        settings: &Settings,
        why: &str,
    ) -> Result<(), StartError> {
        let lock = self.close();
        let aside = forget::move_aside(&settings.directory)?;
        log::warn!(
            "this node was a cluster of its own that was never written to, and {why}: it starts as \
             a new node; its old files are in {}",
            aside.display()
        );
        drop(lock);
        Ok(())
    }

    /// Closes all files but the lock.
    fn close(self) -> DirectoryLock {
        self.lock
    }
}

fn may_write(entry: &Entry) -> bool {
    entry.kind == EntryKind::Command
        && !matches!(
            Command::decode(&entry.body).map(|command| command.work),
            Ok(Work::Read | Work::Begin { .. } | Work::Pages(Pages { has_changes: false, .. }))
        )
}
