//! Finds out whether a data directory was ever used, and replaces one that was not.

use std::fs;
use std::path::Path;

use super::{Directory, SCAN_BYTES, StartError, forget, sentence};
use crate::command::{Command, Pages, Work};
use crate::memory;
use crate::node::belonging::record::Stake;
use crate::node::settings::Settings;
use crate::raft::EntryKind;
use crate::storage::lock::DirectoryLock;

/// The size of a database file that holds no table: one page of the default size.
pub(crate) const EMPTY_BYTES_MAX: u64 = 4096;

impl Directory {
    /// Whether a node has run in `directory`, and has left no database file with a table.
    pub(in crate::node) fn may_be_unwritten(directory: &Path) -> bool {
        let is_large = |file: fs::DirEntry| {
            file.path().extension().is_some_and(|ending| ending == "sqlite")
                && file.metadata().is_ok_and(|found| found.len() > EMPTY_BYTES_MAX)
        };
        fs::read_dir(directory.join("db")).is_ok_and(|files| !files.flatten().any(is_large))
    }

    /// What the database and the entries that are not applied yet hold.
    pub(in crate::node) fn stake(&self) -> Result<Stake, StartError> {
        let file = fs::metadata(self.machine.readers().path()).map_err(sentence)?;
        let (changed, restored) = (self.machine.standing().changed.index, self.identity.restored());
        let mut stake = match (changed, file.len()) {
            _ if self.membership().is_none() => return Ok(Stake::Data),
            (0, ..=EMPTY_BYTES_MAX) => Stake::Nothing,
            _ if Some(changed) == restored => Stake::Backup,
            _ => return Ok(Stake::Data),
        };
        let mut next = self.machine.applied().index + 1;
        while next <= self.log.last().index {
            for entry in self.log.entries(next, memory::scaled(SCAN_BYTES)).map_err(sentence)? {
                if Some(entry.id.index) == restored {
                    stake = Stake::Backup;
                } else if entry.kind == EntryKind::Command && may_write(&entry.body) {
                    return Ok(Stake::Data);
                }
                next = entry.id.index + 1;
            }
        }
        Ok(stake)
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
            "no client has written to this node's cluster, and {why}: it starts as \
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

/// Whether the command with this encoded `body` may change the database.
pub(crate) fn may_write(body: &[u8]) -> bool {
    !matches!(
        Command::decode(body).map(|command| command.work),
        Ok(Work::Read | Work::Begin { .. } | Work::Pages(Pages { has_changes: false, .. }))
    )
}
