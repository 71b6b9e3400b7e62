//! File operations that the standard library does not offer: byte-range locks, preallocation, early
//! write-back, free disk space, and the process's limits on files.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::fs::{self, File};
#[cfg(test)]
use super::simulated;

/// Takes a shared lock on a byte range of a file, without waiting. This is an open file description
/// lock, which belongs to `file`. A POSIX lock would be released when the process closes any
/// descriptor of the same file.
pub(crate) fn lock_shared(file: &File, range: Range<i32>) -> io::Result<()> {
    lock_range(file, libc::F_OFD_SETLK, libc::F_RDLCK, range).map(drop)
}

/// Like [`lock_shared`], but takes an exclusive lock on the whole file.
pub(crate) fn lock_whole(file: &File) -> io::Result<()> {
    lock_range(file, libc::F_OFD_SETLK, libc::F_WRLCK, 0..0).map(drop)
}

/// Whether the kernel refuses a write lease, which it does if `file` is open anywhere else. False if
/// that is unknown, because this user does not own the file or its file system has no leases.
#[expect(unsafe_code, reason = "rustix has no leases")]
pub(super) fn is_open_elsewhere(file: &File) -> bool {
    // An `open` during the lease sends this signal, which would otherwise end the process.
    if signal_hook::flag::register(libc::SIGIO, Arc::default()).is_err() {
        return false;
    }
    let descriptor = std::os::fd::AsRawFd::as_raw_fd(file);
    // SAFETY: the call takes only integers.
    let set_lease = |kind: i32| unsafe { libc::fcntl(descriptor, libc::F_SETLEASE, kind) } == 0;
    if set_lease(libc::F_WRLCK) {
        return !set_lease(libc::F_UNLCK);
    }
    io::Error::last_os_error().kind() == io::ErrorKind::WouldBlock
}

/// Releases a [`lock_shared`], even if a child process has inherited the descriptor.
pub(crate) fn unlock(file: &File, range: Range<i32>) -> io::Result<()> {
    lock_range(file, libc::F_OFD_SETLK, libc::F_UNLCK, range).map(drop)
}

/// Takes an exclusive POSIX lock on the first `bytes` bytes, without waiting. The lock excludes
/// only other processes.
pub(crate) fn lock_first(file: &File, bytes: u64) -> io::Result<()> {
    lock_range(file, libc::F_SETLK, libc::F_WRLCK, 0..bytes.try_into().unwrap_or(i32::MAX))
        .map(drop)
}

/// Whether another process has a lock on this byte.
pub(crate) fn is_locked(file: &File, byte: i32) -> bool {
    let result = lock_range(file, libc::F_GETLK, libc::F_WRLCK, byte..byte + 1);
    result.is_ok_and(|kind| kind != libc::F_UNLCK)
}

/// Whether another process has an exclusive lock on this byte.
pub(crate) fn is_write_locked(file: &File, byte: i32) -> io::Result<bool> {
    lock_range(file, libc::F_GETLK, libc::F_RDLCK, byte..byte + 1).map(|kind| kind != libc::F_UNLCK)
}

/// The earliest timestamp that a file can get from now on, in nanoseconds since 1970. The kernel
/// advances this clock only every few milliseconds.
pub(crate) fn file_clock_nanoseconds() -> i128 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::RealtimeCoarse);
    i128::from(now.tv_sec) * 1_000_000_000 + i128::from(now.tv_nsec)
}

/// Runs an `fcntl` lock command on a byte range, and returns the lock type that the kernel reports.
#[expect(unsafe_code, reason = "rustix locks only whole files")]
pub(super) fn lock_range(
    file: &File,
    command: i32,
    kind: i32,
    range: Range<impl Into<libc::off_t>>,
) -> io::Result<i32> {
    let (start, end): (libc::off_t, libc::off_t) = (range.start.into(), range.end.into());
    // SAFETY: the structure contains only integers, and it outlives the call.
    let (code, lock) = unsafe {
        let mut lock: libc::flock = std::mem::zeroed();
        lock.l_type = kind.try_into().expect("it is small");
        (lock.l_start, lock.l_len) = (start, end - start);
        (libc::fcntl(std::os::fd::AsRawFd::as_raw_fd(file), command, &raw mut lock), lock)
    };
    if code == 0 { Ok(lock.l_type.into()) } else { Err(io::Error::last_os_error()) }
}

