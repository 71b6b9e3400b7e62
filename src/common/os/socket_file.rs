//! Unix sockets that have a path.

use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileTypeExt as _;
use std::os::unix::net::UnixStream;
use std::path::Path;

use super::{fs, parent_dir};

/// The size of `sun_path`, which includes a zero byte (unix(7)).
const ADDRESS_BYTES: usize = 108;

/// Calls `call` with a name for `path` that is short enough for the address of a socket.
pub(crate) fn with_short_path<T>(
    path: &Path,
    call: impl FnOnce(&Path) -> io::Result<T>,
) -> io::Result<T> {
    if path.as_os_str().len() < ADDRESS_BYTES {
        return call(path);
    }
    let dir = std::fs::File::open(parent_dir(path))?;
    call(
        &Path::new(&format!("/proc/self/fd/{}", dir.as_raw_fd()))
            .join(path.file_name().unwrap_or_default()),
    )
}

pub(crate) fn connect(path: &Path) -> io::Result<UnixStream> {
    with_short_path(path, |path| UnixStream::connect(path))
}

/// Whether a socket exists at `path`. Fails if another kind of file does.
pub(crate) fn exists(path: &Path) -> io::Result<bool> {
    let Ok(metadata) = fs::symlink_metadata(path) else { return Ok(false) };
    let other = || io::Error::other("it exists and is not a socket: choose another path");
    if metadata.file_type().is_socket() { Ok(true) } else { Err(other()) }
}

/// Removes the socket of a process that was killed, and nothing else.
pub(crate) fn remove_stale(path: &Path) -> io::Result<()> {
    if !exists(path)? {
        return Ok(());
    }
    match connect(path) {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => fs::remove_file(path),
        Err(error) => Err(error),
        Ok(_) => Err(io::Error::other("another program listens there: choose another path")),
    }
}
