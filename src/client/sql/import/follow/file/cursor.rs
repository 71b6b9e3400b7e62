//! Reads the next complete lines of one file for `import --follow`. A partly written line is not
//! returned until its line ending has been written.
//!
//! A cursor's read position is its *mark* (`FileMark`): a list of *points*, which are line ends
//! with a checksum of the preceding bytes. Reading does not advance the read position. The caller
//! replaces the mark with the result of `mark_at` once the lines are stored.

use std::io;

use encoding_rs::Encoding;

use super::content::{CHUNK_BYTES, FileText};
use super::directory::{self, DirectoryFile};
use super::position::{FileMark, FilePoint, checksum, keeps_point};
use crate::client::sql::import::follow::line_layout::LineLayout;
use crate::client::sql::import::lines::{self, BadLine, LineSplitter, WholeLine};

/// An open file and the read position in it.
pub(super) struct FileCursor {
    /// The file's path and metadata when its directory was listed.
    pub(super) listed: DirectoryFile,
    pub(super) text: FileText,
    pub(super) mark: FileMark,
    /// Whether the file has produced a row. Until then its mark is not stored, because a header
    /// alone does not distinguish one file from another.
    pub(super) has_rows: bool,
    /// Describes any incomplete text after the last complete line.
    pub(super) rest: Option<BadLine>,
    encoding: Option<&'static Encoding>,
    /// The length and modification time of the file when a read last found no new line. Reads are
    /// skipped while both are unchanged.
    idle_at: Option<(u64, u64)>,
}

/// A chunk of complete lines that follow the mark of a cursor.
pub(super) struct FileChunk {
    pub(super) lines: Vec<WholeLine>,
    /// The line number of the first row, which the caller fills in after parsing.
    pub(super) first_row: Option<u64>,
    /// Each format that the parser used, with the line from which it applies.
    pub(super) layouts: Vec<(u64, LineLayout)>,
    /// The offset in the file's text at which this read began.
    offset: u64,
    /// The raw bytes, which begin `window` bytes before `offset` so that checksums can be computed.
    bytes: Vec<u8>,
    /// The number of bytes in `bytes` that precede `offset`.
    window: usize,
}

impl FileCursor {
    pub(super) fn new(listed: DirectoryFile, text: FileText, mark: FileMark) -> Self {
        let mark = FileMark { inode: listed.inode, modified: listed.modified, ..mark };
        let has_rows = !mark.points.is_empty();
        Self { listed, text, mark, has_rows, rest: None, encoding: None, idle_at: None }
    }

    /// Reads the lines after the mark, or returns `None` if there is no complete line. `given` is
    /// the value of `--encoding`. The lines are valid only if the file still matches the mark after
    /// the read, which the caller must check.
    pub(super) fn read(
        &mut self,
        given: Option<&'static Encoding>,
    ) -> io::Result<Option<FileChunk>> {
        let metadata = self.text.file.metadata()?;
        let (state, mut offset) =
            ((metadata.len(), directory::modified_of(&metadata)), self.mark.end().offset);
        if self.idle_at == Some(state) {
            return Ok(None);
        }
        if self.text.holds(self.mark.end())? {
            self.mark.modified = state.1;
        }
        let encoding = match self.encoding {
            Some(encoding) if offset > 0 => encoding,
            Some(_) | None => lines::encoding_of(&self.text.around(0, CHUNK_BYTES)?.0, given),
        };
        self.encoding = Some(encoding);
        let mut splitter = LineSplitter::in_file(encoding, &self.text.around(offset, 0)?.0);
        loop {
            let (bytes, window) = self.text.around(offset, CHUNK_BYTES)?;
            let lines = splitter.split(bytes.get(window..).unwrap_or_default());
            if !lines.is_empty() {
                let (first_row, layouts) = (None, Vec::new());
                return Ok(Some(FileChunk { lines, first_row, layouts, offset, bytes, window }));
            } else if bytes.len() < window + CHUNK_BYTES {
                (self.rest, self.idle_at) = (splitter.rest().fault, Some(state));
                return Ok(None);
            }
            offset += CHUNK_BYTES as u64;
        }
    }

    /// Returns the cursor's mark as it would be after line `last` of `chunk`.
    pub(super) fn mark_at(&self, chunk: &FileChunk, last: u64) -> FileMark {
        let first = match self.mark.points.first() {
            Some(point) if self.has_rows => point.line,
            Some(_) | None => chunk.first_row.unwrap_or(last),
        };
        // Keep the point at `first`, those of the newest lines, and ever fewer of the older ones.
        let is_kept = |line: u64| line == first || (line > first && keeps_point(line, last - line));
        let mut mark = self.mark.clone();
        mark.points.retain(|point| is_kept(point.line));
        let numbered = chunk.lines.iter().zip(self.mark.end().line + 1..=last);
        for (WholeLine { end, .. }, line) in numbered.filter(|(_, line)| is_kept(*line)) {
            let checksum = checksum(&chunk.bytes[..chunk.window + end]);
            mark.points.push(FilePoint { line, offset: chunk.offset + *end as u64, checksum });
        }
        if let Some((_, layout)) = chunk.layouts.iter().rfind(|(line, _)| *line <= last) {
            mark.layout.clone_from(layout);
        }
        mark
    }
}

impl FileChunk {
    /// Whether the read has reached the end of the file.
    pub(super) fn is_at_end(&self) -> bool {
        self.bytes.len() < self.window + CHUNK_BYTES
    }
}
