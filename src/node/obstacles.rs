//! How far `quorlite history --forget` has come on a node: its progress, the reasons why deleted
//! data remains, and the search for files in the data directory that may still hold such data.

use std::io;
use std::path::{Path, PathBuf};

use super::saved_copies;
use crate::common::disk::durable;
use crate::common::os::fs;
use crate::common::util::advice::advice;

/// Name prefixes of the files of running work, which deletes them when it ends.
const TEMPORARY: [&str; 7] =
    ["scratch", "proof", "healing", "rebuilding", "restore", "adopting", ".quorlite-"];

/// Each message says what remains, and what to do before the command is repeated.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Obstacle {
    #[error("it has not applied the latest entries. Wait until it has caught up")]
    Behind,
    #[error(
        "a backup or a long read still uses the old pages. Wait until it ends, or find it with {} \
         and kill it",
        advice!("quorlite ps")
    )]
    Reading,
    #[error("a restore has run meanwhile, and the node keeps the previous database")]
    Restored,
    #[error(
        "its Raft log has entries that are not archived yet. Make {} succeed",
        advice!("quorlite backups sync")
    )]
    Unarchived,
    #[error("it holds an upload that has no log entry. Wait ten minutes until that expires")]
    Upload,
    #[error("it has undelivered change events. Repair the CDC endpoint, or turn CDC off")]
    Undelivered,
    #[error("its files cannot be rewritten: {0}. Free disk space, or repair the disk")]
    Disk(String),
    #[error("running work uses {}. Wait until it ends", .0.display())]
    Temporary(PathBuf),
    #[error(
        "{} is a saved copy of earlier data. Recover what you need from it, and delete it",
        .0.display()
    )]
    Saved(PathBuf),
}

impl Obstacle {
    /// Whether the obstacle may disappear without the user's help.
    pub(crate) const fn may_pass(&self) -> bool {
        !matches!(self, Self::Restored | Self::Disk(_) | Self::Saved(_))
    }
}

/// Lists the saved and the temporary copies in a data directory. Syncs the directories, so that no
/// file that was deleted from them returns after a power cut.
pub(super) fn find_copies(data_dir: &Path) -> io::Result<Vec<Obstacle>> {
    let mut found = Vec::new();
    for dir in ["", "db", "raft", "bodies", "past", "cdc"].map(|name| data_dir.join(name)) {
        let Some(entries) = durable::optional(&dir, fs::read_dir(&dir))? else { continue };
        for entry in entries {
            let path = entry?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let begins_with =
                |prefixes: &[&str]| prefixes.iter().any(|prefix| name.starts_with(prefix));
            if fs::read_dir(&path).is_ok_and(|mut files| files.next().is_none()) {
                continue;
            }
            if begins_with(&saved_copies::ALL) {
                found.push(Obstacle::Saved(path));
            } else if begins_with(&TEMPORARY) || name.contains(".tmp") || name == "unarchived" {
                found.push(Obstacle::Temporary(path));
            }
        }
        durable::sync_folder(&dir)?;
    }
    Ok(found)
}
