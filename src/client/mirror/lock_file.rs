//! The lock file `NAME-mirror` identifies a mirror, excludes a second process, and tells its age.
//!
//! A running `mirror` locks a byte range, whose length is the uptime at which the mirror was last
//! current. Changing a lock causes no disk write. The file holds the same moment as a Unix time,
//! which is written rarely.
//!
//! So after the end of `mirror`, `--age` may be ten minutes too great.

use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::process::{Flock, FlockType, fcntl_getlk};

use crate::client::failure::Failure;
use crate::db::mirror::{LOCK_ENDING, beside};
use crate::os;
use crate::os::fs::{File, OpenOptions};
use crate::os::process_tree::uptime;
use crate::storage::durable;

/// Interval between two writes of the time. After a kill, the age is too great by this at most.
const WRITE_EVERY: Duration = Duration::from_mins(10);

/// The length of the lock before the mirror was current.
const UNKNOWN: u64 = 1;

pub(super) struct MirrorLockFile {
    file: File,
    written_at: Option<Instant>,
}

impl MirrorLockFile {
    /// Fails for a file that is no mirror, and for one that another process keeps.
    pub(super) fn claim(mirror: &Path) -> Result<Self, Failure> {
        let (path, name) = (beside(mirror, LOCK_ENDING), mirror.display());
        if mirror.symlink_metadata().is_ok() && !path.metadata().is_ok_and(|it| it.len() > 0) {
            let text = format!("{name} exists, and is no mirror: name another file, or remove it");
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

    /// Says that the file which is about to get the mirror's name may be overwritten. An empty
    /// lock file is left by a run that has made no mirror.
    pub(super) fn allow_overwrite(&mut self, mirror: &Path) -> Result<(), Failure> {
        let path = beside(mirror, LOCK_ENDING);
        if !path.metadata().is_ok_and(|it| it.len() > 0) {
            // The lock file was removed, or another program has made a file of that name meanwhile.
            if !path.exists() || mirror.symlink_metadata().is_ok() {
                *self = Self::claim(mirror)?;
            }
            let failed = |error| Failure::local(path.display(), &error);
            self.file.write_all_at(b"\n", 0).map_err(failed)?;
            durable::sync(&self.file, &path).map_err(failed)?;
        }
        Ok(())
    }

    /// Notes that the mirror was current `ago`. A failure only makes it look older.
    pub(super) fn note_current(&mut self, ago: Duration) {
        os::lock_first(&self.file, uptime().saturating_sub(ago).as_secs() + UNKNOWN + 1).ok();
        if self.written_at.is_none_or(|at| at.elapsed() >= WRITE_EVERY) {
            let time = os::wall_clock().saturating_sub(ago).as_secs();
            self.file.write_all_at(format!("{time:020}\n").as_bytes(), 0).ok();
            self.written_at = Some(Instant::now());
        }
    }
}

/// The seconds since the mirror was last known to be current.
pub(super) fn age(mirror: &Path) -> Result<u64, Failure> {
    let path = beside(mirror, LOCK_ENDING);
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
