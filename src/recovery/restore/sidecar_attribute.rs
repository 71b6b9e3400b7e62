//! Stores the sidecar of a backup (its JSON metadata, with a checksum) in an extended attribute of
//! the backup itself.
//!
//! A script for `sqlite3` expects `.backup` to leave exactly one file. However, the next backup
//! still needs the sidecar to verify that it may overwrite that file. An attribute is invisible,
//! and follows the file through a rename. On a file system without attributes, the client writes a
//! hidden file instead (see `hidden_sidecar`).

use std::path::Path;

use rustix::fs::{XattrFlags, getxattr, setxattr};

use crate::common::os::fs;

const NAME: &str = "user.quorlite.sidecar";

/// Linux allows no larger value.
const VALUE_BYTES_MAX: usize = 64 << 10;

/// Returns the sidecar's JSON.
pub(crate) fn read(backup: &Path) -> Option<Vec<u8>> {
    let mut value = vec![0; VALUE_BYTES_MAX];
    let length = fs::on_path(backup, || getxattr(backup, NAME, &mut value[..])).ok()?;
    value.truncate(length);
    Some(value)
}

/// Returns false if the file system cannot store the attribute.
pub(crate) fn write(backup: &Path, json: &str) -> bool {
    fs::on_path(backup, || setxattr(backup, NAME, json.as_bytes(), XattrFlags::empty())).is_ok()
}
