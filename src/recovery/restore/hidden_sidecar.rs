//! Manages `.NAME.sidecar`, the hidden sidecar (JSON metadata with a checksum) of a backup that a
//! script for `sqlite3` has made. It is used on file systems without extended attributes, and
//! release 0.6.0 wrote one for every such backup.
//!
//! The script does not know about the sidecar, so it renames, compresses or deletes only the
//! backup. The sidecar therefore records the identity of the file that it describes. It follows
//! that file through renames within the directory, and does not apply to a different file that is
//! later created under the same name.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use super::checksum::{RecordedChecksum, SIDECAR_BYTES_MAX};
use crate::common::os::fs::{self, File};
use crate::common::util::streams;

const ENDING: &str = ".sidecar";

/// The properties that stay the same when a file is renamed within its directory.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct FileIdentity {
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
    pub(crate) fn read(path: &Path) -> Option<Self> {
        let metadata = fs::symlink_metadata(path).ok()?;
        let created = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let created = created.filter(|age| !age.is_zero());
        let modified = created.is_none().then(|| (metadata.mtime(), metadata.mtime_nsec()));
        let dir = fs::metadata(parent_dir(path)).ok()?.ino();
        Some(Self { folder: dir, inode: metadata.ino(), created, modified })
    }

    /// Whether this file was created later than `earlier` in the same directory. The directory is
    /// compared because, in a copy of the whole directory, every file is newer but still matches
    /// its sidecar.
    fn has_replaced(self, earlier: Self) -> bool {
        self.folder == earlier.folder && earlier.created.is_some() && self.created > earlier.created
    }
}

#[derive(Deserialize)]
struct HiddenFields {
    sha256: String,
    identity: FileIdentity,
}

impl HiddenFields {
    fn read(path: &Path) -> Option<Self> {
        let file = fs::is_file(path).then(|| File::open(path))?.ok()?;
        serde_json::from_slice(&streams::read_prefix(file, SIDECAR_BYTES_MAX).ok()?).ok()
    }
}

/// The path of the hidden sidecar for a new backup.
pub(crate) fn path_for(backup: &Path) -> PathBuf {
    let mut name = OsString::from(".");
    name.extend([backup.file_name().unwrap_or_default(), ENDING.as_ref()]);
    backup.with_file_name(name)
}

/// Returns the path of the hidden sidecar that this file must match. That sidecar may be damaged.
pub(crate) fn find(backup: &Path) -> Option<PathBuf> {
    let (default_path, identity) = (path_for(backup), FileIdentity::read(backup)?);
    let describes =
        |path: &Path| HiddenFields::read(path).is_some_and(|fields| fields.identity == identity);
    if describes(&default_path) {
        return Some(default_path);
    }
    let mut others = entries(parent_dir(backup)).filter(|path| backup_of(path).is_some());
    others.find(|path| describes(path)).or_else(|| {
        // `gunzip` creates a new file with the same bytes, so compare the checksum too.
        let is_stale = HiddenFields::read(&default_path).is_some_and(|fields| {
            let recorded = RecordedChecksum { sha256: fields.sha256, origin: String::new() };
            identity.has_replaced(fields.identity)
                && recorded.matches(backup).is_ok_and(|same| !same)
        });
        (fs::is_file(&default_path) && !is_stale).then_some(default_path)
    })
}

/// Renames the sidecars of renamed backups, and deletes those of deleted backups. A sidecar is kept
/// while a file such as `NAME.gz` exists. A failure only leaves a sidecar where it was.
pub(crate) fn tidy(dir: &Path) {
    let (sidecars, files): (Vec<_>, Vec<_>) =
        entries(dir).partition(|path| backup_of(path).is_some());
    if sidecars.is_empty() {
        return;
    }
    let mut by_identity = BTreeMap::new();
    by_identity.extend(files.iter().filter_map(|path| Some((FileIdentity::read(path)?, path))));
    let mut moves = BTreeMap::new();
    for path in sidecars {
        let Some((backup, fields)) = backup_of(&path).zip(HiddenFields::read(&path)) else {
            continue;
        };
        if FileIdentity::read(&backup) == Some(fields.identity) {
            continue;
        }
        if let Some(renamed) = by_identity.get(&fields.identity) {
            moves.insert(path, path_for(renamed));
        } else if !fs::is_present(&backup)
            && !files.iter().any(|path| path.with_extension("") == backup)
        {
            fs::remove_file(path).ok();
        }
    }
    // After a rotation the renames form a chain, so free each name before reusing it.
    while let Some((from, to)) = moves.iter().find(|(_, to)| !moves.contains_key(*to)) {
        let from = from.clone();
        fs::rename(&from, to).ok();
        moves.remove(&from);
    }
}

/// The inverse of [`path_for`].
fn backup_of(sidecar: &Path) -> Option<PathBuf> {
    let name = sidecar.file_name()?.as_bytes().strip_prefix(b".")?;
    Some(sidecar.with_file_name(OsStr::from_bytes(name.strip_suffix(ENDING.as_bytes())?)))
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn parent_dir(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
