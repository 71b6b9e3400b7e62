//! Tells the cluster which stored states a restored file descends from.
//!
//! Without that, the cluster's backups would be rivals of those that it was restored from.

use std::path::Path;

use rustix::fs::{XattrFlags, getxattr, setxattr};

use super::backup::cluster_in;
use super::sidecar::Sidecar;
use crate::db::lineage::{Forebear, Lineage};
use crate::os;

/// An extended attribute needs no second file, and follows a rename.
const ATTRIBUTE: &str = "user.quorlite.origin";

/// More than the text of any lineage.
const TEXT_BYTES_MAX: usize = 8 << 10;

/// Notes the origin of a file that was written from a target, if its file system can.
pub(super) fn note(file: &Path, origin: &Lineage) {
    setxattr(file, ATTRIBUTE, origin.to_string().as_bytes(), XattrFlags::empty()).ok();
}

/// The origin of a file that [`note`] has marked, or that has a sidecar.
pub(super) fn of(file: &Path) -> Lineage {
    let mut text = [0; TEXT_BYTES_MAX];
    let length = getxattr(file, ATTRIBUTE, &mut text).unwrap_or(0);
    let mut origin = Lineage::parse(&String::from_utf8_lossy(&text[..length]));
    let now = os::unix_milliseconds();
    let cluster = Sidecar::read(file).and_then(|it| Some(cluster_in(it.etag()?)?.to_owned()));
    origin.forebears.extend(cluster.map(|cluster| Forebear::File(cluster, now)));
    origin
}

/// The target of a request that loads a file with this origin.
pub(super) fn target(route: &str, origin: &Lineage) -> String {
    if origin.is_empty() { route.to_owned() } else { format!("{route}?origin={origin}") }
}
