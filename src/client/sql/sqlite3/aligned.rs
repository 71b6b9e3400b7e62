//! The output mode `column` of `sqlite3`, which prints rows as an aligned table. The column widths
//! depend on all rows, so the whole result is buffered until it ends.

use std::io::{self, Write};

/// A tab advances to a multiple of this many characters.
const TAB_WIDTH: usize = 8;

/// The width at which `sqlite3` wraps a value if no other width is set.
const WIDTH_MAX: usize = 1_000_000;

#[derive(Default)]
pub(super) struct AlignedTable {
    /// The widths from `.width`. A negative width aligns the column to the right, and 0 sizes it to
    /// its values.
    pub(super) widths: Vec<i32>,
    /// The width at which columns without their own width wrap. 0 disables wrapping.
    pub(super) wrap: i32,
    /// The buffered values, row by row, each terminated by a NUL byte.
    pub(super) cells: Vec<u8>,
}

impl AlignedTable {
    /// Writes the buffered values as a table, and clears the buffer.
    pub(super) fn finish(
        &mut self,
        out: &mut dyn Write,
        names: &[String],
        has_headers: bool,
    ) -> io::Result<()> {
        let cells = std::mem::take(&mut self.cells);
        let Some(cells) = cells.strip_suffix(b"\0") else { return Ok(()) };
        let mut cells: Vec<&[u8]> = cells.split(|byte| *byte == 0).collect();
        let mut header: Vec<&[u8]> = names.iter().map(String::as_bytes).collect();
        let mut widths: Vec<usize> = (0..names.len()).map(|at| size(self.width(at))).collect();
        let mut has_tall_row = false;
        for (index, mut rest) in header.iter().chain(&cells).copied().enumerate() {
            let column = index % names.len();
            loop {
                widths[column] = widths[column].max(self.take_line(column, &mut rest).1);
                // Only the first line of a name is shown.
                if rest.is_empty() || index < names.len() {
                    break;
                }
                has_tall_row = true;
            }
        }
        if has_headers {
            self.write_line(out, &mut header, &widths)?;
            let rules: Vec<String> = widths.iter().map(|width| "-".repeat(*width)).collect();
            writeln!(out, "{}", rules.join("  "))?;
        }
        for (index, row) in cells.chunks_mut(names.len()).enumerate() {
            if has_tall_row && index > 0 {
                writeln!(out)?;
            }
            self.write_line(out, row, &widths)?;
            while row.iter().any(|rest| !rest.is_empty()) {
                self.write_line(out, row, &widths)?;
            }
        }
        Ok(())
    }

    fn width(&self, column: usize) -> i32 {
        self.widths.get(column).copied().unwrap_or(0)
    }

    /// Removes the next line from each value in `row`, and writes those lines side by side.
    fn write_line(
        &self,
        out: &mut dyn Write,
        row: &mut [&[u8]],
        widths: &[usize],
    ) -> io::Result<()> {
        for (column, rest) in row.iter_mut().enumerate() {
            let (line, length) = self.take_line(column, rest);
            let padding = vec![b' '; widths[column] - length];
            for part in if self.width(column) < 0 { [&padding, &line] } else { [&line, &padding] } {
                out.write_all(part)?;
            }
            out.write_all(if column + 1 == widths.len() { b"\n" } else { b"  " })?;
        }
        Ok(())
    }

    /// Removes the next line from `rest`, and returns it with its length in characters. A line ends
    /// at the column's width, or at any control character except a tab.
    fn take_line(&self, column: usize, rest: &mut &[u8]) -> (Vec<u8>, usize) {
        let limit = [self.width(column), self.wrap].into_iter().find(|width| *width != 0);
        let limit = limit.map_or(WIDTH_MAX, size);
        let (mut line, mut length) = (Vec::new(), 0);
        while let Some(&byte) = rest.first() {
            // Every byte except a UTF-8 continuation byte begins a character.
            let begins_character = byte & 0xc0 != 0x80;
            if byte == b'\t' && length < limit {
                let blanks = (TAB_WIDTH - length % TAB_WIDTH).min(limit - length);
                line.resize(line.len() + blanks, b' ');
                length += blanks;
            } else if byte < b' ' {
                *rest = rest.strip_prefix(b"\r\n").unwrap_or(&rest[1..]);
                break;
            } else if begins_character && length == limit {
                break;
            } else {
                line.push(byte);
                length += usize::from(begins_character);
            }
            *rest = &rest[1..];
        }
        (line, length)
    }
}

fn size(width: i32) -> usize {
    usize::try_from(width.unsigned_abs()).map_or(WIDTH_MAX, |width| width.min(WIDTH_MAX))
}