/// Allocates disk space for a byte range of a file. Returns false if the file system does not
/// support that.
pub(crate) fn allocate(file: &File, range: Range<u64>) -> io::Result<bool> {
    let flags = rustix::fs::FallocateFlags::empty();
    match file.call(|file| rustix::fs::fallocate(file, flags, range.start, range.end - range.start))
    {
        Ok(()) => Ok(true),
        Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::NOSYS) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Writes a byte range of a file to the device and waits for it, if the system supports that. This
/// does not make the data durable. After an error the kernel may have dropped the pages, and a
/// later sync does not report the error again.
pub(crate) fn write_out(file: &File, range: Range<u64>) -> io::Result<()> {
    send_range(file, range, true)
}

/// Like [`write_out`], but does not wait for the device. The next sync therefore reports a write
/// that fails.
pub(crate) fn start_write_out(file: &File, range: Range<u64>) -> io::Result<()> {
    send_range(file, range, false)
}

fn send_range(file: &File, range: Range<u64>, waits: bool) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    {
        let wait = if waits { libc::SYNC_FILE_RANGE_WAIT_AFTER } else { 0 };
        let flags = libc::SYNC_FILE_RANGE_WRITE | wait;
        let (start, length) = (range.start.cast_signed(), (range.end - range.start).cast_signed());
        let descriptor = std::os::fd::AsRawFd::as_raw_fd(file);
        #[expect(unsafe_code, reason = "rustix has no wrapper (sync_file_range(2))")]
        // SAFETY: the call takes only numbers, and the file is open.
        let send = |_: &_| unsafe { libc::sync_file_range(descriptor, start, length, flags) };
        // Only a call that has waited shows that the disk makes progress.
        let status = if waits { file.sync_with(send) } else { file.call(send) };
        if status != 0 {
            let error = io::Error::last_os_error();
            let is_unsupported = matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM));
            return if is_unsupported { Ok(()) } else { Err(error) };
        }
    }
    Ok(())
}

/// Bytes available to unprivileged users on the file system that holds `path`.
pub fn free_bytes(path: &Path) -> io::Result<u64> {
    #[cfg(test)]
    if let Some(bytes) = simulated::get(|machine| machine.free_bytes) {
        return Ok(bytes);
    }
    let status = fs::on_path(path, || rustix::fs::statvfs(path))?;
    Ok(status.f_bavail.saturating_mul(status.f_frsize))
}

/// The size of the file system that holds `path`, or would hold it. Returns `u64::MAX` if the size
/// is unknown.
pub(crate) fn disk_bytes(path: &Path) -> u64 {
    let mut dirs = path.ancestors().chain([Path::new(".")]);
    let status = dirs.find_map(|dir| fs::on_path(dir, || rustix::fs::statvfs(dir)).ok());
    let bytes = status.map(|status| status.f_blocks.saturating_mul(status.f_frsize));
    bytes.filter(|bytes| *bytes > 0).unwrap_or(u64::MAX)
}

/// Returns how many bytes a job should leave free on the disk of `path`: `usual`, or less on a
/// small disk.
pub(crate) fn margin(path: &Path, usual: u64) -> u64 {
    /// A job may need several margins at the same time, and must still fit in addition to the
    /// node's own margin.
    const SHARE_OF_DISK: u64 = 16;
    usual.min(disk_bytes(path) / SHARE_OF_DISK)
}

/// A number of bytes to leave free. The disk's size is queried only when the value is needed,
/// because that disk may hang.
#[derive(Clone, Debug)]
pub(crate) struct FreeMargin {
    usual: u64,
    /// A small disk at this path lowers the margin, as in [`margin`].
    path: Option<PathBuf>,
}

impl FreeMargin {
    pub(crate) fn new(usual: u64, path: Option<&Path>) -> Self {
        Self { usual, path: path.map(Path::to_owned) }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.path.as_ref().map_or(self.usual, |path| margin(path, self.usual))
    }
}

/// Whether a write failed because of a full disk, a quota or the file size limit (`ulimit -f`).
pub fn is_no_room(error: &io::Error) -> bool {
    use io::ErrorKind::{FileTooLarge, QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded | FileTooLarge)
}

/// Advice on moving a node's work to another disk. `SET_TMPDIR` is the equivalent for the client.
pub(crate) const MOVE_DATA: &str = "move the node's data directory to a larger disk";
pub(crate) const SET_TMPDIR: &str = "set TMPDIR to a directory with enough free space";

/// Catches SIGXFSZ, so that a write past the file size limit fails instead of killing the process.
pub fn outlive_file_limits() -> io::Result<()> {
    signal_hook::flag::register(signal_hook::consts::SIGXFSZ, Arc::default()).map(drop)
}

/// Raises the open-file limit to the hard limit, since most shells and service managers set it
/// lower. Returns the limit in effect.
pub fn raise_files_max() -> usize {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: maximum, maximum };
    let files_max = if setrlimit(Resource::Nofile, raised).is_ok() { maximum } else { current };
    files_max.map_or(usize::MAX, |max| usize::try_from(max).unwrap_or(usize::MAX))
}

/// Total size of the files in a directory, recursively. Unreadable entries count as 0.
pub fn folder_bytes(path: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(path) else { return 0 };
    let bytes = |entry: fs::DirEntry| match fs::symlink_metadata(entry.path()) {
        Ok(metadata) if metadata.is_dir() => folder_bytes(&entry.path()),
        result => result.map_or(0, |metadata| metadata.len()),
    };
    entries.flatten().map(bytes).sum()
}

/// Returns the directory that contains `path`, which is `.` for a bare name.
pub(crate) fn parent_dir(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.is_empty()).unwrap_or(Path::new("."))
}
