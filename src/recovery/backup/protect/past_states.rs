//! Remembers the earlier states of a protected file, so that the return of one can be recognised.
//!
//! The file `past` in the state directory is a list of little-endian 64-bit *fingerprints*: the
//! checksum of each recorded content, and the identity of each file that another has replaced. It is
//! not synced, because losing its end can only let an earlier state be recorded again.

use std::io::{self, BufReader, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use crate::common::disk::durable;
use crate::common::os::fs::File;

const FINGERPRINT_BYTES: u64 = 8;

/// A file of this size, which has a month of rounds, replaces `past-old`.
const BYTES_MAX: u64 = 2 << 20;

pub(super) struct PastStates {
    paths: [PathBuf; 2],
}

impl PastStates {
    pub(super) fn new(dir: &Path) -> Self {
        Self { paths: ["past", "past-old"].map(|name| dir.join(name)) }
    }

    pub(super) fn add(&self, fingerprint: u64) -> io::Result<()> {
        let [path, old] = &self.paths;
        let append = || {
            let file = File::options().write(true).create(true).open(path)?;
            let end = file.metadata()?.len() / FINGERPRINT_BYTES * FINGERPRINT_BYTES;
            file.write_all_at(&fingerprint.to_le_bytes(), end).map(|()| end)
        };
        let end = append().map_err(|error| durable::at(path, &error))?;
        if end >= BYTES_MAX { durable::rename(path, old) } else { Ok(()) }
    }

    pub(super) fn contains(&self, fingerprint: u64) -> io::Result<bool> {
        for path in &self.paths {
            let Some(file) = durable::optional(path, File::open(path))? else { continue };
            let (count, mut stored) = (file.metadata()?.len() / FINGERPRINT_BYTES, [0; _]);
            let mut file = BufReader::new(file);
            for _ in 0..count {
                file.read_exact(&mut stored)?;
                if u64::from_le_bytes(stored) == fingerprint {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}
