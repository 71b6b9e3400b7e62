//! How far a followed file and its rotated files are stored. The cluster keeps this as JSON.
//!
//! A file is known by checksums of the bytes before some line ends. An inode alone would not do: a
//! copy has another one, and a truncated or new file may have the same.

use serde::{Deserialize, Serialize};

use crate::client::sql::import::follow::line_layout::LineLayout;

/// The bytes before a point that its checksum covers: several lines, as one may be repeated.
pub(super) const WINDOW_BYTES: usize = 1024;

/// Files that stay marked, because a writer may append to a renamed one. Each request has them all.
const MARKS_MAX: usize = 3;

/// Each of this many last lines has a point, so that a lost tail of that length is found exactly.
pub(super) const DENSE_LINES: u64 = 16;

/// Up to this distance, there is one more point each time that the distance doubles.
const SPARSE_LINES: u64 = 4096;

/// The inode, and the Unix time of its birth in microseconds or 0.
pub(super) type InodeBirth = (u64, u64);

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct FollowPosition {
    /// The latest change of a rotated file that needs no mark any more, in Unix microseconds.
    pub(super) since: u64,
    /// The files that have given rows, oldest first.
    pub(super) marks: Vec<FileMark>,
    /// Files that have vanished while they were read. Another box of the same name may have them.
    pub(super) gone: Vec<FileMark>,
    /// What holds for the next file, if that has no header.
    pub(super) layout: LineLayout,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct FileMark {
    pub(super) inode: InodeBirth,
    /// In Unix microseconds.
    pub(super) modified: u64,
    /// From the end of the first row to the end of the last line that was read.
    pub(super) points: Vec<FilePoint>,
    pub(super) layout: LineLayout,
}

/// The end of a line.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(from = "(u64, u64, u32)", into = "(u64, u64, u32)")]
pub(super) struct FilePoint {
    pub(super) line: u64,
    pub(super) offset: u64,
    pub(super) checksum: u32,
}

impl FollowPosition {
    /// The position with these marks, of which it keeps only what a restart needs.
    pub(super) fn with(&self, mut marks: Vec<FileMark>) -> Self {
        let done = marks.drain(..marks.len().saturating_sub(MARKS_MAX));
        let since = done.map(|mark| mark.modified).fold(self.since, u64::max);
        let mut gone = self.gone[self.gone.len().saturating_sub(MARKS_MAX)..].to_vec();
        for mark in marks.iter_mut().rev().skip(1).chain(&mut gone) {
            if let [first, _, .., last] = mark.points[..] {
                mark.points = vec![first, last];
            }
        }
        let layout = marks.last().map_or(&self.layout, |mark| &mark.layout).clone();
        Self { since, marks, gone, layout }
    }
}

impl FileMark {
    pub(super) fn end(&self) -> FilePoint {
        self.points.last().copied().unwrap_or_default()
    }
}

/// Whether a line keeps its point at this distance from the last line.
pub(super) fn keeps_point(line: u64, distance: u64) -> bool {
    distance < DENSE_LINES
        || (distance < SPARSE_LINES && line.is_multiple_of(1 << distance.ilog2()))
}

/// The checksum of the point behind these bytes.
pub(super) fn checksum(before: &[u8]) -> u32 {
    crc32c::crc32c(&before[before.len().saturating_sub(WINDOW_BYTES)..])
}

impl From<(u64, u64, u32)> for FilePoint {
    fn from((line, offset, checksum): (u64, u64, u32)) -> Self {
        Self { line, offset, checksum }
    }
}

impl From<FilePoint> for (u64, u64, u32) {
    fn from(point: FilePoint) -> Self {
        (point.line, point.offset, point.checksum)
    }
}
