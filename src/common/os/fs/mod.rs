//! A replacement for `std::fs` through which all file access goes, so that calls on the data
//! directory can be monitored.
//!
//! A failing disk may hang in any call. Each call on the data directory is therefore *watched*: it
//! is registered while it runs, and [`stalled_for`] uses that to distinguish a hung disk from a
//! slow one. Files outside the data directory are not watched, because they may be on another disk.
//!
//! Invariant: no call opens or changes a file in a directory that has replaced the data directory
//! at its path, for example through a new mount. See `os::fs::held`.

mod device;
mod file;
mod held;
mod progress;

pub(crate) use std::fs::{DirEntry, File as UnwatchedFile, Metadata, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

pub(crate) use file::{File, OpenOptions};
pub(crate) use held::{HeldDirectory, confirm_all_directories, confirm_directory};
pub(crate) use progress::{Watch, idle_for, stalled_for, watch_directory};

/// An iterator over the entries of a directory.
pub(crate) struct ReadDir(std::fs::ReadDir, Watch);

impl Iterator for ReadDir {
    type Item = io::Result<DirEntry>;

    fn next(&mut self) -> Option<Self::Item> {
        self.1.call(|| self.0.next())
    }
}

pub(crate) struct DirBuilder(std::fs::DirBuilder);

impl DirBuilder {
    pub(crate) fn new() -> Self {
        Self(std::fs::DirBuilder::new())
    }

    pub(crate) fn recursive(&mut self, is_recursive: bool) -> &mut Self {
        self.0.recursive(is_recursive);
        self
    }

    pub(crate) fn create(&self, path: impl AsRef<Path>) -> io::Result<()> {
        held::create(path.as_ref(), || self.0.create(path.as_ref()))
    }
}

impl DirBuilderExt for DirBuilder {
    fn mode(&mut self, mode: u32) -> &mut Self {
        self.0.mode(mode);
        self
    }
}

/// Runs a system call on `path`, watching it if the path is in the data directory.
pub(crate) fn on_path<T>(path: &Path, call: impl FnOnce() -> T) -> T {
    Watch::for_path(path).call(call)
}

/// Like `on_path`, for a call that changes `path`. First checks that the data directory has not
/// been replaced.
fn change<T>(path: &Path, call: impl FnOnce() -> T) -> T {
    confirm_directory(path);
    on_path(path, call)
}

/// Like `on_path`, but with a function pointer instead of a closure, so that it is compiled once
/// per result type and not once per caller.
#[inline(never)]
fn apply<'a, T>(call: fn(&'a Path) -> T, path: &'a Path) -> T {
    on_path(path, || call(path))
}

/// Returns a word that distinguishes a file from a later one with the same name. The creation time
/// is preferred, because ext4 reuses inode numbers and FAT changes them at each mount.
pub(crate) fn identity(path: &Path) -> Option<String> {
    let metadata = metadata(path).ok()?;
    let created = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    Some(match created.filter(|created| !created.is_zero()) {
        Some(created) => format!("created={}", created.as_nanos()),
        None => format!("inode={}", metadata.ino()),
    })
}

pub(crate) fn metadata(path: impl AsRef<Path>) -> io::Result<Metadata> {
    apply(std::fs::metadata, path.as_ref())
}

pub(crate) fn symlink_metadata(path: impl AsRef<Path>) -> io::Result<Metadata> {
    apply(std::fs::symlink_metadata, path.as_ref())
}

pub(crate) fn exists(path: impl AsRef<Path>) -> io::Result<bool> {
    apply(std::fs::exists, path.as_ref())
}

/// Like [`exists`], but false after an error.
pub(crate) fn is_present(path: &Path) -> bool {
    apply(Path::exists, path)
}

pub(crate) fn is_dir(path: &Path) -> bool {
    apply(Path::is_dir, path)
}

pub(crate) fn is_file(path: &Path) -> bool {
    apply(Path::is_file, path)
}

