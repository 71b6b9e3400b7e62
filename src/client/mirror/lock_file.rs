//! The lock file `NAME-mirror` of `quorlite mirror`. It marks the SQLite file NAME as a mirror that
//! may be overwritten, excludes a second process, and records when the mirror was last up to date.
//!
//! To publish that time for `--age` without constant disk writes, a running `mirror` encodes it in
//! the length of a byte-range lock, as the system uptime in seconds. The file's content is the same
//! point in time as a Unix time, but is written only every ten minutes. After `mirror` has exited,
//! `--age` may therefore be up to ten minutes too high.

use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::process::{Flock, FlockType, fcntl_getlk};

use crate::client::failure::Failure;
use crate::common::disk::durable;
use crate::common::os;
use crate::common::os::fs::{File, OpenOptions};
use crate::common::os::process_tree::uptime;
use crate::engine::write::mirror::{LOCK_ENDING, with_suffix};

/// Interval between writes of the time to the file, and so the maximum error of the age after a
/// kill.
const WRITE_EVERY: Duration = Duration::from_mins(10);

/// The length of the locked range until the mirror has first been up to date.
const UNKNOWN: u64 = 1;

pub(super) struct MirrorLockFile {
    file: File,
    /// When the time was last written to the file.
    written_at: Option<Instant>,
}

impl MirrorLockFile {
    /// Locks the lock file. Fails if `mirror` exists but is not a mirror, or if another process
    /// holds the lock.
    pub(super) fn claim(mirror: &Path) -> Result<Self, Failure> {
        let (path, name) = (with_suffix(mirror, LOCK_ENDING), mirror.display());
        if mirror.symlink_metadata().is_ok()
            && !path.metadata().is_ok_and(|metadata| metadata.len() > 0)
        {
            let text = format!("{name} exists, and is not a mirror: name a new file");
            return Err(Failure::refused(text));
        }
        let opened = OpenOptions::new().write(true).create(true).truncate(false).open(&path);
        let file = opened.map_err(|error| Failure::local(path.display(), &error))?;
        os::lock_first(&file, UNKNOWN).map_err(|error| match error.kind() {
            ErrorKind::WouldBlock | ErrorKind::PermissionDenied => {
                Failure::refused(format!("another process keeps {name} up to date already"))
            }
            _ => Failure::local(path.display(), &error),
        })?;
        Ok(Self { file, written_at: None })
    }

    /// Marks the file that is about to get the mirror's name as one that may be overwritten, by
    /// making the lock file non-empty. A run that never created a mirror leaves an empty lock file.
    pub(super) fn allow_overwrite(&mut self, mirror: &Path) -> Result<(), Failure> {
        let path = with_suffix(mirror, LOCK_ENDING);
        if !path.metadata().is_ok_and(|metadata| metadata.len() > 0) {
            // Check again if the lock file was removed or another program has created the mirror's
            // path.
            if !path.exists() || mirror.symlink_metadata().is_ok() {
                *self = Self::claim(mirror)?;
            }
            let failed = |error| Failure::local(path.display(), &error);
            self.file.write_all_at(b"\n", 0).map_err(failed)?;
            durable::sync(&self.file, &path).map_err(failed)?;
        }
        Ok(())
    }

    /// Records that the mirror was up to date `ago`. Errors are ignored, since they only make it
    /// seem older.
    pub(super) fn record_up_to_date(&mut self, ago: Duration) {
        // The offset keeps the length above `UNKNOWN`. `age` subtracts it again.
        os::lock_first(&self.file, uptime().saturating_sub(ago).as_secs() + UNKNOWN + 1).ok();
        if self.written_at.is_none_or(|at| at.elapsed() >= WRITE_EVERY) {
            let time = os::wall_clock().saturating_sub(ago).as_secs();
            self.file.write_all_at(format!("{time:020}\n").as_bytes(), 0).ok();
            self.written_at = Some(Instant::now());
        }
    }
}

/// Returns the seconds since the mirror was last known to be up to date.
pub(super) fn age(mirror: &Path) -> Result<u64, Failure> {
    let path = with_suffix(mirror, LOCK_ENDING);
    let failed = |error: io::Error| Failure::local(path.display(), &error);
    mirror.metadata().map_err(|error| Failure::local(mirror.display(), &error))?;
    let file = File::open(&path).map_err(failed)?;
    let lock = fcntl_getlk(&file, &Flock::from(FlockType::ReadLock));
    let length = lock.map_err(|error| failed(error.into()))?.map_or(0, |lock| lock.length);
    if let Some(then) = length.checked_sub(UNKNOWN + 1) {
        return Ok(uptime().as_secs().saturating_sub(then));
    }
    let then = io::read_to_string(file).map_err(failed)?.trim().parse::<u64>().ok();
    then.and_then(|then| os::wall_clock().as_secs().checked_sub(then)).ok_or_else(|| {
        let name = mirror.display();
        Failure::refused(format!("the age of {name} is unknown until mirror has reached a node"))
    })
}
