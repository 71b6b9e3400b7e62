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
    let (new, found) = (path(incarnation), incarnations(folder));
    let written = if found.is_empty() {
        File::create(&new).and_then(|_| durable::sync_folder(folder))
    } else {
        let mut others = found.iter().filter(|old| *old != incarnation);
        others.try_for_each(|old| durable::rename(&path(old), &new))
    };
    written.unwrap_or_else(|error| log::warn!("{} cannot be created: {error}", new.display()));
}

/// Returns `None` if there are several, as after another member's files were copied here.
pub(crate) fn read(folder: &Path) -> Option<String> {
    <[String; 1]>::try_from(incarnations(folder)).ok().map(|[only]| only)
}

fn incarnations(folder: &Path) -> Vec<String> {
    let parse = |file: fs::DirEntry| Some(file.file_name().to_str()?.strip_prefix(PREFIX)?.into());
    fs::read_dir(folder).into_iter().flatten().flatten().filter_map(parse).collect()
}