/// Syncs a file that another program has written.
pub(crate) fn sync_foreign(file: &UnwatchedFile) -> io::Result<()> {
    file.sync_data()
}

pub(crate) fn canonicalize(path: impl AsRef<Path>) -> io::Result<PathBuf> {
    apply(std::fs::canonicalize, path.as_ref())
}

pub(crate) fn read_link(path: impl AsRef<Path>) -> io::Result<PathBuf> {
    apply(std::fs::read_link, path.as_ref())
}

pub(crate) fn read_dir(path: impl AsRef<Path>) -> io::Result<ReadDir> {
    Ok(ReadDir(apply(std::fs::read_dir, path.as_ref())?, Watch::for_path(path.as_ref())))
}

pub(crate) fn create_dir(path: impl AsRef<Path>) -> io::Result<()> {
    held::create(path.as_ref(), || std::fs::create_dir(path.as_ref()))
}

pub(crate) fn create_dir_all(path: impl AsRef<Path>) -> io::Result<()> {
    held::create(path.as_ref(), || std::fs::create_dir_all(path.as_ref()))
}

pub(crate) fn remove_file(path: impl AsRef<Path>) -> io::Result<()> {
    change(path.as_ref(), || std::fs::remove_file(path.as_ref()))
}

pub(crate) fn remove_dir_all(path: impl AsRef<Path>) -> io::Result<()> {
    change(path.as_ref(), || std::fs::remove_dir_all(path.as_ref()))
}

pub(crate) fn rename(from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
    confirm_directory(from.as_ref());
    change(to.as_ref(), || std::fs::rename(from.as_ref(), to.as_ref()))
}

pub(crate) fn hard_link(from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
    change(to.as_ref(), || std::fs::hard_link(from.as_ref(), to.as_ref()))
}

pub(crate) fn set_permissions(path: impl AsRef<Path>, permissions: Permissions) -> io::Result<()> {
    change(path.as_ref(), || std::fs::set_permissions(path.as_ref(), permissions))
}

pub(crate) fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    read_whole(path.as_ref())
}

fn read_whole(path: &Path) -> io::Result<Vec<u8>> {
    let (mut file, mut bytes) = (File::open(path)?, Vec::new());
    bytes.try_reserve_exact(usize::try_from(file.metadata()?.len()).unwrap_or(usize::MAX))?;
    file.read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Use this only for small files, because the whole read is watched as a single call.
pub(crate) fn read_to_string(path: impl AsRef<Path>) -> io::Result<String> {
    apply(std::fs::read_to_string, path.as_ref())
}

pub(crate) fn write(path: impl AsRef<Path>, bytes: impl AsRef<[u8]>) -> io::Result<()> {
    File::create(path)?.write_all(bytes.as_ref())
}

/// Copies a file. A new file is created with the mode of `from`, because a network share may refuse
/// to change the mode later.
pub(crate) fn copy(from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<u64> {
    let from = File::open(from)?;
    let mode = from.metadata()?.mode();
    from.copy_to(&File::options().write(true).create(true).truncate(true).mode(mode).open(to)?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use super::*;

    #[test]
    fn file_larger_than_one_call_is_written_copied_and_read() {
        let dir = tempfile::tempdir().unwrap();
        let [first, second] = ["first", "second"].map(|name| dir.path().join(name));
        let bytes = b"seven b".repeat(file::CALL_BYTES_MAX / 3);
        write(&first, &bytes).unwrap();
        assert_eq!(copy(&first, &second).unwrap(), bytes.len() as u64);
        assert!(std::fs::read(&second).unwrap() == bytes && read(&second).unwrap() == bytes);
        let file = File::options().read(true).write(true).open(&first).unwrap();
        let mut buffer = vec![0; bytes.len()];
        file.write_all_at(&bytes, 3).unwrap();
        file.read_exact_at(&mut buffer, 3).unwrap();
        assert!(buffer == bytes);
    }
}
