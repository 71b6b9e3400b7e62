//! Finds the sidecars (records of backups) that `quorlite sqlite3` stored out of sight in earlier
//! releases. Nothing writes these forms any more, because a plain `cp` loses them.
//!
//! Release 0.7.0 used an extended attribute of the backup. Release 0.6.0 used the hidden file
//! `.NAME.sidecar`, as did 0.7.0 on file systems without attributes. Scripts rename a backup
//! without its hidden file, so that file also records the identity of the backup that it describes.
//!
//! Up to release 0.7.0, `restore -o` recorded the origin of its file in another attribute.

use std::ffi::OsString;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use rustix::fs::getxattr;
use serde::Deserialize;

use crate::common::os::fs;
use crate::common::os::parent_dir;
use crate::engine::files::lineage::Lineage;
use crate::recovery::restore::format::sidecar::{self, Sidecar, SidecarLocation};

const ATTRIBUTE: &str = "user.quorlite.sidecar";
const ORIGIN_ATTRIBUTE: &str = "user.quorlite.origin";

/// Linux allows no larger attribute.
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;

const HIDDEN_ENDING: &str = ".sidecar";

/// The properties that stay the same when a file is renamed within its directory.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
struct FileIdentity {
    /// The inode of the file's directory.
    folder: u64,
    inode: u64,
    /// The creation time, since 1970.
    created: Option<Duration>,
    /// The modification time in seconds and nanoseconds. It replaces `created` on file systems
    /// without creation times. The inode alone is not enough, because inodes are reused.
    modified: Option<(i64, i64)>,
}

impl FileIdentity {
    fn read(path: &Path) -> Option<Self> {
        let metadata = fs::symlink_metadata(path).ok()?;
        let created = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let created = created.filter(|age| !age.is_zero());
        let modified = created.is_none().then(|| (metadata.mtime(), metadata.mtime_nsec()));
        let dir = fs::metadata(parent_dir(path)).ok()?.ino();
        Some(Self { folder: dir, inode: metadata.ino(), created, modified })
    }
}

#[derive(Deserialize)]
struct HiddenFields {
    identity: FileIdentity,
}

pub(crate) fn find(backup: &Path) -> Option<(Sidecar, SidecarLocation)> {
    if let Some(sidecar) = Sidecar::parse(&attribute(backup, ATTRIBUTE)) {
        return Some((sidecar, SidecarLocation::Attribute));
    }
    let path = hidden_file(backup)?;
    Some((Sidecar::read_at(&path)?, SidecarLocation::File(path)))
}

/// Returns the states from which a file without a sidecar descends. If the file has been edited,
/// this omits the sources (the exact states that it was made from), because some of their writes
/// may be missing from it.
pub(crate) fn origin(file: &Path) -> Lineage {
    let text = attribute(file, ORIGIN_ATTRIBUTE);
    let mut origin = Lineage::parse(&String::from_utf8_lossy(&text));
    // The last word holds the file's size and modification time. `Lineage::parse` ignores it.
    let stamp = fs::metadata(file)
        .map(|file| format!(",stamp-{}-{}-{}", file.len(), file.mtime(), file.mtime_nsec()));
    if !stamp.is_ok_and(|stamp| text.ends_with(stamp.as_bytes())) {
        origin.drop_sources();
    }
    origin
}

/// Returns an extended attribute, or nothing if it cannot be read.
fn attribute(file: &Path, name: &str) -> Vec<u8> {
    let mut value = vec![0; ATTRIBUTE_BYTES_MAX];
    let length = fs::on_path(file, || getxattr(file, name, &mut value[..])).unwrap_or(0);
    value.truncate(length);
    value
}

/// Returns the hidden file that records this backup's identity. A copy has a new identity, so the
/// file with the backup's name applies otherwise, unless it identifies another existing file.
fn hidden_file(backup: &Path) -> Option<PathBuf> {
    let identity = FileIdentity::read(backup)?;
    let entries = || {
        let entries = fs::read_dir(parent_dir(backup)).into_iter().flatten().flatten();
        entries.map(|entry| backup.with_file_name(entry.file_name()))
    };
    let is_hidden = |path: &PathBuf| path.to_string_lossy().ends_with(HIDDEN_ENDING);
    entries().filter(is_hidden).find(|path| described_by(path) == Some(identity)).or_else(|| {
        let mut name = OsString::from(".");
        name.extend([backup.file_name()?, HIDDEN_ENDING.as_ref()]);
        let path = backup.with_file_name(name);
        let described = described_by(&path)?;
        entries().all(|other| FileIdentity::read(&other) != Some(described)).then_some(path)
    })
}

fn described_by(hidden: &Path) -> Option<FileIdentity> {
    let fields: HiddenFields = serde_json::from_slice(&sidecar::read(hidden)?).ok()?;
    Some(fields.identity)
}
