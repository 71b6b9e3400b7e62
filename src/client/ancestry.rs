//! Records and recovers the origin of a restored file: the database states that it descends from.
//!
//! Every database has a *lineage*, the list of its ancestor states, by which backups are ordered.
//! When the client loads a file, it sends the file's origin to the cluster. Otherwise the cluster's
//! next backups would appear to have diverged from the earlier ones.
//!
//! The origin comes from an extended attribute, which `restore` sets on a file that it writes from
//! a backup target, and from the file's sidecar (the metadata file `FILE.json`).

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{XattrFlags, getxattr, setxattr};

use super::sidecar::Sidecar;
use crate::common::os;
use crate::engine::db::lineage::{Ancestor, Lineage, SOURCES_MAX};

/// The extended attribute that holds the origin. Unlike a second file, it survives a rename.
const ATTRIBUTE: &str = "user.quorlite.origin";

/// An upper bound on the length of a lineage's text.
const TEXT_BYTES_MAX: usize = 8 << 10;

/// Records the origin of a file that was written from a backup target. Does nothing if the file
/// system has no extended attributes.
pub(super) fn write_attribute(file: &Path, origin: &Lineage) {
    let text = format!("{origin}{}", stamp(file).unwrap_or_default());
    setxattr(file, ATTRIBUTE, text.as_bytes(), XattrFlags::empty()).ok();
}

/// Returns the last word of the attribute: the file's size and modification time, which reveal a
/// later edit. `Lineage::parse` ignores this word.
fn stamp(file: &Path) -> Option<String> {
    let metadata = os::fs::metadata(file).ok()?;
    Some(format!(",stamp-{}-{}-{}", metadata.len(), metadata.mtime(), metadata.mtime_nsec()))
}

/// Returns the origin of a file from the attribute that [`write_attribute`] has set, and from its
/// sidecar. If the file may have been edited, the origin omits the sources (the exact states that
/// the file was made from), because some of their writes may be missing from it.
pub(super) fn read_origin(file: &Path, matches_sidecar: bool) -> Lineage {
    let mut text = [0; TEXT_BYTES_MAX];
    let length = getxattr(file, ATTRIBUTE, &mut text).unwrap_or(0);
    let mut origin = Lineage::parse(&String::from_utf8_lossy(&text[..length]));
    if !stamp(file).is_some_and(|suffix| text[..length].ends_with(suffix.as_bytes())) {
        origin.drop_sources();
    }
    let sidecar = Sidecar::read(file);
    let version = sidecar.map(|sidecar| sidecar.data_version()).unwrap_or_default();
    if !version.cluster.is_empty() {
        let now = os::unix_milliseconds().unsigned_abs();
        origin.ancestors.push(Ancestor::TermRange(version.cluster.clone(), version.term_range()));
        origin.ancestors.push(Ancestor::Alive(version.cluster.clone(), now));
    }
    if matches_sidecar {
        origin.ancestors.extend(version.as_sources().take(SOURCES_MAX));
    }
    origin
}
