//! Atomic, durable file operations. All files other than the Raft log are published through them.
//!
//! A file is written under a temporary name, synced, and renamed, so that after a crash it has
//! either its old or its new contents. Each public function that changes a file syncs the change,
//! including the directory entry, before it returns. Errors include the path.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use crate::common::os::fs::{self, File};
use crate::common::os::parent_dir;
use crate::common::stats::{self, Stat};

/// The extension of a file that is still being written. At startup, any such file is left over from
/// a crash.
pub const TEMPORARY: &str = "tmp";

/// The path of a file that is removed on drop, so that a failure does not leave the disk full.
#[derive(derive_more::Deref)]
pub(crate) struct TemporaryPath {
    #[deref(forward)]
    path: PathBuf,
    is_kept: bool,
    warning: Option<&'static str>,
}

impl TemporaryPath {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self { path, is_kept: false, warning: None }
    }

    /// Like [`Self::new`], but a failed removal is logged, with `warning` as the prefix.
    pub(crate) fn with_warning(path: PathBuf, warning: &'static str) -> Self {
        Self { path, is_kept: false, warning: Some(warning) }
    }

    /// Cancels the removal. Call this once the file has its final name.
    pub(crate) fn keep(mut self) {
        self.is_kept = true;
    }
}

impl Drop for TemporaryPath {
    fn drop(&mut self) {
        if !self.is_kept
            && let Err(error) = unlink(&self.path)
            && let Some(warning) = self.warning
        {
            log::warn!("{warning}: {error}");
        }
    }
}

/// Replaces the contents of `path`. After a crash it holds either the old or the new bytes. An
/// error leaves the old file in place, unless only the directory sync failed.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = TemporaryPath::new(temporary_path(path));
    write_synced(&temporary, bytes).map_err(|error| at(&temporary, &error))?;
    rename(&temporary, path)?;
    temporary.keep();
    Ok(())
}

/// Like [`replace`], for contents that may not fit into memory.
pub(crate) fn replace_from(path: &Path, contents: &mut dyn io::Read) -> io::Result<()> {
    let temporary = TemporaryPath::new(temporary_path(path));
    let written = File::create(&*temporary).and_then(|mut file| {
        stats::add_blocks(Stat::WrittenOther, 0, io::copy(contents, &mut file)?);
        file.sync_all()
    });
    written.map_err(|error| at(&temporary, &error))?;
    rename(&temporary, path)?;
    temporary.keep();
    Ok(())
}

fn write_synced(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(bytes)?;
    stats::add_blocks(Stat::WrittenOther, 0, bytes.len() as u64);
    file.sync_all()
}

/// Reads a whole file. Returns `None` if it does not exist.
pub(crate) fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    optional(path, fs::read(path))
}

/// Converts the result of an operation on `path`: `NotFound` becomes `None`, and other errors get
/// the path added.
pub(crate) fn optional<T>(path: &Path, result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some).map_err(|error| at(path, &error)),
    }
}

/// Removes a directory and its contents, if it exists. The removal is not synced.
pub(crate) fn remove_dir_tree(dir: &Path) -> io::Result<()> {
    optional(dir, fs::remove_dir_all(dir)).map(drop)
}

/// Renames a file, replacing `to`, and syncs the directory of `to` only.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to).map_err(|error| at(to, &error))?;
    sync_folder_of(to)
}

/// Removes a file and syncs its directory. Does nothing if the file does not exist.
pub fn remove(path: &Path) -> io::Result<()> {
    if unlink(path)? { sync_folder_of(path) } else { Ok(()) }
}

/// Removes a file without a sync. Returns whether it existed.
pub(crate) fn unlink(path: &Path) -> io::Result<bool> {
    Ok(optional(path, fs::remove_file(path))?.is_some())
}

/// Creates a directory with its parents, and syncs the parent of each new directory.
pub fn create_folder(path: &Path) -> io::Result<()> {
    if fs::is_dir(path) {
        return Ok(());
    }
    if let Some(parent) = path.parent().filter(|parent| !parent.is_empty()) {
        create_folder(parent)?;
    }
    match fs::create_dir(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(at(path, &error)),
        Ok(()) | Err(_) => sync_folder_of(path),
    }
}

/// Syncs a file's data and length. Do not retry on error: the kernel may have dropped the pages.
pub fn sync_file(path: &Path) -> io::Result<()> {
    /// An SD card writes this much in about a second. A single sync of more data could be mistaken
    /// for a stalled disk, so a larger file is synced in chunks.
    const SINGLE_SYNC_BYTES_MAX: u64 = 8 << 20;
    let sync = |file: File| {
        let is_watched = fs::Watch::for_path(path) == fs::Watch::DataDirectory;
        if is_watched && file.metadata()?.len() > SINGLE_SYNC_BYTES_MAX {
            sync_in_chunks(&file)
        } else {
            file.sync_all()
        }
    };
    File::open(path).and_then(sync).map_err(|error| at(path, &error))
}

