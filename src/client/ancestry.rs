//! Tells the cluster which stored states a restored file descends from.
//!
//! Without that, its next backups would count as a timeline that has diverged from the old one.

use std::path::Path;

use rustix::fs::{XattrFlags, getxattr, setxattr};

use super::backup::cluster_in;
use super::sidecar::Sidecar;
use crate::db::lineage::{Ancestor, Lineage, TermRange};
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
    if let Some((cluster, term_range)) = sidecar.as_ref().and_then(|it| state_in(it.etag()?)) {
        let now = os::unix_milliseconds().unsigned_abs();
        origin.ancestors.push(Ancestor::TermRange(cluster.to_owned(), term_range));
        origin.ancestors.push(Ancestor::Alive(cluster.to_owned(), now));
    }
    origin
}

/// The cluster and the last change that the `ETag` of a backup names.
fn state_in(tag: &str) -> Option<(&str, TermRange)> {
    let cluster = cluster_in(tag)?;
    let mut numbers = tag.split_once(cluster)?.1.split(['-', '.', '"']).skip(1);
    let (term, last) = (numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?);
    Some((cluster, TermRange { term, id: 0, last }))
}

/// The target of a request that loads a file with this origin.
pub(super) fn route_with_lineage(route: &str, origin: &Lineage) -> String {
    if origin.is_empty() { route.to_owned() } else { format!("{route}?origin={origin}") }
}
