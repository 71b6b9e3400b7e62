//! Reads the next complete lines of one file for `import --follow`. A partly written line is not
//! returned until its line ending has been written, or the writer has moved on to a newer file.
//!
//! A cursor's read position is its *mark* (`FileMark`): a list of *points*, which are line ends
//! with a checksum of the preceding bytes. Reading does not advance the read position. The caller
//! replaces the mark with the result of `mark_at` once the lines are stored.

use std::io;

use super::content::{self, FileText};
use super::directory::{self, DirectoryFile};
use super::position::{FileMark, FilePoint, checksum, keeps_point};
use crate::client::sql::import::text::{self, CHUNK_BYTES, Flow};
use crate::client::sql::import::wire::RowPlace;
use crate::common::text::{Charset, decode};

/// An open file and the read position in it.
pub(super) struct FileCursor {
    /// The file's path and metadata when its directory was listed.
    pub(super) listed: DirectoryFile,
    pub(super) text: FileText,
    pub(super) mark: FileMark,
    /// Whether the file has produced a row. Until then its mark is not stored, because a header
    /// alone does not distinguish one file from another.
    pub(super) has_rows: bool,
    /// Whether the latest read has found text after the last line ending.
    pub(super) is_unended: bool,
    /// The number of bytes to read. It grows until they include a whole record.
    pub(super) read_bytes: usize,
    /// The state of the file at the latest read.
    read_at: FileState,
    /// Reads are skipped while the file is in this state, in which it has no further record.
    idle_at: Option<FileState>,
}

/// A file's length, its modification time, and whether its writer has finished it.
type FileState = (u64, u64, bool);

/// The lines that follow the mark of a cursor.
pub(super) struct FileChunk {
    /// The lines as UTF-8.
    pub(super) text: Vec<u8>,
    pub(super) flow: Flow,
    /// The number of the line before the first.
    pub(super) line: u64,
    /// The raw bytes. They begin before the first line, so that checksums can be computed.
    bytes: Vec<u8>,
    /// The offset of `bytes` in the file's text.
    offset: u64,
    /// The offset in `bytes` of the start of the first line, and of the end of each line.
    bounds: Vec<usize>,
}

impl FileCursor {
    pub(super) fn new(listed: DirectoryFile, text: FileText, mark: FileMark) -> Self {
        let mark = FileMark { inode: listed.inode, modified: listed.modified, ..mark };
        let (has_rows, read_bytes) = (!mark.points.is_empty(), CHUNK_BYTES);
        let (is_unended, read_at, idle_at) = Default::default();
        Self { listed, text, mark, has_rows, is_unended, read_bytes, read_at, idle_at }
    }

    /// Reads the lines after the mark, or returns `None` if nothing is new. With `is_finished`, the
    /// last line needs no line ending. The lines are valid only if the file still matches the mark
    /// after the read, which the caller must check.
    pub(super) fn read(
        &mut self,
        given: Charset,
        is_finished: bool,
    ) -> io::Result<Option<FileChunk>> {
        let (metadata, end) = (self.text.file.metadata()?, self.mark.end());
        self.read_at = (metadata.len(), directory::modified_of(&metadata), is_finished);
        if self.idle_at == Some(self.read_at) {
            return Ok(None);
        } else if self.text.holds(end)? {
            self.mark.modified = self.read_at.1;
        }
        let encoding = self.text.encoding(given)?;
        let (bytes, window) = self.text.around(end.offset, self.read_bytes)?;
        if end.offset == 0 {
            text::check_format(&bytes)?;
        }
        let flow = match is_finished && self.text.damage.is_none() {
            _ if bytes.len() == window + self.read_bytes => Flow::Continues,
            true => Flow::Ended,
            false => Flow::Paused,
        };
        let mut bounds = content::line_bounds(&bytes, window.min(bytes.len()), encoding);
        if matches!(given, Charset::BomOr(_)) && !encoding.is_ascii_compatible() && bounds == [0] {
            check_utf16(&bytes)?;
        }
        self.is_unended = bounds.last() != Some(&bytes.len());
        if self.is_unended && flow == Flow::Ended {
            bounds.push(bytes.len());
        }
        // Each line is decoded separately, so that damage cannot swallow a line ending.
        let mut decoded = Vec::with_capacity(bytes.len());
        for pair in bounds.windows(2) {
            let (mut decoder, start) = (encoding.new_decoder_without_bom_handling(), decoded.len());
            decode(&mut decoder, &bytes[pair[0]..pair[1]], true, &mut decoded);
            if !matches!(decoded[start..], [.., b'\n' | b'\r']) {
                decoded.push(b'\n');
            }
        }
        let (line, offset) = (end.line, end.offset - window as u64);
        Ok(Some(FileChunk { text: decoded, flow, line, bytes, offset, bounds }))
    }

    /// Skips reads until the file changes.
    pub(super) fn rest(&mut self) {
        self.idle_at = Some(self.read_at);
    }

    /// Moves the mark to the start of `line`. Returns false if the file has too few lines.
    pub(super) fn seek(&mut self, given: Charset, line: u64) -> io::Result<bool> {
        let mut found = None;
        self.text
            .scan(given, |point, _| found = found.or((point.line + 1 == line).then_some(point)))?;
        (self.mark.points, self.mark.rows) = (found.into_iter().collect(), Vec::new());
        self.has_rows = found.is_some();
        Ok(line == 1 || self.has_rows)
    }

    /// Returns the cursor's mark as it would be after line `last` of `chunk`, which has produced
    /// the rows at `places`.
    pub(super) fn mark_at(&self, chunk: &FileChunk, places: &[RowPlace], last: u64) -> FileMark {
        let first = match self.mark.points.first() {
            Some(point) if self.has_rows => point.line,
            Some(_) | None => places.first().map_or(last, |place| place.last_line),
        };
        // Keep the point at `first`, those of the newest lines, and ever fewer of the older ones.
        let is_kept = |line: u64| line == first || (line > first && keeps_point(line, last - line));
        let (mut mark, done) = (self.mark.clone(), self.mark.end().line);
        mark.points.retain(|point| is_kept(point.line));
        for line in (done + 1..=last).filter(|line| is_kept(*line)) {
            let end = chunk.raw_line(line).end;
            let (offset, checksum) = (chunk.offset + end as u64, checksum(&chunk.bytes[..end]));
            mark.points.push(FilePoint { line, offset, checksum });
        }
        for place in places.iter().take_while(|place| place.last_line <= last) {
            mark.add_row(&chunk.bytes[chunk.raw_line(place.last_line)]);
        }
        mark
    }
}

/// Fails if `bytes`, which have the byte order mark of UTF-16 but no line in it, have a line in
/// UTF-8. The mark may then be a device's noise, and the import would wait for ever.
fn check_utf16(bytes: &[u8]) -> io::Result<()> {
    // The last byte may be half of a line ending.
    if !bytes.iter().rev().skip(1).any(|byte| b"\r\n".contains(byte)) {
        return Ok(());
    }
    let text = "the file begins like UTF-16, but its lines do not end like it: if that is noise, add \
                --encoding utf-8";
    Err(io::Error::new(io::ErrorKind::InvalidData, text))
}

impl FileChunk {
    fn raw_line(&self, line: u64) -> std::ops::Range<usize> {
        let index = usize::try_from(line - self.line).expect("the line is in the chunk");
        self.bounds[index - 1]..self.bounds[index]
    }
}
