//! Finds `.NAME.sidecar`, the sidecar of a backup that a script for `sqlite3` has made. It
//! exists on file systems without extended attributes, and for all such backups of release 0.6.0.
//!
//! The script does not know of it, and renames, packs or removes the backup alone. So this sidecar
//! records which file it describes. It follows that file within its folder, and does not count for
//! another that is later created under the name.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use super::checksum::{RecordedChecksum, SIDECAR_BYTES_MAX};
use crate::os::fs::{self, File};
use crate::util::streams;

const ENDING: &str = ".sidecar";

/// What stays the same when a file is renamed within its folder.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct FileIdentity {
    folder: u64,
    inode: u64,
    created: Option<Duration>,
    /// Stands in where a file system lacks `created`, because inodes are reused.
    modified: Option<(i64, i64)>,
}

impl FileIdentity {
    pub(crate) fn of(path: &Path) -> Option<Self> {
        let found = fs::symlink_metadata(path).ok()?;
        let created = found.created().ok().and_then(|it| it.duration_since(UNIX_EPOCH).ok());
        let created = created.filter(|it| !it.is_zero());
        let modified = created.is_none().then(|| (found.mtime(), found.mtime_nsec()));
        let folder = fs::metadata(folder_of(path)).ok()?.ino();
        Some(Self { folder, inode: found.ino(), created, modified })
    }

    /// In a copy of the whole folder every file is newer, and still is what its sidecar describes.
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
        serde_json::from_slice(&streams::start(file, SIDECAR_BYTES_MAX).ok()?).ok()
    }
}

/// Where the hidden sidecar of a new backup goes.
pub(crate) fn path_for(backup: &Path) -> PathBuf {
    let mut name = OsString::from(".");
    name.extend([backup.file_name().unwrap_or_default(), ENDING.as_ref()]);
    backup.with_file_name(name)
}

/// The hidden sidecar that this file must match. It may be damaged.
pub(crate) fn find(backup: &Path) -> Option<PathBuf> {
    let (own, identity) = (path_for(backup), FileIdentity::of(backup)?);
    let describes =
        |path: &Path| HiddenFields::read(path).is_some_and(|it| it.identity == identity);
    if describes(&own) {
        return Some(own);
    }
    let mut others = entries(folder_of(backup)).filter(|it| backup_of(it).is_some());
    others.find(|it| describes(it)).or_else(|| {
        // `gunzip` makes a new file with the same bytes.
        let is_stale = HiddenFields::read(&own).is_some_and(|it| {
            let recorded = RecordedChecksum { sha256: it.sha256, place: String::new() };
            identity.has_replaced(it.identity) && recorded.matches(backup).is_ok_and(|same| !same)
        });
        (fs::is_file(&own) && !is_stale).then_some(own)
    })
}

/// Renames the sidecars of renamed backups, and removes those of removed ones. One stays while a
/// file such as `NAME.gz` exists. A failure only leaves a sidecar where it was.
pub(crate) fn tidy(folder: &Path) {
    let (sidecars, files): (Vec<_>, Vec<_>) =
        entries(folder).partition(|it| backup_of(it).is_some());
    if sidecars.is_empty() {
        return;
    }
    let mut by_identity = BTreeMap::new();
    by_identity.extend(files.iter().filter_map(|it| Some((FileIdentity::of(it)?, it))));
    let mut moves = BTreeMap::new();
    for path in sidecars {
        let Some((backup, fields)) = backup_of(&path).zip(HiddenFields::read(&path)) else {
            continue;
        };
        if FileIdentity::of(&backup) == Some(fields.identity) {
            continue;
        }
        if let Some(renamed) = by_identity.get(&fields.identity) {
            moves.insert(path, path_for(renamed));
        } else if !fs::is_present(&backup)
            && !files.iter().any(|it| it.with_extension("") == backup)
        {
            fs::remove_file(path).ok();
        }
    }
    // A rotation frees each name before it uses it again.
    while let Some((from, to)) = moves.iter().find(|(_, to)| !moves.contains_key(*to)) {
        let from = from.clone();
        fs::rename(&from, to).ok();
        moves.remove(&from);
    }
}

/// The reverse of [`path_for`].
fn backup_of(sidecar: &Path) -> Option<PathBuf> {
    let name = sidecar.file_name()?.as_bytes().strip_prefix(b".")?;
    Some(sidecar.with_file_name(OsStr::from_bytes(name.strip_suffix(ENDING.as_bytes())?)))
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
