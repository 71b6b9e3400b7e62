//! The empty marker file `alone-TERM-INDEX` records that, from this log entry on, the node
//! continued without the other voters, because it took over or they were removed.
//!
//! A voter that was left behind still lists this node as a member, and that voter's database must
//! never replace this node's. The entry is stored in the file name, so that it survives the loss of
//! the checkpoint record (`Mark`), the identity file and the log.

use std::path::{Path, PathBuf};

use crate::common::disk::durable;
use crate::common::os::fs::{self, File};
use crate::replication::raft::EntryId;

const PREFIX: &str = "alone-";

/// Creates the marker, or advances it to `since`. A failure is only logged, because a node must
/// keep running on a full disk.
pub(crate) fn write(dir: &Path, since: EntryId) {
    let new = path(dir, since);
    let written = match read(dir) {
        Some(old) if old >= since => return,
        Some(old) => durable::rename(&path(dir, old), &new),
        None => File::create(&new).and_then(|_| durable::sync_folder(dir)),
    };
    written.unwrap_or_else(|error| log::warn!("{} cannot be created: {error}", new.display()));
}

pub(crate) fn read(dir: &Path) -> Option<EntryId> {
    let parse = |file: fs::DirEntry| {
        let name = file.file_name();
        let (term, index) = name.to_str()?.strip_prefix(PREFIX)?.split_once('-')?;
        Some(EntryId { term: term.parse().ok()?, index: index.parse().ok()? })
    };
    fs::read_dir(dir).ok()?.flatten().filter_map(parse).max()
}

fn path(dir: &Path, since: EntryId) -> PathBuf {
    dir.join(format!("{PREFIX}{}-{}", since.term, since.index))
}
