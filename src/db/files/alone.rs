//! The empty file `alone-TERM-INDEX` says that this node went on without other voters there.
//!
//! A voter that was left behind still lists this node as a member. Its database must never replace
//! this one. The name holds the fact, because it must outlast the mark, the identity and the log.

use std::path::{Path, PathBuf};

use crate::os::fs::{self, File};
use crate::raft::EntryId;
use crate::storage::durable;

const PREFIX: &str = "alone-";

/// Only warns of a failure, because a node must run on a full disk.
pub(crate) fn write(folder: &Path, since: EntryId) {
    let new = path(folder, since);
    let written = match read(folder) {
        Some(old) if old >= since => return,
        Some(old) => durable::rename(&path(folder, old), &new),
        None => File::create(&new).and_then(|_| durable::sync_folder(folder)),
    };
    written.unwrap_or_else(|error| log::warn!("{} cannot be created: {error}", new.display()));
}

pub(crate) fn read(folder: &Path) -> Option<EntryId> {
    let parse = |file: fs::DirEntry| {
        let name = file.file_name();
        let (term, index) = name.to_str()?.strip_prefix(PREFIX)?.split_once('-')?;
        Some(EntryId { term: term.parse().ok()?, index: index.parse().ok()? })
    };
    fs::read_dir(folder).ok()?.flatten().filter_map(parse).max()
}

fn path(folder: &Path, since: EntryId) -> PathBuf {
    folder.join(format!("{PREFIX}{}-{}", since.term, since.index))
}
