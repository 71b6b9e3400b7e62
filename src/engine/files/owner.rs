//! The empty marker file `member-INCARNATION` records which cluster member this database belongs
//! to. An incarnation is the unique id of a member's data directory.
//!
//! The id is stored in the file name, so that it survives the loss of the identity file and the
//! checkpoint record (`Mark`). A network address cannot identify a member, because it may have
//! changed or may have belonged to another member.

use std::path::Path;

use crate::common::disk::durable;
use crate::common::os::fs::{self, File};

const PREFIX: &str = "member-";

/// Creates the marker, or renames an existing one. A failure is only logged, because a node must
/// keep running on a full disk.
pub(crate) fn write(dir: &Path, incarnation: &str) {
    let path = |incarnation: &str| dir.join(format!("{PREFIX}{incarnation}"));
    let (new, existing) = (path(incarnation), incarnations(dir));
    let written = if existing.is_empty() {
        File::create(&new).and_then(|_| durable::sync_folder(dir))
    } else {
        let mut others = existing.iter().filter(|old| *old != incarnation);
        others.try_for_each(|old| durable::rename(&path(old), &new))
    };
    written.unwrap_or_else(|error| log::warn!("{} cannot be created: {error}", new.display()));
}

/// Returns the incarnation. `None` if there is no marker, or if there are several, for example
/// after another member's files were copied here.
pub(crate) fn read(dir: &Path) -> Option<String> {
    <[String; 1]>::try_from(incarnations(dir)).ok().map(|[only]| only)
}

fn incarnations(dir: &Path) -> Vec<String> {
    let parse = |file: fs::DirEntry| Some(file.file_name().to_str()?.strip_prefix(PREFIX)?.into());
    fs::read_dir(dir).into_iter().flatten().flatten().filter_map(parse).collect()
}
