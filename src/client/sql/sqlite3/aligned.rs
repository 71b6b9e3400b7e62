//! The mode `column`. The widths depend on all rows, so it keeps a result until that ends.

use std::io::{self, Write};

/// A tab advances to a multiple of this many characters.
const TAB_WIDTH: usize = 8;

/// Where `sqlite3` wraps a value if nothing else is set.
const WIDTH_MAX: usize = 1_000_000;

#[derive(Default)]
pub(super) struct AlignedTable {
    /// From `.width`. A negative one aligns to the right, and 0 fits the values.
    pub(super) widths: Vec<i32>,
    /// Where columns without a width wrap. 0 is nowhere.
    pub(super) wrap: i32,
    /// The values so far, row by row. A NUL ends each.
    pub(super) cells: Vec<u8>,
}

impl AlignedTable {
    /// Writes the values and forgets them.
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

    /// Takes the next line of each value and writes them side by side.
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

    /// Returns a line and its characters. Every control character but the tab ends one.
    fn take_line(&self, column: usize, rest: &mut &[u8]) -> (Vec<u8>, usize) {
        let limit = [self.width(column), self.wrap].into_iter().find(|width| *width != 0);
        let limit = limit.map_or(WIDTH_MAX, size);
        let (mut line, mut length) = (Vec::new(), 0);
        while let Some(&byte) = rest.first() {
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
