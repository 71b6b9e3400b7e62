//! `quorlited forget DIR` moves a stopped node's data aside so that it can rejoin as a new node.
//!
//! Nothing is deleted. The emptied directory gets a new incarnation (the random part of a node's
//! Raft id), so the leader removes the old voter before the node votes again.
//!
//! A node also resets itself in this way if it is to join another cluster and no client has ever
//! written to it. The `StartPlan` methods here determine whether that is the case.

use std::path::{Path, PathBuf};

use super::database::DatabasePlan;
use super::plan::StartPlan;
use super::{SCAN_BYTES, StartError, start_error};
use crate::common::disk::durable;
use crate::common::disk::lock::DirectoryLock;
use crate::common::memory;
use crate::common::os::fs;
use crate::engine::entries::may_write;
use crate::engine::files::mark::Mark;
use crate::engine::undo_log;
use crate::node::cluster::identity_file;
use crate::node::identity::facts::LocalData;
use crate::node::identity::files::{CLAIMED, DISPUTED, SUPERSEDED, remove_order};
use crate::node::saved_copies::FORGOTTEN;
use crate::node::settings::Settings;
use crate::replication::raft::EntryKind;

/// The files to move, in order. The log goes first and the identity last. A node with an identity
/// but no log knows that it has lost data, so a crash midway cannot leave a node that trusts
/// partial data.
const CONTENT: [&str; 12] = [
    "raft",
    "db",
    "bodies",
    "cdc",
    undo_log::DIR_NAME,
    "damage",
    "left",
    CLAIMED,
    SUPERSEDED,
    DISPUTED,
    identity_file::COPY,
    "identity",
];

/// The size of a database file that holds no table: one page of the default size.
pub(crate) const EMPTY_BYTES_MAX: u64 = 4096;

/// Moves the directory's content aside and returns instructions for the operator.
pub fn forget(directory: &Path) -> Result<String, StartError> {
    if !fs::is_dir(directory) {
        return Err(StartError(format!("{} is not a directory", directory.display())));
    }
    // Under sudo, a new lock file would belong to root, and the node could not start.
    if !fs::is_present(&directory.join("lock")) {
        existing_content(directory)?;
    }
    let _lock = DirectoryLock::take(directory).map_err(start_error)?;
    remove_order(directory).map_err(start_error)?;
    let settings = settings_warning(directory);
    let aside = move_aside(directory)?;
    let joining = if fs::is_dir(&directory.join("setup")) {
        "run quorlited join TOKEN DIR, and start the node as before"
    } else {
        "start the node as before, under the same -node-id and addresses, with -join and the Raft \
         address of another node"
    };
    Ok(format!(
        "What {} held is in {} now; nothing was deleted.\nIn a cluster: {joining}. It gets \
         everything from the leader.\nFor a single node: start it as before, and load a backup \
         (quorlite restore).\n{settings}When all is well, remove {}.\n",
        directory.display(),
        aside.display(),
        aside.display()
    ))
}

/// Returns a warning that a new cluster will not have this directory's users and settings, or an
/// empty string if it has none.
pub(in crate::node) fn settings_warning(directory: &Path) -> &'static str {
    let mark = Mark::read(&directory.join("db"));
    if !mark.is_ok_and(|mark| mark.applied_state.cluster_state().has_settings()) {
        return "";
    }
    "A new cluster has none of this one's users, backup targets and settings, and may ask for no \
     password. Add them again before you restore: quorlite users, backups add, settings.\n"
}

/// Returns the names in `CONTENT` that exist in `directory`. Fails if there are none.
fn existing_content(directory: &Path) -> Result<Vec<&'static str>, StartError> {
    let names: Vec<&str> =
        CONTENT.into_iter().filter(|name| fs::is_present(&directory.join(name))).collect();
    if names.is_empty() {
        return Err(StartError(format!("{} holds no node's data", directory.display())));
    }
    Ok(names)
}

/// Moves the node's files into a new subdirectory, and returns its path. The caller must hold the
/// directory lock.
pub(in crate::node) fn move_aside(directory: &Path) -> Result<PathBuf, StartError> {
    let (names, aside) = (existing_content(directory)?, next_aside_dir(directory));
    durable::create_folder(&aside).map_err(start_error)?;
    for name in names {
        durable::rename(&directory.join(name), &aside.join(name)).map_err(start_error)?;
        durable::sync_folder(&aside).map_err(start_error)?;
    }
    Ok(aside)
}

