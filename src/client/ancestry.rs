//! Tells the cluster which stored states a restored file descends from.
//!
//! Without that, its next backups would count as a timeline that has diverged from the old one.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{XattrFlags, getxattr, setxattr};

use super::sidecar::Sidecar;
use crate::db::lineage::{Ancestor, Lineage, SOURCES_MAX};
use crate::os;

/// An extended attribute needs no second file, and follows a rename.
const ATTRIBUTE: &str = "user.quorlite.origin";

/// More than the text of any lineage.
const TEXT_BYTES_MAX: usize = 8 << 10;

/// Notes the origin of a file that was written from a target, if its file system can.
pub(super) fn write_attribute(file: &Path, origin: &Lineage) {
    let text = format!("{origin}{}", stamp(file).unwrap_or_default());
    setxattr(file, ATTRIBUTE, text.as_bytes(), XattrFlags::empty()).ok();
}

/// The last word of the attribute, which a lineage ignores. An edit of the file changes it.
fn stamp(file: &Path) -> Option<String> {
    let found = os::fs::metadata(file).ok()?;
    Some(format!(",stamp-{}-{}-{}", found.len(), found.mtime(), found.mtime_nsec()))
}

/// The origin of a file that [`write_attribute`] has marked, or that has a sidecar. A file that may
/// have been edited names no sources, because it may lack some of their writes.
pub(super) fn of_file(file: &Path, matches_sidecar: bool) -> Lineage {
    let mut text = [0; TEXT_BYTES_MAX];
    let length = getxattr(file, ATTRIBUTE, &mut text).unwrap_or(0);
    let mut origin = Lineage::parse(&String::from_utf8_lossy(&text[..length]));
    if !stamp(file).is_some_and(|it| text[..length].ends_with(it.as_bytes())) {
        origin.drop_sources();
    }
    let sidecar = Sidecar::read(file);
    let version = sidecar.map(|it| it.data_version()).unwrap_or_default();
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
