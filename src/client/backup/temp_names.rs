//! Creates a backup's temporary files safely in directories that other users can write to.
//!
//! A predictable name is preferred, so that the next run can clean up after a crash. An existing
//! file with that name is removed only if this user owns it; otherwise a random name is used. Files
//! are created exclusively, so no other user has them open and no symlink is followed.
//!
//! `tempfile` offers only random names, which the next run could not tell from those of other
//! files.

use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Component, Path, PathBuf};

use rustix::io::Errno;
use rustix::process::geteuid;

use crate::client::signals::interrupt::TempPath;
use crate::common::os::fs::{self, File, Metadata, OpenOptions};
use crate::common::os::in_use::{self, Claim};

/// Default permissions of a backup that replaces no other file. Databases are private.
pub(super) const MODE: u32 = 0o600;

/// Maximum number of symlinks to follow, as in the kernel.
const LINKS_MAX: usize = 40;

/// The two possible names of a temporary file or directory.
pub(super) struct TempNames {
    /// The predictable name, which the next run cleans up.
    pub(super) plain: PathBuf,
    /// The random fallback name.
    pub(super) random: PathBuf,
}

impl TempNames {
    /// Creates an empty, private file.
    pub(super) fn make_file(&self) -> io::Result<(TempPath, File)> {
        self.make(|path| {
            OpenOptions::new().read(true).write(true).create_new(true).mode(MODE).open(path)
        })
    }

    /// Creates a private directory.
    pub(super) fn make_dir(&self) -> io::Result<TempPath> {
        self.clear();
        self.make(|path| fs::DirBuilder::new().mode(0o700).create(path)).map(|(path, ())| path)
    }

    /// Calls `make` with the predictable name, or with the random name if the predictable one
    /// exists.
    fn make<T>(&self, make: impl Fn(&Path) -> io::Result<T>) -> io::Result<(TempPath, T)> {
        match TempPath::create(&self.plain, || make(&self.plain)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                TempPath::create(&self.random, || make(&self.random))
            }
            result => result,
        }
    }

    /// Returns the plain name if this user owns a file there, even a hard-linked one.
    pub(super) fn leftover(&self) -> Option<&Path> {
        let metadata = fs::symlink_metadata(&self.plain).ok()?;
        let is_own = metadata.uid() == geteuid().as_raw();
        (is_own && metadata.is_file()).then_some(&self.plain)
    }

    /// Returns an unused name as the destination of a rename.
    pub(super) fn into_unused_path(self) -> PathBuf {
        self.clear();
        if fs::symlink_metadata(&self.plain).is_err() { self.plain } else { self.random }
    }

    /// Removes this user's leftover at the plain name. On failure the random name still works.
    pub(super) fn clear(&self) {
        let Some(metadata) = fs::symlink_metadata(&self.plain).ok().filter(is_own) else { return };
        let remove = if metadata.is_dir() { fs::remove_dir_all } else { fs::remove_file };
        remove(&self.plain).ok();
    }

    /// Like `clear`, but returns `WouldBlock` if another run still holds the file's lock.
    pub(super) fn clear_unlocked(&self) -> io::Result<()> {
        let is_left = fs::symlink_metadata(&self.plain)
            .is_ok_and(|metadata| is_own(&metadata) && metadata.is_file());
        if !is_left {
            return Ok(());
        }
        match in_use::claim(&self.plain) {
            Claim::Abandoned(_lock) => fs::remove_file(&self.plain),
            Claim::InUse => Err(io::ErrorKind::WouldBlock.into()),
            // A file that may be in use stays, and this run uses its random name.
            Claim::Gone | Claim::Unknown(_) => Ok(()),
        }
    }
}

/// Whether this user owns the entry and it has no other hard link.
fn is_own(metadata: &Metadata) -> bool {
    metadata.uid() == geteuid().as_raw() && (metadata.is_dir() || metadata.nlink() == 1)
}

/// Returns the first symlink in `path` that neither this user nor root owns. Its owner could
/// redirect the write. Fails on a symlink loop.
pub(super) fn foreign_symlink_in(path: &Path) -> io::Result<Option<PathBuf>> {
    let trusted_uids = [0, geteuid().as_raw()];
    let mut remaining: Vec<_> = parts(path);
    let (mut resolved, mut links) = (PathBuf::new(), 0);
    while let Some(part) = remaining.pop() {
        if part == Path::new("..") {
            // `resolved` contains no symlinks, so `..` can simply be appended.
            resolved.push(part);
            continue;
        }
        let next = resolved.join(&part);
        match fs::symlink_metadata(&next) {
            Ok(metadata) if metadata.is_symlink() => {
                links += 1;
                if !trusted_uids.contains(&metadata.uid()) {
                    return Ok(Some(next));
                }
                if links > LINKS_MAX {
                    return Err(Errno::LOOP.into());
                }
                remaining.extend(parts(&fs::read_link(&next)?));
            }
            Ok(_) => resolved = next,
            // A missing component has no symlinks below it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

/// Returns the components of a path in reverse order.
fn parts(path: &Path) -> Vec<PathBuf> {
    let parts = path.components().filter(|part| *part != Component::CurDir);
    parts.rev().map(|part| PathBuf::from(part.as_os_str())).collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{lchown, symlink};

    use super::*;

    #[test]
    fn foreign_symlinks_are_found_in_any_component() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        fs::create_dir_all(at("a/b")).unwrap();
        symlink("../a/b", at("a/own")).unwrap();
        symlink("own/theirs", at("a/chain")).unwrap();
        symlink("nowhere", at("a/b/theirs")).unwrap();
        symlink("round", at("round")).unwrap();
        for good in ["a/own/new.db", "a/../a/b", "a/chain", "missing/x", "."] {
            assert_eq!(foreign_symlink_in(&at(good)).unwrap(), None, "{good}");
        }
        assert!(foreign_symlink_in(&at("round/x")).is_err());
        // Only root can change the owner of a symlink.
        if lchown(at("a/b/theirs"), Some(12_345), None).is_ok() {
            for path in ["a/chain", "a/own/theirs", "a/b/theirs/x"] {
                let symlink = foreign_symlink_in(&at(path)).unwrap();
                assert!(symlink.is_some_and(|link| link.ends_with("b/theirs")), "{path}");
            }
        }
    }
}
