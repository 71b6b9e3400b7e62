//! The empty file `member-INCARNATION` says whose database this is.
//!
//! The name holds the fact, because it must outlast the identity and the mark. An address does not
//! name a member: it may have changed, or have been another member's.

use std::path::Path;

use crate::os::fs::{self, File};
use crate::storage::durable;

const PREFIX: &str = "member-";

/// Only warns of a failure, because a node must run on a full disk.
pub(crate) fn write(folder: &Path, incarnation: &str) {
    let path = |incarnation: &str| folder.join(format!("{PREFIX}{incarnation}"));
    let new = path(incarnation);
    let written = match read(folder) {
        Some(old) if old == incarnation => return,
        Some(old) => durable::rename(&path(&old), &new),
        None => File::create(&new).and_then(|_| durable::sync_folder(folder)),
    };
    written.unwrap_or_else(|error| log::warn!("{} cannot be created: {error}", new.display()));
}

pub(crate) fn read(folder: &Path) -> Option<String> {
    let parse = |file: fs::DirEntry| Some(file.file_name().to_str()?.strip_prefix(PREFIX)?.into());
    fs::read_dir(folder).ok()?.flatten().find_map(parse)
}
