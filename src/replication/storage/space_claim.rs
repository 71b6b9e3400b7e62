//! Keeps temporary files from using the disk space that writes need.
//!
//! Each job checks the free space before it begins, but several temporary files may then grow at
//! the same time. A `CheckedFile` therefore calls [`check_unclaimed`] as it grows.
//!
//! Claims are looked up by device for the whole process, because SQLite creates its temporary files
//! through the VFS method `xOpen`, which does not tell for which connection or node it is called.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, Weak};

use crate::common::os;

/// Returns the free bytes that the calling thread must leave.
type ClaimedBytes = dyn Fn() -> u64 + Send + Sync;

/// The claims, each with the number of its device. The newest one for a device counts.
static CLAIMS: Mutex<Vec<(u64, Weak<ClaimedBytes>)>> = Mutex::new(Vec::new());

/// Free space on one disk that temporary files must leave, for as long as this value exists.
pub(crate) struct SpaceClaim {
    _bytes: Arc<ClaimedBytes>,
}

impl SpaceClaim {
    /// Claims space on the disk of `dir`. Each thread that writes a temporary file calls `bytes`.
    pub(crate) fn new(dir: &Path, bytes: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        let bytes: Arc<ClaimedBytes> = Arc::new(bytes);
        let mut claims = os::lock(&CLAIMS);
        claims.retain(|(_, claim)| claim.strong_count() > 0);
        claims.extend(os::device_of(dir).map(|device| (device, Arc::downgrade(&bytes))));
        Self { _bytes: bytes }
    }
}

/// Fails with `ENOSPC` if temporary files in `dir` are using space that writes need now.
pub(crate) fn check_unclaimed(dir: &Path) -> io::Result<()> {
    let claim = os::device_of(dir).and_then(|device| {
        os::lock(&CLAIMS).iter().rfind(|(other, _)| *other == device)?.1.upgrade()
    });
    if claim.is_some_and(|bytes| os::free_bytes(dir).is_ok_and(|free| free < bytes())) {
        return Err(rustix::io::Errno::NOSPC.into());
    }
    Ok(())
}
