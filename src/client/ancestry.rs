//! Tells the cluster which stored states a restored file descends from.
//!
//! Without that, its next backups would count as a timeline that has diverged from the old one.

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
    setxattr(file, ATTRIBUTE, origin.to_string().as_bytes(), XattrFlags::empty()).ok();
}

/// The origin of a file that [`write_attribute`] has marked, or that has a sidecar.
pub(super) fn of_file(file: &Path) -> Lineage {
    let mut text = [0; TEXT_BYTES_MAX];
    let length = getxattr(file, ATTRIBUTE, &mut text).unwrap_or(0);
    let mut origin = Lineage::parse(&String::from_utf8_lossy(&text[..length]));
    let sidecar = Sidecar::read(file);
    let version = sidecar.map(|it| it.data_version()).unwrap_or_default();
    if !version.cluster.is_empty() {
        let now = os::unix_milliseconds().unsigned_abs();
        origin.ancestors.push(Ancestor::TermRange(version.cluster.clone(), version.term_range()));
        origin.ancestors.push(Ancestor::Alive(version.cluster.clone(), now));
        origin.ancestors.extend(version.as_sources().take(SOURCES_MAX));
    }
    origin
}