/// Like [`sync_file`], for an open file. `path` is only for the error message.
pub(crate) fn sync(file: &File, path: &Path) -> io::Result<()> {
    file.sync_all().map_err(|error| at(path, &error))
}

/// Syncs the data of an open file, but not its timestamps.
pub(crate) fn sync_contents(file: &File) -> io::Result<()> {
    file.sync_data()
}

/// Like [`sync`], but first sends the data to the device in chunks. A concurrent sync of the
/// Raft log then waits for one chunk instead of the whole file.
pub(crate) fn sync_in_chunks(file: &File) -> io::Result<()> {
    super::pacing::write_in_chunks(file)?;
    file.sync_all()
}

/// Syncs the directory that contains `path`.
pub fn sync_folder_of(path: &Path) -> io::Result<()> {
    sync_folder(parent_dir(path))
}

/// Syncs a directory's entries, but not the contents of its files.
pub fn sync_folder(dir: &Path) -> io::Result<()> {
    sync_file(dir)
}

/// Removes the temporary files that a crash left in a directory.
pub fn sweep(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir).map_err(|error| at(dir, &error))? {
        let path = entry.map_err(|error| at(dir, &error))?.path();
        if path.extension().is_some_and(|extension| extension == TEMPORARY) {
            remove(&path)?;
        }
    }
    Ok(())
}

/// Creates a file that disappears when it is closed. It is created under the temporary name of
/// `path`, and unlinked immediately.
pub(crate) fn unnamed(path: &Path) -> io::Result<File> {
    let path = temporary_path(path);
    let file = File::options().read(true).write(true).create(true).truncate(true).open(&path);
    file.and_then(|file| fs::remove_file(&path).map(|()| file)).map_err(|error| at(&path, &error))
}

/// The temporary name under which `path` is written.
pub fn temporary_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".");
    name.push(TEMPORARY);
    PathBuf::from(name)
}

/// Whether a read failed because the device cannot return the data. Such an error counts as damage,
/// like a wrong checksum. A file system reports damage to its own metadata as `EBADMSG` or
/// `EUCLEAN`.
pub(crate) fn is_bad_block(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EIO | libc::EBADMSG | libc::EUCLEAN))
        || matches!(error.get_ref(), Some(inner) if inner.is::<BadBlock>())
}

/// Wraps the message of an error for which [`is_bad_block`] is true, so that the error is still
/// recognised after its path has been added.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct BadBlock(String);

/// Adds the path to an error, keeping its kind.
pub fn at(path: &Path, error: &io::Error) -> io::Error {
    let text = format!("{}: {error}", path.display());
    if is_bad_block(error) {
        return io::Error::new(error.kind(), BadBlock(text));
    }
    io::Error::new(error.kind(), text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replacement_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let inner = dir.path().join("a/b");
        create_folder(&inner).unwrap();
        create_folder(&inner).unwrap();
        let path = inner.join("mark");
        replace(&path, b"old").unwrap();
        replace(&path, b"new").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::read_dir(&inner).unwrap().count(), 1);
        remove(&path).unwrap();
        remove(&path).unwrap();
        assert_eq!(fs::read_dir(&inner).unwrap().count(), 0);
        assert!(create_folder(Path::new("/dev/null/x")).is_err());
    }

    #[test]
    fn a_bad_block_is_still_recognised_after_adding_the_path() {
        let with_path = |code| at(Path::new("a"), &io::Error::from_raw_os_error(code));
        assert!(is_bad_block(&at(Path::new("b"), &with_path(libc::EIO))));
        assert!(!is_bad_block(&with_path(libc::EACCES)));
    }

    #[test]
    fn a_temporary_file_stays_only_if_it_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("part");
        fs::write(&path, "").unwrap();
        TemporaryPath::new(path.clone()).keep();
        assert!(path.exists());
        drop(TemporaryPath::new(path.clone()));
        assert!(!path.exists());
    }

    #[test]
    fn a_failed_replacement_reports_the_path_and_keeps_the_old_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("mark");
        replace(&path, b"old").unwrap();
        fs::create_dir(temporary_path(&path)).unwrap();
        let text = replace(&path, b"new").unwrap_err().to_string();
        assert!(text.contains("mark.tmp"), "{text}");
        assert_eq!(fs::read(&path).unwrap(), b"old");
    }
}
