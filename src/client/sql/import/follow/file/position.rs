//! The read position of `import --follow`: how much of the followed file and of its rotated files
//! has been stored. The cluster keeps the position as JSON.
//!
//! The position has a *mark* for each recent file. A mark lists *points*, which are line ends with
//! a checksum of the bytes before them. The points identify the file by its content. An inode alone
//! would not be enough, because a copy has a different inode, and a truncated or new file may have
//! the same one.
//!
//! Points are dense near the last stored line and sparser further back. The mark thus stays small,
//! and can still show how much of the file survived if its tail is lost.

use serde::{Deserialize, Serialize};

use crate::client::sql::import::context::InputLayout;

/// The number of bytes before a point that its checksum covers. This spans several lines, because a
/// single line may occur more than once.
pub(super) const WINDOW_BYTES: usize = 1024;

/// The number of files that keep a mark. Renamed files need one because a writer may still append
/// to them, but every request carries all marks.
const MARKS_MAX: usize = 3;

/// This many of the last lines each have a point, so that a lost tail of up to this length is
/// located exactly.
const DENSE_LINES: u64 = 16;

/// Beyond `DENSE_LINES`, and up to this many lines from the end, one more point is kept each time
/// the distance doubles.
const SPARSE_LINES: u64 = 4096;

/// The number of rows whose lines a mark can recognise anywhere in a file.
const KNOWN_ROWS_MAX: usize = 8;

/// Identifies a file by its inode number and its creation time in Unix microseconds (0 if unknown).
pub(super) type InodeBirth = (u64, u64);

/// How far the followed file and its rotated files have been stored.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct FollowPosition {
    /// The latest modification time, in Unix microseconds, of the rotated files that no longer need
    /// a mark.
    pub(super) since: u64,
    /// The marks of the files that have produced rows, oldest first.
    pub(super) marks: Vec<FileMark>,
    /// The marks of files that vanished while they were being read. They are kept because the files
    /// may be on another host with the same name.
    pub(super) gone: Vec<FileMark>,
    /// The format to assume for the next file, if that file has no header.
    pub(super) layout: InputLayout,
    /// The database's schema version just before the latest rows were stored.
    #[serde(default)]
    pub(super) schema: Option<String>,
}

/// The identity of one file, and the read position in it.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct FileMark {
    pub(super) inode: InodeBirth,
    /// The file's modification time in Unix microseconds.
    pub(super) modified: u64,
    /// Selected line ends, from the end of the first row to the end of the last line that was read.
    pub(super) points: Vec<FilePoint>,
    /// The format that the lines up to the read position have established.
    pub(super) layout: InputLayout,
    /// The `row_checksum` of the first row and of the latest rows. They distinguish an edited file,
    /// in which no point may be left, from a new file.
    #[serde(default)]
    pub(super) rows: Vec<u32>,
}

/// The end of a line, with a checksum of up to `WINDOW_BYTES` bytes before it.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(from = "(u64, u64, u32)", into = "(u64, u64, u32)")]
pub(super) struct FilePoint {
    pub(super) line: u64,
    pub(super) offset: u64,
    pub(super) checksum: u32,
}

impl FollowPosition {
    /// Returns this position with `marks` as its marks, reduced to what a restart needs: the newest
    /// `MARKS_MAX` marks, of which all but the newest keep only their first and last points.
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
        Self { since, marks, gone, layout, schema: None }
    }
}

impl FileMark {
    /// Returns the point at which reading continues, which is the start of the file for a new mark.
    pub(super) fn end(&self) -> FilePoint {
        self.points.last().copied().unwrap_or_default()
    }

    pub(super) fn add_row(&mut self, line: &[u8]) {
        if self.rows.len() == KNOWN_ROWS_MAX {
            self.rows.remove(1);
        }
        self.rows.push(row_checksum(line));
    }
}

/// Whether `line` keeps its point when it is `distance` lines before the last line.
pub(super) fn keeps_point(line: u64, distance: u64) -> bool {
    distance < DENSE_LINES
        || (distance < SPARSE_LINES && line.is_multiple_of(1 << distance.ilog2()))
}

/// Returns the checksum of a line, which does not depend on its line ending.
pub(super) fn row_checksum(line: &[u8]) -> u32 {
    let length = line.iter().rposition(|byte| !b"\0\r\n".contains(byte)).map_or(0, |last| last + 1);
    crc32c::crc32c(&line[..length])
}

/// Returns the checksum for a point at the end of `before`.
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
