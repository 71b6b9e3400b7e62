//! `File` and `OpenOptions`, which mirror the types of the standard library. If the file is in the
//! data directory, each call is *watched* (registered while it runs), so that `os::fs::progress`
//! can detect a hung disk.

use std::fs::{self, Metadata, Permissions};
use std::io::{self, IoSlice, Read, Seek, SeekFrom, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::os::unix::fs::{FileExt, MetadataExt as _, OpenOptionsExt};
use std::path::Path;
use std::time::SystemTime;

use super::progress::{RunningCall, Watch};

/// The most bytes that one call reads or writes. A slow SD card needs about a second for this much,
/// so a long transfer does not look like a hang.
pub(super) const CALL_BYTES_MAX: usize = 2 << 20;

#[derive(Debug)]
pub(crate) struct File {
    inner: fs::File,
    watch: Watch,
    /// Watches the closing of the file, which can also wait for the disk. This field must be
    /// dropped after `inner`.
    closing: Option<RunningCall<'static>>,
}

impl File {
    pub(crate) fn new(inner: fs::File, watch: Watch) -> Self {
        Self { inner, watch, closing: None }
    }

    pub(crate) fn open(path: impl AsRef<Path>) -> io::Result<Self> {
        Self::options().read(true).open(path)
    }

    pub(crate) fn create(path: impl AsRef<Path>) -> io::Result<Self> {
        Self::options().write(true).create(true).truncate(true).open(path)
    }

    pub(crate) fn create_new(path: impl AsRef<Path>) -> io::Result<Self> {
        Self::options().read(true).write(true).create_new(true).open(path)
    }

    pub(crate) fn options() -> OpenOptions {
        OpenOptions::new()
    }

    pub(crate) fn try_clone(&self) -> io::Result<Self> {
        Ok(Self::new(self.inner.try_clone()?, self.watch))
    }

    /// Converts to a `std::fs::File`, for interfaces that require that type.
    pub(crate) fn into_unwatched(self) -> io::Result<fs::File> {
        self.inner.try_clone()
    }

    /// Runs a system call on the file.
    pub(crate) fn call<T>(&self, call: impl FnOnce(&fs::File) -> T) -> T {
        self.watch.call(|| call(&self.inner))
    }

    /// Runs a system call that returns only when the device has responded, which counts as progress
    /// of the disk.
    pub(in crate::common::os) fn sync_with<T>(&self, call: impl FnOnce(&fs::File) -> T) -> T {
        self.watch.sync(|| call(&self.inner))
    }

    pub(crate) fn sync_all(&self) -> io::Result<()> {
        self.sync_with(fs::File::sync_all)
    }

    pub(crate) fn sync_data(&self) -> io::Result<()> {
        self.sync_with(fs::File::sync_data)
    }

    pub(crate) fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.call(|file| file.set_len(bytes))
    }

    pub(crate) fn set_modified(&self, time: SystemTime) -> io::Result<()> {
        self.call(|file| file.set_modified(time))
    }

    pub(crate) fn set_permissions(&self, permissions: Permissions) -> io::Result<()> {
        self.call(|file| file.set_permissions(permissions))
    }

    pub(crate) fn metadata(&self) -> io::Result<Metadata> {
        self.call(fs::File::metadata)
    }

    /// Whether `path` is known to refer to a different file now, or to no file.
    pub(crate) fn is_gone_from(&self, path: &Path) -> bool {
        match self.watch.call(|| fs::metadata(path)) {
            Ok(current) => self.metadata().is_ok_and(|opened| opened.ino() != current.ino()),
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }

    /// Copies the rest of this file, inside the kernel if possible.
    pub(crate) fn copy_to(&self, mut to: &Self) -> io::Result<u64> {
        // If a single call involved two disks, a hang could not be attributed to one of them.
        if self.watch != to.watch {
            return io::copy(&mut { self }, &mut to);
        }
        let mut copied = 0;
        loop {
            let mut chunk = (&self.inner).take(CALL_BYTES_MAX as u64);
            match to.call(|mut to| io::copy(&mut chunk, &mut to))? {
                0 => return Ok(copied),
                bytes => copied += bytes,
            }
        }
    }
}

impl Drop for File {
    fn drop(&mut self) {
        self.closing = self.watch.begin();
    }
}

impl From<fs::File> for File {
    fn from(file: fs::File) -> Self {
        Self::new(file, Watch::Elsewhere)
    }
}

impl From<OwnedFd> for File {
    fn from(descriptor: OwnedFd) -> Self {
        fs::File::from(descriptor).into()
    }
}

impl AsFd for File {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.inner.as_fd()
    }
}

impl AsRawFd for File {
    fn as_raw_fd(&self) -> RawFd {
        self.inner.as_raw_fd()
    }
}

impl FileExt for File {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let length = buffer.len().min(CALL_BYTES_MAX);
        self.call(|file| file.read_at(&mut buffer[..length], offset))
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        self.call(|file| file.write_at(&bytes[..bytes.len().min(CALL_BYTES_MAX)], offset))
    }
}

impl Read for &File {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = buffer.len().min(CALL_BYTES_MAX);
        self.call(|mut file| file.read(&mut buffer[..length]))
    }
}

impl Write for &File {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.call(|mut file| file.write(&bytes[..bytes.len().min(CALL_BYTES_MAX)]))
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.call(|mut file| file.write_vectored(parts))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for &File {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.call(|mut file| file.seek(to))
    }
}

impl Read for File {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        (&*self).read(buffer)
    }
}

impl Write for File {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        (&*self).write(bytes)
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        (&*self).write_vectored(parts)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for File {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        (&*self).seek(to)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct OpenOptions(fs::OpenOptions);

impl OpenOptions {
    pub(crate) fn new() -> Self {
        Self(fs::OpenOptions::new())
    }

    pub(crate) fn read(&mut self, is_set: bool) -> &mut Self {
        self.0.read(is_set);
        self
    }

    pub(crate) fn write(&mut self, is_set: bool) -> &mut Self {
        self.0.write(is_set);
        self
    }

    pub(crate) fn append(&mut self, is_set: bool) -> &mut Self {
        self.0.append(is_set);
        self
    }

    pub(crate) fn truncate(&mut self, is_set: bool) -> &mut Self {
        self.0.truncate(is_set);
        self
    }

    pub(crate) fn create(&mut self, is_set: bool) -> &mut Self {
        self.0.create(is_set);
        self
    }

    pub(crate) fn create_new(&mut self, is_set: bool) -> &mut Self {
        self.0.create_new(is_set);
        self
    }

    pub(crate) fn open(&self, path: impl AsRef<Path>) -> io::Result<File> {
        self.open_path(path.as_ref())
    }

    fn open_path(&self, path: &Path) -> io::Result<File> {
        super::confirm_directory(path);
        let watch = Watch::for_path(path);
        Ok(File::new(watch.call(|| self.0.open(path))?, watch))
    }
}

impl OpenOptionsExt for OpenOptions {
    fn mode(&mut self, mode: u32) -> &mut Self {
        self.0.mode(mode);
        self
    }

    fn custom_flags(&mut self, flags: i32) -> &mut Self {
        self.0.custom_flags(flags);
        self
    }
}