fn next_aside_dir(directory: &Path) -> PathBuf {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let numbers = entries.filter_map(|entry| {
        entry.file_name().to_str()?.strip_prefix(FORGOTTEN)?.parse::<u64>().ok()
    });
    directory.join(format!("{FORGOTTEN}{}", numbers.max().unwrap_or(0) + 1))
}

impl StartPlan {
    /// Whether a node has run in `directory`, and has left no database file with a table.
    pub(in crate::node) fn may_be_unwritten(directory: &Path) -> bool {
        let is_large = |file: fs::DirEntry| {
            file.path().extension().is_some_and(|extension| extension == "sqlite")
                && file.metadata().is_ok_and(|metadata| metadata.len() > EMPTY_BYTES_MAX)
        };
        fs::read_dir(directory.join("db")).is_ok_and(|files| !files.flatten().any(is_large))
    }

    /// Determines whether the database, including the entries that are not applied yet, is empty,
    /// holds only a restored backup, or has been written to.
    pub(in crate::node) fn local_data(&self) -> Result<LocalData, StartError> {
        let bytes = match &self.stored.database {
            DatabasePlan::Keep(marked) => {
                fs::metadata(marked.database()).map_err(start_error)?.len()
            }
            DatabasePlan::Replace { .. } => 0,
        };
        let (changed, restored) = (self.applied_state().changed.index, self.identity.restored());
        if self.membership().is_none() {
            return Ok(LocalData::Written);
        }
        let mut local_data = if changed == 0 && bytes <= EMPTY_BYTES_MAX {
            LocalData::Empty
        } else if Some(changed) == restored {
            LocalData::RestoredBackup
        } else {
            return Ok(LocalData::Written);
        };
        let mut next = self.applied_state().applied.index + 1;
        while next <= self.last().index {
            for entry in
                self.stored.log.entries(next, memory::scaled(SCAN_BYTES)).map_err(start_error)?
            {
                if Some(entry.id.index) == restored {
                    local_data = LocalData::RestoredBackup;
                } else if entry.kind == EntryKind::Command && may_write(&entry.body) {
                    return Ok(LocalData::Written);
                }
                next = entry.id.index + 1;
            }
        }
        Ok(local_data)
    }

    /// Whether the log proves that the cluster never had a second member.
    pub(in crate::node) fn was_always_alone(&self) -> bool {
        let content = &self.stored.content;
        content.start.index == 0
            && content.memberships.iter().all(|(_, all)| all.members.len() == 1 && all.since == 0)
    }

    /// Moves the content aside, which leaves the directory of a new node.
    pub(in crate::node) fn reset(
        self,
        settings: &Settings,
        reason: &str,
    ) -> Result<(), StartError> {
        let lock = self.close();
        let aside = move_aside(&settings.directory)?;
        log::warn!(
            "no client has written to this node's cluster, and {reason}: it starts as \
             a new node; its old files are in {}",
            aside.display()
        );
        drop(lock);
        Ok(())
    }

    /// Closes all files but the lock.
    pub(in crate::node) fn close(self) -> DirectoryLock {
        self.lock
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_data_is_moved_aside_and_kept() {
        let temp_dir = tempfile::tempdir().unwrap();
        let directory = temp_dir.path().join("node");
        assert!(forget(&directory).is_err(), "there is nothing");
        fs::create_dir(&directory).unwrap();
        assert!(forget(&directory).unwrap_err().to_string().contains("no node's data"));
        for round in 1..=2 {
            fs::create_dir_all(directory.join("raft")).unwrap();
            fs::write(directory.join("raft/log"), format!("{round}")).unwrap();
            fs::write(directory.join("identity"), "x").unwrap();
            let output = forget(&directory).unwrap();
            assert!(output.contains("-join"), "{output}");
            assert!(!directory.join("raft").exists() && !directory.join("identity").exists());
            let kept = directory.join(format!("forgotten-{round}/raft/log"));
            assert_eq!(fs::read_to_string(kept).unwrap(), format!("{round}"));
        }
        let lock = DirectoryLock::take(&directory).unwrap();
        assert!(forget(&directory).unwrap_err().to_string().contains("in use"));
        drop(lock);
    }
}
