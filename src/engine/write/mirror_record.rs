//! Records what the client has written to a mirror, so that a change by another program is noticed
//! even if it happened while the client was not running.
//!
//! The record is the third line of `NAME-mirror-origin`. It holds two checksums of the content as
//! SQLite sees it, from before and after the last transaction. It is written before that
//! transaction commits, so one of them matches after a kill. A power cut can lose the record's last
//! writes, which only causes an unnecessary copy.
//!
//! Frames in the WAL hide the pages of the main file, for example after a `cp` onto it. The record
//! therefore also holds the size and time of the main file.

use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;

use super::base::SCHEMA_COOKIE;
use super::changes::{PAGE_COUNT, without_counters};
use crate::common::os::fs::{self, File};
use crate::engine::files::wal::with_suffix;

pub(crate) const ORIGIN_ENDING: &str = "-mirror-origin";

/// Each line of that file is padded to this length, so that it can be overwritten in place even on
/// a full disk.
pub(crate) const LINE_BYTES: usize = 127;

const OFFSET: usize = 2 * (LINE_BYTES + 1);

/// An odd multiplier that spreads the bits of a page's number and checksum.
const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;

pub(crate) struct ContentRecord {
    pub(crate) sums: [u64; 2],
    /// From `main_stamp`. `None` while the client itself may write to the main file.
    pub(crate) main: Option<String>,
}

impl ContentRecord {
    /// Returns `None` if nothing is recorded, as for a mirror from an earlier release.
    pub(crate) fn read(mirror: &Path) -> Option<Self> {
        let text = fs::read_to_string(with_suffix(mirror, ORIGIN_ENDING)).ok()?;
        let mut words = text.get(OFFSET..)?.split_whitespace();
        let sums = [words.next()?.parse().ok()?, words.next()?.parse().ok()?];
        Some(Self { sums, main: words.next().map(str::to_owned) })
    }

    pub(crate) fn write(&self, mirror: &Path) -> io::Result<()> {
        let ([before, after], main) = (self.sums, self.main.as_deref().unwrap_or_default());
        write_line(mirror, &format!("{before} {after} {main}"))
    }

    /// Removes the record, once the mirror's content has been saved.
    pub(crate) fn clear(mirror: &Path) -> io::Result<()> {
        write_line(mirror, "")
    }

    /// Whether another program has written to the main file while the WAL has frames. It is then
    /// unknown whether the two files belong together.
    pub(crate) fn is_main_overwritten(&self, mirror: &Path) -> bool {
        let wal =
            fs::canonicalize(mirror).and_then(|path| fs::metadata(with_suffix(&path, "-wal")));
        wal.is_ok_and(|wal| wal.len() > 0) && self.main.is_some() && self.main != main_stamp(mirror)
    }
}

pub(super) fn main_stamp(mirror: &Path) -> Option<String> {
    let file = fs::metadata(mirror).ok()?;
    Some(format!("{}:{}.{}", file.size(), file.mtime(), file.mtime_nsec()))
}

fn write_line(mirror: &Path, line: &str) -> io::Result<()> {
    let path = with_suffix(mirror, ORIGIN_ENDING);
    let file = File::options().write(true).create(true).truncate(false).open(path)?;
    file.write_all_at(format!("{line:LINE_BYTES$}\n").as_bytes(), OFFSET as u64)
}

/// A page's part of the content checksum, which is the XOR of these values. A page of zeros counts
/// as missing, and the header fields that SQLite maintains by itself are ignored.
pub(super) fn page_sum(number: u32, page: &[u8]) -> u64 {
    let sum = if number == 1 {
        let mut first = page.to_vec();
        without_counters(number, &mut first);
        first[PAGE_COUNT].fill(0);
        first[SCHEMA_COOKIE].fill(0);
        crc32c::crc32c(&first)
    } else if page.iter().all(|byte| *byte == 0) {
        return 0;
    } else {
        crc32c::crc32c(page)
    };
    (u64::from(number) << 32 | u64::from(sum)).wrapping_mul(SPREAD)
}
